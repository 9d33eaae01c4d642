//! Buckets of objects. An object is a series of chunks under `$O.<bucket>.C.<id>`, and a description in JSON under
//! `$O.<bucket>.M.<name in base64>`.
//!
//! Each put has a new id and stores its description last, so readers get either the old object or the new one. The
//! description is written with a compare-and-set on the revision that its writer has read. Exactly one writer therefore
//! replaces the old description, and that writer deletes the old chunks.

mod chunks;
mod download;
mod info;
mod part;
mod upload;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE;
use glocal_core::jetstream::ErrorKind;
use glocal_core::limits::{OBJECT_CHUNK_BYTES, RAW_BYTES_MAX};
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt as _};

pub use download::Download;
pub use info::{ObjectInfo, ObjectLink, ObjectMeta};
pub use part::Part;
pub use upload::Upload;

use super::names::{NameSource, Names};
use super::reader::{Reader, Selection, WatchFrom};
use super::{Bucket, BucketError, BucketInfo, with_header};
use crate::limits::BUCKET_BATCH_MAX;
use crate::message::Publish;
use crate::stored::StoredMessage;
use crate::streams::Streams;

/// Maximum number of links that a get follows. Clients refuse to link to a link, but a target can become one.
const OBJECT_LINKS_MAX: usize = 8;

/// An open bucket of objects; see [`crate::Streams::object_store`].
///
/// A mirror serves reads locally, and sends changes to its origin. While a mirror is known to be incomplete, lists fail
/// with [`BucketError::Incomplete`], and so do reads that find nothing.
///
/// ```no_run
/// # async fn example(streams: glocal_client::Streams) -> Result<(), Box<dyn std::error::Error>> {
/// use glocal_client::{BucketConfig, BucketKind, ObjectMeta};
///
/// streams.create_bucket(BucketKind::Objects, "models", &BucketConfig::default()).await?;
/// let models = streams.object_store("models").await?;
/// models.put(ObjectMeta::new("small"), tokio::fs::File::open("small.bin").await?).await?;
///
/// let mut download = models.get("small").await?;
/// while let Some(chunk) = download.next().await? {
///     println!("{} of {} bytes", chunk.len(), download.info().size);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct ObjectStore {
    bucket: Bucket,
}

impl ObjectStore {
    pub(super) const fn new(bucket: Bucket) -> Self {
        Self { bucket }
    }

    /// Opens the bucket that accepts changes. For a mirror, that bucket is the origin, and otherwise it is this bucket.
    /// Reads from the returned bucket are never stale.
    ///
    /// # Errors
    /// As [`crate::KeyValue::origin`].
    pub async fn origin(&self) -> Result<Self, BucketError> {
        match self.bucket.open_origin().await? {
            Some((origin, _)) => Ok(Self::new(origin)),
            None => Ok(self.clone()),
        }
    }

    /// Returns the name of the bucket, as `NAME@SITE` if it was opened at a site or as an origin.
    #[must_use]
    pub fn title(&self) -> String {
        self.bucket.title()
    }

    /// Returns a handle for the store that holds this bucket.
    #[must_use]
    pub const fn streams(&self) -> &Streams {
        &self.bucket.streams
    }

    /// Returns the settings and the size of the bucket.
    ///
    /// # Errors
    /// [`BucketError::NoBucket`].
    pub async fn bucket_info(&self) -> Result<BucketInfo, BucketError> {
        self.bucket.info().await
    }

    /// Stores all bytes of a reader as an object. Replaces an earlier object with the same name.
    ///
    /// # Errors
    /// [`BucketError::Read`], or an error of [`Upload`].
    pub async fn put(&self, meta: ObjectMeta, mut contents: impl AsyncRead + Unpin) -> Result<ObjectInfo, BucketError> {
        let mut upload = self.origin().await?.upload(meta)?;
        let mut buffer = vec![0; OBJECT_CHUNK_BYTES];
        let error = loop {
            let written = match contents.read(&mut buffer).await {
                Ok(0) => return upload.finish().await,
                Ok(bytes) => upload.write(buffer.get(..bytes).unwrap_or_default()).await,
                Err(error) => Err(BucketError::Read(error)),
            };
            if let Err(error) = written {
                break error;
            }
        };
        upload.abort().await;
        Err(error)
    }

