//! Client of the JetStream API for durable streams. It talks to the tenant's *home*, the broker that stores its
//! streams, or to a *site*, a further store. `docs/develop/streams.md` describes the guarantees.
//!
//! Every call waits for the store's response, which follows the commit. No call is silently retried.

use std::sync::Arc;
use std::time::Duration;

use glocal_core::home::{ACKS_HEADER, CHANGES_HEADER, EXPECTED_SITE_HEADER};
use glocal_core::jetstream::{ApiError, StatusLine};
use glocal_core::name::{Class, SiteName, Tokens, count_dots};
use glocal_core::origin::{self, Stamp};
use glocal_core::site::{api_prefix, is_bucket_subject};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use self::pages::Pages;
use crate::error::{RequestError, StreamError};
use crate::progress::Deadline;
use crate::{Client, Message, Origin, Publish, Replies};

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

mod atomic;
mod batch_size;
mod consumer_config;
mod copies;
mod info;
mod json;
mod manage;
mod pages;
mod refusal;
pub(crate) mod site;
mod stream_config;

pub use batch_size::BatchSize;
pub use consumer_config::{AckPolicy, ConsumerConfig, DeliverPolicy};
pub use copies::{CopyInfo, Source, SourceError};
pub use info::{ConsumerInfo, Paused, Purged, SequencePair, StreamInfo, StreamState};
pub use manage::Purge;
use manage::bad_request;
use std::time::SystemTime;
pub use stream_config::{Discard, Retention, StreamConfig};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Handle for the streams of the client's tenant. The handle addresses either the tenant's *home*, the broker that
/// stores its streams, or [one site](Self::at_site), an additional store.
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
    /// True if `timeout` limits only the time without progress.
    is_patient: bool,
    /// Store that the caller has selected with [`Self::at_site`].
    site: Option<Arc<str>>,
}

/// Confirmation that a message is on stable storage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Stored {
    /// Name of the stream.
    pub stream: String,
    /// Sequence of the message in the stream.
    pub seq: u64,
    /// True if the stream already had a message with this `Nats-Msg-Id`. `seq` is the sequence of that message.
    #[serde(default)]
    pub duplicate: bool,
    /// Site that has stored the message; `None` for the home.
    #[serde(default, rename = "domain", deserialize_with = "json::site", skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
    /// New value of the counter, in a stream with `allow_msg_counter`. It is `None` if the client may not read the
    /// subject.
    #[serde(default, rename = "val", skip_serializing_if = "Option::is_none")]
    pub total: Option<String>,
}

/// A publish that has been sent, and is waiting for the store's confirmation.
#[derive(Debug)]
pub struct Storing(Replies);

/// Receiver for the messages of one pull. Messages that arrive after it is dropped are not redelivered until `ack_wait`
/// has passed.
#[derive(Debug)]
pub struct Pull {
    replies: Replies,
    /// Timeout for the next message after a delivery.
    timeout: Duration,
    remaining: usize,
    has_delivered: bool,
    /// See [`Self::is_unanswered`].
    is_unanswered: bool,
}

/// One delivery of a stored message.
#[derive(Clone, Debug)]
pub struct Pulled {
    /// The message. Its reply subject identifies the *lease*, which reserves the message for this worker until
    /// `ack_wait` has passed.
    pub message: Message,
    /// Sequence of the message in the stream.
    pub seq: u64,
    /// Number of deliveries of the message, including this one.
    pub deliveries: u32,
}

/// A worker's acknowledgement of a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acknowledgement<'a> {
    /// `+ACK`: the message is processed.
    Done,
    /// `-NAK`: the message is delivered again after this delay.
    Retry(Duration),
    /// `+WPI`: the work is still in progress, and the `ack_wait` timer restarts.
    InProgress,
    /// `+TERM`: the message becomes a dead letter, for this reason.
    Terminate(&'a str),
}

impl Client {
    /// Returns a handle for the tenant's streams. `timeout` limits the wait for each response. For slow paths, see
    /// [`Streams::patient`].
    #[must_use]
    pub fn streams(&self, timeout: Duration) -> Streams {
        Streams { client: self.clone(), timeout, is_patient: false, site: None }
    }
}

