//! A slow edge behind the relay: late messages are not sent again, and other traffic passes them.

use glocal_core::limits::PUBLISHER_IDLE_MS;

use super::*;
use crate::deliver::drain::{Drain, Unacknowledged};
use crate::shared::flows::deferred::CLIENT_BYTES_MAX;

const PAYLOAD_BYTES: usize = 16 * 1024;

impl Line {
    /// Advances the clock, and transfers the data of all ways except the one from the relay to region-b.
    fn pass_stalled(&mut self, millis: u64) {
        let stalled = self.ways.remove(G_TO_B);
        self.pass(millis);
        self.ways.insert(G_TO_B, stalled);
    }

    fn retransmitted_bytes(&self, class: Class) -> u64 {
        self.nodes[A].tenant("tenantA").counters().class(class).retransmitted_bytes()
    }

    /// Publishes a large message that begins with its number, at the current time.
    fn publish_numbered(&mut self, client: &mut Client, class: Class, number: u64) {
        let payload = format!("{number:<PAYLOAD_BYTES$}");
        let frame = publish(Some(class), Some(number), "x.y", "", payload.as_bytes());
        client.feed_at(&mut self.nodes[A], &frame, self.now).unwrap();
    }

    /// Publishes `count` messages in `bulk`, or until the session waits. Returns their number.
    fn publish_stalled(&mut self, client: &mut Client, count: u64) -> u64 {
        self.publish_numbered(client, Class::Bulk, 1);
        self.pass_stalled(RELIABLE_TIMEOUT_MS_FIRST);
        let mut number = 1;
        while number < count && !client.effects.waits {
            number += 1;
            self.publish_numbered(client, Class::Bulk, number);
        }
        number
    }

    /// Returns the numbers of the messages that arrive until the brokers are idle.
    fn drain_numbers(&mut self, far: &mut Client) -> Vec<u64> {
        (0..100).for_each(|_| self.pass(RELIABLE_TICK_MS));
        assert!(self.is_idle());
        messages(&far.read()).iter().map(|message| message["x.y=".len()..].trim().parse().unwrap()).collect()
    }
}

#[test]
fn messages_that_wait_at_a_relay_for_minutes_are_sent_once() {
    for class in [Class::Ctrl, Class::Bulk] {
        let (mut line, mut alice, mut far) = Line::subscribed();
        (1..=3).for_each(|number| line.publish_numbered(&mut alice, class, number));
        (0..180).for_each(|_| line.pass_stalled(1_000));
        assert_eq!(line.drain_numbers(&mut far), [1, 2, 3]);
        assert_eq!(acks(&alice.read()), [(1, 1), (2, 1), (3, 1)]);
        assert_eq!(line.retransmitted_bytes(class), 0);
    }
}

#[test]
fn a_message_that_waits_for_its_subscriber_is_sent_once() {
    let (mut line, mut alice, _far) = Line::subscribed();
    while line.is_idle() {
        line.publish(&mut alice, Class::Bulk, 1, &[b'm'; 60_000]);
        line.carry();
    }
    (0..4).for_each(|_| line.pass(1_000));
    assert_eq!(line.retransmitted_bytes(Class::Bulk), 0);
}

#[test]
fn an_acknowledgement_overtakes_the_messages_on_its_way_back() {
    let (mut line, mut alice, mut far) = Line::subscribed();
    let mut near = line.client(A, "near");
    line.say(A, &mut near, subscribe(1, "back"));
    let back = publish(Some(Class::Ctrl), None, "back", "", &[b'm'; 30_000]);
    far.send(&mut line.nodes[B], &back);
    line.carry();
    (0..3).for_each(|_| drop(far.send(&mut line.nodes[B], &back)));

    line.publish(&mut alice, Class::Bulk, 1, b"m");
    assert!(line.carry_one(A_TO_G) && line.carry_one(G_TO_B));
    line.carry_bytes(B_TO_G, 1);
    line.ways.remove(B_TO_G);
    line.carry();
    assert_eq!((acks(&alice.read()), near.read().len()), (vec![(1, 1)], 1));
}

