//! Readers that stop reading. Their queues are limited by their tenant's and the node's memory. Other readers are not
//! affected, except that an acknowledged class may wait for up to five seconds. Also writers that stop within a
//! message.
//!
//! tier: complete

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use glocal_client::{Client, Publish, Subscription};
use glocal_core::count::Drop as DropReason;
use glocal_core::deny::{Access, Deny};
use glocal_core::limits::{MEMORY_STEP_BYTES, SLOW_CONSUMER_MS_MAX};
use glocal_core::name::Class;
use glocal_core::quota::memory::MemoryLimits;
use glocal_wire::control::Control;
use tokio::net::TcpSocket;

use crate::support::fabric::Fabric;
use crate::support::node::{Local, Mesh, Process, REGION_A, metric};
use crate::support::peer::{self, Heard, NATIVE, Peer, tls_of};
use crate::support::{bounds, eventually, eventually_blocking, message, resident, soon};

const MIB: u64 = 1024 * 1024;
const LARGE: usize = 1024 * 1024;

/// Returns the number of hostile sessions in a crowd. For two hundred, a busy machine needs longer than the broker
/// waits for them.
fn crowd() -> usize {
    if bounds::are_checked() { 200 } else { 50 }
}

/// Opens a session that subscribes and then reads nothing, over a connection with small buffers.
async fn stopped(fabric: &Fabric, at: std::net::SocketAddr, agent: &str, filter: &str) -> Peer {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(4096).unwrap();
    let tls = tls_of(fabric, Some(&fabric.agent(agent)), NATIVE);
    let mut peer = Peer::over(socket.connect(at).await.unwrap(), tls).await.unwrap();
    peer.hello().await.unwrap();
    assert!(matches!(peer.subscribe(1, filter).await, Control::Subscribed(_)));
    peer
}

async fn publish(client: &Client, class: Class, name: &str, payload: Vec<u8>) {
    let ack = class.is_reliable();
    let publish = Publish { class: Some(class), ack, ..Publish::new(name, payload) };
    soon("a publish", client.publish_with(publish)).await.unwrap();
}