impl Streams {
    /// Returns a handle for the streams and buckets of one site. The name `home` selects the home. The handle works
    /// from any broker that can reach the site.
    ///
    /// A publish through this handle is stored at that site or not at all. A site accepts only publishes that enter the
    /// mesh at its own broker, and changes to its buckets.
    ///
    /// A handle without a site stores a publish at the site on the client's broker, if a stream there has the subject.
    /// Otherwise the home stores the publish.
    ///
    /// ```no_run
    /// # async fn example(streams: glocal_client::Streams) -> Result<(), glocal_client::StreamError> {
    /// use glocal_client::{Source, StreamConfig};
    ///
    /// streams.at_site("plant")?.create_stream(&StreamConfig::new("readings").subjects(["readings.>"])).await?;
    /// streams.create_stream(&StreamConfig::new("readings").source(Source::new("readings").site("plant"))).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`crate::ErrorKind::BadRequest`] for a malformed name. This method does not check that the site exists, so only
    /// a later request detects a missing site.
    pub fn at_site(&self, site: &str) -> Result<Self, StreamError> {
        site::check(site).map_err(bad_request)?;
        Ok(Self { site: Some(site.into()), ..self.clone() })
    }

    /// Returns the name that [`Self::at_site`] was given.
    #[must_use]
    pub fn site_name(&self) -> Option<&str> {
        self.site.as_deref()
    }

    /// Returns a handle for the same store, with another timeout for each response.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// Returns a handle for the same store, whose timeout counts only the time without progress. A call then keeps
    /// waiting while messages to or from the store are in transit, and [`Self::send`] [paces](Client::pace) large
    /// messages. Object transfers, lists and watches always work this way.
    #[must_use]
    pub fn patient(&self) -> Self {
        Self { is_patient: true, ..self.clone() }
    }

    /// Returns true if this handle is [patient](Self::patient).
    #[must_use]
    pub const fn is_patient(&self) -> bool {
        self.is_patient
    }

    fn deadline(&self) -> Deadline {
        if self.is_patient { Deadline::sliding(self.timeout) } else { Deadline::fixed(self.timeout) }
    }

    async fn request(&self, publish: Publish) -> Result<Message, RequestError> {
        self.request_many(publish, 1).await?.next().await
    }

    /// Like [`Client::request_many`], but uses the timeout of this handle.
    ///
    /// # Errors
    /// [`RequestError`] if the request cannot be sent.
    #[doc(hidden)]
    pub async fn request_many(&self, publish: Publish, replies_max: usize) -> Result<Replies, RequestError> {
        let is_for_home = false;
        self.client.open_request(publish, replies_max, self.deadline(), is_for_home).await
    }

    /// Returns the subject of a request to this store, such as `$JS.plant.API.INFO` for `INFO`.
    #[must_use]
    pub fn api_subject(&self, request: &str) -> String {
        match self.site_name() {
            None | Some(SiteName::HOME) => format!("$JS.API.{request}"),
            Some(site) => format!("{}.{request}", api_prefix(site)),
        }
    }

    /// Sends any request of the JetStream API, and returns the response. `request` is the subject after `$JS.API.`,
    /// such as `USAGE` or `STREAM.INFO.jobs`.
    ///
    /// # Errors
    /// [`StreamError`].
    pub async fn api(&self, request: &str, body: Value) -> Result<Value, StreamError> {
        let publish = ctrl_publish(self.api_subject(request), body.to_string());
        parse(&self.request(publish).await?)
    }

    /// Changes selected settings atomically. `request` is `STREAM.UPDATE.<stream>` with a JSON merge patch (RFC 7396)
    /// as the body, or `CONSUMER.CREATE.<stream>.<consumer>` with such a patch under `config`.
    ///
    /// # Errors
    /// [`StreamError`].
    pub async fn merge(&self, request: &str, body: Value) -> Result<Value, StreamError> {
        let mut publish = ctrl_publish(self.api_subject(request), body.to_string());
        // The header is constant, so adding it cannot fail.
        let _ = publish.headers.add("Glocal-Merge", "true");
        parse(&self.request(publish).await?)
    }

    /// Asks the home to validate a set of changes as a whole. If `makes` is true, the home also applies the changes.
    /// `request` is the first request in the set.
    ///
    /// Send a set only if the home's response to `USAGE` contains `changes`. `docs/reference/jetstream.md` describes
    /// the body and the response.
    ///
    /// # Errors
    /// [`StreamError`]. The refusal of individual changes is not an error, and appears in the response.
    pub async fn change_set(&self, request: &str, body: String, makes: bool) -> Result<Value, StreamError> {
        let mut publish = ctrl_publish(self.api_subject(request), body);
        // The header is constant, so adding it cannot fail.
        let _ = publish.headers.add(CHANGES_HEADER, if makes { "make" } else { "check" });
        parse(&self.request(publish).await?)
    }

