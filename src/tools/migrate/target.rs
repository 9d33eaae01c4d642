//! Client for the `MIGRATE.…` requests, which create, fill and open the migrated streams in Glocal.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use glocal_client::{Client, Publish, Storing, StreamError, Streams};
use glocal_core::limits::{HEADERS_BYTES_MAX, MIGRATION_BATCH_ITEMS_MAX};
use glocal_core::name::RawName;
use glocal_core::text::printable;
use glocal_stream::protocol::{Message, MigrationBatch};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::MigrateError;
use crate::info::{Consumer, Stream, StreamState};

/// Size of the messages in one request, in bytes. It is small enough not to delay the tenant's other requests.
const MIGRATION_BATCH_BYTES: usize = 256 * 1024;
/// Maximum number of requests in flight. It is enough to keep sending during a commit.
const MIGRATION_BATCHES_IN_FLIGHT_MAX: usize = 8;

/// State of a stream's copy in the tenant.
#[derive(Debug, Deserialize)]
pub(crate) struct Copied {
    pub(crate) state: StreamState,
    pub(crate) migration: Marks,
}

/// State of the migration, which the store keeps with the stream.
#[derive(Debug, Deserialize)]
pub(crate) struct Marks {
    /// Last sequence when the stream was opened to clients, or `None` while it is closed.
    pub(crate) opened_at: Option<u64>,
}

/// Response to `CHECK`: the settings that the store would refuse or change.
#[derive(Debug, Deserialize)]
pub(crate) struct Findings {
    pub(crate) refused: Vec<String>,
    pub(crate) changed: Vec<String>,
    /// Marks of the stream, if an earlier run has created it.
    pub(crate) migration: Option<Marks>,
    #[serde(default)]
    pub(crate) bytes: u64,
}

#[derive(Deserialize)]
struct ConsumerCreated {
    num_pending: u64,
}

/// The store that receives the migrated streams.
#[derive(Debug)]
pub(crate) struct Target {
    streams: Streams,
    /// Like `streams`, but not bound to a site. It therefore adds no header to a publish, so a payload may have the
    /// maximum size.
    without_site: Streams,
    /// Largest message of the fabric, in bytes.
    payload_bytes_max: usize,
}

impl Target {
    pub(crate) fn new(client: &Client, streams: Streams, timeout: Duration) -> Self {
        let without_site = client.streams(timeout);
        let without_site = if streams.is_patient() { without_site.patient() } else { without_site };
        Self { streams, without_site, payload_bytes_max: client.whoami().max_payload as usize }
    }

    /// Sends an API request, and parses its response. An error names `about`.
    pub(crate) async fn request<T: DeserializeOwned>(
        &self,
        about: &str,
        request: &str,
        body: Value,
    ) -> Result<T, MigrateError> {
        let answer = self.streams.api(request, body).await.map_err(|source| failure(about, source))?;
        serde_json::from_value(answer).map_err(|_| failure(about, StreamError::Malformed))
    }

    pub(crate) async fn migrate<T: DeserializeOwned>(
        &self,
        action: &str,
        stream: &Stream,
        body: Value,
    ) -> Result<T, MigrateError> {
        let name = stream.name();
        self.request(&format!("stream {name}"), &format!("MIGRATE.{action}.{name}"), body).await
    }

    /// Asks the store what it would refuse or change in a stream, or in one of its consumers.
    pub(crate) async fn check(&self, stream: &Stream, consumer: Option<&Consumer>) -> Result<Findings, MigrateError> {
        let consumer = consumer.map(Consumer::named_config);
        self.migrate(
            "CHECK",
            stream,
            json!({ "origin": stream.created, "config": stream.config, "consumer": consumer }),
        )
        .await
    }

    /// Creates the closed stream if it is missing, and returns its state.
    pub(crate) async fn begin(&self, stream: &Stream) -> Result<Copied, MigrateError> {
        self.migrate("BEGIN", stream, json!({ "origin": stream.created, "config": stream.config })).await
    }

    /// Creates a consumer at its position. Returns the number of its pending messages.
    pub(crate) async fn create_consumer(&self, stream: &Stream, consumer: &Consumer) -> Result<u64, MigrateError> {
        let (start_seq, start_time) = consumer.start();
        let body = json!({ "consumer": consumer.named_config(), "start_seq": start_seq, "start_time": start_time });
        let about = format!("consumer {} of stream {}", consumer.name, stream.name());
        let placed: ConsumerCreated =
            self.request(&about, &format!("MIGRATE.CONSUMER.{}", stream.name()), body).await?;
        Ok(placed.num_pending)
    }

    /// Opens a closed stream to clients.
    pub(crate) async fn open(&self, stream: &Stream) -> Result<Value, MigrateError> {
        self.migrate("OPEN", stream, json!({ "last_seq": stream.state.last_seq, "last_time": stream.state.last_ts }))
            .await
    }