#[test]
fn deferred_bulk_stays_in_order_and_lets_ctrl_and_other_publishers_pass() {
    let (mut line, mut alice, mut far) = Line::subscribed();
    let mut bob = line.publisher("bob");
    assert_eq!(line.publish_stalled(&mut alice, 100), 100);
    line.publish_numbered(&mut alice, Class::Ctrl, 101);
    line.publish_numbered(&mut bob, Class::Bulk, 102);
    assert!(!alice.effects.waits && acks(&alice.read()).is_empty());

    let numbers = line.drain_numbers(&mut far);
    assert!(numbers[..5].contains(&101) && numbers[..20].contains(&102), "{numbers:?}");
    assert!(numbers.into_iter().filter(|number| *number <= 100).eq(1..=100));
    let acks = acks(&alice.read());
    assert!(acks.len() == 101 && acks.iter().all(|(_, targets)| *targets == 1), "{acks:?}");
}

#[test]
fn a_client_defers_a_limited_amount_over_all_its_sessions_and_is_then_refused() {
    let (mut line, mut alice, _far) = Line::subscribed();
    let mut again = line.publisher("alice");
    let count = line.publish_stalled(&mut alice, 1_000);
    let kept = line.nodes[A].shared.reliable.kept_bytes();
    assert!(kept.abs_diff(RELIABLE_WINDOW_BYTES_FIRST + CLIENT_BYTES_MAX) <= PAYLOAD_BYTES, "{kept}");
    line.publish_numbered(&mut again, Class::Bulk, 1);
    assert!(again.effects.waits);
    alice.feed_at(&mut line.nodes[A], b"", line.now.plus_millis(RELIABLE_WAIT_MS_MAX)).unwrap();
    assert_eq!(denied(&alice.read()), [(1, count, "congested".into())]);
}

#[test]
fn a_client_with_many_sessions_leaves_deferral_queues_to_other_clients() {
    let (mut line, mut alice, _far) = Line::subscribed();
    let mut sessions: Vec<_> = (0..70).map(|_| line.publisher("alice")).collect();
    let mut other = line.publisher("carol");
    line.publish_stalled(&mut alice, 30);
    for session in &mut sessions {
        session
            .feed_at(&mut line.nodes[A], &publish(Some(Class::Bulk), None, "x.y", "", &[0; 20_000]), line.now)
            .unwrap();
    }
    assert_eq!(sessions.iter().filter(|session| !session.effects.waits).count(), 31);
    line.publish_numbered(&mut other, Class::Bulk, 1);
    assert!(!other.effects.waits);
}

#[test]
fn a_client_that_reconnects_stays_behind_its_deferred_messages() {
    let (mut line, mut alice, mut far) = Line::subscribed();
    let mut again = line.publisher("alice");
    line.publish_stalled(&mut alice, 50);
    alice.session.handle().unwrap().inbox().close();
    line.publish_numbered(&mut again, Class::Bulk, 51);
    assert!(line.drain_numbers(&mut far).into_iter().eq(1..=51));
}

#[test]
fn deferred_messages_for_a_lost_broker_are_given_up_with_its_window() {
    let (mut line, mut alice, _far) = Line::subscribed();
    line.publish_stalled(&mut alice, 100);
    line.cut_region_a();
    line.follow_for(RELIABLE_GIVE_UP_MS);
    line.pass(0);
    line.pass(RELIABLE_GIVE_UP_MS);
    assert_eq!(line.drops(A, Class::Bulk, DropReason::TargetGone), 100);
    assert!(acks(&alice.read()).into_iter().eq((1..=100).map(|number| (number, 0))));
    assert!(line.is_idle());
}

#[test]
fn a_publish_beyond_the_window_of_a_target_that_is_cut_off_is_kept_for_it() {
    let (mut line, mut alice, mut far) = Line::subscribed();
    let mut late = line.publisher("late");
    line.cut = true;
    let mut count = 0;
    while !alice.effects.waits {
        count += 1;
        line.publish_numbered(&mut alice, Class::Ctrl, count);
    }
    line.carry();
    line.cut_region_a();
    line.follow_for(2_000);
    line.publish_numbered(&mut late, Class::Ctrl, 1_000);

    line.follow_for(RELIABLE_GIVE_UP_MS - 5_000);
    late.feed_at(&mut line.nodes[A], b"", line.now).unwrap();
    assert!(late.read().is_empty(), "neither acknowledged nor refused");
    line.cut = false;
    line.reconnect(0, [line.nodes[G].shared.incarnation(), line.nodes[A].shared.incarnation()]);
    assert_eq!(line.drain_numbers(&mut far).last(), Some(&1_000));
    assert_eq!(acks(&late.read()), [(1_000, 1)]);
}

