//! Creates, upgrades and opens the files of the embedded store, and recovers them after a crash.
//!
//! Opening replays the log, and makes a checkpoint before any read is possible. After a kill or a failed sync, the
//! kernel may show a record that is not on stable storage. The checkpoint makes such a record durable before a reader
//! can see it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use redb::{Database, ReadableDatabase, StorageBackend};

use super::checkpoint::{Checkpoint, new_id};
use super::tables::CheckpointState;
use super::{Changes, Embedded, Files, Logged, NO_STORE_FILE};
use crate::disk::{self, Backend};
use crate::ledger::Ledger;
use crate::limits::START_COMPACTION_BYTES_MAX;
use crate::log::Log;
use crate::memtable::Memtable;
use crate::memtables::Memtables;
use crate::ordered::Ordered;
use crate::page::{Header, PAGE_BYTES};
use crate::stamp::{Mismatch, Recorded};
use crate::tree::Tree;
use crate::verified::Verified;
use crate::{StoreError, bookkeeping, segment, version};

/// Remedy for a store whose files cannot be used.
const UNUSABLE_HINT: &str = "stop the broker, move streams.redb, streams.log and streams.values away, start the broker, and \
     restore each tenant with 'glocal stream import'";

impl Embedded {
    /// Closes the store, and opens its files if there are any.
    pub(crate) fn open(&self) -> Result<(), StoreError> {
        self.failure.lock().get_or_insert(StoreError::NotOpen);
        // An attempt that has quarantined new pages is retried, because the next one may succeed without them.
        let opened = loop {
            let opened = self.try_open();
            let has_quarantined = self.quarantine.lock().take_has_grown();
            if opened.is_ok() || !has_quarantined {
                break opened;
            }
        };
        *self.failure.lock() = opened.clone().err();
        opened
    }

    fn try_open(&self) -> Result<(), StoreError> {
        let mut database = self.database.lock();
        self.close(&mut database)?;
        // A file that disappears while the broker runs is an error, not an empty store.
        if self.attempt(|| Ok(self.path.try_exists()?))? || self.had_files.load(Ordering::Relaxed) {
            self.open_files(&mut database)?;
        } else if self.has_segments()? || !self.is_absent() {
            let path = self.path.display();
            return Err(StoreError::Corrupted(format!(
                "{path} is missing beside the other files of the store; put it back, or {UNUSABLE_HINT}"
            )));
        }
        Ok(())
    }

    fn close(&self, database: &mut Option<Database>) -> Result<(), StoreError> {
        let files = self.files.lock().take();
        self.lag.set(false, false);
        let mut view = self.view.lock();
        let old = (view.tables.take(), std::mem::take(&mut view.memtable));
        drop(view);
        // Closing writes to the file, and can panic.
        self.attempt(|| {
            drop((old, files, database.take()));
            Ok(())
        })
    }