    /// Starts an upload, to which the caller writes the object's bytes in parts. On a mirror, the upload waits a minute
    /// for an unreachable origin. [`Self::origin`] detects an unreachable origin at once.
    ///
    /// # Errors
    /// [`BucketError::Invalid`] for an empty or overlong name.
    pub fn upload(&self, meta: ObjectMeta) -> Result<Upload, BucketError> {
        self.description_subject(&meta.name)?;
        Ok(Upload::new(Self::new(self.bucket.writable().clone()), meta))
    }

    /// Begins to read an object. Follows links, also into other buckets.
    ///
    /// # Errors
    /// [`BucketError::NoObject`], [`BucketError::Link`], or [`BucketError::Damaged`].
    pub async fn get(&self, name: &str) -> Result<Download, BucketError> {
        let broken = |reason: String| BucketError::Link { name: name.to_owned(), reason };
        let mut store = self.clone();
        let mut info = self.info(name).await?;
        for _ in 0..=OBJECT_LINKS_MAX {
            let Some(ObjectLink { bucket, name: target }) = &info.link else { return Download::new(store, info) };
            let Some(target) = target else {
                return Err(broken(format!("leads to the whole bucket '{bucket}', not to an object")));
            };
            let dangling = |error| match error {
                BucketError::Invalid(_) | BucketError::NoBucket(_) | BucketError::NoObject(_) => {
                    broken(format!("leads to '{target}' in the bucket '{bucket}', but {error}"))
                }
                error => error,
            };
            if bucket != store.bucket.subject_name() {
                store = self.bucket.streams.object_store(bucket).await.map_err(dangling)?;
            }
            info = store.info(target).await.map_err(dangling)?;
        }
        Err(broken(format!("leads in a circle, or through more than {OBJECT_LINKS_MAX} links")))
    }

    /// Returns the metadata of an object or a link.
    ///
    /// # Errors
    /// [`BucketError::NoObject`], or [`BucketError::Damaged`] for malformed metadata.
    pub async fn info(&self, name: &str) -> Result<ObjectInfo, BucketError> {
        let read = || async {
            let Some(message) = self.fetch_description(name).await? else { return Ok(None) };
            ObjectInfo::read(&self.bucket.name, &message)
        };
        self.bucket.find(read).await?.ok_or_else(|| BucketError::NoObject(name.to_owned()))
    }

    /// Returns all objects and links, sorted by name. Logs a warning for each entry with malformed metadata.
    ///
    /// # Errors
    /// The error of a request.
    pub async fn list(&self) -> Result<Vec<ObjectInfo>, BucketError> {
        let (objects, malformed) = self.list_reporting().await?;
        for error in malformed {
            tracing::warn!("{}", glocal_core::text::printable(error.to_string().as_bytes()));
        }
        Ok(objects)
    }

    /// Like [`Self::list`], but also returns an error for each entry that the list omits.
    ///
    /// # Errors
    /// As [`Self::list`].
    pub async fn list_reporting(&self) -> Result<(Vec<ObjectInfo>, Vec<BucketError>), BucketError> {
        let (mut objects, mut malformed) = (Vec::new(), Vec::new());
        for object in self.descriptions().await? {
            match object {
                Ok(object) => objects.push(object),
                Err(error) => malformed.push(error),
            }
        }
        objects.sort_by(|a, b| a.meta.name.cmp(&b.meta.name));
        Ok((objects, malformed))
    }

    /// Lists the names of all objects and links one by one, unsorted.
    #[must_use]
    pub fn names(&self) -> Names {
        Names { reader: self.description_reader(), source: NameSource::Objects { bucket: self.bucket.name.clone() } }
    }

    /// Deletes an object or a link. Deleting a link leaves its target. Deletion also works in a full bucket.
    ///
    /// # Errors
    /// [`BucketError::NoObject`], or [`BucketError::Changed`] if another client has changed the object meanwhile.
    pub async fn delete(&self, name: &str) -> Result<(), BucketError> {
        self.delete_if(name, |_| true).await
    }

    /// Deletes an object if `holds` returns true for its metadata. `holds` receives `None` for malformed metadata.
    ///
    /// # Errors
    /// [`BucketError::Unexpected`], or an error of [`Self::delete`].
    pub async fn delete_if(
        &self,
        name: &str,
        holds: impl FnOnce(Option<&ObjectInfo>) -> bool,
    ) -> Result<(), BucketError> {
        self.origin().await?.delete_here(name, holds).await
    }

