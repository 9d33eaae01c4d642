//! Brokers with all connections taken by unauthenticated peers or by one tenant. All other clients can still connect.
//!
//! tier: complete

use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use glocal_client::Scheme;
use tokio::runtime::Runtime;

use crate::support::fabric::Fabric;
use crate::support::node::{Process, REGION_A, http, metric};
use crate::support::peer::{NATIVE, Peer, tls_of};
use crate::support::{bounds, eventually_blocking, soon};

/// Soft and hard limits of file descriptors. With them, a broker accepts about 15 unfinished handshakes and 250
/// sessions.
const LIMITS: [u32; 2] = [100, 400];

/// Returns the longest time to open a session. It is always less than the ten seconds for which a silent connection
/// stays open.
fn time_to_open() -> Duration {
    bounds::or_generous(Duration::from_secs(2), Duration::from_secs(8))
}

fn start(fabric: &Fabric) -> Process {
    Process::start_limited(fabric, REGION_A, &[("nats_port", "0"), ("nats_ws_port", "0")], LIMITS)
}

/// Opens connections that send nothing.
fn silent(at: SocketAddr, count: usize) -> Vec<TcpStream> {
    (0..count).map(|_| TcpStream::connect(at).unwrap()).collect()
}

#[test]
fn silent_connections_on_every_port_keep_no_client_out() {
    let fabric = Fabric::new();
    let node = start(&fabric);
    let at = &node.at;
    let ports = [at.native_tcp, at.nats.unwrap(), at.nats_ws.unwrap()];
    let _unverified_clients: Vec<_> = ports.into_iter().flat_map(|at| silent(at, 60)).collect();
    let ops = at.ops.unwrap();
    let closed = || metric(ops, "glocal_handshakes_failed_total", &[]);
    eventually_blocking("most strangers to be closed for others", || (closed() > 150).then_some(()));
    Runtime::new().unwrap().block_on(async {
        for scheme in [Scheme::Tls, Scheme::Quic, Scheme::Tls] {
            let began = Instant::now();
            let client = fabric.try_client(at, scheme, Some(&fabric.agent("alice"))).await.unwrap();
            assert!(began.elapsed() < time_to_open(), "{scheme:?}: {:?}", began.elapsed());
            client.close().await;
        }
    });
}

#[test]
fn a_tenant_that_opens_all_sessions_it_can_leaves_places_for_other_tenants_and_operators() {
    let fabric = Fabric::new();
    let node = start(&fabric);
    let ops = node.at.ops.unwrap();
    let places = metric(ops, "glocal_sessions_max", &[]);
    assert!(places > u64::from(LIMITS[0]), "the soft limit was raised: {places}");
    let runtime = Runtime::new().unwrap();
    let greedy = runtime.block_on(async {
        let tls = tls_of(&fabric, Some(&fabric.agent("bob")), NATIVE);
        let mut greedy = Vec::new();
        loop {
            let mut peer = soon("a connection", Peer::tcp(node.at.native_tcp, tls.clone())).await.unwrap();
            if peer.hello().await.is_err() {
                return greedy;
            }
            greedy.push(peer);
        }
    });
    let held = greedy.len() as u64;
    assert!(held > places / 2 && held < places, "{held} of {places}");
    runtime.block_on(async {
        let others = places - held;
        let mut clients = Vec::new();
        for _ in 0..others / 2 {
            clients.push(fabric.client(&node.at, "alice").await);
        }
        clients[0].flush().await.unwrap();
    });
    assert_eq!(http(ops, "/healthz").unwrap().0, 200);
    assert_eq!(node.status().unwrap()["node"], REGION_A);
}

#[test]
fn silent_connections_to_the_operators_port_keep_no_operator_out() {
    let fabric = Fabric::new();
    let node = start(&fabric);
    let ops = node.at.ops.unwrap();
    let _silent = silent(ops, 200);
    let began = Instant::now();
    assert_eq!(http(ops, "/readyz").unwrap().0, 200);
    assert!(began.elapsed() < time_to_open(), "{:?}", began.elapsed());
    Runtime::new().unwrap().block_on(async { fabric.client(&node.at, "alice").await.flush().await.unwrap() });
}
