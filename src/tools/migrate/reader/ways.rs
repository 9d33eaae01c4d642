//! Chooses how a migration reads a stream from the NATS server without harm to it: through a temporary consumer, or by
//! JetStream's get requests.
//!
//! A consumer is fastest, but in a work queue it would take jobs, so a work queue is always read by gets. With
//! retention by interest, a consumer holds messages while it exists, so gets come first there, too.
//!
//! The answer to a get is larger than its message, and a server closes a leaf node's link on which more than its
//! `max_payload` arrives. So across such a link, gets need a bound for the size of every message. If the stream's total
//! size gives none that fits, a stream with retention by interest is read through a consumer after all.

use crate::info::Stream;
use crate::limits::{MIGRATION_ENVELOPE_BYTES, MIGRATION_GETS_MAX};

/// Size that each stored message counts at least beside its headers and payload, in bytes.
const OVERHEAD_BYTES_MIN: u64 = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadMethod {
    Consumer,
    Gets(GetKind),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct GetKind {
    /// True for `DIRECT.GET`, which sends the message as it is. `STREAM.MSG.GET` sends base64, but only the leader
    /// answers it.
    pub(super) is_direct: bool,
    /// Upper bound for the size of an answer in bytes, or 0 if none is needed.
    pub(super) answer_bytes_max: u64,
    /// True if that bound rests on a setting or on the operator's word. Older messages may break both.
    pub(super) is_promised: bool,
}

/// Returns the harmless ways to read about `count` sequences, the best one first. `promised_bytes` is the size that no
/// message exceeds according to the operator.
pub(super) fn ways(stream: &Stream, count: u64, promised_bytes: Option<u64>) -> Vec<ReadMethod> {
    let Some(link_bytes_max) = stream.link_bytes_max else {
        let consumer = (stream.is_log() && count >= MIGRATION_GETS_MAX).then_some(ReadMethod::Consumer);
        return consumer.into_iter().chain([ReadMethod::Gets(GetKind::default())]).collect();
    };
    let gets = |message_bytes: u64, is_promised: bool| {
        let plain = (false, message_bytes.div_ceil(3).saturating_mul(4));
        let direct = stream.has("allow_direct").then_some((true, message_bytes));
        let kinds = [plain].into_iter().chain(direct).map(|(is_direct, bytes)| GetKind {
            is_direct,
            answer_bytes_max: bytes.saturating_add(MIGRATION_ENVELOPE_BYTES),
            is_promised,
        });
        kinds.into_iter().find(|kind| kind.answer_bytes_max <= link_bytes_max).map(ReadMethod::Gets)
    };
    let others_bytes = stream.state.messages.saturating_sub(1).saturating_mul(OVERHEAD_BYTES_MIN);
    let promised_bytes = promised_bytes.into_iter().chain(stream.limit("max_msg_size")).min();
    let ways = [
        stream.is_log().then_some(ReadMethod::Consumer),
        gets(stream.state.bytes.saturating_sub(others_bytes), false),
        stream.is_by_interest().then_some(ReadMethod::Consumer),
        promised_bytes.and_then(|bytes| gets(bytes, true)),
    ];
    ways.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::info::tests::stream;

    const MEBIBYTE: u64 = 1024 * 1024;

    fn names(stream: &Stream, promised_bytes: Option<u64>) -> Vec<&'static str> {
        let name = |way| match way {
            ReadMethod::Consumer => "consumer",
            ReadMethod::Gets(GetKind { is_direct: true, .. }) => "direct",
            ReadMethod::Gets(GetKind { is_promised: true, .. }) => "promised",
            ReadMethod::Gets(_) => "gets",
        };
        ways(stream, stream.state.messages, promised_bytes).into_iter().map(name).collect()
    }

    #[test]
    fn only_a_long_log_of_a_near_server_gets_a_consumer() {
        let near =
            |retention: &str, messages| names(&stream(&json!({ "retention": retention }), messages, u64::MAX), None);
        assert_eq!(near("limits", 1000), ["consumer", "gets"]);
        assert_eq!([near("limits", 1), near("interest", 1000), near("workqueue", 1000)], [["gets"]; 3]);
    }

    #[test]
    fn no_answer_can_exceed_the_limit_of_a_link() {
        let far = |config: &Value, bytes, promised_bytes| {
            let mut stream = stream(config, 1, bytes);
            stream.link_bytes_max = Some(MEBIBYTE);
            names(&stream, promised_bytes)
        };
        assert_eq!(far(&json!({ "retention": "limits" }), 800_000, None), ["consumer"]);
        assert_eq!(far(&json!({ "retention": "interest" }), 800_000, None), ["consumer"]);
        assert_eq!(far(&json!({ "retention": "interest" }), 700_000, None), ["gets", "consumer"]);
        let queue = json!({ "retention": "workqueue" });
        assert!(far(&queue, 800_000, None).is_empty() && far(&queue, 9_000_000, Some(800_000)).is_empty());
        assert_eq!(far(&queue, 9_000_000, Some(700_000)), ["promised"]);
        assert_eq!(far(&json!({ "retention": "workqueue", "max_msg_size": 1000 }), 9_000_000, None), ["promised"]);
        let direct = json!({ "retention": "workqueue", "allow_direct": true, "max_msg_size": -1 });
        assert_eq!(far(&direct, 800_000, None), ["direct"]);
        assert!(far(&direct, MEBIBYTE, None).is_empty());
    }
}
