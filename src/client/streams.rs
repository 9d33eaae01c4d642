//! Durable streams, through the JetStream API of the tenant's home. `docs/STREAMS.md` describes the guarantees.
//!
//! Every call waits for the home's answer, which follows the commit. No call is repeated silently.

use std::time::Duration;

use glocal_core::home::ACKS_HEADER;
use glocal_core::jetstream::{ApiError, StatusLine};
use glocal_core::name::Class;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::error::StreamError;
use crate::{Client, Message, Publish, Replies};

/// Defines methods that set the fields of the same names, for a builder.
macro_rules! setters {
    ($($field:ident: $type:ty,)*) => {$(
        #[doc = concat!("Sets `", stringify!($field), "`.")]
        #[must_use]
        pub fn $field(mut self, value: $type) -> Self {
            self.$field = value.into();
            self
        }
    )*};
}

mod consumer_config;
mod info;
mod json;
mod manage;
mod refusal;
mod stream_config;

pub use consumer_config::{AckPolicy, ConsumerConfig, DeliverPolicy};
pub use info::{ConsumerInfo, Paused, Purged, SequencePair, StreamInfo, StreamState};
pub use manage::Purge;
use manage::bad_request;
pub use stream_config::{Discard, Retention, StreamConfig};

/// Access to the streams of the client's tenant.
///
/// Where a method names an [`crate::ErrorKind`] as its error, [`StreamError::kind`] returns it.
///
/// ```no_run
/// # async fn example(client: glocal_client::Client) -> Result<(), glocal_client::StreamError> {
/// use glocal_client::{Acknowledgement, ConsumerConfig, Publish, Retention, StreamConfig};
/// use std::time::Duration;
///
/// let streams = client.streams(Duration::from_secs(5));
/// streams.create_stream(&StreamConfig::new("jobs").subjects(["jobs.>"]).retention(Retention::WorkQueue)).await?;
/// streams.create_consumer("jobs", &ConsumerConfig::durable("workers").max_deliver(5)).await?;
/// streams.publish(Publish::new("jobs.new", "one coffee")).await?;
///
/// let mut pull = streams.pull("jobs", "workers", 10, Duration::from_secs(1)).await?;
/// while let Some(job) = pull.next().await? {
///     streams.acknowledge(&job, Acknowledgement::Done).await?;
/// }
///
/// let info = streams.stream_info("jobs").await?;
/// println!("{} jobs are left", info.state.messages);
/// streams.update_stream(&info.config.max_age(Duration::from_secs(3600))).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Streams {
    pub(crate) client: Client,
    pub(crate) timeout: Duration,
}

/// Confirmation that a message is on stable storage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stored {
    /// Name of the stream.
    pub stream: String,
    /// Sequence of the message in the stream.
    pub seq: u64,
    /// True if the stream already had a message with this `Nats-Msg-Id`. `seq` is the sequence of that message.
    #[serde(default)]
    pub duplicate: bool,
}

/// A publish that is sent and not yet answered.
#[derive(Debug)]
pub struct Storing(Replies);

/// Receiver of the messages of one pull. Messages that arrive after it is dropped stay leased until `ack_wait` is over.
#[derive(Debug)]
pub struct Pull {
    replies: Replies,
    remaining: usize,
    is_served: bool,
    is_unanswered: bool,
}

/// One delivery of a stored message.
#[derive(Clone, Debug)]
pub struct Pulled {
    /// The message. Its reply subject identifies the lease.
    pub message: Message,
    /// Sequence of the message in the stream.
    pub seq: u64,
    /// Number of deliveries of the message, including this one.
    pub deliveries: u32,
}

/// Answer of a worker to a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acknowledgement<'a> {
    /// `+ACK`: the message is processed.
    Done,
    /// `-NAK`: the message is delivered again after this delay.
    Retry(Duration),
    /// `+WPI`: the lease starts again.
    InProgress,
    /// `+TERM`: the message becomes a dead letter, for this reason.
    Terminate(&'a str),
}

impl Client {
    /// Returns access to the tenant's streams. `timeout` limits the wait for each answer.
    #[must_use]
    pub fn streams(&self, timeout: Duration) -> Streams {
        Streams { client: self.clone(), timeout }
    }
}

impl Streams {
    /// Sends any request of the JetStream API, and returns its answer. `request` is the subject after `$JS.API.`, such as
    /// `USAGE` or `STREAM.INFO.jobs`.
    ///
    /// # Errors
    /// [`StreamError`].
    pub async fn api(&self, request: &str, body: Value) -> Result<Value, StreamError> {
        let publish = control(format!("$JS.API.{request}"), body.to_string());
        parse(&self.client.request_with(publish, self.timeout).await?)
    }

