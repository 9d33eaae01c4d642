//! Requests in unacknowledged classes: another member is chosen, or the requester is informed.

use glocal_core::delivery::loss_report::CLASSES;
use glocal_core::limits::REPLY_ROUTE_MS;
use glocal_wire::control::{Subscribe, Unserved};

use super::*;
use crate::limits::{REQUESTS_BYTES_MAX, REQUESTS_KEPT_MAX, REQUESTS_KEPT_MS};

impl Line {
    fn request(&mut self, client: &mut Client, class: Class, number: u64) {
        client.send(&mut self.nodes[A], &publish(Some(class), Some(number), "x.y", "_INBOX.q.1", b"ask"));
    }

    /// Removes the subscription of a member at `node`. The other brokers do not know this yet.
    fn leave(&mut self, node: usize, client: &mut Client) {
        client.feed(&mut self.nodes[node], &encode(&Unsubscribe { sid: 1, max: None }.into())).unwrap();
    }

    /// Returns the number of requests stored in region-a, and their bytes.
    fn kept(&self) -> (usize, usize) {
        let flows = self.nodes[A].shared.reliable.tenants.read();
        flows.values().map(|flows| flows.requests.lock()).fold((0, 0), |(n, bytes), latest| {
            assert_eq!(latest.kept.len(), latest.order.len());
            (n + latest.kept.len(), bytes + latest.bytes)
        })
    }
}

pub(super) fn unanswered(got: &[Got]) -> Vec<u64> {
    let number = |got: &Got| match got {
        Got::Control(Control::NoResponders(body)) => Some(body.seq),
        _ => None,
    };
    got.iter().filter_map(number).collect()
}

#[test]
fn a_request_to_a_lost_member_finds_another_one() {
    for class in CLASSES {
        let mut line = Line::new();
        let mut alice = line.publisher("alice");
        let mut near = line.client(G, "near");
        let mut far = line.client(B, "far");
        line.say(G, &mut near, in_group(1, "x.>", "w"));
        line.say(B, &mut far, in_group(1, "x.>", "w"));
        let mut plain = line.client(B, "plain");
        line.say(B, &mut plain, subscribe(1, "x.>"));
        line.leave(G, &mut near);
        line.request(&mut alice, class, 1);
        // A later message does not make the redelivered request late.
        line.publish(&mut alice, class, 2, b"later");
        line.carry();
        let got = far.read();
        let asked = |got: &&Got| matches!(got, Got::Message { payload, redelivered: true, .. } if payload == b"ask");
        assert_eq!(got.iter().filter(asked).count(), 1, "{got:?}");
        assert!(unanswered(&alice.read()).is_empty());
        assert_eq!(line.drops(G, class, DropReason::NoMember), 2);
    }
}

#[test]
fn a_requester_gets_no_responders_when_no_member_is_left() {
    for class in CLASSES {
        for queue in [Some("w"), None] {
            let mut line = Line::new();
            let mut alice = line.publisher("alice");
            let mut near = line.client(G, "near");
            let subscribe = queue.map_or_else(|| subscribe(1, "x.>"), |queue| in_group(1, "x.>", queue));
            line.say(G, &mut near, subscribe);
            line.leave(G, &mut near);
            line.request(&mut alice, class, 9);
            line.carry();
            assert_eq!(unanswered(&alice.read()), [9], "{queue:?}");
            // Only once: the request is no longer stored.
            let again =
                Unserved { class: class.code(), incarnation: 7, session: 1, seq: 2, groups: vec![], plain: false };
            line.routed((G, 7), again.into());
            assert!(unanswered(&alice.read()).is_empty());
            assert_eq!(line.drops(A, class, DropReason::BadTarget), 1);
        }
    }
}

#[test]
fn no_responders_is_not_sent_while_an_answer_is_possible() {
    let mut line = Line::new();
    let mut alice = line.publisher("alice");
    let mut near = line.client(G, "near");
    let mut far = line.client(B, "far");
    line.say(G, &mut near, in_group(1, "x.>", "w"));
    line.say(B, &mut far, subscribe(1, "x.>"));
    line.leave(G, &mut near);
    line.request(&mut alice, Class::Live, 1);
    line.carry();
    assert!(unanswered(&alice.read()).is_empty());
    assert_eq!(messages(&far.read()), ["x.y=ask"]);
}

// tier: complete
#[test]
fn requests_are_kept_for_a_moment_and_within_limits() {
    let (mut line, mut alice, _far) = Line::subscribed();
    line.publish(&mut alice, Class::Live, 1, b"no question");
    assert_eq!(line.kept().0, 0);
    for number in 0..REQUESTS_KEPT_MAX as u64 + 10 {
        line.request(&mut alice, Class::Live, number);
    }
    assert_eq!(line.kept().0, REQUESTS_KEPT_MAX);
    let big = vec![b'm'; 60 * 1024];
    for number in 0..2 * (REQUESTS_BYTES_MAX / big.len()) as u64 {
        alice.send(&mut line.nodes[A], &publish(Some(Class::Tele), Some(number), "x.y", "_INBOX.q.1", &big));
    }
    let (count, bytes) = line.kept();
    assert!(bytes <= REQUESTS_BYTES_MAX && count >= REQUESTS_BYTES_MAX / big.len() - 1, "{count} of {bytes} bytes");
    line.carry();
    line.pass(REQUESTS_KEPT_MS);
    assert_eq!(line.kept(), (0, 0));
}

#[test]
fn a_request_whose_acknowledgement_is_lost_never_gets_no_responders() {
    for class in [Class::Ctrl, Class::Bulk] {
        for queue in [Some("w"), None] {
            let mut line = Line::new();
            let mut alice = line.publisher("alice");
            let mut near = line.client(G, "near");
            line.say(G, &mut near, queue.map_or_else(|| subscribe(1, "x.>"), |queue| in_group(1, "x.>", queue)));
            line.request(&mut alice, class, 9);
            line.carry_one(A_TO_G);
            assert_eq!(messages(&near.read()), ["x.y=ask"]);

            line.cut = true;
            set_incarnation(&line.nodes[A].shared, line.nodes[G].shared.own, 8);
            line.pass(RELIABLE_TICK_MS);
            let got = alice.read();
            assert_eq!((acks(&got), unanswered(&got)), (vec![(9, 0)], vec![]), "{class:?} {queue:?}");
        }
    }
}

#[test]
fn a_reply_arrives_after_minutes() {
    let (mut line, mut alice, mut far) = Line::subscribed();
    let inbox = Subscribe { sid: 9, filter: "_INBOX.q.*".into(), queue: None, local_only: true };
    line.say(A, &mut alice, inbox.into());
    line.request(&mut alice, Class::Live, 1);
    line.carry();
    far.send(&mut line.nodes[B], &publish(Some(Class::Live), None, "before", "", b""));
    line.carry();

    line.now = line.now.plus_millis(REPLY_ROUTE_MS - 1);
    far.feed_at(&mut line.nodes[B], &publish(Some(Class::Live), None, "_INBOX.q.1", "", b"late"), line.now).unwrap();
    line.carry();
    assert_eq!(messages(&alice.read()), ["_INBOX.q.1=late"]);
}
