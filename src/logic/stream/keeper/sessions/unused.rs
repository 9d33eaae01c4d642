//! Indexes the filters that a store follows only for their retained messages, because their last subscriber has left.
//! These filters stay charged to that subscriber, and are evicted first when memory is short.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::name::RawFilter;

use super::Number;
use crate::keeper::bounds::ledger::AccountId;

/// Filter without subscribers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct UnusedFilter {
    /// Site that follows the filter, or `None` for this store.
    pub(super) peer: Option<Number>,
    /// Time at which the filter expires. It is 0 for a site's filter, because the site tracks the expiry itself.
    pub(super) ends_ns: u64,
    pub(super) filter: RawFilter,
}

/// Unused filters, indexed by payer and by expiry.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Unused {
    by_payer: BTreeMap<AccountId, BTreeSet<UnusedFilter>>,
    /// Payers, ordered by their number of filters.
    ranking: BTreeSet<(usize, AccountId)>,
    /// Filters that this store itself follows, ordered by expiry.
    by_expiry: BTreeSet<(u64, RawFilter)>,
}

impl Unused {
    /// Replaces the entry `old` with `new`. Each entry is given with its payer.
    pub(super) fn replace(&mut self, old: Option<(AccountId, UnusedFilter)>, new: Option<(AccountId, UnusedFilter)>) {
        if old == new {
            return;
        }
        if let Some((payer, old)) = old {
            self.change(payer, |filters| filters.remove(&old));
            if old.peer.is_none() {
                self.by_expiry.remove(&(old.ends_ns, old.filter));
            }
        }
        if let Some((payer, new)) = new {
            if new.peer.is_none() {
                self.by_expiry.insert((new.ends_ns, new.filter.clone()));
            }
            self.change(payer, |filters| filters.insert(new));
        }
    }

    /// Changes a payer's filters and updates the ranking. `change` must return true, to confirm that it had an effect.
    fn change(&mut self, payer: AccountId, change: impl FnOnce(&mut BTreeSet<UnusedFilter>) -> bool) {
        let filters = self.by_payer.entry(payer).or_default();
        self.ranking.remove(&(filters.len(), payer));
        let has_changed = change(filters);
        debug_assert!(has_changed, "the index of unused filters is wrong for {payer:?}");
        if filters.is_empty() {
            self.by_payer.remove(&payer);
        } else {
            self.ranking.insert((filters.len(), payer));
        }
    }

    /// Returns the filter of a payer that expires first.
    pub(super) fn first_of(&self, payer: AccountId) -> Option<&UnusedFilter> {
        self.by_payer.get(&payer)?.first()
    }

    pub(super) fn count_of(&self, payer: AccountId) -> usize {
        self.by_payer.get(&payer).map_or(0, BTreeSet::len)
    }

    /// Returns the payer with the most filters.
    pub(super) fn largest_payer(&self) -> Option<AccountId> {
        self.ranking.last().map(|(_, payer)| *payer)
    }

    /// Returns the first filter of the payer with the most filters.
    pub(super) fn first_of_largest(&self) -> Option<&UnusedFilter> {
        self.first_of(self.largest_payer()?)
    }

    /// Returns the expiry time and the filter, for this store's own filter that expires first.
    pub(super) fn next_expiry(&self) -> Option<&(u64, RawFilter)> {
        self.by_expiry.first()
    }
}
