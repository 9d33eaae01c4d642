//! Publishers that are faster than their subscribers, in class `live`.

use glocal_core::limits::PUBLISHER_WAIT_MS_MAX;
use glocal_core::queue::sched::Drops;

use super::*;

/// Number of messages that arrive in one read, each of 1 KB.
const AT_ONCE: usize = 64;

fn drops(node: &Node, tenant: &str) -> u64 {
    node.tenant(tenant).counters().class(Class::Live).drops(DropReason::LaneFull)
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
    let lost = drops(&node, "tenantA");
    assert!(lost > 0, "then its lane drops");
    reader.say(&mut node, subscribe(1, "x"));
    let late = NOW.plus_millis(PUBLISHER_WAIT_MS_MAX);
    alice.feed_at(&mut node, b"", late).unwrap();
    burst(&mut node, &mut alice, "x", 100, &[&reader]);
    let per_subscriber = 100 * AT_ONCE as u64;
    assert_eq!(drops(&node, "tenantA") - lost, per_subscriber, "all of them were for the one that has stopped");
}

#[test]
fn publishers_do_not_wait_for_subscribers_of_another_tenant() {
    let mut node = Node::new(1);
    let mut bob = node.client("tenantB", "bob");
    let mut stopped = node.client("private", "paula");
    stopped.say(&mut node, subscribe(1, "intake.>"));
    assert_eq!(burst(&mut node, &mut bob, "T.private.live.intake.x", 400, &[]), 0);
    assert!(drops(&node, "private") > 0);
}
