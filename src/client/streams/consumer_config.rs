//! Settings of a JetStream consumer, a named read position in a stream.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use glocal_core::jetstream::DEAD_LETTER_KEY;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::json::{duration, durations, is_default, is_unset, positive, timestamp};

/// Position at which a new consumer starts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum DeliverPolicy {
    /// The first message of the stream.
    #[default]
    All,
    /// The last message that matches.
    Last,
    /// The next message that is published.
    New,
    /// The message with the sequence `opt_start_seq`.
    ByStartSequence,
    /// The first message from `opt_start_time` on.
    ByStartTime,
    /// The last message of each subject. The consumer needs a filter.
    LastPerSubject,
    /// A policy from a later release, which this library does not know.
    #[serde(untagged)]
    Other(String),
}

/// Acknowledgements that a consumer expects.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum AckPolicy {
    /// Every message is acknowledged.
    #[default]
    Explicit,
    /// An acknowledgement is valid for all lower sequences, too.
    All,
    /// A message counts as acknowledged once it is sent.
    None,
    /// A policy from a later release, which this library does not know.
    #[serde(untagged)]
    Other(String),
}

/// Settings of a consumer, with the names of the JetStream API. `None` and zero mean the default.
///
/// Each field has a setter method. The value also preserves settings that have no field. An update that starts from a
/// [`crate::ConsumerInfo`] therefore changes only the settings that the caller has changed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ConsumerConfig {
    /// Name, unique in the stream.
    #[serde(skip_serializing_if = "is_default")]
    pub name: String,
    /// Equal to `name` for a durable consumer, and empty for an ephemeral consumer.
    #[serde(skip_serializing_if = "is_default")]
    pub durable_name: String,
    /// Human-readable description.
    #[serde(skip_serializing_if = "is_default")]
    pub description: String,
    /// Position at which the consumer starts.
    pub deliver_policy: DeliverPolicy,
    /// First sequence, for [`DeliverPolicy::ByStartSequence`].
    #[serde(deserialize_with = "positive", skip_serializing_if = "is_unset")]
    pub opt_start_seq: Option<u64>,
    /// First time, for [`DeliverPolicy::ByStartTime`].
    #[serde(with = "timestamp", skip_serializing_if = "is_default")]
    pub opt_start_time: Option<SystemTime>,
    /// The consumer's single filter, or empty. [`Self::filters`] reads both this field and `filter_subjects`.
    #[serde(skip_serializing_if = "is_default")]
    pub filter_subject: String,
    /// Filters, instead of `filter_subject`. Without any filter, the consumer reads the whole stream.
    #[serde(skip_serializing_if = "is_default")]
    pub filter_subjects: Vec<String>,
    /// Acknowledgements that the consumer expects.
    pub ack_policy: AckPolicy,
    /// Time that a worker has to acknowledge a delivery before the message is redelivered. The default is 30 s.
    #[serde(with = "duration", skip_serializing_if = "is_unset")]
    pub ack_wait: Option<Duration>,
    /// Acknowledgement timeouts for the first deliveries of a message, instead of `ack_wait`. The last entry also
    /// applies to all later deliveries.
    #[serde(with = "durations", skip_serializing_if = "is_default")]
    pub backoff: Vec<Duration>,
    /// Number of deliveries after which a message is a dead letter. The default is no limit.
    #[serde(deserialize_with = "positive", skip_serializing_if = "is_unset")]
    pub max_deliver: Option<u64>,
    /// Maximum number of messages that are delivered and not acknowledged. The default is 1000.
    #[serde(deserialize_with = "positive", skip_serializing_if = "is_unset")]
    pub max_ack_pending: Option<u64>,
    /// Maximum number of unacknowledged messages for each subject. With 1, each subject is processed in order. In an
    /// update, `Some(0)` also removes an ordering that is set in `metadata`, as by `glocal stream create --ordered`.
    #[serde(deserialize_with = "positive", skip_serializing_if = "Option::is_none")]
    pub max_ack_pending_per_subject: Option<u64>,
    /// Maximum number of waiting pulls.
    #[serde(deserialize_with = "positive", skip_serializing_if = "is_unset")]
    pub max_waiting: Option<u64>,
    /// True if messages are delivered without their payload.
    #[serde(skip_serializing_if = "is_default")]
    pub headers_only: bool,
    /// Time without a pull after which the consumer is deleted. The default is 5 s for an ephemeral consumer, and never
    /// for a durable one.
    #[serde(with = "duration", skip_serializing_if = "is_unset")]
    pub inactive_threshold: Option<Duration>,
    /// Application-defined key-value pairs. In a response, `glocal.ignored` lists the settings that do not apply as
    /// given.
    #[serde(skip_serializing_if = "is_default")]
    pub metadata: BTreeMap<String, String>,
    #[serde(flatten)]
    other: Map<String, Value>,
}

