//! Local traffic and new subscriptions while the filters of another broker are late or outdated.

use glocal_core::limits::{INTEREST_LEASE_MS, PUBLISH_WAIT_MS};

use super::*;

const PAYLOAD: &[u8] = &[b'm'; 1_000];
const BURST: u64 = 400;

impl Line {
    /// Interrupts the edge of region-a for a moment, and transfers nothing afterwards.
    pub(super) fn outdate_interest(&mut self) {
        let node = &mut self.nodes[A];
        let edge = node.key(0);
        node.driver.apply(Command::EdgeDown { edge });
        node.driver.commit(self.now);
        node.up(0, 0);
        assert!(!node.tenant("tenantA").table().outdated().is_empty());
    }

    /// Lets a little more than this time pass for the control state of region-a, and transfers nothing.
    fn stall_for(&mut self, millis: u64) {
        for _ in 0..=millis / 500 {
            self.now = self.now.plus_millis(500);
            self.nodes[A].driver.fast_tick(self.now);
            self.nodes[A].driver.commit(self.now);
        }
    }

    /// Checks that a subscriber in region-a gets each message of a long series at once. Returns the bytes that these
    /// messages have queued for the edge.
    fn serve_locally(&mut self, alice: &mut Client, class: Class) -> usize {
        let mut near = self.client(A, "near");
        near.say(&mut self.nodes[A], subscribe(1, "local"));
        let link = self.nodes[A].link(0);
        let backlog = || link.inbox().with(|lanes| lanes.sched().backlog_bytes());
        let before = backlog();
        for number in 1..=BURST {
            self.now = self.now.plus_millis(10);
            let frame = publish(Some(class), Some(number), "local", "", PAYLOAD);
            alice.feed_at(&mut self.nodes[A], &frame, self.now).unwrap();
            assert_eq!(near.read().len(), 1, "{class:?} {number}");
            assert_eq!(acks(&alice.read()).len(), usize::from(class.is_reliable()), "{class:?} {number}");
        }
        backlog() - before
    }
}

#[test]
fn a_late_renewal_attracts_no_local_messages() {
    for class in Class::ALL {
        let (mut line, mut alice, _far) = Line::subscribed();
        line.stall_for(2 * INTEREST_LEASE_MS);
        assert_eq!(line.serve_locally(&mut alice, class), 0);
    }
}

#[test]
fn an_outdated_home_behind_a_congested_edge_does_not_slow_local_messages() {
    for class in Class::ALL {
        let (mut line, _home) = Line::homed();
        let mut alice = line.publisher("alice");
        line.outdate_interest();
        line.stall_for(PUBLISH_WAIT_MS);
        let bytes = line.serve_locally(&mut alice, class);
        assert!(bytes < 80_000, "{bytes} bytes in {class:?}");
        assert!(line.drops(A, Class::Bulk, DropReason::Congested) > BURST / 2);
    }
}

#[test]
fn a_known_subscriber_of_an_outdated_broker_is_still_awaited() {
    let (mut line, mut alice, _far) = Line::subscribed();
    line.outdate_interest();
    line.stall_for(PUBLISH_WAIT_MS);
    assert_eq!(acks(&line.publish(&mut alice, Class::Ctrl, 1, &vec![0; 60_000])), []);
    assert_eq!(line.drops(A, Class::Ctrl, DropReason::Congested), 0);
}

#[test]
fn a_first_subscriber_gets_a_whole_burst_that_begins_before_its_filter_is_known() {
    let mut line = Line::new();
    let mut alice = line.publisher("alice");
    line.follow_for(PUBLISH_WAIT_MS);
    let mut far = line.client(G, "far");
    far.say(&mut line.nodes[G], subscribe(1, "x.>"));
    let towards_a = line.ways.iter().position(|way| way.to == A).unwrap();
    line.carry_one(towards_a);
    assert!(!line.nodes[A].tenant("tenantA").table().outdated().is_empty());

    let burst: Vec<u8> = (1..=BURST).flat_map(|n| publish(Some(Class::Ctrl), Some(n), "x.y", "", PAYLOAD)).collect();
    alice.feed_at(&mut line.nodes[A], &burst, line.now).unwrap();
    let mut received = 0;
    for _ in 0..20 {
        line.pass(RELIABLE_TICK_MS);
        received += far.read().len() as u64;
        alice.feed_at(&mut line.nodes[A], &[], line.now).unwrap();
    }
    assert_eq!(received, BURST);
}

#[test]
fn presence_is_not_sent_again_while_it_waits_in_a_lane() {
    use glocal_core::queue::sched::QueuedFrame;

    use crate::shared::link::Handles;

    for (waited_ms, is_sent_again) in [(0, true), (glocal_core::limits::PRESENCE_COMPARE_MS, false)] {
        let mut line = Line::new();
        let mut far = line.client(G, "far");
        far.say(&mut line.nodes[G], subscribe(1, "x.>"));
        let link = line.nodes[G].link(0);
        let backlog = || link.inbox().with(|lanes| lanes.sched().backlog_bytes());
        let before = backlog();

        line.now = line.now.plus_millis(waited_ms);
        let sum = QueuedFrame::new(encode(&glocal_wire::control::PresenceSum { digest: 0 }.into()).freeze());
        let node = &line.nodes[A];
        let (tenant, brokers) = (node.tenant("tenantA").key(), node.shared.brokers());
        let _ = node
            .link(0)
            .inbox()
            .with(|lanes| lanes.push(tenant, Class::Ctrl, sum, &Handles::default(), &brokers, line.now));
        line.carry_one(A_TO_G);
        assert_eq!(backlog() > before, is_sent_again);
    }
}
