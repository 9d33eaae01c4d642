//! Detects that a stream was rolled back, by an import or by the restore of a disk or a database.
//!
//! A stream that was rolled back reuses sequences. The home cannot always detect a rollback, so each stream records the
//! sequence and the time of its first message after the rows were loaded: a *resumption*. A reader that has seen this
//! sequence with an earlier time can conclude that the stream was replaced.
//!
//! A writer to a key-value bucket has only a revision (a sequence), but not its time. If the keeper itself detects a
//! rollback of its rows, buckets therefore skip the revisions that they have already issued.

use glocal_core::jetstream::ApiError;
use serde_json::{Value, json};

use super::catalog::Stream;
use crate::clock::format_rfc3339;
use crate::keeper::{Keeper, StreamId};
use crate::key::Kind;
use crate::limits::RESUMPTIONS_MAX;
use crate::rows::Resumption;

/// Revisions that a tenant's buckets had reached before the keeper was reset.
#[derive(Debug, Default)]
pub(in crate::keeper) struct Revisions {
    /// Clock value in the tenant's row at the last successful commit before the reset.
    stored_ns: u64,
    /// Last sequence, by the name of the stream.
    last: Vec<(String, u64)>,
}

impl Keeper {
    /// Records a resumption at the stream's next sequence.
    pub(in crate::keeper) fn record_resumption(&mut self, id: StreamId) -> Result<(), ApiError> {
        self.copies().end_life(id)?;
        let stream = self.catalog.stream_mut(id)?;
        let new = Resumption { seq: stream.state.last + 1, ns: self.clock.ns };
        // Only the latest resumptions are kept.
        let forgotten = (stream.row.resumed.len() + 1).saturating_sub(RESUMPTIONS_MAX);
        stream.row.resumed = stream.row.resumed.iter().copied().skip(forgotten).chain([new]).collect();
        stream.is_loaded = false;
        self.cache.touch(id.key(Kind::Stream, 0, 0));
        Ok(())
    }

    /// Returns the resumptions of a stream as JSON for a response.
    pub(in crate::keeper) fn resumptions(&self, id: StreamId) -> Result<Value, ApiError> {
        let resumed = self.catalog.stream(id)?.row.resumed.iter();
        Ok(resumed.map(|resumption| json!({ "seq": resumption.seq, "ts": format_rfc3339(resumption.ns) })).collect())
    }

    /// Returns the last revision of each key-value bucket.
    pub(in crate::keeper) fn revisions(&self) -> Revisions {
        let is_bucket = |stream: &Stream| {
            !stream.row.is_deleted && stream.row.config.subjects.iter().any(|subject| subject.starts_with("$KV."))
        };
        let buckets = self.catalog.streams.values().filter(|stream| is_bucket(stream));
        let last = buckets.map(|stream| (stream.row.config.name.clone(), stream.state.last)).collect();
        Revisions { stored_ns: self.stored_ns, last }
    }

    /// Makes buckets skip their used revisions, if the rows that were just loaded are older than the last commit.
    pub(in crate::keeper) fn skip_revisions(&mut self, before: &Revisions) {
        self.stored_ns = self.catalog.tenant.clock_ns;
        if self.stored_ns >= before.stored_ns {
            return;
        }
        for (name, last) in &before.last {
            // A bucket that the older rows lack has nothing to skip.
            let _ = self.catalog.stream_id(name).and_then(|id| self.skip_to(id, *last, self.clock.ns));
        }
    }

    /// Advances a stream to the sequence `last` and the time `ns`, as if the skipped messages had been stored and
    /// deleted.
    pub(in crate::keeper) fn skip_to(&mut self, id: StreamId, last: u64, ns: u64) -> Result<(), ApiError> {
        if self.state(id)?.last >= last {
            return Ok(());
        }
        self.record_resumption(id)?;
        let state = self.state_mut(id)?;
        state.last = last;
        state.last_ns = ns;
        if state.messages == 0 {
            state.first = last + 1;
        }
        Ok(())
    }
}
