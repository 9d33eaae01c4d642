//! Jobs that are published in region-a while the filters of their member's broker are late.

use super::super::unresolved::UNRESOLVED_MS_MAX;
use super::super::windows::spare_bytes;
use super::*;

const PAYLOAD: &[u8] = &[0; 60_000];

/// Returns a line in which region-a knows that the relay has a subscriber, but not its filter.
fn with_late_filters() -> (Line, Client, Client) {
    let mut line = Line::new();
    let mut member = line.client(G, "member");
    line.say(G, &mut member, in_group(1, "x.>", "crew"));
    let alice = line.client(A, "alice");
    (line, alice, member)
}

/// Publishes `count` jobs in `live` over a path that is not silent. Returns the numbers of received and counted jobs.
fn send_before_the_filters(count: usize) -> (usize, usize) {
    let (mut line, mut alice, mut member) = with_late_filters();
    for _ in 0..count {
        alice.feed_at(&mut line.nodes[A], &publish(Some(Class::Live), None, "x.y", "", PAYLOAD), line.now).unwrap();
        line.carry_one(A_TO_G);
    }
    let mut received = 0;
    for _ in 0..10 {
        line.pass(RELIABLE_TICK_MS);
        received += member.read().len();
    }
    (received, usize::try_from(line.drops(A, Class::Live, DropReason::NoRoute)).unwrap())
}

#[test]
fn a_burst_of_live_jobs_waits_for_the_filters_and_the_excess_is_counted() {
    let fitting = spare_bytes(&Line::new().nodes[A].tenant("tenantA")) / 2 / PAYLOAD.len();
    assert_eq!(send_before_the_filters(fitting / 2), (fitting / 2, 0));
    let (received, counted) = send_before_the_filters(fitting + 20);
    assert!(counted >= 20 && received + counted == fitting + 20, "{received} are received, and {counted} counted");
}

#[test]
fn a_job_is_counted_if_the_filters_never_arrive() {
    for class in Class::ALL {
        let (mut line, mut alice, _member) = with_late_filters();
        line.cut = true;
        alice.feed_at(&mut line.nodes[A], &publish(Some(class), None, "x.y", "", b"job"), line.now).unwrap();
        line.pass(UNRESOLVED_MS_MAX - 1);
        assert_eq!(line.drops(A, class, DropReason::NoRoute), 0);
        line.pass(1);
        assert_eq!(line.drops(A, class, DropReason::NoRoute), 1, "{class:?}");
    }
}
