//! Tables in `state_dir/streams.redb`. This module sees only encrypted values.
//!
//! Each tenant has a [`TenantHead`], which names the *space* of its rows: a number in front of their keys. One small commit can therefore
//! replace or drop all rows of a tenant.
//!
//! **After a failed sync**, the kernel may show pages that never reach the disk. Opening the same file again is safe all the same,
//! because every commit has two phases. If the first sync fails, the header does not refer to the lost pages. If the second one
//! fails, only the header is in doubt, and opening writes and syncs it again. See also [`crate::ordered`].

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use glocal_core::limits::{STORE_CACHE_BYTES, STORE_RESERVE_BYTES};
use glocal_core::name::TenantId;
use glocal_stream::store::{KeyRange, Row};
use parking_lot::Mutex;
use redb::{Database, ReadableDatabase, ReadableTable, StorageBackend, TableDefinition, WriteTransaction};

use crate::disk::{self, Backend, Reserve};
use crate::heads::{HeadsMut, TenantHead};
use crate::ordered::Ordered;
use crate::snapshot::{ADDRESS_BYTES, ROWS, Snapshot, Tables, address, damaged};
use crate::{StoreError, bookkeeping, version};

const UNUSABLE_HINT: &str =
    "stop the broker, move the file away, start the broker, and restore each tenant with 'glocal stream import'";

/// One [`Sizes`]. The statistics of redb would read the whole file.
pub(crate) const SIZES: TableDefinition<(), (u64, u64)> = TableDefinition::new("sizes-2");

/// Changes of rows. Ranges are deleted before rows are written.
#[derive(Clone, Debug, Default)]
pub(crate) struct Edit {
    pub(crate) deleted: Vec<KeyRange>,
    pub(crate) written: Vec<Row>,
}

/// Contents of one transaction.
#[derive(Clone, Copy, Debug, Default)]
struct Changes<'a> {
    heads: &'a [(TenantId, TenantHead)],
    edits: &'a [(u64, Edit)],
    mark: Option<Mark>,
}

/// Change of the list of garbage.
#[derive(Clone, Copy, Debug)]
struct Mark {
    space: u64,
    /// False if the space has been swept.
    is_garbage: bool,
}

/// Transaction that is ready for its commit.
struct Prepared {
    transaction: WriteTransaction,
    /// Sizes after the commit.
    sizes: Sizes,
}

/// Bytes of all rows, and bytes of deleted rows that new rows have not replaced yet.
#[derive(Clone, Copy, Debug, Default)]
struct Sizes {
    live: u64,
    free: u64,
}

/// Database. The caller must not run two of `open`, `write` and `measure` at once.
#[derive(Debug)]
pub(crate) struct Embedded {
    path: PathBuf,
    pub(crate) reserve: Reserve,
    /// `None` until the first commit creates the file.
    database: Mutex<Option<Arc<Database>>>,
    /// State after the last commit, shared by all readers. A new read transaction would wait for a commit that enlarges the file.
    latest: Mutex<Option<Arc<Tables>>>,
    /// Reason why the database must be opened before its next use.
    failure: Mutex<Option<StoreError>>,
    sizes: Mutex<Sizes>,
    is_full: AtomicBool,
    has_two_phases: Arc<AtomicBool>,
    #[cfg(test)]
    pub(crate) recorder: Arc<crate::tests::Recorder>,
}

impl Embedded {
    pub(crate) fn new(state_dir: &Path) -> Self {
        Self {
            path: state_dir.join("streams.redb"),
            reserve: Reserve(state_dir.join("streams.reserve")),
            database: Mutex::default(),
            latest: Mutex::default(),
            failure: Mutex::new(Some(StoreError::NotOpen)),
            sizes: Mutex::default(),
            is_full: AtomicBool::new(false),
            has_two_phases: Arc::default(),
            #[cfg(test)]
            recorder: Arc::default(),
        }
    }

    /// Returns an error if the database must be opened.
    pub(crate) fn health(&self) -> Result<(), StoreError> {
        match &*self.failure.lock() {
            Some(error) => Err(error.clone()),
            None => Ok(()),
        }
    }

    /// Returns true if the database certainly has no file.
    pub(crate) fn is_absent(&self) -> bool {
        matches!(self.path.try_exists(), Ok(false))
    }

    pub(crate) fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    /// Closes the database, and opens its file if there is one.
    pub(crate) fn open(&self) -> Result<(), StoreError> {
        let has_file = self.attempt(|| {
            // Closing writes to the file and can panic, so it takes place here, and without the locks.
            let tables = self.latest.lock().take();
            let database = self.database.lock().take();
            drop(tables);
            drop(database);
            // A file that disappears while the broker runs is an error, not an empty store.
            Ok(self.path.try_exists()? || self.sizes.lock().live > 0)
        });
        let opened = match has_file {
            Ok(true) => self.open_file().map(drop),
            Ok(false) => Ok(()),
            Err(error) => Err(error),
        };
        *self.failure.lock() = opened.clone().err();
        opened
    }

