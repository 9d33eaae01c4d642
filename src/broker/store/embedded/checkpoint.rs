//! Runs the checkpoints of the embedded store. Each is one redb transaction that stores the frozen memtable, and so
//! frees its part of the write-ahead log.
//!
//! A checkpoint holds the `files` lock only for work in memory, so commits continue meanwhile.
//!
//! **After a failed sync**, the kernel may show pages that never reach the disk. Reopening the same file is still safe,
//! because every transaction has two phases. If the first sync fails, the header does not refer to the lost pages. If
//! the second sync fails, only the header is in doubt, and opening writes and syncs it again. See also
//! [`crate::ordered`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use glocal_stream::store::{KeyRange, Row};
use redb::{Database, WriteTransaction};

use super::tables::{CheckpointState, SizeChange, write_heads, write_rows};
use super::{Changes, Embedded, Files, Logged};
use crate::address::addresses;
use crate::edit::Edits;
use crate::embedded::snapshot::Tables;
use crate::ledger::Counts;
use crate::limits::BEHIND_YIELD_US_MAX;
use crate::memtable::Memtable;
use crate::quarantine::{Zones, lost_near};
use crate::version::{self, FORMAT};
use crate::{StoreError, keys, recent_heads, segment};

/// Number of full segments that the commits of one memtable may write before it is frozen.
const MEMTABLE_SEGMENTS_MAX: u64 = 2;

/// State of the checkpoint that runs concurrently with the commits.
#[derive(Debug)]
pub(super) enum Checkpoint {
    Idle,
    /// The checkpoint is waiting to start, or is running.
    Due(Frozen),
    /// The store must be reopened. The next commit does that, and can still succeed if a quarantine isolates the
    /// damage.
    Failed(StoreError),
}

/// Input of a checkpoint.
#[derive(Clone, Debug)]
pub(super) struct Frozen {
    memtable: Arc<Memtable>,
    /// Id of the next generation of the log.
    id: u64,
    /// Segments that have grown for this memtable.
    grown: BTreeSet<u64>,
}

pub(super) fn new_id() -> Result<u64, StoreError> {
    keys::random().map(u64::from_be_bytes)
}

impl Embedded {
    /// Freezes the memtable if it is full and no checkpoint runs.
    pub(super) fn freeze_if_due(&self, files: &mut Files) {
        let is_full = self.view.lock().memtable.is_full(&self.limits);
        // Only a checkpoint shows which entries of segments are dead.
        let has_many_values = files.logged.segment_bytes >= MEMTABLE_SEGMENTS_MAX * self.fitted_limits().segment_bytes;
        let is_due = is_full || has_many_values || files.log.is_half_full() || files.logged.is_urgent;
        if is_due && matches!(files.checkpoint, Checkpoint::Idle) {
            let id = files.log.begin_generation();
            files.checkpoint = Checkpoint::Due(self.freeze(files, id));
            self.lag.set(true, false);
            self.courtesy().begin();
        } else {
            self.lag.set(matches!(files.checkpoint, Checkpoint::Due(_)), is_full || files.log.is_crowded());
        }
        if self.lag.is_behind() {
            self.courtesy().limit(BEHIND_YIELD_US_MAX);
        }
    }

    fn freeze(&self, files: &mut Files, id: u64) -> Frozen {
        files.logged = Logged::default();
        files.ledger.freeze();
        let memtable = self.view.lock().memtable.freeze();
        Frozen { memtable, id, grown: files.stamper.take_grown() }
    }

    /// Runs the checkpoint that is due, if there is one. A failure is reported to the next commit.
    pub(crate) fn run_due_checkpoint(&self) {
        let database = self.database.lock();
        let due = self.with_files(|files| match &files.checkpoint {
            Checkpoint::Due(frozen) => Some(frozen.clone()),
            Checkpoint::Idle | Checkpoint::Failed(_) => None,
        });
        let (Some(database), Ok(Some(frozen))) = (&*database, due) else { return };
        let result = self.write_checkpoint(database, frozen, &Changes::default());
        let _ = self.with_files(|files| {
            let previous = match result {
                // A commit has failed meanwhile, and its error must stay.
                Ok(()) if matches!(files.checkpoint, Checkpoint::Failed(_)) => None,
                Ok(()) => Some(std::mem::replace(&mut files.checkpoint, Checkpoint::Idle)),
                // The commits of this checkpoint are in the log, so no outcome is unknown.
                Err(error) => {
                    Some(std::mem::replace(&mut files.checkpoint, Checkpoint::Failed(error.with_known_outcome())))
                }
            };
            self.freeze_if_due(files);
            // The previous state is returned, so that its memtable is freed outside the lock.
            previous
        });
    }

    /// Stores both memtables and then `changes`. The caller must be the writer, and must have locked the database.
    pub(super) fn checkpoint_now(&self, database: &Database, changes: &Changes) -> Result<(), StoreError> {
        let id = new_id()?;
        let frozen = self.with_files(|files| {
            if let Checkpoint::Due(due) = std::mem::replace(&mut files.checkpoint, Checkpoint::Idle) {
                due.grown.into_iter().for_each(|number| files.stamper.note_segment(number));
            }
            files.log.restart(id);
            self.freeze(files, id)
        })?;
        self.lag.set(false, false);
        self.write_checkpoint(database, frozen, changes)
    }

