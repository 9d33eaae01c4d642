//! Key-value buckets. A key is a subject below `$KV.<bucket>`, and a revision is the sequence of a message. A deletion
//! is a message, too: a marker without a value.

use std::collections::BTreeSet;
use std::fmt;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use glocal_core::headers::Headers;
use glocal_core::jetstream::ErrorKind;
use glocal_core::limits::HEADERS_BYTES_MAX;
use glocal_core::name::{RawFilter, RawName};
use serde_json::json;

use super::names::{NameSource, Names};
use super::reader::{Reader, Selection, Step, WatchFrom};
use super::{Bucket, BucketConfig, BucketError, BucketInfo, with_header};
use crate::error::{RequestError, StreamError};
use crate::limits::BUCKET_BATCH_MAX;
use crate::message::Publish;
use crate::stored::StoredMessage;

const OPERATION_HEADER: &str = "KV-Operation";

/// An open key-value bucket; see [`crate::Streams::key_value`]. A change returns its revision once it is on disk. The
/// client never silently retries a change.
///
/// A mirror serves reads and watches locally. It sends changes to its origin, and shows them a moment later. While a
/// mirror is known to be incomplete, lists fail with [`BucketError::Incomplete`], and so do reads that find nothing.
///
/// ```no_run
/// # async fn example(streams: glocal_client::Streams) -> Result<(), glocal_client::BucketError> {
/// use glocal_client::{BucketConfig, BucketKind, WatchFrom, Watched};
///
/// streams.create_bucket(BucketKind::KeyValue, "config", &BucketConfig::default()).await?;
/// let config = streams.key_value("config").await?;
/// let revision = config.put("log.level", "info").await?;
/// config.update("log.level", "debug", revision).await?;
///
/// let mut watch = config.watch("log.>", WatchFrom::Latest).await?;
/// loop {
///     if let Watched::Entry(entry) = watch.next().await? {
///         println!("{}: {:?}", entry.key, entry.change);
///     }
/// }
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct KeyValue {
    bucket: Bucket,
    /// Prefix of the keys' subjects, including the final dot.
    prefix: String,
    /// True if the keys kept more than one revision when the bucket was opened.
    has_history: bool,
    /// The bucket's time to live when it was opened.
    ttl: Option<Duration>,
    /// Lifetime of the markers of expired keys when the bucket was opened.
    marker_ttl: Option<Duration>,
}

/// One revision of a key.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// The key.
    pub key: String,
    /// The value. It is empty for a delete marker.
    pub value: Bytes,
    /// Revision number. All keys of a bucket share one counter.
    pub revision: u64,
    /// Time at which the home stored the change.
    pub time: SystemTime,
    /// Kind of the change.
    pub change: Change,
    /// Headers of the stored message.
    pub headers: Headers,
}

/// Kind of a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// The key has a new value.
    Put,
    /// The key is deleted, and its history stays.
    Delete,
    /// The key is deleted with its history, or has expired.
    Purge,
}

/// Precondition that a key must meet for a change to be stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// Any state.
    Always,
    /// The key has no value: it is new, deleted or expired.
    Absent,
    /// The key's latest revision is this number. With 0, the bucket must have no revision of the key.
    Revision(u64),
}

/// Follows the changes of keys; see [`KeyValue::watch`].
#[derive(Debug)]
pub struct Watch {
    reader: Reader,
    prefix: String,
}

/// Event of a [`Watch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Watched {
    /// A revision. Each revision number is higher than the previous one.
    Entry(Entry),
    /// The watch has returned all existing entries. This event occurs once. On a mirror, it occurs only when the mirror
    /// is complete.
    CaughtUp,
    /// An attempt to reach the store has failed. The watch retries, and resumes at its position.
    Interrupted(StreamError),
    /// The store responds again.
    Resumed,
}

impl KeyValue {
    pub(super) fn new(bucket: Bucket, info: &BucketInfo) -> Self {
        let BucketConfig { history, ttl, marker_ttl, .. } = info.config;
        Self {
            prefix: format!("$KV.{}.", bucket.subject_name()),
            bucket,
            has_history: history != Some(1),
            ttl,
            marker_ttl,
        }
    }

