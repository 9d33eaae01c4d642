//! Checks the network paths that a machine needs after `glocal join`, and warns of blocked ones. The join itself has
//! used only TCP to the token's address.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use futures_util::future::{join_all, select_ok};
use glocal_client::dial::{self, DialError, Proxy};
use glocal_client::{Address, Client, ConnectOptions, PemSource, Scheme};
use glocal_core::name::HostPort;
use glocal_enroll::Enrolled;
use glocal_enroll::api::NodeFiles;
use glocal_net::sockets::beyond_loopback;
use tokio::net::{UdpSocket, lookup_host};
use tokio::time::timeout;

use crate::shared::connection::keys::BrokerAccess;
use crate::shared::terminal::output::complain;

/// Timeout of the UDP check. With a round trip of 600 ms, eight probes can get a response within this time.
const UDP_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval at which a probe is retransmitted.
const PROBE_INTERVAL: Duration = Duration::from_millis(300);
/// Start of a QUIC packet with a reserved version (RFC 9000 section 15), and two connection ids of 8 bytes. A server
/// responds with its supported versions, and keeps no state (section 6.1).
const PROBE_HEAD: &[u8] = b"\xc0\x1a\x2a\x3a\x4a\x08glocal-d\x08glocal-s";
/// Servers ignore smaller datagrams (RFC 9000 section 14.1).
const PROBE_BYTES: usize = 1_200;

const SITE_PROXY_ADVICE: &str = "A site's enrolment proxy carries no messages, so a client behind it needs a token for the \
                                 site's own region";

/// Returns a warning if a renewal would fail on this machine.
pub(super) async fn renewal(enrolled: &Enrolled) -> Option<String> {
    let error = enrolled.check_renewal().await.err()?;
    Some(format!(
        "this machine cannot renew its certificate, which ends at {}: {error}. Renewals dial the address in the certificate. If the \
         port is forwarded, set enroll_address in the controller's plan, and join again with a new token",
        enrolled.chain.ends()
    ))
}

/// Dials a client's brokers through its proxy. A broker that is reachable only directly is in the local network, and is
/// added to the proxy's exceptions. Returns a warning for each broker that is unreachable both through the proxy and
/// directly.
pub(super) async fn brokers(access: &mut BrokerAccess, controller: Option<HostPort>) -> Vec<String> {
    let Some(mut proxy) = access.proxy.take() else { return Vec::new() };
    let addresses = access.brokers.servers.iter().filter_map(|address| HostPort::parse(address).ok());
    // The join has already reached the controller's address.
    let unchecked = addresses.filter(|address| Some(address) != controller.as_ref());
    let given = &proxy.clone();
    let checks = unchecked.filter(|address| given.serves(address.host(), address.port())).map(|address| async move {
        let error = dial::connect(address.host(), address.port(), Some(given)).await.err()?;
        let is_local = dial::connect(address.host(), address.port(), None).await.is_ok();
        Some((address, error, is_local))
    });
    let mut warnings = Vec::new();
    for (address, error, is_local) in join_all(checks).await.into_iter().flatten() {
        if is_local {
            complain("note", &format!("the broker at {address} answers only without the proxy, so no_proxy names it"));
            proxy = proxy.except(&address.to_string());
        } else {
            let is_forbidden = matches!(error, DialError::Forbidden { .. });
            let advice = if is_forbidden { format!(". {SITE_PROXY_ADVICE}") } else { String::new() };
            warnings.push(format!("the broker at {address} is out of reach: {error}{advice}"));
        }
    }
    access.proxy = Some(proxy);
    warnings
}

/// Returns a warning if a client's only broker is its controller, and no session can be opened through the proxy. A
/// site's enrolment proxy accepts a connection to that address, so only a full handshake reveals the problem.
pub(super) async fn session(access: &BrokerAccess, root: &str, enrolled: &Enrolled, key: &str) -> Option<String> {
    let controller = enrolled.chain.controller()?;
    let proxy = access.proxy.as_ref().filter(|proxy| proxy.serves(controller.host(), controller.port()))?;
    if access.brokers.servers != [controller.to_string()] {
        return None;
    }
    let address = Address::new(Scheme::Tls, controller.host(), controller.port());
    let options = ConnectOptions::new(vec![address], PemSource::Text(root.to_owned()))
        .identity(PemSource::Text(enrolled.chain.to_pem()), PemSource::Text(key.to_owned()))
        .proxy(proxy);
    let error = Box::pin(Client::connect(options)).await.err()?;
    Some(format!("the broker at {controller} is out of reach through the proxy: {error}. {SITE_PROXY_ADVICE}"))
}

