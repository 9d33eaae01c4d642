//! Bodies of the responses to requests about consumers.
//!
//! Each body is converted to a [`Value`] before it is sent, so its keys are serialised in alphabetical order.

use std::num::NonZero;

use serde::Serialize;
use serde_json::{Value, json};

use crate::config::{ConsumerConfig, list_ignored};

/// Configuration and state of a consumer.
#[derive(Debug, Serialize)]
pub(super) struct ConsumerInfo<'k> {
    pub(super) stream_name: &'k str,
    pub(super) name: &'k str,
    pub(super) created: String,
    pub(super) config: &'k ConsumerConfig,
    /// Names of the settings that have no effect. Clients find them in the metadata of `config`.
    #[serde(skip)]
    pub(super) ignored: Vec<&'static str>,
    pub(super) delivered: SequencePair,
    pub(super) ack_floor: SequencePair,
    pub(super) num_ack_pending: u64,
    pub(super) num_redelivered: u64,
    pub(super) num_waiting: usize,
    pub(super) num_pending: u64,
    /// Time of the response.
    pub(super) ts: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) num_dead: Option<NonZero<usize>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) glocal_forward: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) priority_groups: Option<Value>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) paused: bool,
    /// Remaining duration of the pause, in nanoseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) pause_remaining: Option<NonZero<u64>>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) push_bound: bool,
    /// Position and open messages, if the request asks for them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) glocal_place: Option<Value>,
    /// Next sequence of the consumer, in the response to a reset.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) reset_seq: Option<u64>,
}

/// Position of a consumer, as a delivery number and a stream sequence.
#[derive(Debug, Default, Serialize)]
pub(super) struct SequencePair {
    pub(super) consumer_seq: u64,
    pub(super) stream_seq: u64,
}

/// Response to a pause. The advisory has the same keys, except `pause_remaining`.
#[derive(Debug, Serialize)]
pub(super) struct Paused {
    pub(super) paused: bool,
    pub(super) pause_until: String,
    /// Remaining duration of the pause, in nanoseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) pause_remaining: Option<NonZero<u64>>,
}

/// Response to a deletion.
#[derive(Debug, Serialize)]
pub(super) struct Deleted {
    pub(super) success: bool,
}

impl ConsumerInfo<'_> {
    /// Returns the body, with the ignored settings in the metadata.
    pub(super) fn to_json(&self) -> Value {
        list_ignored(json!(self), &self.ignored)
    }
}