    /// Implements [`Self::delete_if`] on a bucket that is not a mirror.
    async fn delete_here(
        &self,
        name: &str,
        holds: impl FnOnce(Option<&ObjectInfo>) -> bool,
    ) -> Result<(), BucketError> {
        let missing = || BucketError::NoObject(name.to_owned());
        let old = self.fetch_description(name).await?.ok_or_else(missing)?;
        // An object with a malformed description can be deleted, too.
        let object = match ObjectInfo::read(&self.bucket.name, &old) {
            Ok(info) => Some(info.ok_or_else(missing)?),
            Err(_) => None,
        };
        if !holds(object.as_ref()) {
            return Err(BucketError::Unexpected(name.to_owned()));
        }
        let id = object.map(|object| object.id);
        let marker = info::deletion(&self.bucket.name, name, id.as_deref().unwrap_or_default());
        match self.store_description(name, &marker, Some(&old)).await {
            Err(error) if error.is_full() => {
                // A full bucket refuses the marker, so purge the description without leaving one.
                let description = json!({ "filter": old.subject, "seq": old.seq.saturating_add(1) });
                self.bucket.api("STREAM.PURGE", description).await?;
            }
            result => drop(result?),
        }
        if let Some(id) = id {
            self.delete_chunks(&id).await?;
        }
        Ok(())
    }

    /// Deletes orphaned chunks, such as those that a killed upload leaves behind. Keeps the chunks of any upload that
    /// has stored a chunk within `idle`. Returns the number of deleted chunks.
    ///
    /// # Errors
    /// [`BucketError::Damaged`] if an object's metadata is malformed, because its chunks are then unknown. In that
    /// case, nothing is deleted.
    pub async fn prune(&self, idle: Duration) -> Result<u64, BucketError> {
        let store = self.origin().await?;
        // List the chunks before the descriptions, so that an upload that finishes in between keeps its chunks.
        let mut unused = store.chunk_ids().await?;
        for object in store.descriptions().await? {
            unused.remove(&object?.id);
        }
        let mut deleted = 0;
        for id in unused {
            let last = store.bucket.locate(json!({ "last_by_subj": store.chunk_subject(&id) })).await?;
            if last.is_some_and(|(_, time)| time.elapsed().unwrap_or_default() >= idle) {
                deleted += store.delete_chunks(&id).await?;
            }
        }
        Ok(deleted)
    }

    /// Removes the delete markers of objects. Only markers that are at least `older_than` old are removed. Returns the
    /// number of removed markers.
    ///
    /// # Errors
    /// The error of a failed request. The markers that were processed before the failure are removed.
    pub async fn compact(&self, older_than: Duration) -> Result<u64, BucketError> {
        let is_marker = |message: &StoredMessage| matches!(ObjectInfo::read(&self.bucket.name, message), Ok(None));
        let store = self.origin().await?;
        store.bucket.remove_markers(store.description_reader(), older_than, is_marker).await
    }

    /// Reads the message with the description of an object.
    async fn fetch_description(&self, name: &str) -> Result<Option<StoredMessage>, BucketError> {
        let found = self.bucket.latest(&self.description_subject(name)?).await?;
        match info::latin_1(name) {
            // nats.js encodes names in Latin-1, so try that subject too.
            Some(bytes) if found.is_none() => {
                self.bucket.latest(&format!("$O.{}.M.{}", self.bucket.subject_name(), URL_SAFE.encode(bytes))).await
            }
            _ => Ok(found),
        }
    }

    fn description_reader(&self) -> Reader {
        let filter = format!("$O.{}.M.>", self.bucket.subject_name());
        // Each description replaces its predecessor, so reading from the start yields only the latest ones.
        let selection =
            Selection { filter, from: WatchFrom::Revision(1), headers_only: false, batch: BUCKET_BATCH_MAX };
        Reader::for_listing(&self.bucket, selection)
    }

    /// Reads the descriptions of all objects that are not deleted.
    async fn descriptions(&self) -> Result<Vec<Result<ObjectInfo, BucketError>>, BucketError> {
        let mut reader = self.description_reader();
        let mut objects = BTreeMap::new();
        while let Some(message) = reader.next_stored().await? {
            match ObjectInfo::read(&self.bucket.name, &message).transpose() {
                Some(object) => objects.insert(message.subject, object),
                None => objects.remove(&message.subject),
            };
        }
        Ok(objects.into_values().collect())
    }

