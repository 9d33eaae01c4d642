//! Typed requests that create, change, describe and delete streams and consumers.

use std::time::SystemTime;

use glocal_core::jetstream::{ApiError, ErrorKind, is_valid_name};
use glocal_core::limits::STREAM_NAME_BYTES_MAX;
use serde::Serialize;
use serde_json::{Value, json};

use super::json::timestamp;
use super::{ConsumerConfig, ConsumerInfo, Paused, Purged, StreamConfig, StreamInfo, Streams};
use crate::error::StreamError;

/// Messages that [`Streams::purge_stream`] deletes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Purge {
    filter: Option<String>,
    seq: Option<u64>,
    keep: Option<u64>,
}

impl Purge {
    /// Selects all messages. The other methods narrow the selection.
    #[must_use]
    pub const fn all() -> Self {
        Self { filter: None, seq: None, keep: None }
    }

    /// Selects only the messages whose subjects match a filter.
    #[must_use]
    pub fn filter(self, filter: impl Into<String>) -> Self {
        Self { filter: Some(filter.into()), ..self }
    }

    /// Selects only the messages before a sequence. The store refuses a purge that also uses [`Self::keep`].
    #[must_use]
    pub fn before(self, seq: u64) -> Self {
        // The home treats 0 as no limit, and would delete everything.
        Self { seq: Some(seq.max(1)), ..self }
    }

    /// Keeps this number of the newest selected messages.
    #[must_use]
    pub fn keep(self, count: u64) -> Self {
        Self { keep: Some(count), ..self }
    }
}

/// Streams.
impl Streams {
    /// Creates a stream. Changes nothing if it exists with exactly these settings.
    ///
    /// # Errors
    /// [`ErrorKind::StreamExists`] if it exists with other settings, or [`ErrorKind::InvalidStreamConfig`].
    pub async fn create_stream(&self, config: &StreamConfig) -> Result<StreamInfo, StreamError> {
        StreamInfo::read(self.api_for_names("STREAM.CREATE", &[&config.name], json!(config)).await?)
    }

    /// Replaces all settings of a stream. Lowering a limit deletes the excess messages at once. If several applications
    /// change the same stream, use [`Self::merge`].
    ///
    /// # Errors
    /// [`ErrorKind::StreamNotFound`] or [`ErrorKind::InvalidStreamConfig`]. The latter also occurs if the update
    /// changes an immutable setting.
    pub async fn update_stream(&self, config: &StreamConfig) -> Result<StreamInfo, StreamError> {
        StreamInfo::read(self.api_for_names("STREAM.UPDATE", &[&config.name], json!(config)).await?)
    }

    /// Returns the settings and the state of a stream.
    ///
    /// # Errors
    /// [`ErrorKind::StreamNotFound`].
    pub async fn stream_info(&self, stream: &str) -> Result<StreamInfo, StreamError> {
        StreamInfo::read(self.api_for_names("STREAM.INFO", &[stream], Value::Null).await?)
    }

    /// Returns all streams of the tenant, in the order of their names.
    ///
    /// # Errors
    /// [`StreamError`].
    pub async fn list_streams(&self) -> Result<Vec<StreamInfo>, StreamError> {
        self.list("STREAM.LIST", "streams").await?.into_iter().map(StreamInfo::read).collect()
    }

    /// Returns the names of up to 64 *closed* streams. A migration has created these streams, but has not yet opened
    /// them to clients. [`Self::list_streams`] omits them.
    ///
    /// # Errors
    /// [`StreamError`].
    pub async fn closed_streams(&self) -> Result<Vec<String>, StreamError> {
        // Every page lists the closed streams, so request an empty page beyond the end.
        let page = self.api("STREAM.LIST", json!({ "offset": u32::MAX })).await?;
        let names = page.get("missing").and_then(Value::as_array).into_iter().flatten();
        Ok(names.filter_map(Value::as_str).map(str::to_owned).collect())
    }

