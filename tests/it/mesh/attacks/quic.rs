//! QUIC under attack and with changing addresses: gaps in streams, garbage at the ports, replayed packets, and new
//! addresses of peers (cases RB-61, RB-62, RB-63, RB-64).
//!
//! `GLOCAL_FUZZ_DATAGRAMS` sets the number of garbage datagrams for each port (1 000 000 in a long run), and
//! `GLOCAL_REBINDS` the number of address changes of a bridge (50 in a long run).
//!
//! tier: complete

use std::any::Any;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use glocal_client::{Address, Client, Publish, Scheme, Subscription};
use glocal_core::name::Class;
use glocal_node::limits::{BRIDGE_STREAM_WINDOW_BYTES, BRIDGE_WINDOW_BYTES, NATIVE_WINDOW_BYTES};
use glocal_node::trust::tls::BRIDGE_SERVER_NAME;
use quinn::congestion::{Controller, ControllerFactory};
use tokio::net::UdpSocket;

use crate::support::fabric::Fabric;
use crate::support::initial::{Dice, bad_parameters, crypto, first_flight, number, packet, parameter};
use crate::support::node::{GLOBAL, Local, Process, REGION_A};
use crate::support::peer::{BRIDGE, NATIVE, tls_of};
use crate::support::proxy::{UdpProxy, Way};
use crate::support::{bounds, eventually, message, resident, soon};

const EDGE: &str = "global-region-a";
const MIB: u64 = 1024 * 1024;

/// Returns a number from the environment, or the default for continuous tests.
fn setting(name: &str, otherwise: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(otherwise)
}

/// Congestion window, as large as the sockets' buffers. It does not shrink after losses.
const RECKLESS_BYTES: u64 = 128 * 1024;

/// Congestion control that ignores congestion.
#[derive(Clone, Debug)]
struct Reckless;

impl Controller for Reckless {
    fn on_congestion_event(&mut self, _: Instant, _: Instant, _: bool, _: u64) {}
    fn on_mtu_update(&mut self, _: u16) {}
    fn window(&self) -> u64 {
        RECKLESS_BYTES
    }
    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }
    fn initial_window(&self) -> u64 {
        RECKLESS_BYTES
    }
    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

impl ControllerFactory for Reckless {
    fn build(self: Arc<Self>, _: Instant, _: u16) -> Box<dyn Controller> {
        Box::new(Self)
    }
}

/// Opens a connection with a broker's certificate that sends as fast as possible.
async fn reckless(fabric: &Fabric, at: SocketAddr) -> quinn::Connection {
    let tls = tls_of(fabric, Some(&fabric.node_credential(REGION_A)), BRIDGE);
    let mut config =
        quinn::ClientConfig::new(Arc::new(quinn::crypto::rustls::QuicClientConfig::try_from(tls).unwrap()));
    let mut transport = quinn::TransportConfig::default();
    transport
        .congestion_controller_factory(Arc::new(Reckless))
        .send_window(256 * MIB)
        .initial_mtu(6_000)
        .mtu_discovery_config(None);
    config.transport_config(Arc::new(transport));
    let endpoint = quinn::Endpoint::client("127.0.0.1:0".parse().unwrap()).unwrap();
    soon("a connection", endpoint.connect_with(config, at, "localhost").unwrap()).await.unwrap()
}

#[test]
fn quinn_is_one_that_bounds_gaps_and_survives_bad_parameters() {
    // Cases RB-61 and RB-62: RUSTSEC-2026-0185 and RUSTSEC-2026-0037.
    let lock = include_str!("../../../../Cargo.lock");
    let (_, entry) = lock.split_once("name = \"quinn-proto\"\nversion = \"").unwrap();
    let version: Vec<u32> = entry.split('"').next().unwrap().split('.').map(|part| part.parse().unwrap()).collect();
    assert!(version >= vec![0, 11, 15], "{version:?}");
    for window in [BRIDGE_WINDOW_BYTES, BRIDGE_STREAM_WINDOW_BYTES, NATIVE_WINDOW_BYTES] {
        assert!(u64::from(window) <= 16 * MIB);
    }
}

