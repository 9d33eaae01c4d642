//! Commits: the choice between the log and a checkpoint.
//!
//! Most commits go to the log. A commit is a checkpoint itself only if it changes a head, the list of garbage or the version, if the
//! disk is full, or if it finds no room even after the running checkpoint.

use std::time::{Duration, Instant};

use glocal_core::name::TenantId;

use super::checkpoint::Checkpoint;
use super::{Changes, Embedded, Files, Mark};
use crate::StoreError;
use crate::edit::{self, Edit, Edits};
use crate::heads::TenantHead;
use crate::limits::MEMTABLE_MS_MAX;

impl Embedded {
    /// Stores heads and changes of spaces durably, all or none.
    pub(crate) fn write(&self, heads: &[(TenantId, TenantHead)], edits: Edits) -> Result<(), StoreError> {
        self.commit(Changes { heads, edits, is_checkpoint: !heads.is_empty(), ..Changes::default() })
    }

    /// Stores changes of a space, and notes whether the space is garbage afterwards.
    pub(crate) fn write_marked(&self, space: u64, edits: Edits, is_garbage: bool) -> Result<(), StoreError> {
        let mark = Some(Mark { space, is_garbage });
        self.commit(Changes { edits, mark, is_checkpoint: true, ..Changes::default() })
    }

    /// Makes a checkpoint if the log has a commit, and waits for it.
    pub(crate) fn checkpoint(&self) -> Result<(), StoreError> {
        let has_commits =
            |files: &mut Files| files.logged.since.is_some() || !matches!(files.checkpoint, Checkpoint::Idle);
        if self.with_files(has_commits).unwrap_or(false) {
            self.commit(Changes { is_checkpoint: true, ..Changes::default() })?;
        }
        Ok(())
    }

    /// Makes a checkpoint after which earlier releases can open the store.
    pub(crate) fn finish(&self) -> Result<(), StoreError> {
        if self.with_files(|files| files.layout.is_in_use).unwrap_or(false) {
            self.commit(Changes { is_checkpoint: true, is_last: true, ..Changes::default() })?;
        }
        Ok(())
    }

    /// Freezes the memtable if it has an old commit. Makes a checkpoint if one has failed, or if the disk needs the space of deleted rows.
    pub(crate) fn checkpoint_if_due(&self) -> Result<(), StoreError> {
        let state = self.with_files(|files| (files.logged.since, matches!(files.checkpoint, Checkpoint::Failed(_))));
        let (since, has_failed) = state.unwrap_or_default();
        if since.is_some_and(|since| since.elapsed() >= Duration::from_millis(MEMTABLE_MS_MAX)) {
            self.hasten_checkpoint();
        }
        if has_failed || self.is_full() { self.checkpoint() } else { Ok(()) }
    }

    /// Freezes the memtable as soon as no checkpoint runs, unless it has no commit.
    pub(super) fn hasten_checkpoint(&self) {
        let _ = self.with_files(|files| {
            files.logged.is_urgent = files.logged.since.is_some();
            self.freeze_if_due(files);
        });
    }

    pub(super) fn commit(&self, mut changes: Changes<'_>) -> Result<(), StoreError> {
        self.health()?;
        loop {
            // An import must not replace a tenant's rows with ones that nobody can read.
            let is_fenced = |(space, edit): &(u64, Edit)| self.fences.lock().contains_any(*space, &edit.written);
            if changes.mark.is_some() && changes.edits.iter().any(is_fenced) {
                return Err(self.damaged_page());
            }
            let Err(error) = self.try_commit(&mut changes) else { return Ok(()) };
            // An I/O error of the database has left its own reason already.
            self.failure.lock().get_or_insert_with(|| StoreError::EarlierFailure(Box::new(error.clone())));
            let has_new_fence = self.fences.lock().take_news();
            if !has_new_fence || self.open().is_err() {
                self.measure();
                return Err(error);
            }
        }
    }

    fn try_commit(&self, changes: &mut Changes<'_>) -> Result<(), StoreError> {
        if self.files.lock().is_none() {
            self.create()?;
        }
        // No compaction can meet these values before their pointers, because it needs the turn of the writer.
        self.separate(&mut changes.edits)?;
        if !self.log(changes)? {
            self.commit_after_checkpoint(changes)?;
        }
        if self.with_files(|files| std::mem::take(&mut files.has_grown))? {
            self.measure();
        }
        Ok(())
    }

    fn commit_after_checkpoint(&self, changes: &mut Changes<'_>) -> Result<(), StoreError> {
        let database = self.database.lock();
        // The checkpoint that has just ended may have made room.
        if self.log(changes)? {
            return Ok(());
        }
        self.checkpoint_now(database.as_ref().ok_or(StoreError::NotOpen)?, changes)
    }

    /// Writes a commit to the log and the memtable. Returns false if they cannot take it.
    fn log(&self, changes: &mut Changes<'_>) -> Result<bool, StoreError> {
        let mut files = self.files.lock();
        let files = files.as_mut().ok_or(StoreError::NotOpen)?;
        if let Checkpoint::Failed(error) = &files.checkpoint {
            return Err(error.clone());
        }
        if changes.is_checkpoint || !self.may_log(files, &changes.edits) {
            return Ok(false);
        }
        if let Err(error) = files.log.append(&changes.edits) {
            // No further generation may begin, because nobody knows how many records this one has.
            files.checkpoint = Checkpoint::Failed(error.clone());
            return Err(error.unknown_outcome());
        }
        files.stamper.on_log_synced();
        files.logged.since.get_or_insert_with(Instant::now);
        files.note_pointers(&changes.edits);
        self.view.lock().memtable.apply(std::mem::take(&mut changes.edits));
        self.freeze_if_due(files);
        Ok(true)
    }

    fn may_log(&self, files: &Files, edits: &[(u64, Edit)]) -> bool {
        let fits_memtable = self.view.lock().memtable.has_room(edits, &self.limits);
        files.log.has_room(edits)
            && fits_memtable
            // A full disk must not be promised more than the reserve can keep.
            && !self.is_full()
            // Only a checkpoint changes the version.
            && files.layout.is_in_use
            && (files.layout.has_sources || !edit::has_sources(edits))
    }
}
