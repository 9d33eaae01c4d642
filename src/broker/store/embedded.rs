//! Implements the embedded database, which keeps the rows of all tenants' streams in files under `state_dir`. This
//! module sees only encrypted values.
//!
//! Each tenant has a [head](crate::heads), which names the *space* of its rows: a number in front of their keys. One
//! small commit can therefore replace or drop all rows of a tenant.
//!
//! A commit appends its changes to the [log](crate::log), syncs once, and puts them into the
//! [memtable](crate::memtable). Readers merge the memtable with the tables of `streams.redb`. A [checkpoint] moves the
//! memtable into the tables, while a new memtable receives the [commits](commit). Large values are in
//! [segments](crate::segment), whose dead space a [compaction] reclaims.
//!
//! The main locks of [`Embedded`] are [ranked], which fixes their order.
//!
//! **After any failed write,** the state in memory is discarded, and the store is [opened](opening) again from its
//! files.

mod aging;
mod checkpoint;
mod commit;
mod compaction;
mod opening;
mod presence;
mod ranked;
pub(crate) mod snapshot;
mod stamp_check;
mod tables;
mod values;

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use glocal_core::limits::STORE_CACHE_BYTES;
use glocal_stream::store::Row;
use parking_lot::Mutex;
use redb::Database;

use self::checkpoint::Checkpoint;
use self::compaction::Compactor;
use self::presence::Presence;
use self::ranked::Ranked;
pub(crate) use self::values::UnlinkedValues;
use crate::DiskUse;
use crate::StoreError;
use crate::courtesy::Courtesy;
use crate::disk::{self, Disk};
use crate::edit::Edits;
use crate::embedded::snapshot::{Snapshot, View, damaged};
use crate::lag::Lag;
use crate::ledger::{self, Ledger};
use crate::limits::{Limits, STORE_RESERVE_BYTES};
use crate::log::Log;
use crate::ordered::Signals;
use crate::page_copies::PageCopies;
use crate::quarantine::Quarantine;
use crate::segment::Appender;
use crate::stamp::Stamper;
use crate::tree::Tree;
use crate::verified::Verified;

/// Name of a file with which a broker can note in `state_dir` that it has no store. The creation of a store deletes it,
/// so a store beside this file was put there by an operator.
pub const NO_STORE_FILE: &str = "no-store";

/// Contents of one commit.
#[derive(Debug, Default)]
struct Changes {
    edits: Edits,
    /// True if a checkpoint should follow at once.
    is_urgent: bool,
    /// True if the commit must be a checkpoint, even if the log has capacity for it.
    is_checkpoint: bool,
}

/// Bytes of all rows in the tables, and bytes of deleted rows that new rows have not replaced yet.
#[derive(Clone, Copy, Debug, Default)]
struct Sizes {
    live: u64,
    free: u64,
}

/// Open files besides the database, and the state that commits and checkpoints share.
#[derive(Debug)]
struct Files {
    /// File of the database, for reads without redb.
    pages: Verified,
    sizes: Sizes,
    /// Format version that the database has stored.
    version: u64,
    log: Log,
    ledger: Ledger,
    /// Segment for the values that commits write. `None` if there is none, or while a commit has borrowed it.
    appender: Option<Appender>,
    /// Segment for the values that checkpoints write.
    spill: Option<Appender>,
    /// Reference count for each segment, shared by the segment's batches of [`UnlinkedValues`].
    pins: BTreeMap<u64, Arc<()>>,
    logged: Logged,
    checkpoint: Checkpoint,
    stamper: Stamper,
    /// True if the files have grown since a commit last measured the disk. The log has a fixed size.
    has_grown: bool,
}

impl Files {
    fn note_growth(&mut self, segment: u64, bytes: u64) {
        self.ledger.set_length(segment, bytes);
        self.stamper.note_segment(segment);
        self.has_grown = true;
    }

    /// Notes the pointers among changes that enter the active memtable.
    fn note_pointers(&mut self, edits: &Edits) {
        for pointer in ledger::pointers(edits) {
            self.ledger.note_pending(pointer);
            self.stamper.note_segment(pointer.segment);
            self.logged.segment_bytes += pointer.entry_bytes();
        }
    }
}