    /// Returns the name of the stream that stores a subject. For a filter, returns the first stream that stores any
    /// matching subject.
    ///
    /// # Errors
    /// [`StreamError`].
    pub async fn stream_of(&self, subject: &str) -> Result<Option<String>, StreamError> {
        let names = self.api("STREAM.NAMES", json!({ "subject": subject })).await?;
        Ok(names.pointer("/streams/0").and_then(Value::as_str).map(str::to_owned))
    }

    /// Deletes messages of a stream. Its consumers stay.
    ///
    /// # Errors
    /// [`ErrorKind::StreamNotFound`], [`ErrorKind::CannotPurge`], or [`ErrorKind::BadRequest`] for an empty filter.
    pub async fn purge_stream(&self, stream: &str, purge: &Purge) -> Result<Purged, StreamError> {
        // The home treats an empty filter as no filter, and would delete everything.
        if purge.filter.as_ref().is_some_and(String::is_empty) {
            return Err(bad_request("the filter of a purge is empty"));
        }
        Purged::read(self.api_for_names("STREAM.PURGE", &[stream], json!(purge)).await?)
    }

    /// Deletes one message.
    ///
    /// # Errors
    /// [`ErrorKind::StreamNotFound`], [`ErrorKind::SequenceNotFound`] or [`ErrorKind::CannotDelete`].
    pub async fn delete_message(&self, stream: &str, seq: u64) -> Result<(), StreamError> {
        self.api_for_names("STREAM.MSG.DELETE", &[stream], json!({ "seq": seq })).await.map(drop)
    }

    /// Deletes a stream with its messages and consumers.
    ///
    /// # Errors
    /// [`ErrorKind::StreamNotFound`].
    pub async fn delete_stream(&self, stream: &str) -> Result<(), StreamError> {
        self.api_for_names("STREAM.DELETE", &[stream], Value::Null).await.map(drop)
    }

    /// Moves the dead letters in this stream back to the streams that they came from. Returns their number.
    ///
    /// # Errors
    /// [`ErrorKind::StreamNotFound`], or the refusal of a stream to which the messages are moved.
    pub async fn redrive_stream(&self, stream: &str) -> Result<u64, StreamError> {
        redriven_count(&self.api_for_names("STREAM.REDRIVE", &[stream], Value::Null).await?)
    }
}

/// Consumers.
impl Streams {
    /// Creates a consumer. Changes nothing if it exists with exactly these settings.
    ///
    /// # Errors
    /// [`ErrorKind::StreamNotFound`], or [`ErrorKind::ConsumerExists`] if the consumer exists with other settings. An
    /// invalid setting causes the error kind for that setting.
    pub async fn create_consumer(&self, stream: &str, config: &ConsumerConfig) -> Result<ConsumerInfo, StreamError> {
        self.put_consumer("create", stream, config).await
    }

    /// Replaces all settings of a consumer. The consumer keeps its position.
    ///
    /// # Errors
    /// [`ErrorKind::ConsumerMissing`] or [`ErrorKind::InvalidConsumerConfig`]. The latter also occurs if the update
    /// changes an immutable setting.
    pub async fn update_consumer(&self, stream: &str, config: &ConsumerConfig) -> Result<ConsumerInfo, StreamError> {
        self.put_consumer("update", stream, config).await
    }

    /// Returns the settings and the state of a consumer.
    ///
    /// # Errors
    /// [`ErrorKind::StreamNotFound`] or [`ErrorKind::ConsumerNotFound`].
    pub async fn consumer_info(&self, stream: &str, consumer: &str) -> Result<ConsumerInfo, StreamError> {
        ConsumerInfo::read(self.api_for_names("CONSUMER.INFO", &[stream, consumer], Value::Null).await?)
    }

