//! Responses of the JetStream API that describe streams and consumers. Each keeps its JSON, so that the keys of later
//! releases are not lost.

use std::time::{Duration, SystemTime};

use serde::Deserialize;
use serde_json::Value;

use super::json::{duration, list, timestamp};
use super::{ConsumerConfig, CopyInfo, StreamConfig};
use crate::error::StreamError;

/// Settings and state of a stream.
#[derive(Clone, Debug, Deserialize)]
#[non_exhaustive]
pub struct StreamInfo {
    /// Settings, with the defaults filled in.
    pub config: StreamConfig,
    /// Contents.
    #[serde(default)]
    pub state: StreamState,
    /// Creation time.
    #[serde(deserialize_with = "timestamp::required")]
    pub created: SystemTime,
    /// State of each source.
    #[serde(default, deserialize_with = "list")]
    pub sources: Vec<CopyInfo>,
    /// State of the mirror, if the stream is one.
    pub mirror: Option<CopyInfo>,
    #[serde(skip)]
    json: Value,
}

/// Contents of a stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct StreamState {
    /// Number of messages.
    pub messages: u64,
    /// Size of these messages.
    pub bytes: u64,
    /// Sequence of the oldest message.
    pub first_seq: u64,
    /// Time of the oldest message.
    #[serde(with = "timestamp")]
    pub first_ts: Option<SystemTime>,
    /// Sequence of the latest message, even if it is deleted; 0 before the first one.
    pub last_seq: u64,
    /// Time of the latest message.
    #[serde(with = "timestamp")]
    pub last_ts: Option<SystemTime>,
    /// Number of consumers.
    pub consumer_count: u64,
}

/// Settings and state of a consumer.
#[derive(Clone, Debug, Deserialize)]
#[non_exhaustive]
pub struct ConsumerInfo {
    /// Name of the stream.
    pub stream_name: String,
    /// Name of the consumer.
    pub name: String,
    /// Settings, with the defaults filled in.
    pub config: ConsumerConfig,
    /// Creation time.
    #[serde(deserialize_with = "timestamp::required")]
    pub created: SystemTime,
    /// Latest delivery.
    pub delivered: SequencePair,
    /// Delivery up to which all messages are acknowledged.
    pub ack_floor: SequencePair,
    /// Number of messages that were never delivered.
    pub num_pending: u64,
    /// Number of messages that are delivered and not acknowledged.
    pub num_ack_pending: u64,
    /// Number of unacknowledged messages that were delivered more than once.
    pub num_redelivered: u64,
    /// Number of waiting pulls.
    pub num_waiting: u64,
    /// Number of dead letters that are still in the stream.
    #[serde(default)]
    pub num_dead: u64,
    /// Remaining time of a pause. It is `None` if the consumer is not paused.
    #[serde(default, with = "duration")]
    pub pause_remaining: Option<Duration>,
    /// Sequence at which the consumer continues. Only [`crate::Streams::seek_consumer`] sets this field.
    pub reset_seq: Option<u64>,
    /// Time of this response, by the store's clock.
    #[serde(default, with = "timestamp")]
    pub ts: Option<SystemTime>,
    #[serde(skip)]
    json: Value,
}

/// Position of a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct SequencePair {
    /// Number of the delivery. Redeliveries count too.
    pub consumer_seq: u64,
    /// Sequence of the message in the stream.
    pub stream_seq: u64,
}

/// Result of a purge.
#[derive(Clone, Debug, Deserialize)]
#[non_exhaustive]
pub struct Purged {
    /// Number of deleted messages.
    pub purged: u64,
    #[serde(skip)]
    json: Value,
}

/// Result of pausing or resuming a consumer.
#[derive(Clone, Debug, Deserialize)]
#[non_exhaustive]
pub struct Paused {
    /// Remaining time of the pause. It is `None` if the consumer is not paused.
    #[serde(default, with = "duration")]
    pub pause_remaining: Option<Duration>,
    #[serde(skip)]
    json: Value,
}

impl StreamInfo {
    /// Returns the states of the mirror and of all sources.
    pub fn copies(&self) -> impl Iterator<Item = &CopyInfo> {
        self.mirror.iter().chain(&self.sources)
    }
}

/// Implements parsing and access to the original JSON for response types with a field `json`.
macro_rules! responses {
    ($($response:ident),*) => {$(
        impl $response {
            pub(super) fn read(json: Value) -> Result<Self, StreamError> {
                let mut response = Self::deserialize(&json).map_err(|_| StreamError::Malformed)?;
                response.json = json;
                Ok(response)
            }

            /// Returns the JSON response that a method of [`crate::Streams`] received, including the keys that have no
            /// field.
            #[must_use]
            pub const fn json(&self) -> &Value {
                &self.json
            }
        }
    )*};
}

responses!(StreamInfo, ConsumerInfo, Purged, Paused);

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{AckPolicy, Retention};

    #[test]
    fn settings_and_values_of_a_later_release_survive_an_update() {
        let config =
            json!({ "name": "S", "retention": "later", "discard": "new", "max_msgs": -1, "later": { "a": [1] } });
        let answer = json!({ "config": config, "created": "2030-01-31T08:00:00Z", "later": 7 });
        let info = StreamInfo::read(answer.clone()).unwrap();
        assert_eq!(*info.json(), answer);
        assert_eq!((&info.config.retention, info.config.max_msgs), (&Retention::Other("later".to_owned()), None));
        let update = info.config.max_age(Duration::from_secs(1)).max_bytes(0).setting("discard", "old");
        let expected = json!({
            "name": "S", "retention": "later", "discard": "old", "max_age": 1_000_000_000, "later": { "a": [1] },
        });
        assert_eq!(json!(update), expected);
    }

    #[test]
    fn times_out_of_range_are_moved_into_it() {
        let far = SystemTime::UNIX_EPOCH + Duration::from_secs(1 << 40);
        let config = json!(ConsumerConfig::durable("C").start_at_time(far).ack_wait(Duration::MAX));
        assert_eq!(config["opt_start_time"], "2262-04-11T23:47:16.854775807Z");
        assert_eq!(config["ack_wait"], i64::MAX);
        let odd = json!({ "ack_policy": "none", "opt_start_time": "soon", "max_deliver": -1 });
        assert_eq!(ConsumerConfig::deserialize(odd).unwrap(), ConsumerConfig::default().ack_policy(AckPolicy::None));
    }
}
