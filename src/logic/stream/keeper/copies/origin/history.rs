//! Finds the sequence at which a source or mirror continues, even if its origin was restored from a backup.
//!
//! A *life* is an epoch of a stream. A new life begins with the first message after the stream's rows were loaded from
//! the store.
//!
//! A life is never continued after a restart or a restore. Two histories with a common life are therefore equal up to
//! the lower of their two ends of that life. For example, a backup has the life A up to 30, and the copy has A up to
//! 50. The restored stream stores 31 to 90 in the life B. The copy continues after 30, although the stream has a
//! message 50 again.
//!
//! A stream remembers [`LIVES_MAX`] lives in addition to those in a position, so a copy can continue from a backup of
//! that age. The consumer of a copy also keeps the last lives in which it sent batches, so restarts during a partition
//! never cause duplicates, however many there are.

use glocal_core::jetstream::ApiError;

use crate::keeper::copies::host::{Copies, Parts};
use crate::keeper::{ConsumerId, StreamId};
use crate::key::Kind;
use crate::limits::{LIVES_MAX, RESUMPTIONS_MAX};
use crate::protocol::{HistoryEpoch, Lives, Mode, Position, Request, Restart, Start};
use crate::rows::{CopyRow, Resumption};

/// Position at which a run begins.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Continuation {
    /// Last sequence that the copy no longer needs.
    pub(super) after: u64,
    pub(super) restart: Option<Restart>,
    /// True if the copy has no message of this history, so that its configured start applies.
    pub(super) is_new: bool,
    /// True if the copy has specified its first sequence. Each later sequence that was deleted then counts as missed.
    pub(super) has_start_sequence: bool,
    /// Latest common life, with its end at the origin.
    pub(super) life: Option<HistoryEpoch>,
}

