//! Registry of the subscriptions of this broker's clients, with the tenants whose messages each subscription receives.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::access::bundle::EdgeTerms;
use crate::access::identity::Role;
use crate::deny::Deny;
use crate::keys::TenantKey;
use crate::limits::SESSION_SUBSCRIPTIONS_MAX;
use crate::mesh::interest::Interest;
use crate::name::{Class, ClassSet};
use crate::policy::{Policy, Read, Scope};
use crate::queue::session::{SessionHandle, Subscription};
use crate::tenant::Tenants;

/// One subscription with its reach.
#[derive(Clone, Debug)]
pub(super) struct SubRecord {
    pub(super) sub: Arc<Subscription>,
    pub(super) reach: ReachedTenants,
}

impl SubRecord {
    /// Returns the interest for other brokers.
    pub(super) fn interest(&self) -> Interest {
        Interest {
            filter: self.sub.raw().clone(),
            classes: self.sub.classes(),
            queue: self.sub.queue().cloned(),
            observer: self.sub.is_observer(),
        }
    }

    /// Returns the entries for a tenant's interest list. Two kinds of subscription are encoded as a pair of entries
    /// that split the classes between them.
    ///
    /// - A lossy subscription has a separate entry for [`ClassSet::RELIABLE`].
    /// - A subscription that only looks like a reply inbox must reach all brokers. Splitting it achieves this, because
    ///   only an entry for all classes counts as an inbox.
    pub(super) fn entries(&self) -> impl Iterator<Item = Interest> + use<> {
        let mut interest = self.interest();
        let split_off = if interest.is_inbox() {
            Some(ClassSet::one(Class::Live))
        } else if self.sub.is_lossy() && interest.queue.is_none() && interest.classes == ClassSet::ALL {
            Some(ClassSet::RELIABLE)
        } else {
            None
        };
        let mut second = None;
        if let Some(classes) = split_off {
            interest.classes = classes.complement();
            second = Some(Interest { classes, ..interest.clone() });
        }
        std::iter::once(interest).chain(second)
    }
}

/// Form in which a subscription is announced to other brokers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Announcement {
    None,
    /// As a [reply inbox](crate::mesh::inboxes), without presence.
    Inbox,
    Interest,
}

/// The tenants that a subscription reaches. Nearly always it is one tenant; a list of more is allocated separately.
#[derive(Clone, Debug)]
pub(super) enum ReachedTenants {
    /// One tenant.
    One(TenantKey, Announcement),
    /// All tenants of the bundle, except sealed ones that this broker only relays.
    All(Box<Everywhere>),
}

#[derive(Clone, Debug)]
pub(super) struct Everywhere {
    tenants: Vec<TenantKey>,
    announcement: Announcement,
}

impl ReachedTenants {
    pub(super) fn new(scope: &Scope, tenants: &Tenants, announcement: Announcement) -> Self {
        match scope {
            Scope::One(tenant) => Self::One(tenant.key(), announcement),
            Scope::All => {
                let readable = tenants.iter().filter(|tenant| tenant.seal().check_read().is_ok());
                Self::All(Box::new(Everywhere { tenants: readable.map(|tenant| tenant.key()).collect(), announcement }))
            }
        }
    }

    pub(super) fn tenants(&self) -> &[TenantKey] {
        match self {
            Self::One(tenant, _) => std::slice::from_ref(tenant),
            Self::All(all) => &all.tenants,
        }
    }

    pub(super) fn announcement(&self) -> Announcement {
        match self {
            Self::One(_, announcement) => *announcement,
            Self::All(all) => all.announcement,
        }
    }

    /// Returns true if the subscription is announced to other brokers, tenant by tenant.
    pub(super) const fn is_announced(&self) -> bool {
        matches!(self, Self::One(_, Announcement::Interest))
    }

    /// Returns true if the subscription observes all tenants and is announced to other brokers.
    pub(super) fn is_announced_for_all_tenants(&self) -> bool {
        matches!(self, Self::All(all) if all.announcement == Announcement::Interest)
    }
}

/// Sets a session's class weights to those of its tenant, or to the defaults if the tenant is unknown.
fn set_class_weights(tenants: &Tenants, session: &SessionHandle) {
    let terms = match tenants.by_id(session.principal().tenant().as_str()) {
        Some(tenant) => tenant.section().terms,
        None => EdgeTerms::DEFAULT,
    };
    session.inbox().with(|lanes| lanes.set_weights(terms.class_weights));
}

