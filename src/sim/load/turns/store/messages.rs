//! Builds the JetStream requests, publishes and acknowledgements that a simulated client sends for each step of a
//! measurement's input.

use glocal_core::limits::ATOMIC_BATCH_MESSAGES_MAX;
use serde_json::{Value, json};

use super::input::{Step, Verb};

/// Maximum number of subjects, filters or sources in one configuration.
const LIST_ITEMS_MAX: usize = 127;
/// Maximum size of metadata, in bytes.
const METADATA_BYTES_MAX: usize = 20_000;
const SECOND_NS: u64 = 1_000_000_000;

/// Message for the home.
pub(super) struct Message {
    pub(super) subject: String,
    pub(super) headers: String,
    pub(super) payload: Vec<u8>,
}

/// One repetition of a step.
#[derive(Clone, Copy)]
pub(super) struct Repetition<'s> {
    pub(super) step: &'s Step,
    pub(super) at: usize,
}

impl Repetition<'_> {
    /// Returns the messages. `Ack` takes a reply subject from `delivered`.
    pub(super) fn messages(self, delivered: &mut Vec<String>) -> Vec<Message> {
        let Self { step, at } = self;
        let number = self.number();
        let count = step.option("count");
        let message = match step.verb {
            Verb::Stream => request(&format!("STREAM.CREATE.s{number}"), &self.stream_config()),
            Verb::Update => request(&format!("STREAM.UPDATE.s{number}"), &self.stream_config()),
            Verb::Copy => request(&format!("STREAM.CREATE.c{at}"), &self.replica_config()),
            Verb::Archive => request("STREAM.CREATE.a", &json!({ "name": "a", "subjects": ["$JS.EVENT.ADVISORY.>"] })),
            Verb::Consumer => request(&format!("CONSUMER.CREATE.s{number}.w{at}"), &self.consumer_request()),
            Verb::Pub => self.publish(at, ""),
            Verb::Batch => return self.batch(),
            Verb::Pull => {
                let pull = json!({ "batch": count.max(1), "expires": 30 * SECOND_NS });
                request(&format!("CONSUMER.MSG.NEXT.s0.w{number}"), &pull)
            }
            Verb::Ack => {
                let Some(subject) = delivered.pop() else { return Vec::new() };
                without_headers(subject, self.of_kind(["+ACK", "+TERM", "-NAK"]).into())
            }
            Verb::Get => {
                let gets = [json!({ "seq": 1, "batch": count.max(1) }), json!({ "multi_last": [">"] })];
                request(&format!("DIRECT.GET.s{number}"), &self.of_kind(gets))
            }
            Verb::Info => {
                let queries = [json!({}), json!({ "subjects_filter": ">" }), json!({ "deleted_details": true })];
                request(&format!("STREAM.INFO.s{number}"), &self.of_kind(queries))
            }
            Verb::List => {
                let lists = ["STREAM.LIST", "STREAM.NAMES", "CONSUMER.LIST.s0", "CONSUMER.NAMES.s0", "METRICS"];
                request(self.of_kind(lists), &json!({}))
            }
            Verb::Purge => {
                let purges = [json!({}), json!({ "filter": format!("s{number}.*") }), json!({ "keep": count })];
                request(&format!("STREAM.PURGE.s{number}"), &self.of_kind(purges))
            }
            Verb::Delete => {
                let names = [format!("STREAM.DELETE.s{number}"), format!("CONSUMER.DELETE.s0.w{number}")];
                without_headers(format!("$JS.API.{}", self.of_kind(names)), Vec::new())
            }
            Verb::Sub | Verb::Wait | Verb::Restart => return Vec::new(),
        };
        vec![message]
    }

    /// Returns the filter of a subscription.
    pub(super) fn filter(self) -> String {
        let near: String =
            (0..super::INBOX_TOKENS).map(|bit| if self.at >> bit & 1 == 0 { "a." } else { "*." }).collect();
        self.of_kind(["again.>".to_owned(), "$JS.EVENT.ADVISORY.>".to_owned(), near + "y"])
    }

    /// Returns the index of the stream or consumer that this repetition applies to.
    fn number(self) -> usize {
        if self.step.option("each") > 0 { self.at } else { 0 }
    }

    /// Returns the entry of `choices` that the step's `kind` option selects, or the first entry if `kind` is out of
    /// range.
    fn of_kind<T: Default, const N: usize>(self, choices: [T; N]) -> T {
        let requested = self.step.option("kind");
        let kind = if requested < N { requested } else { 0 };
        choices.into_iter().nth(kind).unwrap_or_default()
    }

    fn list_indexes(self) -> std::ops::Range<usize> {
        0..self.step.option("count").min(LIST_ITEMS_MAX)
    }

    /// Completes a stream's configuration with its name, the options `size` and `republish`, and the settings in
    /// `more`.
    fn complete_config(self, name: &str, mut config: Value, more: Value) -> Value {
        let republish = if self.step.option("republish") > 0 {
            Some(json!({ "src": ">", "dest": format!("again.{name}.>") }))
        } else {
            None
        };
        extend(&mut config, json!({ "name": name, "republish": republish, "metadata": self.metadata() }));
        extend(&mut config, more);
        config
    }

    fn metadata(self) -> Value {
        // Each entry takes about 12 bytes of JSON.
        let keys = 0..self.step.option("size").min(METADATA_BYTES_MAX) / 12;
        keys.map(|key| (format!("k{key}"), json!("v"))).collect()
    }

    fn stream_config(self) -> Value {
        let name = format!("s{}", self.number());
        let more = self.list_indexes().map(|other| format!("{name}x.*.{other}"));
        let subjects: Vec<_> = std::iter::once(format!("{name}.*")).chain(more).collect();
        let config = json!({
            "subjects": subjects, "allow_atomic": true, "allow_direct": true, "allow_msg_ttl": true, "allow_rollup_hdrs": true,
        });
        let kinds = [
            json!({}),
            json!({ "retention": "workqueue" }),
            json!({ "retention": "interest" }),
            json!({ "max_msgs_per_subject": 1 }),
            json!({ "max_msgs": 10, "max_age": SECOND_NS }),
        ];
        self.complete_config(&name, config, self.of_kind(kinds))
    }

    fn replica_config(self) -> Value {
        let others = self.list_indexes().map(|other| json!({ "name": format!("s{}", other + 1) }));
        let sources: Vec<_> = std::iter::once(json!({ "name": "s0" })).chain(others).collect();
        let kinds = [json!({ "sources": sources }), json!({ "mirror": { "name": "s0" } })];
        self.complete_config(&format!("c{}", self.at), json!({}), self.of_kind(kinds))
    }

    fn consumer_request(self) -> Value {
        let Self { at, .. } = self;
        let stream = format!("s{}", self.number());
        let filters: Vec<_> = self.list_indexes().map(|other| format!("{stream}.{other}")).collect();
        let mut config = json!({
            "durable_name": format!("w{at}"), "ack_policy": "explicit", "max_ack_pending": 16_384, "max_waiting": 4096,
            "metadata": self.metadata(), "filter_subjects": Some(filters).filter(|filters| !filters.is_empty()),
        });
        let kinds = [
            json!({}),
            json!({ "filter_subjects": [format!("{stream}.{at}")] }),
            json!({ "deliver_policy": "last_per_subject", "filter_subjects": [format!("{stream}.*")] }),
            json!({ "inactive_threshold": 10 * SECOND_NS }),
            json!({ "max_deliver": 1, "ack_wait": 10 * SECOND_NS }),
        ];
        extend(&mut config, self.of_kind(kinds));
        json!({ "stream_name": stream, "config": config })
    }

    /// Returns message number `at`. `more` holds additional header lines.
    fn publish(self, at: usize, more: &str) -> Message {
        let id = format!("Nats-Msg-Id: {}-{at}\r\n", self.at);
        let kinds = ["", &id, "Nats-Rollup: sub\r\n", "Nats-TTL: 1s\r\n", "Nats-Expected-Last-Subject-Sequence: 0\r\n"];
        let lines = [more, self.of_kind(kinds), &"hh: v\r\n".repeat(self.step.option("headers"))].concat();
        Message {
            subject: format!("s{}.{}", self.number(), at % self.step.option("count").max(1)),
            headers: if lines.is_empty() { lines } else { format!("NATS/1.0\r\n{lines}\r\n") },
            payload: vec![b'x'; self.step.option("size")],
        }
    }

    fn batch(self) -> Vec<Message> {
        let most = (super::STEP_BYTES_MAX / (1 + self.step.option("size"))).clamp(1, ATOMIC_BATCH_MESSAGES_MAX);
        let count = self.step.option("count").clamp(1, most);
        let message = |seq: usize| {
            let commit = if seq == count { "Nats-Batch-Commit: 1\r\n" } else { "" };
            self.publish(seq, &format!("Nats-Batch-Id: b{}\r\nNats-Batch-Sequence: {seq}\r\n{commit}", self.at))
        };
        (1..=count).map(message).collect()
    }
}

fn request(name: &str, body: &Value) -> Message {
    without_headers(format!("$JS.API.{name}"), body.to_string().into_bytes())
}

const fn without_headers(subject: String, payload: Vec<u8>) -> Message {
    Message { subject, headers: String::new(), payload }
}

/// Merges the fields of `more` into `object`, and removes all fields that are null.
fn extend(object: &mut Value, more: Value) {
    if let (Value::Object(object), Value::Object(more)) = (object, more) {
        object.extend(more);
        object.retain(|_, value| !value.is_null());
    }
}
