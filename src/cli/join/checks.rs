//! Checks of the paths that a machine needs after its join. The join itself has used only TCP to the token's address.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use futures_util::future::{join_all, select_ok};
use glocal_core::limits::DIAL_MS_MAX;
use glocal_core::name::HostPort;
use glocal_enroll::Enrolled;
use tokio::net::{UdpSocket, lookup_host};

/// Interval at which a probe is sent again.
const RESEND: Duration = Duration::from_millis(300);
/// Start of a QUIC packet with a reserved version (RFC 9000 section 15), and two connection ids of 8 bytes. A server answers with
/// its versions, and keeps no state (section 6.1).
const PROBE_HEAD: &[u8] = b"\xc0\x1a\x2a\x3a\x4a\x08glocal-d\x08glocal-s";
/// Servers ignore smaller datagrams (RFC 9000 section 14.1).
const PROBE_BYTES: usize = 1_200;

/// Returns a warning if a renewal would fail on this machine.
pub(super) async fn renewal(enrolled: &Enrolled) -> Option<String> {
    let error = enrolled.check_renewal().await.err()?;
    Some(format!(
        "this machine cannot renew its certificate, which ends at {}: {error}. Renewals dial the address in the certificate. If the \
         port is forwarded, set enroll_address in the controller's plan, and join again with a new token",
        enrolled.chain.ends()
    ))
}

/// Returns a warning for each edge whose peer does not answer over UDP. `addresses` has the peers by the names of their edges.
pub(super) async fn edges(addresses: &BTreeMap<String, String>) -> Vec<String> {
    let checks = addresses.iter().map(|(name, address)| edge(name, address));
    join_all(checks).await.into_iter().flatten().collect()
}

async fn edge(name: &str, address: &str) -> Option<String> {
    let address = HostPort::parse(address).ok()?;
    let (host, port) = (address.host(), address.port());
    let targets: Vec<_> = lookup_host((host, port)).await.into_iter().flatten().collect();
    if targets.is_empty() {
        return Some(format!("edge '{name}' carries no messages yet: this machine cannot resolve the host {host}"));
    }
    let probes = select_ok(targets.into_iter().map(|target| Box::pin(probe(target))));
    let has_answer =
        tokio::time::timeout(Duration::from_millis(DIAL_MS_MAX), probes).await.is_ok_and(|result| result.is_ok());
    (!has_answer).then(|| {
        format!(
            "edge '{name}' carries no messages yet: no answer from UDP port {port} of {host}. Brokers connect over UDP, and a join uses \
             only TCP. Check that the peer runs, and that firewalls let UDP pass to this port; the broker keeps trying"
        )
    })
}

/// Waits until a server of QUIC answers.
async fn probe(target: SocketAddr) -> std::io::Result<()> {
    let own: SocketAddr =
        if target.is_ipv4() { (Ipv4Addr::UNSPECIFIED, 0).into() } else { (Ipv6Addr::UNSPECIFIED, 0).into() };
    let socket = UdpSocket::bind(own).await?;
    socket.connect(target).await?;
    let mut packet = PROBE_HEAD.to_vec();
    packet.resize(PROBE_BYTES, 0);
    loop {
        socket.send(&packet).await?;
        if let Ok(answer) = tokio::time::timeout(RESEND, socket.recv(&mut [0; PROBE_BYTES])).await {
            return answer.map(drop);
        }
    }
}
