//! Bridges in tunnels: the choice of the transport, its reports, and the obstacles that errors name.
//!
//! tier: complete

use std::net::SocketAddr;
use std::sync::Arc;

use glocal_node::context::edges::status::{ConnectionState, Failure, Transport};
use rustls_pki_types::PrivateKeyDer;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::support::fabric::{Fabric, NO_PORT};
use crate::support::node::{GLOBAL, Local, Process, REGION_A, REGION_B};
use crate::support::proxy::{TcpProxy, UdpProxy};
use crate::support::{eventually, message};

const EDGE: &str = "global-region-a";

async fn hub(fabric: &Fabric) -> (Local, SocketAddr) {
    let hub = Local::start_with(fabric, GLOBAL, &[("single_port", "0")]).await;
    let single = hub.at().single.unwrap();
    (hub, single)
}

fn tcp(address: SocketAddr) -> String {
    format!("tcp://{address}")
}

async fn transport(node: &Local, edge: &str) -> Transport {
    eventually("a bridge", async || node.edge(edge).state().transport).await
}

async fn failure(node: &Local) -> ConnectionState {
    eventually("a failure", async || Some(node.edge(EDGE).state()).filter(|state| state.failure.is_some())).await
}

async fn has_tunnels(node: &Local, count: u64) {
    eventually("the tunnels", async || (node.metric("glocal_tunnels", &[]).await == count).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn udp_is_used_where_it_works_and_a_tunnel_where_it_is_blocked() {
    let fabric = Fabric::new();
    let (hub, single) = hub(&fabric).await;
    let firewall = UdpProxy::with(hub.at().bridge, |_| false).await;
    fabric.point_to(REGION_A, &[firewall.at.to_string(), tcp(single)]);
    fabric.point_to(REGION_B, &[tcp(single), hub.at().bridge.to_string()]);
    let b = Local::start(&fabric, REGION_B).await;
    assert_eq!(transport(&b, "global-region-b").await, Transport::Udp);
    let a = Local::start(&fabric, REGION_A).await;
    assert_eq!([transport(&a, EDGE).await, transport(&hub, EDGE).await], [Transport::Tcp; 2]);
    assert_eq!(hub.metric("glocal_edge_transport", &[EDGE, "\"tcp\""]).await, 1);
    assert_eq!(hub.metric("glocal_edge_transport", &["global-region-b", "\"udp\""]).await, 1);

    let anna = fabric.client(b.at(), "anna").await;
    let mut orders = anna.subscribe("orders", None).await.unwrap();
    a.knows_way_to(&b, "tenantA").await;
    a.knows_filters("tenantA", 1).await;
    let payload: Vec<u8> = (0..=250).cycle().take(900_000).collect();
    let alice = fabric.client(a.at(), "alice").await;
    alice.publish("orders", payload.clone()).await.unwrap();
    assert!(message(&mut orders).await.payload() == payload);
    let known = b.0.context().control.inspect().await.edges;
    assert!(known.iter().any(|edge| edge.name == EDGE && edge.cost >= Some(11)), "{known:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_edge_leaves_its_tunnel_when_udp_returns_and_loses_no_acknowledged_message() {
    let fabric = Fabric::new();
    let (hub, single) = hub(&fabric).await;
    let firewall = UdpProxy::with(hub.at().bridge, |_| false).await;
    fabric.point_to(REGION_A, &[firewall.at.to_string(), tcp(single)]);
    let site = Local::start(&fabric, REGION_A).await;
    assert_eq!(transport(&site, EDGE).await, Transport::Tcp);
    let anna = fabric.client(hub.at(), "anna").await;
    let mut orders = anna.subscribe("T.tenantA.ctrl.orders", None).await.unwrap();
    site.knows_filters("tenantA", 1).await;
    let alice = fabric.client(site.at(), "alice").await;

    firewall.rule(|_| true);
    let began = std::time::Instant::now();
    for number in 0_u32.. {
        let has_returned = site.edge(EDGE).state().transport == Some(Transport::Udp);
        alice.publish("T.tenantA.ctrl.orders", number.to_string()).await.unwrap();
        assert_eq!(message(&mut orders).await.payload(), number.to_string().as_bytes());
        if has_returned {
            break;
        }
        assert!(began.elapsed().as_secs() < 90, "the edge stays in its tunnel");
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
    has_tunnels(&hub, 0).await;
    assert_eq!(transport(&hub, EDGE).await, Transport::Udp);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_tenant_of_a_dedicated_edge_has_a_tunnel_and_all_end_with_their_connections() {
    let fabric = Fabric::shaped(&crate::support::fabric::Shape {
        edge_tenants: ["\"tenantA\", \"tenantB\"", "\"*\""],
        ..Default::default()
    });
    fabric.dedicate(GLOBAL, EDGE, "");
    fabric.dedicate(REGION_A, EDGE, "");
    let (hub, single) = hub(&fabric).await;
    let link = TcpProxy::start(single, u64::MAX).await;
    fabric.point_to(REGION_A, &[tcp(link.at)]);
    let site = Local::start(&fabric, REGION_A).await;
    let ups = async |count| {
        eventually("both tenants", async || (site.edge(EDGE).tenant_ups.value() >= count).then_some(())).await;
    };
    ups(2).await;
    has_tunnels(&hub, 3).await;
    link.reset();
    ups(4).await;
    assert!(site.edge(EDGE).failures(Failure::Closed) >= 1, "the end of the stream is noticed before any silence");
    drop(link);
    has_tunnels(&hub, 0).await;
    has_tunnels(&site, 0).await;
    let detail = failure(&hub).await.detail;
    assert!(detail.contains("tunnel"), "{detail}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_firewall_that_passes_only_handshakes_leads_to_the_tunnel() {
    let fabric = Fabric::new();
    let (hub, single) = hub(&fabric).await;
    // Only packets of the handshake have a long header.
    let firewall = UdpProxy::with(hub.at().bridge, |datagram| datagram.bytes[0] & 0x80 != 0).await;
    fabric.point_to(REGION_A, &[firewall.at.to_string(), tcp(single)]);
    let site = Local::start(&fabric, REGION_A).await;
    for count in 1..=3 {
        eventually("silence", async || (site.edge(EDGE).failures(Failure::Silent) >= count).then_some(())).await;
    }
    assert_eq!(transport(&site, EDGE).await, Transport::Tcp);
}

/// Starts a server with the certificate of a device that inspects TLS. The task returns true if a handshake was
/// completed.
async fn inspector() -> (SocketAddr, tokio::task::JoinHandle<bool>) {
    let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let key = PrivateKeyDer::Pkcs8(identity.signing_key.serialize_der().into());
    let builder = rustls::ServerConfig::builder_with_provider(glocal_node::trust::tls::provider());
    let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let config = builder.with_single_cert(vec![identity.cert.der().clone()], key).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = listener.local_addr().unwrap();
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let task = tokio::spawn(async move {
        while acceptor.accept(listener.accept().await.unwrap().0).await.is_err() {}
        true
    });
    (at, task)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_state_of_an_edge_names_its_obstacle() {
    let fabric = Fabric::new();
    let (hub, _) = hub(&fabric).await;
    let other = Fabric::new();
    let (_unverified_client, of_unverified_client) = self::hub(&other).await;
    let (inspected, inspector) = inspector().await;
    let firewall = UdpProxy::with(hub.at().bridge, |_| false).await;
    for (entry, expected, words) in [
        (tcp(inspected), Failure::Inspected, "issued by 'CN=rcgen self signed cert'"),
        (tcp(of_unverified_client), Failure::WrongCa, "tcp://"),
        (tcp(hub.at().native_tcp), Failure::Unreachable, "dial the peer's single_port"),
        (firewall.at.to_string(), Failure::Unreachable, "without UDP, set single_port at the peer"),
    ] {
        fabric.point_to(REGION_A, &[entry]);
        let site = Local::start_with(&fabric, REGION_A, &[("lame_duck_ms", "0")]).await;
        let state = failure(&site).await;
        assert!(state.failure == Some(expected) && state.detail.contains(words), "{state:?}");
        site.0.leave().await;
    }
    assert!(!inspector.is_finished());
}

/// Starts a proxy that knows the hub as `hub.invalid:443`, and wants the password `canary` of the user `ann`.
async fn proxy(hub: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = listener.local_addr().unwrap();
    let serve = move |mut client: TcpStream| async move {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head.push(client.read_u8().await?.into());
        }
        let status = match (head.contains("Basic YW5uOmNhbmFyeQ=="), head.starts_with("CONNECT hub.invalid:443 ")) {
            (false, _) => 407,
            (true, false) => 403,
            (true, true) => 200,
        };
        client.write_all(format!("HTTP/1.1 {status} X\r\n\r\n").as_bytes()).await?;
        if status == 200 {
            tokio::io::copy_bidirectional(&mut client, &mut TcpStream::connect(hub).await?).await?;
        }
        std::io::Result::Ok(())
    };
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(serve(client));
        }
    });
    at
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_is_corrected_by_reloads_and_its_password_is_shown_nowhere() {
    let fabric = Fabric::new();
    let (_hub, single) = hub(&fabric).await;
    let proxy = proxy(single).await;
    let file = fabric.config(REGION_A);
    let password = fabric.node_dir(REGION_A).join("password");
    fabric.point_to(REGION_A, &["tcp://hub.invalid:444".to_owned()]);
    let edit = |old: &str, new: &str| {
        std::fs::write(&file, std::fs::read_to_string(&file).unwrap().replacen(old, new, 1)).unwrap();
    };
    edit("regionname", &format!("proxy = 'http://{proxy}'\nregionname"));
    let site = Process::start_with(&fabric, REGION_A, &[("log_level", "debug")], &[]);
    let shows = async |field: &str, words: &str| {
        eventually(words, async || {
            let report = site.ask("edges")?;
            assert!(!report.to_string().contains("canary"), "{report}");
            report["edges"][0][field].as_str()?.contains(words).then_some(())
        })
        .await;
    };
    shows("detail", "wants a password (status 407)").await;
    assert_eq!(site.edge_state(EDGE), "proxy");

    std::fs::write(&password, "canary\n").unwrap();
    edit("proxy = 'http://", "proxy_password_file = 'password'\nproxy = 'http://ann@");
    site.ask("reload").unwrap();
    shows("detail", "forbids hub.invalid:444 (status 403)").await;
    edit("invalid:444", "invalid:443");
    site.ask("reload").unwrap();
    shows("transport", "tcp-proxy").await;
    assert_eq!(site.status().unwrap()["edges"][0]["transport"], "tcp-proxy");
    eventually("the bridge in the log", async || site.log().contains("tcp-proxy").then_some(())).await;
    let log = site.log();
    assert!(!log.contains("canary") && !log.contains("YW5uOmNhbmFyeQ"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_failing_dials_of_a_hub_do_not_hide_why_the_site_is_refused() {
    let fabric = Fabric::new();
    let file = fabric.config(GLOBAL);
    let name = format!("name = \"{EDGE}\"\n");
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, text.replace(&name, &format!("{name}addresses = [\"tcp://{NO_PORT}\"]\n"))).unwrap();
    fabric.dedicate(REGION_A, EDGE, "");
    let (hub, single) = hub(&fabric).await;
    assert_eq!(failure(&hub).await.failure, Some(Failure::Unreachable));
    fabric.point_to(REGION_A, &[tcp(single)]);
    let _site = Local::start(&fabric, REGION_A).await;
    let status = hub.edge(EDGE);
    eventually("the site's dial", async || (status.failures(Failure::EdgeMode) >= 2).then_some(())).await;
    let (dials, unreachable) = (status.dials.value(), status.failures(Failure::Unreachable));
    eventually("the hub's dials", async || (status.dials.value() >= dials + 2).then_some(())).await;
    assert_eq!((status.state().code(), status.failures(Failure::Unreachable)), ("edge-mode", unreachable));
}
