//! Rotates encryption keys, and erases tenants. Each takes effect with one commit. A maintenance job does the rest, in
//! small steps between commits.
//!
//! These jobs follow from the stored heads and garbage, so they continue after a restart.

use glocal_core::limits::STORE_STEP_BYTES;
use glocal_core::name::TenantId;
use glocal_stream::store::{KeyRange, Rows};

use super::rotation::{Rotation, stalled_rotation_text};
use super::{EncryptedStore, ORPHANS_HINT, with_keys};
use crate::StoreError;
use crate::edit::Edit;
use crate::heads::{Entry, TenantHead};

/// Background work that an operator's command has left.
#[derive(Debug)]
pub(super) enum MaintenanceJob {
    /// Encrypt the rows of a tenant with its newest key, and then delete its old keys.
    Rotate(Box<Rotation>),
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
        let head = self.stored_head(tenant)?;
        let master = self.master.durable(&self.tables)?;
        let keys = self.master.open(tenant, &head)?.with_new()?;
        let head = with_keys(head, tenant, &keys, &master)?;
        self.tables.write(&[(tenant.clone(), head)], Vec::new())?;

        // A running rotation must restart, because the rows that it has already processed now have an old key.
        writer.maintenance.retain(|job| !matches!(job, MaintenanceJob::Rotate(other) if other.tenant == *tenant));
        writer.maintenance.push_back(MaintenanceJob::Rotate(Rotation::new(tenant.clone())));
        writer.stalled.remove(tenant);
        self.finish_command(writer);
        Ok(())
    }

    /// Returns true while a tenant has old data keys.
    ///
    /// # Errors
    /// The rotation cannot continue now, or it has kept the old keys for rows that it could not read.
    pub fn is_rotating(&self, tenant: &TenantId) -> Result<bool, StoreError> {
        self.master.check(&self.tables)?;
        if !self.stored_head(tenant)?.is_rotating {
            return Ok(false);
        }
        if let Some(rows) = self.writer.lock().stalled.get(tenant) {
            return Err(StoreError::Command(stalled_rotation_text(tenant, *rows)));
        }
        if self.tables.is_full() { Err(StoreError::Full) } else { Ok(true) }
    }

    /// Encrypts the data keys of all tenants with the last key of the key file, in one commit. Returns the number of
    /// tenants.
    ///
    /// # Errors
    /// The file has no new key or lacks the key of a tenant, a head is damaged or missing, or the database is not
    /// usable.
    pub fn rotate_master(&self) -> Result<usize, StoreError> {
        let writer = self.writer()?;
        let master = self.master.newest(&self.tables)?;
        if !master.has_old() {
            return Err(self.master.refused("has only one key; append the output of 'openssl rand -hex 32' to it"));
        }
        // The operator deletes the old master key afterwards, and a restored or repaired head would need it.
        if !self.orphans(&writer)?.is_empty() {
            return Err(StoreError::Command(format!(
                "the master key stays, because the store has rows whose head is missing; first {ORPHANS_HINT}"
            )));
        }
        let entries = self.tables.snapshot()?.entries()?;
        let mut heads = Vec::new();
        for (tenant, entry) in entries {
            if entry == Entry::Damaged {
                return Err(StoreError::Command(format!(
                    "the master key stays, because the head of '{tenant}' is damaged; first run 'glocal stream import \
                     --replace' or 'glocal stream erase' for this tenant"
                )));
            }
            if let Entry::Sound(head) = entry
                && head.has_rows()
            {
                let keys = self.master.open(&tenant, &head)?;
                let head = with_keys(head, &tenant, &keys, &master)?;
                heads.push((tenant, head));
            }
        }
        self.tables.write_rotated(&heads, &master)?;
        self.finish_command(writer);
        Ok(heads.len())
    }

    /// Deletes the data keys of a tenant and ends its term. Its rows are deleted in the background. This needs no
    /// master key.
    ///
    /// `generation` is `None` if this broker is not the tenant's home. A home starts empty afterwards, unless it was
    /// closed.
    ///
    /// # Errors
    /// The tenant is unknown here, or the database is not usable.
    pub fn erase(&self, tenant: &TenantId, generation: Option<u32>) -> Result<(), StoreError> {
        let mut writer = self.writer()?;
        let entry = self.tables.snapshot()?.entry(tenant)?;
        // The space of a damaged head is unknown, so its rows stay as orphans. They are unreadable without its keys.
        let old = match generation {
            None if entry != Entry::Damaged => self.stored_head(tenant)?,
            _ => entry.sound().unwrap_or_default(),
        };
        let generation = old.generation.max(generation.unwrap_or_default());
        let is_closed = old.is_closed && generation == old.generation;
        self.end_term(&mut writer, tenant, TenantHead { generation, is_closed, ..TenantHead::default() })?;
        writer.maintenance.push_back(MaintenanceJob::Sweep(old.space));
        self.finish_command(writer);
        Ok(())
    }

    /// Reopens a failed database, measures the disk, and runs one step of a maintenance job and one step of a
    /// compaction. Returns true if more steps can follow at once.
    pub(crate) fn run_maintenance(&self) -> bool {
        let has_maintenance = self.run_maintenance_job();
        // The home's throttle does not apply to maintenance, so maintenance waits for a lagging checkpoint here.
        if has_maintenance && self.tables.lag().is_behind() {
            self.tables.await_checkpoint();
        }
        let has_reclaimed =
            self.tables.embedded().is_some_and(|files| files.reclaim(|| self.writer()).unwrap_or(false));
        has_maintenance || has_reclaimed
    }

    /// Empties the log, so that the next start need not replay it. If this fails, the next start replays the log.
    pub(crate) fn finish(&self) {
        let _writer = self.writer.lock();
        if let Some(files) = self.tables.embedded() {
            let _ = files.checkpoint();
        }
    }

    /// Runs one step of the first job that does not fail. Returns true if there was such a job.
    fn run_maintenance_job(&self) -> bool {
        let Ok(mut writer) = self.writer() else { return false };
        self.tables.measure();
        if self.tables.checkpoint_if_due().is_err() {
            return false;
        }
        for _ in 0..writer.maintenance.len() {
            let Some(mut job) = writer.maintenance.pop_front() else { break };
            let has_more = match &mut job {
                MaintenanceJob::Rotate(rotation) => self.continue_rotation(&mut writer, rotation),
                MaintenanceJob::Sweep(space) => self.sweep(*space),
            };
            if !matches!(has_more, Ok(false)) {
                writer.maintenance.push_back(job);
            }
            // A failed maintenance job must not block the others.
            if has_more.is_ok() {
                return true;
            }
        }
        false
    }

    /// Deletes the first rows of a space. Returns true if more rows remain.
    fn sweep(&self, space: u64) -> Result<bool, StoreError> {
        let (start, end) = match self.tables.snapshot()?.stored_rows(space, &[KeyRange::ALL], STORE_STEP_BYTES) {
            Ok(Rows { rows, rest }) => (rows.first().map(|row| row.key), rest.first().map(|rest| rest.start)),
            Err(StoreError::Lost(keys)) => (Some(keys.start), Some(keys.end)),
            Err(error) => return Err(error),
        };
        let deleted = Vec::from_iter(start.map(|start| KeyRange::new(start, end.unwrap_or(KeyRange::ALL.end))));
        // A space without rows needs a commit only to remove it from the garbage list.
        if !deleted.is_empty() || self.tables.snapshot()?.garbage()?.contains(&space) {
            self.tables.write_marked(space, vec![(space, Edit { deleted, written: Vec::new() })], end.is_some())?;
        }
        Ok(end.is_some())
    }
}