    /// Creates an empty database of the first version, and upgrades it. This order ensures that a log never exists
    /// without its database.
    pub(super) fn create(&self) -> Result<(), StoreError> {
        let note = self.path.with_file_name(NO_STORE_FILE);
        match std::fs::remove_file(&note).and_then(|()| disk::sync_parent_directory(&note)) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(StoreError::file(&note, error)),
            _ => {}
        }
        self.attempt(|| {
            self.disk.reserve.fill()?;
            disk::create_atomically(&self.path, |file| {
                let (database, _) = self.attach(file)?;
                version::create_first(&database)?;
                Ok(database.close()?)
            })
        })?;
        self.open_files(&mut self.database.lock())
    }

    fn open_files(&self, slot: &mut Option<Database>) -> Result<(), StoreError> {
        // Opening for writing changes the file, so a newer version is refused first. After a crash, the version can be
        // read only once redb has repaired the file.
        let closed_version = version::of_file(&self.path, &self.copies);
        if let Some(version) = closed_version {
            version::check(&self.path, version)?;
        }
        let (database, pages) = self.attach_stored().map_err(with_hint)?;
        let database = slot.insert(database);
        let opened = self.load_state(database, pages, closed_version.is_some()).and_then(|()| self.recover(database));
        if opened.is_err() {
            let _ = self.close(slot);
        }
        opened
    }

    /// Upgrades a database if necessary, and replays its log into the memtable. `was_closed` is false after a crash.
    fn load_state(&self, database: &Database, pages: Verified, was_closed: bool) -> Result<(), StoreError> {
        let version = self.attempt(|| version::of_database(database)).map_err(with_hint)?;
        version::check(&self.path, version)?;
        if version < version::WITH_LOG {
            self.upgrade(database, &pages, version)?;
        }

        let lengths = self.segment_lengths()?;
        let read = self.attempt(|| {
            let transaction = database.begin_read()?;
            Ok((Recorded::read(&transaction)?, CheckpointState::read(&transaction)?))
        });
        let (recorded, stored) = read.map_err(with_hint)?;
        // All files must belong to this database before the log is replayed.
        let found = self.check_stamps(recorded, &lengths)?;
        let (log, replayed) = Log::open(&self.disk, self.limits.log_bytes, stored.ids)?;
        let changes = [stored.held, replayed].concat();
        let strays = found.strays(stored.next_segment, &changes);
        // After a clean stop, no crash explains an unknown segment, so the database must be older than the segment.
        if was_closed
            && recorded == Recorded::Absent
            && let Some(stray) = strays.first()
        {
            return Err(self.stray_segment(*stray, Mismatch::Newer));
        }

        let ledger = self.attempt(|| Ledger::read(&database.begin_read()?, stored.next_segment, &lengths));
        let mut ledger = ledger.map_err(with_hint)?;
        for stray in strays {
            tracing::warn!("streams.redb does not know the segment {stray}; its file in streams.values is kept");
            ledger.forget(stray);
        }
        self.note_irregular_segments(&ledger, &lengths);

        *self.files.lock() = Some(Files {
            pages,
            sizes: stored.sizes,
            version,
            log,
            ledger,
            appender: None,
            spill: None,
            pins: BTreeMap::new(),
            logged: Logged::default(),
            checkpoint: Checkpoint::Idle,
            stamper: found.stamper,
            has_grown: false,
        });
        self.view.lock().memtable = Memtables::of(Memtable::of(changes));
        Ok(())
    }

    /// Returns the length of each segment by its number. Fails if their directory is missing.
    fn segment_lengths(&self) -> Result<BTreeMap<u64, u64>, StoreError> {
        segment::list(&self.disk)?.ok_or_else(|| {
            let path = self.disk.values();
            StoreError::Corrupted(format!("{} is missing; put it back, or {UNUSABLE_HINT}", path.display()))
        })
    }

    /// Records the segments that are missing or truncated, and those that the ledger does not know.
    fn note_irregular_segments(&self, ledger: &Ledger, lengths: &BTreeMap<u64, u64>) {
        let incomplete = ledger.segments().filter(|(_, segment)| segment.live > segment.bytes);
        *self.incomplete.lock() = incomplete.map(|(number, segment)| (number, segment.live)).collect();
        *self.unknown.lock() = lengths.keys().copied().filter(|number| ledger.segment(*number).is_none()).collect();
    }

    /// Makes the replayed changes durable, raises the version, and compacts the database if it has much free space.
    fn recover(&self, database: &mut Database) -> Result<(), StoreError> {
        let nothing = &Changes::default();
        self.checkpoint_now(database, nothing)?;
        // With this second checkpoint, the database accepts no log from before this opening.
        self.with_files(|files| files.log.sync().map(|()| files.stamper.on_log_synced()))??;
        self.checkpoint_now(database, nothing)?;

        let sizes = self.with_files(|files| files.sizes)?;
        let is_full = self.lacks_capacity(sizes);
        if self.needs_shrinking(sizes, is_full) && (is_full || sizes.live < START_COMPACTION_BYTES_MAX) {
            // The count is reset first, so that a compaction that fails is not repeated for ever.
            self.with_files(|files| files.sizes.free = 0)?;
            self.checkpoint_now(database, nothing)?;
            self.compact(database)?;
        }
        self.had_files.store(true, Ordering::Relaxed);
        self.note_opened_files();
        Ok(())
    }

    fn compact(&self, database: &mut Database) -> Result<(), StoreError> {
        // A compaction would fail at a damaged page. redb would then verify the whole file, and refuse it.
        let tree = self.last_tree()?;
        if !self.attempt(|| Ok(tree.is_undamaged()?))? {
            return Ok(());
        }
        tracing::info!("compacting {}", self.path.display());
        // redb compacts only without readers.
        self.view.lock().tables = None;
        self.attempt_write(|| Ok(database.compact(redb::CompactionMode::Balanced)?))?;
        // The commits of a compaction do not allow a quick start after a crash.
        self.checkpoint_now(database, &Changes::default())
    }

    /// Creates the other files, and then changes the version. Until that commit, the older release can still use the
    /// database.
    fn upgrade(&self, database: &Database, pages: &Verified, from: u64) -> Result<(), StoreError> {
        // The upgraded database would treat existing segments as dead, and delete them.
        if self.has_segments()? {
            let path = self.path.display();
            return Err(StoreError::Corrupted(format!(
                "{path} has format version {from}, so streams.values belongs to another database; put that one back, or \
                 move streams.log and streams.values away"
            )));
        }
        self.check_stamps(Recorded::Absent, &BTreeMap::new())?;
        segment::create_directory(&self.disk)?;
        Log::create(&self.disk, self.limits.log_bytes)?;
        let id = new_id()?;
        let has_rows = self.attempt_write(|| {
            let mut transaction = database.begin_write()?;
            transaction.set_quick_repair(true);
            let has_rows = version::upgrade(&transaction, &Tree::last(pages)?, from)?;
            CheckpointState::create(&transaction, id)?;
            transaction.commit()?;
            Ok(has_rows)
        })?;
        if has_rows {
            let path = self.path.display();
            tracing::info!("{path} has format version {} now; older releases refuse it", version::CURRENT);
        }
        Ok(())
    }

    pub(super) fn has_segments(&self) -> Result<bool, StoreError> {
        Ok(segment::list(&self.disk)?.is_some_and(|lengths| !lengths.is_empty()))
    }

    /// Opens the existing file, and lets redb rebuild its internal tables if they are damaged.
    fn attach_stored(&self) -> Result<(Database, Verified), StoreError> {
        let open = || disk::options().open(&self.path);
        let locked = || Backend::new(self.disk.wrap(open()?, &self.path));
        let damaged_header = self.attempt(|| {
            disk::sync_parent_directory(&self.path)?;
            let file = locked()?;
            // redb would begin a new database in an empty file.
            if file.len()? < PAGE_BYTES {
                return Err(redb::Error::Corrupted("the file is empty or cut off".to_owned()));
            }
            self.restore_header(&file)?;
            let header = bookkeeping::find_damage(&file)?;
            if let Some(header) = &header {
                tracing::warn!("the list of free pages in {} is damaged; rebuilding it", self.path.display());
                bookkeeping::write_header(&file, &header.without_internal_tables())?;
            }
            Ok(header)
        })?;

        let attached = self.attempt(|| {
            let (database, pages) = self.attach(open()?)?;
            if pages.has_trusted_roots() {
                return Ok((database, pages));
            }
            // redb has chosen the commit to recover from. Closing stores that commit in two phases.
            database.close()?;
            self.attach(open()?)
        });
        match (&attached, damaged_header) {
            // Rows are damaged too, so the original header is restored.
            (Err(_), Some(header)) => self.attempt(|| Ok(bookkeeping::write_header(&locked()?, &header)?))?,
            (Ok(_), Some(_)) => self.copies.note_rebuild(),
            (_, None) => {}
        }
        attached
    }

    /// Replaces a destroyed header with its copy. The header is the page at offset 0.
    fn restore_header(&self, file: &Backend) -> Result<(), redb::Error> {
        if bookkeeping::read_header(file)?.is_destroyed()
            && let Some(copy) = self.copies.find(0).and_then(|bytes| bytes.try_into().ok()).map(Header)
            && copy.tables().is_some()
        {
            // The file may have shrunk after the copy was made, and the list of free pages would not fit it then.
            bookkeeping::write_header(file, &copy.without_internal_tables())?;
            self.copies.note_repair(0);
        }
        Ok(())
    }

    fn attach(&self, file: File) -> Result<(Database, Verified), redb::Error> {
        let pages = Verified::new(Backend::new(self.disk.wrap(file, &self.path))?, Arc::clone(&self.copies))?;
        self.signals.has_failed.store(false, Ordering::Relaxed);
        let backend = Ordered { file: pages.clone(), signals: Arc::clone(&self.signals), header: Mutex::default() };
        Ok((Database::builder().set_cache_size(self.cache_bytes).create_with_backend(backend)?, pages))
    }
}

impl Drop for Embedded {
    fn drop(&mut self) {
        // redb reads pages when it closes the file, and would unwind at a damaged one.
        let _ = self.close(&mut self.database.lock());
    }
}

fn with_hint(error: StoreError) -> StoreError {
    match error {
        StoreError::Corrupted(cause) => StoreError::Corrupted(format!("{cause}; {UNUSABLE_HINT}")),
        other => other,
    }
}
