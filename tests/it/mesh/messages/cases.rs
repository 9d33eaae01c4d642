//! Known failures of other federated brokers: loops in rings, parallel links, reflected interest, names that change on
//! the way, log rotation, publishers that stay blocked (cases RB-35, RB-39, RB-40, RB-41, RB-47, RB-70).
//!
//! `GLOCAL_STRESS_SECONDS` sets the duration of the stress test for publishers (60 in a long run).
//!
//! tier: complete

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use glocal_client::{Client, Publish, Subscription};
use glocal_core::name::Class;

use crate::fixtures::node;
use crate::support::fabric::{Fabric, Shape};
use crate::support::node::{GLOBAL, Local, Mesh, Process, REGION_A, REGION_B};
use crate::support::proxy::{UdpProxy, Way};
use crate::support::{TIMEOUT, arrived, bounds, eventually, message, reserved_address, soon};

const EDGE_A: &str = "global-region-a";
const EDGE_B: &str = "global-region-b";

/// Two parallel edges between region a and region b, in addition to their edges to the global broker.
const TRIANGLE: &str = "
[[edge]]
name = \"a-b\"
dial = \"region-b/broker-b\"
accept = \"region-a/broker-a\"
tenants = [\"*\"]
address = \"127.0.0.1:1\"

[[edge]]
name = \"a-b-too\"
dial = \"region-b/broker-b\"
accept = \"region-a/broker-a\"
tenants = [\"*\"]
address = \"127.0.0.1:1\"
";

/// Sets a key of one edge in the configuration of `node`.
fn set(fabric: &Fabric, node: &str, edge: &str, key: &str, value: &str) {
    let file = fabric.config(node);
    let text = std::fs::read_to_string(&file).unwrap();
    let mut lines = Vec::new();
    let mut inside = false;
    for line in text.lines() {
        if let Some(name) = line.strip_prefix("name = ") {
            inside = name.trim_matches('"') == edge;
            lines.push(line.to_owned());
            if inside {
                lines.push(format!("{key} = {value}"));
            }
        } else if !(inside && line.starts_with(&format!("{key} = "))) {
            lines.push(line.to_owned());
        }
    }
    std::fs::write(&file, lines.join("\n") + "\n").unwrap();
}

/// Lets `node` dial `address` for one edge, even if the plan only lets it accept.
fn point(fabric: &Fabric, node: &str, edge: &str, address: SocketAddr) {
    set(fabric, node, edge, "addresses", &format!("{:?}", [crate::support::tunnel::entry(address)]));
}

async fn texts(subscription: &mut Subscription, count: usize) -> Vec<String> {
    let mut found = Vec::new();
    while found.len() < count {
        found.push(String::from_utf8(message(subscription).await.payload().to_vec()).unwrap());
    }
    found
}

/// Returns the numbers of copies that brokers relayed to edges and received from edges.
async fn copies(nodes: &[&Local]) -> (u64, u64) {
    let mut sums = (0, 0);
    for node in nodes {
        sums.0 += node.metric("glocal_relayed_out_total", &["tenantA"]).await;
        sums.1 += node.metric("glocal_relayed_in_total", &["tenantA"]).await;
    }
    sums
}

/// Cases RB-35 and RB-39: a triangle of brokers with two parallel edges between two of them. Both ends dial one of
/// these edges at the same time. `run/tests/federation_ring_test.sh` tests a ring of five and a full mesh of four.
#[tokio::test(flavor = "multi_thread")]
async fn in_a_triangle_with_doubled_links_every_subscriber_gets_each_message_once() {
    const EACH: usize = 200;
    let fabric = Fabric::shaped(&Shape { more: TRIANGLE, ..Shape::default() });
    let global = Local::start(&fabric, GLOBAL).await;
    let at_a = reserved_address();
    let at_b = reserved_address();
    point(&fabric, REGION_A, EDGE_A, global.at().bridge);
    point(&fabric, REGION_B, EDGE_B, global.at().bridge);
    point(&fabric, REGION_B, "a-b", at_a);
    point(&fabric, REGION_A, "a-b", at_b);
    point(&fabric, REGION_B, "a-b-too", at_a);
    let port_a = at_a.port().to_string();
    let port_b = at_b.port().to_string();
    let define_a = [("bridge_port", port_a.as_str())];
    let define_b = [("bridge_port", port_b.as_str())];
    let (a, b) =
        tokio::join!(Local::start_with(&fabric, REGION_A, &define_a), Local::start_with(&fabric, REGION_B, &define_b));
    for edge in ["a-b", "a-b-too"] {
        a.up(edge).await;
        b.up(edge).await;
    }
    // If both have dialled, the bridge of the lesser name replaces the other one, and the copies on that one are lost.
    eventually("the final bridge", async || {
        let (near, far) = (a.edge("a-b").state(), b.edge("a-b").state());
        let has_won = near.up && near.dialled && far.up && !far.dialled;
        (has_won || a.edge("a-b").dials.value() == 0).then_some(())
    })
    .await;
    a.up(EDGE_A).await;
    b.up(EDGE_B).await;
    for (from, to) in [(&a, &b), (&b, &a)] {
        let way = || from.way_to(&to.0.context().shared.node, "tenantA");
        eventually("the direct route", async || way().filter(|(edge, _)| edge.starts_with("a-b"))).await;
    }
    let nodes = [&global, &a, &b];
    let agents = ["anna", "alice", "anna"];
    let mut clients = Vec::new();
    for (node, agent) in nodes.iter().zip(agents) {
        let client = fabric.client(node.at(), agent).await;
        let subscription = client.subscribe("ring.*", None).await.unwrap();
        clients.push((client, subscription));
    }
    let bob = fabric.client(a.at(), "bob").await;
    let mut unverified_client = bob.subscribe(">", None).await.unwrap();
    for node in nodes {
        node.knows_filters("tenantA", 2).await;
    }
    let before = copies(&nodes).await;
    for class in [Class::Ctrl, Class::Live] {
        for from in 0..3 {
            for number in 0..EACH {
                let text = format!("{class} {from} {number}");
                let publish = Publish { class: Some(class), ..Publish::new("ring.data", text) };
                clients[from].0.publish_with(publish).await.unwrap();
            }
            let expected: Vec<_> = (0..EACH).map(|number| format!("{class} {from} {number}")).collect();
            for (at, (_, subscription)) in clients.iter_mut().enumerate() {
                assert_eq!(texts(subscription, EACH).await, expected, "from {from} at {at}");
            }
        }
    }
    // A duplicate or looping message arrives after its first copy. Therefore each client publishes one more message,
    // and nothing else may arrive.
    for from in 0..3 {
        clients[from].0.publish("ring.mark", "mark").await.unwrap();
        for (_, subscription) in &mut clients {
            assert_eq!(texts(subscription, 1).await, ["mark"], "and nothing before it");
        }
    }
    let (out, taken) = copies(&nodes).await;
    let most = 2 * (2 * 3 * EACH as u64 + 3);
    let mut again = 0;
    for node in nodes {
        again += node.metric("glocal_dropped_total", &["repeat"]).await;
    }
    // A busy machine may acknowledge too late, so that a copy is retransmitted. A looping message would pass sixteen
    // hops.
    let most = if again == 0 { most } else { 2 * most };
    assert!(out - before.0 <= most, "{} copies for edges, {most} are needed, {again} again", out - before.0);
    assert!(taken - before.1 <= most, "{} copies from edges", taken - before.1);
    // No more messages are relayed, and no link replaces another one.
    for (client, subscription) in &mut clients {
        client.flush().await.unwrap();
        assert_eq!(arrived(subscription), [""; 0]);
    }
    assert_eq!(copies(&nodes).await, (out, taken));
    for edge in ["a-b", "a-b-too"] {
        let ups = (a.edge(edge).ups.value(), b.edge(edge).ups.value());
        assert!(ups.0 <= 3 && ups.1 <= 3, "two dials of {edge} have become one link, and stay one: {ups:?}");
    }
    bob.flush().await.unwrap();
    assert_eq!(arrived(&mut unverified_client), [""; 0]);
}

/// Case RB-40: messages without subscribers beyond an edge do not cross it. The test counts bytes on the wire.
#[tokio::test(flavor = "multi_thread")]
async fn without_a_subscriber_beyond_no_payload_crosses_an_edge() {
    const MESSAGES: u64 = 6_000;
    const BYTES: usize = 512;
    let fabric = Fabric::new();
    let global = Local::start(&fabric, GLOBAL).await;
    let up = Arc::new(AtomicU64::new(0));
    let down = Arc::new(AtomicU64::new(0));
    let count_up = Arc::clone(&up);
    let count_down = Arc::clone(&down);
    let link = UdpProxy::with(global.at().bridge, move |datagram| {
        let count = if datagram.way == Way::Up { &count_up } else { &count_down };
        count.fetch_add(datagram.bytes.len() as u64, Ordering::Relaxed);
        true
    })
    .await;
    fabric.point(REGION_A, link.at);
    let a = Local::start(&fabric, REGION_A).await;
    a.up(EDGE_A).await;
    global.up(EDGE_A).await;
    let alice = fabric.client(a.at(), "alice").await;
    let andy = fabric.client(a.at(), "andy").await;
    let anna = fabric.client(global.at(), "anna").await;
    let flood = |from: &Client| {
        let from = from.clone();
        let before = (up.load(Ordering::Relaxed), down.load(Ordering::Relaxed));
        let up = Arc::clone(&up);
        let down = Arc::clone(&down);
        async move {
            for number in 0..MESSAGES {
                let class = Class::ALL[usize::try_from(number % 4).unwrap()];
                let publish = Publish { class: Some(class), ..Publish::new("plans", vec![7; BYTES]) };
                from.publish_with(publish).await.unwrap();
            }
            from.flush().await.unwrap();
            (up.load(Ordering::Relaxed) - before.0, down.load(Ordering::Relaxed) - before.1)
        }
    };
    // The limit allows for probes and interest; the payloads have 3 MB.
    let payload = MESSAGES * BYTES as u64;
    let quiet = |what: &str, (up, down): (u64, u64)| {
        println!("{what}: {up} bytes up, {down} bytes down");
        assert!(up < payload / 20 && down < payload / 20, "{what}: {up} bytes up, {down} bytes down");
    };
    // No subscribers at all.
    quiet("nobody", flood(&alice).await);
    quiet("nobody", flood(&anna).await);
    // Subscriber at the publisher's broker, for each end. The interest of one end must not be sent back to it.
    let mut near = andy.subscribe("plans", None).await.unwrap();
    global.knows_present("tenantA", 1).await;
    a.knows_present("tenantA", 0).await;
    quiet("beside the publisher", flood(&alice).await);
    eventually("his messages", async || near.try_next().map(drop)).await;
    for node in [&a, &global] {
        assert_eq!(node.metric("glocal_relayed_out_total", &["tenantA"]).await, 0, "{}", node.at().node);
        assert_eq!(node.metric("glocal_relayed_in_total", &["tenantA"]).await, 0, "{}", node.at().node);
    }
    near.unsubscribe();
    andy.flush().await.unwrap();
    global.knows_present("tenantA", 0).await;
    // With a subscriber beyond the edge, the payloads do cross it.
    let _far = anna.subscribe("plans", None).await.unwrap();
    a.knows_filters("tenantA", 1).await;
    let before = up.load(Ordering::Relaxed);
    let (_, back) = flood(&alice).await;
    eventually("the payloads", async || (up.load(Ordering::Relaxed) - before >= payload / 2).then_some(())).await;
    assert!(back < payload / 2, "and nothing of it comes back: {back} bytes");
}

/// Case RB-41: a destination has the same bytes for live, retransmitted and late messages, at every hop.
#[tokio::test(flavor = "multi_thread")]
async fn a_destination_is_the_same_on_every_hop_and_after_every_break() {
    const MESSAGES: usize = 1_000;
    let fabric = Fabric::new();
    let global = Local::start(&fabric, GLOBAL).await;
    let link = UdpProxy::start(global.at().bridge).await;
    fabric.point(REGION_A, link.at);
    fabric.point(REGION_B, global.at().bridge);
    let a = Local::start(&fabric, REGION_A).await;
    let b = Local::start(&fabric, REGION_B).await;
    a.up(EDGE_A).await;
    b.up(EDGE_B).await;
    let anna = fabric.client(b.at(), "anna").await;
    let admin = fabric.client(global.at(), "admin").await;
    let mut raw = anna.subscribe("jobs.>", None).await.unwrap();
    let mut qualified = anna.subscribe("T.tenantA.*.jobs.>", None).await.unwrap();
    let mut above = admin.subscribe("T.*.*.jobs.>", None).await.unwrap();
    a.knows_filters("tenantA", 2).await;
    let alice = fabric.client(a.at(), "alice").await;
    let name = |number: usize| format!("jobs.*.T.tenantB.{number}");
    let class = |number: usize| if number.is_multiple_of(2) { Class::Ctrl } else { Class::Bulk };
    let lost = Arc::new(tokio::sync::Notify::new());
    let publisher = {
        let alice = alice.clone();
        let lost = Arc::clone(&lost);
        tokio::spawn(async move {
            for number in 0..MESSAGES {
                // Half of the messages are sent after the loss of the link.
                if number == MESSAGES / 2 {
                    lost.notified().await;
                }
                let publish = Publish { class: Some(class(number)), ..Publish::new(name(number), number.to_string()) };
                alice.publish_with(publish).await.unwrap();
            }
        })
    };
    let mut late = None;
    let mut seen = [0, 0];
    let check = |subject: &str, payload: &[u8], prefixed: bool| {
        let number: usize = String::from_utf8(payload.to_vec()).unwrap().parse().unwrap();
        let prefix = if prefixed { format!("T.tenantA.{}.", class(number)) } else { String::new() };
        assert_eq!(subject, format!("{prefix}{}", name(number)));
        number
    };
    for arrival in 0..MESSAGES {
        if arrival == MESSAGES / 10 {
            // The link is lost while messages are in transit. They are retransmitted over the next one.
            // Only the handshake of the next one has packets with a long header.
            let mut is_new = false;
            link.rule(move |datagram| {
                is_new |= datagram.bytes[0] & 0x80 != 0;
                is_new
            });
            lost.notify_one();
        }
        if arrival == MESSAGES * 3 / 4 {
            late = Some(anna.subscribe("T.tenantA.bulk.jobs.>", None).await.unwrap());
        }
        let one = message(&mut raw).await;
        let other = message(&mut qualified).await;
        let number = check(one.subject(), one.payload(), false);
        check(other.subject(), other.payload(), true);
        // Each class arrives completely and in order.
        assert_eq!(number / 2, seen[number % 2], "in class {}", class(number));
        seen[number % 2] += 1;
    }
    soon("the publisher", publisher).await.unwrap();
    assert!(global.edge(EDGE_A).ups.value() > 1, "the link was lost in between");
    let mut late = late.unwrap();
    let mark = Publish { class: Some(Class::Bulk), ..Publish::new(name(MESSAGES + 1), (MESSAGES + 1).to_string()) };
    alice.publish_with(mark).await.unwrap();
    loop {
        let message = message(&mut late).await;
        if check(message.subject(), message.payload(), true) == MESSAGES + 1 {
            break;
        }
    }
    // Checks the messages that a superuser observed on the way. It may have missed some.
    admin.flush().await.unwrap();
    let mut above_count = 0;
    while let Some(message) = above.try_next() {
        check(message.subject(), message.payload(), true);
        above_count += 1;
    }
    assert!(above_count > 0);
}

/// Case RB-47: fifty SIGHUPs under traffic, without changes to the configuration, interrupt no bridge and lose no
/// message.
#[tokio::test(flavor = "multi_thread")]
async fn a_hangup_with_nothing_changed_costs_no_bridge_and_no_message() {
    let fabric = Fabric::new();
    let mut global = Process::start(&fabric, GLOBAL);
    for node in [REGION_A, REGION_B] {
        fabric.point(node, global.at.bridge);
    }
    let a = Local::start(&fabric, REGION_A).await;
    let b = Local::start(&fabric, REGION_B).await;
    a.up(EDGE_A).await;
    b.up(EDGE_B).await;
    let anna = fabric.client(b.at(), "anna").await;
    let mut orders = anna.subscribe("orders", None).await.unwrap();
    a.knows_filters("tenantA", 1).await;
    let alice = fabric.client(a.at(), "alice").await;
    let mut number = 0;
    for _ in 0..50 {
        global.signal("HUP");
        for class in Class::ALL {
            for _ in 0..10 {
                let publish = Publish { class: Some(class), ..Publish::new("orders", number.to_string()) };
                alice.publish_with(publish).await.unwrap();
                number += 1;
            }
            let expected: Vec<_> = (number - 10..number).map(|number| number.to_string()).collect();
            assert_eq!(texts(&mut orders, 10).await, expected);
        }
    }
    assert_eq!((a.edge(EDGE_A).ups.value(), b.edge(EDGE_B).ups.value()), (1, 1));
    // The default action of the signal would have ended the process.
    assert!(global.child.try_wait().unwrap().is_none(), "the broker lives");
    assert!(!global.log().contains("bridge down"), "{}", global.log());
}

/// Load on every core until dropped.
struct Stress(Arc<AtomicBool>);

impl Stress {
    fn start() -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        for _ in 0..2 * std::thread::available_parallelism().unwrap().get() {
            let stop = Arc::clone(&stop);
            std::thread::spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            });
        }
        Self(stop)
    }
}

