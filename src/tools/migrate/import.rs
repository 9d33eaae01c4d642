//! Fills a stream from another source than a server, with the same sequences and times: `glocal import` reads them from
//! files.

use std::time::Duration;

use glocal_client::{Client, StreamError, Streams};
use glocal_core::mqtt::RETAINED_STREAM;
pub use glocal_stream::protocol::Message;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::MigrateError;
use crate::info::{Stream, StreamState};
use crate::target::{Target, failure};

/// A stream that clients do not see until it is opened. That of the retained values is open all the time.
#[derive(Debug)]
pub struct Import {
    target: Target,
    stream: Stream,
    last_seq: u64,
    is_exact: bool,
}

/// Answer to `BEGIN`.
#[derive(Deserialize)]
struct BeginResponse {
    state: StreamState,
    #[serde(default)]
    migration: Marks,
}

#[derive(Default, Deserialize)]
struct Marks {
    opened_at: Option<u64>,
    import: Option<Value>,
}

impl Import {
    /// Creates the closed stream, or continues an earlier attempt. Returns `None` if an earlier attempt has opened it.
    ///
    /// `info` has its `config`, `created` and `state`, as JetStream reports them. Up to `foreign_seq`, its messages
    /// have come from a nats-server.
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
        Ok(migration.opened_at.is_none().then_some(Self {
            target,
            stream,
            last_seq,
            is_exact: migration.import.is_some(),
        }))
    }

    /// Returns the sequence of the last message that is stored.
    #[must_use]
    pub const fn last_seq(&self) -> u64 {
        self.last_seq
    }

    /// Returns true if the store keeps senders and the exact places of consumers. One before 0.9.0 does not.
    #[must_use]
    pub const fn is_exact(&self) -> bool {
        self.is_exact
    }

    /// Stores messages with growing sequences above that one.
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
        self.ask_about(name, "CONSUMER", json!({ "consumer": config, "start_seq": start_seq, "position": position }))
            .await
    }

    /// Opens messages at a consumer that has got a position.
    ///
    /// # Errors
    /// [`MigrateError`].
    pub async fn add_unfinished(&self, consumer: &str, unfinished: &[Value]) -> Result<(), MigrateError> {
        self.ask_about(consumer, "UNFINISHED", json!({ "name": consumer, "unfinished": unfinished })).await
    }

    async fn ask_about(&self, consumer: &str, action: &str, body: Value) -> Result<(), MigrateError> {
        let request = format!("MIGRATE.{action}.{}", self.stream.name());
        self.target.ask::<Value>(&format!("consumer {consumer}"), &request, body).await.map(drop)
    }

    /// Gives the stream to its clients.
    ///
    /// # Errors
    /// [`MigrateError`].
    pub async fn open(self) -> Result<(), MigrateError> {
        self.target.open(&self.stream).await.map(drop)
    }
}
