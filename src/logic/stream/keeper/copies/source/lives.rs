//! Remembers the epochs (*lives*) of an origin stream at its source or mirror, beyond the few lives in the position.
//!
//! An origin that is restored from an old backup has none of the lives in the position, and would send all its messages
//! again. Its response lists the lives that it has. The copy finds the latest life that both sides have, and repeats
//! its request with that life.

use std::collections::BTreeSet;

use glocal_core::jetstream::ApiError;

use crate::keeper::SourceId;
use crate::keeper::copies::host::{Copies, Parts};
use crate::key::Kind;
use crate::limits::{ORIGIN_LIVES_MAX, RESUMPTIONS_MAX};
use crate::protocol::{HistoryEpoch, Lives, Restart};

impl Copies<'_> {
    /// Returns true if the stream has an entry for the lives of a copy, see [`crate::rows::StreamRow::origin_lives`].
    pub(super) fn has_remembered_lives(&self, id: SourceId) -> Result<bool, ApiError> {
        Ok(self.catalog().stream(id.stream)?.row.origin_lives.contains_key(&id.number))
    }

    /// Remembers the lives in the first batch of a copy, if they are new. The position must move into this batch in the
    /// same step.
    pub(super) fn remember_lives(&mut self, id: SourceId) -> Result<(), ApiError> {
        let source = self.sources().source(id)?;
        let (batch, _) = source.current_batch()?;
        let is_known = source.row.position.as_ref().is_some_and(|position| position.has_same_lives(&batch.position));
        if is_known && self.has_remembered_lives(id)? {
            return Ok(());
        }
        let all = &batch.origin_state.lives.0;
        let (earlier, _) = all.split_at(all.len().saturating_sub(batch.position.lives.len()));
        let copies: BTreeSet<_> = self.sources().of(id.stream).map(|(id, _)| id.number).collect();
        // The lives are thinned out to stay within the limit. If a life is omitted, a restore duplicates only the
        // messages since the previous life.
        let step = (earlier.len() * copies.len()).div_ceil(ORIGIN_LIVES_MAX).max(1);
        let lives = Lives(earlier.iter().step_by(step).copied().collect());
        self.visit(copies.len() + all.len());

        let row = &mut self.catalog_mut().stream_mut(id.stream)?.row;
        if row.origin_lives.get(&id.number) != Some(&lives) {
            row.maybe_missed.retain(|number, _| copies.contains(number));
            row.origin_lives.retain(|number, _| copies.contains(number));
            row.origin_lives.insert(id.number, lives);
            self.touch(id.stream.key(Kind::Stream, 0, 0));
        }
        Ok(())
    }

    /// Moves the remembered lives and the count of possibly missed messages from the copy `former` to its successor.
    pub(super) fn inherit_entries(&mut self, former: SourceId, id: SourceId) -> Result<(), ApiError> {
        let row = &mut self.catalog_mut().stream_mut(id.stream)?.row;
        if let Some(lives) = row.origin_lives.remove(&former.number) {
            row.origin_lives.insert(id.number, lives);
        }
        if let Some(count) = row.maybe_missed.remove(&former.number) {
            row.maybe_missed.insert(id.number, count);
        }
        self.touch(id.stream.key(Kind::Stream, 0, 0));
        Ok(())
    }

    /// Adds a common life to the position, if the first batch shows that the origin has none of the position's lives.
    /// Returns true if the copy sends a new request.
    pub(super) fn recall_life(&mut self, id: SourceId) -> Result<bool, ApiError> {
        let Parts { catalog, cache, sources, .. } = self.parts();
        let source = sources.source(id)?;
        let (batch, _) = source.current_batch()?;
        let origin_state = &batch.origin_state;
        let remembered = catalog.stream(id.stream)?.row.origin_lives.get(&id.number);
        let (Some(Restart::Restored), Some(Lives(remembered)), Some(position)) =
            (batch.restart, remembered, &source.row.position)
        else {
            return Ok(false);
        };
        /// Cost of looking up one life in a set, in visited items.
        const LOOKUP_VISITS: usize = 4;
        cache.visit(LOOKUP_VISITS * (origin_state.lives.0.len() + remembered.len()));
        let origin_ids: BTreeSet<_> = origin_state.lives.0.iter().map(|life| life.id).collect();
        if position.lives.iter().any(|life| origin_ids.contains(&life.id)) {
            return Ok(false);
        }
        let common = remembered.iter().rfind(|life| origin_ids.contains(&life.id));
        let (Some(latest), Some(common)) = (position.lives.last(), common) else { return Ok(false) };

        let common = HistoryEpoch { end: common.end.min(latest.end), ..*common };
        if let Some(position) = &mut self.source_row_mut(id)?.position {
            // Drop the oldest lives, so that the position has space for one more.
            position.lives.drain(..(position.lives.len() + 1).saturating_sub(RESUMPTIONS_MAX));
            position.lives.insert(0, common);
        }
        self.pause_source(id, self.now());
        Ok(true)
    }
}
