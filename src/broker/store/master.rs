//! Loads and checks the file with the master key, which encrypts the data keys of all tenants.
//!
//! The file is read again before a tenant is opened and before data keys are stored. So a repaired file needs no
//! restart, and no new data key depends on a master key that exists only in memory. Open tenants continue with the last
//! usable content of the file.
//!
//! The database of a cell records which master key is in use. A key that was added to the file encrypts nothing before
//! the rotation, because the other brokers may not have it yet.

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use glocal_core::guard::{self, Guard};
use glocal_core::name::TenantId;
use parking_lot::Mutex;

use crate::backend::{Backend, Snapshot};
use crate::heads::TenantHead;
use crate::limits::STORE_RETRY_MS;
use crate::postgres::cell_keys;
use crate::{Keys, StoreError, disk};

/// The file with the master key, and its last usable content.
#[derive(Debug)]
pub(crate) struct Master {
    path: PathBuf,
    /// Held while the file is read, so that older content never replaces newer content.
    loading: Mutex<()>,
    keys: Mutex<Option<Arc<Keys>>>,
    verdict: Mutex<Option<KeyFileCheck>>,
    /// Label of the last key that is known to be on stable storage.
    synced: Mutex<Vec<u8>>,
}

/// Result of the last check of the key file.
#[derive(Clone, Debug)]
struct KeyFileCheck {
    at: Instant,
    result: Result<(), StoreError>,
}

