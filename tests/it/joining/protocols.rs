//! The three services at each port of a controller.

use std::net::SocketAddr;
use std::sync::Arc;

use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::machine::{Hub, Machine};
use crate::mesh::bridges::single_port::{is_session, is_tunnel};
use crate::support::fabric::Credential;
use crate::support::peer::{BRIDGE, NATIVE, server_name, tls};
use crate::support::tunnel::TUNNEL;
use crate::support::{eventually_blocking, reserved_address, soon};

async fn is_enrolment(at: SocketAddr, tls: rustls::ClientConfig) -> bool {
    let answer = async {
        let stream = TcpStream::connect(at).await?;
        let mut stream = tokio_rustls::TlsConnector::from(Arc::new(tls)).connect(server_name(), stream).await?;
        stream.write_all(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n").await?;
        stream.flush().await?;
        let mut first = [0; 5];
        stream.read_exact(&mut first).await.map(|_| first)
    };
    answer.await.is_ok_and(|first| first == *b"HTTP/")
}

#[test]
fn each_protocol_of_a_controller_admits_only_its_own_certificates() {
    needs!("faketime");
    let single = reserved_address();
    let hub = Hub::start_with(&[], &[&format!("single_port={}", single.port())]);
    let device = hub.joined_agent("press");
    let site = Machine::new();
    site.ok(&["join", &hub.broker_token("plant/b1", 4000), "--no-start"]);
    eventually_blocking("the edge", || hub.broker.ask("status")["edges"].get(0).map(drop));
    let agent =
        Credential::read(&device.path("config/keys/press/agent.pem"), &device.path("config/keys/press/agent.key"));
    let broker = Credential::read(&site.path("state/node.pem"), &site.path("state/node.key"));
    let root = CertificateDer::from_pem_file(site.path("state/root.pem")).unwrap();

    let admitted = async |at, credential: Option<&Credential>| {
        let mut found = Vec::new();
        for protocol in [TUNNEL, NATIVE, BRIDGE, b"http/1.1", b""] {
            let mut outer = tls(root.clone(), credential, protocol);
            outer.alpn_protocols.retain(|name| !name.is_empty());
            let services = [
                (
                    "tunnel",
                    soon("an answer", is_tunnel(at, outer.clone(), tls(root.clone(), Some(&broker), BRIDGE))).await,
                ),
                ("session", soon("an answer", is_session(at, outer.clone())).await),
                ("enrolment", soon("an answer", is_enrolment(at, outer)).await),
            ];
            let served = services.into_iter().filter(|(_, is_served)| *is_served);
            found.extend(served.map(|(service, _)| format!("{}: {service}", protocol.escape_ascii())));
        }
        found.join(", ")
    };
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        for at in [hub.enroll, single] {
            let enrolment = "http/1.1: enrolment, : enrolment";
            assert_eq!(admitted(at, None).await, enrolment);
            assert_eq!(admitted(at, Some(&agent)).await, format!("glocal/1: session, {enrolment}"));
            assert_eq!(admitted(at, Some(&broker)).await, format!("glocal-tunnel/1: tunnel, {enrolment}"));
        }
    });
}