/// Publishes alternately in `live` and `tele` until stopped, and reads each message. Returns the number of messages and
/// the longest delay.
async fn steady(
    client: Client,
    mut reader: Subscription,
    name: &'static str,
    stop: Arc<AtomicBool>,
) -> (u32, Duration) {
    let mut count = 0u32;
    let mut longest = Duration::ZERO;
    while !stop.load(Ordering::Relaxed) {
        let class = if count.is_multiple_of(2) { Class::Live } else { Class::Tele };
        let began = Instant::now();
        publish(&client, class, name, count.to_le_bytes().to_vec()).await;
        assert_eq!(message(&mut reader).await.payload(), count.to_le_bytes(), "{name}");
        longest = longest.max(began.elapsed());
        count += 1;
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    (count, longest)
}

/// Returns the delay from which a message counts as held back. It is always less than the wait for a reader that has
/// stopped.
fn held_after() -> Duration {
    bounds::or_generous(Duration::from_secs(1), Duration::from_millis(SLOW_CONSUMER_MS_MAX * 4 / 5))
}

/// Checks the result of [`steady`].
#[track_caller]
fn check_undisturbed(count: u32, longest: Duration) {
    assert!(count > 0 && longest < held_after(), "{count} messages, {longest:?}");
    bounds::check!(count > 100, "{count} messages");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_that_stops_holds_its_tenants_ctrl_for_five_seconds_and_nobodys_live_or_tele() {
    const COUNT: u32 = 320;
    let fabric = Fabric::new();
    let node = Local::start(&fabric, REGION_A).await;
    let alice = fabric.client(node.at(), "alice").await;
    let andy = fabric.client(node.at(), "andy").await;
    let other = fabric.client(node.at(), "alice").await;
    let bob = fabric.client(node.at(), "bob").await;
    let mut told = andy.subscribe("T.tenantA.ctrl.advisory.>", None).await.unwrap();
    let mut reader = andy.subscribe("work.x", None).await.unwrap();
    // The reader that stops subscribes to all messages that its tenant publishes here.
    let stuck = stopped(&fabric, node.at().native_tcp, "andy", "work.*").await;
    let stop = Arc::new(AtomicBool::new(false));
    let of_own = other.subscribe("work.steady", None).await.unwrap();
    let of_bob = bob.subscribe("work.steady", None).await.unwrap();
    let beside = [
        tokio::spawn(steady(other.clone(), of_own, "work.steady", Arc::clone(&stop))),
        tokio::spawn(steady(bob.clone(), of_bob, "work.steady", Arc::clone(&stop))),
    ];
    let reads = tokio::spawn(async move {
        for number in 0..COUNT {
            assert_eq!(message(&mut reader).await.payload()[..4], number.to_le_bytes());
        }
    });
    // 20 MiB, more than twice the capacity of a lane.
    let mut longest = Duration::ZERO;
    let mut held = 0;
    for number in 0..COUNT {
        let began = Instant::now();
        publish(&alice, Class::Ctrl, "work.x", [&number.to_le_bytes()[..], &[1; 64 * 1024]].concat()).await;
        longest = longest.max(began.elapsed());
        held += u32::from(began.elapsed() > held_after());
    }
    soon("every message", reads).await.unwrap();
    let patience = Duration::from_millis(SLOW_CONSUMER_MS_MAX);
    assert!(longest > patience.mul_f32(0.8), "nobody waited: {longest:?}");
    bounds::check!(longest < patience + Duration::from_secs(1), "{longest:?}");
    assert_eq!(held, 1, "once it is known that it does not read, nobody waits for it");
    // The reader gets an advisory about its losses, and is then disconnected.
    let mut seen = Vec::new();
    while !seen.iter().any(|subject: &String| subject.contains("advisory.disconnect")) {
        let advisory = soon("an advisory", told.next()).await.unwrap();
        seen.push(advisory.subject().to_owned());
    }
    assert!(seen.iter().any(|subject| subject.contains("advisory.slow-consumer")), "{seen:?}");
    stop.store(true, Ordering::Relaxed);
    for task in beside {
        let (count, longest) = task.await.unwrap();
        println!("{count} beside it, the slowest took {longest:?}");
        check_undisturbed(count, longest);
    }
    let tenant = node.0.context().shared.tenant("tenantA").unwrap();
    assert_eq!(tenant.counters().denials(Access::Write, Deny::Congested), 0);
    eventually("all memory to be given back", async || (tenant.memory().used() == 0).then_some(())).await;
    assert_eq!(tenant.counters().class(Class::Live).drops(DropReason::Memory), 0);
    assert_eq!(node.metric("glocal_sessions", &[]).await, 4);
    drop(stuck);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_largest_tenant_gives_way_on_a_node_with_little_memory() {
    const NODE: usize = 16 * 1024 * 1024;
    let fabric = Fabric::new();
    let node = Local::start(&fabric, REGION_A).await;
    let context = node.0.context();
    let pool = Arc::clone(context.shared.tenants().memory());
    assert!(pool.limits().node_bytes > NODE && pool.limits().tenant_bytes == pool.limits().node_bytes / 2);
    let alice = fabric.client(node.at(), "alice").await;
    let bob = fabric.client(node.at(), "bob").await;
    // The limits change while sessions are open.
    let file = fabric.config(REGION_A);
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, format!("memory_bytes = {NODE}\ntenant_memory_bytes = {NODE}\n{text}")).unwrap();
    let report = context.reloader.reload(context).await;
    assert_eq!(report.changed, ["memory_bytes changed", "tenant_memory_bytes changed"]);
    assert_eq!(pool.limits(), MemoryLimits { node_bytes: NODE, tenant_bytes: NODE });
    let mut peers = Vec::new();
    for agent in ["alice", "bob"] {
        for _ in 0..10 {
            peers.push(stopped(&fabric, node.at().native_tcp, agent, "flood").await);
        }
    }
    let used = |tenant: &str| context.shared.tenant(tenant).unwrap().memory().used();
    let most = NODE + (64 + 20 * 16) * 1024;
    // One tenant uses nearly all of the memory for messages.
    let all = pool.unreserved();
    assert!(all > NODE / 3 * 2, "{all}");
    let deadline = Instant::now() + Duration::from_secs(20);
    while used("tenantA") < all / 8 * 7 {
        for _ in 0..50 {
            publish(&alice, Class::Tele, "flood", vec![1; 2048]).await;
        }
        alice.flush().await.unwrap();
        assert!(pool.used() <= most, "{}", pool.used());
        assert!(Instant::now() < deadline, "{}", used("tenantA"));
    }
    // Another tenant still gets its share, because the first one gives up memory above its own share.
    let mut reader = bob.subscribe("flood", None).await.unwrap();
    let deadline = Instant::now() + Duration::from_secs(20);
    while used("tenantB") < all / 8 * 3 || used("tenantA") > all / 8 * 5 {
        publish(&bob, Class::Tele, "flood", vec![2; 2048]).await;
        assert_eq!(message(&mut reader).await.payload().len(), 2048, "whoever reads gets everything");
        assert!(pool.used() <= most, "{}", pool.used());
        assert!(Instant::now() < deadline, "{} and {}", used("tenantA"), used("tenantB"));
    }
    println!("{} and {} KiB", used("tenantA") / 1024, used("tenantB") / 1024);
    let drops =
        |tenant: &str, class| context.shared.tenant(tenant).unwrap().counters().class(class).drops(DropReason::Memory);
    assert!(drops("tenantA", Class::Tele) > 0);
    assert_eq!(node.metric("glocal_sessions", &[]).await, 22);
    // A newer bundle lowers the limit of the first tenant. It gives up the excess, and the other tenant keeps its
    // memory.
    let before = used("tenantB");
    fabric.edit_plan(|text| text.replacen("id = \"tenantA\"\n", "id = \"tenantA\"\nmemory_bytes = \"2 MiB\"\n", 1));
    eventually("the first one to give way", async || (used("tenantA") <= 2 << 20).then_some(())).await;
    assert!(used("tenantB") >= before, "{} of {before}", used("tenantB"));
    assert_eq!(node.metric("glocal_tenant_memory_bound_bytes", &["tenantA"]).await, 2 << 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn two_hundred_that_do_not_read_hold_at_most_their_tenants_memory() {
    let readers = crowd();
    const TENANT: u64 = 16 * MIB;
    let fabric = Fabric::new();
    let define = [("memory_bytes", "67108864"), ("tenant_memory_bytes", "16777216")];
    let node = Process::start_with(&fabric, REGION_A, &define, &[]);
    let ops = node.at.ops.unwrap();
    let alice = fabric.client(&node.at, "alice").await;
    let andy = fabric.client(&node.at, "andy").await;
    let bob = fabric.client(&node.at, "bob").await;
    let mut reader = andy.subscribe("flood", None).await.unwrap();
    let mut peers = Vec::new();
    for _ in 0..readers {
        peers.push(stopped(&fabric, node.at.native_tcp, "andy", "flood").await);
    }
    let stop = Arc::new(AtomicBool::new(false));
    let of_bob = bob.subscribe("steady", None).await.unwrap();
    let beside = tokio::spawn(steady(bob.clone(), of_bob, "steady", Arc::clone(&stop)));
    let before = resident(node.child.id());
    let read =
        |name: &'static str, labels: &'static [&'static str]| tokio::task::block_in_place(|| metric(ops, name, labels));
    // 4 MiB for each stopped reader, half the capacity of its lanes: 800 MiB for two hundred.
    let mut most = 0;
    let mut grown = 0;
    for number in 0..2_048u32 {
        publish(&alice, Class::Tele, "flood", [&number.to_le_bytes()[..], &[1; 2044]].concat()).await;
        assert_eq!(message(&mut reader).await.payload()[..4], number.to_le_bytes(), "whoever reads gets everything");
        if number % 64 == 63 {
            most = most.max(read("glocal_tenant_memory_used_bytes", &["tenantA"]));
            grown = grown.max(resident(node.child.id()).saturating_sub(before));
        }
    }
    println!("{} KiB charged, {} MiB resident", most / 1024, grown / MIB);
    assert!(most > TENANT / 2, "{most} bytes are not much");
    // Each session may exceed its share by one step.
    assert!(most <= TENANT + (readers * MEMORY_STEP_BYTES) as u64, "{most} bytes");
    bounds::check!(grown < 96 * MIB, "{} MiB more", grown / MIB);
    let dropped = read("glocal_dropped_total", &["tenantA", "class=\"tele\"", "memory"]);
    assert!(dropped > 0);
    bounds::check!(dropped > 10_000, "{dropped}");
    assert_eq!(read("glocal_dropped_total", &["tenantA", "lane-full"]), 0);
    assert_eq!(read("glocal_dropped_total", &["tenantB"]), 0);
    // Readers that lose only `tele` are not disconnected. Acknowledged classes wait for them for at most five seconds.
    assert_eq!(read("glocal_sessions", &[]), readers as u64 + 3);
    let began = Instant::now();
    // More than a reader's share of the memory, which is larger if there are fewer readers.
    let count: u32 = if bounds::are_checked() { 64 } else { 512 };
    for number in 0..count {
        publish(&alice, Class::Ctrl, "flood", [&number.to_le_bytes()[..], &[1; 2044]].concat()).await;
        assert_eq!(message(&mut reader).await.payload()[..4], number.to_le_bytes());
    }
    let took = began.elapsed();
    let patience = Duration::from_millis(SLOW_CONSUMER_MS_MAX);
    println!("ctrl took {took:?}");
    assert!(took > patience.mul_f32(0.8), "{took:?}");
    bounds::check!(took < patience + Duration::from_secs(2), "{took:?}");
    tokio::task::block_in_place(|| {
        eventually_blocking("those that read nothing of it to be cut", || {
            (metric(ops, "glocal_sessions", &[]) == 3).then_some(())
        });
    });
    assert_eq!(read("glocal_memory_used_bytes", &[]), 0);
    stop.store(true, Ordering::Relaxed);
    let (count, longest) = beside.await.unwrap();
    println!("{count} beside it, the slowest took {longest:?}");
    check_undisturbed(count, longest);
    assert_eq!(andy.statistics().reconnects + alice.statistics().reconnects + bob.statistics().reconnects, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_that_stall_in_live_are_closed_within_128_mib_and_another_tenant_notices_nothing() {
    let fabric = Fabric::new();
    let node = Process::start_with(&fabric, REGION_A, &[("memory_bytes", "134217728")], &[]);
    let ops = node.at.ops.unwrap();
    let read =
        |name: &'static str, labels: &'static [&'static str]| tokio::task::block_in_place(|| metric(ops, name, labels));
    let alice = fabric.client(&node.at, "alice").await;
    let bob = fabric.client(&node.at, "bob").await;
    let mut told = alice.subscribe("T.tenantA.ctrl.advisory.slow-consumer.>", None).await.unwrap();
    let mut reader = alice.subscribe("flood.*", None).await.unwrap();
    let mut peers = Vec::new();
    for number in 0..20 {
        peers.push(stopped(&fabric, node.at.native_tcp, "andy", &format!("flood.{number}")).await);
    }
    let stop = Arc::new(AtomicBool::new(false));
    let of_bob = bob.subscribe("steady", None).await.unwrap();
    let beside = tokio::spawn(steady(bob.clone(), of_bob, "steady", Arc::clone(&stop)));
    let before = resident(node.child.id());

    // Each stalled reader gets 10 MiB that it shares with no other one.
    let mut grown = 0;
    for number in 0..800u32 {
        let payload = [&number.to_le_bytes()[..], &vec![1; 256 * 1024]].concat();
        publish(&alice, Class::Live, &format!("flood.{}", number % 20), payload).await;
        assert_eq!(message(&mut reader).await.payload()[..4], number.to_le_bytes(), "whoever reads gets everything");
        grown = grown.max(resident(node.child.id()).saturating_sub(before));
    }
    assert!(grown < 128 * MIB, "{} MiB more", grown / MIB);
    soon("an advisory", told.next()).await.unwrap();
    eventually("most to be closed", async || (read("glocal_sessions", &[]) <= 2 + 8).then_some(())).await;
    assert!(read("glocal_dropped_total", &["tenantA", "class=\"live\"", "memory"]) > 0);

    stop.store(true, Ordering::Relaxed);
    let (count, longest) = beside.await.unwrap();
    check_undisturbed(count, longest);
    assert_eq!(read("glocal_dropped_total", &["tenantB"]), 0);
    assert_eq!(alice.statistics().reconnects + bob.statistics().reconnects, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_that_floods_a_slow_edge_in_every_class_is_held_to_its_memory_and_another_notices_nothing() {
    const NODE: usize = 16 * 1024 * 1024;
    let fabric = Fabric::new();
    let file = fabric.config(REGION_A);
    let text = std::fs::read_to_string(&file).unwrap();
    let slow = text.replace("peer = \"global/broker-g\"", "peer = \"global/broker-g\"\nrate = \"2 Mbit/s\"");
    std::fs::write(&file, format!("memory_bytes = {NODE}\n{slow}")).unwrap();
    let mesh = Mesh::start(&fabric).await;
    let context = mesh.a.0.context();
    let pool = Arc::clone(context.shared.tenants().memory());
    assert_eq!(pool.limits(), MemoryLimits { node_bytes: NODE, tenant_bytes: NODE / 2 });
    let anna = fabric.client(mesh.b.at(), "anna").await;
    let _of_anna = anna.subscribe("flood", None).await.unwrap();
    let bob = fabric.client(mesh.a.at(), "bob").await;
    let berta = fabric.client(mesh.b.at(), "berta").await;
    let of_berta = berta.subscribe("steady", None).await.unwrap();
    mesh.a.knows_filters("tenantA", 1).await;
    mesh.a.knows_filters("tenantB", 1).await;
    let stop = Arc::new(AtomicBool::new(false));
    let mut floods = Vec::new();
    for class in Class::ALL {
        let client = fabric.client(mesh.a.at(), "alice").await;
        let stop = Arc::clone(&stop);
        floods.push(tokio::spawn(async move {
            let mut count = 0u32;
            while !stop.load(Ordering::Relaxed) {
                let publish = Publish { class: Some(class), ..Publish::new("flood", vec![1; 8 * 1024]) };
                if tokio::time::timeout(Duration::from_millis(100), client.publish_with(publish)).await.is_ok() {
                    count += 1;
                }
                tokio::time::sleep(Duration::from_micros(500)).await;
            }
            (class, count)
        }));
    }
    let beside = tokio::spawn(steady(bob, of_berta, "steady", Arc::clone(&stop)));
    let used = |tenant: &str| context.shared.tenant(tenant).unwrap().memory().used();
    let mut most = 0;
    let mut most_of_a = 0;
    let drops =
        |tenant: &str, class| context.shared.tenant(tenant).unwrap().counters().class(class).drops(DropReason::Memory);
    let has_overflowed = || [Class::Live, Class::Tele].into_iter().all(|class| drops("tenantA", class) > 0);
    let began = Instant::now();
    // A busy machine needs longer to fill the tenant's memory.
    while began.elapsed() < Duration::from_secs(if has_overflowed() { 12 } else { 120 }) {
        most = most.max(pool.used());
        most_of_a = most_of_a.max(used("tenantA"));
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    stop.store(true, Ordering::Relaxed);
    let (count, longest) = beside.await.unwrap();
    println!("{} KiB in all, {} KiB of the flood; {count} beside it, {longest:?}", most / 1024, most_of_a / 1024);
    for flood in floods {
        let (class, count) = flood.await.unwrap();
        println!("{class}: {count} published");
    }
    assert!(most_of_a > NODE / 4, "{most_of_a} bytes are not much");
    // A step and a message for each of: the edge, `ctrl` and `bulk`.
    let slack = 3 * (MEMORY_STEP_BYTES + 16 * 1024);
    assert!(most_of_a <= NODE / 2 + slack, "{most_of_a}");
    assert!(most <= NODE, "{most}");
    check_undisturbed(count, longest);
    for class in [Class::Live, Class::Tele] {
        assert!(drops("tenantA", class) > 0, "{class}");
        assert_eq!(drops("tenantB", class), 0, "{class}");
    }
    let labels = ["edge=\"global-region-a\"", "tenant=\"tenantA\"", "class=\"tele\"", "reason=\"memory\""];
    assert!(mesh.a.metric("glocal_edge_dropped_total", &labels).await > 0);
}

/// Sends a message of 1 MiB without its last byte, and waits for the broker to accept it. Returns the connection, and
/// the code if the broker refuses. A busy broker is silent, too, so silence counts only once `is_settled` is set.
async fn begin(fabric: Arc<Fabric>, at: std::net::SocketAddr, is_settled: Arc<AtomicBool>) -> (Peer, Option<String>) {
    let tls = tls_of(&fabric, Some(&fabric.agent("alice")), NATIVE);
    let mut peer = Peer::tcp(at, tls).await.unwrap();
    peer.hello().await.unwrap();
    let whole = peer::publish(Class::Tele, b"large", b"", &vec![7; LARGE]);
    let sent = peer.send_bytes(&whole[..whole.len() - 1]).await;
    loop {
        match tokio::time::timeout(Duration::from_secs(8), peer.next()).await {
            Err(_) if !is_settled.load(Ordering::Relaxed) => {}
            Err(_) if sent.is_ok() => return (peer, None),
            Ok(Ok(Some(Heard::Control(Control::Goodbye(goodbye))))) => return (peer, Some(goodbye.code)),
            other => panic!("{other:?} after {sent:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn two_hundred_that_stop_within_a_message_hold_only_the_share_of_their_name_and_begun_messages_finish() {
    let count = crowd();
    const TENANT: u64 = 20 * MIB;
    let fabric = Arc::new(Fabric::new());
    let define = [("memory_bytes", "67108864"), ("tenant_memory_bytes", "20971520")];
    let node = Process::start_with(&fabric, REGION_A, &define, &[]);
    let ops = node.at.ops.unwrap();
    let read =
        |name: &'static str, labels: &'static [&'static str]| tokio::task::block_in_place(|| metric(ops, name, labels));
    let andy = fabric.client(&node.at, "andy").await;
    let bob = fabric.client(&node.at, "bob").await;
    let mut large = andy.subscribe("large", None).await.unwrap();
    let stop = Arc::new(AtomicBool::new(false));
    let of_andy = andy.subscribe("steady", None).await.unwrap();
    let of_bob = bob.subscribe("steady", None).await.unwrap();
    let beside = [
        tokio::spawn(steady(andy.clone(), of_andy, "steady", Arc::clone(&stop))),
        tokio::spawn(steady(bob.clone(), of_bob, "steady", Arc::clone(&stop))),
    ];
    let before = resident(node.child.id());
    let is_settled = Arc::new(AtomicBool::new(false));
    let writers: Vec<_> = (0..count)
        .map(|_| tokio::spawn(begin(Arc::clone(&fabric), node.at.native_tcp, Arc::clone(&is_settled))))
        .collect();
    let mut most = 0;
    let mut grown = 0;
    eventually("the writers to have sent", async || {
        let waiting = writers.iter().filter(|writer| !writer.is_finished()).count();
        let used = read("glocal_tenant_memory_used_bytes", &["tenantA"]);
        // The broker has accepted all waiting writers if it has reserved memory for their messages.
        if used >= (waiting * LARGE) as u64 {
            is_settled.store(true, Ordering::Relaxed);
        }
        most = most.max(used);
        grown = grown.max(resident(node.child.id()).saturating_sub(before));
        (waiting == 0).then_some(())
    })
    .await;
    println!("{} KiB charged, {} MiB resident", most / 1024, grown / MIB);
    assert!(most > TENANT / 8, "{most} bytes are not much");
    // Half of the tenant's memory is for input, and one name gets half of that. The rest is the margin for other
    // memory.
    assert!(most <= TENANT / 4 + MIB, "{most} bytes");
    bounds::check!(grown < 64 * MIB, "{} MiB more", grown / MIB);
    // Writers without room get an error and are counted. The other writers can finish their messages.
    let mut begun = Vec::new();
    let mut refused = 0;
    for writer in writers {
        match writer.await.unwrap() {
            (peer, None) => begun.push(peer),
            (_, Some(code)) => {
                assert_eq!(code, "memory");
                refused += 1;
            }
        }
    }
    // The small buffers of the writers without room take their part of that share, more or less by the order of
    // arrival.
    assert!(begun.len() >= 2 && (begun.len() * LARGE) as u64 <= TENANT / 4, "{} have begun", begun.len());
    assert_eq!(begun.len() + refused, count);
    let labels = &["tenantA", "access=\"write\"", "reason=\"memory\""];
    assert_eq!(read("glocal_denied_total", labels), refused as u64);
    publish(&andy, Class::Ctrl, "large", vec![8; LARGE]).await;
    assert_eq!(message(&mut large).await.payload(), vec![8; LARGE], "a neighbour is served meanwhile");
    for peer in &mut begun {
        peer.send_bytes(&[7]).await.unwrap();
        assert_eq!(message(&mut large).await.payload(), vec![7; LARGE]);
    }
    tokio::task::block_in_place(|| {
        eventually_blocking("all memory to be given back", || {
            (metric(ops, "glocal_memory_used_bytes", &[]) == 0).then_some(())
        });
    });
    stop.store(true, Ordering::Relaxed);
    for task in beside {
        let (count, longest) = task.await.unwrap();
        println!("{count} beside it, the slowest took {longest:?}");
        assert!(count > 0);
        bounds::check!(count > 100 && longest < Duration::from_secs(1), "{count} messages, {longest:?}");
    }
    assert_eq!(andy.statistics().reconnects + bob.statistics().reconnects, 0);
}
