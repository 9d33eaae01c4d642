//! Tables in `state_dir/streams.redb`. This module sees only encrypted values.
//!
//! Each tenant has a [`Head`], which names the *space* of its rows: a number in front of their keys. One small commit can therefore
//! replace or drop all rows of a tenant. A space that no head names is garbage.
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

use bytes::Bytes;
use glocal_core::limits::{STORE_CACHE_BYTES, STORE_RESERVE_BYTES};
use glocal_core::name::TenantId;
use glocal_stream::key::Key;
use glocal_stream::store::{KeyRange, Row, Rows};
use parking_lot::Mutex;
use redb::{Database, ReadOnlyTable, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction};

use crate::disk::{self, Backend, Reserve};
use crate::ordered::Ordered;
use crate::{StoreError, version};

const ADDRESS_BYTES: usize = 8 + Key::BYTES;
type Address = [u8; ADDRESS_BYTES];
type StoredHead<'a> = (u64, u32, bool, bool, &'a [u8]);

const ROWS: TableDefinition<&Address, &[u8]> = TableDefinition::new("rows");
const HEADS: TableDefinition<&str, StoredHead> = TableDefinition::new("heads");
/// One [`Sizes`]. The statistics of redb would read the whole file.
const SIZES: TableDefinition<(), (u64, u64)> = TableDefinition::new("sizes");

/// State of one tenant in the store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) space: u64,
    /// Generation of the home for which the rows were created or imported.
    pub(crate) generation: u32,
    /// True after an export for a move.
    pub(crate) is_closed: bool,
    /// True while rows may be encrypted with an old data key.
    pub(crate) is_rotating: bool,
    /// Data keys, encrypted with the master key. Empty after an erasure.
    pub(crate) keys: Bytes,
}

impl Head {
    pub(crate) fn has_rows(&self) -> bool {
        !self.keys.is_empty()
    }

    fn from_stored((space, generation, is_closed, is_rotating, keys): StoredHead) -> Self {
        Self { space, generation, is_closed, is_rotating, keys: Bytes::copy_from_slice(keys) }
    }
}

