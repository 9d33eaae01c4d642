//! Tracks which tenants can be routed over a *dedicated edge*, a link between two brokers with a separate connection
//! for each tenant. Both ends must allow the tenant, and its connection must be up.
//!
//! When the bridge comes up, all allowed tenants count as carried for a grace period of [`TENANT_CONNECTION_MS_MAX`],
//! while their connections are opened. In this time their lanes fill within the limits, and no view of the mesh counts
//! as complete. After the grace period, or when its connection is lost, a tenant without a connection is not carried,
//! and its routes use other edges.

use std::collections::BTreeSet;

use glocal_core::keys::TenantKey;
use glocal_core::mesh::edge::TenantSet;
use glocal_core::time::Time;

use crate::limits::TENANT_CONNECTION_MS_MAX;

/// State of the tenants' connections of one bridge, for routing.
#[derive(Debug)]
pub struct Dedicated {
    /// Tenants that are still opening their first connection.
    waiting: BTreeSet<TenantKey>,
    /// End of the grace period.
    grace_until: Time,
    up: BTreeSet<TenantKey>,
}

impl Dedicated {
    /// Returns the state for a new bridge that may carry `allowed`.
    #[must_use]
    pub fn new(allowed: &TenantSet, now: Time) -> Self {
        let grace_until = now.plus_millis(TENANT_CONNECTION_MS_MAX);
        Self { waiting: allowed.iter().collect(), grace_until, up: BTreeSet::new() }
    }

    /// Notes that the tenant's connection is up.
    pub fn up(&mut self, tenant: TenantKey) {
        self.waiting.remove(&tenant);
        self.up.insert(tenant);
    }

    /// Notes that the tenant's connection is lost. Returns true if it was up.
    pub fn down(&mut self, tenant: TenantKey) -> bool {
        self.up.remove(&tenant)
    }

    /// Returns true if the tenant's connection is up.
    #[must_use]
    pub fn is_up(&self, tenant: TenantKey) -> bool {
        self.up.contains(&tenant)
    }

    /// Ends the grace period if it has expired. Returns true if some tenants are no longer carried as a result.
    pub fn tick(&mut self, now: Time) -> bool {
        let is_over = now >= self.grace_until && !self.waiting.is_empty();
        if is_over {
            self.waiting.clear();
        }
        is_over
    }

    /// Returns the time at which [`Self::tick`] must be called, if there is one.
    pub fn wake_at(&self) -> Option<Time> {
        if self.waiting.is_empty() { None } else { Some(self.grace_until) }
    }

    /// Returns the tenants of `set` that are carried.
    #[must_use]
    pub fn carried(&self, set: &TenantSet) -> TenantSet {
        set.iter().filter(|tenant| self.up.contains(tenant) || self.waiting.contains(tenant)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: TenantKey = TenantKey(1);
    const TWO: TenantKey = TenantKey(2);

    fn carried(dedicated: &Dedicated) -> Vec<TenantKey> {
        dedicated.carried(&[ONE, TWO].into_iter().collect()).iter().collect()
    }

    #[test]
    fn a_tenant_is_waited_for_a_moment_and_then_carried_only_while_it_has_a_connection() {
        let mut dedicated = Dedicated::new(&[ONE, TWO].into_iter().collect(), Time(0));
        assert_eq!(carried(&dedicated), [ONE, TWO]);
        dedicated.up(ONE);
        let until = dedicated.wake_at().unwrap();
        assert_eq!(until, Time::from_millis(TENANT_CONNECTION_MS_MAX));
        assert!(!dedicated.tick(Time(until.0 - 1)));
        assert!(dedicated.tick(until) && !dedicated.tick(until), "once");
        assert_eq!((carried(&dedicated), dedicated.wake_at()), (vec![ONE], None));
        dedicated.up(TWO);
        assert!(dedicated.down(ONE) && !dedicated.down(ONE) && !dedicated.is_up(ONE));
        assert_eq!(carried(&dedicated), [TWO], "a lost connection is not waited for");
        assert!(dedicated.carried(&TenantSet::default()).is_empty(), "and nobody who is not allowed");
    }

    #[test]
    fn a_tenant_that_is_added_to_a_live_edge_is_carried_with_its_connection() {
        let mut dedicated = Dedicated::new(&[ONE].into_iter().collect(), Time(0));
        assert_eq!(carried(&dedicated), [ONE]);
        dedicated.up(TWO);
        assert_eq!(carried(&dedicated), [ONE, TWO]);
    }
}
