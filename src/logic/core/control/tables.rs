//! Holds the routing tables of all tenants. Changes go to working copies, which the next commit publishes.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::deliver_subjects::{Announcer, DeliverSubjects};
use crate::count::Drop;
use crate::keys::TenantKey;
use crate::limits::VOID_REMOVED_MAX;
use crate::mesh::interest::{Change, Interest, List, Members};
use crate::mesh::routes::{BrokerIndex, Routes};
use crate::name::{Class, RawFilter};
use crate::table::{RemoteInterest, Table, Unsynced};
use crate::tenant::{Tenant, Tenants};

/// Identifier of a list of interest in the table of a tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ListId {
    pub(super) tenant: TenantKey,
    pub(super) origin: BrokerIndex,
    /// Number of the list among those of its origin.
    pub(super) number: u8,
}

/// Returns the entry of a list in the table.
fn table_entry(list: ListId, interest: Interest, members: Members) -> (RawFilter, RemoteInterest) {
    let Interest { filter, classes, queue, observer } = interest;
    (filter, RemoteInterest { broker: list.origin, queue, classes, observer, members, list: list.number })
}

/// The tenants and their tables.
#[derive(Debug)]
pub(super) struct Tables {
    /// The tenants of the bundle in force.
    pub(super) tenants: Arc<Tenants>,
    /// Changed tables that are not published yet.
    pending: BTreeMap<TenantKey, Table>,
    /// Void interest lists whose entries are still in the tables, in the order of their removal. A list can have a
    /// million filters, so the entries are removed in batches. Lookups skip them, because a table records the number of
    /// each origin's current list.
    void: VecDeque<(ListId, List)>,
    pub(super) deliver_subjects: DeliverSubjects,
}

impl Tables {
    pub(super) fn new(tenants: Arc<Tenants>) -> Self {
        Self { tenants, pending: BTreeMap::new(), void: VecDeque::new(), deliver_subjects: DeliverSubjects::default() }
    }

    /// Returns the table of a tenant, to be changed.
    pub(super) fn change(&mut self, key: TenantKey) -> Option<&mut Table> {
        let generation = self.tenants.by_key(key)?.table().generation() + 1;
        let table = self.change_without_generation(key)?;
        table.set_generation(generation);
        Some(table)
    }

    /// Returns the table of a tenant, for changes that affect no lookup result. The table keeps its generation.
    fn change_without_generation(&mut self, key: TenantKey) -> Option<&mut Table> {
        let tenant = self.tenants.by_key(key)?;
        Some(self.pending.entry(key).or_insert_with(|| Table::clone(&tenant.table())))
    }

    /// Empties the table of a tenant that has left the bundle.
    pub(super) fn clear_tenant(&mut self, tenant: &Tenant) {
        self.pending.insert(tenant.key(), tenant.table().emptied());
        self.void.retain(|(id, _)| id.tenant != tenant.key());
        self.deliver_subjects.forget_tenant(tenant.key());
    }

    /// Publishes all changed tables.
    pub(super) fn publish(&mut self) {
        self.remove_void();
        for (key, table) in std::mem::take(&mut self.pending) {
            if let Some(tenant) = self.tenants.by_key(key) {
                tenant.publish(table);
            }
        }
    }

    /// Reads the newest table of a tenant.
    fn read<R>(&self, tenant: TenantKey, read: impl Fn(&Table) -> R) -> Option<R> {
        if let Some(table) = self.pending.get(&tenant) {
            return Some(read(table));
        }
        self.tenants.by_key(tenant).map(|tenant| read(&tenant.table()))
    }

    /// Returns the routes in a tenant's newest table, published or not.
    pub(super) fn routes(&self, tenant: TenantKey) -> Arc<Routes> {
        self.read(tenant, |table| Arc::clone(table.routes())).unwrap_or_default()
    }

    /// Replaces the routes of a tenant. Returns false if they stay the same.
    pub(super) fn set_routes(&mut self, tenant: TenantKey, routes: &Arc<Routes>) -> bool {
        if self.routes(tenant).is_same(routes) {
            return false;
        }
        let Some(table) = self.change(tenant) else { return false };
        table.set_routes(Arc::clone(routes));
        true
    }

