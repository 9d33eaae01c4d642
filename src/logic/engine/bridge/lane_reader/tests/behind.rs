//! Lanes that need more than one turn.

use glocal_core::limits::{SLICE_BYTES_MAX, UNCHARGED_LISTS_MAX};
use glocal_core::quota::memory::MemoryLimits;

use super::*;
use crate::limits::{LANE_BEHIND_BYTES_MAX, SENDER_HANDLE_BYTES};
use crate::session::machine::Machine;

const MESSAGES: u64 = 3_000;

/// Passes frames of one lane to a reader in one round.
fn round(reader: &mut LaneReader, lane: u32, frames: &[BytesMut], arrivals: &mut Arrivals) {
    for some in frames.chunks(50) {
        let bytes = some.concat();
        for part in bytes.chunks(SLICE_BYTES_MAX) {
            reader.on_chunk(slice(lane, None, part).freeze(), NOW, arrivals).unwrap();
        }
    }
}

fn frames(payload: &[u8]) -> Vec<BytesMut> {
    let names: Vec<String> = (1..=MESSAGES).map(|n| format!("x.{n}")).collect();
    (1..).zip(&names).map(|(seq, name)| Relayed { name, payload, ..relayed(seq, OWN) }.encode()).collect()
}

#[test]
fn a_lane_that_needs_more_than_its_turn_waits_in_order_and_delays_no_other() {
    let (mut node, mut alice, mut reader) = region_a();
    let mut other = announce();
    other.unsplit(Relayed { class: Class::Tele, ..relayed(1, OWN) }.encode());
    let mut arrivals = Arrivals::default();
    round(&mut reader, 1, &frames(b"p"), &mut arrivals);
    reader.on_chunk(slice(2, Some((Class::Tele, "tenantA")), &other).freeze(), NOW, &mut arrivals).unwrap();
    assert!(reader.is_behind());
    node.carry_out(&mut arrivals);
    let mut got = messages(&alice.read());
    let others = got.extract_if(.., |message| message == "x.y=p").count();
    assert_eq!(others, 1, "another lane does not wait");
    assert!(!got.is_empty() && got.len() < 2_000, "{} messages in one turn", got.len());
    // The handles stay valid for the messages that still wait.
    round(&mut reader, 1, &[encode(&ForgetHandles { count: 5 }.into())], &mut arrivals);
    while reader.is_behind() {
        reader.catch_up(NOW, &mut arrivals).unwrap();
        node.carry_out(&mut arrivals);
        got.extend(messages(&alice.read()));
    }
    assert!(got.iter().eq((1..=MESSAGES).map(|n| format!("x.{n}=p")).collect::<Vec<_>>().iter()), "{}", got.len());
    assert_eq!(node.link(0).edge().refused.value(), 0);
}

#[test]
fn a_live_burst_waits_in_the_memory_of_its_tenant_and_arrives_whole() {
    let (mut node, mut alice, mut reader) = region_a();
    let tenant = node.tenant("tenantA");
    let mut arrivals = Arrivals::default();
    round(&mut reader, 1, &frames(&[b'p'; 1_000]), &mut arrivals);
    assert!(reader.incoming.held_bytes.load(Ordering::Relaxed) <= LANE_BEHIND_BYTES_MAX + SLICE_BYTES_MAX);
    assert!(tenant.memory().used() > LANE_BEHIND_BYTES_MAX);
    while reader.is_behind() {
        reader.catch_up(NOW, &mut arrivals).unwrap();
        node.carry_out(&mut arrivals);
    }
    assert_eq!((messages(&alice.read()).len() as u64, tenant.memory().used()), (MESSAGES, 0));
}

#[test]
fn if_too_much_waits_data_is_dropped_and_announcements_are_not() {
    let (mut node, mut alice, mut reader) = region_a();
    let pool = Arc::clone(node.shared.tenants().memory());
    let limits = pool.limits();
    pool.set(MemoryLimits { tenant_bytes: LANE_BEHIND_BYTES_MAX, ..limits });
    let held_before = reader.incoming.held_bytes.load(Ordering::Relaxed);
    let mut arrivals = Arrivals::default();
    round(&mut reader, 1, &frames(&[b'p'; 1_000]), &mut arrivals);
    round(&mut reader, 1, &[sender(9, "tenantA")], &mut arrivals);
    let more: Vec<BytesMut> =
        (1..=MESSAGES).map(|seq| Relayed { sender: 9, name: "y", ..relayed(seq, OWN) }.encode()).collect();
    round(&mut reader, 1, &more, &mut arrivals);
    let held = reader.incoming.held_bytes.load(Ordering::Relaxed);
    assert!(held <= LANE_BEHIND_BYTES_MAX + SLICE_BYTES_MAX, "{held} bytes wait");
    pool.set(limits);
    while reader.is_behind() {
        reader.catch_up(NOW, &mut arrivals).unwrap();
        node.carry_out(&mut arrivals);
    }
    let got = messages(&alice.read());
    let dropped = drops(&node, "tenantA", DropReason::Behind);
    assert!(dropped > 0);
    assert_eq!(got.len() as u64 + dropped, 2 * MESSAGES, "every message is delivered or counted");
    assert_eq!(got.last().unwrap(), "y=p", "the oldest go first, and the sender behind them was announced");
    assert_eq!(reader.incoming.held_bytes.load(Ordering::Relaxed), held_before + SENDER_HANDLE_BYTES);
}