    /// Opens the bucket that accepts changes. For a mirror, that bucket is the origin, and otherwise it is this bucket.
    /// Reads from the returned bucket are never stale.
    ///
    /// # Errors
    /// [`BucketError::OriginAway`], [`BucketError::NoBucket`], or [`BucketError::Invalid`] if the origin is a mirror,
    /// too.
    pub async fn origin(&self) -> Result<Self, BucketError> {
        match self.bucket.open_origin().await? {
            Some((origin, info)) => Ok(Self::new(origin, &info)),
            None => Ok(self.clone()),
        }
    }

    /// Returns true if the bucket was a mirror when it was opened.
    #[must_use]
    pub const fn is_mirror(&self) -> bool {
        self.bucket.origin.is_some()
    }

    /// Returns the name of the bucket, as `NAME@SITE` if it was opened at a site or as an origin.
    #[must_use]
    pub fn title(&self) -> String {
        self.bucket.title()
    }

    /// Returns how long the bucket keeps a revision whose time to live is `ttl`. The result is based on the settings
    /// that the bucket had when it was opened.
    ///
    /// In a bucket with a history, the result is at least the lifetime of markers. The result never exceeds the
    /// bucket's own time to live.
    #[must_use]
    pub fn lifetime(&self, ttl: Duration) -> Duration {
        let ttl_min = match self.marker_ttl {
            Some(marker_ttl) if self.has_history => Duration::from_secs(marker_ttl.as_secs()),
            _ => Duration::ZERO,
        };
        ttl.max(ttl_min).min(self.ttl.unwrap_or(Duration::MAX))
    }

    /// Returns the value of a key, or `None` if it has none.
    ///
    /// # Errors
    /// [`BucketError::Invalid`] for a malformed key, [`BucketError::Incomplete`], or the error of the request.
    pub async fn get(&self, key: &str) -> Result<Option<Entry>, BucketError> {
        let read = || async { Ok(self.latest(&self.bucket, key).await?.filter(|entry| entry.change == Change::Put)) };
        self.bucket.find(read).await
    }

