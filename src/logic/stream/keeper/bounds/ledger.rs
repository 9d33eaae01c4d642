//! Tracks the resources that a tenant's store holds for each of its clients, and decides which clients may use more.
//!
//! Each byte belongs to one *account*: a client identity, or another store of the tenant. An account's *share* of a
//! limit is half of that limit, divided by the number of accounts that use the resource.
//!
//! | resource | charged to | when the limit is reached |
//! | --- | --- | --- |
//! | [`Resource::Memory`] | the session's client, or a filter's subscriber | refused, see [`Ledger::admits`] |
//! | [`Resource::Queued`] | the receiver | the largest accounts lose entries, see `sessions::trim` |
//! | [`Resource::InFlight`] | the receiver | its deliveries wait |
//! | [`Resource::Retained`], [`Resource::Pending`] | the writer | the message is not retained, see `writers` |
//! | [`Resource::OwedWills`] | the will's client | the will is dropped, see `sessions::debts` |
//! | [`Resource::Publishes`] | the publisher | only small accounts may continue, see `usage` |
//! | [`Resource::Backlog`], [`Resource::Reserve`] | the writer at a site | large writers are refused, see `backlog` |
//!
//! The ledger is not stored. At startup it is rebuilt from the rows of sessions, queues, retained messages and streams.

use std::collections::BTreeMap;
use std::sync::Arc;

use glocal_core::hash::fnv1a;

use crate::keeper::Permissions;
use crate::keeper::state::audit::Findings;

mod clocks;

pub(in crate::keeper) use clocks::VirtualClocks;

/// Hash of an account's name. The hash is unkeyed, because it is stored with retained messages and sent between stores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::keeper) struct AccountId(pub(in crate::keeper) u64);

/// Resource that a store limits, measured in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::keeper) enum Resource {
    /// Estimated memory of MQTT sessions, with their filters, wills and packet ids.
    Memory,
    /// Entries of queues.
    Queued,
    /// Queue entries that were sent to a connection, and are not acknowledged yet.
    InFlight,
    /// Retained messages.
    Retained,
    /// Retained messages and their deletions that have yet to be replicated to another store.
    Pending,
    /// Estimated memory of the message ids and the open atomic batches of streams.
    Publishes,
    /// Estimated memory of the wills that wait for capacity in the store.
    OwedWills,
    /// Messages in a site's logs that the home has not collected.
    Backlog,
    /// Capacity that a site reserves for a writer: about the amount that the writer wrote in the last day.
    Reserve,
}

const RESOURCE_COUNT: usize = Resource::ALL.len();

/// Resource usage of one client identity or peer store. The account is removed when its usage drops to zero.
#[derive(Debug, Default)]
pub(in crate::keeper) struct Account {
    held: [u64; RESOURCE_COUNT],
    /// The client identity, if it has written a retained message since the start. For sessions, it is part of their
    /// keys.
    pub(in crate::keeper) name: Option<Arc<str>>,
    /// Number of its requests that the ledger has refused.
    pub(in crate::keeper) refused: u64,
}

/// Use of one resource by all accounts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Total {
    bytes: u64,
    accounts: u64,
}

/// Accounts of one tenant at one store.
#[derive(Debug, Default)]
pub(in crate::keeper) struct Ledger {
    accounts: BTreeMap<AccountId, Account>,
    totals: [Total; RESOURCE_COUNT],
}

impl AccountId {
    /// Account for data that no client created, or that an earlier release stored without a client identity.
    pub(in crate::keeper) const NOBODY: Self = Self(0);

    pub(in crate::keeper) fn of(name: &str) -> Self {
        Self(fnv1a(name.bytes()))
    }

    /// Returns the account of an operation's sender. All clients of another tenant have one account.
    pub(in crate::keeper) fn of_sender(permissions: &dyn Permissions) -> Self {
        Self::of(permissions.author().name())
    }
}

impl Resource {
    pub(in crate::keeper) const ALL: [Self; 9] = [
        Self::Memory,
        Self::Queued,
        Self::InFlight,
        Self::Retained,
        Self::Pending,
        Self::Publishes,
        Self::OwedWills,
        Self::Backlog,
        Self::Reserve,
    ];
}

