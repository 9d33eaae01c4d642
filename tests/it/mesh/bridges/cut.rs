//! Links that fail during a handshake, at twenty different points. The dialling side must notice it in time and try
//! again (case RB-75). A failed link drops all data silently.
//!
//! tier: complete

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use glocal_client::{Address, Client, ConnectError, ConnectOptions, Event, Scheme};
use glocal_core::limits::DIAL_MS_MAX;

use crate::support::fabric::Fabric;
use crate::support::node::{GLOBAL, Local, REGION_A};
use crate::support::proxy::{TcpProxy, UdpProxy};
use crate::support::{TIMEOUT, bounds, eventually, soon};

const EDGE: &str = "global-region-a";
const POINTS: u64 = 20;
/// Connection timeout of the clients in these tests.
const CONNECT: Duration = Duration::from_millis(1_000);
/// Additional time for a busy machine.
const SLACK: Duration = Duration::from_millis(2_500);

fn options(fabric: &Fabric, scheme: Scheme, at: std::net::SocketAddr, node: &Local) -> ConnectOptions {
    let mut options = fabric.options(node.at(), scheme, Some(&fabric.agent("alice")));
    options.addresses = vec![Address::new(scheme, "127.0.0.1", at.port())];
    options.timeouts.connect = CONNECT;
    options.reconnect.pause_max = Duration::from_millis(200);
    options
}

/// Connects over a link that works, however long a busy machine takes for it.
async fn connect(mut options: ConnectOptions) -> Client {
    options.timeouts.connect = bounds::or_generous(CONNECT, TIMEOUT);
    Client::connect(options).await.unwrap()
}

/// Connects over a failing link. The attempt must end in time, with or without an error.
async fn attempt(what: &str, options: ConnectOptions) -> Option<ConnectError> {
    let began = Instant::now();
    let connected = soon(what, Client::connect(options)).await;
    bounds::check!(began.elapsed() < CONNECT + SLACK, "{what}: {:?}", began.elapsed());
    connected.err()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_loses_its_link_in_the_tls_handshake_gets_an_error_in_time_and_reconnects() {
    let fabric = Fabric::new();
    let node = Local::start(&fabric, REGION_A).await;
    let at = node.at().native_tcp;
    // Measures the bytes of a complete handshake, up to the welcome.
    let whole = TcpProxy::start(at, u64::MAX).await;
    connect(options(&fabric, Scheme::Tls, whole.at, &node)).await.close().await;
    let bytes = whole.carried();
    assert!(bytes > 2_000, "{bytes} bytes");
    // On a busy machine, twenty handshakes at once would all exceed the timeout, again and again.
    let turn = tokio::sync::Mutex::new(());
    let cut = |point: u64| {
        let fabric = &fabric;
        let node = &node;
        let turn = &turn;
        async move {
            let link = TcpProxy::start(at, u64::MAX).await;
            // This client needs the short timeout later. On a busy machine, a sound handshake can exceed it.
            let dial = async || Client::connect(options(fabric, Scheme::Tls, link.at, node)).await.ok();
            let first_turn = turn.lock().await;
            let client = eventually("a handshake within the timeout", dial).await;
            drop(first_turn);
            let mut events = client.events();
            // From now on every new connection fails at this point. The last tenth of the bytes belongs to the end of
            // the complete connection.
            let budget = bytes * 9 / 10 * point / POINTS;
            link.limit(budget);
            let error = attempt(&format!("{budget} bytes"), options(fabric, Scheme::Tls, link.at, node)).await;
            assert!(matches!(error, Some(ConnectError::Timeout { .. })), "{budget} of {bytes} bytes: {error:?}");
            // A client that was connected keeps trying, and reconnects when the link works again.
            let before = link.accepted();
            link.reset();
            eventually("a second attempt", async || (link.accepted() > before + 1).then_some(())).await;
            let _second_turn = turn.lock().await;
            link.limit(u64::MAX);
            loop {
                if let Event::Connected { .. } = soon("to be connected again", events.recv()).await.unwrap() {
                    break;
                }
            }
            client.flush().await.unwrap();
        }
    };
    futures(POINTS, cut).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_loses_its_link_in_the_quic_handshake_gets_an_error_in_time_and_reconnects() {
    let fabric = Fabric::new();
    let node = Local::start(&fabric, REGION_A).await;
    let at = node.at().native_quic;
    let failed = AtomicU64::new(0);
    let cut = |point: u64| {
        let fabric = &fabric;
        let node = &node;
        let failed = &failed;
        async move {
            let link = UdpProxy::with(at, move |datagram| datagram.before < point).await;
            let what = format!("{point} datagrams");
            match attempt(&what, options(fabric, Scheme::Quic, link.at, node)).await {
                Some(ConnectError::Timeout { .. }) => {
                    failed.fetch_add(1, Ordering::Relaxed);
                }
                // The handshake was complete.
                None => {}
                Some(other) => panic!("{what}: {other}"),
            }
            link.rule(|_| true);
            let client = connect(options(fabric, Scheme::Quic, link.at, node)).await;
            client.flush().await.unwrap();
        }
    };
    futures(POINTS, cut).await;
    let failed = failed.into_inner();
    assert!(failed >= 5, "{failed} of {POINTS} points lie in the handshake");
}

/// Runs `test` concurrently for every point from 0.
async fn futures<F: Future<Output = ()>>(points: u64, test: impl Fn(u64) -> F) {
    let mut running: Vec<_> = (0..points).map(|point| Box::pin(test(point))).collect();
    std::future::poll_fn(|cx| {
        running.retain_mut(|future| future.as_mut().poll(cx).is_pending());
        if running.is_empty() { std::task::Poll::Ready(()) } else { std::task::Poll::Pending }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_loses_its_link_while_dialling_gives_up_in_time_and_redials() {
    let late = Arc::new(AtomicU64::new(0));
    let every = Fabric::new();
    let cut = |point: u64| {
        let late = Arc::clone(&late);
        let fabric = every.fork();
        async move {
            let global = Local::start(&fabric, GLOBAL).await;
            // Twenty points: single datagrams of the handshake first, then every third datagram of the connection.
            let point = if point < 14 { point } else { 14 + (point - 14) * 3 };
            let link = UdpProxy::with(global.at().bridge, move |datagram| datagram.before < point).await;
            fabric.point(REGION_A, link.at);
            let began = Instant::now();
            let a = Local::start(&fabric, REGION_A).await;
            let what = format!("a failure after {point} datagrams");
            eventually(&what, async || a.edge(EDGE).state().failure).await;
            let bound = Duration::from_millis(2 * DIAL_MS_MAX) + SLACK;
            bounds::check!(began.elapsed() < bound, "{what}: {:?}", began.elapsed());
            late.fetch_max(u64::try_from(began.elapsed().as_millis()).unwrap(), Ordering::Relaxed);
            assert!(!a.edge(EDGE).edge().is_up(), "{what}");
            let dials = a.edge(EDGE).dials.value();
            eventually("another attempt", async || (a.edge(EDGE).dials.value() > dials).then_some(())).await;
            link.rule(|_| true);
            a.up(EDGE).await;
            global.up(EDGE).await;
        }
    };
    futures(POINTS, cut).await;
    println!("the latest was told after {} ms", late.load(Ordering::Relaxed));
}