impl Copies<'_> {
    /// Returns the position at which the requesting copy continues.
    pub(super) fn continuation(
        &self,
        stream: StreamId,
        consumer: Option<ConsumerId>,
        request: &Request,
    ) -> Result<Continuation, ApiError> {
        let new = Continuation { is_new: true, ..Continuation::default() };
        let Some(position) = &request.position else {
            return Ok(Continuation { has_start_sequence: matches!(request.start, Start::Sequence(_)), ..new });
        };
        if position.stream != self.stream_identity(stream)? {
            return Ok(Continuation { restart: Some(Restart::Replaced), ..new });
        }

        let row = consumer.and_then(|id| self.catalog().consumer(id).ok()?.row.copy.as_deref());
        let Lives(mut own) = self.all_lives(stream)?;
        own.extend(row.iter().flat_map(|row| &row.lives));
        let copy_end = position.lives.last().map_or(0, |life| life.end);
        let Some((common, life)) = common_life(position, &own) else {
            return Ok(Continuation { restart: Some(Restart::Restored), ..new });
        };
        // The copy has messages that a restore has removed from the origin.
        if common < copy_end {
            let restart = Some(Restart::Restored);
            return Ok(Continuation { after: common, restart, life: Some(life), ..Continuation::default() });
        }
        // If the origin cannot list the deletions that the mirror lacks, the mirror must start again.
        let lacks_deletions =
            request.mode == Mode::Bucket && !row.is_some_and(|row| row.deletions.can_continue_from(position));
        let restart = if lacks_deletions { Some(Restart::Deletions) } else { None };
        Ok(Continuation { after: position.through, restart, life: Some(life), ..Continuation::default() })
    }

    /// Returns a number that distinguishes a stream from earlier streams with the same name.
    pub(super) fn stream_identity(&self, stream: StreamId) -> Result<u64, ApiError> {
        // No life begins at this sequence, so the number differs from the ids of all lives.
        self.life_id(stream, Resumption { seq: u64::MAX, ns: 0 })
    }

    /// Returns all lives that a stream remembers.
    pub(super) fn all_lives(&self, id: StreamId) -> Result<Lives, ApiError> {
        Ok(Lives([self.catalog().stream(id)?.row.earlier_lives.0.as_slice(), &self.lives(id)?].concat()))
    }

    /// Returns the lives of a stream that a position includes, oldest first. The last one is the current life.
    pub(super) fn lives(&self, id: StreamId) -> Result<Vec<HistoryEpoch>, ApiError> {
        let stream = self.catalog().stream(id)?;
        let resumed = &stream.row.resumed;
        // If the list is full, it may have lost the end of the first life, so that life is omitted.
        let creation = if resumed.len() < RESUMPTIONS_MAX { Some(Resumption { seq: 0, ns: 0 }) } else { None };
        let beginnings: Vec<_> = creation.into_iter().chain(resumed.iter().copied()).collect();
        let ends = beginnings.iter().skip(1).map(|next| next.seq.saturating_sub(1)).chain([stream.state.last]);
        let mut lives = Vec::with_capacity(beginnings.len());
        for (began, end) in beginnings.iter().zip(ends) {
            lives.push(HistoryEpoch { id: self.life_id(id, *began)?, end });
        }
        Ok(lives)
    }

    fn life_id(&self, stream: StreamId, began: Resumption) -> Result<u64, ApiError> {
        let created_ns = self.catalog().stream(stream)?.row.created_ns;
        let numbers = [stream.0.into(), created_ns, began.seq, began.ns].map(u64::to_le_bytes);
        Ok(self.catalog().hash(numbers.as_flattened()).high)
    }

    /// Records at the consumer that a batch includes the current life. This record is committed before the batch is
    /// sent.
    pub(super) fn record_sent_life(&mut self, id: ConsumerId, life: u64) -> Result<(), ApiError> {
        let Some(row) = &mut self.catalog_mut().consumer_mut(id)?.row.copy else { return Ok(()) };
        if row.served != life {
            row.served = life;
            self.touch(id.key(Kind::Consumer, 0));
        }
        Ok(())
    }

    /// Makes the consumer remember the life of the copy's position longer than any other. The copy needs it again if
    /// the next batches never arrive.
    pub(super) fn keep_life(&mut self, id: ConsumerId, from: Continuation) -> Result<(), ApiError> {
        let current = self.lives(id.stream)?.last().map(|life| life.id);
        let Some(life) = from.life else { return Ok(()) };
        if Some(life.id) == current {
            return Ok(());
        }
        let Some(row) = &mut self.catalog_mut().consumer_mut(id)?.row.copy else { return Ok(()) };
        if row.lives.last() != Some(&life) {
            row.keep(life);
            self.touch(id.key(Kind::Consumer, 0));
        }
        Ok(())
    }

    /// Prepares the end of a stream's current life. The consumers that have sent batches in it remember its last
    /// sequence. If the list of lives for positions is full, its oldest life moves to the stream's earlier lives.
    pub(in crate::keeper) fn end_life(&mut self, stream: StreamId) -> Result<(), ApiError> {
        let lives = self.lives(stream)?;
        let (Some(&oldest), Some(&life)) = (lives.first(), lives.last()) else { return Ok(()) };
        if lives.len() >= RESUMPTIONS_MAX {
            let Lives(earlier) = &mut self.catalog_mut().stream_mut(stream)?.row.earlier_lives;
            earlier.drain(..(earlier.len() + 1).saturating_sub(LIVES_MAX));
            earlier.push(oldest);
        }
        let Parts { catalog, cache, .. } = self.parts();
        for consumer in catalog.consumers_of_mut(stream) {
            cache.visit(1);
            if let Some(row) = &mut consumer.row.copy
                && row.served == life.id
            {
                row.keep(life);
                cache.touch(consumer.id.key(Kind::Consumer, 0));
            }
        }
        Ok(())
    }
}

impl CopyRow {
    fn keep(&mut self, life: HistoryEpoch) {
        self.lives.retain(|kept| kept.id != life.id);
        self.lives.push(life);
        self.lives.drain(..self.lives.len().saturating_sub(RESUMPTIONS_MAX));
    }
}

/// Returns the last sequence up to which the histories of a copy and of its origin are equal, with the origin's life
/// that shows it.
fn common_life(position: &Position, own: &[HistoryEpoch]) -> Option<(u64, HistoryEpoch)> {
    let common = position.lives.iter().filter_map(|life| {
        let known = own.iter().find(|known| known.id == life.id)?;
        Some((life.end.min(known.end), *known))
    });
    common.max_by_key(|(end, life)| (*end, life.end))
}