impl Account {
    pub(in crate::keeper) fn held(&self, resource: Resource) -> u64 {
        self.held.get(resource as usize).copied().unwrap_or(0)
    }

    /// Returns true if the account uses nothing but backlog and reserve in a site's logs.
    pub(in crate::keeper) fn only_writes_logs(&self) -> bool {
        self.held.iter().sum::<u64>() == self.held(Resource::Backlog) + self.held(Resource::Reserve)
    }
}

impl Ledger {
    /// Returns the bytes that one account holds.
    pub(in crate::keeper) fn held(&self, id: AccountId, resource: Resource) -> u64 {
        self.accounts.get(&id).map_or(0, |account| account.held(resource))
    }

    /// Returns the bytes that all accounts hold.
    pub(in crate::keeper) fn total(&self, resource: Resource) -> u64 {
        self.totals.get(resource as usize).map_or(0, |total| total.bytes)
    }

    pub(in crate::keeper) fn accounts(&self) -> impl ExactSizeIterator<Item = (AccountId, &Account)> {
        self.accounts.iter().map(|(id, account)| (*id, account))
    }

    /// Returns true if an account may use `bytes` more of a resource that cannot be reclaimed.
    ///
    /// The account may if it then holds no more than its share, or no more than is still free (dynamic thresholds,
    /// Choudhury and Hahne 1998). One account therefore gets at most half of the limit, and the other half covers the
    /// shares of all other accounts.
    pub(in crate::keeper) fn admits(&self, id: AccountId, resource: Resource, bytes: u64, limit: u64) -> bool {
        let Some(free) = limit.checked_sub(self.total(resource) + bytes) else { return false };
        self.fits_share_or_free(id, resource, bytes, free, limit)
    }

    /// Returns true if an account, with `bytes` more, holds no more than `free`, or than its share of a limit.
    pub(in crate::keeper) fn fits_share_or_free(
        &self,
        id: AccountId,
        resource: Resource,
        bytes: u64,
        free: u64,
        limit: u64,
    ) -> bool {
        let held = self.held(id, resource);
        let others = self.totals.get(resource as usize).map_or(0, |total| total.accounts) - u64::from(held > 0);
        held + bytes <= free.max(limit / 2 / (others + 1))
    }

    /// Adds bytes to an account, without checking any limit.
    pub(in crate::keeper) fn charge(&mut self, id: AccountId, resource: Resource, bytes: u64) {
        if bytes == 0 {
            return;
        }
        let Some(held) = self.accounts.entry(id).or_default().held.get_mut(resource as usize) else { return };
        let Some(total) = self.totals.get_mut(resource as usize) else { return };
        total.accounts += u64::from(*held == 0);
        total.bytes += bytes;
        *held += bytes;
    }

    /// Reverses [`Self::charge`].
    pub(in crate::keeper) fn credit(&mut self, id: AccountId, resource: Resource, bytes: u64) {
        let credited = self.credit_up_to(id, resource, bytes);
        debug_assert_eq!(credited, bytes, "{id:?} gives back more {resource:?} than it holds");
    }

    /// Same as [`Self::credit`], for a size that may be too high because of a damaged row. Returns the number of bytes
    /// that were actually credited.
    pub(in crate::keeper) fn credit_up_to(&mut self, id: AccountId, resource: Resource, bytes: u64) -> u64 {
        let Some(account) = self.accounts.get_mut(&id) else { return 0 };
        let Some(held) = account.held.get_mut(resource as usize) else { return 0 };
        let Some(total) = self.totals.get_mut(resource as usize) else { return 0 };
        if *held == 0 {
            return 0;
        }
        let bytes = bytes.min(*held);
        *held -= bytes;
        total.bytes -= bytes;
        total.accounts -= u64::from(*held == 0);
        if account.held == [0; RESOURCE_COUNT] {
            self.accounts.remove(&id);
        }
        bytes
    }

    /// Replaces one charge by another.
    pub(in crate::keeper) fn transfer(&mut self, resource: Resource, old: (AccountId, u64), new: (AccountId, u64)) {
        if old != new {
            // Charge first, so that an account whose amount merely changes is not removed with its name and refusal
            // count.
            self.charge(new.0, resource, new.1);
            self.credit(old.0, resource, old.1);
        }
    }

