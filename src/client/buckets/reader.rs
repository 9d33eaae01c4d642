//! Reads the messages of a key-value or object bucket in order, and returns each message once. The reader continues
//! after a restart of the client's broker, or of the *home*, the broker that stores the bucket.
//!
//! The reader pulls from a private consumer without acknowledgements, and tracks its position itself. The consumer
//! numbers its deliveries. After a gap in these numbers or an error, the reader creates a new consumer at its position.
//! It pulls only when the caller requests the next message, so a slow caller needs no more memory than one batch.

use std::time::{Duration, SystemTime};

use glocal_core::jetstream::{ErrorKind, StatusLine};
use serde_json::json;
use tokio::time::{Instant, sleep_until, timeout};

use super::life::{BucketState, Point};
use super::{Bucket, BucketError};
use crate::error::{RequestError, StreamError};
use crate::limits::{BUCKET_OUTAGE_MS_MAX, BUCKET_RETRY_MS};
use crate::progress::Deadline;
use crate::request::random_token;
use crate::stored::StoredMessage;
use crate::streams::{AckPolicy, BatchSize, ConsumerConfig, DeliverPolicy, Lease, Pull, ctrl_publish};

/// Time for which a pull waits for a change. When it expires, the reader checks that no delivery was lost.
const IDLE_PULL_WAIT: Duration = Duration::from_secs(10);
/// Time without a pull after which the home deletes the consumer of an abandoned reader.
const INACTIVE_THRESHOLD: Duration = Duration::from_secs(30);

/// Time that the messages of one pull should take. The round trip between two pulls is then negligible.
const PULL_DURATION: Duration = Duration::from_secs(20);
/// Minimum number of messages in the first pull. For an object, this is 1 MiB of chunks.
const FIRST_BATCH_MIN: usize = 8;

/// The first pull requests this fraction of the maximum batch, because the speed of the link is not known yet.
const FIRST_BATCH_DIVISOR: usize = 8;

/// Position at which a watch starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchFrom {
    /// The latest revision of each key.
    Latest,
    /// The next change.
    Now,
    /// This revision, or the first later one that the bucket still has. With 1, the whole history.
    Revision(u64),
}

/// Selects the messages that a reader returns.
#[derive(Debug)]
pub(super) struct Selection {
    pub(super) filter: String,
    pub(super) from: WatchFrom,
    pub(super) headers_only: bool,
    /// Maximum number of messages in one pull.
    pub(super) batch: usize,
}

/// Result of [`Reader::step`].
pub(super) enum Step {
    Message(StoredMessage),
    /// The reader has reached the end of the bucket for the first time.
    CaughtUp,
    Interrupted(StreamError),
    Resumed,
}

#[derive(Debug)]
pub(super) struct Reader {
    bucket: Bucket,
    selection: Selection,
    batch: BatchSize,
    /// Lowest sequence that has not been returned to the caller yet.
    next_seq: u64,
    /// State of the bucket that `next_seq` refers to; `None` before the first consumer.
    known: Option<BucketState>,
    consumer: Option<Consumer>,
    /// Earliest time at which the next consumer may be created, which limits the rate of retries.
    opens_at: Instant,
    is_caught_up: bool,
    is_interrupted: bool,
    completeness: Completeness,
}

/// Treatment of a mirror that lacks contents of its origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Completeness {
    /// Completeness is not required, or the bucket has been seen to be complete.
    Settled,
    /// The reader fails before its first message.
    Required,
    /// The reader reports `CaughtUp` only after the mirror is complete.
    Awaited,
}

#[derive(Debug)]
struct Consumer {
    name: String,
    /// Number of the last delivery that has arrived.
    delivery: u64,
    /// Number of messages after that delivery, as last reported by the home.
    pending: u64,
    pull: Option<OpenPull>,
}

#[derive(Debug)]
struct OpenPull {
    pull: Pull,
    /// Number of messages that have arrived.
    count: usize,
    sent_at: Instant,
}

/// Result of [`Consumer::advance`].
enum Advance {
    Message(Box<StoredMessage>),
    /// A pull has ended.
    Nothing,
    /// A delivery has not arrived.
    Gap,
}

impl Reader {
    /// Creates a reader and its first consumer, which fixes the start position.
    pub(super) async fn open(bucket: &Bucket, selection: Selection) -> Result<Self, BucketError> {
        let completeness = if selection.from == WatchFrom::Now { Completeness::Settled } else { Completeness::Awaited };
        let mut reader = Self { completeness, ..Self::new(bucket, selection) };
        reader.open_consumer().await?;
        Ok(reader)
    }