    /// Returns the items under `key` from all pages of a list, such as `streams` of `STREAM.LIST`. An item that exists
    /// throughout the listing appears exactly once, even if other items are created or deleted meanwhile.
    ///
    /// # Errors
    /// [`StreamError`].
    pub async fn list(&self, request: &str, key: &str) -> Result<Vec<Value>, StreamError> {
        let mut pages = Pages::default();
        while let Some(offset) = pages.next_offset() {
            let mut response = self.api(request, json!({ "offset": offset })).await?;
            let total = response.get("total").and_then(Value::as_u64).ok_or(StreamError::Malformed)?;
            let page = response.get_mut(key).and_then(Value::as_array_mut).ok_or(StreamError::Malformed)?;
            pages.add(std::mem::take(page), total);
        }
        Ok(pages.into_items())
    }

    /// Publishes a message, by default in `bulk`, and waits until it is stored.
    ///
    /// # Errors
    /// As [`Storing::stored`].
    pub async fn publish(&self, publish: Publish) -> Result<Stored, StreamError> {
        self.send(publish).await?.stored().await
    }

    /// Stores a result and acknowledges up to 64 jobs atomically. After a crash, either all of these changes have
    /// happened or none.
    ///
    /// # Errors
    /// [`StreamError::Stale`] if one of the jobs was delivered again meanwhile. Otherwise as [`Storing::stored`].
    pub async fn publish_result(&self, jobs: &[Pulled], mut result: Publish) -> Result<Stored, StreamError> {
        for job in jobs {
            let subject = job.message.reply().ok_or(StreamError::Malformed)?;
            // The error has the kind `BadRequest`, like that of the home for too many acknowledgements.
            result.headers.add(ACKS_HEADER, subject).map_err(|error| bad_request(error.to_string()))?;
        }
        self.publish(result).await
    }

    /// Publishes a message without waiting for the confirmation, so that many messages can share one commit.
    ///
    /// # Errors
    /// [`StreamError::Request`].
    pub async fn send(&self, mut publish: Publish) -> Result<Storing, StreamError> {
        publish.class.get_or_insert(Class::Bulk);
        let is_for_bucket = is_bucket_subject(&publish.subject);
        match self.site_name() {
            None => {}
            Some(SiteName::HOME) if is_for_bucket => {}
            // A change to a site's bucket is routed by the site's API prefix, so it works from any broker.
            Some(_) if is_for_bucket => publish.subject = self.api_subject(&publish.subject),
            // The header makes every other store refuse the message.
            Some(site) => {
                publish.headers.add(EXPECTED_SITE_HEADER, site).map_err(|error| bad_request(error.to_string()))?;
            }
        }
        if self.is_patient {
            self.client.pace(&publish).await;
        }
        let is_for_home = true;
        Ok(Storing(self.client.open_request(publish, 1, self.deadline(), is_for_home).await?))
    }

    /// Asks a consumer for up to `batch` messages. The pull waits up to `wait` for the first message, and then ends as
    /// soon as no further message is ready.
    ///
    /// # Errors
    /// [`StreamError::Request`].
    pub async fn pull(&self, stream: &str, consumer: &str, batch: usize, wait: Duration) -> Result<Pull, StreamError> {
        let batch = batch.max(1);
        // The reply buffer drops messages above its limit. Request only half of it, to leave space for the reply
        // subjects.
        let bytes = self.client.inner().options.buffering.bytes_max / 2;
        let body = json!({ "batch": batch, "max_bytes": bytes, "no_wait": true, "expires": nanos(wait) });
        let publish =
            ctrl_publish(self.api_subject(&format!("CONSUMER.MSG.NEXT.{stream}.{consumer}")), body.to_string());
        let is_for_home = false;
        let replies = self.client.open_request(publish, batch, self.deadline().delayed(wait), is_for_home).await?;
        Ok(Pull { replies, timeout: self.timeout, remaining: batch, has_delivered: false, is_unanswered: false })
    }