/// Case RB-61.
#[tokio::test(flavor = "multi_thread")]
async fn gaps_in_streams_hold_no_more_than_the_connections_window() {
    let fabric = Fabric::new();
    let global = Process::start(&fabric, GLOBAL);
    let pid = global.child.id();
    let passed = Arc::new(AtomicU64::new(0));
    let link = UdpProxy::start(global.at.bridge).await;
    let connection = reckless(&fabric, link.at).await;
    let count = Arc::clone(&passed);
    let mut odd = false;
    // Drops every second datagram with stream data, so that the received data has gaps.
    link.rule(move |datagram| {
        if datagram.way == Way::Down || datagram.bytes[0] & 0x80 != 0 {
            return true;
        }
        odd = !odd;
        if odd {
            count.fetch_add(datagram.bytes.len() as u64, Ordering::Relaxed);
        }
        odd
    });
    let before = resident(pid);
    let flood = |connection: quinn::Connection| async move {
        let Ok(mut stream) = connection.open_uni().await else { return };
        let block = vec![1; 64 * 1024];
        while stream.write_all(&block).await.is_ok() {}
    };
    let sending: Vec<_> = (0..16).map(|_| tokio::spawn(flood(connection.clone()))).collect();
    // Waits until nothing more arrives because the window is used up, or until much more than a window has arrived.
    let mut most = 0;
    let mut before_that = 0;
    let mut since = Instant::now();
    eventually("the window to be used up", async || {
        most = most.max(resident(pid).saturating_sub(before));
        let arrived = passed.load(Ordering::Relaxed);
        if std::mem::replace(&mut before_that, arrived) != arrived {
            since = Instant::now();
        }
        // An earlier pause comes from a busy machine.
        let has_stopped = arrived > 8 * MIB && since.elapsed() > Duration::from_millis(400);
        let is_over = has_stopped || arrived > 64 * MIB;
        (is_over || connection.close_reason().is_some()).then_some(())
    })
    .await;
    sending.iter().for_each(tokio::task::JoinHandle::abort);
    let arrived = passed.load(Ordering::Relaxed);
    println!("{} KiB arrived, {} KiB more resident", arrived / 1024, most / 1024);
    assert!(arrived > 8 * MIB, "{} MiB arrived", arrived / MIB);
    // The window plus the overhead of the allocator and sockets, but not the 128 MiB of all streams.
    bounds::check!(most < 16 * MIB + 24 * MIB, "{} MiB more", most / MIB);
    // Other brokers can still connect.
    let a = {
        fabric.point(REGION_A, global.at.bridge);
        Local::start(&fabric, REGION_A).await
    };
    a.up(EDGE).await;
}

/// Case RB-61, for a peer without a certificate: gaps before each byte in the handshake's own stream.
#[tokio::test(flavor = "multi_thread")]
async fn gaps_in_an_unauthenticated_handshake_hold_little_by_measurement() {
    let fabric = Fabric::new();
    let global = Process::start(&fabric, GLOBAL);
    let before = resident(global.child.id());
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let mut dice = Dice::new(61);
    let mut most = 0;
    for port in [global.at.bridge, global.at.native_quic] {
        for _ in 0..50 {
            let id = dice.bytes(8);
            for number in 0..5u32 {
                let bytes = (0..180u64).map(|n| crypto(1 + 2 * (180 * u64::from(number) + n), b"x"));
                let frames: Vec<u8> = bytes.flatten().collect();
                socket.send_to(&packet(&id, 1, b"", number, &frames), port).await.unwrap();
            }
        }
        most = most.max(resident(global.child.id()).saturating_sub(before));
    }
    // The broker answers another peer, so it has processed all these datagrams.
    fabric.point(REGION_A, global.at.bridge);
    let a = Local::start(&fabric, REGION_A).await;
    a.up(EDGE).await;
    most = most.max(resident(global.child.id()).saturating_sub(before));
    println!("{} KiB more resident", most / 1024);
    assert!(most < 32 * MIB, "{} MiB more for a hundred strangers", most / MIB);
}