    /// Changes some settings in one step of the home. `request` is `STREAM.UPDATE.<stream>` with a JSON merge patch
    /// (RFC 7396), or `CONSUMER.CREATE.<stream>.<consumer>` with such a patch under `config`.
    ///
    /// # Errors
    /// [`StreamError`].
    pub async fn merge(&self, request: &str, body: Value) -> Result<Value, StreamError> {
        let mut publish = control(format!("$JS.API.{request}"), body.to_string());
        // The header is constant, so adding it cannot fail.
        let _ = publish.headers.add("Glocal-Merge", "true");
        parse(&self.client.request_with(publish, self.timeout).await?)
    }

    /// Returns the items under `key` from all pages of a list, such as `streams` of `STREAM.LIST`.
    ///
    /// # Errors
    /// [`StreamError`].
    pub async fn list(&self, request: &str, key: &str) -> Result<Vec<Value>, StreamError> {
        let mut items = Vec::new();
        loop {
            let mut answer = self.api(request, json!({ "offset": items.len() })).await?;
            let total = answer.get("total").and_then(Value::as_u64).ok_or(StreamError::Malformed)?;
            let page = answer.get_mut(key).and_then(Value::as_array_mut).ok_or(StreamError::Malformed)?;
            let is_empty = page.is_empty();
            items.append(page);
            // An empty page ends the list too, so that a wrong total cannot keep this loop going.
            if is_empty || items.len() as u64 >= total {
                return Ok(items);
            }
        }
    }

    /// Publishes a message, by default in `bulk`, and waits until it is stored.
    ///
    /// # Errors
    /// As [`Storing::stored`].
    pub async fn publish(&self, publish: Publish) -> Result<Stored, StreamError> {
        self.send(publish).await?.stored().await
    }

    /// Stores a result and acknowledges up to 64 jobs in one step: after a crash, all of it has happened or nothing.
    ///
    /// # Errors
    /// [`StreamError::Stale`] if one of the jobs was delivered again meanwhile. Otherwise as [`Storing::stored`].
    pub async fn publish_result(&self, jobs: &[Pulled], mut result: Publish) -> Result<Stored, StreamError> {
        for job in jobs {
            let subject = job.message.reply().ok_or(StreamError::Malformed)?;
            // The home refuses too many acknowledgements with the same kind.
            result.headers.add(ACKS_HEADER, subject).map_err(|error| bad_request(error.to_string()))?;
        }
        self.publish(result).await
    }

    /// Publishes a message without waiting for the answer, so that many messages can share one commit.
    ///
    /// # Errors
    /// [`StreamError::Request`].
    pub async fn send(&self, mut publish: Publish) -> Result<Storing, StreamError> {
        publish.class.get_or_insert(Class::Bulk);
        Ok(Storing(self.client.open_request(publish, 1, self.timeout, true).await?))
    }

    /// Asks a consumer for up to `batch` messages. The pull waits up to `wait` for the first message, and then ends as
    /// soon as no further message is ready.
    ///
    /// # Errors
    /// [`StreamError::Request`].
    pub async fn pull(&self, stream: &str, consumer: &str, batch: usize, wait: Duration) -> Result<Pull, StreamError> {
        let batch = batch.max(1);
        // The reply buffer drops messages above its limit. Half of it leaves room for their reply subjects.
        let bytes = self.client.inner().options.buffering.bytes_max / 2;
        let body = json!({ "batch": batch, "max_bytes": bytes, "no_wait": true, "expires": nanos(wait) });
        let publish = control(format!("$JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer}"), body.to_string());
        let replies = self.client.request_many(publish, batch, wait.saturating_add(self.timeout)).await?;
        Ok(Pull { replies, remaining: batch, is_served: false, is_unanswered: false })
    }

    /// Answers a delivery, and waits until the answer is stored.
    ///
    /// # Errors
    /// [`StreamError::Stale`] if the message was delivered again meanwhile.
    pub async fn acknowledge(&self, pulled: &Pulled, how: Acknowledgement<'_>) -> Result<(), StreamError> {
        self.acknowledge_subject(pulled.message.reply().ok_or(StreamError::Malformed)?, how).await
    }

