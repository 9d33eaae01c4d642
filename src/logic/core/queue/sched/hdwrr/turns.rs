//! Suspends and resumes tenants in the scheduler: those without a free connection, and those above a bandwidth cap.

use hashbrown::HashSet;

use super::{Flow, Hdwrr};
use crate::access::bundle::EdgeTerms;
use crate::keys::TenantKey;
use crate::limits::GRANTED_SHARE_DIVISOR;
use crate::name::Class;
use crate::time::Time;

impl Flow {
    /// Adopts the tenant's terms, or the default ones for `None`.
    pub(super) fn set_terms(&mut self, terms: Option<&EdgeTerms>) {
        self.is_capped = terms.is_some_and(EdgeTerms::is_capped);
        let weights =
            terms.map(|terms| terms.class_weights).filter(|weights| *weights != EdgeTerms::DEFAULT.class_weights);
        self.lanes.set_weights(weights);
        self.lanes.set_throttled([false; 4]);
    }
}

impl Hdwrr {
    /// Changes a tenant's terms for the edge from its next turn on. Queued frames stay, and so do the tokens or the
    /// debt of its caps. Granted messages get a part of each cap. The caller must wake the drainer, since frames may be
    /// ready now.
    pub fn set_terms(&mut self, tenant: TenantKey, terms: EdgeTerms, now: Time) {
        if terms != self.terms(tenant) {
            self.set_terms_of(tenant, terms, now);
            self.set_terms_of(tenant.granted(), terms.divided(GRANTED_SHARE_DIVISOR), now);
        }
    }

    fn set_terms_of(&mut self, tenant: TenantKey, terms: EdgeTerms, now: Time) {
        if terms == EdgeTerms::DEFAULT {
            self.tenant_shapers.remove(&tenant);
        } else {
            self.tenant_shapers.entry(tenant).or_default().set(terms, now);
        }
        if let Some(flow) = self.flows.get_mut(&tenant) {
            flow.set_terms(Some(&terms));
            // The tenant's next turn shows whether it is still above a cap.
            self.unthrottle(tenant);
        }
    }

    /// Returns a tenant's terms.
    #[must_use]
    pub fn terms(&self, tenant: TenantKey) -> EdgeTerms {
        self.tenant_shapers.get(&tenant).map_or(EdgeTerms::DEFAULT, |shaper| *shaper.terms())
    }

    /// Returns true if a lane waits because its class or its tenant is above a cap.
    #[must_use]
    pub fn is_throttled(&self, tenant: TenantKey, class: Class) -> bool {
        self.flows.get(&tenant).is_some_and(|flow| flow.lanes.is_throttled(class) || flow.throttled_until.is_some())
    }

    /// Returns the number of tenants that wait because all their frames are above a cap.
    pub fn throttled_count(&self) -> usize {
        self.throttled.len()
    }

    /// Returns the time at which the first throttled tenant may continue. The drainer must return by itself then, and
    /// call [`Self::wake`].
    pub fn wakes_at(&self) -> Option<Time> {
        self.throttled.first().map(|(until, _)| *until)
    }

    /// Resumes all tenants whose throttling has expired.
    pub fn wake(&mut self, now: Time) {
        while let Some(&(until, tenant)) = self.throttled.first()
            && until <= now
        {
            self.unthrottle(tenant);
        }
    }

    /// Suspends a tenant that is above a cap, until `until`.
    pub(super) fn throttle(&mut self, tenant: TenantKey, until: Time) {
        self.throttled.insert((until, tenant));
        self.change(tenant, |flow| flow.throttled_until = Some(until));
    }

    /// Resumes a throttled tenant if a new frame may be sent earlier. Its next turn shows how much earlier.
    pub(super) fn unthrottle_if_earlier(&mut self, tenant: TenantKey, now: Time) {
        let (Some(flow), Some(shaper)) = (self.flows.get_mut(&tenant), self.tenant_shapers.get(&tenant)) else {
            return;
        };
        let Some(until) = flow.throttled_until else { return };
        let new_until = shaper.apply_caps(&mut flow.lanes, now);
        if new_until.is_none_or(|new_until| new_until < until) {
            self.unthrottle(tenant);
        }
    }

    pub(super) fn unthrottle(&mut self, tenant: TenantKey) {
        if let Some(until) = self.flows.get_mut(&tenant).and_then(|flow| flow.throttled_until) {
            self.throttled.remove(&(until, tenant));
            self.change(tenant, |flow| flow.throttled_until = None);
        }
    }

    /// Turns the gate on or off. With a gate, every tenant is suspended until [`Self::release`]. Without one, none is.
    pub fn gate(&mut self, is_on: bool) {
        self.open = if is_on { Some(HashSet::new()) } else { None };
        for tenant in self.sorted_tenants() {
            self.change(tenant, |flow| flow.is_gated = is_on);
        }
    }

    /// Returns the tenants that have queues. They are sorted, because the order of the map differs between processes.
    pub(super) fn sorted_tenants(&self) -> Vec<TenantKey> {
        let mut tenants: Vec<_> = self.flows.keys().copied().collect();
        tenants.sort_unstable();
        tenants
    }

    /// Suspends the tenant until [`Self::release`]. Has no effect without a gate.
    pub fn hold(&mut self, tenant: TenantKey) {
        if self.open.as_mut().is_some_and(|open| open.remove(&tenant)) {
            for key in tenant.both() {
                self.change(key, |flow| flow.is_gated = true);
            }
        }
    }

    /// Lets the tenant take turns. If it has a backlog, it joins the tail of the round.
    pub fn release(&mut self, tenant: TenantKey) {
        if self.open.as_mut().is_some_and(|open| open.insert(tenant)) {
            for key in tenant.both() {
                self.change(key, |flow| flow.is_gated = false);
            }
        }
    }
}
