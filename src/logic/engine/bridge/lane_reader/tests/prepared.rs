//! Prepared copies of relayed messages after changes.

use super::*;
use crate::deliver::batch::testing::sent_prepared;
use crate::limits::FANOUT_SESSIONS_MIN;

/// Returns an unacknowledged message of region-b to this broker.
fn plain(class: Class, seq: u64, name: &str, payload: &[u8]) -> BytesMut {
    Relayed { class, name, payload, reply_token: None, ..relayed(seq, OWN) }.encode()
}

/// Reads frames in a slice of a lane. The results stay in the batch.
fn read(reader: &mut LaneReader, lane: u32, frames: &[BytesMut], arrivals: &mut Arrivals) -> usize {
    let before = sent_prepared();
    reader.on_chunk(slice(lane, None, &frames.concat()).freeze(), NOW, arrivals).unwrap();
    sent_prepared() - before
}

fn live(seqs: std::ops::RangeInclusive<u64>) -> Vec<BytesMut> {
    seqs.map(|seq| plain(Class::Live, seq, "x.y", &[b'0' + u8::try_from(seq).unwrap()])).collect()
}

#[test]
fn prepared_messages_are_delivered_like_ordinary_ones() {
    let (mut node, mut client, mut reader) = region_a();
    let mut arrivals = Arrivals::default();
    assert_eq!(read(&mut reader, 1, &live(1..=5), &mut arrivals), 4);
    // Cut at any position, even within a frame.
    let more = live(6..=9).concat();
    for piece in more.chunks(33) {
        reader.on_chunk(slice(1, None, piece).freeze(), NOW, &mut arrivals).unwrap();
    }
    node.carry_out(&mut arrivals);
    let wanted: Vec<String> = (1..=9).map(|n| format!("x.y={n}")).collect();
    assert_eq!(messages(&client.read()), wanted);
    assert_eq!(node.tenant("tenantA").counters().class(Class::Live).relayed_in.value(), 9);
}

#[test]
fn a_changed_table_is_matched_again() {
    let (mut node, mut client, mut reader) = region_a();
    let mut arrivals = Arrivals::default();
    assert_eq!(read(&mut reader, 1, &live(1..=2), &mut arrivals), 1);
    let mut bob = node.client("tenantA", "bob");
    bob.say(&mut node, subscribe(7, "x.y"));
    assert_eq!(read(&mut reader, 1, &live(3..=4), &mut arrivals), 1, "the first one is decided on again");
    node.carry_out(&mut arrivals);
    assert_eq!(messages(&client.read()), ["x.y=1", "x.y=2", "x.y=3", "x.y=4"]);
    assert_eq!(messages(&bob.read()), ["x.y=3", "x.y=4"]);
}

#[test]
fn a_route_that_has_lost_a_target_is_not_cached() {
    let (mut node, mut reader) = global(1);
    arrive(&mut node, &mut reader, &slice(1, Some((Class::Live, "tenantA")), &announce())).unwrap();
    // The second target lies behind the edge that the frames come from.
    let frame = |seq| Relayed { reply_token: None, ..relayed(seq, &[(REGION_A, &[]), (REGION_B, &[])]) }.encode();
    read(&mut reader, 1, &[frame(1), frame(2), frame(3)], &mut Arrivals::default());
    assert_eq!(drops(&node, "tenantA", DropReason::BadTarget), 3);
}

#[test]
fn an_edge_that_was_narrowed_carries_nothing_more() {
    let (mut node, mut client, mut reader) = region_a();
    let mut arrivals = Arrivals::default();
    assert_eq!(read(&mut reader, 1, &live(1..=2), &mut arrivals), 1);
    let edge = node.key(0);
    node.driver.apply(Command::EdgeDown { edge });
    assert_eq!(read(&mut reader, 1, &live(3..=4), &mut arrivals), 0);
    node.carry_out(&mut arrivals);
    assert_eq!(messages(&client.read()), ["x.y=1", "x.y=2"]);
}

#[test]
fn lanes_that_take_turns_do_not_write_into_each_other() {
    let (mut node, mut client, mut reader) = region_a();
    arrive(&mut node, &mut reader, &slice(2, Some((Class::Tele, "tenantA")), &announce())).unwrap();
    let mut arrivals = Arrivals::default();
    let tele = |seq| plain(Class::Tele, seq, "t", b"t");
    for seq in 1..=4 {
        read(&mut reader, 1, &live(2 * seq - 1..=2 * seq), &mut arrivals);
        read(&mut reader, 2, &[tele(2 * seq - 1), tele(2 * seq)], &mut arrivals);
    }
    node.carry_out(&mut arrivals);
    let got = messages(&client.read());
    let of = |name: &str| got.iter().filter(|text| text.starts_with(name)).count();
    assert_eq!((of("x.y="), of("t=t")), (8, 8), "{got:?}");
    let counters = node.tenant("tenantA");
    assert_eq!(counters.counters().class(Class::Live).delivered.value(), 8);
    assert_eq!(counters.counters().class(Class::Tele).delivered.value(), 8);
}