/// All subscriptions, by session and number.
#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    sessions: BTreeMap<u64, BTreeMap<u32, SubRecord>>,
}

impl Subscriptions {
    /// Adds a subscription.
    ///
    /// # Errors
    /// [`Deny::Limit`] if the session has too many, or already one with this number; [`Deny::Memory`] if its tenant has
    /// no memory left.
    pub(super) fn add(
        &mut self,
        mut sub: Subscription,
        reach: ReachedTenants,
        tenants: &Tenants,
    ) -> Result<SubRecord, Deny> {
        let session = Arc::clone(sub.session());
        let subs = self.sessions.entry(session.id()).or_default();
        // The broker's internal sessions are exempt, because a home ignores refusals and would permanently lose a
        // stream's subject. The tenant's quotas limit these subscriptions instead.
        let is_full = subs.len() >= SESSION_SUBSCRIPTIONS_MAX && session.principal().role() != Role::Internal;
        if is_full || subs.contains_key(&sub.sid()) {
            return Err(Deny::Limit);
        }
        if !sub.reserve() {
            session.end(Arc::new(sub));
            return Err(Deny::Memory);
        }
        if subs.is_empty() {
            set_class_weights(tenants, &session);
        }
        let record = SubRecord { sub: Arc::new(sub), reach };
        subs.insert(record.sub.sid(), record.clone());
        session.meter().set_subscriptions(subs.len());
        Ok(record)
    }

    pub(super) fn find(&self, session: u64, sid: u32) -> Option<&SubRecord> {
        self.sessions.get(&session)?.get(&sid)
    }

    pub(super) fn remove(&mut self, session: u64, sid: u32) -> Option<SubRecord> {
        let subs = self.sessions.get_mut(&session)?;
        let record = subs.remove(&sid)?;
        record.sub.session().meter().set_subscriptions(subs.len());
        Some(record)
    }

    /// Returns the subscriptions of a session, by number.
    pub(super) fn of_session(&self, session: u64) -> impl Iterator<Item = &Arc<Subscription>> {
        self.sessions.get(&session).into_iter().flat_map(BTreeMap::values).map(|record| &record.sub)
    }

    /// Removes and returns one subscription of a closed session. Removes the session's entry once it is empty.
    pub(super) fn pop(&mut self, session: u64) -> Option<SubRecord> {
        let record = self.sessions.get_mut(&session).and_then(BTreeMap::pop_first);
        if self.sessions.get(&session).is_some_and(BTreeMap::is_empty) {
            self.sessions.remove(&session);
        }
        record.map(|(_, record)| record)
    }

    /// Returns true if a session has subscriptions.
    pub(super) fn has(&self, session: u64) -> bool {
        self.sessions.contains_key(&session)
    }

    /// The number of subscriptions.
    pub(super) fn len(&self) -> usize {
        self.sessions.values().map(BTreeMap::len).sum()
    }

    /// Checks every subscription against the policy again, and removes the refused ones. Returns the previous record of
    /// each changed subscription, with its new reach or the reason for the refusal. Also updates the sessions' class
    /// weights.
    pub(super) fn reauthorize(&mut self, policy: &Policy) -> Vec<(SubRecord, Result<ReachedTenants, Deny>)> {
        let mut changed = Vec::new();
        for subs in self.sessions.values_mut() {
            let Some(session) = subs.values().next().map(|record| Arc::clone(record.sub.session())) else { continue };
            subs.retain(|_, record| {
                match policy.authorize(record.sub.session().principal(), Read(record.sub.filter())) {
                    Ok(permit) => {
                        let reach = ReachedTenants::new(permit.scope(), policy.tenants(), record.reach.announcement());
                        if reach.tenants() != record.reach.tenants() {
                            changed.push((record.clone(), Ok(reach.clone())));
                        }
                        record.reach = reach;
                        true
                    }
                    Err(reason) => {
                        changed.push((record.clone(), Err(reason)));
                        false
                    }
                }
            });
            session.meter().set_subscriptions(subs.len());
            set_class_weights(policy.tenants(), &session);
        }
        changed
    }
}