    /// Acknowledges a delivery, and waits until the acknowledgement is stored.
    ///
    /// # Errors
    /// [`StreamError::Stale`] if the message was delivered again meanwhile.
    pub async fn acknowledge(&self, pulled: &Pulled, how: Acknowledgement<'_>) -> Result<(), StreamError> {
        self.acknowledge_subject(pulled.message.reply().ok_or(StreamError::Malformed)?, how).await
    }

    /// Acknowledges the delivery with this reply subject, as [`Self::acknowledge`] does.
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
        let mut publish = ctrl_publish(subject.to_owned(), body);
        // The header makes the home report a stale delivery. It is constant, so adding it cannot fail.
        let _ = publish.headers.add("Glocal-Tell", "stale");
        match self.request(publish).await?.status() {
            None => Ok(()),
            // 409 (conflict) is the report that the header requests.
            Some((409, _)) => Err(StreamError::Stale),
            Some((code, text)) => Err(StreamError::Status { code, text: text.to_owned() }),
        }
    }
}

impl Storing {
    /// Extends the deadline for the response to at least `timeout` from now.
    pub(crate) fn renew(&mut self, timeout: Duration) {
        self.0.deadline.renew(timeout);
    }

    /// Waits until the message is stored.
    ///
    /// # Errors
    /// After [`StreamError::Refused`], the message is not stored. After a timeout or a lost connection, the outcome is
    /// unknown: publish the message again with the same `Nats-Msg-Id`.
    pub async fn stored(mut self) -> Result<Stored, StreamError> {
        self.answer().await
    }

    /// Waits as [`Self::stored`] does, but is cancel-safe: the response is not lost if the future is dropped.
    ///
    /// # Errors
    /// As [`Self::stored`].
    pub async fn answer(&mut self) -> Result<Stored, StreamError> {
        Stored::deserialize(parse(&self.0.next().await?)?).map_err(|_| StreamError::Malformed)
    }
}

impl Pulled {
    /// Returns the time at which the message was stored, in nanoseconds since 1970. The time distinguishes messages
    /// that got the same sequence before and after their stream was restored or recreated.
    #[must_use]
    pub fn stored_ns(&self) -> Option<u64> {
        Some(Lease::parse(self.message.reply()?)?.stored_ns)
    }

    /// Returns the place and time at which the message was first stored. It is `None` only for a malformed reply
    /// subject.
    #[must_use]
    pub fn origin(&self) -> Option<Origin> {
        let Lease { store, stream, seq, stored_ns, .. } = Lease::parse(self.message.reply()?)?;
        let own = Stamp { ns: stored_ns, seq, stream, store, subject: self.message.subject() };
        Some(Origin::from_header_pairs(|| origin::glocal_headers(self.message.header_block()), own))
    }

    /// Returns the consumer sequence, which numbers all deliveries of the consumer.
    #[must_use]
    pub fn delivery(&self) -> Option<u64> {
        Some(Lease::parse(self.message.reply()?)?.delivery)
    }

    /// Returns the number of messages that the consumer had yet to deliver after this one.
    #[must_use]
    pub fn pending(&self) -> Option<u64> {
        Some(Lease::parse(self.message.reply()?)?.pending)
    }
}

impl Pull {
    /// Returns true if the client's own broker ended the pull because the store did not respond. Messages may still be
    /// waiting at the store.
    #[must_use]
    pub const fn is_unanswered(&self) -> bool {
        self.is_unanswered
    }

    /// Waits for the next message. Returns `None` at the end of the pull.
    ///
    /// # Errors
    /// [`StreamError::Status`] if the store refuses or cancels the pull.
    pub async fn next(&mut self) -> Result<Option<Pulled>, StreamError> {
        if self.remaining == 0 {
            return Ok(None);
        }
        let message = self.replies.next().await?;
        // Recognise a delivery by its reply subject, because a publisher can put a status line into its message.
        if let Some(Lease { deliveries, seq, .. }) = message.reply().and_then(Lease::parse) {
            self.remaining -= 1;
            self.has_delivered = true;
            self.replies.deadline.renew(self.timeout);
            return Ok(Some(Pulled { message, seq, deliveries }));
        }
        self.remaining = 0;
        self.is_unanswered = message.headers().value("Glocal-Unanswered").is_some();
        let (code, text) = message.status().ok_or(StreamError::Malformed)?;
        match (code, StatusLine::of(code, text)) {
            // No message is available (404), or the pull has expired (408).
            (404 | 408, _) => Ok(None),
            // Before the first message this status is an error: the next message would never fit a pull.
            (_, Some(StatusLine::MaxBytes | StatusLine::BatchCompleted)) if self.has_delivered => Ok(None),
            _ => Err(StreamError::Status { code, text: text.to_owned() }),
        }
    }
}

