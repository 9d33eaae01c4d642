//! Fills a stream from another source than a server, with the same sequences and times: `glocal import` reads them from files.

use std::time::Duration;

use glocal_client::{Client, StreamError, Streams};
pub use glocal_stream::protocol::Message;
use serde::Deserialize as _;
use serde_json::{Value, json};

use crate::MigrateError;
use crate::info::Stream;
use crate::target::{Target, failure};

/// A stream that clients do not see until it is opened.
#[derive(Debug)]
pub struct Import {
    target: Target,
    stream: Stream,
    last_seq: u64,
}

impl Import {
    /// Creates the closed stream, or continues an earlier attempt. `info` has its `config`, `created` and `state`, as JetStream reports them.
    /// Returns `None` if an earlier attempt has opened it.
    ///
    /// # Errors
    /// [`MigrateError`].
    pub async fn begin(
        client: &Client,
        streams: Streams,
        timeout: Duration,
        info: &Value,
    ) -> Result<Option<Self>, MigrateError> {
        let stream =
            Stream::deserialize(info).map_err(|_| failure("the description of the stream", StreamError::Malformed))?;
        let target = Target::new(client, streams, timeout);
        let copied = target.begin(&stream).await?;
        Ok(copied.migration.opened_at.is_none().then_some(Self { target, stream, last_seq: copied.state.last_seq }))
    }

    /// Returns the sequence of the last message that is stored.
    #[must_use]
    pub const fn last_seq(&self) -> u64 {
        self.last_seq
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

    /// Creates a consumer whose first message is the next one from `start_seq` on.
    ///
    /// # Errors
    /// [`MigrateError`].
    pub async fn add_consumer(&self, config: &Value, start_seq: u64) -> Result<(), MigrateError> {
        let name = self.stream.name();
        let body = json!({ "consumer": config, "start_seq": start_seq });
        self.target
            .ask::<Value>(&format!("a consumer of stream {name}"), &format!("MIGRATE.CONSUMER.{name}"), body)
            .await
            .map(drop)
    }

    /// Gives the stream to its clients.
    ///
    /// # Errors
    /// [`MigrateError`].
    pub async fn open(self) -> Result<(), MigrateError> {
        self.target.open(&self.stream).await.map(drop)
    }
}