    /// Returns one revision of a key, which may be a delete marker. Returns `None` if the key has no such revision.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub async fn revision(&self, key: &str, revision: u64) -> Result<Option<Entry>, BucketError> {
        let subject = self.subject(key)?;
        if revision == 0 {
            return Ok(None);
        }
        let message = self.bucket.find(|| self.bucket.message(json!({ "seq": revision }))).await?;
        Ok(message.filter(|message| message.subject == subject).map(|message| Entry::new(message, &self.prefix)))
    }

    /// Sets the value of a key.
    ///
    /// # Errors
    /// As [`Self::put_with`].
    pub async fn put(&self, key: &str, value: impl Into<Bytes>) -> Result<u64, BucketError> {
        self.put_with(key, value, Condition::Always, None).await
    }

    /// Sets the value of a key, if the key has no value.
    ///
    /// # Errors
    /// As [`Self::put_with`].
    pub async fn create(&self, key: &str, value: impl Into<Bytes>) -> Result<u64, BucketError> {
        self.put_with(key, value, Condition::Absent, None).await
    }

    /// Sets the value of a key whose latest revision is `revision`.
    ///
    /// # Errors
    /// As [`Self::put_with`].
    pub async fn update(&self, key: &str, value: impl Into<Bytes>, revision: u64) -> Result<u64, BucketError> {
        self.put_with(key, value, Condition::Revision(revision), None).await
    }

    /// Sets the value of a key under a condition. With `ttl`, in whole seconds, the value expires after
    /// [`Self::lifetime`].
    ///
    /// # Errors
    /// [`BucketError::Conflict`] if the condition does not hold. In a bucket with a history, `ttl` requires
    /// [`Condition::Absent`], because the previous value would reappear when the new one expires.
    pub async fn put_with(
        &self,
        key: &str,
        value: impl Into<Bytes>,
        condition: Condition,
        ttl: Option<Duration>,
    ) -> Result<u64, BucketError> {
        self.put_with_headers(key, value, Headers::new(), condition, ttl).await
    }

    /// Like [`Self::put_with`], but also stores headers that describe the value, such as `Content-Encoding`.
    ///
    /// # Errors
    /// As [`Self::put_with`]. A header name that begins with `Nats-`, `Glocal-` or `KV-` causes
    /// [`BucketError::Invalid`].
    pub async fn put_with_headers(
        &self,
        key: &str,
        value: impl Into<Bytes>,
        headers: Headers,
        condition: Condition,
        ttl: Option<Duration>,
    ) -> Result<u64, BucketError> {
        check_headers(&headers)?;
        let may_replace = !matches!(condition, Condition::Absent | Condition::Revision(0));
        if ttl.is_some() && may_replace && self.origin().await?.has_history {
            let rule = "in a bucket with a history, only a key without a value can get a time to live: \
                        the value before would return at the expiry";
            return Err(BucketError::Invalid(rule.to_owned()));
        }
        let publish = with_ttl(Publish { headers, ..Publish::new(self.subject(key)?, value) }, ttl)?;
        self.store(key, publish, condition).await
    }

    /// Deletes a key, and keeps its history. Stores a delete marker even if the key has no value.
    ///
    /// # Errors
    /// [`BucketError::Conflict`] if the condition does not hold.
    pub async fn delete(&self, key: &str, condition: Condition) -> Result<u64, BucketError> {
        let marker = with_header(Publish::new(self.subject(key)?, ""), OPERATION_HEADER, "DEL");
        self.store(key, marker, condition).await
    }

    /// Deletes a key with its history. Only a delete marker remains. The marker expires after `ttl`, or without `ttl`
    /// when a value would.
    ///
    /// # Errors
    /// [`BucketError::Conflict`] if the condition does not hold.
    pub async fn purge(&self, key: &str, condition: Condition, ttl: Option<Duration>) -> Result<u64, BucketError> {
        let marker = with_header(Publish::new(self.subject(key)?, ""), OPERATION_HEADER, "PURGE");
        let marker = with_header(marker, "Nats-Rollup", "sub");
        self.store(key, with_ttl(marker, ttl)?, condition).await
    }

    /// Removes the markers of deleted, purged and expired keys, together with the history of these keys. Only markers
    /// that are at least `older_than` old are removed. Returns the number of removed markers.
    ///
    /// Compaction also works in a full bucket. A watcher that has not yet read a removed marker misses that deletion.
    ///
    /// # Errors
    /// The error of a failed request. The markers that were processed before the failure are removed.
    pub async fn compact(&self, older_than: Duration) -> Result<u64, BucketError> {
        let bucket = self.origin().await?.bucket;
        let selection = Selection { headers_only: true, ..self.selection(">", WatchFrom::Latest)? };
        let is_marker = |message: &StoredMessage| Change::of(message) != Change::Put;
        bucket.remove_markers(Reader::new(&bucket, selection), older_than, is_marker).await
    }

    /// Returns the sorted keys that have a value and match a filter, such as `>` or `log.*`.
    ///
    /// # Errors
    /// [`BucketError::Invalid`] for a malformed filter, or the error of a request.
    pub async fn keys(&self, filter: &str) -> Result<Vec<String>, BucketError> {
        let selection = Selection { headers_only: true, ..self.selection(filter, WatchFrom::Latest)? };
        let mut reader = Reader::for_listing(&self.bucket, selection);
        let mut keys = BTreeSet::new();
        // A key that changes during the listing is delivered again, and its latest change decides.
        while let Some(message) = reader.next_stored().await? {
            let entry = Entry::new(message, &self.prefix);
            if entry.change == Change::Put {
                keys.insert(entry.key);
            } else {
                keys.remove(&entry.key);
            }
        }
        Ok(keys.into_iter().collect())
    }

    /// Lists the keys of [`Self::keys`] one by one, unsorted.
    ///
    /// # Errors
    /// [`BucketError::Invalid`] for a malformed filter.
    pub fn names(&self, filter: &str) -> Result<Names, BucketError> {
        let selection = Selection { headers_only: true, ..self.selection(filter, WatchFrom::Latest)? };
        let source = NameSource::Keys { prefix: self.prefix.clone() };
        Ok(Names { reader: Reader::for_listing(&self.bucket, selection), source })
    }

    /// Returns the stored revisions of a key, oldest first.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub async fn history(&self, key: &str) -> Result<Vec<Entry>, BucketError> {
        // Refuse wildcards, which the selection would accept.
        self.subject(key)?;
        let mut reader = Reader::for_listing(&self.bucket, self.selection(key, WatchFrom::Revision(1))?);
        let mut entries = Vec::new();
        while let Some(message) = reader.next_stored().await? {
            entries.push(Entry::new(message, &self.prefix));
        }
        Ok(entries)
    }

    /// Watches the keys that match a filter. The watch survives restarts of the store and of the client's broker, and
    /// never returns a revision twice. It misses a revision only if the bucket deletes that revision before the watch
    /// reads it.
    ///
    /// # Errors
    /// As [`Self::keys`].
    pub async fn watch(&self, filter: &str, from: WatchFrom) -> Result<Watch, BucketError> {
        let reader = Reader::open(&self.bucket, self.selection(filter, from)?).await?;
        Ok(Watch { reader, prefix: self.prefix.clone() })
    }

    async fn latest(&self, bucket: &Bucket, key: &str) -> Result<Option<Entry>, BucketError> {
        let message = bucket.latest(&self.subject(key)?).await?;
        Ok(message.map(|message| Entry::new(message, &self.prefix)))
    }

    /// Publishes a change under a condition, and returns its revision.
    async fn store(&self, key: &str, publish: Publish, condition: Condition) -> Result<u64, BucketError> {
        match condition {
            Condition::Always => self.publish(key, publish, None).await,
            Condition::Revision(revision) => self.publish(key, publish, Some(revision)).await,
            Condition::Absent => match self.publish(key, publish.clone(), Some(0)).await {
                // The key has a revision. If that is a delete marker or has since expired, the key is still absent, so
                // retry on top of it.
                Err(conflict @ BucketError::Conflict(_)) => match self.latest(self.bucket.writable(), key).await? {
                    Some(entry) if entry.change == Change::Put => Err(conflict),
                    marker => self.publish(key, publish, Some(marker.map_or(0, |marker| marker.revision))).await,
                },
                result => result,
            },
        }
    }

    /// Publishes a change. With `expected`, the key's latest revision must be that number, where 0 means no revision.
    async fn publish(&self, key: &str, mut publish: Publish, expected: Option<u64>) -> Result<u64, BucketError> {
        if let Some(revision) = expected {
            publish = with_header(publish, "Nats-Expected-Last-Subject-Sequence", &revision.to_string());
        }
        match self.bucket.writable().streams.publish(publish).await {
            Ok(stored) => Ok(stored.seq),
            Err(error) if error.kind() == Some(ErrorKind::WrongLastSequence) => {
                Err(BucketError::Conflict(key.to_owned()))
            }
            Err(error @ StreamError::Request(RequestError::NoResponders(_))) => {
                // Either the home is unreachable or the bucket was deleted. Query the bucket, so that a deletion is
                // reported as `NoBucket`.
                if self.bucket.open_origin().await?.is_none() {
                    self.bucket.info().await?;
                }
                Err(error.into())
            }
            Err(error) => Err(error.into()),
        }
    }

    fn subject(&self, key: &str) -> Result<String, BucketError> {
        let subject = format!("{}{key}", self.prefix);
        if !key.split('.').all(is_word) {
            return Err(malformed("key", key, WORDS));
        }
        RawName::parse(subject.as_bytes()).map_err(|error| malformed("key", key, error))?;
        Ok(subject)
    }

    fn selection(&self, keys: &str, from: WatchFrom) -> Result<Selection, BucketError> {
        let filter = format!("{}{keys}", self.prefix);
        if !keys.split('.').all(|token| is_word(token) || token == "*" || token == ">") {
            return Err(malformed("filter", keys, format_args!("{WORDS}; '*' is any word, and a last '>' the rest")));
        }
        RawFilter::parse(filter.as_bytes()).map_err(|error| malformed("filter", keys, error))?;
        Ok(Selection { filter, from, headers_only: false, batch: BUCKET_BATCH_MAX })
    }
}