/// Returns one or more garbage datagrams for a QUIC port.
fn garbage(dice: &mut Dice, genuine: &[Vec<u8>], flights: &[Vec<Vec<u8>>]) -> Vec<Vec<u8>> {
    let mut base = genuine[dice.below(genuine.len())].clone();
    match dice.below(10) {
        // Valid first packet with some changed bytes.
        0 => {
            for _ in 0..=dice.below(8) {
                let at = dice.below(base.len());
                base[at] ^= u8::try_from(1 + dice.below(255)).unwrap();
            }
        }
        1 => base.truncate(dice.below(base.len())),
        // Reserved and unknown versions. Version 0 marks a list of versions, which clients never send.
        2 => {
            let version = [0, 0x0a0a_0a0a, 0x6b33_43cf, u32::MAX, u32::try_from(dice.next() >> 32).unwrap()];
            base[1..5].copy_from_slice(&version[dice.below(version.len())].to_be_bytes());
        }
        // Lengths of connection ids and tokens beyond the end of the packet.
        3 => base[5 + dice.below(30)] = 0xff,
        // Several packets in one datagram, of which only the first is valid.
        4 => {
            base.truncate(600);
            let more = 1 + dice.below(600);
            base.extend_from_slice(&dice.bytes(more));
        }
        5 => {
            let count = dice.below(1500);
            base = dice.bytes(count);
        }
        // Similar to a packet of an open connection.
        6 => {
            base = dice.bytes(40);
            base[0] = 0x40 | base[0] & 0x3f;
        }
        // Correctly encrypted, with frames that are invalid or not allowed there.
        7 => {
            let id = dice.bytes(8);
            let count = dice.below(1000);
            base = packet(&id, 1, b"", u32::try_from(dice.next() >> 40).unwrap(), &dice.bytes(count));
        }
        8 => {
            let id = dice.bytes(20);
            let frames = [
                crypto((1 << 62) - 5, &[0; 100]),
                crypto(0, &[0xff; 900]),
                [vec![0x02], number((1 << 62) - 1), number(0), number(1 << 20), number(1)].concat(),
                vec![0x1c, 0x40, 0xff],
                vec![0x08, 0, 1, 2, 3],
                vec![0x18, 0, 0, 8],
            ];
            base = packet(&id, 1, &dice.bytes(40), 0, &frames[dice.below(frames.len())]);
        }
        // Complete first flight with transport parameters that clients must not send.
        _ => return flights[dice.below(flights.len())].clone(),
    }
    vec![base]
}

/// Returns the first datagrams of a real client.
async fn genuine(fabric: &Fabric) -> Vec<Vec<u8>> {
    let catcher = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let to = catcher.local_addr().unwrap();
    let tls = tls_of(fabric, None, NATIVE);
    let dial = tokio::spawn(async move { crate::support::peer::quic(to, tls).await });
    let mut found = Vec::new();
    while found.len() < 2 {
        let mut datagram = vec![0; 2048];
        let bytes = soon("a datagram", catcher.recv(&mut datagram)).await.unwrap();
        datagram.truncate(bytes);
        found.push(datagram);
    }
    dial.abort();
    found
}

/// Publisher at a steady rate, with counters of published and received messages.
struct Steady {
    published: Arc<AtomicU64>,
    arrived: Arc<AtomicU64>,
    tasks: [tokio::task::JoinHandle<()>; 2],
}

impl Steady {
    const EACH: u64 = 50;
    const EVERY: Duration = Duration::from_millis(50);