impl ConsumerConfig {
    /// Returns the settings of a consumer that stays until it is deleted. Each of its messages needs an
    /// acknowledgement.
    pub fn durable(name: impl Into<String>) -> Self {
        let name = name.into();
        Self { durable_name: name.clone(), ..Self::ephemeral(name) }
    }

    /// Returns the settings of a consumer that the home deletes when nobody pulls from it.
    pub fn ephemeral(name: impl Into<String>) -> Self {
        Self { name: name.into(), ..Self::default() }
    }

    /// Makes the consumer start at a sequence.
    #[must_use]
    pub fn start_at_sequence(self, seq: u64) -> Self {
        Self { deliver_policy: DeliverPolicy::ByStartSequence, opt_start_seq: Some(seq), opt_start_time: None, ..self }
    }

    /// Makes the consumer start with the first message at or after a time.
    #[must_use]
    pub fn start_at_time(self, time: SystemTime) -> Self {
        Self { deliver_policy: DeliverPolicy::ByStartTime, opt_start_seq: None, opt_start_time: Some(time), ..self }
    }

    /// Replaces all filters by one.
    #[must_use]
    pub fn filter_subject(self, filter: impl Into<String>) -> Self {
        Self { filter_subject: filter.into(), filter_subjects: Vec::new(), ..self }
    }

    /// Replaces all filters.
    #[must_use]
    pub fn filter_subjects(self, filters: impl IntoIterator<Item = impl Into<String>>) -> Self {
        let filter_subjects = filters.into_iter().map(Into::into).collect();
        Self { filter_subject: String::new(), filter_subjects, ..self }
    }

    /// Sets `backoff`.
    #[must_use]
    pub fn backoff(self, leases: impl IntoIterator<Item = Duration>) -> Self {
        Self { backoff: leases.into_iter().collect(), ..self }
    }

    setters! {
        description: impl Into<String>,
        deliver_policy: DeliverPolicy,
        ack_policy: AckPolicy,
        ack_wait: Duration,
        max_deliver: u64,
        max_ack_pending: u64,
        max_ack_pending_per_subject: u64,
        max_waiting: u64,
        headers_only: bool,
        inactive_threshold: Duration,
    }

    /// Moves dead letters to a subject, which another stream must store.
    #[must_use]
    pub fn dead_letter(self, subject: impl Into<String>) -> Self {
        self.metadata(DEAD_LETTER_KEY, subject)
    }

    /// Adds a key to `metadata`.
    #[must_use]
    pub fn metadata(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.metadata.insert(key.into(), value.into());
        self
    }

    /// Sets any setting of the JetStream API, such as `max_batch`. It takes precedence over a field of this name.
    #[must_use]
    pub fn setting(mut self, key: impl Into<String>, value: impl Into<Value>) -> Self {
        self.other.insert(key.into(), value.into());
        self
    }

    /// Returns the filters, from `filter_subjects` or `filter_subject`.
    pub fn filters(&self) -> impl Iterator<Item = &str> {
        let single = if self.filter_subject.is_empty() { None } else { Some(&self.filter_subject) };
        self.filter_subjects.iter().chain(single).map(String::as_str)
    }

    /// Returns the subject for dead letters. Without one, they stay in their stream.
    #[must_use]
    pub fn dead_letter_subject(&self) -> Option<&str> {
        self.metadata.get(DEAD_LETTER_KEY).map(String::as_str)
    }
}
