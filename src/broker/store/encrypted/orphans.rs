//! Finds *orphans*, and deletes them at an operator's request. An orphan is a tenant's range of rows (a *space*) that
//! is not referenced by any tenant's metadata record (*head*), by a running import, or by the garbage list.
//!
//! Only a head identifies the tenant of a space. The missing head may be restored from a backup of the database, so the
//! rows and the master key are kept until an operator discards the orphans.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use glocal_core::name::TenantId;
use glocal_stream::store::KeyRange;

use super::{EncryptedStore, MaintenanceJob, Writer};
use crate::StoreError;
use crate::backend::Snapshot;
use crate::heads::Entry;

/// Advice for the operator, which is appended to each message about orphans.
pub(super) const ORPHANS_HINT: &str =
    "restore the database, or run 'glocal stream erase --orphans' and import a backup of their tenant";

impl EncryptedStore {
    /// Deletes the rows without a head, in the background. Returns the number of tenants that they belonged to.
    ///
    /// # Errors
    /// The database is not usable.
    pub fn delete_orphans(&self) -> Result<usize, StoreError> {
        let mut writer = self.writer()?;
        let orphans = self.orphans(&writer)?;
        for space in &orphans {
            self.tables.write_marked(*space, Vec::new(), true)?;
            writer.maintenance.push_back(MaintenanceJob::Sweep(*space));
        }
        self.has_orphans.store(false, Ordering::Relaxed);
        Ok(orphans.len())
    }

    /// Returns true if the last search found orphans, without I/O. The store searches when it is opened or checked.
    pub(super) fn has_orphans(&self) -> bool {
        self.has_orphans.load(Ordering::Relaxed) && !self.is_standby()
    }

    pub(super) fn orphans(&self, writer: &Writer) -> Result<Vec<u64>, StoreError> {
        let snapshot = self.tables.snapshot()?;
        self.orphans_in(writer, &snapshot, &snapshot.entries()?)
    }

    /// Same as [`Self::orphans`], for a caller that has read the entries.
    pub(super) fn orphans_in(
        &self,
        writer: &Writer,
        snapshot: &Snapshot<'_>,
        entries: &[(TenantId, Entry)],
    ) -> Result<Vec<u64>, StoreError> {
        // A damaged head may refer to any space, so the search is skipped. That damage is reported separately.
        let heads: Option<BTreeSet<_>> = entries.iter().map(|(_, entry)| Some(entry.clone().sound()?.space)).collect();
        let mut orphans = Vec::new();
        if let Some(mut named) = heads {
            named.extend(&writer.imports);
            named.extend(snapshot.garbage()?);
            for space in snapshot.spaces_except(&named)? {
                // A size limit of one byte reads only the first row.
                match snapshot.stored_rows(space, &[KeyRange::ALL], 1) {
                    Ok(first) if !first.rows.is_empty() => orphans.push(space),
                    Ok(_) => {}
                    Err(StoreError::Lost(_)) => orphans.push(space),
                    Err(error) => return Err(error),
                }
            }
        }
        self.has_orphans.store(!orphans.is_empty(), Ordering::Relaxed);
        Ok(orphans)
    }
}