/// Commits in the active memtable.
#[derive(Debug, Default)]
struct Logged {
    /// Time of the first commit.
    since: Option<Instant>,
    /// Time of the last check that found that a checkpoint would free little space.
    reviewed_at: Option<Instant>,
    /// Weight of the commits in rows, see [`crate::limits::LOGGED_MEMTABLES_MAX`].
    rows: u64,
    /// Bytes that the commits have written to segments.
    segment_bytes: u64,
    /// True if a checkpoint should store the commits although the memtable is not full.
    is_urgent: bool,
}

/// Store of encrypted rows. A caller of `open`, `write`, `checkpoint` or `measure` is the store's *writer*, and there
/// must be only one writer at a time. [`Self::move_frozen`] and [`Self::separate`] may run concurrently with the
/// writer.
#[derive(Debug)]
pub(crate) struct Embedded {
    /// Path of the database.
    path: PathBuf,
    pub(crate) disk: Disk,
    pub(crate) limits: Limits,
    /// Memory for pages of the database, in bytes.
    cache_bytes: usize,
    /// `None` until the first commit creates the files. A checkpoint holds this lock from its start to its end.
    database: Ranked<Option<Database>, { ranked::DATABASE }>,
    /// A commit holds this lock while it writes to a segment.
    separating: Ranked<(), { ranked::SEPARATING }>,
    /// A commit holds this lock until its record is synced. Readers never take it.
    files: Ranked<Option<Files>, { ranked::FILES }>,
    /// State after the last commit, shared by all readers. A new read transaction would wait for a commit that enlarges
    /// the file.
    view: Ranked<View, { ranked::VIEW }>,
    /// Reason why the store must be opened before its next use.
    failure: Ranked<Option<StoreError>, { ranked::FAILURE }>,
    pub(crate) copies: Arc<PageCopies>,
    quarantine: Ranked<Quarantine, { ranked::QUARANTINE }>,
    compactor: Ranked<Compactor, { ranked::COMPACTOR }>,
    /// Segments that were missing or truncated at the last opening or checkpoint, each with its live bytes.
    incomplete: Mutex<Vec<(u64, u64)>>,
    /// Segments for which the database had no count at the last opening. They are never deleted.
    unknown: Mutex<Vec<u64>>,
    /// True once the files were opened. From then on, missing files are an error.
    had_files: AtomicBool,
    presence: Mutex<Presence>,
    is_full: AtomicBool,
    /// Result of the last [`Self::measure`].
    pub(crate) measured: Mutex<Option<DiskUse>>,
    pub(crate) lag: Lag,
    signals: Arc<Signals>,
}

impl Embedded {
    pub(crate) fn new(state_dir: &Path) -> Self {
        let disk = Disk::new(state_dir);
        Self {
            path: disk.database(),
            copies: Arc::new(PageCopies::of(&disk.database())),
            disk,
            limits: Limits::DEFAULT,
            cache_bytes: STORE_CACHE_BYTES,
            database: Ranked::default(),
            separating: Ranked::default(),
            files: Ranked::default(),
            view: Ranked::default(),
            failure: Ranked::new(Some(StoreError::NotOpen)),
            quarantine: Ranked::default(),
            compactor: Ranked::default(),
            incomplete: Mutex::default(),
            unknown: Mutex::default(),
            had_files: AtomicBool::new(false),
            presence: Mutex::default(),
            is_full: AtomicBool::new(false),
            measured: Mutex::default(),
            lag: Lag::default(),
            signals: Arc::default(),
        }
    }

    pub(crate) const fn with_cache(mut self, cache_bytes: usize) -> Self {
        self.cache_bytes = cache_bytes;
        self
    }

    pub(crate) fn courtesy(&self) -> &Courtesy {
        &self.signals.courtesy
    }

    /// Returns an error if the store must be opened.
    pub(crate) fn health(&self) -> Result<(), StoreError> {
        match &*self.failure.lock() {
            Some(error) => Err(error.clone()),
            None => Ok(()),
        }
    }

