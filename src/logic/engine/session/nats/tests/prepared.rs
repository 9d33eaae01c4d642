//! Prepared copies give the same result as publishes that are processed one by one.

use proptest::prelude::*;

use super::*;
use crate::deliver::batch::testing::{sent_prepared, without_prepared};

const OPTIONS: [&str; 3] = [
    r#"{"verbose":false,"pedantic":false,"headers":true,"no_responders":true}"#,
    r#"{"verbose":true,"pedantic":false,"headers":true}"#,
    r#"{"verbose":false,"pedantic":true,"headers":true}"#,
];
const SUBJECTS: [&str; 6] = ["a", "b.c", "a.*", "T.tenantA.live.a", "T.tenantB.live.a", "$SYS.REQ.USER.INFO"];
const HEADERS: [&str; 6] = [
    "NATS/1.0\r\ntraceparent: 00-5f2c-9d41-01\r\n\r\n",
    "NATS/1.0\r\nGlocal-Class: bulk\r\n\r\n",
    "NATS/1.0\r\nA: b\r\nGlocal-Class: ctrl\r\n\r\n",
    "NATS/1.0\r\nGlocal-Class: tele\r\n\r\n",
    "NATS/1.0\r\nGlocal-Class: urgent\r\n\r\n",
    "NATS/1.0\r\nglocal-sender: tenantA/region-a/bob\r\n\r\n",
];

fn operation(subject: &str, headers: &str, payload: &str) -> String {
    let bytes = headers.len() + payload.len();
    if headers.is_empty() {
        format!("PUB {subject} {bytes}\r\n{payload}\r\n")
    } else {
        format!("HPUB {subject} {} {bytes}\r\n{headers}{payload}\r\n", headers.len())
    }
}

#[derive(Clone, Debug)]
enum Step {
    Publish { subject: usize, headers: &'static str, bytes: usize, times: usize },
    Other(&'static str),
    Reader { subject: usize },
    Limit { messages_per_s: u64 },
}

fn step() -> impl Strategy<Value = Step> {
    let bytes = prop_oneof![4 => 0..300_usize, 4 => Just(8), 1 => 4_000..4_200_usize];
    let headers = prop_oneof![Just(""), prop::sample::select(&HEADERS[..])];
    let publish = (0..SUBJECTS.len(), headers, bytes, 1..9_usize)
        .prop_map(|(subject, headers, bytes, times)| Step::Publish { subject, headers, bytes, times });
    let others = [
        "PING\r\n",
        "SUB a 1\r\n",
        "PUB a r 2\r\nhi\r\n",
        "PUB a  2\r\nhi\r\n",
        "pub a 2\nhi\r\n",
        "PUB a 2 \r\nhi\r\n",
        "HPUB a 12 14\r\nNATS/1.0\r\n\r\nhi\r\n",
        "HPUB a 0 2\r\nhi\r\n",
    ];
    let limit = prop_oneof![Just(5), Just(1_000_000)].prop_map(|messages_per_s| Step::Limit { messages_per_s });
    let reader = (0..2_usize).prop_map(|subject| Step::Reader { subject });
    prop_oneof![12 => publish, 4 => prop::sample::select(others.to_vec()).prop_map(Step::Other), 3 => reader, 1 => limit]
}

/// Returns the messages of a reader and the publisher, and the counters. The publisher's bytes arrive in pieces of
/// `cut`.
fn carry_out(steps: &[Step], options: &str, cut: usize) -> (String, String, Vec<u64>) {
    let mut node = Node::new(1);
    let mut alice = Nats::open(&node, "tenantA", "alice", false);
    alice.say(&mut node, &format!("CONNECT {options}\r\n"));
    let mut bob = Nats::quiet(&mut node, "tenantA", "bob");
    let mut stream = String::new();
    let mut read = String::new();
    let mut told = String::new();
    for step in steps.iter().chain([&Step::Reader { subject: 0 }]) {
        match step {
            Step::Publish { subject, headers, bytes, times } => {
                for number in 0..*times {
                    let payload = char::from(b'0' + u8::try_from(number).unwrap()).to_string().repeat(*bytes);
                    stream.push_str(&operation(SUBJECTS[*subject], headers, &payload));
                }
            }
            Step::Other(text) => stream.push_str(text),
            Step::Reader { .. } | Step::Limit { .. } => {
                let text = std::mem::take(&mut stream);
                for piece in text.as_bytes().chunks(cut) {
                    told.push_str(&alice.say(&mut node, std::str::from_utf8(piece).unwrap()));
                    read.push_str(&bob.say(&mut node, ""));
                }
            }
        }
        match step {
            Step::Reader { subject } => {
                read.push_str(&bob.say(&mut node, &format!("SUB {} {}\r\n", SUBJECTS[*subject], subject + 1)));
            }
            Step::Limit { messages_per_s } => node.limit_messages("tenantA", *messages_per_s),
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
        options in prop::sample::select(&OPTIONS[..]),
        cut in prop_oneof![1..60_usize, Just(usize::MAX)],
    ) {
        prop_assert_eq!(carry_out(&steps, options, cut), without_prepared(|| carry_out(&steps, options, cut)));
    }
}

#[test]
fn every_publish_of_a_verbose_client_is_answered() {
    let mut node = Node::new(1);
    let mut bob = Nats::quiet(&mut node, "tenantA", "bob");
    bob.say(&mut node, "SUB a 1\r\n");
    for (options, answer, prepared) in [(OPTIONS[0], "", 9), (OPTIONS[1], "+OK\r\n", 0)] {
        let mut alice = Nats::open(&node, "tenantA", "alice", false);
        alice.say(&mut node, &format!("CONNECT {options}\r\n"));
        let before = sent_prepared();
        assert_eq!(alice.say(&mut node, &"PUB a 1\r\nx\r\n".repeat(9)), answer.repeat(9));
        assert_eq!(sent_prepared() - before, prepared);
    }
}

#[test]
fn publishes_with_headers_and_those_of_pedantic_clients_take_the_fast_path() {
    let mut node = Node::new(1);
    let mut bob = Nats::quiet(&mut node, "tenantA", "bob");
    bob.say(&mut node, "SUB a 1\r\n");
    let mut alice = Nats::connected(&mut node, "tenantA", "alice", OPTIONS[2]);
    for headers in ["", HEADERS[0], HEADERS[1], HEADERS[2]] {
        let publish = operation("a", headers, "x");
        alice.say(&mut node, &publish);
        let before = sent_prepared();
        alice.say(&mut node, &publish.repeat(9));
        assert_eq!(sent_prepared() - before, 9, "{headers}");
    }
}

#[test]
fn invalid_subjects_of_pedantic_clients_are_refused_each_time() {
    let mut node = Node::new(1);
    let mut bob = Nats::quiet(&mut node, "tenantA", "bob");
    bob.say(&mut node, "SUB a 1\r\n");
    let mut alice = Nats::connected(&mut node, "tenantA", "alice", OPTIONS[2]);
    alice.say(&mut node, "PUB a 1\r\nx\r\n");
    let run = "PUB a 1\r\nx\r\n".repeat(3) + &"PUB a.* 1\r\ny\r\n".repeat(3);
    let refused = alice.say(&mut node, &run);
    assert_eq!(refused.matches("Invalid Publish Subject").count(), 3, "{refused}");
    assert_eq!(bob.say(&mut node, ""), "MSG a 1 1\r\nx\r\n".repeat(4));
}
