//! Queue groups with members at several brokers.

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