impl Watch {
    /// Waits for the next event, however long an outage lasts. No revision is lost if the future is dropped.
    ///
    /// # Errors
    /// [`BucketError::NoBucket`] or [`BucketError::Replaced`] if the bucket no longer exists. The call also fails after
    /// a refusal, or if the client is closed.
    pub async fn next(&mut self) -> Result<Watched, BucketError> {
        Ok(match self.reader.step().await? {
            Step::Message(message) => Watched::Entry(Entry::new(message, &self.prefix)),
            Step::CaughtUp => Watched::CaughtUp,
            Step::Interrupted(error) => Watched::Interrupted(error),
            Step::Resumed => Watched::Resumed,
        })
    }

    /// Closes the watch. A watch that is dropped instead counts as one of the tenant's consumers for another 30 s.
    pub async fn close(mut self) {
        self.reader.close().await;
    }
}

impl Change {
    fn of(message: &StoredMessage) -> Self {
        // Markers that the home writes itself have a reason header instead of an operation header.
        match (message.headers.value(OPERATION_HEADER), message.headers.value("Nats-Marker-Reason")) {
            (Some("DEL"), _) | (None, Some("Remove")) => Self::Delete,
            (Some("PURGE"), _) | (None, Some(_)) => Self::Purge,
            _ => Self::Put,
        }
    }
}