    /// Returns true if the store certainly has no files.
    pub(crate) fn is_absent(&self) -> bool {
        [&self.path, &self.disk.log()].iter().all(|path| matches!(path.try_exists(), Ok(false)))
            && matches!(self.has_segments(), Ok(false))
    }

    pub(crate) fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    /// Measures the files and the disk. It waits for the running commit. Returns `None` while the store is not open.
    pub(crate) fn disk_use(&self) -> Option<DiskUse> {
        let in_segments = |files: &Files| files.ledger.segments().map(|(_, segment)| segment.used()).sum::<u64>();
        let (sizes, segment_bytes) = self.files.lock().as_ref().map(|files| (files.sizes, in_segments(files)))?;
        let reusable_bytes = self.reusable_bytes(sizes);
        let used_bytes = self.allocated_bytes().saturating_sub(reusable_bytes) + segment_bytes;
        Some(DiskUse { used_bytes, room_bytes: disk::headroom_bytes(&self.path, reusable_bytes)? })
    }

    /// Returns the limits, adjusted to the free disk space at the last measurement.
    fn fitted_limits(&self) -> Limits {
        match *self.measured.lock() {
            Some(disk) => self.limits.within(disk.room_bytes),
            None => self.limits,
        }
    }

    /// Returns true if the files are damaged, cannot be opened, or belong to a later release.
    pub(crate) fn has_failed(&self) -> bool {
        use StoreError::{Corrupted, Database, NewerVersion};
        matches!(*self.failure.lock(), Some(Corrupted(_) | Database { .. } | NewerVersion(_)))
    }

    /// Returns the segments that were missing or truncated when the store was opened, and still are.
    pub(crate) fn incomplete_segments(&self) -> Vec<u64> {
        let incomplete = self.incomplete.lock().clone();
        let is_complete = |number, live| self.disk.segment(number).metadata().is_ok_and(|file| file.len() >= live);
        incomplete.into_iter().filter(|(number, live)| !is_complete(*number, *live)).map(|(number, _)| number).collect()
    }

    /// Returns the segments that were not in the database when the store was opened, and that still exist.
    pub(crate) fn unknown_segments(&self) -> Vec<u64> {
        let mut unknown = self.unknown.lock().clone();
        unknown.retain(|number| self.disk.segment(*number).exists());
        unknown
    }

    /// Returns an error if these rows belong on a damaged page, and the quarantine already holds too many rows.
    pub(crate) fn check_writable(&self, space: u64, rows: &[Row]) -> Result<(), StoreError> {
        if self.quarantine.lock().refuses(space, rows) { Err(self.damaged_page()) } else { Ok(()) }
    }

    /// Verifies all shared pages, and restores the damaged ones from their copies. It waits for the running checkpoint.
    pub(crate) fn verify_shared_pages(&self) {
        let _database = self.database.lock();
        if let Ok(tree) = self.last_tree() {
            self.copy_shared_pages(&tree, true);
        }
    }

    /// Returns the tree of the last checkpoint. The caller must have locked the database.
    fn last_tree(&self) -> Result<Tree, StoreError> {
        let pages = self.with_files(|files| files.pages.clone())?;
        self.attempt(|| Ok(Tree::last(&pages)?))
    }

    /// Updates the copies of the shared pages. The store works without these copies, so they are skipped on a full
    /// disk, and a failure is only logged.
    fn copy_shared_pages(&self, tree: &Tree, is_thorough: bool) {
        if !self.is_full()
            && let Err(error) = tree.copy_shared_pages(is_thorough)
        {
            tracing::warn!("the shared pages of {} cannot be copied: {error}", self.path.display());
        }
    }

    fn with_files<T>(&self, work: impl FnOnce(&mut Files) -> T) -> Result<T, StoreError> {
        self.files.lock().as_mut().map(work).ok_or(StoreError::NotOpen)
    }

    /// Refills the reserve, and checks whether the disk is full or a segment was deleted.
    pub(crate) fn measure(&self) {
        let sizes = self.files.lock().as_ref().map(|files| files.sizes);
        if let Some(sizes) = sizes {
            self.measure_with(sizes);
        }
        let measured = self.disk_use();
        *self.measured.lock() = measured;
        self.search_segments();
    }

