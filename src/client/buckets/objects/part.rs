//! Reads a range of an object's bytes.
//!
//! Writers choose the sizes of their chunks, so the reader finds the first chunk by adding up the sizes of the earlier
//! ones, without fetching their payloads.
//!
//! The object's SHA-256 cannot verify a part. Instead, the reader checks at the end of the range that the bucket still
//! has all chunks. A deleted chunk never reappears, so a full count proves that no chunk was missing during the read,
//! and that all offsets were correct.

use std::ops::Range;

use bytes::Bytes;
use glocal_core::limits::OBJECT_CHUNKS_IN_FLIGHT_MAX;

use super::{ObjectInfo, ObjectStore};
use crate::buckets::BucketError;
use crate::buckets::reader::{Reader, Selection, WatchFrom};
use crate::error::StreamError;
use crate::limits::BUCKET_BATCH_MAX;

/// Sequence of the first message of a stream.
const FIRST_SEQ: u64 = 1;

/// Reader of a part of one object; see [`super::Download::into_part`].
#[derive(Debug)]
pub struct Part {
    store: ObjectStore,
    info: ObjectInfo,
    /// Range of bytes that have not been returned to the caller yet.
    wanted: Range<u64>,
    /// Position of the reader's next chunk in the object.
    position: u64,
    reader: Option<Reader>,
    /// True during a read, and after one that has failed or was cancelled.
    is_broken: bool,
}

impl Part {
    pub(super) fn new(store: ObjectStore, info: ObjectInfo, range: Range<u64>) -> Self {
        let wanted = range.start..range.end.min(info.size);
        Self { store, info, wanted, position: 0, reader: None, is_broken: false }
    }

    /// Returns the next bytes, or `None` at the end of the range. The last bytes are returned only if no chunk of the
    /// object is missing.
    ///
    /// # Errors
    /// As [`super::Download::next`]. After an error, or if the future is dropped, the part cannot be continued.
    pub async fn next(&mut self) -> Result<Option<Bytes>, BucketError> {
        if std::mem::replace(&mut self.is_broken, true) {
            return Err(BucketError::Invalid("an earlier read of this part has not succeeded".to_owned()));
        }
        let bytes = if self.wanted.is_empty() { None } else { Some(self.read().await?) };
        self.is_broken = false;
        Ok(bytes)
    }

    async fn read(&mut self) -> Result<Bytes, BucketError> {
        let mut reader = match self.reader.take() {
            Some(reader) => reader,
            None => self.seek().await?,
        };
        let Some(message) = reader.next_stored().await? else { return Err(self.truncation_error().await) };
        let chunk = message.payload;
        let index = |position: u64| {
            usize::try_from(position.saturating_sub(self.position)).unwrap_or(usize::MAX).min(chunk.len())
        };
        let bytes = chunk.slice(index(self.wanted.start)..index(self.wanted.end));
        self.position += chunk.len() as u64;
        self.wanted.start += bytes.len() as u64;
        if self.wanted.is_empty() {
            reader.close().await;
            self.check_chunks().await?;
        } else {
            self.reader = Some(reader);
        }
        Ok(bytes)
    }

    /// Returns a reader that begins at the chunk with the first wanted byte.
    async fn seek(&mut self) -> Result<Reader, BucketError> {
        let seq = if self.wanted.start == 0 { FIRST_SEQ } else { self.find_first_chunk().await? };
        // A pull should not fetch much more than the part.
        let chunk_bytes = self.info.size / self.info.chunks.max(1);
        let chunks = (self.wanted.end - self.wanted.start).div_ceil(chunk_bytes.max(1));
        let batch = usize::try_from(chunks).unwrap_or(usize::MAX).min(OBJECT_CHUNKS_IN_FLIGHT_MAX);
        Ok(Reader::new(&self.store.bucket, self.selection_from(seq, batch)))
    }

    /// Moves the position to the chunk with the first wanted byte, and returns its sequence.
    async fn find_first_chunk(&mut self) -> Result<u64, BucketError> {
        let headers = Selection { headers_only: true, ..self.selection_from(FIRST_SEQ, BUCKET_BATCH_MAX) };
        let mut sizes = Reader::new(&self.store.bucket, headers);
        while let Some(message) = sizes.next_stored().await? {
            let size = message.headers.value("Nats-Msg-Size").and_then(|size| size.parse::<u64>().ok());
            let end = self.position.saturating_add(size.ok_or(StreamError::Malformed)?);
            if end > self.wanted.start {
                sizes.close().await;
                return Ok(message.seq);
            }
            self.position = end;
        }
        Err(self.truncation_error().await)
    }

    /// Selects the object's chunks from the sequence `seq` on, with their payloads.
    fn selection_from(&self, seq: u64, batch: usize) -> Selection {
        let filter = self.store.chunk_subject(&self.info.id);
        Selection { filter, from: WatchFrom::Revision(seq), headers_only: false, batch }
    }

    async fn check_chunks(&self) -> Result<(), BucketError> {
        let found = self.store.count_chunks(&self.info.id).await?;
        if found == self.info.chunks {
            return Ok(());
        }
        let reason = format!("the bucket has {found} of its chunks instead of {}", self.info.chunks);
        Err(self.store.mismatch_error(&self.info, reason).await)
    }

    /// Returns the error for an object whose chunks end before its stated size.
    async fn truncation_error(&self) -> BucketError {
        let reason = format!("it ends after {} of {} bytes", self.position, self.info.size);
        self.store.mismatch_error(&self.info, reason).await
    }
}
