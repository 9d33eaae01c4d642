//! Accounts for everything that a tenant's clients make its store hold, and decides who may have more.
//!
//! Each byte belongs to one *account*: the name in a client's certificate, or another store of the tenant. A name's
//! *share* of a limit is half of that limit, divided by the number of names that use it.
//!
//! | resource | who pays | when the limit is reached |
//! | --- | --- | --- |
//! | [`Resource::Memory`] | the session's name; for a filter, one of its subscribers | the name is refused, see [`Ledger::admits`] |
//! | [`Resource::Queued`] | the receiver | the largest accounts lose entries, see `sessions::trim` |
//! | [`Resource::InFlight`] | the receiver | its deliveries wait |
//! | [`Resource::Retained`], [`Resource::Pending`] | the writer | the message is not retained, see `writers` |
//! | [`Resource::OwedWills`] | the will's client | the will is dropped, see `sessions::debts` |
//! | [`Resource::Publishes`] | the publisher | only names that hold little go on, see `usage` |
//! | [`Resource::Backlog`], [`Resource::Reserve`] | the writer at a site | the largest account leaves room for the others, see `backlog` |
//!
//! The ledger has no rows. A start derives it from those of sessions, queues, retained messages and streams.

use std::collections::BTreeMap;
use std::sync::Arc;

use glocal_core::hash::fnv1a;

use crate::keeper::Permissions;
use crate::keeper::state::audit::Findings;

mod clocks;

pub(in crate::keeper) use clocks::VirtualClocks;

/// Hash of an account's name. It has no key, because it is stored with retained messages, and travels between stores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::keeper) struct AccountId(pub(in crate::keeper) u64);

/// Thing of which a store has a limited number of bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::keeper) enum Resource {
    /// Estimated memory of MQTT sessions, with their filters, wills and packet ids.
    Memory,
    /// Entries of queues.
    Queued,
    /// Those entries that a connection has, and has not confirmed.
    InFlight,
    /// Retained messages.
    Retained,
    /// Retained messages and their deletions that another store has yet to take.
    Pending,
    /// Estimated memory of the message ids and the open atomic batches of streams.
    Publishes,
    /// Estimated memory of the wills that wait for room in the store.
    OwedWills,
    /// Messages in a site's logs that the home has not collected.
    Backlog,
    /// Room that a site keeps for a writer: about what that one has written in the last day.
    Reserve,
}

const RESOURCES: usize = Resource::ALL.len();

/// Holdings of one name. It exists while it holds anything.
#[derive(Debug, Default)]
pub(in crate::keeper) struct Account {
    held: [u64; RESOURCES],
    /// The name, if it has written a retained message since the start. Sessions have it in their keys.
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
    totals: [Total; RESOURCES],
}

impl AccountId {
    /// Account of what no client has made, or what an earlier release has stored without a name.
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

    /// Returns true if it holds nothing but room in a site's logs.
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

    /// Returns true if an account may have `bytes` more of a resource that cannot be taken back.
    ///
    /// It may if it then holds no more than its share, or no more than is still free (dynamic thresholds, Choudhury and
    /// Hahne 1998). So one name gets half of the limit at most, and the other half has room for the shares of all
    /// others.
    pub(in crate::keeper) fn admits(&self, id: AccountId, resource: Resource, bytes: u64, limit: u64) -> bool {
        let free = limit.checked_sub(self.total(resource) + bytes);
        free.is_some_and(|free| self.is_modest(id, resource, bytes, free, limit))
    }

    /// Returns true if an account, with `bytes` more, holds no more than `free`, or than its share of a limit.
    pub(in crate::keeper) fn is_modest(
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

    /// Adds bytes to an account, also beyond a limit.
    pub(in crate::keeper) fn charge(&mut self, id: AccountId, resource: Resource, bytes: u64) {
        if bytes == 0 {
            return;
        }
        let held = self.accounts.entry(id).or_default().held.get_mut(resource as usize);
        let Some((held, total)) = held.zip(self.totals.get_mut(resource as usize)) else { return };
        total.accounts += u64::from(*held == 0);
        total.bytes += bytes;
        *held += bytes;
    }

    /// Reverses [`Self::charge`].
    pub(in crate::keeper) fn credit(&mut self, id: AccountId, resource: Resource, bytes: u64) {
        let credited = self.credit_up_to(id, resource, bytes);
        debug_assert_eq!(credited, bytes, "{id:?} gives back more {resource:?} than it holds");
    }

    /// Same as [`Self::credit`] for a size that a damaged row may have falsified. Returns the bytes that the account
    /// had of it.
    pub(in crate::keeper) fn credit_up_to(&mut self, id: AccountId, resource: Resource, bytes: u64) -> u64 {
        let Some(account) = self.accounts.get_mut(&id) else { return 0 };
        let held = account.held.get_mut(resource as usize).filter(|held| **held > 0);
        let Some((held, total)) = held.zip(self.totals.get_mut(resource as usize)) else { return 0 };
        let bytes = bytes.min(*held);
        *held -= bytes;
        total.bytes -= bytes;
        total.accounts -= u64::from(*held == 0);
        if account.held == [0; RESOURCES] {
            self.accounts.remove(&id);
        }
        bytes
    }

    /// Replaces one charge by another.
    pub(in crate::keeper) fn transfer(&mut self, resource: Resource, old: (AccountId, u64), new: (AccountId, u64)) {
        if old != new {
            // In this order, an account that only changes its amount keeps its name and its refusals.
            self.charge(new.0, resource, new.1);
            self.credit(old.0, resource, old.1);
        }
    }

    /// Credits all that the accounts hold of a resource.
    pub(in crate::keeper) fn clear(&mut self, resource: Resource) {
        for id in self.accounts.keys().copied().collect::<Vec<_>>() {
            self.credit_up_to(id, resource, u64::MAX);
        }
    }

    /// Notes the name of an account for reports.
    pub(in crate::keeper) fn introduce(&mut self, name: &str) {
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
    pub(in crate::keeper) fn refuse(&mut self, id: AccountId) {
        if let Some(account) = self.accounts.get_mut(&id) {
            account.refused += 1;
        }
    }
}

/// Returns the size to which the largest of some holders must shrink, so that all together have `limit` at most. The
/// others lose nothing (max-min fairness).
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
        assert_eq!((ledger.accounts().len(), ledger.totals), (0, [Total::default(); RESOURCES]));
    }
}
