//! Chooses how a migration reads a stream from the NATS server without affecting it: through a temporary consumer, or
//! with JetStream's get requests.
//!
//! A consumer is fastest, but in a work queue it would take jobs, so a work queue is always read with gets. With
//! interest retention, a consumer retains messages while it exists, so gets are preferred there, too.
//!
//! The response to a get is larger than its message, and a server closes a leaf node's link when more than its
//! `max_payload` arrives on it. Across that link, gets therefore need a limit on the size of every message. If the
//! stream's total size implies no limit that fits, a stream with interest retention is read through a consumer after
//! all.

use crate::info::Stream;
use crate::limits::{MIGRATION_ENVELOPE_BYTES, MIGRATION_GETS_MAX};

/// Minimum overhead that the server counts for each stored message, besides its headers and payload, in bytes.
const OVERHEAD_BYTES_MIN: u64 = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadMethod {
    Consumer,
    Gets(GetKind),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct GetKind {
    /// True for `DIRECT.GET`, which returns the message unencoded. `STREAM.MSG.GET` returns base64, but is served only
    /// by the leader.
    pub(super) is_direct: bool,
    /// Maximum size of a response in bytes, or 0 if no limit is needed.
    pub(super) response_bytes_max: u64,
    /// True if that limit comes from a setting or from the operator. Older messages may exceed both.
    pub(super) is_limit_unverified: bool,
}

/// Returns the safe methods to read about `count` sequences, the best one first. `promised_bytes` is the maximum
/// message size that the operator has stated.
pub(super) fn read_methods(stream: &Stream, count: u64, promised_bytes: Option<u64>) -> Vec<ReadMethod> {
    let Some(link_bytes_max) = stream.link_bytes_max else {
        let gets = ReadMethod::Gets(GetKind::default());
        // A few messages are not worth the creation of a consumer.
        if stream.is_log() && count >= MIGRATION_GETS_MAX {
            return vec![ReadMethod::Consumer, gets];
        }
        return vec![gets];
    };
    let mut methods = Vec::new();
    if stream.is_log() {
        methods.push(ReadMethod::Consumer);
    }
    // No message can be larger than the whole stream, less the overhead of all other messages.
    let others_bytes = stream.state.messages.saturating_sub(1).saturating_mul(OVERHEAD_BYTES_MIN);
    methods.extend(
        fitting_get(stream, link_bytes_max, stream.state.bytes.saturating_sub(others_bytes)).map(ReadMethod::Gets),
    );
    if stream.has_interest_retention() {
        methods.push(ReadMethod::Consumer);
    }
    if let Some(bytes) = promised_bytes.into_iter().chain(stream.limit("max_msg_size")).min()
        && let Some(kind) = fitting_get(stream, link_bytes_max, bytes)
    {
        methods.push(ReadMethod::Gets(GetKind { is_limit_unverified: true, ..kind }));
    }
    methods
}

/// Returns the first kind of get whose response fits the link, for messages of up to `message_bytes`.
fn fitting_get(stream: &Stream, link_bytes_max: u64, message_bytes: u64) -> Option<GetKind> {
    // Base64 encodes three bytes as four characters.
    let base64_bytes = message_bytes.div_ceil(3).saturating_mul(4);
    for (is_direct, bytes) in [(false, base64_bytes), (true, message_bytes)] {
        let response_bytes_max = bytes.saturating_add(MIGRATION_ENVELOPE_BYTES);
        let is_allowed = !is_direct || stream.is_enabled("allow_direct");
        if is_allowed && response_bytes_max <= link_bytes_max {
            return Some(GetKind { is_direct, response_bytes_max, is_limit_unverified: false });
        }
    }
    None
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
            ReadMethod::Gets(GetKind { is_limit_unverified: true, .. }) => "promised",
            ReadMethod::Gets(_) => "gets",
        };
        read_methods(stream, stream.state.messages, promised_bytes).into_iter().map(name).collect()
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