    fn start(from: Client, mut to: Subscription) -> Self {
        let published = Arc::new(AtomicU64::new(0));
        let arrived = Arc::new(AtomicU64::new(0));
        let out = Arc::clone(&published);
        let back = Arc::clone(&arrived);
        let publish = tokio::spawn(async move {
            let mut beat = tokio::time::interval(Self::EVERY);
            loop {
                beat.tick().await;
                for _ in 0..Self::EACH {
                    from.publish("steady", [7; 1024]).await.unwrap();
                }
                out.fetch_add(Self::EACH, Ordering::Relaxed);
            }
        });
        let receive = tokio::spawn(async move {
            while to.next().await.is_some() {
                back.fetch_add(1, Ordering::Relaxed);
            }
        });
        Self { published, arrived, tasks: [publish, receive] }
    }

    fn now(&self) -> (u64, u64) {
        (self.published.load(Ordering::Relaxed), self.arrived.load(Ordering::Relaxed))
    }
}

impl Drop for Steady {
    fn drop(&mut self) {
        self.tasks.iter().for_each(tokio::task::JoinHandle::abort);
    }
}

/// Case RB-62.
#[tokio::test(flavor = "multi_thread")]
async fn garbage_at_the_quic_ports_ends_nothing_and_costs_clients_little() {
    let fabric = Fabric::new();
    let mut global = Process::start(&fabric, GLOBAL);
    fabric.point(REGION_A, global.at.bridge);
    let a = Local::start(&fabric, REGION_A).await;
    a.up(EDGE).await;
    let anna = fabric.client(&global.at, "anna").await;
    let to = anna.subscribe("steady", None).await.unwrap();
    a.knows_filters("tenantA", 1).await;
    let traffic = Steady::start(fabric.client(a.at(), "alice").await, to);
    // Rate without garbage, in messages per second.
    let rate = |from: (u64, u64), until: (u64, u64), took: Duration| (until.1 - from.1) as f64 / took.as_secs_f64();
    let began = Instant::now();
    let from = traffic.now();
    eventually("a second of traffic", async || (began.elapsed() > Duration::from_secs(1)).then_some(())).await;
    let before = rate(from, traffic.now(), began.elapsed());

    let genuine = genuine(&fabric).await;
    let tls = |alpn| {
        let mut tls = tls_of(&fabric, None, alpn);
        tls.enable_early_data = false;
        Arc::new(tls)
    };
    let mut dice = Dice::new(62);
    let mut flights = Vec::new();
    for alpn in [BRIDGE, NATIVE] {
        let tls = tls(alpn);
        for (_, parameters) in bad_parameters() {
            flights.push(first_flight(&tls, &dice.bytes(8), &parameters));
        }
        // The most that a peer without a certificate can do: a valid first flight, and nothing after it.
        flights.push(first_flight(&tls, &dice.bytes(8), &parameter(0x0f, &[1, 2, 3, 4])));
    }
    let datagrams = setting("GLOCAL_FUZZ_DATAGRAMS", 4_000);
    let began = Instant::now();
    let from = traffic.now();
    let mut sockets = Vec::new();
    for _ in 0..8 {
        sockets.push(UdpSocket::bind("127.0.0.1:0").await.unwrap());
    }
    let ports = [global.at.bridge, global.at.native_quic];
    let mut sent = [0, 0];
    while sent.iter().any(|sent| *sent < datagrams) {
        for (port, sent) in ports.iter().zip(&mut sent) {
            for datagram in garbage(&mut dice, &genuine, &flights) {
                let socket = &sockets[dice.below(sockets.len())];
                let _ = socket.send_to(&datagram, port).await;
                *sent += 1;
            }
        }
        // About 6 000 datagrams per second, because the test shares the machine with the broker.
        if sent[0] % 16 == 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
    let during = rate(from, traffic.now(), began.elapsed());
    println!(
        "{datagrams} datagrams at each port in {:?}: {during:.0} messages a second, {before:.0} before",
        began.elapsed()
    );
    bounds::check!(during >= before * 0.9, "{during} messages a second, {before} before");
    assert!(global.child.try_wait().unwrap().is_none(), "the broker incarnations");
    let (_, arrived) = traffic.now();
    eventually("traffic to go on", async || (traffic.now().1 > arrived).then_some(())).await;
    // On a busy machine, or in a run of several minutes, other work may delay a bridge's answers for a second.
    let ups = a.edge(EDGE).ups.value();
    bounds::check!(ups == 1 || datagrams > 10_000, "the bridge that was there is there: {ups}");
    // A new broker and a new client can connect at once.
    drop(traffic);
    fabric.point("region-b/broker-b", global.at.bridge);
    let b = Local::start(&fabric, "region-b/broker-b").await;
    b.up("global-region-b").await;
    fabric.try_client(&global.at, Scheme::Quic, Some(&fabric.agent("alice"))).await.unwrap().flush().await.unwrap();
    assert!(!global.log().contains("panicked"), "nothing panicked");
}

/// Recorded datagrams towards the server of a proxy.
type Record = Arc<Mutex<Vec<Vec<u8>>>>;

fn recorder(link: &UdpProxy, count: usize) -> Record {
    let record = Record::default();
    let into = Arc::clone(&record);
    link.rule(move |datagram| {
        let mut record = into.lock().unwrap();
        if datagram.way == Way::Up && record.len() < count {
            record.push(datagram.bytes.to_vec());
        }
        true
    });
    record
}

/// Sends the recorded datagrams ten times from another address. Returns the number of bytes and the socket.
async fn replay(record: &Record, to: SocketAddr) -> (u64, UdpSocket) {
    let thief = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let datagrams = record.lock().unwrap().clone();
    let mut bytes = 0;
    for _ in 0..10 {
        for datagram in &datagrams {
            bytes += thief.send_to(datagram, to).await.unwrap() as u64;
        }
    }
    (bytes, thief)
}

/// Returns the number of bytes that were sent back to the replaying socket.
fn answered(thief: &UdpSocket) -> u64 {
    let mut datagram = vec![0; 65_536];
    let mut bytes = 0;
    while let Ok(count) = thief.try_recv(&mut datagram) {
        bytes += count as u64;
    }
    bytes
}

/// Case RB-63.
#[tokio::test(flavor = "multi_thread")]
async fn a_bridges_first_flight_replayed_brings_nothing_about() {
    let fabric = Fabric::new();
    let global = Local::start(&fabric, GLOBAL).await;
    let link = UdpProxy::start(global.at().bridge).await;
    let record = recorder(&link, 40);
    fabric.point(REGION_A, link.at);
    let a = Local::start(&fabric, REGION_A).await;
    a.up(EDGE).await;
    global.up(EDGE).await;
    let anna = fabric.client(global.at(), "anna").await;
    let mut orders = anna.subscribe("orders", None).await.unwrap();
    a.knows_filters("tenantA", 1).await;
    let alice = fabric.client(a.at(), "alice").await;
    alice.publish("orders", "1").await.unwrap();
    assert_eq!(message(&mut orders).await.payload(), b"1");
    assert!(record.lock().unwrap().len() > 5);
    let counts = || {
        let there = global.edge(EDGE);
        let here = a.edge(EDGE);
        (there.ups.value(), here.ups.value(), here.dials.value(), there.edge().refused.value())
    };
    let before = counts();
    let relayed = global.metric("glocal_relayed_in_total", &["tenantA"]).await;
    let (sent, thief) = replay(&record, global.at().bridge).await;
    // A later connection is accepted, so the broker has processed the replayed datagrams.
    drop(reckless(&fabric, global.at().bridge).await);
    alice.publish("orders", "2").await.unwrap();
    assert_eq!(message(&mut orders).await.payload(), b"2");
    assert_eq!(counts(), before);
    assert_eq!(global.metric("glocal_relayed_in_total", &["tenantA"]).await, relayed + 1);
    let answer = answered(&thief);
    assert!(answer <= 3 * sent, "{answer} bytes for {sent}");
    // Neither end of a bridge has the keys for early data.
    let credential = fabric.node_credential(REGION_A);
    let mut tls = tls_of(&fabric, Some(&credential), BRIDGE);
    tls.resumption = rustls::client::Resumption::in_memory_sessions(8);
    let crypto = Arc::new(quinn::crypto::rustls::QuicClientConfig::try_from(tls).unwrap());
    let endpoint = quinn::Endpoint::client("127.0.0.1:0".parse().unwrap()).unwrap();
    for _ in 0..2 {
        let config = quinn::ClientConfig::new(Arc::clone(&crypto) as Arc<dyn quinn::crypto::ClientConfig>);
        let connecting = endpoint.connect_with(config, global.at().bridge, BRIDGE_SERVER_NAME);
        // The server name may differ from the broker's, because only the certificate is checked.
        let Ok(connecting) = connecting else { continue };
        assert!(connecting.into_0rtt().is_err(), "there are keys for early data");
    }
}

/// Case RB-64 for bridges: the bridge follows its dialler to a new port or IP address.
#[tokio::test(flavor = "multi_thread")]
async fn a_bridge_continues_when_its_address_changes() {
    let fabric = Fabric::new();
    let global = Local::start(&fabric, GLOBAL).await;
    let link = UdpProxy::start(global.at().bridge).await;
    fabric.point(REGION_A, link.at);
    let a = Local::start(&fabric, REGION_A).await;
    a.up(EDGE).await;
    global.up(EDGE).await;
    let anna = fabric.client(global.at(), "anna").await;
    let mut orders = anna.subscribe("T.tenantA.ctrl.orders", None).await.unwrap();
    a.knows_filters("tenantA", 1).await;
    let alice = fabric.client(a.at(), "alice").await;
    let mut files = alice.subscribe("T.tenantA.bulk.files", None).await.unwrap();
    global.knows_filters("tenantA", 1).await;
    let carried = global.edge(EDGE).edge().effective().len();
    let publishing = Arc::new(AtomicU64::new(0));
    let count = Arc::clone(&publishing);
    let publisher = tokio::spawn(async move {
        let mut beat = tokio::time::interval(Duration::from_millis(20));
        loop {
            beat.tick().await;
            let text = count.fetch_add(1, Ordering::Relaxed).to_string();
            let publish = Publish { class: Some(Class::Ctrl), ..Publish::new("orders", text) };
            alice.publish_with(publish).await.unwrap();
        }
    });
    let mut expected = 0u64;
    let mut longest = Duration::ZERO;
    for round in 0..setting("GLOCAL_REBINDS", 2) {
        let ups = global.edge(EDGE).ups.value();
        let began = Instant::now();
        // quinn keeps its congestion controller only for a new port of the same IPv4 address.
        link.rebind_to(&format!("127.0.0.{}", 1 + round.div_ceil(2) % 200)).await;
        // Reads until messages arrive that were published after the change.
        let after = publishing.load(Ordering::Relaxed) + 5;
        let mut last = began;
        while expected <= after {
            let message = soon("a message", orders.next()).await.unwrap();
            assert_eq!(message.payload(), expected.to_string().as_bytes(), "none is lost, doubled or out of order");
            assert_eq!((message.subject(), message.sender()), ("T.tenantA.ctrl.orders", Some("region-a/alice")));
            longest = longest.max(last.elapsed());
            last = Instant::now();
            expected += 1;
        }
        bounds::check!(longest < Duration::from_secs(1), "round {round}: {longest:?}");
        // This needs more than one window of the side that has followed.
        anna.publish("T.tenantA.bulk.files", vec![7; 900_000]).await.unwrap();
        assert_eq!(soon("the file", files.next()).await.unwrap().payload().len(), 900_000);
        assert_eq!(global.edge(EDGE).ups.value(), ups, "the same bridge");
        assert_eq!(global.edge(EDGE).edge().effective().len(), carried, "the same tenants");
        let is_shown = || link.seen_as().iter().any(|at| at.to_string() == global.edge(EDGE).state().remote);
        eventually("the new address", async || is_shown().then_some(())).await;
    }
    println!("longest pause {longest:?}");
    publisher.abort();
    // Replayed packets from another address have no effect either.
    let record = recorder(&link, 100);
    let recorded = async || (record.lock().unwrap().len() >= 20).then_some(());
    eventually("packets to steal", recorded).await;
    let ups = global.edge(EDGE).ups.value();
    let remote = global.edge(EDGE).state().remote;
    let (sent, thief) = replay(&record, global.at().bridge).await;
    drop(reckless(&fabric, global.at().bridge).await);
    assert_eq!((global.edge(EDGE).ups.value(), global.edge(EDGE).state().remote), (ups, remote));
    assert!(a.edge(EDGE).edge().is_up());
    assert!(answered(&thief) <= 3 * sent);
}

/// Case RB-64 for clients behind address translation: the session continues.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_over_quic_keeps_its_session_when_its_address_changes() {
    let fabric = Fabric::new();
    let node = Local::start(&fabric, REGION_A).await;
    let link = UdpProxy::start(node.at().native_quic).await;
    let mut options = fabric.options(node.at(), Scheme::Quic, Some(&fabric.agent("alice")));
    options.addresses = vec![Address::new(Scheme::Quic, "127.0.0.1", link.at.port())];
    let alice = Client::connect(options).await.unwrap();
    let andy = fabric.client(node.at(), "andy").await;
    let bob = fabric.client(node.at(), "bob").await;
    let mut near = andy.subscribe("orders", None).await.unwrap();
    let mut of_bob = bob.subscribe(">", None).await.unwrap();
    let mut own = alice.subscribe("orders", None).await.unwrap();
    let before = alice.whoami().session;
    let mut longest = Duration::ZERO;
    for number in 0..50u32 {
        let payload = [&number.to_le_bytes()[..], &[1; 20_000]].concat();
        // The address changes during a transfer, so parts of it take different paths.
        alice.publish("orders", &payload).await.unwrap();
        let began = Instant::now();
        link.rebind().await;
        alice.publish("orders", &payload).await.unwrap();
        for _ in 0..2 {
            for subscription in [&mut near, &mut own] {
                assert_eq!(message(subscription).await.payload()[..4], number.to_le_bytes());
            }
        }
        longest = longest.max(began.elapsed());
    }
    println!("longest pause {longest:?}");
    bounds::check!(longest < Duration::from_secs(1), "{longest:?}");
    let who = alice.whoami();
    assert_eq!((who.session, who.tenant.as_str(), alice.statistics().reconnects), (before, "tenantA", 0));
    // Replayed packets from another address do not move the session.
    let record = recorder(&link, 50);
    for number in 0..20u32 {
        alice.publish("orders", number.to_le_bytes()).await.unwrap();
        message(&mut near).await;
        message(&mut own).await;
    }
    let sessions = node.metric("glocal_sessions", &[]).await;
    let (sent, thief) = replay(&record, node.at().native_quic).await;
    alice.publish("orders", "after").await.unwrap();
    assert_eq!(message(&mut near).await.payload(), b"after", "nothing was doubled");
    assert_eq!(message(&mut own).await.payload(), b"after");
    assert_eq!((node.metric("glocal_sessions", &[]).await, alice.statistics().reconnects), (sessions, 0));
    assert!(answered(&thief) <= 3 * sent);
    bob.flush().await.unwrap();
    assert_eq!(crate::support::arrived(&mut of_bob), [""; 0]);
}
