//! Downloads an object from a bucket chunk by chunk, and verifies its size and SHA-256 against its metadata.

use std::fmt;
use std::ops::Range;

use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use glocal_core::limits::OBJECT_CHUNKS_IN_FLIGHT_MAX;

use super::{ObjectInfo, ObjectStore, Part};
use crate::buckets::BucketError;
use crate::buckets::reader::{Reader, Selection, WatchFrom};

/// Reader of one object; see [`ObjectStore::get`]. It continues after a restart of the home or of the client's broker.
pub struct Download {
    store: ObjectStore,
    info: ObjectInfo,
    reader: Reader,
    digest: Context,
    received_bytes: u64,
    state: State,
}

enum State {
    Reading,
    Complete,
    /// The chunks differ from the description, for this reason.
    Wrong(String),
}

impl Download {
    pub(super) fn new(store: ObjectStore, info: ObjectInfo) -> Result<Self, BucketError> {
        if info.sha256.is_none() && info.size > 0 {
            let reason = "its description has no SHA-256".to_owned();
            return Err(BucketError::Damaged { name: info.meta.name, reason });
        }
        let selection = Selection {
            filter: store.chunk_subject(&info.id),
            from: WatchFrom::Revision(1),
            headers_only: false,
            batch: OBJECT_CHUNKS_IN_FLIGHT_MAX,
        };
        let reader = Reader::new(&store.bucket, selection);
        let state = if info.size == 0 { State::Complete } else { State::Reading };
        Ok(Self { store, info, reader, digest: Context::new(&SHA256), received_bytes: 0, state })
    }

    /// Returns the object's metadata. For a link, returns the metadata of the target.
    #[must_use]
    pub const fn info(&self) -> &ObjectInfo {
        &self.info
    }

    /// Reads only a range of the bytes, for example to resume a download. Call it instead of [`Self::next`]. A part
    /// cannot be compared with the SHA-256 of the object, so compare the assembled bytes with [`ObjectInfo::sha256`].
    #[must_use]
    pub fn into_part(self, range: Range<u64>) -> Part {
        Part::new(self.store, self.info, range)
    }

    /// Returns the next chunk, or `None` after the last one. The last chunk is returned only if the size and the
    /// SHA-256 of the whole object are correct. Until then, the earlier chunks are unverified.
    ///
    /// # Errors
    /// [`BucketError::Damaged`], [`BucketError::Changed`], or the error of an outage that lasts more than a minute.
    pub async fn next(&mut self) -> Result<Option<Bytes>, BucketError> {
        loop {
            match &self.state {
                State::Reading => {}
                State::Complete => {
                    self.reader.close().await;
                    return Ok(None);
                }
                State::Wrong(reason) => {
                    let reason = reason.clone();
                    self.reader.close().await;
                    return Err(self.store.mismatch_error(&self.info, reason).await);
                }
            }
            let Some(message) = self.reader.next_stored().await? else {
                self.state = State::Wrong(format!("it ends after {} of {} bytes", self.received_bytes, self.info.size));
                continue;
            };
            self.state = self.verify_chunk(&message.payload);
            if !matches!(self.state, State::Wrong(_)) {
                return Ok(Some(message.payload));
            }
        }
    }

    /// Adds a chunk to the running size and digest, and returns the resulting state.
    fn verify_chunk(&mut self, chunk: &[u8]) -> State {
        self.digest.update(chunk);
        self.received_bytes += chunk.len() as u64;
        if self.received_bytes < self.info.size {
            return State::Reading;
        }
        if self.received_bytes > self.info.size {
            return State::Wrong(format!("it has more than its {} bytes", self.info.size));
        }
        let digest = self.digest.clone().finish();
        if self.info.sha256.is_some_and(|expected| expected == digest.as_ref()) {
            State::Complete
        } else {
            State::Wrong("its SHA-256 is wrong".to_owned())
        }
    }
}

impl fmt::Debug for Download {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Download").field("info", &self.info).field("received_bytes", &self.received_bytes).finish()
    }
}
