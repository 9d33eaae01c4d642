//! Random operations, restarts and failed commits, compared with a plain model.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::*;

#[derive(Clone, Debug)]
enum Step {
    Publish {
        subject: u8,
        id: Option<u8>,
        bytes: u8,
    },
    Pull {
        batch: u8,
    },
    Wait {
        batch: u8,
    },
    /// Answers one of the deliveries so far.
    Answer {
        delivery: prop::sample::Index,
        word: &'static str,
    },
    Delete {
        message: prop::sample::Index,
    },
    Purge {
        keep: u8,
    },
    Pass {
        millis: u16,
    },
    Restart,
    /// The next commit fails. If it is stored all the same, the home does not know it.
    Fail {
        is_stored: bool,
    },
}

fn step() -> impl Strategy<Value = Step> {
    let word = prop_oneof![4 => Just("+ACK"), 1 => Just("-NAK"), 1 => Just("+WPI"), 1 => Just("+TERM"), 1 => Just("")];
    prop_oneof![
        8 => (0..3_u8, prop::option::weighted(0.3, 0..6_u8), 0..50_u8)
            .prop_map(|(subject, id, bytes)| Step::Publish { subject, id, bytes }),
        5 => (1..5_u8).prop_map(|batch| Step::Pull { batch }),
        2 => (1..4_u8).prop_map(|batch| Step::Wait { batch }),
        8 => (any::<prop::sample::Index>(), word).prop_map(|(delivery, word)| Step::Answer { delivery, word }),
        1 => any::<prop::sample::Index>().prop_map(|message| Step::Delete { message }),
        1 => (0..4_u8).prop_map(|keep| Step::Purge { keep }),
        3 => (0..1500_u16).prop_map(|millis| Step::Pass { millis }),
        1 => Just(Step::Restart),
        2 => any::<bool>().prop_map(|is_stored| Step::Fail { is_stored }),
    ]
}

/// Everything that the clients of one work queue know.
#[derive(Default)]
struct Model {
    /// Sequence and payload of answered publishes.
    stored: BTreeMap<u64, String>,
    /// Sequences of answered acknowledgements, deletions and dead letters.
    done: BTreeSet<u64>,
    /// Deliveries in their order: sequence, count and the reply subject.
    deliveries: Vec<(u64, u32, String)>,
    /// Messages that were deleted by an operation without answer.
    unknown: BTreeSet<u64>,
}

const MAX_DELIVER: u32 = 3;

fn parse(reply: &str) -> (u64, u32) {
    let tokens: Vec<&str> = reply.split('.').collect();
    (tokens[5].parse().unwrap(), tokens[4].parse().unwrap())
}

impl Model {
    fn note(&mut self, answers: &[Answer], is_ordered: bool) {
        for message in answers.iter().filter(|answer| !answer.reply.is_empty()) {
            let (seq, count) = parse(&message.reply);
            assert!(!self.done.contains(&seq), "message {seq} is delivered again after its end");
            assert!(count <= MAX_DELIVER, "message {seq} is delivered {count} times");
            if let Some(payload) = self.stored.get(&seq) {
                assert_eq!(payload.as_bytes(), &*message.payload);
            }
            // The answer with the first delivery may have been lost.
            let is_new = count == 1;
            let last = self.deliveries.iter().map(|(other, ..)| *other).max().unwrap_or(0);
            assert!(!is_new || !is_ordered || seq > last, "new messages come in order");
            self.deliveries.push((seq, count, message.reply.clone()));
        }
    }
}

