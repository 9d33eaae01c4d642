//! Work that the task of a home does at once for one tenant.

use glocal_core::limits::{OWN_SEARCH_NODES_MAX, WORK_TABLE_NODE};

use super::home::LARGE;
use super::*;
use crate::limits::{HOME_OUTBOX_MS_MAX, HOME_OVERFULL_BYTES, HOME_SEND_WORK_MAX};
use crate::session::advisory::Advisor;
use crate::session::home_port::{Port, Response};

const TURN_MAX: u32 = HOME_SEND_WORK_MAX + 2 * OWN_SEARCH_NODES_MAX * WORK_TABLE_NODE;

/// Lets a port send until it needs a pause. Returns the number of turns.
fn catch_up(line: &Line, port: &mut Port, now: Time) -> usize {
    let mut turns = 0;
    while turns == 0 || port.is_behind() {
        line.at_home(|shared, batch| {
            port.retry(shared, now, batch);
            assert!(batch.work.units() <= TURN_MAX);
        });
        turns += 1;
    }
    turns
}

#[test]
fn costly_answers_take_many_short_turns_and_keep_their_order() {
    const TOKENS: u32 = 9;
    const ANSWERS: usize = 200;
    let (mut line, mut port) = Line::homed();
    let (mut alice, mut to) = line.puller(B);
    let start = "a.".repeat(TOKENS as usize);
    to.inbox = format!("{start}z").into();
    let filter = |bits: u32| (0..TOKENS).map(|at| if bits >> at & 1 == 0 { "a." } else { "*." }).collect::<String>();
    let bob = line.client(B, "bob");
    line.nodes[B].subscribe_many(&bob, (0..1 << (TOKENS - 1)).map(|bits| filter(bits) + "y"));
    line.say(B, &mut alice, subscribe(2, &to.inbox));

    line.at_home(|shared, batch| {
        for number in 0..ANSWERS {
            let payload = number.to_string().into();
            let headers = Default::default();
            let answer =
                Response { to: to.clone(), shown: None, reply: String::new(), headers, payload, is_delivery: false };
            port.send(shared, answer, NOW, batch);
        }
        assert!(batch.work.units() <= TURN_MAX, "{} units", batch.work.units());
    });
    assert!(port.unsent_bytes() > 0 && catch_up(&line, &mut port, NOW) > 10);
    let expected: Vec<_> = (0..ANSWERS).map(|number| format!("{}={number}", to.inbox)).collect();
    assert_eq!((messages(&alice.read()), port.unsent_bytes(), port.is_waiting()), (expected, 0, false));
}

#[test]
fn a_long_outbox_is_given_up_in_many_short_turns() {
    let (mut line, mut port) = Line::homed();
    let (_slow, to) = line.puller(A);
    (0..20_000).for_each(|_| line.deliver(&mut port, &to, b"job"));
    assert!(catch_up(&line, &mut port, NOW.plus_millis(HOME_OUTBOX_MS_MAX)) > 10);
    assert!(!port.is_waiting());
}

#[test]
fn a_republished_message_never_waits_for_the_streams_that_wait_for_it() {
    let (line, _port) = Line::homed();
    let node = &line.nodes[B];
    let tenant = node.tenant("tenantA");
    let advisor = Advisor::new(Arc::clone(&node.shared));
    let count = HOME_OVERFULL_BYTES / LARGE.len() + 10;
    (0..count).for_each(|_| advisor.republish(&tenant, "x.y", Default::default(), LARGE.into(), NOW));
    advisor.say_all(NOW);

    let first = node.shared.reliable.home.take(tenant.key());
    assert!(first.is_overfull);
    let rest = std::iter::repeat_with(|| line.arrivals(B).len()).take_while(|taken| *taken > 0);
    assert_eq!(first.arrivals.len() + rest.sum::<usize>(), count);
}
