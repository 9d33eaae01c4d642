//! Prepared copies give the same result at every broker as messages that are processed one by one.

use glocal_core::limits::SESSION_LANE_BYTES_MAX;
use proptest::prelude::*;

use super::*;
use crate::deliver::batch::testing::{sent_prepared, without_prepared};

const NAMES: [&str; 3] = ["x.y", "x.z", "y"];
const FILTERS: [&str; 4] = ["x.y", "x.>", ">", "y"];

#[derive(Clone, Debug)]
enum Step {
    Publish {
        who: usize,
        name: usize,
        class: Class,
        bytes: usize,
        times: usize,
    },
    Subscribe {
        reader: usize,
        filter: usize,
        group: bool,
    },
    Unsubscribe {
        reader: usize,
        filter: usize,
        max: Option<u64>,
    },
    Reconnect {
        edge: usize,
    },
    Carry,
    /// Transfers data to the relay, and loses it with the next bridge.
    Lose,
    Pass {
        millis: u64,
    },
}

fn step() -> impl Strategy<Value = Step> {
    let class =
        prop_oneof![3 => Just(Class::Live), 1 => Just(Class::Tele), 2 => Just(Class::Ctrl), 2 => Just(Class::Bulk)];
    let bytes = prop_oneof![6 => 0..40_usize, 2 => 4_000..4_200_usize];
    let publish = (0..2_usize, 0..NAMES.len(), class, bytes, prop_oneof![9 => 1..8_usize, 1 => 60..90_usize])
        .prop_map(|(who, name, class, bytes, times)| Step::Publish { who, name, class, bytes, times });
    let subscribe = (0..3_usize, 0..FILTERS.len(), prop::bool::weighted(0.2))
        .prop_map(|(reader, filter, group)| Step::Subscribe { reader, filter, group });
    let unsubscribe = (0..3_usize, 0..FILTERS.len(), prop::option::of(1..30_u64))
        .prop_map(|(reader, filter, max)| Step::Unsubscribe { reader, filter, max });
    let reconnect = (0..2_usize).prop_map(|edge| Step::Reconnect { edge });
    let pass = (1..2_000_u64).prop_map(|millis| Step::Pass { millis });
    let transfer = prop_oneof![4 => Just(Step::Carry), 1 => Just(Step::Lose), 2 => pass];
    prop_oneof![12 => publish, 4 => subscribe, 1 => unsubscribe, 1 => reconnect, 4 => transfer]
}

/// Returns the messages of three readers and two publishers, and the counters of all brokers.
fn carry_out(steps: &[Step]) -> (Vec<Vec<Got>>, Vec<u64>) {
    let mut line = Line::new();
    let mut publishers = [line.publisher("alice"), line.publisher("bob")];
    let mut readers = [(G, line.client(G, "near")), (B, line.client(B, "far")), (B, line.client(B, "other"))];
    let mut number = 0_u8;
    let mut incarnations = 7;
    for step in steps {
        match step {
            Step::Publish { who, name, class, bytes, times } => {
                let mut frames = BytesMut::new();
                for _ in 0..*times {
                    number = number.wrapping_add(1);
                    frames.unsplit(publish(Some(*class), None, NAMES[*name], "", &vec![number; *bytes]));
                }
                publishers[*who].feed_at(&mut line.nodes[A], &frames, line.now).unwrap();
            }
            Step::Subscribe { reader, filter, group } => {
                let (at, client) = &mut readers[*reader];
                let sid = u32::try_from(*filter).unwrap();
                let request =
                    if *group { in_group(sid, FILTERS[*filter], "g") } else { subscribe(sid, FILTERS[*filter]) };
                client.feed(&mut line.nodes[*at], &encode(&request)).unwrap();
            }
            Step::Unsubscribe { reader, filter, max } => {
                let (at, client) = &mut readers[*reader];
                let request = Unsubscribe { sid: u32::try_from(*filter).unwrap(), max: *max };
                client.feed(&mut line.nodes[*at], &encode(&request.into())).unwrap();
            }
            Step::Reconnect { edge } => {
                incarnations += 1;
                line.reconnect(*edge, [incarnations, incarnations]);
            }
            Step::Carry => line.carry(),
            Step::Lose => {
                line.carry_one(A_TO_G);
                line.cut = true;
                line.carry_one(G_TO_B);
                line.cut = false;
                line.reconnect(line.ways[G_TO_B].edge, [incarnations, incarnations]);
            }
            Step::Pass { millis } => line.pass(*millis),
        }
    }
    line.carry();
    let counted = line.nodes.iter().flat_map(|node| node.counted("tenantA")).collect();
    let got = readers.iter_mut().map(|(_, client)| client.read()).chain(publishers.iter_mut().map(Client::read));
    (got.collect(), counted)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]
    #[test]
    fn deliveries_and_counters_do_not_depend_on_prepared_copies(steps in prop::collection::vec(step(), 1..50)) {
        let with = carry_out(&steps);
        let without = without_prepared(|| carry_out(&steps));
        prop_assert_eq!(with, without);
    }
}

#[test]
fn it_is_so_at_every_broker_on_the_way() {
    for class in Class::ALL {
        let before = sent_prepared();
        let publish = Step::Publish { who: 0, name: 0, class, bytes: 16, times: 100 };
        let subscribe = Step::Subscribe { reader: 1, filter: 0, group: false };
        let (got, _) = carry_out(&[subscribe, Step::Carry, publish]);
        assert_eq!(messages(&got[1]).len(), 100);
        // The first message takes the general path. In a reliable class, so does the first one with a predecessor.
        assert!(sent_prepared() - before >= 3 * 98, "{class:?}: {}", sent_prepared() - before);
    }
}

#[test]
fn a_full_window_and_a_full_lane_lose_no_prepared_copy() {
    const COUNT: usize = 5_000;
    let (mut line, mut alice, mut far) = Line::subscribed();
    let payloads: Vec<_> = (0..COUNT).map(|number| format!("{number:04000}")).collect();
    let mut frames = BytesMut::new();
    for payload in &payloads {
        frames.extend_from_slice(&publish(Some(Class::Bulk), None, "x.y", "", payload.as_bytes()));
    }

    // The subscriber reads nothing at first, so its lane fills, then the window, and then the publisher waits.
    let before = sent_prepared();
    alice.feed(&mut line.nodes[A], &frames).unwrap();
    for _ in 0..20 {
        line.pass(RELIABLE_TICK_MS);
        alice.feed_at(&mut line.nodes[A], &[], line.now).unwrap();
    }
    let mut got = messages(&far.read());
    let queued_bytes: usize = got.iter().map(String::len).sum();
    let full = SESSION_LANE_BYTES_MAX / 10 * 9..=SESSION_LANE_BYTES_MAX;
    assert!(full.contains(&queued_bytes), "the lane must be full, and within its limit: {queued_bytes}");
    for _ in 0..200 {
        line.pass(RELIABLE_TICK_MS);
        alice.feed_at(&mut line.nodes[A], &[], line.now).unwrap();
        got.extend(messages(&far.read()));
    }
    let expected: Vec<_> = payloads.iter().map(|payload| format!("x.y={payload}")).collect();
    assert!(got == expected, "{} of {COUNT} have arrived, or their order differs", got.len());
    assert!(sent_prepared() - before > COUNT && line.is_idle());
}