    /// Returns the names of all closed streams.
    pub(crate) async fn closed(&self) -> Result<Vec<String>, MigrateError> {
        self.streams.closed_streams().await.map_err(|source| failure("the list of streams", source))
    }

    /// Returns a sender for a closed stream whose last sequence is `last`.
    pub(crate) const fn sender<'t>(&'t self, stream: &'t str, last: u64) -> Sender<'t> {
        Sender { target: self, stream, last, unanswered: VecDeque::new() }
    }
}

pub(crate) fn failure(about: &str, source: StreamError) -> MigrateError {
    MigrateError::Store { about: printable(about.as_bytes()), source: Box::new(source) }
}

/// Sends batches to a closed stream, with several requests in flight.
pub(crate) struct Sender<'t> {
    target: &'t Target,
    stream: &'t str,
    /// Sequence of the last message that was sent.
    last: u64,
    unanswered: VecDeque<Storing>,
}

impl Sender<'_> {
    /// Sends messages in batches. They are stored only once [`Self::flush`] has returned.
    pub(crate) async fn store(&mut self, messages: Vec<Message>) -> Result<(), MigrateError> {
        let mut batch = MigrationBatch::default();
        let mut bytes = 0;
        for mut message in messages {
            self.check(&message)?;
            let is_full =
                bytes + message.bytes() > self.batch_capacity() || batch.messages.len() == MIGRATION_BATCH_ITEMS_MAX;
            if is_full && !batch.messages.is_empty() {
                self.send_batch(std::mem::take(&mut batch)).await?;
                bytes = 0;
            }
            // A payload that fits no batch is sent ahead. The batch refers to it by its checksum.
            if message.bytes() > self.batch_capacity() {
                batch.held = MigrationBatch::checksum(&message.payload);
                self.send("HOLD", std::mem::take(&mut message.payload)).await?;
            }
            bytes += message.bytes();
            batch.messages.push(message);
        }
        if batch.messages.is_empty() { Ok(()) } else { self.send_batch(batch).await }
    }

    pub(crate) async fn delete(&mut self, ranges: &[RangeInclusive<u64>]) -> Result<(), MigrateError> {
        for ranges in
            ranges.chunks((self.batch_capacity() / MigrationBatch::RANGE_BYTES).clamp(1, MIGRATION_BATCH_ITEMS_MAX))
        {
            self.send_batch(MigrationBatch { deleted: ranges.to_vec(), ..MigrationBatch::default() }).await?;
        }
        Ok(())
    }

    /// Waits until all changes are stored.
    pub(crate) async fn flush(&mut self) -> Result<(), MigrateError> {
        self.await_responses(0).await
    }

    /// Returns the capacity of one batch, in bytes.
    fn batch_capacity(&self) -> usize {
        let request_bytes = self.target.payload_bytes_max.min(MIGRATION_BATCH_BYTES);
        request_bytes.saturating_sub(MigrationBatch::EMPTY_BYTES)
    }

    /// Refuses a message that no batch can carry.
    fn check(&self, message: &Message) -> Result<(), MigrateError> {
        let bytes = message.payload.len();
        let flaw = match RawName::parse(message.subject.as_bytes()) {
            Err(error) => format!("has an unusable subject: {error}"),
            Ok(_) if message.headers.len() > HEADERS_BYTES_MAX => {
                format!("has more than {HEADERS_BYTES_MAX} bytes of headers")
            }
            Ok(_) if bytes > self.target.payload_bytes_max => {
                format!("has {bytes} bytes, and the fabric's max_payload is {}", self.target.payload_bytes_max)
            }
            Ok(_) => return Ok(()),
        };
        Err(MigrateError::Message { stream: printable(self.stream.as_bytes()), seq: message.seq, flaw })
    }

    async fn send_batch(&mut self, batch: MigrationBatch) -> Result<(), MigrateError> {
        let batch = MigrationBatch { after: self.last, ..batch };
        self.last = batch.messages.last().map_or(self.last, |message| message.seq);
        self.send("STORE", batch.encode()).await
    }

    async fn send(&mut self, action: &str, body: Bytes) -> Result<(), MigrateError> {
        self.await_responses(MIGRATION_BATCHES_IN_FLIGHT_MAX - 1).await?;
        let streams = &self.target.streams;
        let publish = Publish::new(streams.api_subject(&format!("MIGRATE.{action}.{}", self.stream)), body);
        let storing = self.target.without_site.send(publish).await.map_err(|source| self.failure(source))?;
        self.unanswered.push_back(storing);
        Ok(())
    }

    /// Waits until at most `left` requests are in flight.
    async fn await_responses(&mut self, left: usize) -> Result<(), MigrateError> {
        while self.unanswered.len() > left
            && let Some(storing) = self.unanswered.pop_front()
        {
            storing.stored().await.map_err(|source| self.failure(source))?;
        }
        Ok(())
    }

    fn failure(&self, source: StreamError) -> MigrateError {
        failure(&format!("stream {}", self.stream), source)
    }
}
