//! Caches the subjects of streams that other brokers store. During a network partition, the cache shows whether a
//! published message has missed a stream.
//!
//! This broker drops the home's interest when the last local publisher closes, and at a restart. The subjects of the
//! streams must survive both, because a publisher in a partition has no other means to learn that its message has
//! missed a stream. The node keeps them on disk.
//!
//! A tenant's subjects are *unknown* until this broker first reaches the tenant's home, and from each new presence
//! record of the home until the home's list has arrived. Every subject then counts as stored.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::tables::Tables;
use crate::keys::TenantKey;
use crate::limits::{INTEREST_RESERVED_BYTES, STREAM_SUBJECTS_REMEMBERED_MAX};
use crate::name::RawFilter;
use crate::quota::memory::Reserved;
use crate::table::FarStreams;

/// Sorted subjects of a tenant's streams.
pub type Subjects = Arc<[RawFilter]>;

/// Cached subjects of one tenant.
#[derive(Debug, Default)]
struct CachedSubjects {
    subjects: Subjects,
    /// True if the home may have changed its subjects since they were cached.
    may_be_outdated: bool,
    /// True if a presence record of the home arrived while the home was unreachable.
    is_postponed: bool,
    memory: Option<Reserved>,
}

impl CachedSubjects {
    fn state(&self) -> FarStreams {
        if self.may_be_outdated {
            FarStreams::Unknown
        } else if self.subjects.is_empty() {
            FarStreams::Absent
        } else {
            FarStreams::Listed
        }
    }
}

/// Cached subjects of all tenants.
#[derive(Debug, Default)]
pub(super) struct StreamSubjects {
    tenants: BTreeMap<TenantKey, CachedSubjects>,
    /// Tenants that have changed since the last call of [`Self::take_changes`].
    changed: BTreeSet<TenantKey>,
}

impl StreamSubjects {
    /// Returns true if this broker has ever learnt anything about the tenant's streams.
    pub(super) fn has(&self, tenant: TenantKey) -> bool {
        self.tenants.contains_key(&tenant)
    }

    /// Returns true if the home may have changed its subjects since they were last listed.
    pub(super) fn may_be_outdated(&self, tenant: TenantKey) -> bool {
        self.tenants.get(&tenant).is_some_and(|remembered| remembered.may_be_outdated)
    }

    /// Records that the subjects must be requested once the home is reachable. Returns false if none are cached.
    pub(super) fn postpone(&mut self, tenant: TenantKey) -> bool {
        let Some(remembered) = self.tenants.get_mut(&tenant) else { return false };
        remembered.is_postponed = true;
        true
    }

    /// Returns true once after [`Self::postpone`].
    pub(super) fn take_postponed(&mut self, tenant: TenantKey) -> bool {
        self.tenants.get_mut(&tenant).is_some_and(|remembered| std::mem::take(&mut remembered.is_postponed))
    }

    /// Notes that the home may have changed its subjects.
    pub(super) fn mark_outdated(&mut self, tables: &mut Tables, tenant: TenantKey) {
        let remembered = self.tenants.entry(tenant).or_default();
        if std::mem::replace(&mut remembered.may_be_outdated, true) {
            return;
        }
        self.changed.insert(tenant);
        if let Some(table) = tables.change(tenant) {
            table.set_far_streams(FarStreams::Unknown);
        }
    }

    /// Replaces the subjects of a tenant by `subjects`, which must be sorted. If they exceed the limit or the tenant's
    /// memory, the subjects become unknown.
    pub(super) fn replace<'s>(
        &mut self,
        tables: &mut Tables,
        tenant: TenantKey,
        subjects: impl ExactSizeIterator<Item = &'s RawFilter>,
    ) {
        if subjects.len() > STREAM_SUBJECTS_REMEMBERED_MAX {
            return self.mark_outdated(tables, tenant);
        }
        let subjects: Subjects = subjects.cloned().collect();
        if self.tenants.get(&tenant).is_some_and(|known| !known.may_be_outdated && known.subjects == subjects) {
            return;
        }
        if !self.reserve(tables, tenant, &subjects) {
            return self.mark_outdated(tables, tenant);
        }

        let remembered = self.tenants.entry(tenant).or_default();
        let before = std::mem::replace(&mut remembered.subjects, Arc::clone(&subjects));
        remembered.may_be_outdated = false;
        self.changed.insert(tenant);
        let Some(table) = tables.change(tenant) else { return };
        table.set_far_streams(remembered.state());
        table.set_far_subjects(Arc::clone(&subjects));
        for ended in before.iter().filter(|subject| subjects.binary_search(subject).is_err()) {
            table.forget_stream_subject(ended);
        }
        for added in subjects.iter().filter(|subject| before.binary_search(subject).is_err()) {
            table.remember_stream_subject(added);
        }
    }

    /// Charges the subjects to their tenant. Returns false if the tenant has too little memory left.
    fn reserve(&mut self, tables: &Tables, key: TenantKey, subjects: &[RawFilter]) -> bool {
        let Some(tenant) = tables.tenants.by_key(key) else { return false };
        let bytes = subjects.iter().map(|subject| INTEREST_RESERVED_BYTES + subject.as_str().len()).sum();
        let memory = &mut self.tenants.entry(key).or_default().memory;
        memory.get_or_insert_with(|| Reserved::new(Arc::clone(tenant.memory()))).resize(bytes)
    }

    /// Forgets a tenant that has left the bundle. Its table is emptied, too.
    pub(super) fn forget_tenant(&mut self, tenant: TenantKey) {
        if self.tenants.remove(&tenant).is_some() {
            self.changed.insert(tenant);
        }
    }

    /// Returns the tenants that have changed since the last call, each with its subjects if they are known.
    pub(super) fn take_changes(&mut self) -> Vec<(TenantKey, Option<Subjects>)> {
        let known = |tenant| self.tenants.get(&tenant).filter(|remembered| !remembered.may_be_outdated);
        let changed = std::mem::take(&mut self.changed).into_iter();
        changed.map(|tenant| (tenant, known(tenant).map(|remembered| Arc::clone(&remembered.subjects)))).collect()
    }
}