    /// Sets the brokers whose interest is unknown or outdated, and whether the view of the mesh is complete.
    pub(super) fn set_sync(&mut self, tenant: TenantKey, unsynced: Unsynced, in_sync: bool) {
        let is_same = self.read(tenant, |table| table.has_sync(&unsynced, in_sync));
        if is_same == Some(false)
            && let Some(table) = self.change(tenant)
        {
            table.set_sync(unsynced, in_sync);
        }
    }

    /// Returns [`Table::is_unopened`] of the newest table.
    pub(super) fn is_unopened(&self, tenant: TenantKey) -> bool {
        self.read(tenant, Table::is_unopened).unwrap_or(false)
    }

    pub(super) fn set_unopened(&mut self, tenant: TenantKey, is_unopened: bool) {
        if let Some(table) = self.change(tenant) {
            table.set_unopened(is_unopened);
        }
    }

    pub(super) fn set_lost_streams(&mut self, tenant: TenantKey, has_lost_streams: bool) {
        if let Some(table) = self.change(tenant) {
            table.set_lost_streams(has_lost_streams);
        }
    }

    /// Adds an announcement of a deliver subject.
    pub(super) fn announce_deliver_subject(&mut self, key: TenantKey, subject: &RawFilter, by: Announcer) {
        let Some(tenant) = self.tenants.by_key(key) else { return };
        let published = tenant.table();
        self.deliver_subjects.announce(tenant, self.pending.get(&key).unwrap_or(&published), subject, by);
    }

    /// Changes a list of interest of another broker.
    pub(super) fn change_remote(&mut self, list: ListId, by: Announcer, mut changes: Vec<Change>) {
        for Change { add, interest, .. } in changes.extract_if(.., |change| change.interest.is_deliver_subject()) {
            if add {
                self.announce_deliver_subject(list.tenant, &interest.filter, by);
            } else {
                self.deliver_subjects.withdraw(list.tenant, &interest.filter, list.origin);
            }
        }
        if changes.is_empty() {
            return;
        }
        let is_current = self.list_number(list.tenant, list.origin) == list.number;
        let table = if is_current { self.change(list.tenant) } else { self.change_without_generation(list.tenant) };
        let Some(table) = table else { return };
        for Change { add, interest, members } in changes {
            let (filter, interest) = table_entry(list, interest, members);
            if add { table.add_remote(&filter, &interest) } else { table.remove_remote(&filter, &interest) }
        }
    }

    /// Makes `current` the list of its origin, and the `ended` ones void. Their entries are removed later.
    pub(super) fn replace_lists(&mut self, current: ListId, ended: Vec<List>) {
        if self.list_number(current.tenant, current.origin) != current.number
            && let Some(table) = self.change(current.tenant)
        {
            table.set_list(current.origin, current.number);
        }
        let void = ended.into_iter().filter(|list| !list.is_empty());
        self.void.extend(void.map(|list| (ListId { number: list.number(), ..current }, list)));
    }

    /// Returns the number of the current list of an origin.
    pub(super) fn list_number(&self, tenant: TenantKey, origin: BrokerIndex) -> u8 {
        self.read(tenant, |table| table.current_list(origin)).unwrap_or_default()
    }

    /// Removes up to [`VOID_REMOVED_MAX`] entries of a void list. Lookups already skip these entries, so the table
    /// keeps its generation.
    fn remove_void(&mut self) {
        let Some((id, mut list)) = self.void.pop_front() else { return };
        for (interest, members) in std::iter::from_fn(|| list.pop()).take(VOID_REMOVED_MAX) {
            if interest.is_deliver_subject() {
                self.deliver_subjects.withdraw(id.tenant, &interest.filter, id.origin);
                continue;
            }
            let Some(table) = self.change_without_generation(id.tenant) else { return };
            let (filter, interest) = table_entry(id, interest, members);
            table.remove_remote(&filter, &interest);
        }
        if !list.is_empty() {
            self.void.push_front((id, list));
        }
    }

    /// Returns true if tables have entries of void lists. Then the next commit is due at once.
    pub(super) fn has_void(&self) -> bool {
        !self.void.is_empty()
    }

    /// Counts a drop for a tenant and class.
    pub(super) fn count_drop(&self, tenant: TenantKey, class: Class, reason: Drop) {
        if let Some(tenant) = self.tenants.by_key(tenant) {
            tenant.counters().class(class).dropped(reason, 1);
        }
    }
}
