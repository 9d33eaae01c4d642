//! Publishers that are faster than their subscribers, in class `live`.

use glocal_core::limits::{PUBLISHER_WAIT_MS_MAX, SLOW_CONSUMER_MS_MAX};
use glocal_core::queue::sched::Drops;
use glocal_core::quota::memory::MemoryLimits;

use super::*;

/// Number of messages that arrive in one read, each of 1 KB.
const AT_ONCE: usize = 64;

fn drops(node: &Node, tenant: &str) -> u64 {
    node.tenant(tenant).counters().class(Class::Live).drops(DropReason::LaneFull)
}

fn is_cut(client: &Client) -> bool {
    client.session.handle().unwrap().inbox().with(|lanes| lanes.is_cut())
}

/// Publishes `reads` times [`AT_ONCE`] messages as fast as the broker accepts them. While the publisher waits, each of
/// `readers` reads 100 KB per millisecond. Returns the total waiting time in milliseconds.
fn burst(node: &mut Node, publisher: &mut Client, name: &str, reads: usize, readers: &[&Client]) -> u64 {
    let batch: Vec<u8> = (0..AT_ONCE).flat_map(|_| publish(None, None, name, "", &[0; 1000])).collect();
    let mut now = NOW;
    for _ in 0..reads {
        publisher.feed_at(node, &batch, now).unwrap();
        while publisher.effects.waits {
            now = publisher.effects.until.unwrap();
            for reader in readers {
                let handle = reader.session.handle().unwrap();
                handle.inbox().with(|lanes| lanes.fill(100_000, now, &mut Vec::new(), &mut Drops::new()));
            }
            publisher.feed_at(node, b"", now).unwrap();
        }
    }
    now.micros_since(NOW) / 1_000
}

#[test]
fn a_burst_loses_nothing_for_a_subscriber_that_reads() {
    let (mut node, [mut alice, mut reader]) = clients(["alice", "bob"]);
    reader.say(&mut node, subscribe(1, "x"));
    let waited = burst(&mut node, &mut alice, "x", 1_000, &[&reader]);
    assert_eq!(drops(&node, "tenantA"), 0);
    assert!(waited > 2 * PUBLISHER_WAIT_MS_MAX, "64 MB at 100 MB/s: {waited} ms");
}

#[test]
fn a_subscriber_that_has_stopped_costs_a_publisher_100_ms_and_other_subscribers_nothing() {
    let (mut node, [mut alice, mut stopped]) = clients(["alice", "bob"]);
    let mut reader = node.client("tenantA", "carol");
    stopped.say(&mut node, subscribe(1, "x"));
    assert_eq!(burst(&mut node, &mut alice, "x", 400, &[]), PUBLISHER_WAIT_MS_MAX);
    assert_eq!((drops(&node, "tenantA"), is_cut(&stopped)), (0, false), "its lane holds the burst");
    reader.say(&mut node, subscribe(1, "x"));
    let late = NOW.plus_millis(PUBLISHER_WAIT_MS_MAX);
    alice.feed_at(&mut node, b"", late).unwrap();
    burst(&mut node, &mut alice, "x", 700, &[&reader]);
    assert_eq!([&stopped, &reader].map(is_cut), [true, false]);
}

#[test]
fn publishers_do_not_wait_for_subscribers_of_another_tenant() {
    let mut node = Node::new(1);
    let mut bob = node.client("tenantB", "bob");
    let mut stopped = node.client("private", "paula");
    stopped.say(&mut node, subscribe(1, "intake.>"));
    assert_eq!(burst(&mut node, &mut bob, "T.private.live.intake.x", 400, &[]), 0);
    assert!(stopped.session.handle().unwrap().inbox().with(|lanes| lanes.slows_publishers(NOW)));
}

/// Returns a subscriber that reads nothing, and which the broker can find as it does in production.
fn stalled(node: &mut Node, tenant: &str, filter: &str) -> Client {
    let mut client = node.client(tenant, "stalled");
    client.say(node, subscribe(1, filter));
    node.shared.session_registry.register(node.tenant(tenant).key(), client.session.handle().unwrap(), NOW);
    client
}

/// Publishes messages of 64 KiB. The publisher waits as long as the broker demands, and so advances `now`.
fn send_mib(node: &mut Node, publisher: &mut Client, name: &str, mib: usize, now: &mut Time) {
    let message = publish(None, None, name, "", &vec![0; 64 * 1024]);
    for _ in 0..16 * mib {
        publisher.feed_at(node, &message, *now).unwrap();
        while publisher.effects.waits {
            *now = publisher.effects.until.unwrap();
            publisher.feed_at(node, b"", *now).unwrap();
        }
    }
}

fn node_with_128_mib() -> Node {
    let node = Node::new(1);
    node.shared.tenants().memory().set(MemoryLimits::of_node(128 << 20));
    node
}

#[test]
fn a_tenant_at_its_memory_limit_loses_the_session_that_has_been_stalled_longest() {
    let mut node = node_with_128_mib();
    let mut alice = node.client("tenantA", "alice");
    let [newer, older] = ["newer", "older"].map(|name| stalled(&mut node, "tenantA", name));
    let mut now = NOW;
    send_mib(&mut node, &mut alice, "older", 33, &mut now);
    now = now.plus_millis(10);
    send_mib(&mut node, &mut alice, "newer", 50, &mut now);
    assert_eq!([&newer, &older].map(is_cut), [false, true]);
}

#[test]
fn a_tenant_above_its_limit_gives_stalled_sessions_five_seconds() {
    let mut node = node_with_128_mib();
    let mut alice = node.client("tenantA", "alice");
    let subscriber = stalled(&mut node, "tenantA", "x");
    let mut now = NOW;
    send_mib(&mut node, &mut alice, "x", 4, &mut now);
    node.shared.tenants().memory().set(MemoryLimits::of_node(4 << 20));
    for (stalled_ms, expected) in [(SLOW_CONSUMER_MS_MAX - 1_000, false), (SLOW_CONSUMER_MS_MAX, true)] {
        node.driver.fast_tick(NOW.plus_millis(stalled_ms));
        assert_eq!(is_cut(&subscriber), expected);
    }
}

#[test]
fn a_tenant_whose_subscribers_all_stall_neither_closes_nor_delays_the_sessions_of_another() {
    let mut node = node_with_128_mib();
    let pool = Arc::clone(node.shared.tenants().memory());
    let [mut alice, mut bob] = ["tenantA", "tenantB"].map(|tenant| node.client(tenant, "publisher"));
    let hogs: Vec<_> = (0..9).map(|_| stalled(&mut node, "tenantA", "x")).collect();
    let paused = stalled(&mut node, "tenantB", "x");
    let mut now = NOW;
    send_mib(&mut node, &mut alice, "x", 7, &mut now);
    assert!(!hogs.iter().any(is_cut));

    let began = now;
    for _ in 0..46 {
        send_mib(&mut node, &mut bob, "x", 1, &mut now);
        assert!(pool.taken() <= 128 << 20);
    }
    assert!(now <= began.plus_millis(PUBLISHER_WAIT_MS_MAX));
    assert!(!is_cut(&paused) && hogs.iter().any(is_cut) && !hogs.iter().all(is_cut));
}
