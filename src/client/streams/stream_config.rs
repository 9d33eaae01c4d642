//! Settings of a stream.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::Source;
use super::json::{duration, is_default, is_unset, list, positive};

/// Rule by which a stream deletes messages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Retention {
    /// Messages stay until a limit of the stream is reached.
    #[default]
    Limits,
    /// A message is deleted when every consumer that matches it has acknowledged it.
    Interest,
    /// A message is deleted when it is acknowledged.
    WorkQueue,
    /// A rule from a later release, which this library does not know.
    #[serde(untagged)]
    Other(String),
}

/// Behaviour of a stream that has reached a limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Discard {
    /// The oldest messages are deleted.
    #[default]
    Old,
    /// New messages are refused.
    New,
    /// A rule from a later release, which this library does not know.
    #[serde(untagged)]
    Other(String),
}

/// Settings of a stream, with the names of the JetStream API. A limit of `None` or zero means no limit.
///
/// Each field has a setter method with the same name. The value also preserves settings that have no field. An update
/// that starts from a [`crate::StreamInfo`] therefore changes only the settings that the caller has changed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct StreamConfig {
    /// Name, unique in the tenant.
    pub name: String,
    /// Human-readable description.
    #[serde(skip_serializing_if = "is_default")]
    pub description: String,
    /// Filters for the subjects to store. If the list is empty and the stream has no source or mirror, the stream
    /// stores the subject that equals its name.
    #[serde(deserialize_with = "list", skip_serializing_if = "is_default")]
    pub subjects: Vec<String>,
    /// Streams whose messages this one collects.
    #[serde(deserialize_with = "list", skip_serializing_if = "is_default")]
    pub sources: Vec<Source>,
    /// Stream that this stream mirrors, with the same sequences and times. A mirror has no subjects and no sources.
    #[serde(skip_serializing_if = "is_default")]
    pub mirror: Option<Source>,
    /// Rule for deleting messages.
    pub retention: Retention,
    /// Behaviour when the stream has reached a limit.
    pub discard: Discard,
    /// Maximum number of consumers.
    #[serde(deserialize_with = "positive", skip_serializing_if = "is_unset")]
    pub max_consumers: Option<u64>,
    /// Maximum number of messages.
    #[serde(deserialize_with = "positive", skip_serializing_if = "is_unset")]
    pub max_msgs: Option<u64>,
    /// Maximum size of all messages, in bytes.
    #[serde(deserialize_with = "positive", skip_serializing_if = "is_unset")]
    pub max_bytes: Option<u64>,
    /// Age at which a message is deleted.
    #[serde(with = "duration", skip_serializing_if = "is_unset")]
    pub max_age: Option<Duration>,
    /// Maximum number of messages of one subject.
    #[serde(deserialize_with = "positive", skip_serializing_if = "is_unset")]
    pub max_msgs_per_subject: Option<u64>,
    /// Maximum size of a message with its headers, in bytes.
    #[serde(deserialize_with = "positive", skip_serializing_if = "is_unset")]
    pub max_msg_size: Option<u64>,
    /// Time window in which the stream detects a duplicate `Nats-Msg-Id`. The window is at most `max_age`, and is two
    /// minutes by default.
    #[serde(with = "duration", skip_serializing_if = "is_unset")]
    pub duplicate_window: Option<Duration>,
    /// Lifetime of the marker that replaces the last message of a subject when it expires.
    #[serde(with = "duration", skip_serializing_if = "is_unset")]
    pub subject_delete_marker_ttl: Option<Duration>,
    /// True if NATS clients may read messages by direct gets.
    #[serde(skip_serializing_if = "is_default")]
    pub allow_direct: bool,
    /// True if a message with the header `Nats-Rollup` may replace earlier ones.
    #[serde(skip_serializing_if = "is_default")]
    pub allow_rollup_hdrs: bool,
    /// True if messages may have the header `Nats-TTL`.
    #[serde(skip_serializing_if = "is_default")]
    pub allow_msg_ttl: bool,
    /// True if messages may have the header `Nats-Schedule`.
    #[serde(skip_serializing_if = "is_default")]
    pub allow_msg_schedules: bool,
    /// True if the stream accepts batches from [`crate::Streams::publish_atomically`].
    #[serde(skip_serializing_if = "is_default")]
    pub allow_atomic: bool,
    /// True if each subject is a counter, and each message has the header `Nats-Incr`. An update cannot change this
    /// setting.
    #[serde(skip_serializing_if = "is_default")]
    pub allow_msg_counter: bool,
    /// True if single messages cannot be deleted.
    #[serde(skip_serializing_if = "is_default")]
    pub deny_delete: bool,
    /// True if the stream cannot be purged.
    #[serde(skip_serializing_if = "is_default")]
    pub deny_purge: bool,
    /// True if the stream permanently refuses all changes. Only an update can turn this setting on.
    #[serde(skip_serializing_if = "is_default")]
    pub sealed: bool,
    /// Application-defined key-value pairs. In a response, `glocal.ignored` lists the settings that do not apply as
    /// given.
    #[serde(skip_serializing_if = "is_default")]
    pub metadata: BTreeMap<String, String>,
    #[serde(flatten)]
    other: Map<String, Value>,
}

impl StreamConfig {
    /// Returns the settings of a stream without limits.
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), ..Self::default() }
    }

    /// Sets `subjects`.
    #[must_use]
    pub fn subjects(mut self, filters: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.subjects = filters.into_iter().map(Into::into).collect();
        self
    }

    /// Adds an origin to `sources`.
    #[must_use]
    pub fn source(mut self, source: Source) -> Self {
        self.sources.push(source);
        self
    }

    /// Sets `sources`.
    #[must_use]
    pub fn sources(mut self, sources: impl IntoIterator<Item = Source>) -> Self {
        self.sources = sources.into_iter().collect();
        self
    }

    setters! {
        mirror: Source,
        description: impl Into<String>,
        retention: Retention,
        discard: Discard,
        max_consumers: u64,
        max_msgs: u64,
        max_bytes: u64,
        max_age: Duration,
        max_msgs_per_subject: u64,
        max_msg_size: u64,
        duplicate_window: Duration,
        subject_delete_marker_ttl: Duration,
        allow_direct: bool,
        allow_rollup_hdrs: bool,
        allow_msg_ttl: bool,
        allow_msg_schedules: bool,
        allow_atomic: bool,
        allow_msg_counter: bool,
        deny_delete: bool,
        deny_purge: bool,
        sealed: bool,
    }

    /// Adds a key to `metadata`.
    #[must_use]
    pub fn metadata(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.metadata.insert(key.into(), value.into());
        self
    }

    /// Sets any setting of the JetStream API, such as `first_seq`. It takes precedence over a field of this name.
    #[must_use]
    pub fn setting(mut self, key: impl Into<String>, value: impl Into<Value>) -> Self {
        self.other.insert(key.into(), value.into());
        self
    }
}
