//! Deliver subjects of push consumers, and the subscriptions on this broker to exactly these subjects.
//!
//! A home announces its deliver subjects as interest of a reserved queue group. They attract no messages, so they are in no table.
//! When a subject and a subscription meet, in either order, the session gets a [listener](crate::queue::listeners).

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::count::Drop;
use crate::keys::TenantKey;
use crate::limits::SUBJECT_LISTENERS_MAX;
use crate::name::{Class, RawFilter};
use crate::queue::listeners::Listener;
use crate::queue::session::Subscription;
use crate::table::Table;
use crate::tenant::Tenant;

#[derive(Debug, Default)]
struct Subject {
    /// Number of lists that have the subject. A list that is sent again has it twice for a while.
    announcements: usize,
    /// Subscriptions that listen, by session and number.
    subs: BTreeMap<(u64, u32), Arc<Subscription>>,
}

impl Subject {
    fn add(&mut self, tenant: &Tenant, sub: &Arc<Subscription>) {
        if self.subs.len() >= SUBJECT_LISTENERS_MAX {
            return tenant.counters().class(Class::Ctrl).dropped(Drop::Interest, 1);
        }
        let session = sub.session();
        self.subs.insert((session.id(), sub.sid()), Arc::clone(sub));
        session.open_pulls(tenant.memory()).lock().listeners.add(listener(sub));
        session.retry();
    }
}

fn listener(sub: &Subscription) -> Listener {
    Listener { subject: sub.raw().clone(), group: sub.queue().cloned() }
}

fn release(sub: &Subscription) {
    if let Some(pulls) = sub.session().pulls() {
        pulls.lock().listeners.remove(listener(sub));
        sub.session().retry();
    }
}

/// Deliver subjects of all tenants.
#[derive(Debug, Default)]
pub(super) struct DeliverSubjects(BTreeMap<(TenantKey, RawFilter), Subject>);

impl DeliverSubjects {
    /// Adds an announcement of a subject. `table` is the tenant's newest one.
    pub(super) fn announce(&mut self, tenant: &Tenant, table: &Table, filter: &RawFilter) {
        let subject = self.0.entry((tenant.key(), filter.clone())).or_default();
        subject.announcements += 1;
        if subject.announcements > 1 {
            return;
        }
        // One more than the maximum is counted as dropped.
        for sub in table.exact_subscriptions(filter).take(SUBJECT_LISTENERS_MAX + 1).filter(|sub| sub.may_listen()) {
            subject.add(tenant, sub);
        }
    }

    /// Removes an announcement of a subject. The last one ends its listeners.
    pub(super) fn withdraw(&mut self, tenant: TenantKey, filter: &RawFilter) {
        let key = (tenant, filter.clone());
        let Some(subject) = self.0.get_mut(&key) else { return };
        subject.announcements -= 1;
        if subject.announcements == 0 {
            subject.subs.values().for_each(|sub| release(sub));
            self.0.remove(&key);
        }
    }

    /// Notes a new subscription that [may listen](Subscription::may_listen).
    pub(super) fn subscribe(&mut self, tenant: &Tenant, sub: &Arc<Subscription>) {
        if let Some(subject) = self.0.get_mut(&(tenant.key(), sub.raw().clone())) {
            subject.add(tenant, sub);
        }
    }

    /// Notes the end of such a subscription.
    pub(super) fn unsubscribe(&mut self, tenant: TenantKey, sub: &Subscription) {
        if let Some(subject) = self.0.get_mut(&(tenant, sub.raw().clone()))
            && subject.subs.remove(&(sub.session().id(), sub.sid())).is_some()
        {
            release(sub);
        }
    }

    /// Forgets a tenant that has left the bundle. Its subscriptions have ended before.
    pub(super) fn forget_tenant(&mut self, tenant: TenantKey) {
        self.0.retain(|(of, _), _| *of != tenant);
    }
}