pub(crate) fn ctrl_publish(subject: String, body: String) -> Publish {
    Publish { class: Some(Class::Ctrl), ..Publish::new(subject, body) }
}

pub(crate) fn nanos(duration: Duration) -> i64 {
    i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)
}

/// Parses the JSON of a response, and converts an error response to a [`StreamError`].
fn parse(message: &Message) -> Result<Value, StreamError> {
    // A broker forwards each publish for a bucket to the selected store, so only that store can report a missing
    // bucket. It does so with this status.
    if message.status().is_some_and(|(code, _)| refusal::is_unserved(code)) {
        let subject = message.headers().value("Nats-Subject").unwrap_or_default().to_owned();
        return Err(RequestError::NoResponders(subject).into());
    }
    let response: Value = serde_json::from_slice(message.payload()).map_err(|_| StreamError::Malformed)?;
    let Some(error) = response.get("error") else { return Ok(response) };
    let err_code = error.get("err_code").and_then(Value::as_u64).ok_or(StreamError::Malformed)?;
    let code = error.get("code").and_then(Value::as_u64).and_then(|code| code.try_into().ok()).unwrap_or(0);
    let description = error.get("description").and_then(Value::as_str).unwrap_or_default().to_owned();
    Err(StreamError::refused(ApiError { code, err_code, description }))
}

/// Parts of the reply subject of a delivery.
pub(crate) struct Lease<'a> {
    /// Name of the site, or `home`.
    store: &'a str,
    stream: &'a str,
    deliveries: u32,
    seq: u64,
    /// Consumer sequence, which numbers all deliveries of the consumer.
    pub(crate) delivery: u64,
    pub(crate) stored_ns: u64,
    pub(crate) pending: u64,
}

impl<'a> Lease<'a> {
    /// Parses `$JS.ACK.<stream>.<consumer>.<deliveries>.<sequence>.<delivery>.<time>.<pending>`. The long form of a
    /// site has its name and an account before the stream, and may have more tokens at the end.
    pub(crate) fn parse(reply: &'a str) -> Option<Self> {
        const SHORT_TOKENS: usize = 7;
        let rest = reply.strip_prefix("$JS.ACK.")?;
        let is_long = count_dots(rest.as_bytes()) >= SHORT_TOKENS;
        // A reader parses each delivery several times, and `str::split` is slow for short tokens.
        let mut tokens = Tokens::of(rest);
        let store = if is_long { tokens.next()? } else { SiteName::HOME };
        // Skip the account of the long form before the stream, and the consumer's name after it.
        let stream = tokens.nth(usize::from(is_long))?;
        let mut numbers = tokens.skip(1).map(str::parse::<u64>);
        let mut next = || numbers.next()?.ok();
        let deliveries = next()?.try_into().ok()?;
        Some(Self { store, stream, deliveries, seq: next()?, delivery: next()?, stored_ns: next()?, pending: next()? })
    }
}

/// Parses an RFC 3339 time in a response from the home.
pub(crate) fn parse_time(text: &str) -> Result<SystemTime, StreamError> {
    OffsetDateTime::parse(text, &Rfc3339).map(SystemTime::from).map_err(|_| StreamError::Malformed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_of_a_reply_subject_give_the_same_numbers() {
        for reply in ["$JS.ACK.9.8.1.2.3.4.5", "$JS.ACK.plant._.9.8.1.2.3.4.5", "$JS.ACK.plant._.9.8.1.2.3.4.5.x"] {
            let Lease { store, stream, deliveries, seq, delivery, stored_ns, pending } = Lease::parse(reply).unwrap();
            assert_eq!((store, stream), (if reply.contains("plant") { "plant" } else { "home" }, "9"));
            assert_eq!((deliveries, seq, delivery, stored_ns, pending), (1, 2, 3, 4, 5), "{reply}");
        }
        for reply in ["$JS.ACK.s.c.1.2", "$JS.ACK.x.s.c.1.2.3.4.5", "_INBOX.s.c.1.2.3.4.5"] {
            assert!(Lease::parse(reply).is_none(), "{reply}");
        }
    }
}
