//! Fills a stream from a source other than a server, and preserves the sequences and times. `glocal import` uses this
//! module for the messages in its files.

use std::time::Duration;

use glocal_client::{Client, StreamError, Streams};
use glocal_core::mqtt::RETAINED_STREAM;
pub use glocal_stream::protocol::Message;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::MigrateError;
use crate::info::{Stream, StreamState};
use crate::target::{Target, failure};

/// A stream that is being imported. Clients do not see it until it is opened. The stream of retained messages is an
/// exception, and is always open.
#[derive(Debug)]
pub struct Import {
    target: Target,
    stream: Stream,
    last_seq: u64,
}

/// Response to `BEGIN`.
#[derive(Deserialize)]
struct BeginResponse {
    state: StreamState,
    #[serde(default)]
    migration: Marks,
}

/// State of the migration, which the store keeps with the stream.
#[derive(Default, Deserialize)]
struct Marks {
    opened_at: Option<u64>,
}

impl Import {
    /// Creates the closed stream, or continues an earlier attempt. Returns `None` if an earlier attempt has opened it.
    ///
    /// `info` has the stream's `config`, `created` and `state`, as JetStream reports them. The messages up to
    /// `foreign_seq` originate from a nats-server.
    ///
    /// # Errors
    /// [`MigrateError`].
    pub async fn begin(
        client: &Client,
        streams: Streams,
        timeout: Duration,
        info: &Value,
        foreign_seq: u64,
    ) -> Result<Option<Self>, MigrateError> {
        let stream =
            Stream::deserialize(info).map_err(|_| failure("the description of the stream", StreamError::Malformed))?;
        let target = Target::new(client, streams, timeout);
        let body =
            json!({ "origin": stream.created, "config": stream.config, "import": { "foreign_seq": foreign_seq } });
        let BeginResponse { state, migration } = target.migrate("BEGIN", &stream, body).await?;
        // Retained values get new sequences, so all of them are sent again.
        let last_seq = if stream.name() == RETAINED_STREAM { 0 } else { state.last_seq };
        if migration.opened_at.is_some() {
            return Ok(None);
        }
        Ok(Some(Self { target, stream, last_seq }))
    }

    /// Returns the sequence of the last message that is stored.
    #[must_use]
    pub const fn last_seq(&self) -> u64 {
        self.last_seq
    }

    /// Stores messages. Their sequences must be increasing, and above [`Self::last_seq`].
    ///
    /// # Errors
    /// [`MigrateError`].
    pub async fn store(&mut self, messages: Vec<Message>) -> Result<(), MigrateError> {
        let last_seq = messages.last().map_or(self.last_seq, |message| message.seq);
        let mut sender = self.target.sender(self.stream.name(), self.last_seq);
        sender.store(messages).await?;
        sender.flush().await?;
        self.last_seq = last_seq;
        Ok(())
    }

    /// Creates a consumer at the `position` that its store has reported. Without one, it begins at `start_seq`.
    ///
    /// # Errors
    /// [`MigrateError`].
    pub async fn add_consumer(
        &self,
        config: &Value,
        start_seq: u64,
        position: Option<&Value>,
    ) -> Result<(), MigrateError> {
        let name = config.get("durable_name").and_then(Value::as_str).unwrap_or_default();
        self.request_for_consumer(
            name,
            "CONSUMER",
            json!({ "consumer": config, "start_seq": start_seq, "position": position }),
        )
        .await
    }

    /// Restores unfinished messages of a consumer that was created with a position.
    ///
    /// # Errors
    /// [`MigrateError`].
    pub async fn add_unfinished(&self, consumer: &str, unfinished: &[Value]) -> Result<(), MigrateError> {
        self.request_for_consumer(consumer, "UNFINISHED", json!({ "name": consumer, "unfinished": unfinished })).await
    }

    async fn request_for_consumer(&self, consumer: &str, action: &str, body: Value) -> Result<(), MigrateError> {
        let request = format!("MIGRATE.{action}.{}", self.stream.name());
        self.target.request::<Value>(&format!("consumer {consumer}"), &request, body).await.map(drop)
    }

    /// Opens the stream to clients.
    ///
    /// # Errors
    /// [`MigrateError`].
    pub async fn open(self) -> Result<(), MigrateError> {
        self.target.open(&self.stream).await.map(drop)
    }
}