impl Drop for Stress {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Case RB-70: publishers of large messages, one in each class, lose some under stress. Five seconds later they lose
/// none.
#[tokio::test(flavor = "multi_thread")]
async fn after_stress_every_publisher_delivers_everything() {
    const BYTES: usize = 1024 * 1024 - 1024;
    const ROUND: u32 = 5;
    let fabric = Fabric::new();
    let mesh = Mesh::start(&fabric).await;
    let anna = fabric.client(mesh.b.at(), "anna").await;
    let mut all = anna.subscribe("frames.*", None).await.unwrap();
    mesh.a.knows_filters("tenantA", 1).await;
    let mut publishers = Vec::new();
    for class in Class::ALL {
        publishers.push((class, fabric.client(mesh.a.at(), "alice").await));
    }
    let publish = |class: Class, round: u32, number: u32, bytes: usize| {
        let payload = [&round.to_le_bytes()[..], &number.to_le_bytes(), &vec![1; bytes]].concat();
        Publish { class: Some(class), ..Publish::new(format!("frames.{class}"), payload) }
    };
    let read = |payload: &[u8]| {
        let number = |at: usize| u32::from_le_bytes(payload[at..at + 4].try_into().unwrap());
        (number(0), number(4))
    };
    let asked: Option<u64> = std::env::var("GLOCAL_STRESS_SECONDS").ok().and_then(|text| text.parse().ok());
    let seconds = asked.unwrap_or(1);
    // The case requires five seconds. The short variant allows twice as long.
    let bound = if asked.is_some() {
        Duration::from_secs(5)
    } else {
        bounds::or_generous(Duration::from_secs(10), 3 * TIMEOUT)
    };
    let stress = Stress::start();
    let until = Instant::now() + Duration::from_secs(seconds);
    let stressed: Vec<_> = publishers
        .iter()
        .map(|(class, client)| {
            let class = *class;
            let client = client.clone();
            tokio::spawn(async move {
                // Thirty messages per second, if the machine is fast enough. Messages refused for lack of room are lost
                // here.
                let mut beat = tokio::time::interval(Duration::from_millis(33));
                let mut number = 0;
                while Instant::now() < until {
                    beat.tick().await;
                    let _ = client.publish_with(publish(class, 0, number, BYTES)).await;
                    number += 1;
                }
            })
        })
        .collect();
    while Instant::now() < until {
        let _ = tokio::time::timeout(Duration::from_millis(50), all.next()).await;
    }
    drop(stress);
    let ended = Instant::now();
    stressed.iter().for_each(tokio::task::JoinHandle::abort);
    // Every publisher sends a few messages per round. A round in which all messages arrive must come in time.
    let mut round = 0;
    let whole = loop {
        round += 1;
        // A busy machine needs longer for the same messages, so later rounds get more time.
        let second = bounds::or_generous(Duration::from_secs(1), Duration::from_secs(round.into()));
        let sending = publishers.iter().map(|(class, client)| {
            let class = *class;
            let client = client.clone();
            tokio::spawn(async move {
                for number in 0..ROUND {
                    // A flow-control window may still be closed. The next round tries again.
                    let sent = client.publish_with(publish(class, round, number, 64 * 1024));
                    let _ = tokio::time::timeout(second, sent).await;
                }
            })
        });
        let sending: Vec<_> = sending.collect();
        let mut found = BTreeMap::new();
        let deadline = Instant::now() + 2 * second;
        while found.values().sum::<u32>() < ROUND * 4 && Instant::now() < deadline {
            let Ok(Some(message)) = tokio::time::timeout(Duration::from_millis(100), all.next()).await else {
                continue;
            };
            if read(message.payload()).0 == round {
                *found.entry(message.class().as_str()).or_insert(0) += 1;
            }
        }
        for task in sending {
            soon("a publisher", task).await.unwrap();
        }
        println!("round {round}, {:?} after stress: {found:?} of {ROUND} each", ended.elapsed());
        if found.values().sum::<u32>() == ROUND * 4 {
            break ended.elapsed();
        }
        assert!(ended.elapsed() < bound, "no round is whole: {found:?}");
    };
    assert!(whole < bound, "{whole:?}");
}

/// Waits until the path of tenantA from one broker to another begins with `edge`.
async fn goes_over(from: &Local, to: &str, edge: &str) {
    let to = node(to);
    eventually(&format!("the way to {to} to be {edge}"), async || {
        from.way_to(&to, "tenantA").filter(|(first, _)| first == edge)
    })
    .await;
}

/// If one end removes a tenant from an edge in its own configuration, distant brokers stop using this edge for the
/// tenant. They use it again when the tenant is restored. No acknowledged message is lost or duplicated.
#[tokio::test(flavor = "multi_thread")]
async fn remote_brokers_avoid_edges_that_an_end_excludes_in_its_configuration() {
    let fabric = Fabric::shaped(&Shape { more: TRIANGLE, ..Shape::default() });
    let global = Local::start(&fabric, GLOBAL).await;
    let at_a = reserved_address();
    point(&fabric, REGION_A, EDGE_A, global.at().bridge);
    point(&fabric, REGION_B, EDGE_B, global.at().bridge);
    for edge in ["a-b", "a-b-too"] {
        point(&fabric, REGION_B, edge, at_a);
    }
    // The direct path costs more than the path over region a.
    set(&fabric, REGION_B, EDGE_B, "metric", "1000");
    let port = at_a.port().to_string();
    let define = [("bridge_port", port.as_str())];
    let (a, b) = tokio::join!(Local::start_with(&fabric, REGION_A, &define), Local::start_with(&fabric, REGION_B, &[]));
    for (node, edge) in [(&a, EDGE_A), (&b, EDGE_B), (&b, "a-b"), (&b, "a-b-too")] {
        node.up(edge).await;
    }
    let far = fabric.client(global.at(), "alice").await;
    let anna = fabric.client(b.at(), "anna").await;
    let mut of_anna = anna.subscribe("orders", None).await.unwrap();
    far.publish("elsewhere", "").await.unwrap();
    global.knows_filters("tenantA", 1).await;
    let mut expected = Vec::new();
    for (tenants, way) in [(None, EDGE_A), (Some("[\"tenantB\"]"), EDGE_B), (Some("[\"*\"]"), EDGE_A)] {
        if let Some(tenants) = tenants {
            // Some messages are in transit during the change.
            for number in 0..50 {
                expected.push(format!("{way} meanwhile {number}"));
                let publish =
                    Publish { class: Some(Class::Ctrl), ..Publish::new("orders", expected.last().unwrap().clone()) };
                far.publish_with(publish).await.unwrap();
            }
            ["a-b", "a-b-too"].into_iter().for_each(|edge| set(&fabric, REGION_B, edge, "tenants", tenants));
            let context = b.0.context();
            let report = context.reloader.reload(context).await;
            assert!(report.is_fully_applied(), "{report:?}");
        }
        goes_over(&global, REGION_B, way).await;
        for number in 0..50 {
            expected.push(format!("{way} {number}"));
            let publish =
                Publish { class: Some(Class::Ctrl), ..Publish::new("orders", expected.last().unwrap().clone()) };
            far.publish_with(publish).await.unwrap();
        }
    }
    assert_eq!(texts(&mut of_anna, expected.len()).await, expected);
    assert_eq!(arrived(&mut of_anna), [""; 0], "once");
}
