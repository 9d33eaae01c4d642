//! Creates, opens and manages *buckets*: key-value stores and object stores, each built on a stream.
//! `docs/develop/buckets.md` describes them.
//!
//! Streams, subjects and headers follow the conventions of NATS clients (ADR-8 and ADR-20 of NATS), so that this
//! library and NATS clients can read each other's data. Buckets exist only in the client; the broker sees ordinary
//! streams.

mod config;
mod error;
mod key_value;
mod life;
mod markers;
mod mirror;
mod names;
mod objects;
mod reader;
mod retry;

use glocal_core::jetstream::ErrorKind;
use serde_json::{Value, json};

pub use config::{BucketConfig, BucketInfo, BucketKind};
pub use error::BucketError;
pub use key_value::{Change, Condition, Entry, KeyValue, Watch, Watched};
pub use names::Names;
pub use objects::{Download, ObjectInfo, ObjectLink, ObjectMeta, ObjectStore, Part, Upload};
pub use reader::WatchFrom;
use retry::RetryBudget;

use crate::error::{RequestError, StreamError};
use crate::message::Publish;
use crate::stored::StoredMessage;
use crate::streams::Streams;

impl Streams {
    /// Opens a key-value bucket.
    ///
    /// # Errors
    /// [`BucketError::NoBucket`].
    pub async fn key_value(&self, name: &str) -> Result<KeyValue, BucketError> {
        let (bucket, info) = Bucket::new(self, BucketKind::KeyValue, name)?.open().await?;
        Ok(KeyValue::new(bucket, &info))
    }

    /// Opens a bucket of objects.
    ///
    /// # Errors
    /// [`BucketError::NoBucket`].
    pub async fn object_store(&self, name: &str) -> Result<ObjectStore, BucketError> {
        let (bucket, _) = Bucket::new(self, BucketKind::Objects, name)?.open().await?;
        Ok(ObjectStore::new(bucket))
    }

    /// Creates a bucket. Changes nothing if it exists with exactly these settings.
    ///
    /// # Errors
    /// [`BucketError::Invalid`], or the store's refusal. The refusal is [`ErrorKind::StreamExists`] if the bucket
    /// exists with other settings.
    pub async fn create_bucket(
        &self,
        kind: BucketKind,
        name: &str,
        config: &BucketConfig,
    ) -> Result<BucketInfo, BucketError> {
        let bucket = Bucket::new(self, kind, name)?;
        let settings = config.apply_to(kind, kind.default_settings(name))?;
        bucket.describe(&bucket.api("STREAM.CREATE", settings).await?)
    }

    /// Changes the settings that are set in `config`. Lowering the history or the time to live deletes the excess
    /// entries at once.
    ///
    /// # Errors
    /// [`BucketError::Invalid`], [`BucketError::NoBucket`], or the store's refusal.
    pub async fn update_bucket(
        &self,
        kind: BucketKind,
        name: &str,
        config: &BucketConfig,
    ) -> Result<BucketInfo, BucketError> {
        let bucket = Bucket::new(self, kind, name)?;
        let stream = bucket.api("STREAM.INFO", Value::Null).await?;
        // A stream that only has the bucket's name must not be changed.
        bucket.describe(&stream)?;
        let settings = config.apply_to(kind, stream.get("config").cloned().unwrap_or_default())?;
        bucket.describe(&bucket.api("STREAM.UPDATE", settings).await?)
    }

    /// Returns the settings and the size of a bucket.
    ///
    /// # Errors
    /// [`BucketError::NoBucket`].
    pub async fn bucket_info(&self, kind: BucketKind, name: &str) -> Result<BucketInfo, BucketError> {
        Bucket::new(self, kind, name)?.info().await
    }

    /// Returns the tenant's buckets of one kind.
    ///
    /// # Errors
    /// [`BucketError::Stream`].
    pub async fn buckets(&self, kind: BucketKind) -> Result<Vec<BucketInfo>, BucketError> {
        let streams = self.list("STREAM.LIST", "streams").await?;
        Ok(streams.iter().filter_map(|stream| BucketInfo::of_stream(kind, stream)).collect())
    }

