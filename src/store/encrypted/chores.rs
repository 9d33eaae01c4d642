//! Rotation and erasure. Each takes effect with one commit. The rest is a *chore*: small steps between the commits of the home.
//!
//! Chores follow from the stored heads and garbage, so they continue after a restart.

use glocal_core::limits::STORE_STEP_BYTES;
use glocal_core::name::TenantId;
use glocal_stream::store::{KeyRange, Rows};

use super::check::Space;
use super::{EncryptedStore, open_row, seal_rows, with_keys};
use crate::StoreError;
use crate::edit::Edit;
use crate::heads::{Entry, TenantHead};

#[derive(Debug)]
pub(super) enum Chore {
    /// Encrypt these rows with the tenant's newest key, and then delete its old keys.
    Reseal(TenantId, KeyRange),
    /// Delete the rows of a space that is garbage.
    Sweep(u64),
}

impl EncryptedStore {
    /// Gives a tenant a new data key. Its rows are encrypted again in the background: see [`Self::is_rotating`].
    ///
    /// # Errors
    /// The tenant has no rows here, or the master key or the database is not usable.
    pub fn rotate(&self, tenant: &TenantId) -> Result<(), StoreError> {
        let mut writer = self.writer()?;
        let head = self.stored(tenant)?;
        let master = self.master.durable(&self.tables)?;
        let keys = self.master.open(tenant, &head)?.with_new()?;
        let head = with_keys(head, tenant, &keys, &master)?;
        self.tables.write(&[(tenant.clone(), head)], Vec::new())?;

        // A rotation that is under way must begin again: the rows behind it have a key that is old now.
        writer.chores.retain(|chore| !matches!(chore, Chore::Reseal(other, _) if other == tenant));
        writer.chores.push_back(Chore::Reseal(tenant.clone(), KeyRange::ALL));
        Ok(())
    }

    /// Returns true while a tenant has old data keys.
    ///
    /// # Errors
    /// The rotation cannot continue now.
    pub fn is_rotating(&self, tenant: &TenantId) -> Result<bool, StoreError> {
        self.master.check(&self.tables)?;
        let is_rotating = self.stored(tenant)?.is_rotating;
        if is_rotating && self.tables.is_full() { Err(StoreError::Full) } else { Ok(is_rotating) }
    }

    /// Encrypts the data keys of all tenants with the last key of the key file, in one commit. Returns the number of tenants.
    ///
    /// # Errors
    /// The file has no new key or lacks the key of a tenant, or the database is not usable.
    pub fn rotate_master(&self) -> Result<usize, StoreError> {
        let _writer = self.writer()?;
        let master = self.master.newest(&self.tables)?;
        if !master.has_old() {
            return Err(self.master.refused("has only one key; append the output of 'openssl rand -hex 32' to it"));
        }
        let entries = self.tables.snapshot()?.entries()?;
        let mut heads = Vec::new();
        for (tenant, entry) in entries {
            if let Entry::Sound(head) = entry
                && head.has_rows()
            {
                let keys = self.master.open(&tenant, &head)?;
                let head = with_keys(head, &tenant, &keys, &master)?;
                heads.push((tenant, head));
            }
        }
        self.tables.write_rotated(&heads, &master)?;
        Ok(heads.len())
    }

    /// Deletes the data keys of a tenant and ends its term. Its rows are deleted in the background. This needs no master key.
    ///
    /// `generation` is `None` if this broker is not the tenant's home. A home starts empty afterwards, unless it was closed.
    ///
    /// # Errors
    /// The tenant is unknown here, or the database is not usable.
    pub fn erase(&self, tenant: &TenantId, generation: Option<u32>) -> Result<(), StoreError> {
        let mut writer = self.writer()?;
        let entry = self.tables.snapshot()?.entry(tenant)?;
        // The space of a damaged head is unknown, so its rows stay. They are unreadable without its keys.
        let old = match generation {
            None if entry != Entry::Damaged => self.stored(tenant)?,
            _ => entry.sound().unwrap_or_default(),
        };
        let generation = old.generation.max(generation.unwrap_or_default());
        let is_closed = old.is_closed && generation == old.generation;
        self.depose(&mut writer, tenant, TenantHead { generation, is_closed, ..TenantHead::default() })?;
        writer.chores.push_back(Chore::Sweep(old.space));
        Ok(())
    }

