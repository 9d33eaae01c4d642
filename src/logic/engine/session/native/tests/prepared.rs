//! Prepared copies give the same result as publishes that are processed one by one.

use glocal_core::quota::rate::RateLimits;
use glocal_core::time::Time;
use glocal_wire::data::DataHead;
use proptest::prelude::*;

use super::*;
use crate::deliver::batch::testing::{sent_prepared, without_prepared};

const NAMES: [&str; 4] = ["a", "b.c", "T.tenantA.live.a", "T.tenantB.live.a"];

#[derive(Clone, Debug)]
enum Step {
    Publish {
        name: usize,
        class: Option<Class>,
        bytes: usize,
        times: usize,
        numbered: bool,
        reply: bool,
        ttl: bool,
    },
    /// The publisher subscribes in the middle of its stream.
    Own {
        name: usize,
    },
    Ping,
    Reader {
        name: usize,
    },
    Limit(RateLimits),
    Turn,
}

fn step() -> impl Strategy<Value = Step> {
    let class = prop_oneof![3 => Just(None), 2 => Just(Some(Class::Tele)), 1 => Just(Some(Class::Ctrl))];
    let bytes = prop_oneof![4 => 0..300_usize, 4 => Just(8), 1 => 4_000..4_200_usize];
    let flags = [0.1, 0.05, 0.1].map(prop::bool::weighted);
    let publish = (0..NAMES.len(), class, bytes, 1..9_usize, flags).prop_map(|(name, class, bytes, times, flags)| {
        let [numbered, reply, ttl] = flags;
        Step::Publish { name, class, bytes, times, numbered, reply, ttl }
    });
    let own = (0..2_usize).prop_map(|name| Step::Own { name });
    let reader = (0..2_usize).prop_map(|name| Step::Reader { name });
    let messages = prop_oneof![Just(5), Just(1_000_000)];
    let bytes = prop_oneof![Just(500), Just(1_000_000)];
    let limit = prop_oneof![
        messages.prop_map(|most| RateLimits { messages_per_s: Some(most), ..RateLimits::NONE }),
        bytes.prop_map(|most| RateLimits { bytes_per_s: Some(most), ..RateLimits::NONE }),
    ];
    let limit = limit.prop_map(Step::Limit);
    prop_oneof![12 => publish, 1 => own, 1 => Just(Step::Ping), 3 => reader, 1 => limit, 3 => Just(Step::Turn)]
}

/// Returns the messages of a reader and the publisher, and the counters. The publisher's bytes arrive in pieces of
/// `cut`.
fn carry_out(steps: &[Step], cut: usize) -> (Vec<Got>, Vec<Got>, Vec<u64>) {
    let (mut node, [mut alice, mut bob]) = clients(["alice", "bob"]);
    let mut stream = BytesMut::new();
    let mut number = 0_u8;
    let mut now = NOW;
    let mut read = Vec::new();
    let mut told = Vec::new();
    for step in steps.iter().chain([&Step::Turn]) {
        match step {
            Step::Publish { name, class, bytes, times, numbered, reply, ttl } => {
                for _ in 0..*times {
                    number = number.wrapping_add(1);
                    let seq = numbered.then_some(u64::from(number));
                    let head = DataHead { seq, ttl_ms: ttl.then_some(9), ..DataHead::new(DataKind::Publish, *class) };
                    let name = NAMES[*name].as_bytes();
                    let reply = if *reply { &b"r"[..] } else { b"" };
                    head.encode_into(&mut stream, &[], name, reply, &[], &vec![number; *bytes]).unwrap();
                }
            }
            Step::Own { name } => {
                let sid = u32::try_from(*name).unwrap() + 1;
                stream.unsplit(encode(&subscribe(sid, NAMES[*name])));
            }
            Step::Ping => stream.unsplit(encode(&Ping { token: u64::from(number) }.into())),
            Step::Reader { .. } | Step::Limit(_) | Step::Turn => {
                for piece in stream.split().chunks(cut) {
                    alice.feed_at(&mut node, piece, now).unwrap();
                    while let Some(until) = alice.effects.until.filter(|_| alice.effects.waits) {
                        now = Time(until.0.max(now.0));
                        alice.feed_at(&mut node, b"", now).unwrap();
                    }
                    told.extend(alice.read());
                    read.extend(bob.read());
                }
            }
        }
        match step {
            Step::Reader { name } => {
                read.extend(bob.say(&mut node, subscribe(u32::try_from(*name).unwrap() + 1, NAMES[*name])));
            }
            Step::Limit(limits) => node.limit("tenantA", *limits),
            _ => {}
        }
    }
    (read, told, node.counted("tenantA"))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(ProptestConfig::default().cases / 4))]

    #[test]
    fn prepared_copies_equal_ordinary_ones(
        steps in prop::collection::vec(step(), 1..40),
        cut in prop_oneof![1..60_usize, Just(usize::MAX)],
    ) {
        prop_assert_eq!(carry_out(&steps, cut), without_prepared(|| carry_out(&steps, cut)));
    }
}

#[test]
fn publishes_of_a_known_name_are_paid_for_each_time() {
    let (mut node, [mut alice, mut bob]) = clients(["alice", "bob"]);
    bob.say(&mut node, subscribe(1, "x"));
    let publish = publish(None, None, "x", "", b"3");
    alice.send(&mut node, &publish);
    node.limit_messages("tenantA", 5);
    let flood: Vec<u8> = std::iter::repeat_n(&publish[..], 20).flatten().copied().collect();
    alice.send(&mut node, &flood);
    let dropped = node.tenant("tenantA").counters().class(Class::Live).drops(DropReason::Rate);
    assert_eq!((dropped, messages(&bob.read()).len()), (15, 6));
}

#[test]
fn each_of_many_names_in_turn_has_its_copy() {
    let (mut node, [mut alice, mut bob]) = clients(["alice", "bob"]);
    bob.say(&mut node, subscribe(1, ">"));
    let mut stream = BytesMut::new();
    let mut expected = Vec::new();
    for number in 0..100 {
        let name = format!("n{}", number % 7);
        let payload = "p".repeat(number);
        stream.unsplit(publish(None, None, &name, "", payload.as_bytes()));
        expected.push(format!("{name}={payload}"));
    }
    let before = sent_prepared();
    alice.send(&mut node, &stream);
    assert_eq!(messages(&bob.read()), expected);
    assert_eq!(sent_prepared() - before, 94, "all but the first one of each name");
}
