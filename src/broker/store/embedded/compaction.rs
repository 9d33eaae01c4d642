//! Reclaims the disk space of deleted messages in *segments*, the files with large values. Empty segments are deleted,
//! and sparse ones are emptied first. This needs no encryption key.
//!
//! A compaction copies the live entries of one segment to a *survivor* segment, and commits their new pointers. The
//! compaction itself deletes nothing: a segment is deleted only when its count in the [ledger](crate::ledger) is 0. A
//! segment with damaged entries is therefore kept.
//!
//! Reading, copying and deleting run concurrently with the commits. A compaction step acts as the store's writer only
//! to plan and to commit pointers.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Changes, Embedded, Files};
use crate::edit::{Edit, Edits};
use crate::embedded::snapshot::Snapshot;
use crate::ledger::Segment;
use crate::limits::COMPACTION_READS_MAX;
use crate::segment::{self, Appender, Entry, Pointer};
use crate::{StoreError, disk};

/// State of the reclamation between its steps.
#[derive(Debug, Default)]
pub(super) struct Compactor {
    unreferenced: Option<Unreferenced>,
    pass: Option<Pass>,
    /// Segment that receives the live entries.
    survivors: Option<Appender>,
    /// Segments that were read to their end. Another pass would find nothing more.
    passed: BTreeSet<u64>,
}

/// Segments to which no row points.
#[derive(Debug)]
struct Unreferenced {
    numbers: Vec<u64>,
    /// Shared with each snapshot that can still have pointers to them.
    readers: Arc<()>,
}

/// Progress in the segment that is being emptied.
#[derive(Clone, Copy, Debug)]
struct Pass {
    segment: u64,
    offset: u64,
}

impl Embedded {
    /// Runs one step of deletion and compaction. Returns true if another step can follow at once. `writer` acquires the
    /// lock of the store's writer, and returns its guard.
    pub(crate) fn reclaim<G>(&self, writer: impl Fn() -> Result<G, StoreError>) -> Result<bool, StoreError> {
        let compactor = &mut *self.compactor.lock();
        let guard = writer()?;
        if let Some(files) = &mut *self.files.lock() {
            self.retire_segments(compactor, files);
            self.choose_segment(compactor, files);
        }
        drop(guard);

        let has_deleted = self.delete_unreferenced(compactor, &writer)?;
        let Some(pass) = compactor.pass.take() else { return Ok(has_deleted) };
        self.compact_step(compactor, pass, &writer)?;
        Ok(true)
    }

    /// Collects the empty segments in `compactor.unreferenced`, for deletion after their last reader has finished.
    fn retire_segments(&self, compactor: &mut Compactor, files: &mut Files) {
        // Only one group is retired at a time, so that no reader is older than the group's reference count.
        if compactor.unreferenced.is_some() {
            return;
        }
        let mut numbers = Vec::new();
        for (number, segment) in files.ledger.segments() {
            let is_empty = segment.used() == 0 && !files.is_pinned(number);
            // A small segment that is still being appended to is not worth replacing.
            let is_worth_deleting =
                !has_appender(compactor, files, number) || segment.bytes >= self.limits.compaction_step_bytes;
            if is_empty && is_worth_deleting {
                numbers.push(number);
            }
        }
        if numbers.is_empty() {
            return;
        }
        for number in &numbers {
            close_appender(compactor, files, *number);
        }
        compactor.unreferenced = Some(Unreferenced { numbers, readers: std::mem::take(&mut self.view.lock().readers) });
    }

    /// Chooses the next segment to compact, unless a pass is still in progress.
    fn choose_segment(&self, compactor: &mut Compactor, files: &mut Files) {
        // A pass is abandoned if its segment has become empty meanwhile.
        compactor.pass.take_if(|pass| files.ledger.segment(pass.segment).is_none_or(|segment| segment.used() == 0));
        if compactor.pass.is_some() {
            return;
        }
        let is_full = self.is_full();
        // A compaction that cannot finish would only take the last free space.
        let free_bytes = disk::available_bytes(&self.path).saturating_sub(self.limits.compaction_step_bytes);
        let may_take = |number: u64, segment: Segment| {
            (1..=free_bytes).contains(&segment.used())
                && !files.is_pinned(number)
                && !compactor.passed.contains(&number)
                && (is_full || !has_appender(compactor, files, number))
        };
        if let Some(segment) = files.ledger.compaction_candidate(&self.fitted_limits(), is_full, may_take) {
            close_appender(compactor, files, segment);
            compactor.pass = Some(Pass { segment, offset: 0 });
        }
    }

    /// Deletes the unreferenced segments if their last reader has finished. Returns true if it deleted them.
    fn delete_unreferenced<G>(
        &self,
        compactor: &mut Compactor,
        writer: impl Fn() -> Result<G, StoreError>,
    ) -> Result<bool, StoreError> {
        let Some(unreferenced) =
            compactor.unreferenced.take_if(|unreferenced| Arc::strong_count(&unreferenced.readers) == 1)
        else {
            return Ok(false);
        };
        // The files are deleted before their counts, because a file without a count would be kept for ever.
        if let Err(error) = self.disk.remove_segments(&unreferenced.numbers) {
            let error = StoreError::file(&self.disk.values(), error);
            tracing::warn!("empty segments cannot be deleted: {}", error.report());
            return Err(error);
        }
        let _guard = writer()?;
        for number in unreferenced.numbers {
            compactor.passed.remove(&number);
            self.with_files(|files| files.ledger.forget(number))?;
        }
        Ok(true)
    }