    /// Deletes a bucket with all its contents.
    ///
    /// # Errors
    /// [`BucketError::NoBucket`], also if a stream has the name of the bucket's stream but is not a bucket.
    pub async fn delete_bucket(&self, kind: BucketKind, name: &str) -> Result<(), BucketError> {
        let bucket = Bucket::new(self, kind, name)?;
        // A stream that only has the bucket's name must not be deleted.
        bucket.info().await?;
        bucket.api("STREAM.DELETE", Value::Null).await.map(drop)
    }
}

/// Requests about the stream of one bucket.
#[derive(Clone, Debug)]
struct Bucket {
    streams: Streams,
    kind: BucketKind,
    name: String,
    stream: String,
    /// Bucket that this bucket mirrors. It is set only after [`Self::open`].
    origin: Option<Box<Self>>,
    /// True if this handle was obtained as the origin of a mirror.
    is_origin: bool,
}

impl Bucket {
    fn new(streams: &Streams, kind: BucketKind, name: &str) -> Result<Self, BucketError> {
        kind.check_name(name)?;
        let stream = kind.stream(name);
        Ok(Self { streams: streams.clone(), kind, name: name.to_owned(), stream, origin: None, is_origin: false })
    }

    async fn info(&self) -> Result<BucketInfo, BucketError> {
        self.describe(&self.api("STREAM.INFO", Value::Null).await?)
    }

    fn describe(&self, stream: &Value) -> Result<BucketInfo, BucketError> {
        BucketInfo::of_stream(self.kind, stream).ok_or_else(|| BucketError::NoBucket(self.title()))
    }

    /// Sends a request whose subject ends with the name of the stream.
    async fn api(&self, request: &str, body: Value) -> Result<Value, BucketError> {
        self.streams.api(&format!("{request}.{}", self.stream), body).await.map_err(|error| self.bucket_error(error))
    }

    /// Sends an idempotent request, and retries it during an outage until the retry budget is spent.
    async fn api_with_retries(&self, request: &str, body: Value) -> Result<Value, BucketError> {
        let mut budget = RetryBudget::of(&self.streams);
        loop {
            match self.api(request, body.clone()).await {
                Ok(response) => return Ok(response),
                Err(error) => budget.pause_before_retry(error).await?,
            }
        }
    }

    /// Reads the message that `which` selects.
    async fn message(&self, which: Value) -> Result<Option<StoredMessage>, BucketError> {
        match self.streams.message(&self.stream, which).await {
            Ok(message) => Ok(Some(message)),
            Err(error) if error.kind() == Some(ErrorKind::NoMessage) => Ok(None),
            Err(error) => Err(self.bucket_error(error)),
        }
    }

    /// Returns the sequence and the time of the message that `which` selects.
    async fn locate(&self, which: Value) -> Result<Option<(u64, std::time::SystemTime)>, BucketError> {
        match self.streams.locate(&self.stream, which).await {
            Ok(found) => Ok(Some(found)),
            Err(error) if error.kind() == Some(ErrorKind::NoMessage) => Ok(None),
            Err(error) => Err(self.bucket_error(error)),
        }
    }

    /// Reads the latest message of a subject.
    async fn latest(&self, subject: &str) -> Result<Option<StoredMessage>, BucketError> {
        self.message(json!({ "last_by_subj": subject })).await
    }

    /// Converts an error about the stream into one that names the bucket.
    fn bucket_error(&self, error: StreamError) -> BucketError {
        let is_unreachable = matches!(error, StreamError::Request(RequestError::NoResponders(_)));
        match error.kind() {
            Some(ErrorKind::StreamNotFound) => BucketError::NoBucket(self.title()),
            None if is_unreachable && self.is_origin => BucketError::OriginAway(self.title()),
            _ => error.into(),
        }
    }
}

/// Adds a header. The caller must pass a valid constant name and a short word or number, so that adding cannot fail.
fn with_header(mut publish: Publish, name: &'static str, value: &str) -> Publish {
    let _ = publish.headers.add(name, value);
    publish
}
