//! Copies that reach the home, region-b, but are addressed to its earlier incarnation.

use super::*;
use crate::shared::flows::{CleanStop, LastDelivered};

const EARLIER: u64 = 6;

/// Returns the names that the store gets of two publishes. `last` is the message of region-a, as incarnation and
/// number, after which the home has stopped cleanly.
fn stored_after(last: Option<(u64, u64)>) -> Vec<String> {
    let (mut line, _port) = Line::homed();
    let mut alice = line.publisher("alice");
    let mut subscriber = line.client(B, "subscriber");
    line.say(B, &mut subscriber, subscribe(1, "x.>"));
    set_incarnation(&line.nodes[A].shared, line.nodes[B].shared.own, EARLIER);
    if let Some((incarnation, seq)) = last {
        let delivered = [("tenantA own bulk region-a/a".to_owned(), LastDelivered { incarnation, seq })].into();
        line.nodes[B].shared.reliable.clean_stops.write().push(CleanStop { incarnation: EARLIER, delivered });
    }
    for name in ["x.1", "x.2"] {
        alice.send(&mut line.nodes[A], &publish(Some(Class::Ctrl), None, name, "", b""));
    }
    line.carry();
    assert_eq!(subscriber.read(), [], "only a store outlasts a restart");
    line.requests().iter().map(|request| request.subject.to_string()).collect()
}

#[test]
fn a_store_accepts_only_the_copies_that_its_earlier_incarnation_has_certainly_missed() {
    assert_eq!(stored_after(Some((7, 1))), ["x.2"]);
    assert_eq!(stored_after(Some((5, 9))), ["x.1", "x.2"], "the origin has restarted since");
    assert_eq!(stored_after(Some((8, 0))), [""; 0], "a relay replays messages of the origin's earlier incarnation");
    assert_eq!(stored_after(None), [""; 0], "the home was killed");
}