#[test]
fn messages_of_another_lane_interrupt_a_prepared_run() {
    let (mut node, mut client, mut reader) = region_a();
    arrive(&mut node, &mut reader, &slice(2, Some((Class::Tele, "tenantA")), &announce())).unwrap();
    let mut arrivals = Arrivals::default();
    assert_eq!(read(&mut reader, 1, &live(1..=2), &mut arrivals), 1);
    // Requests are never sent as prepared copies.
    let request = Relayed { class: Class::Tele, reply: "r", ..relayed(1, OWN) }.encode();
    assert_eq!(read(&mut reader, 2, &[request], &mut arrivals), 0);
    read(&mut reader, 1, &live(3..=4), &mut arrivals);
    node.carry_out(&mut arrivals);
    let mut got = messages(&client.read());
    got.sort();
    assert_eq!(got, ["x.y=1", "x.y=2", "x.y=3", "x.y=4", "x.y=p"]);
    assert_eq!(drops(&node, "tenantA", DropReason::Late), 0);
}

#[test]
fn messages_already_received_over_another_path_are_late() {
    let (mut node, mut client, mut reader) = region_a();
    let mut other = node.reader(0);
    arrive(&mut node, &mut other, &slice(1, Some((Class::Live, "tenantA")), &announce())).unwrap();
    let mut arrivals = Arrivals::default();
    assert_eq!(read(&mut reader, 1, &live(1..=2), &mut arrivals), 1);
    node.carry_out(&mut Arrivals::default());
    arrive(&mut node, &mut other, &slice(1, None, &live(3..=4).concat())).unwrap();
    assert_eq!(read(&mut reader, 1, &live(3..=5), &mut arrivals), 1);
    assert_eq!(drops(&node, "tenantA", DropReason::Late), 2);
    node.carry_out(&mut arrivals);
    let mut got = messages(&client.read());
    got.sort();
    assert_eq!(got, ["x.y=1", "x.y=2", "x.y=3", "x.y=4", "x.y=5"]);
    assert_eq!(received(&node), 5, "the origin learns of no late copy");
}

#[test]
fn a_dropped_message_does_not_affect_the_next_ones() {
    let (mut node, mut client, mut reader) = region_a();
    let mut other = node.reader(0);
    arrive(&mut node, &mut other, &slice(1, Some((Class::Live, "tenantA")), &announce())).unwrap();
    arrive(&mut node, &mut other, &slice(1, None, &plain(Class::Live, 2, "a", b"2"))).unwrap();
    let mut arrivals = Arrivals::default();
    // The sender's first message is late. A message of another sender is still in the batch.
    let theirs = Relayed { sender: OTHER_SENDER, name: "z", ..relayed(1, OWN) }.encode();
    let mut frames = vec![theirs];
    frames.extend((2..=4).map(|seq| plain(Class::Live, seq, "a", b"p")));
    read(&mut reader, 1, &frames, &mut arrivals);
    node.carry_out(&mut arrivals);
    assert_eq!(messages(&client.read()), ["a=2", "z=p", "a=p", "a=p"]);
    assert_eq!(drops(&node, "tenantA", DropReason::Late), 1);
}

#[test]
fn a_message_is_written_once_for_a_fanout_group() {
    let (mut node, mut client, mut reader) = region_a();
    let mut others: Vec<_> =
        (0..FANOUT_SESSIONS_MIN + 1).map(|n| node.client("tenantA", &format!("agent{n}"))).collect();
    for (n, other) in others.iter_mut().enumerate() {
        other.say(&mut node, subscribe(if n == 3 { 8 } else { 7 }, "x.y"));
    }
    let mut arrivals = Arrivals::default();
    assert_eq!(read(&mut reader, 1, &live(1..=3), &mut arrivals), 2);
    // A redelivery to a queue group must not reach plain subscribers again.
    let again = Relayed { payload: b"again", reply_token: None, is_again: true, ..relayed(4, OWN) }.encode();
    assert_eq!(read(&mut reader, 1, &[again], &mut arrivals), 0);
    node.carry_out(&mut arrivals);
    for got in others.iter_mut().chain([&mut client]).map(|other| messages(&other.read())) {
        assert_eq!(got, ["x.y=1", "x.y=2", "x.y=3"]);
    }
    let delivered = node.tenant("tenantA").counters().class(Class::Live).delivered.value();
    assert_eq!(delivered, 3 * (FANOUT_SESSIONS_MIN as u64 + 2));
}

#[test]
fn prepared_copies_do_not_outlive_the_handles_of_their_lane() {
    let (_node, _client, mut reader) = region_a();
    let mut arrivals = Arrivals::default();
    read(&mut reader, 1, &live(1..=3), &mut arrivals);
    let sender = &reader.lanes[&1].senders[&SENDER].active.as_ref().unwrap().sender;
    let sender = Arc::downgrade(sender);
    read(&mut reader, 1, &[encode(&ForgetHandles { count: 5 }.into())], &mut arrivals);
    drop(arrivals);
    assert!(sender.upgrade().is_none());
}
