//! Remembers the subjects of streams that other brokers store. During a network partition (a *cut*), they show whether
//! a publish has missed a stream.
//!
//! The interest of a home ends with the last publisher here, and with a restart. The subjects of its streams must
//! outlast both: only they tell a publisher in a cut that its message has missed a stream. The node keeps them on disk.
//!
//! A tenant's subjects are *unknown* before this broker has reached its home for the first time, and from each new
//! presence record of the home until its list has arrived. Every subject then counts as stored.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::tables::Tables;
use crate::keys::TenantKey;
use crate::limits::{INTEREST_RESERVED_BYTES, STREAM_SUBJECTS_REMEMBERED_MAX};
use crate::name::RawFilter;
use crate::quota::memory::Reserved;
use crate::table::FarStreams;

/// Subjects of a tenant's streams, in order.
pub type Subjects = Arc<[RawFilter]>;

#[derive(Debug, Default)]
struct Remembered {
    subjects: Subjects,
    /// True if the home may have other subjects.
    is_doubted: bool,
    /// True if a presence record of the home has arrived while the home was out of reach.
    is_postponed: bool,
    memory: Option<Reserved>,
}

impl Remembered {
    fn state(&self) -> FarStreams {
        if self.is_doubted {
            FarStreams::Unknown
        } else if self.subjects.is_empty() {
            FarStreams::Absent
        } else {
            FarStreams::Listed
        }
    }
}

/// Remembered subjects of all tenants.
#[derive(Debug, Default)]
pub(super) struct StreamSubjects {
    tenants: BTreeMap<TenantKey, Remembered>,
    /// Tenants that have changed since the last call of [`Self::take_changes`].
    changed: BTreeSet<TenantKey>,
}

impl StreamSubjects {
    /// Returns true if this broker has ever learnt anything about the tenant's streams.
    pub(super) fn has(&self, tenant: TenantKey) -> bool {
        self.tenants.contains_key(&tenant)
    }

    /// Returns true if the home may have changed its subjects since they were last listed.
    pub(super) fn is_doubted(&self, tenant: TenantKey) -> bool {
        self.tenants.get(&tenant).is_some_and(|remembered| remembered.is_doubted)
    }

    /// Notes that the subjects must be asked for when the home is in reach. Returns false if none are remembered.
    pub(super) fn postpone(&mut self, tenant: TenantKey) -> bool {
        self.tenants.get_mut(&tenant).map(|remembered| remembered.is_postponed = true).is_some()
    }

    /// Returns true once after [`Self::postpone`].
    pub(super) fn take_postponed(&mut self, tenant: TenantKey) -> bool {
        self.tenants.get_mut(&tenant).is_some_and(|remembered| std::mem::take(&mut remembered.is_postponed))
    }

    /// Notes that the home may have changed its subjects.
    pub(super) fn doubt(&mut self, tables: &mut Tables, tenant: TenantKey) {
        let remembered = self.tenants.entry(tenant).or_default();
        if std::mem::replace(&mut remembered.is_doubted, true) {
            return;
        }
        self.changed.insert(tenant);
        if let Some(table) = tables.change(tenant) {
            table.set_far_streams(FarStreams::Unknown);
        }
    }

    /// Replaces the subjects of a tenant by `subjects`, which are in order. If there is no room for them, they become
    /// unknown.
    pub(super) fn replace<'s>(
        &mut self,
        tables: &mut Tables,
        tenant: TenantKey,
        subjects: impl ExactSizeIterator<Item = &'s RawFilter>,
    ) {
        if subjects.len() > STREAM_SUBJECTS_REMEMBERED_MAX {
            return self.doubt(tables, tenant);
        }
        let subjects: Subjects = subjects.cloned().collect();
        if self.tenants.get(&tenant).is_some_and(|known| !known.is_doubted && known.subjects == subjects) {
            return;
        }
        if !self.reserve(tables, tenant, &subjects) {
            return self.doubt(tables, tenant);
        }

        let remembered = self.tenants.entry(tenant).or_default();
        let before = std::mem::replace(&mut remembered.subjects, Arc::clone(&subjects));
        remembered.is_doubted = false;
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

    /// Charges the subjects to their tenant. Returns false if it has no room.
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
        let known = |tenant| self.tenants.get(&tenant).filter(|remembered| !remembered.is_doubted);
        let changed = std::mem::take(&mut self.changed).into_iter();
        changed.map(|tenant| (tenant, known(tenant).map(|remembered| Arc::clone(&remembered.subjects)))).collect()
    }
}