    /// Stores a description in the place of `old`, which is `None` for a new name. Returns the new revision.
    async fn store_description(
        &self,
        name: &str,
        description: &Value,
        old: Option<&StoredMessage>,
    ) -> Result<u64, BucketError> {
        let (subject, replaced) = match old {
            Some(old) => (old.subject.clone(), old.seq),
            None => (self.description_subject(name)?, 0),
        };
        let publish = Publish::new(subject, description.to_string());
        let publish = with_header(publish, "Nats-Rollup", "sub");
        let publish = with_header(publish, "Nats-Expected-Last-Subject-Sequence", &replaced.to_string());
        match self.bucket.streams.publish(publish).await {
            Ok(stored) => Ok(stored.seq),
            Err(error) if error.kind() == Some(ErrorKind::WrongLastSequence) => {
                Err(BucketError::Changed(name.to_owned()))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the ids under which the bucket has chunks.
    async fn chunk_ids(&self) -> Result<BTreeSet<String>, BucketError> {
        let prefix = self.chunk_subject("");
        let mut ids = BTreeSet::new();
        let mut offset = 0;
        loop {
            let query = json!({ "subjects_filter": format!("{prefix}*"), "offset": offset });
            let response = self.bucket.api_with_retries("STREAM.INFO", query).await?;
            let Some(page) = response.pointer("/state/subjects").and_then(Value::as_object) else { return Ok(ids) };
            let known = ids.len();
            let found = page.keys().filter_map(|subject| subject.strip_prefix(&prefix));
            ids.extend(found.filter(|id| info::is_id(id)).map(str::to_owned));
            offset += page.len() as u64;
            let is_last_page = response.get("total").and_then(Value::as_u64).is_none_or(|total| offset >= total);
            if ids.len() == known || is_last_page {
                return Ok(ids);
            }
        }
    }

    /// Returns the number of chunks with an id.
    async fn count_chunks(&self, id: &str) -> Result<u64, BucketError> {
        let subject = self.chunk_subject(id);
        let response = self.bucket.api_with_retries("STREAM.INFO", json!({ "subjects_filter": subject })).await?;
        let count = response.pointer("/state/subjects").and_then(|subjects| subjects.get(&subject));
        Ok(count.and_then(Value::as_u64).unwrap_or(0))
    }

    /// Returns the error for chunks that do not match their description: `Changed` if another client has replaced or
    /// deleted the object, otherwise `Damaged`.
    async fn mismatch_error(&self, info: &ObjectInfo, reason: String) -> BucketError {
        let name = info.meta.name.clone();
        match self.info(&name).await {
            Ok(current) if current.id != info.id => BucketError::Changed(name),
            Err(BucketError::NoObject(_) | BucketError::Incomplete { .. }) => BucketError::Changed(name),
            _ => BucketError::Damaged { name, reason },
        }
    }

    /// Deletes the chunks with an id, and returns their number.
    async fn delete_chunks(&self, id: &str) -> Result<u64, BucketError> {
        // A link may have no id.
        if id.is_empty() {
            return Ok(0);
        }
        let response =
            self.bucket.api_with_retries("STREAM.PURGE", json!({ "filter": self.chunk_subject(id) })).await?;
        Ok(response.get("purged").and_then(Value::as_u64).unwrap_or(0))
    }

    /// Deletes chunks that no object needs. A failure only wastes storage, so it is logged and not returned.
    async fn discard_chunks(&self, id: &str) {
        match self.delete_chunks(id).await {
            Ok(_) | Err(BucketError::NoBucket(_)) => {}
            Err(error) => self.warn_of_unused_chunks(&error.to_string()),
        }
    }

    fn warn_of_unused_chunks(&self, cause: &str) {
        let bucket = &self.bucket.name;
        tracing::warn!("unused chunks stay ({cause}); 'glocal object prune {bucket}' deletes them");
    }

    fn chunk_subject(&self, id: &str) -> String {
        format!("$O.{}.C.{id}", self.bucket.subject_name())
    }

    fn description_subject(&self, name: &str) -> Result<String, BucketError> {
        let prefix = format!("$O.{}.M.", self.bucket.subject_name());
        // Base64 encodes three bytes as four characters.
        let bytes_max = (RAW_BYTES_MAX - prefix.len()) / 4 * 3;
        if !(1..=bytes_max).contains(&name.len()) {
            return Err(BucketError::Invalid(format!("an object's name in this bucket has 1 to {bytes_max} bytes")));
        }
        Ok(prefix + &URL_SAFE.encode(name))
    }
}