    /// Resets the usage of a resource to zero in all accounts.
    pub(in crate::keeper) fn clear(&mut self, resource: Resource) {
        for id in self.accounts.keys().copied().collect::<Vec<_>>() {
            self.credit_up_to(id, resource, u64::MAX);
        }
    }

    /// Records the name of an account for reports.
    pub(in crate::keeper) fn record_name(&mut self, name: &str) {
        if let Some(account) = self.accounts.get_mut(&AccountId::of(name)) {
            account.name.get_or_insert_with(|| name.into());
        }
    }

    /// Compares the accounts with recounted ones, for some resources.
    pub(in crate::keeper) fn audit(&self, recounted: &Self, resources: &[Resource], findings: &mut Findings) {
        for &resource in resources {
            for id in self.accounts.keys().chain(recounted.accounts.keys()) {
                let [kept, recounted] = [self, recounted].map(|ledger| ledger.held(*id, resource));
                findings.compare(format_args!("{resource:?} of {id:?}"), kept, recounted);
            }
            let [kept, recounted] = [self, recounted].map(|ledger| ledger.totals.get(resource as usize));
            findings.compare(format_args!("total of {resource:?}"), kept, recounted);
        }
    }

    /// Counts a refusal.
    pub(in crate::keeper) fn count_refusal(&mut self, id: AccountId) {
        if let Some(account) = self.accounts.get_mut(&id) {
            account.refused += 1;
        }
    }
}

/// Returns the size to which the largest holders must shrink, so that the sum of all sizes is at most `limit`. Smaller
/// holders lose nothing (max-min fairness).
pub(in crate::keeper) fn fair_level(mut sizes: Vec<u64>, limit: u64) -> u64 {
    sizes.sort_unstable();
    let mut left = limit;
    for (position, size) in sizes.iter().enumerate() {
        let level = left / (sizes.len() - position) as u64;
        if *size > level {
            return level;
        }
        left -= size;
    }
    limit
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LIMIT: u64 = 100_000;

    proptest! {
        #[test]
        fn a_name_within_its_share_is_admitted_beside_a_greedy_one(
            names in 2..20_u64,
            requests in prop::collection::vec((0..20_u64, 1..9_000_u64), 1..400),
        ) {
            let mut ledger = Ledger::default();
            for (name, bytes) in requests {
                let id = AccountId(if name % 2 == 0 { 0 } else { name % names });
                let is_greedy = id == AccountId(0);
                let is_within_share = ledger.held(id, Resource::Memory) + bytes <= LIMIT / 2 / names;
                let is_admitted = ledger.admits(id, Resource::Memory, bytes, LIMIT);
                prop_assert!(is_admitted || !is_within_share);
                if is_admitted && (is_greedy || is_within_share) {
                    ledger.charge(id, Resource::Memory, bytes);
                }
                prop_assert!(ledger.held(AccountId(0), Resource::Memory) <= LIMIT / 2);
            }
        }

        #[test]
        fn the_fair_level_is_the_highest_that_fits(sizes in prop::collection::vec(0..1000_u64, 1..30), limit in 0..9000_u64) {
            let level = fair_level(sizes.clone(), limit);
            let sum_at = |level: u64| sizes.iter().map(|size| level.min(*size)).sum::<u64>();
            prop_assert!(sum_at(level) <= limit);
            prop_assert!(sum_at(level + 1) > limit || sum_at(level) == sum_at(u64::MAX));
        }
    }

    #[test]
    fn an_account_ends_with_its_last_byte() {
        let mut ledger = Ledger::default();
        let id = AccountId::of("east/alice");
        ledger.charge(id, Resource::Queued, 5);
        ledger.charge(id, Resource::Retained, 7);
        ledger.clear(Resource::Retained);
        assert_eq!((ledger.accounts().len(), ledger.total(Resource::Retained)), (1, 0));
        ledger.credit(id, Resource::Queued, 5);
        assert_eq!((ledger.accounts().len(), ledger.totals), (0, [Total::default(); RESOURCE_COUNT]));
    }
}