/// Changes of rows. Ranges are deleted before rows are written.
#[derive(Clone, Debug, Default)]
pub(crate) struct Edit {
    pub(crate) deleted: Vec<KeyRange>,
    pub(crate) written: Vec<Row>,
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
            failure: Mutex::new(Some(StoreError::Unavailable("the database is not open".to_owned()))),
            sizes: Mutex::default(),
            is_full: AtomicBool::new(false),
            has_two_phases: Arc::default(),
            #[cfg(test)]
            recorder: Arc::default(),
        }
    }

    /// Returns an error if the database must be opened.
    pub(crate) fn health(&self) -> Result<(), StoreError> {
        self.failure.lock().clone().map_or(Ok(()), Err)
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
            let old = (self.latest.lock().take(), self.database.lock().take());
            drop(old);
            // A file that disappears while the broker runs is an error, not an empty store.
            Ok(self.path.try_exists()? || self.sizes.lock().live > 0)
        });
        let opened = has_file.and_then(|has_file| if has_file { self.open_file().map(drop) } else { Ok(()) });
        *self.failure.lock() = opened.clone().err();
        opened
    }

    fn open_file(&self) -> Result<Arc<Database>, StoreError> {
        // Opening for writing changes the file, so a newer one is refused before. After a crash, redb must repair it first.
        if let Some(version) = version::of_file(&self.path) {
            version::check(&self.path, version)?;
        }
        let database = self.attempt(|| {
            disk::sync_name(&self.path)?;
            self.attach(disk::options().open(&self.path)?)
        })?;
        version::check(&self.path, self.attempt(|| version::of_database(&database))?)?;
        self.attempt(|| self.adopt(database))
    }

    /// Compacts a database if that is due, and puts it to use.
    fn adopt(&self, mut database: Database) -> Result<Arc<Database>, redb::Error> {
        let (live, free) = database.begin_read()?.open_table(SIZES)?.get(())?.map_or((0, 0), |sizes| sizes.value());
        *self.sizes.lock() = Sizes { live, free };
        if self.needs_compaction(self.lacks_room()) {
            tracing::info!("compacting {}", self.path.display());
            // The count is reset first, so that a compaction that fails is not repeated for ever.
            *self.sizes.lock() = Sizes { live, free: 0 };
            self.prepare(&database, &[], &[])?.0.commit()?;
            database.compact(redb::CompactionMode::Balanced)?;
            // The commits of a compaction do not allow a quick start after a crash.
            self.prepare(&database, &[], &[])?.0.commit()?;
        }
        self.publish(&database)?;
        Ok(Arc::clone(self.database.lock().insert(Arc::new(database))))
    }

    fn create_file(&self) -> Result<Arc<Database>, StoreError> {
        self.attempt(|| {
            self.reserve.fill()?;
            disk::create_whole(&self.path, |file| {
                let database = self.attach(file)?;
                self.prepare(&database, &[], &[])?.0.commit()?;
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
    pub(crate) fn write(&self, heads: &[(TenantId, Head)], edits: &[(u64, Edit)]) -> Result<(), StoreError> {
        self.health()?;
        let database = self.database.lock().clone();
        let written = database.map_or_else(|| self.create_file(), Ok).and_then(|database| {
            let (transaction, sizes) = self.attempt(|| self.prepare(&database, heads, edits))?;
            self.has_two_phases.store(true, Ordering::Relaxed);
            let committed = self.attempt(|| {
                transaction.commit()?;
                self.publish(&database)
            });
            self.has_two_phases.store(false, Ordering::Relaxed);
            committed.map_err(|error| StoreError::Unknown(error.to_string()))?;
            *self.sizes.lock() = sizes;
            Ok(())
        });
        if let Err(error) = &written {
            self.failure.lock().get_or_insert_with(|| StoreError::Unavailable(error.to_string()));
        }
        self.measure();
        written
    }

    fn prepare(
        &self,
        database: &Database,
        heads: &[(TenantId, Head)],
        edits: &[(u64, Edit)],
    ) -> Result<(WriteTransaction, Sizes), redb::Error> {
        let mut transaction = database.begin_write()?;
        // Without this, a start after a crash reads the whole file. It also gives the commit two phases.
        transaction.set_quick_repair(true);
        let mut table = transaction.open_table(HEADS)?;
        for (tenant, head) in heads {
            let stored = (head.space, head.generation, head.is_closed, head.is_rotating, &*head.keys);
            table.insert(tenant.as_str(), stored)?;
        }
        let mut rows = transaction.open_table(ROWS)?;
        let size = |value: &[u8]| (ADDRESS_BYTES + value.len()) as u64;
        let (mut added, mut removed) = (0, 0);
        for (space, edit) in edits {
            for range in edit.deleted.iter().filter(|range| range.start < range.end) {
                rows.retain_in(&address(*space, range.start)..&address(*space, range.end), |_, value| {
                    removed += size(value);
                    false
                })?;
            }
            for row in &edit.written {
                added += size(&row.value);
                removed += rows.insert(&address(*space, row.key), &*row.value)?.map_or(0, |old| size(old.value()));
            }
        }
        drop((table, rows));
        let Sizes { live, free } = *self.sizes.lock();
        let (live, free) = ((live + added).saturating_sub(removed), (free + removed).saturating_sub(added));
        transaction.open_table(SIZES)?.insert((), (live, free))?;
        Ok((transaction, Sizes { live, free }))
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
        match (self.is_full.swap(is_full, Ordering::Relaxed), is_full) {
            (false, true) => tracing::warn!("the disk of {} is full: new messages are refused", self.path.display()),
            (true, false) => tracing::info!("the disk of {} has room again", self.path.display()),
            _ => {}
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
        free.min(self.path.metadata().map_or(0, |file| file.blocks() * 512).saturating_sub(live))
    }

    /// Returns the state after the last commit. No page is reused while it exists, so it must be short-lived.
    pub(crate) fn snapshot(&self) -> Result<Snapshot<'_>, StoreError> {
        // The lock stays held, so that a database that is being opened again never looks like an empty one.
        let failure = self.failure.lock();
        failure.clone().map_or_else(|| Ok(Snapshot { store: self, tables: self.latest.lock().clone() }), Err)
    }

    /// Shows the last commit to readers.
    fn publish(&self, database: &Database) -> Result<(), redb::Error> {
        let transaction = database.begin_read()?;
        let tables = Tables { heads: transaction.open_table(HEADS)?, rows: transaction.open_table(ROWS)? };
        *self.latest.lock() = Some(Arc::new(tables));
        Ok(())
    }

    /// Calls redb. It can panic on a damaged file, and refuses all work after an I/O error until it is opened again.
    fn attempt<T>(&self, work: impl FnOnce() -> Result<T, redb::Error>) -> Result<T, StoreError> {
        let result = catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| Err(damaged("a page")));
        result.map_err(|cause| {
            let error = match &cause {
                redb::Error::Io(cause) if disk::is_no_space(cause) => StoreError::Full,
                _ => StoreError::Unavailable(format!("{}: {cause}", self.path.display())),
            };
            if matches!(cause, redb::Error::Io(_)) {
                *self.failure.lock() = Some(error.clone());
            }
            error
        })
    }
}

#[derive(Debug)]
struct Tables {
    heads: ReadOnlyTable<&'static str, StoredHead<'static>>,
    rows: ReadOnlyTable<&'static Address, &'static [u8]>,
}

/// Consistent view of the database. It never waits for a commit.
pub(crate) struct Snapshot<'a> {
    store: &'a Embedded,
    tables: Option<Arc<Tables>>,
}

impl Snapshot<'_> {
    pub(crate) fn head(&self, tenant: &TenantId) -> Result<Option<Head>, StoreError> {
        self.look(|tables| Ok(tables.heads.get(tenant.as_str())?.map(|head| Head::from_stored(head.value()))))
    }

    /// Visits heads until `is_wanted` returns true.
    pub(crate) fn any_head(&self, mut is_wanted: impl FnMut(TenantId, Head) -> bool) -> Result<bool, StoreError> {
        self.look(|tables| {
            for entry in tables.heads.iter()? {
                let (tenant, head) = entry?;
                let tenant = TenantId::parse_namespace(tenant.value()).map_err(|_| damaged("a tenant id"))?;
                if is_wanted(tenant, Head::from_stored(head.value())) {
                    return Ok(true);
                }
            }
            Ok(false)
        })
    }

    pub(crate) fn heads(&self) -> Result<Vec<(TenantId, Head)>, StoreError> {
        let mut heads = Vec::new();
        self.any_head(|tenant, head| {
            heads.push((tenant, head));
            false
        })?;
        Ok(heads)
    }

    /// Returns the first space above `space` that has rows.
    pub(crate) fn space_after(&self, space: u64) -> Result<Option<u64>, StoreError> {
        let Some(next) = space.checked_add(1) else { return Ok(None) };
        self.look(|tables| {
            let first = tables.rows.range(&address(next, KeyRange::ALL.start)..)?.next().transpose()?;
            Ok(first.and_then(|(address, _)| address.value().first_chunk().copied().map(u64::from_be_bytes)))
        })
    }

    /// Reads encrypted rows, with the rules of [`glocal_stream::store::Store::read`].
    pub(crate) fn rows(&self, space: u64, ranges: &[KeyRange], bytes_max: usize) -> Result<Rows, StoreError> {
        self.look(|tables| {
            let (mut rows, mut bytes) = (Vec::new(), 0);
            let mut ranges = ranges.iter().copied().filter(|range| range.start < range.end);
            while let Some(mut range) = ranges.next() {
                let mut entries = tables.rows.range(&address(space, range.start)..&address(space, range.end))?;
                while let Some(entry) = if range.is_backward { entries.next_back() } else { entries.next() } {
                    let (address, value) = entry?;
                    let key = Key::decode(address.value().split_at(8).1).ok_or_else(|| damaged("a key"))?;
                    if !range.is_backward {
                        range.start = key;
                    }
                    if bytes >= bytes_max && !rows.is_empty() {
                        return Ok(Rows { rows, rest: std::iter::once(range).chain(ranges).collect() });
                    }
                    if range.is_backward {
                        range.end = key;
                    }
                    bytes += value.value().len();
                    rows.push(Row { key, value: Bytes::copy_from_slice(value.value()) });
                }
            }
            Ok(Rows { rows, rest: Vec::new() })
        })
    }

    fn look<T: Default>(&self, work: impl FnOnce(&Tables) -> Result<T, redb::Error>) -> Result<T, StoreError> {
        self.tables.as_ref().map_or_else(|| Ok(T::default()), |tables| self.store.attempt(|| work(tables)))
    }
}

fn address(space: u64, key: Key) -> Address {
    let mut address = [0; ADDRESS_BYTES];
    let (front, back) = address.split_at_mut(8);
    front.copy_from_slice(&space.to_be_bytes());
    back.copy_from_slice(&key.encode());
    address
}

fn damaged(part: &str) -> redb::Error {
    redb::Error::Corrupted(format!("{part} is damaged; move the file away and import backups"))
}