impl Master {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self {
            path,
            loading: Mutex::default(),
            keys: Mutex::default(),
            verdict: Mutex::default(),
            synced: Mutex::default(),
        }
    }

    /// Returns the result of a recent [`Self::check`], without I/O.
    pub(crate) fn recent(&self) -> Option<Result<(), StoreError>> {
        let KeyFileCheck { at, result } = self.verdict.lock().clone()?;
        if at.elapsed() < Duration::from_millis(STORE_RETRY_MS) { Some(result) } else { None }
    }

    /// Discards the cached result, as if it had expired.
    #[cfg(test)]
    pub(crate) fn expire(&self) {
        *self.verdict.lock() = None;
    }

    /// Checks that the file is usable, or that the store needs none yet.
    pub(crate) fn check(&self, tables: &Backend) -> Result<(), StoreError> {
        self.recent().unwrap_or_else(|| self.cache_result(self.load(tables)).map(drop))
    }

    /// Checks the file as far as possible without the database, which a running broker has locked. Returns the path if
    /// the file is yet to be created.
    pub(crate) fn inspect(&self, has_database: bool) -> Result<Option<&Path>, StoreError> {
        match Keys::read(&self.path)? {
            Some(_) => Ok(None),
            None if self.path.is_symlink() => Err(self.refused("is a link to a file that does not exist")),
            None if has_database => Err(self.missing()),
            None => Ok(Some(&self.path)),
        }
    }

    /// Returns the path of the file if it was read earlier, and no longer exists.
    pub(crate) fn lost_file(&self) -> Option<&Path> {
        let was_read = self.keys.lock().is_some();
        let is_lost = was_read && matches!(self.path.try_exists(), Ok(false));
        if is_lost { Some(self.path.as_path()) } else { None }
    }

    /// Returns the keys for new data keys and exports, on stable storage.
    pub(crate) fn durable(&self, tables: &Backend) -> Result<Arc<Keys>, StoreError> {
        let keys = self.newest(tables)?;
        match tables.cell() {
            Some(cell) => keys.preferring(&cell.snapshot()?.view.master_id).map(Arc::new),
            None => Ok(keys),
        }
    }

    /// Returns the keys that are in the file now, on stable storage. Creates the file for an embedded store without
    /// data keys.
    pub(crate) fn newest(&self, tables: &Backend) -> Result<Arc<Keys>, StoreError> {
        self.cache_result(self.load_durably(tables))
    }

    fn load_durably(&self, tables: &Backend) -> Result<Arc<Keys>, StoreError> {
        let keys = match self.load(tables)? {
            Some(keys) => keys,
            None => {
                Keys::create(&self.path)?;
                // Only keys that were read from the file are used.
                self.load(tables)?.ok_or_else(|| self.missing())?
            }
        };
        self.sync(&keys)?;
        Ok(keys)
    }

    /// Decrypts the data keys of a tenant.
    pub(crate) fn open(&self, tenant: &TenantId, head: &TenantHead) -> Result<Keys, StoreError> {
        let master = self.keys.lock().clone().ok_or_else(|| self.missing())?;
        master.open_keys(tenant.as_str().as_bytes(), &head.keys).ok_or_else(|| {
            self.refused(&format!("does not decrypt the keys of '{tenant}'; add the key that they were stored with"))
        })
    }

    pub(crate) fn refused(&self, reason: &str) -> StoreError {
        StoreError::key(&self.path, reason)
    }

    fn missing(&self) -> StoreError {
        self.refused("is missing, and the stored streams need it; restore it from your copy")
    }

    /// Caches a result for [`Self::recent`], and returns it unchanged.
    fn cache_result<T>(&self, result: Result<T, StoreError>) -> Result<T, StoreError> {
        let verdict = match &result {
            Ok(_) => Ok(()),
            Err(error @ StoreError::Key { .. }) => Err(error.clone()),
            // A database failure is not cached, because it does not concern the key file.
            Err(_) => return result,
        };
        *self.verdict.lock() = Some(KeyFileCheck { at: Instant::now(), result: verdict });
        result
    }

    fn load(&self, tables: &Backend) -> Result<Option<Arc<Keys>>, StoreError> {
        let _loading = self.loading.lock();
        let keys = match tables.snapshot()? {
            Snapshot::Embedded(files) => self.load_for_embedded(&files)?,
            Snapshot::Postgres(cell) => Some(cell_keys(&self.path, &cell.view.master_id)?),
        };
        let Some(keys) = keys.map(Arc::new) else { return Ok(None) };
        *self.keys.lock() = Some(Arc::clone(&keys));
        Ok(Some(keys))
    }

    /// Reads the key file of an embedded store. Returns `None` if it is missing, and no tenant needs it.
    fn load_for_embedded(
        &self,
        snapshot: &crate::embedded::snapshot::Snapshot<'_>,
    ) -> Result<Option<Keys>, StoreError> {
        let is_needed = snapshot.any_head(TenantHead::has_rows)?;
        let Some(keys) = Keys::read(&self.path)? else {
            return if is_needed && !guard::off(Guard::KeyMissing) { Err(self.missing()) } else { Ok(None) };
        };
        // New tenants must not use a wrong key, because they would lose their rows when the correct file is restored.
        if is_needed && !snapshot.any_head(|head| keys.has_key_for(&head.keys))? && !guard::off(Guard::KeyForeign) {
            return Err(self.refused("belongs to another store; restore the file that the streams were stored with"));
        }
        Ok(Some(keys))
    }

    /// Syncs the file, which an operator may have written a moment ago.
    fn sync(&self, keys: &Keys) -> Result<(), StoreError> {
        if *self.synced.lock() == keys.label() {
            return Ok(());
        }
        let synced = File::open(&self.path)
            .and_then(|file| file.sync_all())
            .and_then(|()| disk::sync_parent_directory(&self.path));
        // Secrets are often on read-only file systems, or in directories that the broker may not list.
        let harmless = [
            ErrorKind::InvalidInput,
            ErrorKind::Unsupported,
            ErrorKind::ReadOnlyFilesystem,
            ErrorKind::PermissionDenied,
        ];
        if let Err(error) = synced
            && !harmless.contains(&error.kind())
        {
            return Err(StoreError::key_io(&self.path, "cannot be synced", error));
        }
        *self.synced.lock() = keys.label().to_vec();
        Ok(())
    }
}