    /// Like [`Self::new`], for a caller that needs the complete contents. The reader fails if the bucket is an
    /// incomplete mirror.
    pub(super) fn for_listing(bucket: &Bucket, selection: Selection) -> Self {
        Self { completeness: Completeness::Required, ..Self::new(bucket, selection) }
    }

    /// Creates a reader that sends no request before its first step.
    pub(super) fn new(bucket: &Bucket, selection: Selection) -> Self {
        let mut bucket = bucket.clone();
        bucket.streams = bucket.streams.patient();
        let first_batch = (selection.batch / FIRST_BATCH_DIVISOR).max(FIRST_BATCH_MIN);
        Self {
            bucket,
            batch: BatchSize::new(first_batch, selection.batch, PULL_DURATION),
            next_seq: if let WatchFrom::Revision(seq) = selection.from { seq.max(1) } else { 1 },
            selection,
            known: None,
            consumer: None,
            opens_at: Instant::now(),
            is_caught_up: false,
            is_interrupted: false,
            completeness: Completeness::Settled,
        }
    }

    /// Returns the next stored message, or `None` at the end of the bucket. Waits out a short outage.
    pub(super) async fn next_stored(&mut self) -> Result<Option<StoredMessage>, BucketError> {
        let client = self.bucket.streams.client.clone();
        let mut deadline = Deadline::sliding(self.bucket.streams.timeout + Duration::from_millis(BUCKET_OUTAGE_MS_MAX))
            .only_in_transit();
        let mut last_error = StreamError::from(RequestError::Timeout);
        loop {
            let step = deadline.wait(client.inner(), std::pin::pin!(self.step())).await;
            let Ok(step) = step else { return Err(last_error.into()) };
            match step? {
                Step::Message(message) => return Ok(Some(message)),
                Step::CaughtUp => {
                    self.close().await;
                    return Ok(None);
                }
                Step::Interrupted(error) => last_error = error,
                Step::Resumed => {}
            }
        }
    }

    /// Waits for the next event. No message is lost if the future is dropped.
    pub(super) async fn step(&mut self) -> Result<Step, BucketError> {
        loop {
            let Some(consumer) = &mut self.consumer else {
                match self.reopen().await? {
                    Some(step) => return Ok(step),
                    None => continue,
                }
            };
            let is_at_end = consumer.pending == 0 && !self.is_caught_up;
            if is_at_end && self.completeness == Completeness::Settled {
                self.is_caught_up = true;
                return Ok(Step::CaughtUp);
            }
            if is_at_end && self.bucket.info().await.is_ok_and(|info| info.incomplete_mirror().is_none()) {
                // Recreate the consumer, so that its pending count includes the messages that the mirror has replicated
                // meanwhile.
                self.completeness = Completeness::Settled;
                self.close().await;
                continue;
            }
            match consumer.advance(&self.bucket, &mut self.batch).await {
                Ok(Advance::Message(message)) if message.seq >= self.next_seq => {
                    self.next_seq = message.seq.saturating_add(1);
                    if let Some(known) = &mut self.known {
                        known.record_revision(Point { revision: message.seq, time: message.time });
                    }
                    return Ok(Step::Message(*message));
                }
                // A new consumer for the latest revisions redelivers messages that were already returned. Skip them.
                Ok(Advance::Message(_) | Advance::Nothing) => {}
                Ok(Advance::Gap) => self.close().await,
                Err(error) if error.is_transient() || is_consumer_lost(&error) => self.close().await,
                Err(error) => return Err(error),
            }
        }
    }

    /// Deletes the consumer, without waiting for a response. If the request is lost, the consumer expires.
    pub(super) async fn close(&mut self) {
        let Some(consumer) = self.consumer.take() else { return };
        let client = &self.bucket.streams.client;
        if client.is_connected() {
            let request = format!("CONSUMER.DELETE.{}.{}", self.bucket.stream, consumer.name);
            let subject = self.bucket.streams.api_subject(&request);
            let _ =
                timeout(self.bucket.streams.timeout, client.publish_with(ctrl_publish(subject, String::new()))).await;
        }
    }

    /// Makes one attempt to get a consumer. Returns the event for the caller, if there is one.
    async fn reopen(&mut self) -> Result<Option<Step>, BucketError> {
        sleep_until(self.opens_at).await;
        let Err(error) = self.open_consumer().await else {
            let was_interrupted = std::mem::take(&mut self.is_interrupted);
            return Ok(if was_interrupted { Some(Step::Resumed) } else { None });
        };
        let is_transient = error.is_transient() && !self.bucket.streams.client.is_closed();
        match error {
            BucketError::Stream(error) if is_transient => {
                self.is_interrupted = true;
                Ok(Some(Step::Interrupted(error)))
            }
            error => Err(error),
        }
    }