// tier: complete
#[test]
fn a_message_for_many_subscriptions_reaches_each_once_and_delays_no_other() {
    const MANY: usize = 30_000;
    let (mut node, mut alice, mut reader) = region_a();
    let mut bob = node.client("tenantA", "bob");
    node.subscribe_many(&bob, (0..MANY).map(|_| "x.y".to_owned()));
    bob.read();
    let mut arrivals = Arrivals::default();
    let two = [relayed(1, OWN).encode(), relayed(2, OWN).encode()];
    round(&mut reader, 1, &two, &mut arrivals);
    let mut other = announce();
    other.unsplit(Relayed { class: Class::Tele, name: "other", ..relayed(1, OWN) }.encode());
    reader.on_chunk(slice(2, Some((Class::Tele, "tenantA")), &other).freeze(), NOW, &mut arrivals).unwrap();
    node.carry_out(&mut arrivals);
    assert_eq!(messages(&alice.read()), ["other=p"], "another lane does not wait");
    let mut turns = 0;
    while reader.is_behind() {
        reader.catch_up(NOW, &mut arrivals).unwrap();
        // The table changes during the delivery.
        alice.say(&mut node, subscribe(100 + turns, "x.y"));
        node.carry_out(&mut arrivals);
        turns += 1;
    }
    assert!(turns > 10, "{turns} turns");
    let mut given = vec![0; MANY];
    for got in bob.read() {
        let crate::testing::Got::Message { sids, .. } = got else { panic!("{got:?}") };
        sids.iter().for_each(|sid| given[*sid as usize] += 1);
    }
    assert!(given.iter().all(|times| *times == 2));
    assert_eq!(refused(&node), 0);
}

// tier: complete
#[test]
fn without_memory_one_lane_of_a_tenant_has_a_list_of_subscribers() {
    const MANY: usize = 10_000;
    let (mut node, mut alice, mut reader) = region_a();
    let bob = node.client("tenantA", "bob");
    node.subscribe_many(&bob, (0..MANY).map(|_| "x.y".to_owned()));
    let tenant = node.tenant("tenantA");
    while tenant.memory().reserve(100) {}
    let handle = Arc::clone(bob.session.handle().unwrap());
    let unlisted = Arc::strong_count(&handle);
    let mut arrivals = Arrivals::default();
    let lanes = 2..8;
    for lane in lanes.clone() {
        let mut frames = announce();
        frames.unsplit(sender(10 + lane, "tenantA"));
        frames.unsplit(Relayed { class: Class::Tele, sender: 10 + lane, ..relayed(1, OWN) }.encode());
        reader.on_chunk(slice(lane, Some((Class::Tele, "tenantA")), &frames).freeze(), NOW, &mut arrivals).unwrap();
    }
    node.carry_out(&mut arrivals);
    let mut got = messages(&alice.read());
    let mut most = 0;
    while reader.is_behind() {
        most = most.max(Arc::strong_count(&handle) - unlisted);
        reader.catch_up(NOW, &mut arrivals).unwrap();
        node.carry_out(&mut arrivals);
        got.extend(messages(&alice.read()));
    }
    assert_eq!((most, got.len()), (UNCHARGED_LISTS_MAX, lanes.count()));
    assert_eq!(Arc::strong_count(&handle), unlisted);
}

#[test]
fn messages_beside_new_interest_are_not_overtaken_while_it_is_committed() {
    let (mut node, mut alice, mut stalled) = region_a();
    let mut detour = node.reader(0);
    arrive(&mut node, &mut detour, &slice(1, Some((Class::Live, "tenantA")), &announce())).unwrap();
    let numbered =
        |seq: u64| slice(1, None, &Relayed { payload: seq.to_string().as_bytes(), ..relayed(seq, OWN) }.encode());
    let mut interest = announce();
    interest.unsplit(encode(&Presence { origin: REGION_B, incarnation: 7, seq: 1, present: true }.into()));
    let chunk = [numbered(1), slice(2, Some((Class::Ctrl, "tenantA")), &interest), numbered(2)].concat();

    let mut arrivals = Arrivals::default();
    stalled.on_chunk(chunk.into(), NOW, &mut arrivals).unwrap();
    assert!(arrivals.awaits_commit());
    arrive(&mut node, &mut detour, &numbered(3)).unwrap();
    node.carry_out(&mut arrivals);
    stalled.catch_up(NOW, &mut arrivals).unwrap();
    node.carry_out(&mut arrivals);
    assert_eq!(messages(&alice.read()), ["x.y=1", "x.y=3"]);
    assert_eq!((drops(&node, "tenantA", DropReason::Late), received(&node)), (1, 2));
}

#[test]
fn a_paused_delivery_does_not_continue_after_a_later_message() {
    let (mut node, mut alice, mut stalled) = region_a();
    let bob = node.client("tenantA", "bob");
    node.subscribe_many(&bob, (0..10_000).map(|_| "x.y".to_owned()));
    let mut detour = node.reader(0);
    arrive(&mut node, &mut detour, &slice(1, Some((Class::Live, "tenantA")), &announce())).unwrap();

    let mut arrivals = Arrivals::default();
    round(&mut stalled, 1, &[relayed(1, OWN).encode()], &mut arrivals);
    node.carry_out(&mut arrivals);
    assert!(stalled.is_behind() && alice.read().is_empty());
    arrive(&mut node, &mut detour, &slice(1, None, &Relayed { name: "z", ..relayed(2, OWN) }.encode())).unwrap();
    while stalled.is_behind() {
        stalled.catch_up(NOW, &mut arrivals).unwrap();
        node.carry_out(&mut arrivals);
    }
    assert_eq!(messages(&alice.read()), ["z=p"]);
    assert_eq!(drops(&node, "tenantA", DropReason::Late), 1);
}