    /// Answers the delivery with this reply subject, as [`Self::acknowledge`] does.
    ///
    /// # Errors
    /// As [`Self::acknowledge`].
    pub async fn acknowledge_subject(&self, subject: &str, how: Acknowledgement<'_>) -> Result<(), StreamError> {
        let body = match how {
            Acknowledgement::Done => "+ACK".to_owned(),
            Acknowledgement::Retry(delay) => format!("-NAK {}", json!({ "delay": nanos(delay) })),
            Acknowledgement::InProgress => "+WPI".to_owned(),
            Acknowledgement::Terminate(reason) => format!("+TERM {reason}"),
        };
        let mut publish = control(subject.to_owned(), body);
        // The header asks the home to say if the delivery is stale. It is constant, so adding it cannot fail.
        let _ = publish.headers.add("Glocal-Tell", "stale");
        match self.client.request_with(publish, self.timeout).await?.status() {
            None => Ok(()),
            Some((409, _)) => Err(StreamError::Stale),
            Some((code, text)) => Err(StreamError::Status { code, text: text.to_owned() }),
        }
    }
}

impl Storing {
    /// Waits until the message is stored.
    ///
    /// # Errors
    /// After [`StreamError::Refused`], the message is not stored. After a timeout or a lost connection, the outcome is
    /// unknown: publish the message again with the same `Nats-Msg-Id`.
    pub async fn stored(mut self) -> Result<Stored, StreamError> {
        self.answer().await
    }

    /// Waits as [`Self::stored`] does. The answer is not lost if the future is dropped.
    pub(crate) async fn answer(&mut self) -> Result<Stored, StreamError> {
        Stored::deserialize(parse(&self.0.next().await?)?).map_err(|_| StreamError::Malformed)
    }
}

impl Pull {
    /// Returns true if the client's own broker has ended the pull, because the home has not answered. Messages may be waiting.
    #[must_use]
    pub const fn is_unanswered(&self) -> bool {
        self.is_unanswered
    }

    /// Waits for the next message. Returns `None` at the end of the pull.
    ///
    /// # Errors
    /// [`StreamError::Status`] if the home refuses or cancels the pull.
    pub async fn next(&mut self) -> Result<Option<Pulled>, StreamError> {
        if self.remaining == 0 {
            return Ok(None);
        }
        let message = self.replies.next().await?;
        // A publisher can put a status line into its message, so the reply subject decides.
        if let Some(Lease { deliveries, seq }) = message.reply().and_then(Lease::parse) {
            self.remaining -= 1;
            self.is_served = true;
            return Ok(Some(Pulled { message, seq, deliveries }));
        }
        self.remaining = 0;
        self.is_unanswered = message.headers().value("Glocal-Unanswered").is_some();
        let (code, text) = message.status().ok_or(StreamError::Malformed)?;
        match (code, StatusLine::of(code, text)) {
            (404 | 408, _) => Ok(None),
            // Before the first message this status is an error: the next message would never fit a pull.
            (_, Some(StatusLine::MaxBytes | StatusLine::BatchCompleted)) if self.is_served => Ok(None),
            _ => Err(StreamError::Status { code, text: text.to_owned() }),
        }
    }
}

pub(crate) fn control(subject: String, body: String) -> Publish {
    Publish { class: Some(Class::Ctrl), ..Publish::new(subject, body) }
}

pub(crate) fn nanos(duration: Duration) -> i64 {
    i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)
}

/// Returns the JSON of an answer, or the error in it.
fn parse(message: &Message) -> Result<Value, StreamError> {
    let answer: Value = serde_json::from_slice(message.payload()).map_err(|_| StreamError::Malformed)?;
    let Some(error) = answer.get("error") else { return Ok(answer) };
    let err_code = error.get("err_code").and_then(Value::as_u64).ok_or(StreamError::Malformed)?;
    let code = error.get("code").and_then(Value::as_u64).and_then(|code| code.try_into().ok()).unwrap_or(0);
    let description = error.get("description").and_then(Value::as_str).unwrap_or_default().to_owned();
    Err(StreamError::refused(ApiError { code, err_code, description }))
}

/// Numbers in the reply subject of a delivery.
struct Lease {
    deliveries: u32,
    seq: u64,
}

impl Lease {
    /// Parses `$JS.ACK.<stream>.<consumer>.<deliveries>.<sequence>.…`.
    fn parse(reply: &str) -> Option<Self> {
        let mut tokens = reply.strip_prefix("$JS.ACK.")?.split('.').skip(2);
        let deliveries = tokens.next()?.parse().ok()?;
        let seq = tokens.next()?.parse().ok()?;
        Some(Self { deliveries, seq })
    }
}
