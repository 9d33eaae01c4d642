//! Uploads an object to a bucket: first its chunks, then its metadata, which makes the object visible.

use std::fmt;
use std::time::SystemTime;

use aws_lc_rs::digest::{Context, SHA256};
use glocal_core::limits::OBJECT_CHUNK_BYTES;

use super::chunks::Chunks;
use super::{ObjectInfo, ObjectMeta, ObjectStore};
use crate::buckets::BucketError;
use crate::buckets::retry::RetryBudget;

/// Writer of one object; see [`ObjectStore::upload`]. Readers get the old object until [`Upload::finish`].
///
/// An upload resumes after an outage of up to a minute. After an error, call [`Upload::abort`]. If the upload is
/// dropped instead, a background task deletes its chunks, provided that the runtime and the client are still running.
pub struct Upload {
    store: ObjectStore,
    meta: ObjectMeta,
    chunks: Chunks,
    chunk_bytes: usize,
    /// Bytes of the next chunk, which is not full yet.
    buffer: Vec<u8>,
    digest: Context,
    size: u64,
    /// True during a write, and after one that has failed or was cancelled.
    is_broken: bool,
}

/// An attempt to store the description.
struct Attempt {
    /// Revision of the description that the attempt replaces, or 0 for a new name.
    revision: u64,
    /// Chunk id of the replaced description.
    old_id: Option<String>,
}

impl Upload {
    pub(super) fn new(store: ObjectStore, meta: ObjectMeta) -> Self {
        let payload_max = store.bucket.streams.client.whoami().max_payload as usize;
        Self {
            chunks: Chunks::new(store.clone()),
            store,
            meta,
            chunk_bytes: payload_max.clamp(1, OBJECT_CHUNK_BYTES),
            buffer: Vec::new(),
            digest: Context::new(&SHA256),
            size: 0,
            is_broken: false,
        }
    }

    /// Sets a progress callback. The callback receives the size in bytes of each chunk that the store confirms.
    pub fn on_stored(&mut self, callback: impl Fn(u64) + Send + Sync + 'static) {
        self.chunks.on_stored = Box::new(callback);
    }

    /// Appends bytes to the object. Waits while too many chunks are in flight.
    ///
    /// # Errors
    /// [`BucketError::NotStored`]. After an error, or if the future is dropped, the upload cannot be finished.
    pub async fn write(&mut self, mut bytes: &[u8]) -> Result<(), BucketError> {
        self.begin_write()?;
        self.digest.update(bytes);
        self.size += bytes.len() as u64;
        while let Some((head, rest)) = bytes.split_at_checked(self.chunk_bytes - self.buffer.len()) {
            self.buffer.extend_from_slice(head);
            self.send_buffer().await?;
            bytes = rest;
        }
        self.buffer.extend_from_slice(bytes);
        self.is_broken = false;
        Ok(())
    }

    /// Waits until all written bytes are on disk. The object is not visible yet.
    ///
    /// # Errors
    /// As [`Self::write`].
    pub async fn flush(&mut self) -> Result<(), BucketError> {
        self.begin_write()?;
        if !self.buffer.is_empty() {
            self.send_buffer().await?;
        }
        self.chunks.flush().await.map_err(not_stored)?;
        self.is_broken = false;
        Ok(())
    }

    /// Makes the object visible, and deletes the chunks of the object that it replaces.
    ///
    /// # Errors
    /// After [`BucketError::NotStored`], the old object is unchanged. After other errors, the bucket has the old object
    /// or the new one.
    pub async fn finish(self) -> Result<ObjectInfo, BucketError> {
        self.finish_if(|_| true).await
    }

    /// Like [`Self::finish`], but succeeds only if `holds` returns true for the object that would be replaced. `holds`
    /// receives `None` if the name is unused. The check and the replacement are atomic.
    ///
    /// # Errors
    /// As [`Self::finish`]. If `holds` returns false, the error is [`BucketError::NotStored`] with the source
    /// [`BucketError::Unexpected`].
    pub async fn finish_if(mut self, holds: impl Fn(Option<&ObjectInfo>) -> bool) -> Result<ObjectInfo, BucketError> {
        let info = match self.complete().await {
            Ok(info) => info,
            Err(error) => {
                self.abort().await;
                return Err(error);
            }
        };
        self.chunks.keep();
        match self.store_description(&info, &holds).await {
            Ok(Some(old_id)) => self.store.discard_chunks(&old_id).await,
            Ok(None) => {}
            Err(error @ BucketError::NotStored(_)) => {
                self.abort().await;
                return Err(error);
            }
            Err(error) => return Err(error),
        }
        Ok(info)
    }

