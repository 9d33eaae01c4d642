//! Creates the stream with MQTT's retained messages, one for each topic, at its first use.
//!
//! Rules apply to the topics without their prefix, see [`glocal_core::mqtt`].

use bytes::Bytes;
use glocal_core::home::subjects_collide;
use glocal_core::jetstream::ApiError;
use glocal_core::mqtt::{REPLY_PREFIX, RETAINED_PREFIX, RETAINED_STREAM};
use glocal_core::name::RawFilter;
use serde_json::json;

use super::{Answer, Keeper, Operation, StreamId};
use crate::config::StreamConfig;
use crate::rows::StreamRow;

impl Operation {
    /// Returns true if an MQTT session waits for the response. It needs a response even where NATS clients get none.
    pub(super) fn is_from_mqtt_session(&self) -> bool {
        self.reply.as_ref().is_some_and(|to| to.inbox.starts_with(REPLY_PREFIX))
    }
}

/// Refuses a client's configuration of the stream of retained messages. By adding sources, for example, an agent could
/// forge retained messages.
pub(super) fn check_configurable(name: &str) -> Result<(), ApiError> {
    if name != RETAINED_STREAM {
        return Ok(());
    }
    Err(ApiError::stream_config(format!("the broker configures '{RETAINED_STREAM}' itself: choose another name")))
}

impl Keeper {
    /// Returns the stream of retained messages, and creates it if it is missing.
    pub(super) fn ensure_retained_stream(&mut self) -> Result<StreamId, ApiError> {
        if let Ok(stream) = self.catalog.stream_id(RETAINED_STREAM) {
            return Ok(stream);
        }
        let stream = self.create_retained_stream()?;
        self.follow_retained(self.writers.has_sessions);
        Ok(stream)
    }

    /// Creates the stream of retained messages in one step.
    fn create_retained_stream(&mut self) -> Result<StreamId, ApiError> {
        let (config, filters) = retained_config()?;
        if self.catalog.stream_count() >= self.quota.streams as usize {
            return Err(ApiError::too_many_streams());
        }
        self.cache.visit(self.catalog.filters.len());
        let collides = |taken: &RawFilter| filters.iter().any(|filter| subjects_collide(filter, taken));
        if self.catalog.filters.iter().any(|stored| collides(&stored.filter)) {
            return Err(ApiError::stream_config(format!("another stream has subjects below '{RETAINED_PREFIX}'")));
        }
        self.check_config(&config, 0)?;
        self.put_new_stream(StreamRow::new(config, self.clock.ns), filters)
    }

    /// Sends a response to an operation, if it has a reply subject.
    pub(super) fn answer(&mut self, operation: &Operation, payload: Bytes) {
        if let Some(to) = operation.reply.clone() {
            self.output.answers.push(Answer::plain(to, payload));
        }
    }
}

fn retained_config() -> Result<(StreamConfig, Vec<RawFilter>), ApiError> {
    let config = json!({
        "name": RETAINED_STREAM,
        "description": "Retained messages of MQTT clients",
        "subjects": [format!("{RETAINED_PREFIX}>")],
        "max_msgs_per_subject": 1,
        "allow_msg_ttl": true,
    });
    StreamConfig::read(config.to_string().as_bytes())
}
