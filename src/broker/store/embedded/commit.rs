//! Writes a commit to the embedded store: normally to the write-ahead log, and otherwise directly to the database as a
//! checkpoint.
//!
//! A commit is itself a checkpoint only if it creates the store, if the disk is full, or if the log or the memtable
//! lacks capacity even after the running checkpoint. All other commits then wait for that commit.

use std::time::Instant;

use glocal_core::name::TenantId;
use glocal_stream::load::Load;

use super::checkpoint::Checkpoint;
use super::{Changes, Embedded, Files};
use crate::edit::{Edit, Edits};
use crate::heads::{Entry, TenantHead};
use crate::limits::LOGGED_MEMTABLES_MAX;
use crate::recent_heads::{self, head_row, mark_row};
use crate::{StoreError, version};

impl Embedded {
    /// Stores heads and changes of spaces durably and atomically. If a head replaces an undamaged head that has another
    /// space, the old space becomes garbage.
    pub(crate) fn write(&self, heads: &[(TenantId, TenantHead)], mut edits: Edits) -> Result<(), StoreError> {
        let mut written = Vec::new();
        // Keys that a head has replaced should leave the database soon.
        let mut is_urgent = false;
        for (tenant, head) in heads {
            if let Entry::Sound(old) = self.snapshot()?.entry(tenant)?
                && old.has_rows()
            {
                is_urgent = true;
                if old.space != head.space {
                    written.push(mark_row(old.space, true));
                }
            }
            written.extend([mark_row(head.space, false), head_row(tenant, head)]);
        }
        if !written.is_empty() {
            edits.push((recent_heads::SPACE, Edit { deleted: Vec::new(), written }));
        }
        self.commit(Changes { edits, is_urgent, ..Changes::default() })
    }

    /// Stores changes of a space, and notes whether the space is garbage afterwards.
    pub(crate) fn write_marked(&self, space: u64, mut edits: Edits, is_garbage: bool) -> Result<(), StoreError> {
        edits.push((recent_heads::SPACE, Edit { deleted: Vec::new(), written: vec![mark_row(space, is_garbage)] }));
        self.commit(Changes { edits, is_urgent: true, ..Changes::default() })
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

    /// Freezes the memtable if it has an old commit. Makes a checkpoint if one has failed, or if the disk needs the
    /// space of deleted rows.
    pub(crate) fn checkpoint_if_due(&self) -> Result<(), StoreError> {
        let has_failed = self.with_files(|files| matches!(files.checkpoint, Checkpoint::Failed(_))).unwrap_or(false);
        self.freeze_if_old(Instant::now());
        if has_failed || self.is_full() { self.checkpoint() } else { Ok(()) }
    }

    /// Freezes the memtable as soon as no checkpoint runs, unless it has no commit.
    pub(super) fn hasten_checkpoint(&self) {
        let _ = self.with_files(|files| {
            files.logged.is_urgent = files.logged.since.is_some();
            self.freeze_if_due(files);
        });
    }

    /// Commits `changes`. If an attempt fails and has quarantined new pages, reopens the store and retries.
    pub(super) fn commit(&self, mut changes: Changes) -> Result<(), StoreError> {
        self.health()?;
        loop {
            let Err(error) = self.try_commit(&mut changes) else { return Ok(()) };
            // After an I/O error of the database, `failure` is already set and is kept.
            self.failure.lock().get_or_insert_with(|| StoreError::EarlierFailure(Box::new(error.clone())));
            let has_quarantined = self.quarantine.lock().take_has_grown();
            if !has_quarantined || self.open().is_err() {
                self.measure();
                return Err(error);
            }
        }
    }

    fn try_commit(&self, changes: &mut Changes) -> Result<(), StoreError> {
        if self.files.lock().is_none() {
            self.create()?;
            // No other commit is waiting, and the first head in the database identifies the store's master key.
            changes.is_checkpoint = true;
        }
        // A compaction needs the writer's lock, so it cannot see these values before their pointers are committed.
        self.separate(&mut changes.edits)?;
        if !self.try_append_to_log(changes)? {
            self.commit_after_checkpoint(changes)?;
        }
        if self.with_files(|files| std::mem::take(&mut files.has_grown))? {
            self.measure();
        }
        Ok(())
    }

    /// Waits for the running checkpoint. Then logs the commit if the log has capacity, or stores it as a checkpoint.
    fn commit_after_checkpoint(&self, changes: &mut Changes) -> Result<(), StoreError> {
        // All commits now wait for the running checkpoint.
        self.courtesy().limit(0);
        let database = self.database.lock();
        // The checkpoint that has just finished may have freed capacity in the log.
        if self.try_append_to_log(changes)? {
            return Ok(());
        }
        self.checkpoint_now(database.as_ref().ok_or(StoreError::NotOpen)?, changes)
    }

    /// Writes a commit to the log and the memtable. Returns false if the commit must wait for a checkpoint, or be one.
    fn try_append_to_log(&self, changes: &mut Changes) -> Result<bool, StoreError> {
        let mut files = self.files.lock();
        let files = files.as_mut().ok_or(StoreError::NotOpen)?;
        if let Checkpoint::Failed(error) = &files.checkpoint {
            return Err(error.clone());
        }
        if changes.is_checkpoint || !self.may_log(files, &changes.edits) {
            return Ok(false);
        }
        if let Err(error) = files.log.append(&changes.edits) {
            // No further generation of the log may begin, because the number of records in the current one is unknown.
            files.checkpoint = Checkpoint::Failed(error.clone());
            return Err(error.unknown_outcome());
        }
        files.stamper.on_log_synced();
        files.logged.since.get_or_insert_with(Instant::now);
        let load = changes
            .edits
            .iter()
            .fold(Load::default(), |load, (_, edit)| load.with_changes(&edit.deleted, &edit.written));
        files.logged.rows += load.rows.min(self.limits.memtable_rows);
        files.logged.is_urgent |= changes.is_urgent;
        files.note_pointers(&changes.edits);
        self.view.lock().memtable.apply(std::mem::take(&mut changes.edits));
        self.freeze_if_due(files);
        Ok(true)
    }

    fn may_log(&self, files: &Files, edits: &[(u64, Edit)]) -> bool {
        files.log.has_capacity(edits)
            && (files.logged.rows < LOGGED_MEMTABLES_MAX * self.limits.memtable_rows
                || !self.view.lock().memtable.is_overfull(&self.limits))
            // On a full disk, the log must not acknowledge more changes than a checkpoint can store with the reserve.
            && !self.is_full()
            // Only a checkpoint changes the version.
            && files.version == version::CURRENT
    }
}