    /// Stores the frozen memtable and `changes` in one transaction. After an error, the files must not be used.
    fn write_checkpoint(&self, database: &Database, mut frozen: Frozen, changes: &Changes) -> Result<(), StoreError> {
        if !changes.edits.is_empty() {
            Arc::make_mut(&mut frozen.memtable).apply(changes.edits.clone());
        }
        let mut edits = frozen.memtable.to_edits();
        let heads = edits.pop_if(|(space, _)| *space == recent_heads::SPACE).unwrap_or_default().1.written;
        // The batch must live until the ledger counts its values.
        let spill = self.spill(&mut edits)?;
        frozen.grown.extend(spill.as_ref().map(|batch| batch.segment));
        let held = self.take_quarantined(&mut edits)?;

        let (transaction, size_change) = self.begin_transaction(database, &heads, &edits)?;
        let (counts, lineage, sizes, stored_version) = self.with_files(|files| {
            (files.ledger.count(&size_change.segments), files.stamper.count_checkpoint(), files.sizes, files.version)
        })?;
        let stored = CheckpointState {
            ids: [frozen.id; 2],
            next_segment: counts.next_segment,
            sizes: size_change.applied_to(sizes),
            held,
        };
        let transaction = self.attempt_write(|| {
            if stored_version != version::CURRENT {
                transaction.open_table(FORMAT)?.insert((), version::CURRENT)?;
            }
            counts.write(&transaction)?;
            lineage.write(&transaction)?;
            stored.write(&transaction)?;
            Ok(transaction)
        })?;

        // A failure before this point has stored nothing. After it, the commit may be on disk despite an error.
        self.signals.has_two_phases.store(true, Ordering::Relaxed);
        let committed = self.attempt_write(|| Ok(transaction.commit()?));
        self.signals.has_two_phases.store(false, Ordering::Relaxed);
        let settled = committed.and_then(|()| self.publish_checkpoint(database, &frozen, stored, &counts));
        settled.map_err(StoreError::unknown_outcome)
    }

    /// Takes the changes of quarantined pages out of `edits`, and returns them.
    fn take_quarantined(&self, edits: &mut Edits) -> Result<Edits, StoreError> {
        let mut zones = Zones::default();
        // Commits also lock the quarantine, so the pages are read without holding its lock.
        let plan = self.quarantine.lock().plan();
        if !plan.0.is_empty() {
            let tree = self.last_tree()?;
            zones = self.attempt(|| Ok(Zones::read(&tree, plan)?))?;
        }
        Ok(detached(self.quarantine.lock().hold(edits, &zones, self.limits.held_bytes)))
    }

    /// Begins the transaction, and writes the heads and the rows.
    fn begin_transaction(
        &self,
        database: &Database,
        heads: &[Row],
        edits: &Edits,
    ) -> Result<(WriteTransaction, SizeChange), StoreError> {
        let may_append = self.quarantine.lock().is_empty();
        let mut failed_keys = None;
        let begun = self.attempt_write(|| {
            let mut transaction = database.begin_write()?;
            // Without this, a start after a crash reads the whole file. It also gives the commit two phases.
            transaction.set_quick_repair(true);
            write_heads(&transaction, heads)?;
            let size_change = write_rows(&transaction, edits, may_append, self.courtesy(), &mut failed_keys)?;
            Ok((transaction, size_change))
        });
        if let (Err(StoreError::Corrupted(_)), Some((space, keys))) = (&begun, failed_keys) {
            self.quarantine_pages(space, keys)?;
        }
        begun
    }

    /// Makes a stored checkpoint visible to readers and commits, stamps the log and the segments that have grown, and
    /// copies the checkpoint's shared pages.
    fn publish_checkpoint(
        &self,
        database: &Database,
        frozen: &Frozen,
        stored: CheckpointState,
        counts: &Counts,
    ) -> Result<(), StoreError> {
        let tree = self.last_tree()?;
        let tables = Arc::new(self.attempt(|| Tables::open(database, tree))?);
        let mut guard = self.files.lock();
        let files = guard.as_mut().ok_or(StoreError::NotOpen)?;
        files.sizes = stored.sizes;
        files.version = version::CURRENT;
        files.has_grown = true;
        files.ledger.apply_counts(counts, &stored.held);
        self.incomplete.lock().retain_mut(|(number, live)| {
            *live = files.ledger.segment(*number).map_or(0, |segment| segment.live);
            *live > 0
        });
        let stamp = files.stamper.on_checkpoint();
        files.log.release(stamp)?;

        let mut view = self.view.lock();
        let old = (view.tables.replace(Arc::clone(&tables)), view.memtable.release(Memtable::of(stored.held)));
        // The old tables and the old memtable are freed after the locks are released.
        drop((view, guard));
        drop(old);
        self.copy_shared_pages(&tables.tree, false);
        frozen.grown.iter().try_for_each(|number| segment::restamp(&self.disk, *number, stamp))
    }

    /// Quarantines the damaged pages at which a change of these keys has failed.
    fn quarantine_pages(&self, space: u64, keys: KeyRange) -> Result<(), StoreError> {
        let tree = self.last_tree()?;
        let lost = self.attempt(|| Ok(lost_near(&tree, &addresses(space, keys))?))?;
        tracing::warn!(
            "{}; changes near the row {} are kept apart; run 'glocal stream check'",
            self.damaged_page(),
            keys.start
        );
        self.quarantine.lock().add(space, lost);
        Ok(())
    }
}

/// Copies each value into a separate buffer. A small value would otherwise keep its whole commit's buffer in memory.
fn detached(mut edits: Edits) -> Edits {
    for row in edits.iter_mut().flat_map(|(_, edit)| &mut edit.written) {
        row.value = Bytes::copy_from_slice(&row.value);
    }
    edits
}