    /// Returns all consumers of a stream, in the order of their names.
    ///
    /// # Errors
    /// [`ErrorKind::StreamNotFound`].
    pub async fn list_consumers(&self, stream: &str) -> Result<Vec<ConsumerInfo>, StreamError> {
        let request = request_subject("CONSUMER.LIST", &[stream])?;
        self.list(&request, "consumers").await?.into_iter().map(ConsumerInfo::read).collect()
    }

    /// Moves a consumer to a sequence, or with `None` to its first unacknowledged message. Cancels the leases of all
    /// its outstanding deliveries.
    ///
    /// # Errors
    /// As [`Self::consumer_info`], or [`ErrorKind::BadReset`].
    pub async fn seek_consumer(
        &self,
        stream: &str,
        consumer: &str,
        seq: Option<u64>,
    ) -> Result<ConsumerInfo, StreamError> {
        let body = json!({ "seq": seq, "glocal_any_policy": true });
        ConsumerInfo::read(self.api_for_names("CONSUMER.RESET", &[stream, consumer], body).await?)
    }

    /// Pauses a consumer's deliveries until a time. `None` resumes the deliveries.
    ///
    /// # Errors
    /// As [`Self::consumer_info`].
    pub async fn pause_consumer(
        &self,
        stream: &str,
        consumer: &str,
        until: Option<SystemTime>,
    ) -> Result<Paused, StreamError> {
        let until = until.map(timestamp::format).transpose().map_err(|error| bad_request(error.to_string()))?;
        Paused::read(self.api_for_names("CONSUMER.PAUSE", &[stream, consumer], json!({ "pause_until": until })).await?)
    }

    /// Redelivers the dead letters that a consumer has left in its stream. Returns their number.
    ///
    /// # Errors
    /// As [`Self::consumer_info`].
    pub async fn redrive_consumer(&self, stream: &str, consumer: &str) -> Result<u64, StreamError> {
        redriven_count(&self.api_for_names("CONSUMER.REDRIVE", &[stream, consumer], Value::Null).await?)
    }

    /// Deletes a consumer.
    ///
    /// # Errors
    /// As [`Self::consumer_info`].
    pub async fn delete_consumer(&self, stream: &str, consumer: &str) -> Result<(), StreamError> {
        self.api_for_names("CONSUMER.DELETE", &[stream, consumer], Value::Null).await.map(drop)
    }

    async fn put_consumer(
        &self,
        action: &str,
        stream: &str,
        config: &ConsumerConfig,
    ) -> Result<ConsumerInfo, StreamError> {
        let name = if config.name.is_empty() { &config.durable_name } else { &config.name };
        let body = json!({ "stream_name": stream, "config": config, "action": action });
        ConsumerInfo::read(self.api_for_names("CONSUMER.CREATE", &[stream, name], body).await?)
    }

    /// Sends an API request whose subject ends with the names of a stream and possibly a consumer.
    async fn api_for_names(&self, action: &str, names: &[&str], body: Value) -> Result<Value, StreamError> {
        self.api(&request_subject(action, names)?, body).await
    }
}

/// Returns the subject of a request after `$JS.API.`. The names are validated, because a dot in one could turn the
/// subject into that of a different request.
fn request_subject(action: &str, names: &[&str]) -> Result<String, StreamError> {
    match names.iter().find(|name| !is_valid_name(name)) {
        None => Ok(format!("{action}.{}", names.join("."))),
        Some(name) => Err(bad_request(format!(
            "'{}' is no name of a stream or consumer: one word of at most {STREAM_NAME_BYTES_MAX} bytes without '.', '*', \
             '>' and slashes",
            name.escape_debug()
        ))),
    }
}

fn redriven_count(response: &Value) -> Result<u64, StreamError> {
    response.get("redriven").and_then(Value::as_u64).ok_or(StreamError::Malformed)
}

/// Returns the error for an invalid request that the client refuses to send.
pub(super) fn bad_request(reason: impl Into<String>) -> StreamError {
    StreamError::refused(ApiError::new(ErrorKind::BadRequest, reason))
}