    /// Moves the next live entries of a segment. After an error, a later pass restarts at the segment's beginning.
    fn compact_step<G>(
        &self,
        compactor: &mut Compactor,
        pass: Pass,
        writer: impl Fn() -> Result<G, StoreError>,
    ) -> Result<(), StoreError> {
        let (mut entries, next) = self.find_live(pass)?;
        let grown = self.copy(compactor, &mut entries, &writer)?;

        if grown.is_some() || next.is_none() {
            let _guard = writer()?;
            if let Some((number, bytes)) = grown {
                self.with_files(|files| files.note_growth(number, bytes))?;
            }
            // A commit may have deleted or replaced a row during the copy.
            let snapshot = self.snapshot()?;
            entries.retain(|entry| self.may_move(&snapshot, entry));
            drop(snapshot);
            self.commit(Changes { edits: group_into_edits(entries), ..Changes::default() })?;
            if next.is_none() {
                // A checkpoint brings the segment's count to 0.
                self.hasten_checkpoint();
            }
        }
        match next {
            Some(offset) => compactor.pass = Some(Pass { offset, ..pass }),
            None => {
                compactor.passed.insert(pass.segment);
            }
        }
        Ok(())
    }

    /// Returns the next live entries of a segment, and the offset after them unless the segment ends there.
    fn find_live(&self, Pass { segment, mut offset }: Pass) -> Result<(Vec<Entry>, Option<u64>), StoreError> {
        let step_bytes = self.limits.compaction_step_bytes;
        let mut live = Vec::new();
        // Dead entries cost little, so a sparse segment takes few commits.
        for _ in 0..COMPACTION_READS_MAX {
            let (entries, next) = segment::entries(&self.disk, segment, offset, step_bytes).unwrap_or_else(|error| {
                tracing::warn!("{} cannot be compacted: {error}", self.disk.segment(segment).display());
                (Vec::new(), None)
            });
            let snapshot = self.snapshot()?;
            live.extend(entries.into_iter().filter(|entry| self.may_move(&snapshot, entry)));
            let Some(next) = next else { return Ok((live, None)) };
            offset = next;
            if live.iter().map(|entry| entry.pointer.entry_bytes()).sum::<u64>() >= step_bytes {
                break;
            }
        }
        Ok((live, Some(offset)))
    }

    /// Returns true if the entry's row still points to the entry, and is not on a damaged page.
    fn may_move(&self, snapshot: &Snapshot<'_>, Entry { space, row, pointer }: &Entry) -> bool {
        let stored = snapshot.stored_value(*space, row.key).ok().flatten();
        stored.and_then(|value| Pointer::of_row(*space, row.key, &value)) == Some(*pointer)
            && !self.quarantine.lock().contains(*space, row.key)
    }

    /// Appends entries to the survivor segment, and updates the pointers in their rows. Returns the number and length
    /// of that segment, or `None` if there are no entries.
    fn copy<G>(
        &self,
        compactor: &mut Compactor,
        entries: &mut [Entry],
        writer: impl Fn() -> Result<G, StoreError>,
    ) -> Result<Option<(u64, u64)>, StoreError> {
        if entries.is_empty() {
            return Ok(None);
        }
        let mut survivors = match compactor.survivors.take() {
            Some(survivors) => survivors,
            None => {
                // The file is created under the writer's lock, so that a reopening cannot reuse its number.
                let guard = writer()?;
                let (number, stamp) = self.with_files(|files| (files.ledger.add_segment(), files.stamper.last()))?;
                let empty = Appender::create(&self.disk, number)?;
                drop(guard);
                empty.without_reserve().stamped(stamp)?
            }
        };
        survivors.append(&mut Vec::from_iter(entries.iter_mut().map(|entry| (entry.space, &mut entry.row))))?;
        let grown = (survivors.number, survivors.end);
        if survivors.end < self.fitted_limits().segment_bytes {
            compactor.survivors = Some(survivors);
        }
        Ok(Some(grown))
    }
}

/// Returns true if commits, checkpoints or the compaction append to this segment.
fn has_appender(compactor: &Compactor, files: &Files, number: u64) -> bool {
    files.appender.iter().chain(&files.spill).chain(&compactor.survivors).any(|appender| appender.number == number)
}

fn close_appender(compactor: &mut Compactor, files: &mut Files, number: u64) {
    files.appender.take_if(|appender| appender.number == number);
    files.spill.take_if(|appender| appender.number == number);
    compactor.survivors.take_if(|appender| appender.number == number);
}

fn group_into_edits(entries: Vec<Entry>) -> Edits {
    let mut edits = Edits::new();
    for Entry { space, row, .. } in entries {
        match edits.last_mut() {
            Some((last, edit)) if *last == space => edit.written.push(row),
            _ => edits.push((space, Edit { deleted: Vec::new(), written: vec![row] })),
        }
    }
    edits
}