    fn open_file(&self) -> Result<Arc<Database>, StoreError> {
        // Opening for writing changes the file, so a newer one is refused before. After a crash, redb must repair it first.
        if let Some(version) = version::of_file(&self.path) {
            version::check(&self.path, version)?;
        }
        let database = self.attach_stored().map_err(|error| match error {
            StoreError::Corrupted(cause) => StoreError::Corrupted(format!("{cause}; {UNUSABLE_HINT}")),
            other => other,
        })?;

        let version = self.attempt(|| version::of_database(&database))?;
        version::check(&self.path, version)?;
        if version < version::CURRENT {
            self.attempt(|| version::upgrade(&database))?;
            tracing::info!(
                "{} has format version {} now; older releases refuse it",
                self.path.display(),
                version::CURRENT
            );
        }
        self.attempt(|| self.adopt(database))
    }

    /// Opens the existing file, and lets redb rebuild its own tables if they are damaged.
    fn attach_stored(&self) -> Result<Database, StoreError> {
        let open = || disk::options().open(&self.path);
        let locked = || Backend::new(open()?, self.reserve.clone());
        let damaged_header = self.attempt(|| {
            disk::sync_name(&self.path)?;
            let file = locked()?;
            // redb would begin a new database in an empty file.
            if file.len()? < bookkeeping::PAGE_BYTES {
                return Err(redb::Error::Corrupted("the file is empty or cut off".to_owned()));
            }
            let header = bookkeeping::find_damage(&file)?;
            if let Some(header) = &header {
                tracing::warn!("the list of free pages in {} is damaged; rebuilding it", self.path.display());
                header.without_tables().write(&file)?;
            }
            Ok(header)
        })?;

        let attached = self.attempt(|| self.attach(open()?));
        if let (Err(_), Some(header)) = (&attached, damaged_header) {
            // Rows are damaged, too. The file stays as it was found.
            self.attempt(|| Ok(header.write(&locked()?)?))?;
        }
        attached
    }

    /// Compacts a database if that is due, and puts it to use.
    fn adopt(&self, mut database: Database) -> Result<Arc<Database>, redb::Error> {
        let transaction = database.begin_read()?;
        let (live, free) = transaction.open_table(SIZES)?.get(())?.map_or((0, 0), |sizes| sizes.value());
        // One bit says if a table has any rows.
        if live > 0 && transaction.open_table(ROWS)?.first()?.is_none() {
            return Err(damaged("the table of rows"));
        }
        drop(transaction);
        *self.sizes.lock() = Sizes { live, free };

        if self.needs_compaction(self.lacks_room()) {
            tracing::info!("compacting {}", self.path.display());
            // The count is reset first, so that a compaction that fails is not repeated for ever.
            *self.sizes.lock() = Sizes { live, free: 0 };
            self.prepare(&database, Changes::default())?.transaction.commit()?;
            database.compact(redb::CompactionMode::Balanced)?;
            // The commits of a compaction do not allow a quick start after a crash.
            self.prepare(&database, Changes::default())?.transaction.commit()?;
        }
        self.publish(&database)?;
        let database = Arc::new(database);
        *self.database.lock() = Some(Arc::clone(&database));
        Ok(database)
    }

    fn create_file(&self) -> Result<Arc<Database>, StoreError> {
        self.attempt(|| {
            self.reserve.fill()?;
            disk::create_whole(&self.path, |file| {
                let database = self.attach(file)?;
                let transaction = self.prepare(&database, Changes::default())?.transaction;
                // Readers cannot create tables, so all must exist from the start.
                drop(HeadsMut::open(&transaction)?);
                version::write(&transaction)?;
                transaction.commit()?;
                Ok(database.close()?)
            })
        })?;
        self.open_file()
    }

    fn attach(&self, file: File) -> Result<Database, redb::Error> {
        let backend = Backend::new(file, self.reserve.clone())?;
        #[cfg(test)]
        let backend = self.recorder.wrap(backend, &self.path);
        let backend =
            Ordered { file: backend, has_two_phases: Arc::clone(&self.has_two_phases), header: Mutex::default() };
        Ok(Database::builder().set_cache_size(STORE_CACHE_BYTES).create_with_backend(backend)?)
    }

    /// Stores heads and changes of spaces in one durable transaction.
    pub(crate) fn write(&self, heads: &[(TenantId, TenantHead)], edits: &[(u64, Edit)]) -> Result<(), StoreError> {
        self.commit(Changes { heads, edits, mark: None })
    }

    /// Stores changes of a space, and notes whether the space is garbage afterwards.
    pub(crate) fn write_marked(&self, space: u64, edits: &[(u64, Edit)], is_garbage: bool) -> Result<(), StoreError> {
        self.commit(Changes { heads: &[], edits, mark: Some(Mark { space, is_garbage }) })
    }

    fn commit(&self, changes: Changes<'_>) -> Result<(), StoreError> {
        self.health()?;
        let written = self.try_commit(changes);
        if let Err(error) = &written {
            // An I/O error has left its own reason already.
            self.failure.lock().get_or_insert_with(|| StoreError::EarlierFailure(Box::new(error.clone())));
        }
        self.measure();
        written
    }

