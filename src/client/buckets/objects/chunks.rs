//! Uploads the chunks of one object to its bucket's stream in order, with many of them in flight.
//!
//! Chunks are not numbered; their order in the stream is their order in the object. If one chunk is refused or not
//! acknowledged, later chunks may still be stored. The writer therefore keeps all unconfirmed chunks. After an outage,
//! it deletes every chunk after the last confirmed one, and retransmits them.

use std::collections::VecDeque;

use bytes::Bytes;
use futures_util::FutureExt as _;
use glocal_core::limits::OBJECT_CHUNKS_IN_FLIGHT_MAX;
use serde_json::json;

use super::ObjectStore;
use crate::buckets::BucketError;
use crate::buckets::retry::RetryBudget;
use crate::error::{RequestError, StreamError};
use crate::message::Publish;
use crate::request::random_token;
use crate::streams::Storing;

/// The chunks of one upload. Dropping this value spawns a task that deletes them, unless [`Self::keep`] was called.
pub(super) struct Chunks {
    store: ObjectStore,
    id: String,
    /// Chunks that are not confirmed, oldest first.
    unconfirmed: VecDeque<Bytes>,
    /// Pending acknowledgements of the chunks in flight, which are the first chunks in `unconfirmed`.
    answers: VecDeque<Storing>,
    confirmed: u64,
    /// Sequence of the last confirmed chunk.
    last_seq: u64,
    /// True after a failure: the chunks that the stream has after the confirmed ones may not match `pending_acks`.
    is_in_doubt: bool,
    /// True if `is_in_doubt` was ever set during this upload.
    was_in_doubt: bool,
    /// True if the stream may contain chunks of this upload that no description refers to.
    needs_deletion: bool,
    /// True if an outage has outlasted the retries. A deletion is then skipped, because it would wait as long again.
    is_store_away: bool,
    /// Callback for the size of each confirmed chunk.
    pub(super) on_stored: Box<dyn Fn(u64) + Send + Sync>,
}

impl Chunks {
    pub(super) fn new(store: ObjectStore) -> Self {
        Self::with_id(store, random_token() + &random_token())
    }

    fn with_id(store: ObjectStore, id: String) -> Self {
        Self {
            store,
            id,
            unconfirmed: VecDeque::new(),
            answers: VecDeque::new(),
            confirmed: 0,
            last_seq: 0,
            is_in_doubt: false,
            was_in_doubt: false,
            needs_deletion: false,
            is_store_away: false,
            on_stored: Box::new(|_| {}),
        }
    }

    pub(super) fn id(&self) -> &str {
        &self.id
    }

    /// Returns the number of chunks that are on disk.
    pub(super) const fn confirmed(&self) -> u64 {
        self.confirmed
    }

    /// Sends a chunk, and waits until the window of chunks in flight has capacity for another.
    pub(super) async fn push(&mut self, chunk: Bytes) -> Result<(), BucketError> {
        self.needs_deletion = true;
        self.unconfirmed.push_back(chunk);
        self.settle(OBJECT_CHUNKS_IN_FLIGHT_MAX - 1).await
    }

    /// Waits until all chunks are on disk.
    pub(super) async fn flush(&mut self) -> Result<(), BucketError> {
        self.settle(0).await
    }

    /// Returns the number of chunks in the stream. Early ones may have expired or been pruned during a long put, and a
    /// chunk from before an outage may have arrived late.
    pub(super) async fn count(&self) -> Result<u64, BucketError> {
        // Counting requires a search in the store. Skip it for a single chunk that was stored without a failure.
        if self.confirmed <= 1 && !self.was_in_doubt {
            return Ok(self.confirmed);
        }
        self.store.count_chunks(&self.id).await
    }

    /// Leaves the chunks in the stream if this value is dropped, because a description may refer to them.
    pub(super) const fn keep(&mut self) {
        self.needs_deletion = false;
    }