/// Returns a warning for each edge whose peer is unreachable both over UDP and through a tunnel.
pub(super) async fn edges(files: &NodeFiles, proxy: Option<&Proxy>) -> Vec<String> {
    let names: BTreeSet<_> = files.addresses.keys().chain(files.tunnels.keys()).collect();
    let checks = names.into_iter().map(|name| {
        let [udp, tunnel] = [&files.addresses, &files.tunnels].map(|list| HostPort::parse(list.get(name)?).ok());
        edge(name, files.settings.listen, udp, tunnel, proxy)
    });
    join_all(checks).await.into_iter().flatten().collect()
}

/// Tries the transports of one edge in the order that the broker uses. Returns a warning if none works.
async fn edge(
    name: &str,
    listen: IpAddr,
    udp: Option<HostPort>,
    tunnel: Option<HostPort>,
    proxy: Option<&Proxy>,
) -> Option<String> {
    // Each closure returns the reason why its transport fails, so `?` returns early as soon as one transport works.
    let over_udp = async || match &udp {
        Some(address) => udp_obstacle(listen, address).await,
        None => Some("it has no address for UDP".to_owned()),
    };
    let over_tcp = async || {
        let Some(address) = &tunnel else {
            return Some("it has no tunnel over TCP, which needs single_port at the peer and in the plan".to_owned());
        };
        let error = dial::connect(address.host(), address.port(), proxy).await.err()?;
        Some(format!("no tunnel to {address}: {error}"))
    };
    let (of_udp, of_tunnel) = if proxy.is_some() {
        let of_tunnel = over_tcp().await?;
        (over_udp().await?, of_tunnel)
    } else {
        let of_udp = over_udp().await?;
        let Some(of_tunnel) = over_tcp().await else {
            complain("note", &format!("edge '{name}' uses a tunnel over TCP: {of_udp}"));
            return None;
        };
        (of_udp, of_tunnel)
    };
    Some(format!(
        "edge '{name}' carries no messages yet: {of_udp}, and {of_tunnel}. Check that the peer runs, and that firewalls let one of the \
         two pass; the broker keeps trying"
    ))
}

/// Returns the reason why a peer is unreachable over UDP, or `None` if it responds.
async fn udp_obstacle(listen: IpAddr, address: &HostPort) -> Option<String> {
    let (host, port) = (address.host(), address.port());
    let targets: Vec<_> = lookup_host((host, port)).await.into_iter().flatten().collect();
    if targets.is_empty() {
        return Some(format!("this machine cannot resolve the host {host}"));
    }
    // A broker that listens on loopback cannot dial other machines. The probe would not detect this, because it uses a
    // separate socket.
    let reasons: Option<Vec<_>> = targets.iter().map(|target| beyond_loopback(listen, target.ip())).collect();
    if let Some(reason) = reasons.and_then(|reasons| reasons.into_iter().next()) {
        return Some(format!("the token had no --host, so {reason}"));
    }
    let probes = select_ok(targets.into_iter().map(|target| Box::pin(probe(target))));
    let has_response = timeout(UDP_TIMEOUT, probes).await.is_ok_and(|result| result.is_ok());
    if has_response { None } else { Some(format!("no answer from UDP port {port} of {host}")) }
}

/// Sends probes until a QUIC server responds.
async fn probe(target: SocketAddr) -> std::io::Result<()> {
    let local: SocketAddr =
        if target.is_ipv4() { (Ipv4Addr::UNSPECIFIED, 0).into() } else { (Ipv6Addr::UNSPECIFIED, 0).into() };
    let socket = UdpSocket::bind(local).await?;
    socket.connect(target).await?;
    let mut packet = PROBE_HEAD.to_vec();
    packet.resize(PROBE_BYTES, 0);
    loop {
        socket.send(&packet).await?;
        if let Ok(response) = timeout(PROBE_INTERVAL, socket.recv(&mut [0; PROBE_BYTES])).await {
            return response.map(drop);
        }
    }
}