    /// Deletes the chunks that were stored so far. Logs a warning if the deletion fails.
    pub async fn abort(mut self) {
        self.chunks.discard().await;
    }

    /// Marks the upload as broken until the write succeeds. Fails if an earlier write has not succeeded.
    fn begin_write(&mut self) -> Result<(), BucketError> {
        if std::mem::replace(&mut self.is_broken, true) {
            return Err(not_stored(BucketError::Invalid("an earlier write has not succeeded".to_owned())));
        }
        Ok(())
    }

    async fn send_buffer(&mut self) -> Result<(), BucketError> {
        let chunk = std::mem::replace(&mut self.buffer, Vec::with_capacity(self.chunk_bytes));
        self.chunks.push(chunk.into()).await.map_err(not_stored)
    }

    /// Stores the last chunks, checks the number of chunks in the stream, and returns the object's description.
    async fn complete(&mut self) -> Result<ObjectInfo, BucketError> {
        self.flush().await?;
        let chunks = self.chunks.confirmed();
        let found = self.chunks.count().await.map_err(not_stored)?;
        if found != chunks {
            let reason = format!("the bucket has {found} of its chunks instead of {chunks}");
            return Err(not_stored(BucketError::Damaged { name: self.meta.name.clone(), reason }));
        }
        Ok(ObjectInfo {
            bucket: self.store.bucket.name.clone(),
            meta: self.meta.clone(),
            size: self.size,
            chunks,
            sha256: self.digest.clone().finish().as_ref().try_into().ok(),
            time: SystemTime::now(),
            link: None,
            id: self.chunks.id().to_owned(),
        })
    }

    /// Stores the description, with retries. Returns the chunk id of the replaced object, if there was one.
    async fn store_description(
        &self,
        info: &ObjectInfo,
        holds: &impl Fn(Option<&ObjectInfo>) -> bool,
    ) -> Result<Option<String>, BucketError> {
        let mut budget = RetryBudget::of(&self.store.bucket.streams);
        let mut unacknowledged = None;
        loop {
            let error = match self.attempt(info, holds, &mut unacknowledged).await {
                Ok(old_id) => return Ok(old_id),
                // Either another client has written first, or an unacknowledged attempt was stored after all. The next
                // attempt distinguishes the two.
                Err(BucketError::Changed(_)) if budget.check().is_ok() => continue,
                Err(error) => error,
            };
            match budget.pause_before_retry(error).await {
                Ok(()) => {}
                Err(error) if unacknowledged.is_some() => return Err(error),
                Err(error) => return Err(not_stored(error)),
            }
        }
    }

    /// Reads the current description, and replaces it. `unacknowledged` holds an earlier attempt whose outcome is
    /// unknown.
    async fn attempt(
        &self,
        info: &ObjectInfo,
        holds: &impl Fn(Option<&ObjectInfo>) -> bool,
        unacknowledged: &mut Option<Attempt>,
    ) -> Result<Option<String>, BucketError> {
        let name = &info.meta.name;
        let current = self.store.fetch_description(name).await?;
        let old = current.as_ref().and_then(|message| ObjectInfo::read(&info.bucket, message).ok().flatten());
        let is_expected = holds(old.as_ref());
        let attempt =
            Attempt { revision: current.as_ref().map_or(0, |message| message.seq), old_id: old.map(|old| old.id) };
        if let Some(earlier) = unacknowledged {
            // If the current description has this upload's id, the earlier attempt was stored.
            if attempt.old_id.as_ref() == Some(&info.id) {
                return Ok(earlier.old_id.take());
            }
            // Another client has written since. It may have replaced this upload's object and deleted its chunks, so a
            // retry is unsafe.
            if attempt.revision != earlier.revision {
                return Err(not_stored(BucketError::Changed(name.clone())));
            }
        }
        if !is_expected {
            return Err(BucketError::Unexpected(name.clone()));
        }

        match self.store.store_description(name, &info.description(self.chunk_bytes), current.as_ref()).await {
            Ok(_) => Ok(attempt.old_id),
            Err(error) => {
                if error.may_be_stored() {
                    *unacknowledged = Some(attempt);
                }
                Err(error)
            }
        }
    }
}

fn not_stored(cause: BucketError) -> BucketError {
    match cause {
        BucketError::NotStored(_) => cause,
        cause => BucketError::NotStored(Box::new(cause)),
    }
}

impl fmt::Debug for Upload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Upload").field("name", &self.meta.name).field("size", &self.size).finish_non_exhaustive()
    }
}