    /// Deletes the chunks.
    pub(super) async fn discard(&mut self) {
        self.needs_deletion = false;
        if self.is_store_away {
            return self.store.warn_of_unused_chunks("the store does not respond");
        }
        // The purge request could overtake chunks that are still in flight.
        self.drain_acks().await;
        self.store.discard_chunks(&self.id).await;
    }

    /// Sends all chunks, and waits until at most `unconfirmed_max` are unconfirmed. Retries during an outage.
    async fn settle(&mut self, unconfirmed_max: usize) -> Result<(), BucketError> {
        let mut budget = RetryBudget::of(&self.store.bucket.streams);
        let mut confirmed = self.confirmed;
        while let Err(error) = self.try_settle(unconfirmed_max).await {
            if self.confirmed > confirmed {
                // The upload has made progress, so this is a new outage with a fresh retry budget.
                confirmed = self.confirmed;
                budget = RetryBudget::of(&self.store.bucket.streams);
            }
            self.is_in_doubt = true;
            self.was_in_doubt = true;
            if let Err(error) = budget.pause_before_retry(error).await {
                self.is_store_away = error.is_transient();
                return Err(error);
            }
        }
        Ok(())
    }

    /// Makes one attempt of [`Self::settle`].
    async fn try_settle(&mut self, unconfirmed_max: usize) -> Result<(), BucketError> {
        if self.is_in_doubt {
            self.delete_unconfirmed().await?;
            self.is_in_doubt = false;
        }
        let streams = self.store.bucket.streams.patient();
        while let Some(chunk) = self.unconfirmed.get(self.answers.len()) {
            let publish = Publish::new(self.store.chunk_subject(&self.id), chunk.clone());
            self.answers.push_back(streams.send(publish).await?);
        }
        while !self.unconfirmed.is_empty() {
            // Process acknowledgements that have already arrived, so that a refusal stops a slow upload early.
            let must_wait = self.unconfirmed.len() > unconfirmed_max;
            let ack = if must_wait { Some(self.next_ack().await) } else { self.next_ack().now_or_never() };
            let Some(seq) = ack.transpose()? else { break };
            if seq <= self.last_seq {
                return Err(StreamError::Malformed.into());
            }
            self.last_seq = seq;
            self.confirmed += 1;
            if let Some(chunk) = self.unconfirmed.pop_front() {
                (self.on_stored)(chunk.len() as u64);
            }
        }
        Ok(())
    }

    /// Waits for the acknowledgement of the oldest chunk in flight, and returns the chunk's sequence.
    async fn next_ack(&mut self) -> Result<u64, StreamError> {
        let storing = self.answers.front_mut().ok_or(StreamError::Malformed)?;
        storing.renew(self.store.bucket.streams.timeout);
        let ack = storing.answer().await;
        if ack == Err(RequestError::Timeout.into()) {
            // The later chunks were in flight for the same period, so treat them as timed out too.
            self.answers.clear();
            return Err(RequestError::Timeout.into());
        }
        self.answers.pop_front();
        Ok(ack?.seq)
    }

    /// Waits until no chunk is in flight, and ignores the results.
    async fn drain_acks(&mut self) {
        while !self.answers.is_empty() {
            let _ = self.next_ack().await;
        }
    }

    /// Deletes every chunk of this upload that the stream has after the last confirmed one.
    async fn delete_unconfirmed(&mut self) -> Result<(), BucketError> {
        self.drain_acks().await;
        let bucket = &self.store.bucket;
        let later = json!({ "seq": self.last_seq + 1, "next_by_subj": self.store.chunk_subject(&self.id) });
        while let Some((seq, _)) = bucket.locate(later.clone()).await? {
            bucket.api("STREAM.MSG.DELETE", json!({ "seq": seq, "no_erase": true })).await?;
        }
        Ok(())
    }
}

impl Drop for Chunks {
    fn drop(&mut self) {
        if self.needs_deletion
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let mut rest = Self::with_id(self.store.clone(), std::mem::take(&mut self.id));
            rest.answers = std::mem::take(&mut self.answers);
            runtime.spawn(async move { rest.discard().await });
        }
    }
}
