//! Commits batches of tenants' changes to the encrypted store.
//!
//! A commit encrypts its values and writes the large ones before it takes the writer's lock, so this work does not
//! block the other running commit. Under the lock, it checks that this broker still owns each tenant, and encrypts
//! again if the keys have changed.

use std::collections::HashMap;
use std::sync::Arc;

use glocal_core::name::TenantId;
use glocal_stream::key::Kind;
use glocal_stream::store::{CommitError, TenantChanges};

use super::{EncryptedStore, Generation, Writer, check_generation, seal_rows};
use crate::edit::Edit;
use crate::embedded::UnlinkedValues;
use crate::heads::TenantHead;
use crate::{Keys, StoreError};

/// Changes of one tenant, and the head whose keys have encrypted them.
type Sealed = (TenantHead, Edit);

/// Work that a commit does before it takes the writer's lock. The default value means that nothing was prepared.
#[derive(Default)]
struct Prepared<'s> {
    /// Encrypted changes, in the order of the commit's changes.
    sealed: Vec<Sealed>,
    /// Large values that are already in a segment.
    batch: Option<UnlinkedValues<'s>>,
}

/// Tenants that get their first rows in one commit.
#[derive(Debug, Default)]
struct NewTenants {
    heads: HashMap<TenantId, TenantHead>,
    /// Result of reading the key file. The commit reads the file at most once, and only if it has a new tenant.
    master: Option<Result<Arc<Keys>, StoreError>>,
}

impl EncryptedStore {
    pub(crate) fn commit(&self, changes: &[TenantChanges]) -> Result<(), CommitError> {
        let has_messages =
            || changes.iter().flat_map(|change| &change.written).any(|row| row.key.kind == Kind::Message);
        let is_refused = || self.tables.is_at_reserve() && has_messages();
        let prepared = if is_refused() { Ok(Prepared::default()) } else { self.prepare(changes) };
        let mut writer = self.writer()?;
        let Prepared { mut sealed, batch } = prepared.inspect_err(|_| self.tables.measure())?;
        // The disk may have filled up while the commit waited for the lock.
        if is_refused() {
            return Err(CommitError::Full);
        }
        // If the store was reopened meanwhile, the prepared pointers are invalid, so the changes are encrypted again.
        if batch.as_ref().is_some_and(|batch| !batch.is_kept()) {
            sealed.clear();
        }
        let result = self.seal_and_write(&mut writer, changes, sealed);
        self.tenants.lock().writing.clear();
        result
    }

    /// Encrypts the changes of all tenants, and stores their large values. Returns an empty result if a tenant has no
    /// usable head yet.
    fn prepare(&self, changes: &[TenantChanges]) -> Result<Prepared<'_>, StoreError> {
        let Some(heads) = self.heads_of(changes) else { return Ok(Prepared::default()) };
        let edits = heads.iter().zip(changes).map(|(head, change)| Ok((head.space, self.seal_changes(head, change)?)));
        // After a failure, the commit encrypts again under the lock, and handles the error there.
        let Ok(mut edits) = edits.collect::<Result<_, StoreError>>() else { return Ok(Prepared::default()) };
        let batch = self.tables.embedded().map(|files| files.separate(&mut edits)).transpose()?.flatten();
        let sealed = heads.into_iter().zip(edits.into_iter().map(|(_, edit)| edit)).collect();
        Ok(Prepared { sealed, batch })
    }

    fn heads_of(&self, changes: &[TenantChanges]) -> Option<Vec<TenantHead>> {
        let snapshot = self.tables.snapshot().ok()?;
        changes.iter().map(|change| snapshot.head(&change.tenant).ok()?.filter(TenantHead::has_rows)).collect()
    }

    /// Writes the changes of all tenants, or none if this broker may no longer write one of them.
    fn seal_and_write(
        &self,
        writer: &mut Writer,
        changes: &[TenantChanges],
        prepared: Vec<Sealed>,
    ) -> Result<(), CommitError> {
        let snapshot = self.tables.snapshot()?;
        let mut new_tenants = NewTenants::default();
        let mut edits = Vec::new();
        let mut deposed = Vec::new();
        let mut prepared = prepared.into_iter();
        for change in changes {
            let tenant = &change.tenant;
            let sealed = prepared.next();
            // The term is read under the same lock that marks the tenant as writing, so no new term can begin
            // unnoticed.
            let state = *self.tenants.lock().begin_write(tenant);
            let stored = match snapshot.head(tenant) {
                Err(StoreError::DamagedHead(..)) => {
                    deposed.push(tenant.clone());
                    continue;
                }
                stored => stored?,
            };
            if !state.is_owned || state.term != change.term {
                deposed.push(tenant.clone());
                continue;
            }
            let head = self.head_for_commit(writer, &mut new_tenants, tenant, stored, state.generation);
            match head.and_then(|head| self.edit_of(&head, change, sealed)) {
                Ok(edit) => edits.push(edit),
                // The next call of `own` reports the reason.
                Err(_) => deposed.push(tenant.clone()),
            }
        }
        // While a snapshot exists, the commit cannot reuse freed pages.
        drop(snapshot);

        if !deposed.is_empty() {
            return Err(CommitError::Deposed(deposed));
        }
        let spaces: Vec<_> = edits.iter().map(|(space, _)| *space).collect();
        self.tables.write(&Vec::from_iter(new_tenants.heads), edits)?;
        for (space, change) in spaces.iter().zip(changes) {
            if let Some(backlog) = writer.exports.get_mut(space) {
                backlog.push(change);
            }
        }
        Ok(())
    }

    /// Returns the head under which a commit stores the rows of a tenant. A tenant without rows gets a new one.
    fn head_for_commit(
        &self,
        writer: &mut Writer,
        new_tenants: &mut NewTenants,
        tenant: &TenantId,
        stored: Option<TenantHead>,
        generation: Generation,
    ) -> Result<TenantHead, StoreError> {
        // A commit may name a tenant twice, and must not give it two spaces.
        let known = new_tenants.heads.get(tenant).cloned().or(stored);
        if let Some(head) = check_generation(tenant, known, generation)? {
            return Ok(head);
        }
        let master = new_tenants.master.get_or_insert_with(|| self.master.durable(&self.tables)).clone()?;
        let head = writer.new_head(tenant, generation.number, &master)?;
        new_tenants.heads.insert(tenant.clone(), head.clone());
        Ok(head)
    }

    /// Returns the encrypted changes of a tenant, with the number of its space.
    fn edit_of(
        &self,
        head: &TenantHead,
        changes: &TenantChanges,
        sealed: Option<Sealed>,
    ) -> Result<(u64, Edit), StoreError> {
        if let Err(error) = self.tables.check_writable(head.space, &changes.written) {
            self.tenants.lock().entry(&changes.tenant).has_met_damage = true;
            return Err(error);
        }
        // A rotation may have replaced the keys meanwhile.
        match sealed {
            Some((sealed_head, edit)) if sealed_head == *head => Ok((head.space, edit)),
            _ => Ok((head.space, self.seal_changes(head, changes)?)),
        }
    }

    fn seal_changes(&self, head: &TenantHead, changes: &TenantChanges) -> Result<Edit, StoreError> {
        let keys = self.master.open(&changes.tenant, head)?;
        Ok(Edit { deleted: changes.deleted.clone(), written: seal_rows(&keys, &changes.tenant, &changes.written)? })
    }
}
