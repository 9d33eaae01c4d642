//! The port that chooses a service by ALPN: roles, and the limits for strangers and brokers.
//!
//! tier: complete

use std::net::SocketAddr;

use glocal_fabric::pki::LeafKind;
use glocal_node::limits::{HELLOS_MAX, TUNNELS_PER_CONNECTION_MAX};
use glocal_wire::control::Control;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use crate::support::bridge::{Hostile, Opening, connect};
use crate::support::fabric::{Credential, Fabric};
use crate::support::node::{GLOBAL, Local, REGION_A, REGION_B};
use crate::support::peer::{BRIDGE, Heard, NATIVE, Peer, quic, tls_of};
use crate::support::tunnel::{self, TUNNEL};
use crate::support::{eventually, soon};

const EDGE: &str = "global-region-a";

async fn start(fabric: &Fabric, node: &str) -> (Local, SocketAddr) {
    let broker = Local::start_with(fabric, node, &[("single_port", "0")]).await;
    let at = broker.at().single.unwrap();
    (broker, at)
}

fn offering(fabric: &Fabric, credential: Option<&Credential>, protocols: &[&[u8]]) -> rustls::ClientConfig {
    let mut tls = tls_of(fabric, credential, NATIVE);
    tls.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
    tls
}

pub(crate) async fn is_session(at: SocketAddr, tls: rustls::ClientConfig) -> bool {
    let Ok(mut peer) = Peer::tcp(at, tls).await else { return false };
    let _ = peer.send(crate::support::peer::hello()).await;
    // A tunnel may take the hello for the beginning of a packet, and wait for its rest. Zeros end it.
    let _ = peer.send_bytes(&[0; 2_000]).await;
    matches!(peer.next().await, Ok(Some(Heard::Control(Control::Welcome(_)))))
}

/// Returns true if a QUIC server answers inside the connection.
pub(crate) async fn is_tunnel(at: SocketAddr, tls: rustls::ClientConfig, inner: rustls::ClientConfig) -> bool {
    let Ok((front, task)) = tunnel::open(at, tls).await else { return false };
    tokio::select! {
        _answer = quic(front, inner) => true,
        _closed = task => false,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_protocol_gives_a_certificate_another_role() {
    let fabric = Fabric::new();
    let (_broker, at) = start(&fabric, REGION_A).await;
    let of_tenant = fabric.short_lived("global", "tenantA", "broker-g", LeafKind::node(Vec::new()), 3_600);
    let other = Fabric::new();
    let credentials = [
        ("none", None),
        ("agent", Some(fabric.agent("alice"))),
        ("neighbour", Some(fabric.node_credential(GLOBAL))),
        ("broker without an edge", Some(fabric.node_credential(REGION_B))),
        ("the broker itself", Some(fabric.node_credential(REGION_A))),
        ("neighbour for one tenant", Some(of_tenant)),
        ("foreign agent", Some(other.agent("alice"))),
        ("foreign broker", Some(other.node_credential(GLOBAL))),
    ];
    let offers: [&[&[u8]]; 7] =
        [&[TUNNEL], &[NATIVE], &[BRIDGE], &[b"http/1.1"], &[], &[b"h2", TUNNEL, NATIVE], &[NATIVE, TUNNEL]];
    let mut admitted = Vec::new();
    for (name, credential) in &credentials {
        for (offer, protocols) in offers.iter().enumerate() {
            let tls = || offering(&fabric, credential.as_ref(), protocols);
            if soon("an answer", is_session(at, tls())).await {
                admitted.push((*name, offer, "session"));
            }
            let inner = tls_of(&fabric, Some(&fabric.node_credential(GLOBAL)), BRIDGE);
            if soon("an answer", is_tunnel(at, tls(), inner)).await {
                admitted.push((*name, offer, "tunnel"));
            }
        }
    }
    let expected =
        [("agent", 1, "session"), ("agent", 6, "session"), ("neighbour", 0, "tunnel"), ("neighbour", 5, "tunnel")];
    assert_eq!(admitted, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tunnel_carries_only_the_broker_of_its_certificate() {
    let fabric = Fabric::new();
    let (hub, at) = start(&fabric, GLOBAL).await;
    let outer = |node| tls_of(&fabric, Some(&fabric.node_credential(node)), TUNNEL);
    let (front, _task) = tunnel::open(at, outer(REGION_B)).await.unwrap();
    let connection = connect(&fabric, REGION_A, GLOBAL, front).await;
    let reason = soon("the refusal", connection.closed()).await.to_string();
    assert!(reason.contains(glocal_core::deny::Deny::UnknownNode.code()), "{reason}");

    let (front, _task) = tunnel::open(at, outer(REGION_A)).await.unwrap();
    let _bridge = Hostile::open(&fabric, GLOBAL, front, &Opening { node: REGION_A, edge: EDGE, tenants: &[] }).await;
    hub.up(EDGE).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_holds_few_tunnels_and_their_memory_is_counted() {
    let fabric = Fabric::new();
    let (hub, at) = start(&fabric, GLOBAL).await;
    let context = hub.0.context();
    let open =
        async |node| tunnel::open(at, tls_of(&fabric, Some(&fabric.node_credential(node)), TUNNEL)).await.unwrap().1;
    let has = async |count| {
        eventually("the tunnels", async || (context.bridges.tunnels.open_count() == count).then_some(())).await;
    };
    let mut held = Vec::new();
    for _ in 0..TUNNELS_PER_CONNECTION_MAX {
        held.push(open(REGION_A).await);
    }
    has(TUNNELS_PER_CONNECTION_MAX).await;
    assert!(context.shared.tenants().memory().aside() >= held.len() * glocal_node::limits::TUNNEL_BYTES);
    soon("the refusal", open(REGION_A).await).await.unwrap();
    held.push(open(REGION_B).await);
    has(TUNNELS_PER_CONNECTION_MAX + 1).await;
    for task in held {
        task.abort();
    }
    has(0).await;
    let _again = open(REGION_A).await;
    has(1).await;
}

/// All connections come from one address, as from behind one proxy.
#[tokio::test(flavor = "multi_thread")]
async fn silent_and_slow_hellos_lock_out_nobody_at_their_address() {
    glocal_os::descriptors::raise_limit();
    let fabric = Fabric::new();
    let (hub, at) = start(&fabric, GLOBAL).await;
    let mut crowd = Vec::new();
    for number in 0..HELLOS_MAX + 50 {
        let mut stream = TcpStream::connect(at).await.unwrap();
        if number % 2 == 0 {
            // The beginning of a record of 512 bytes. The broker may have closed the connection.
            let _ = stream.write_all(&[22, 3, 1, 2, 0, 1]).await;
        }
        crowd.push(stream);
    }
    let counters = &hub.0.context().counters;
    let ended = || counters.handshakes_failed.value() + counters.connections_refused.value();
    eventually("the surplus to be closed", async || (ended() >= 50).then_some(())).await;
    for (node, edge) in [(REGION_A, EDGE), (REGION_B, "global-region-b")] {
        fabric.point_to(node, &[format!("tcp://{at}")]);
        let site = Local::start(&fabric, node).await;
        site.up(edge).await;
    }
    assert!(is_session(at, tls_of(&fabric, Some(&fabric.agent("admin")), NATIVE)).await);
}