    fn measure_with(&self, sizes: Sizes) {
        let is_full = self.lacks_capacity(sizes);
        if is_full && self.needs_shrinking(sizes, true) {
            // The next use opens the database again, which shrinks it.
            self.failure.lock().get_or_insert(StoreError::Full);
        }
        let was_full = self.is_full.swap(is_full, Ordering::Relaxed);
        if is_full && !was_full {
            tracing::warn!("the disk of {} is full: new messages are refused", self.path.display());
        } else if was_full && !is_full {
            tracing::info!("the disk of {} has room again", self.path.display());
        }
    }

    fn lacks_capacity(&self, sizes: Sizes) -> bool {
        self.disk.reserve.fill().is_err() || disk::is_nearly_full(&self.path, self.reusable_bytes(sizes))
    }

    /// Returns true if the free space in the database is worth the pause in which redb compacts it.
    ///
    /// The file is sparse, and redb may fill its holes before it reuses free pages. So a half-empty file can fill the
    /// disk.
    fn needs_shrinking(&self, sizes: Sizes, is_full: bool) -> bool {
        let base_bytes = sizes.live.max(STORE_RESERVE_BYTES);
        // On a full disk, a smaller gain justifies the pause.
        let threshold_bytes = if is_full { base_bytes / 4 } else { base_bytes };
        self.reusable_bytes(sizes) > threshold_bytes
    }

    /// Estimates the free space inside the database.
    fn reusable_bytes(&self, Sizes { live, free }: Sizes) -> u64 {
        free.min(self.allocated_bytes().saturating_sub(live))
    }

    /// Returns the disk space that the database occupies. The file is sparse, so its length is not a measure of that.
    fn allocated_bytes(&self) -> u64 {
        /// Unit of `st_blocks`, regardless of the file system's block size.
        const STAT_BLOCK_BYTES: u64 = 512;
        self.path.metadata().map_or(0, |file| file.blocks() * STAT_BLOCK_BYTES)
    }

    /// Returns the state after the last commit. No page is reused and no segment deleted while it exists, so it must be
    /// short-lived.
    pub(crate) fn snapshot(&self) -> Result<Snapshot<'_>, StoreError> {
        // The lock stays held, so that a database that is being opened again never looks like an empty one.
        let failure = self.failure.lock();
        if let Some(error) = &*failure {
            return Err(error.clone());
        }
        Ok(Snapshot { store: self, view: self.view.lock().clone(), skips_cache: false })
    }

    /// Runs `work` on redb, and converts its errors and panics. redb panics at a damaged page. After an I/O error, redb
    /// refuses all work until it is opened again, so the store is marked as failed.
    pub(crate) fn attempt<T>(&self, work: impl FnOnce() -> Result<T, redb::Error>) -> Result<T, StoreError> {
        let result = catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| Err(damaged("a page")));
        result.map_err(|cause| {
            let is_io = matches!(cause, redb::Error::Io(_));
            let error = match cause {
                redb::Error::Io(cause) if disk::is_no_space(&cause) => StoreError::Full,
                redb::Error::Corrupted(cause) => StoreError::Corrupted(format!("{}: {cause}", self.path.display())),
                cause => StoreError::Database { path: self.path.clone(), source: Arc::new(cause) },
            };
            if is_io {
                *self.failure.lock() = Some(error.clone());
            }
            error
        })
    }

    /// Same as [`Self::attempt`], for work with a write transaction.
    fn attempt_write<T>(&self, work: impl FnOnce() -> Result<T, redb::Error>) -> Result<T, StoreError> {
        self.attempt(work).inspect_err(|_| self.signals.has_failed.store(true, Ordering::Relaxed))
    }

    fn damaged_page(&self) -> StoreError {
        StoreError::Corrupted(format!("{}: a page is damaged", self.path.display()))
    }

    /// Returns the live bytes of each segment by the ledger.
    #[cfg(test)]
    pub(crate) fn live_bytes(&self) -> BTreeMap<u64, u64> {
        let files = self.files.lock();
        files.iter().flat_map(|files| files.ledger.segments()).map(|(number, segment)| (number, segment.live)).collect()
    }
}
