//! Implements the store's part of `glocal backup` and `glocal restore`: it lists the stored tenants, and restores them
//! into a new store.

use std::io::Read;

use glocal_core::name::TenantId;
use glocal_stream::check::Outline;

use super::transfer::check_outline;
use super::{EncryptedStore, Import};
use crate::archive::{Archive, ImportTarget};
use crate::heads::Entry;
use crate::{Keys, StoreError};

/// State of a tenant that its export does not restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TenantState {
    /// Generation of the store that has written the rows.
    pub generation: u32,
    /// True if the tenant was closed for a move.
    pub is_closed: bool,
    /// False after an erasure.
    pub has_rows: bool,
}

/// Checks that an import would accept an export of this tenant. The check needs no store.
///
/// # Errors
/// The export is incomplete or damaged, or belongs to another tenant or key.
pub fn verify_export(tenant: &TenantId, key: &Keys, input: &mut dyn Read) -> Result<(), StoreError> {
    let mut archive = Archive::open(input, key, tenant, ImportTarget::of_backup(0))?;
    let mut outline = Outline::default();
    while let Some(edit) = archive.read()? {
        outline.apply(&edit.deleted, &edit.written);
    }
    check_outline(tenant, &outline)
}

impl EncryptedStore {
    /// Returns all tenants that have a head. A tenant with a damaged head counts as having rows, so that its export
    /// reports the damage.
    ///
    /// # Errors
    /// The database does not open.
    pub fn tenant_states(&self) -> Result<Vec<(TenantId, TenantState)>, StoreError> {
        let state_of = |entry: Entry| {
            let has_rows = entry.may_have_rows();
            let head = entry.sound().unwrap_or_default();
            TenantState { generation: head.generation, is_closed: head.is_closed, has_rows }
        };
        Ok(self.snapshot()?.entries()?.into_iter().map(|(tenant, entry)| (tenant, state_of(entry))).collect())
    }

    /// Imports an export from a backup, in its original generation. Does nothing if an earlier, interrupted restore has
    /// already imported it.
    ///
    /// # Errors
    /// As for [`Self::import`].
    pub fn restore_rows(
        &self,
        tenant: &TenantId,
        state: TenantState,
        key: &Keys,
        input: &mut dyn Read,
    ) -> Result<(), StoreError> {
        if self.snapshot()?.head(tenant)?.is_some_and(|head| head.has_rows()) {
            return Ok(());
        }
        let place = ImportTarget::of_backup(state.generation);
        self.import(tenant, Import { place, replaces: true, key: Some(key) }, input)
    }

    /// Restores the rest of a tenant's state, after [`Self::restore_rows`]. A tenant that was closed must not serve a
    /// second history, and one that was erased after a move must not wait for an import.
    ///
    /// # Errors
    /// The master key or the database is not usable.
    pub fn restore_state(&self, tenant: &TenantId, state: TenantState) -> Result<(), StoreError> {
        let TenantState { generation, is_closed, has_rows } = state;
        if !has_rows {
            self.erase(tenant, Some(generation))?;
        }
        if !is_closed || self.snapshot()?.head(tenant)?.is_some_and(|head| head.is_closed) {
            return Ok(());
        }
        self.close(tenant, Some(generation))
    }
}