fn run(steps: Vec<Step>, per_subject: bool, is_cold: bool) {
    let mut home = Home { is_cold, ..Home::new() };
    home.create("Q", json!({ "subjects": ["q.*"], "retention": "workqueue", "first_seq": 60 }));
    let config = json!({
        "durable_name": "w", "ack_policy": "explicit", "ack_wait": 1_000_000_000_u64, "max_deliver": MAX_DELIVER,
        "max_ack_pending": 6, "max_ack_pending_per_subject": u8::from(per_subject),
    });
    home.ask("CONSUMER.CREATE.Q.w", &json!({ "config": config }));
    let mut model = Model::default();
    let mut ids: BTreeMap<u8, u64> = BTreeMap::new();
    let mut number = 0;
    for step in steps {
        let fails = home.fails.is_some();
        match step {
            Step::Publish { subject, id, bytes } => {
                number += 1;
                let payload = format!("{number}{}", "x".repeat(bytes.into()));
                let header = id.map_or(String::new(), |id| format!("NATS/1.0\r\nNats-Msg-Id: {id}\r\n\r\n"));
                let answers = home.send(&format!("q.{subject}"), &header, &payload);
                model.note(&answers, !per_subject);
                let answer = answers.iter().find(|answer| !answer.is_delivery);
                let Some(answer) = answer else { continue };
                let answer: Value = serde_json::from_slice(&answer.payload).unwrap();
                let seq = answer["seq"].as_u64().unwrap();
                if answer["duplicate"] == true {
                    assert!(id.is_some_and(|id| ids.get(&id).is_none_or(|first| *first == seq)));
                } else {
                    assert_eq!(model.stored.insert(seq, payload), None, "a sequence is used twice");
                    assert!(id.is_none_or(|id| ids.insert(id, seq).is_none()), "a repeated id was stored");
                }
            }
            Step::Pull { batch } => {
                let messages = home.pull("Q", "w", batch.into());
                model.note(&messages, !per_subject);
            }
            Step::Wait { batch } => {
                let body = json!({ "batch": batch, "expires": 700_000_000 }).to_string();
                let answers = home.send("$JS.API.CONSUMER.MSG.NEXT.Q.w", "", &body);
                model.note(&answers, !per_subject);
            }
            Step::Answer { delivery, word } => {
                if model.deliveries.is_empty() {
                    continue;
                }
                let (seq, count, reply) = delivery.get(&model.deliveries).clone();
                let is_latest = model.deliveries.iter().rfind(|(other, ..)| *other == seq).unwrap().2 == reply;
                let answers = home.send(&reply, "", word);
                let is_answered = answers
                    .iter()
                    .any(|answer| answer.reply.is_empty() && !answer.is_delivery && answer.payload.is_empty());
                model.note(&answers, !per_subject);
                assert!(!is_answered || is_latest || !per_subject, "delivery {count} of {seq} was not the latest");
                let ends = matches!(word, "+ACK" | "+TERM" | "");
                if is_answered && ends {
                    model.done.insert(seq);
                } else if fails && ends && (is_latest || !per_subject) {
                    model.unknown.insert(seq);
                }
            }
            Step::Delete { message } => {
                if model.stored.is_empty() {
                    continue;
                }
                let sequences: Vec<u64> = model.stored.keys().copied().collect();
                let seq = *message.get(&sequences);
                let answers = home.send("$JS.API.STREAM.MSG.DELETE.Q", "", &json!({ "seq": seq }).to_string());
                model.note(&answers, !per_subject);
                model.unknown.insert(seq);
            }
            Step::Purge { keep } => {
                let answers = home.send("$JS.API.STREAM.PURGE.Q", "", &json!({ "keep": keep }).to_string());
                model.note(&answers, !per_subject);
                model.unknown.extend(model.stored.keys());
            }
            Step::Pass { millis } => model.note(&home.pass(millis.into()), !per_subject),
            Step::Restart => home.restart(),
            Step::Fail { is_stored } => home.fails = Some(is_stored),
        }
    }
    home.fails = None;
    finish(&mut home, &mut model);
}

/// At the end, every answered publish is either done or is delivered.
fn finish(home: &mut Home, model: &mut Model) {
    home.ask("CONSUMER.REDRIVE.Q.w", &json!({}));
    model.deliveries.clear();
    for _ in 0..400 {
        home.pass(1000);
        let messages = home.pull("Q", "w", 100);
        if messages.is_empty() && home.ask("STREAM.INFO.Q", &json!({}))["state"]["messages"] == 0 {
            break;
        }
        model.note(&messages, false);
        messages.iter().for_each(|message| assert!(home.ack(message, "")));
        home.ask("CONSUMER.REDRIVE.Q.w", &json!({}));
    }
    for seq in model.stored.keys().filter(|seq| !model.done.contains(seq) && !model.unknown.contains(seq)) {
        assert!(model.deliveries.iter().any(|(other, ..)| other == seq), "message {seq} is lost");
    }
    home.audit();
}

proptest! {
    #[test]
    fn no_history_breaks_a_guarantee(steps in prop::collection::vec(step(), 1..80), per_subject: bool, is_cold: bool) {
        run(steps, per_subject, is_cold);
    }
}