#[test]
fn a_first_publish_just_after_a_cut_is_kept_although_no_filter_is_known() {
    let mut line = Line::new();
    let mut far = line.client(B, "far");
    line.say(B, &mut far, subscribe(1, "x.>"));
    let [mut far_worker, mut near_worker, mut other] = [B, A, B].map(|at| line.client(at, "worker"));
    line.say(B, &mut far_worker, in_group(1, "x.>", "far"));
    line.say(B, &mut other, in_group(1, "x.>", "near"));
    line.say(A, &mut near_worker, in_group(1, "x.>", "near"));
    line.follow_for(PUBLISHER_IDLE_MS);
    line.cut = true;
    line.cut_region_a();
    let mut alice = line.client(A, "alice");
    line.publish_numbered(&mut alice, Class::Bulk, 1);
    line.follow_for(1_000);
    alice.feed_at(&mut line.nodes[A], b"", line.now).unwrap();

    line.cut = false;
    line.reconnect(0, [line.nodes[G].shared.incarnation(), line.nodes[A].shared.incarnation()]);
    assert_eq!(line.drain_numbers(&mut far), [1]);
    line.follow_for(1_000);
    line.pass(RELIABLE_TICK_MS);
    assert_eq!([&mut far_worker, &mut near_worker, &mut other].map(|one| messages(&one.read()).len()), [1, 1, 0]);
    assert_eq!((line.drops(A, Class::Bulk, DropReason::NoRoute), line.is_idle()), (0, true));
}

/// Begins a drain of region-a that gives up unreachable targets after 18 s.
fn begin_drain(line: &Line) -> Drain {
    Drain::begin(&line.nodes[A].shared, line.now, line.now.plus_millis(18_000))
}

#[test]
fn a_drain_waits_for_kept_and_deferred_messages() {
    let (mut line, mut alice, mut far) = Line::subscribed();
    let shared = Arc::clone(&line.nodes[A].shared);
    assert!(begin_drain(&line).is_done(&shared, line.now), "idle");

    assert_eq!(line.publish_stalled(&mut alice, 100), 100);
    let left = begin_drain(&line).finish(&shared, line.now);
    assert!(matches!(&left[..], [Unacknowledged { messages: 100, is_reachable: true, .. }]), "{left:?}");
    let mut drain = begin_drain(&line);
    let mut arrived = 0;
    while !drain.is_done(&shared, line.now) {
        line.pass(RELIABLE_TICK_MS);
        arrived += messages(&far.read()).len();
    }
    assert_eq!(arrived, 100);
}

#[test]
fn a_drain_waits_for_a_target_that_has_just_gone_and_then_passes_its_jobs_on() {
    let mut line = Line::new();
    let mut alice = line.publisher("alice");
    let mut far = line.client(B, "far");
    line.say(B, &mut far, in_group(1, "x.>", "workers"));
    line.publish_numbered(&mut alice, Class::Ctrl, 1);
    line.cut = true;
    line.carry();
    line.cut_region_a();
    let mut near = line.client(A, "near");
    line.say(A, &mut near, in_group(1, "x.>", "workers"));

    let shared = Arc::clone(&line.nodes[A].shared);
    let (began, mut drain) = (line.now, begin_drain(&line));
    while !drain.is_done(&shared, line.now) {
        line.pass(1_000);
    }
    assert_eq!(line.now, began.plus_millis(19_000));
    assert_eq!(messages(&near.read()).len(), 1);
}

#[test]
fn a_backlog_of_tele_does_not_delay_a_drain() {
    for (class, is_done) in [(Class::Tele, true), (Class::Live, false)] {
        let (mut line, mut alice, _far) = Line::subscribed();
        line.publish(&mut alice, class, 1, b"unsent");
        assert_eq!(begin_drain(&line).is_done(&line.nodes[A].shared, line.now), is_done);
    }
}