    /// Opens a failed database again, looks at the disk, and does one step of a chore and one of a compaction. Returns true if more
    /// steps can follow at once.
    pub(crate) fn tend(&self) -> bool {
        let has_chores = self.do_chore();
        let has_reclaimed =
            self.tables.embedded().is_some_and(|files| files.reclaim(|| self.writer()).unwrap_or(false));
        has_chores || has_reclaimed
    }

    /// Empties the log, so that the next start needs none of it. After a failure, that start replays it.
    pub(crate) fn finish(&self) {
        let _writer = self.writer.lock();
        if let Some(files) = self.tables.embedded() {
            let _ = files.checkpoint();
        }
    }

    fn do_chore(&self) -> bool {
        let Ok(mut writer) = self.writer() else { return false };
        self.tables.measure();
        if self.tables.checkpoint_if_due().is_err() {
            return false;
        }
        for _ in 0..writer.chores.len() {
            let Some(chore) = writer.chores.pop_front() else { break };
            let rest = match &chore {
                Chore::Reseal(tenant, range) => self.reseal(tenant, *range),
                Chore::Sweep(space) => self.sweep(*space),
            };
            match rest {
                Ok(Some(rest)) => {
                    writer.chores.push_back(rest);
                    return true;
                }
                Ok(None) => return true,
                // A chore that fails must not hold up the others.
                Err(_) => writer.chores.push_back(chore),
            }
        }
        false
    }

    fn reseal(&self, tenant: &TenantId, range: KeyRange) -> Result<Option<Chore>, StoreError> {
        if self.tables.is_full() {
            return Err(StoreError::Full);
        }
        let head = self.tables.snapshot()?.head(tenant)?;
        let Some(head) = head.filter(|head| head.is_rotating) else { return Ok(None) };
        self.master.check(&self.tables)?;
        let keys = self.master.open(tenant, &head)?;
        let snapshot = self.tables.snapshot()?;
        let read = snapshot.rows(head.space, &[range], STORE_STEP_BYTES)?;
        // The old key must stay while a damaged key hides sound rows.
        Space { tenant, head: &head, keys: &keys }.check_bounds(&snapshot, range, &read)?;
        drop(snapshot);

        let Rows { rows, rest } = read;
        // A damaged row stays as it is, and remains an error for its readers.
        let old = rows.iter().filter(|row| !row.value.starts_with(&keys.label()));
        let plain: Vec<_> = old.filter_map(|row| open_row(&keys, tenant, row).ok()).collect();
        self.tables.admit(head.space, &plain)?;
        let edits = vec![(head.space, Edit { deleted: Vec::new(), written: seal_rows(&keys, tenant, &plain)? })];
        if rest.is_empty() {
            // The old keys go in the same commit as the last rows that need them.
            let head = with_keys(head, tenant, &keys.without_old()?, &*self.master.durable(&self.tables)?)?;
            self.tables.write(&[(tenant.clone(), head)], edits)?;
            tracing::info!("the streams of '{tenant}' are encrypted with a new key, and the old key is deleted");
        } else if !plain.is_empty() {
            self.tables.write(&[], edits)?;
        }
        Ok(rest.first().map(|range| Chore::Reseal(tenant.clone(), *range)))
    }

    fn sweep(&self, space: u64) -> Result<Option<Chore>, StoreError> {
        let Rows { rows, rest } = self.tables.snapshot()?.stored_rows(space, &[KeyRange::ALL], STORE_STEP_BYTES)?;
        let end = rest.first().map_or(KeyRange::ALL.end, |rest| rest.start);
        let deleted = match rows.first() {
            Some(first) => vec![KeyRange::new(first.key, end)],
            None => Vec::new(),
        };
        // A space without rows needs a commit only to leave the list of garbage.
        if !deleted.is_empty() || self.tables.snapshot()?.garbage()?.contains(&space) {
            self.tables.write_marked(space, vec![(space, Edit { deleted, written: Vec::new() })], !rest.is_empty())?;
        }
        Ok((!rest.is_empty()).then_some(Chore::Sweep(space)))
    }
}
