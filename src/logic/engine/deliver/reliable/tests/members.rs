//! Queue groups with members at several brokers.

use glocal_core::limits::GROUP_CONGESTED_MS;

use super::*;

/// Three members behind one edge and one behind another.
#[test]
fn every_member_of_a_group_gets_an_equal_part_wherever_it_is() {
    let mut line = Line::new();
    let mut alice = line.client(G, "alice");
    alice.send(&mut line.nodes[G], &publish(Some(Class::Live), None, "before", "", b""));
    line.carry();
    let mut members = [A, A, A, B].map(|at| (at, line.client(at, "member")));
    for (at, member) in &mut members {
        line.say(*at, member, in_group(1, "x.>", "crew"));
    }
    let mut publish_some = |line: &mut Line, members: &mut [(usize, Client)]| {
        for _ in 0..400 {
            alice.send(&mut line.nodes[G], &publish(Some(Class::Live), None, "x.y", "", b"1"));
        }
        line.carry();
        members.iter_mut().map(|(_, member)| messages(&member.read()).len()).collect::<Vec<_>>()
    };
    let parts = publish_some(&mut line, &mut members);
    assert!(parts.iter().all(|part| (90..=110).contains(part)), "{parts:?}");
    // Two of the three leave.
    for (at, member) in &mut members[..2] {
        line.say(*at, member, Unsubscribe { sid: 1, max: None }.into());
    }
    let parts = publish_some(&mut line, &mut members);
    assert!(parts[..2] == [0, 0] && parts[2..].iter().all(|part| (190..=210).contains(part)), "{parts:?}");
}

/// Returns the number of messages that each member has got.
fn counts<const N: usize>(members: &mut [Client; N]) -> [usize; N] {
    members.each_mut().map(|member| messages(&member.read()).len())
}

/// Returns a line with a publisher in region-a, and a member each at the relay and behind it.
fn near_and_far() -> (Line, Client, [Client; 2]) {
    let mut line = Line::new();
    let alice = line.publisher("alice");
    let members = [G, B].map(|at| {
        let mut member = line.client(at, "member");
        line.say(at, &mut member, in_group(1, "x.>", "crew"));
        member
    });
    (line, alice, members)
}

#[test]
fn other_messages_between_the_jobs_do_not_change_the_parts() {
    for (at, class) in [(A, Class::Live), (B, Class::Live), (B, Class::Ctrl)] {
        for has_own_subjects in [false, true] {
            let mut line = Line::new();
            let mut alice = line.publisher("alice");
            let mut other = line.client(at, "other");
            line.say(at, &mut other, subscribe(1, "progress"));
            let mut members = ["one", "two"].map(|name| line.client(at, name));
            for member in &mut members {
                line.say(at, member, in_group(1, "x.>", "crew"));
            }
            for number in 0..400 {
                let job = if has_own_subjects { format!("x.{number}") } else { "x.y".to_owned() };
                for name in [job.as_str(), "progress"] {
                    alice.send(&mut line.nodes[A], &publish(Some(class), None, name, "", b"1"));
                }
                line.carry();
            }
            let parts = counts(&mut members);
            assert!(parts[0] + parts[1] == 400 && (170..=230).contains(&parts[0]), "{at} {class:?}: {parts:?}");
        }
    }
}

#[test]
fn jobs_go_on_to_another_member_when_their_broker_has_none_left() {
    let (mut line, mut alice, mut members) = near_and_far();
    line.say(G, &mut members[0], Unsubscribe { sid: 1, max: Some(10) }.into());
    for _ in 0..500 {
        alice.send(&mut line.nodes[A], &publish(Some(Class::Live), None, "x.y", "", b"1"));
    }
    line.carry();
    assert_eq!(counts(&mut members), [10, 490]);
}

#[test]
fn jobs_avoid_a_silent_or_congested_edge() {
    for is_silent in [false, true] {
        let mut line = Line::new();
        let mut alice = line.client(G, "alice");
        alice.send(&mut line.nodes[G], &publish(Some(Class::Live), None, "before", "", b""));
        line.carry();
        let mut members = [A, B].map(|at| {
            let mut member = line.client(at, "member");
            line.say(at, &mut member, in_group(1, "x.>", "crew"));
            member
        });
        let job = publish(Some(Class::Live), None, "x.y", "", b"1");
        (0..2).for_each(|_| alice.feed_at(&mut line.nodes[G], &job, line.now).unwrap());
        line.carry_one(G_TO_B);

        if is_silent {
            line.nodes[G].link(0).set_silent(true);
        } else {
            line.now = line.now.plus_millis(GROUP_CONGESTED_MS);
        }
        (0..100).for_each(|_| alice.feed_at(&mut line.nodes[G], &job, line.now).unwrap());
        line.carry();
        assert_eq!(counts(&mut members), [1, 101], "{is_silent}");
    }
}

#[test]
fn a_burst_of_jobs_gives_a_slow_edge_only_what_it_sends_in_time() {
    let mut line = Line::new();
    let mut alice = line.client(G, "alice");
    alice.send(&mut line.nodes[G], &publish(Some(Class::Live), None, "before", "", b""));
    line.carry();
    let mut members = [A, B].map(|at| {
        let mut member = line.client(at, "member");
        line.say(at, &mut member, in_group(1, "x.>", "crew"));
        member
    });
    let set_rate =
        |line: &Line, bucket| line.nodes[G].link(0).inbox().with(|lanes| lanes.sched_mut().set_shaper(bucket));
    set_rate(&line, Some(glocal_core::quota::rate::TokenBucket::new(32_000, 100, line.now)));

    let job = publish(Some(Class::Live), None, "x.y", "", &[0; 1_000]);
    (0..100).for_each(|_| alice.feed_at(&mut line.nodes[G], &job, line.now).unwrap());
    set_rate(&line, None);
    line.carry();
    assert_eq!(counts(&mut members), [8, 92]);
}