impl Entry {
    pub(super) fn new(message: StoredMessage, prefix: &str) -> Self {
        let change = Change::of(&message);
        let key = message.subject.strip_prefix(prefix).unwrap_or(&message.subject).to_owned();
        Self {
            key,
            value: message.payload,
            revision: message.seq,
            time: message.time,
            change,
            headers: message.headers,
        }
    }
}

impl fmt::Debug for Entry {
    /// Omits the value: payloads are never logged.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entry")
            .field("key", &self.key)
            .field("revision", &self.revision)
            .field("change", &self.change)
            .finish_non_exhaustive()
    }
}

/// The syntax of a key, as stated in errors.
const WORDS: &str = "a key has words of ASCII letters, digits, '-', '_', '/' and '=', with one dot between two words";

fn is_word(token: &str) -> bool {
    !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_/=".contains(&byte))
}

fn malformed(what: &str, text: &str, rule: impl fmt::Display) -> BucketError {
    BucketError::Invalid(format!("the {what} '{text}' is malformed: {rule}"))
}

/// Refuses headers that would change the meaning of a put, or leave no space for its condition and time-to-live
/// headers.
fn check_headers(headers: &Headers) -> Result<(), BucketError> {
    let is_reserved = |name: &str| ["Nats-", "Glocal-", "KV-"].iter().any(|start| name.starts_with(start));
    if let Some((name, _)) = headers.iter().find(|(name, _)| is_reserved(name)) {
        return Err(BucketError::Invalid(format!("the header '{name}' is reserved for the bucket itself")));
    }
    let bytes_max = HEADERS_BYTES_MAX / 2;
    if headers.encode().len() > bytes_max {
        return Err(BucketError::Invalid(format!("the headers of a value have at most {bytes_max} bytes")));
    }
    Ok(())
}

fn with_ttl(publish: Publish, ttl: Option<Duration>) -> Result<Publish, BucketError> {
    match ttl {
        None => Ok(publish),
        Some(ttl) if ttl.is_zero() || ttl.subsec_nanos() != 0 => {
            Err(BucketError::Invalid("the time to live of a key is a whole number of seconds, at least 1s".to_owned()))
        }
        Some(ttl) => Ok(with_header(publish, "Nats-TTL", &ttl.as_secs().to_string())),
    }
}
