//! Matches the deliver subjects of JetStream push consumers with the subscriptions on this broker to exactly these
//! subjects.
//!
//! A store announces its deliver subjects as interest of a reserved queue group. These entries must attract no
//! messages, so they are not in any routing table. Once both a deliver subject and a matching subscription exist, the
//! session gets a [listener](crate::queue::listeners) for that store.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::count::Drop;
use crate::keys::TenantKey;
use crate::limits::SUBJECT_LISTENERS_MAX;
use crate::mesh::routes::BrokerIndex;
use crate::name::{Class, RawFilter};
use crate::queue::listeners::Listener;
use crate::queue::session::Subscription;
use crate::table::Table;
use crate::tenant::Tenant;

/// Broker that announces a deliver subject.
#[derive(Clone, Copy, Debug)]
pub(super) struct Announcer {
    broker: BrokerIndex,
    /// See [`Listener::site`].
    site: Option<BrokerIndex>,
}

impl Announcer {
    pub(super) fn new(broker: BrokerIndex, may_be_site: bool) -> Self {
        let site = if may_be_site { Some(broker) } else { None };
        Self { broker, site }
    }
}

/// Deliver subject of one store.
#[derive(Debug)]
struct Subject {
    site: Option<BrokerIndex>,
    /// Origin of each interest list that has the subject. An origin appears twice while it retransmits its list.
    announcements: Vec<BrokerIndex>,
    /// Subscriptions that listen, by session and number.
    subscriptions: BTreeMap<(u64, u32), Arc<Subscription>>,
}

impl Subject {
    fn add(&mut self, tenant: &Tenant, sub: &Arc<Subscription>) {
        if self.subscriptions.len() >= SUBJECT_LISTENERS_MAX {
            tenant.counters().class(Class::Ctrl).dropped(Drop::Interest, 1);
            return;
        }
        let session = sub.session();
        self.subscriptions.insert((session.id(), sub.sid()), Arc::clone(sub));
        session.open_pulls(tenant.memory()).lock().listeners.add(self.listener(sub));
        session.retry();
    }

    fn listener(&self, sub: &Subscription) -> Listener {
        Listener { subject: sub.raw().clone(), group: sub.queue().cloned(), site: self.site }
    }

    fn remove_listener(&self, sub: &Subscription) {
        if let Some(pulls) = sub.session().pulls() {
            pulls.lock().listeners.remove(self.listener(sub));
            sub.session().retry();
        }
    }
}

/// Deliver subjects of all tenants. Several stores may have the same subject.
#[derive(Debug, Default)]
pub(super) struct DeliverSubjects(BTreeMap<(TenantKey, RawFilter), Vec<Subject>>);

impl DeliverSubjects {
    /// Adds an announcement of a subject. `table` is the tenant's newest routing table.
    pub(super) fn announce(&mut self, tenant: &Tenant, table: &Table, filter: &RawFilter, by: Announcer) {
        let stores = self.0.entry((tenant.key(), filter.clone())).or_insert_with(|| Vec::with_capacity(1));
        if let Some(subject) = stores.iter_mut().find(|subject| subject.site == by.site) {
            subject.announcements.push(by.broker);
            return;
        }
        let mut subject = Subject { site: by.site, announcements: vec![by.broker], subscriptions: BTreeMap::new() };
        // Taking one subscription more than the limit makes `add` count the overflow as a drop.
        for sub in table.exact_subscriptions(filter).take(SUBJECT_LISTENERS_MAX + 1).filter(|sub| sub.may_listen()) {
            subject.add(tenant, sub);
        }
        stores.push(subject);
    }

    /// Removes a broker's announcement of a subject. A store's listeners are removed with its last announcement.
    pub(super) fn withdraw(&mut self, tenant: TenantKey, filter: &RawFilter, broker: BrokerIndex) {
        let key = (tenant, filter.clone());
        let Some(stores) = self.0.get_mut(&key) else { return };
        for subject in stores.iter_mut() {
            if let Some(at) = subject.announcements.iter().position(|by| *by == broker) {
                subject.announcements.swap_remove(at);
                break;
            }
        }
        for ended in stores.extract_if(.., |subject| subject.announcements.is_empty()) {
            ended.subscriptions.values().for_each(|sub| ended.remove_listener(sub));
        }
        if stores.is_empty() {
            self.0.remove(&key);
        }
    }

    /// Notes a new subscription that [may listen](Subscription::may_listen).
    pub(super) fn subscribe(&mut self, tenant: &Tenant, sub: &Arc<Subscription>) {
        for subject in self.0.get_mut(&(tenant.key(), sub.raw().clone())).into_iter().flatten() {
            subject.add(tenant, sub);
        }
    }

    /// Removes a subscription that was passed to [`Self::subscribe`].
    pub(super) fn unsubscribe(&mut self, tenant: TenantKey, sub: &Subscription) {
        for subject in self.0.get_mut(&(tenant, sub.raw().clone())).into_iter().flatten() {
            if subject.subscriptions.remove(&(sub.session().id(), sub.sid())).is_some() {
                subject.remove_listener(sub);
            }
        }
    }

    /// Forgets a tenant that has left the bundle. Its subscriptions have already been removed.
    pub(super) fn forget_tenant(&mut self, tenant: TenantKey) {
        self.0.retain(|(owner, _), _| *owner != tenant);
    }
}