    fn try_commit(&self, changes: Changes<'_>) -> Result<(), StoreError> {
        // Creating the file takes this lock, too.
        let database = self.database.lock().clone();
        let database = match database {
            Some(database) => database,
            None => self.create_file()?,
        };
        let Prepared { transaction, sizes } = self.attempt(|| self.prepare(&database, changes))?;

        // Until here, a failure has stored nothing. From here on, the disk may have the commit in spite of an error.
        self.has_two_phases.store(true, Ordering::Relaxed);
        let committed = self.attempt(|| {
            transaction.commit()?;
            self.publish(&database)
        });
        self.has_two_phases.store(false, Ordering::Relaxed);
        committed.map_err(|error| StoreError::UnknownOutcome(Box::new(error)))?;

        *self.sizes.lock() = sizes;
        Ok(())
    }

    fn prepare(&self, database: &Database, changes: Changes<'_>) -> Result<Prepared, redb::Error> {
        let Changes { heads, edits, mark } = changes;
        let mut transaction = database.begin_write()?;
        // Without this, a start after a crash reads the whole file. It also gives the commit two phases.
        transaction.set_quick_repair(true);

        if !heads.is_empty() || mark.is_some() {
            let mut table = HeadsMut::open(&transaction)?;
            for (tenant, head) in heads {
                table.put(tenant, head)?;
            }
            if let Some(Mark { space, is_garbage }) = mark {
                table.mark(space, is_garbage)?;
            }
        }

        let mut rows = transaction.open_table(ROWS)?;
        let size = |value: &[u8]| (ADDRESS_BYTES + value.len()) as u64;
        let mut added = 0;
        let mut removed = 0;
        for (space, edit) in edits {
            for range in edit.deleted.iter().filter(|range| range.start < range.end) {
                let doomed = address(*space, range.start)..address(*space, range.end);
                rows.retain_in(&doomed.start..&doomed.end, |address, value| {
                    // A damaged key can lead the search to other rows.
                    let is_doomed = doomed.contains(address);
                    if is_doomed {
                        removed += size(value);
                    }
                    !is_doomed
                })?;
            }
            for row in &edit.written {
                added += size(&row.value);
                if let Some(old) = rows.insert(&address(*space, row.key), &*row.value)? {
                    removed += size(old.value());
                }
            }
        }
        drop(rows);
        let Sizes { live, free } = *self.sizes.lock();
        let live = (live + added).saturating_sub(removed);
        let free = (free + removed).saturating_sub(added);
        transaction.open_table(SIZES)?.insert((), (live, free))?;
        Ok(Prepared { transaction, sizes: Sizes { live, free } })
    }

    /// Refills the reserve, and finds out if the disk is full.
    pub(crate) fn measure(&self) {
        if self.is_absent() {
            return;
        }
        let is_full = self.lacks_room();
        if is_full && self.needs_compaction(true) {
            // The next use opens the database again, which compacts it.
            self.failure.lock().get_or_insert(StoreError::Full);
        }
        let was_full = self.is_full.swap(is_full, Ordering::Relaxed);
        if is_full && !was_full {
            tracing::warn!("the disk of {} is full: new messages are refused", self.path.display());
        } else if was_full && !is_full {
            tracing::info!("the disk of {} has room again", self.path.display());
        }
    }

    fn lacks_room(&self) -> bool {
        self.reserve.fill().is_err() || disk::is_nearly_full(&self.path, self.reusable_bytes())
    }

    /// Returns true if the free space in the file is worth the pause of a compaction.
    ///
    /// The file is sparse, and redb may fill its holes before it reuses free pages. So a half-empty file can fill the disk.
    fn needs_compaction(&self, is_full: bool) -> bool {
        let live = self.sizes.lock().live;
        let least = live.max(STORE_RESERVE_BYTES);
        self.reusable_bytes() > if is_full { least / 4 } else { least }
    }

    /// Estimates the free space inside the file.
    fn reusable_bytes(&self) -> u64 {
        let Sizes { live, free } = *self.sizes.lock();
        // The length of a sparse file says nothing about the space that it takes.
        let allocated_bytes = self.path.metadata().map_or(0, |file| file.blocks() * 512);
        free.min(allocated_bytes.saturating_sub(live))
    }

    /// Returns the state after the last commit. No page is reused while it exists, so it must be short-lived.
    pub(crate) fn snapshot(&self) -> Result<Snapshot<'_>, StoreError> {
        // The lock stays held, so that a database that is being opened again never looks like an empty one.
        let failure = self.failure.lock();
        if let Some(error) = &*failure {
            return Err(error.clone());
        }
        Ok(Snapshot { store: self, tables: self.latest.lock().clone() })
    }

    /// Shows the last commit to readers.
    fn publish(&self, database: &Database) -> Result<(), redb::Error> {
        let tables = Tables::open(&database.begin_read()?)?;
        *self.latest.lock() = Some(Arc::new(tables));
        Ok(())
    }

    /// Calls redb. It can panic on a damaged file, and refuses all work after an I/O error until it is opened again.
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
}