    /// Creates a consumer at the reader's position. Fails if the bucket was replaced since the previous consumer.
    async fn open_consumer(&mut self) -> Result<(), BucketError> {
        self.opens_at = Instant::now() + Duration::from_millis(BUCKET_RETRY_MS);
        if self.completeness == Completeness::Required {
            self.bucket.require_complete().await?;
            self.completeness = Completeness::Settled;
        }
        let response = self.bucket.api("STREAM.INFO", json!({ "glocal_resumed": true })).await?;
        let info = self.bucket.describe(&response)?;
        let state = BucketState::of(&info, &response);
        match &self.known {
            Some(known) if !known.continues_in(&state) => return Err(BucketError::Replaced(self.bucket.title())),
            None if self.selection.from == WatchFrom::Now => self.next_seq = info.revision.saturating_add(1),
            _ => {}
        }
        self.known = Some(state);
        if info.incomplete_mirror().is_none() {
            self.completeness = Completeness::Settled;
        }

        // Until the caller has all latest revisions, starting at a sequence would also deliver superseded revisions.
        let wants_latest = self.selection.from == WatchFrom::Latest && !self.is_caught_up;
        let config = ConsumerConfig::ephemeral(random_token())
            .filter_subject(&self.selection.filter)
            .ack_policy(AckPolicy::None)
            .headers_only(self.selection.headers_only)
            .inactive_threshold(INACTIVE_THRESHOLD);
        let config = if wants_latest {
            config.deliver_policy(DeliverPolicy::LastPerSubject)
        } else {
            config.start_at_sequence(self.next_seq)
        };
        let created = self.bucket.streams.create_consumer(&self.bucket.stream, &config).await;
        let created = created.map_err(|error| self.bucket.bucket_error(error))?;
        self.consumer = Some(Consumer { name: created.name, delivery: 0, pending: created.num_pending, pull: None });
        Ok(())
    }
}

impl Consumer {
    /// Waits for the next message or the end of a pull. Pulls first if no pull is open.
    async fn advance(&mut self, bucket: &Bucket, batch: &mut BatchSize) -> Result<Advance, BucketError> {
        let open = match &mut self.pull {
            Some(open) => open,
            None => {
                let wait = if self.pending == 0 { IDLE_PULL_WAIT } else { Duration::ZERO };
                let pull = bucket.streams.pull(&bucket.stream, &self.name, batch.messages(), wait).await?;
                self.pull.insert(OpenPull { pull, count: 0, sent_at: Instant::now() })
            }
        };
        let Some(pulled) = open.pull.next().await? else {
            batch.note(open.count, open.sent_at.elapsed());
            let was_empty = open.count == 0;
            self.pull = None;
            return if was_empty { self.check_position(bucket).await } else { Ok(Advance::Nothing) };
        };
        open.count += 1;

        let numbers = pulled.message.reply().and_then(Lease::parse).ok_or(StreamError::Malformed)?;
        if numbers.delivery != self.delivery + 1 {
            return Ok(Advance::Gap);
        }
        self.delivery = numbers.delivery;
        self.pending = numbers.pending;
        Ok(Advance::Message(Box::new(StoredMessage {
            seq: pulled.seq,
            subject: pulled.message.subject().to_owned(),
            time: SystemTime::UNIX_EPOCH + Duration::from_nanos(numbers.stored_ns),
            headers: pulled.message.headers(),
            payload: pulled.message.payload_shared(),
            origin: pulled.origin().ok_or(StreamError::Malformed)?,
            header_block: pulled.message.header_block().to_vec().into(),
        })))
    }

    /// Compares the reader's position with the consumer's after an empty pull. Without a later delivery, this is the
    /// only way to detect that the last delivery was lost, or that the pending messages were deleted.
    async fn check_position(&mut self, bucket: &Bucket) -> Result<Advance, BucketError> {
        let info = bucket.streams.consumer_info(&bucket.stream, &self.name).await;
        let info = info.map_err(|error| bucket.bucket_error(error))?;
        if info.delivered.consumer_seq != self.delivery {
            return Ok(Advance::Gap);
        }
        self.pending = info.num_pending;
        Ok(Advance::Nothing)
    }
}

/// Returns true if the consumer has expired, was deleted, or has not survived a restart.
fn is_consumer_lost(error: &BucketError) -> bool {
    let BucketError::Stream(error) = error else { return false };
    error.is_unserved()
        || error.status_line() == Some(StatusLine::ConsumerDeleted)
        || error.kind() == Some(ErrorKind::ConsumerNotFound)
}
