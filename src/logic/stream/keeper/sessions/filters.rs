//! Indexes the MQTT subscription filters of a store: those of its own clients, and those that the tenant's other stores
//! (*peers*) have requested.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use glocal_core::mqtt::share::{FILTER_PREFIX, ShareId, is_of_share};
use glocal_core::mqtt::stored::Interest;
use glocal_core::name::RawFilter;
use siphasher::sip::SipHasher13;

use super::Number;
use super::entry::{DemandLevel, WantChange};
use super::jobs::{ASLEEP, CONNECTED};
use super::unused::{Unused, UnusedFilter};
use crate::clock::NANOS_PER_SECOND;
use crate::keeper::bounds::ledger::AccountId;
use crate::limits::MQTT_STORED_FILTER_BYTES;

/// Time for which a site follows the retained messages of a filter without subscribers, in seconds: a week.
const MQTT_LINGER_SECONDS: u64 = 7 * 86_400;
/// Linger time of a filter with a leading wildcard, in seconds. It is shorter, because the filter causes far more
/// traffic.
const MQTT_WILDCARD_LINGER_SECONDS: u64 = 600;

/// Estimated memory of one demand of a peer without its filter, in bytes.
pub(super) const WANT_BYTES: u64 = 64;

/// Encoded form of a leading `$` in a topic. A filter with a leading wildcard does not match these topics.
const ENCODED_DOLLAR: &str = "%24";

/// Demand of this store's own clients, as last announced to its peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct OwnDemand {
    pub(super) want: DemandLevel,
    /// True once a site has received the home's retained messages for the filter. The home does not use it.
    pub(super) is_synced: bool,
    /// Time at which the last subscriber left. It is valid only with [`DemandLevel::Values`].
    pub(super) unused_ns: u64,
    /// Account of one of the subscribers, or of the last one.
    pub(super) payer: AccountId,
}

/// Demand of one peer for a filter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Demand {
    pub(super) peer: Number,
    pub(super) want: DemandLevel,
    pub(super) payer: AccountId,
}

/// Distinct accounts among the holders of a filter. Two are enough to determine whether one account holds it alone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct HolderAccounts {
    /// The first two accounts. Each has the number of a peer if it holds the filter only through that peer.
    first: [Option<(AccountId, Option<Number>)>; 2],
    /// True if there are more than two accounts.
    has_more: bool,
}

/// Sessions that hold one filter.
#[derive(Debug, Default)]
pub(super) struct Holders {
    /// Subscriptions of clients, each as its account, its session and its id.
    subscriptions: BTreeSet<(AccountId, Number, u64)>,
    /// Number of these subscriptions for each [`DemandLevel`].
    counts: [u32; DemandLevel::ALL.len()],
    pub(super) peers: Vec<Demand>,
    pub(super) own: OwnDemand,
}

/// Summary of the holders of a filter, from which the announcements to peers and to the broker are derived.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Summary {
    pub(super) own: OwnDemand,
    /// Highest demand of the subscriptions.
    local: DemandLevel,
    /// Highest demand for messages among the peers, and the peer that has it.
    highest: (DemandLevel, Number),
    /// Highest demand among the other peers.
    second: DemandLevel,
    accounts: HolderAccounts,
}

/// Index of all filters of a session store.
#[derive(Debug, Default)]
pub(super) struct Filters {
    pub(super) all: BTreeMap<RawFilter, Holders>,
    /// Filters with [`DemandLevel::Values`].
    pub(super) unused: Unused,
}

impl OwnDemand {
    /// Returns the entry in the index of unused filters, if the filter has no subscribers here.
    pub(super) fn unused(self, filter: &RawFilter) -> Option<(AccountId, UnusedFilter)> {
        if self.want != DemandLevel::Values {
            return None;
        }
        let seconds = if has_leading_wildcard(filter) { MQTT_WILDCARD_LINGER_SECONDS } else { MQTT_LINGER_SECONDS };
        let ends_ns = self.unused_ns.saturating_add(seconds * NANOS_PER_SECOND);
        Some((self.payer, UnusedFilter { peer: None, ends_ns, filter: filter.clone() }))
    }
}

impl Demand {
    /// Returns the entry in the index of unused filters, if the filter has no subscribers at the peer.
    pub(super) fn unused(self, filter: &RawFilter) -> Option<(AccountId, UnusedFilter)> {
        if self.want != DemandLevel::Values {
            return None;
        }
        // The peer decides when its filter expires, so `ends_ns` is not used.
        Some((self.payer, UnusedFilter { peer: Some(self.peer), ends_ns: 0, filter: filter.clone() }))
    }

    /// Returns the account that is charged for the demand, and the demand's memory in bytes.
    pub(super) fn charge(self) -> (AccountId, u64) {
        (self.payer, if self.want == DemandLevel::Nothing { 0 } else { WANT_BYTES })
    }
}

impl HolderAccounts {
    /// Records that an account holds the filter, either at this store or `through` a peer.
    fn add(&mut self, account: AccountId, through: Option<Number>) {
        // Find the account's own entry, or else the first free one.
        match self.first.iter_mut().find(|entry| entry.is_none_or(|(known, _)| known == account)) {
            Some(Some((_, only_peer))) => *only_peer = None,
            Some(free) => *free = Some((account, through)),
            None => self.has_more = true,
        }
    }

    /// Returns the only account that holds the filter, ignoring accounts that hold it only through `peer`.
    fn only_one_besides(&self, peer: Number) -> Option<AccountId> {
        let mut others = self.first.iter().flatten().filter(|(_, through)| *through != Some(peer));
        let (name, _) = others.next()?;
        if others.next().is_none() && !self.has_more { Some(*name) } else { None }
    }
}

impl Holders {
    pub(super) fn add(&mut self, subscription: (AccountId, Number, u64), want: DemandLevel) {
        if self.subscriptions.insert(subscription)
            && let Some(count) = self.counts.get_mut(want as usize)
        {
            *count += 1;
        }
    }

    pub(super) fn remove(&mut self, subscription: (AccountId, Number, u64), want: DemandLevel) {
        if self.subscriptions.remove(&subscription)
            && let Some(count) = self.counts.get_mut(want as usize)
        {
            *count -= 1;
        }
    }

    /// Returns the subscriptions of clients, each as its session and its id.
    pub(super) fn subscriptions(&self) -> impl ExactSizeIterator<Item = (Number, u64)> {
        self.subscriptions.iter().map(|(_, number, id)| (*number, *id))
    }

    /// Returns the account of one of the subscriptions.
    pub(super) fn subscriber(&self) -> Option<AccountId> {
        self.subscriptions.first().map(|(account, ..)| *account)
    }

    /// Returns the account that is charged for the filter itself. It is one of the holders, each of which would pay the
    /// same amount as the only holder.
    pub(super) fn payer(&self) -> AccountId {
        if let Some(subscriber) = self.subscriber() {
            return subscriber;
        }
        if self.own.want != DemandLevel::Nothing {
            return self.own.payer;
        }
        self.peers.iter().map(|demand| demand.payer).min().unwrap_or(AccountId::NOBODY)
    }

    pub(super) fn demand_of(&self, peer: Number) -> Demand {
        self.peers.iter().find(|demand| demand.peer == peer).copied().unwrap_or(Demand { peer, ..Demand::default() })
    }

    pub(super) fn set_demand(&mut self, new: Demand) {
        self.peers.retain(|demand| demand.peer != new.peer);
        if new.want != DemandLevel::Nothing {
            self.peers.push(new);
        }
    }

    /// Returns the highest demand of the subscriptions.
    pub(super) fn local_want(&self) -> DemandLevel {
        let held = DemandLevel::ALL.into_iter().zip(self.counts).filter(|(_, count)| *count > 0);
        held.map(|(want, _)| want).max().unwrap_or_default()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.subscriptions.is_empty() && self.peers.is_empty() && self.own.want == DemandLevel::Nothing
    }

    pub(super) fn summary(&self) -> Summary {
        let mut summary = Summary { own: self.own, local: self.local_want(), ..Summary::default() };
        if self.own.want != DemandLevel::Nothing {
            summary.accounts.add(self.own.payer, None);
        }
        // Subscriptions are sorted by account, so the last one reveals a second account besides the payer.
        if let Some((account, ..)) = self.subscriptions.last() {
            summary.accounts.add(*account, None);
        }
        // Sites send all their retained messages anyway, so the home does not forward a demand for values only.
        for &Demand { peer: number, want, payer } in
            self.peers.iter().filter(|demand| demand.want > DemandLevel::Values)
        {
            summary.accounts.add(payer, Some(number));
            summary.second = summary.second.max(want.min(summary.highest.0));
            summary.highest = summary.highest.max((want, number));
        }
        summary
    }
}

impl Summary {
    /// Returns the interest to announce to the broker.
    pub(super) fn interest_in(&self, filter: &RawFilter) -> Interest {
        let (at_peers, _) = self.highest;
        let parts = if is_of_share(filter) {
            [
                (self.local >= ASLEEP, Interest::HERE),
                (at_peers >= ASLEEP, Interest::PEER),
                (self.has_connected(), Interest::CONNECTED),
            ]
        } else {
            [
                (self.local == DemandLevel::Persistent, Interest::HERE),
                (at_peers >= DemandLevel::Lossy, Interest::PEER),
                (at_peers == DemandLevel::Persistent, Interest::PERSISTENT_AT_PEER),
            ]
        };
        let wants_all = (at_peers == DemandLevel::Persistent && filter.as_str() == ">", Interest::ALL_AT_PEER);
        parts
            .into_iter()
            .chain([wants_all])
            .filter(|(is_set, _)| *is_set)
            .fold(Interest::NONE, |all, (_, part)| all.with(part))
    }

    /// For the filter of a share, returns true if any store has a member.
    pub(super) fn has_members(&self) -> bool {
        self.local.max(self.highest.0) >= ASLEEP
    }

    /// For the filter of a share, returns true if a member is connected at any store.
    pub(super) fn has_connected(&self) -> bool {
        self.local.max(self.highest.0) == CONNECTED
    }

    /// Returns the demand to announce to a peer: that of this store's clients and of its other peers.
    pub(super) fn demand_toward(&self, peer: Number) -> DemandLevel {
        let (highest, holder) = self.highest;
        self.own.want.max(if holder == peer { self.second } else { highest })
    }

    /// Returns the account that a peer must charge for the demand, if only one account holds the filter.
    pub(super) fn payer_toward(&self, peer: Number) -> Option<AccountId> {
        self.accounts.only_one_besides(peer)
    }

    /// Returns the entry that announces the demand to a peer.
    pub(super) fn change_for(&self, peer: Number, filter: &RawFilter, needs_values: bool) -> WantChange {
        WantChange {
            filter: filter.clone(),
            want: self.demand_toward(peer),
            needs_values,
            payer: self.payer_toward(peer),
        }
    }
}

impl Filters {
    /// Calls `visit` with the holders of each filter that matches a name. Returns the number of look-ups.
    ///
    /// The sorted map serves as a trie: the search goes one token deeper only if some filter begins with the tokens so
    /// far.
    pub(super) fn find(&self, name: &str, mut visit: impl FnMut(&Holders)) -> usize {
        let mut lookups = 0;
        if !self.all.is_empty() {
            // The prefix grows to the name's length, plus a separator and a wildcard.
            self.descend(&mut String::with_capacity(name.len() + 2), (name, true), &mut lookups, &mut visit);
        }
        lookups
    }

    /// Like [`Self::find`], for the filters of a share's members.
    pub(super) fn find_in_share(&self, share: ShareId, name: &str, mut visit: impl FnMut(&Holders)) -> usize {
        let mut lookups = 0;
        self.descend(&mut share.prefixed(""), (name, true), &mut lookups, &mut visit);
        lookups
    }

    /// Returns each share that has a filter here.
    pub(super) fn shares(&self) -> impl Iterator<Item = ShareId> {
        let first_from = |start: &str| {
            let (filter, _) = self.all.range::<str, _>((Bound::Included(start), Bound::Unbounded)).next()?;
            ShareId::split(filter).map(|(share, _)| share)
        };
        std::iter::successors(first_from(FILTER_PREFIX), move |share| {
            first_from(&share.prefixed(&char::MAX.to_string()))
        })
    }

    /// Visits the filters that begin with `prefix`, and whose remaining tokens match `rest`. `is_whole` is true if that
    /// is the whole name.
    fn descend(
        &self,
        prefix: &mut String,
        (rest, is_whole): (&str, bool),
        lookups: &mut usize,
        visit: &mut impl FnMut(&Holders),
    ) {
        let (token, later) = match rest.split_once('.') {
            Some((token, later)) => (token, Some(later)),
            None => (rest, None),
        };
        let takes_wildcards = !is_whole || !token.starts_with(ENCODED_DOLLAR);
        let wildcards: &[&str] = if takes_wildcards { &["*", ">"] } else { &[] };
        let literal = if matches!(token, "*" | ">") { None } else { Some(token) };
        let length = prefix.len();
        for candidate in wildcards.iter().copied().chain(literal) {
            *lookups += 1;
            prefix.push_str(candidate);
            // `>` matches all remaining tokens.
            let remaining = if candidate == ">" { None } else { later };
            match remaining {
                None => {
                    if let Some(holders) = self.all.get(prefix.as_str()) {
                        visit(holders);
                    }
                }
                Some(later) => {
                    prefix.push('.');
                    if self.has_prefix(prefix) {
                        self.descend(prefix, (later, false), lookups, visit);
                    }
                }
            }
            prefix.truncate(length);
        }
    }

    fn has_prefix(&self, prefix: &str) -> bool {
        let first = self.all.range::<str, _>((Bound::Included(prefix), Bound::Unbounded)).next();
        first.is_some_and(|(filter, _)| filter.as_str().starts_with(prefix))
    }

    /// Returns the digest of all demands that are announced to a peer.
    pub(super) fn digest_toward(&self, peer: Number, may_learn: impl Fn(&RawFilter) -> bool) -> u64 {
        self.all
            .iter()
            .filter(|(filter, _)| may_learn(filter))
            .fold(0, |digest, (filter, holders)| digest ^ digest_of(filter, holders.summary().demand_toward(peer)))
    }
}

/// Returns the estimated memory of a filter without its holders, in bytes.
pub(super) fn filter_bytes(filter: &RawFilter) -> u64 {
    // The text is held twice: in the index, and by its holder.
    MQTT_STORED_FILTER_BYTES + 2 * filter.as_str().len() as u64
}

/// Returns the contribution of one demand to a digest. Both stores compute it, so the hash has no secret key.
pub(super) fn digest_of(filter: &RawFilter, want: DemandLevel) -> u64 {
    if want == DemandLevel::Nothing {
        0
    } else {
        SipHasher13::new_with_keys(want as u64, 0).hash(filter.as_str().as_bytes())
    }
}

/// Returns true if a filter must not match a topic, because the topic begins with `$` and the filter with a wildcard.
pub(super) fn is_hidden(filter: &RawFilter, name: &str) -> bool {
    name.starts_with(ENCODED_DOLLAR) && has_leading_wildcard(filter)
}

fn has_leading_wildcard(filter: &RawFilter) -> bool {
    matches!(filter.tokens().next(), Some("*" | ">"))
}

#[cfg(test)]
mod tests {
    use glocal_core::name::RawName;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_search_finds_exactly_the_matching_filters(
            texts in prop::collection::btree_set(r"((a|a-b|%24a|\*)\.){0,2}(a|a-b|%24a|\*|>)", 0..40),
            name in r"((a|a-b|%24a)\.){0,2}(a|a-b|%24a)",
        ) {
            let mut filters = Filters::default();
            let mut expected = BTreeSet::new();
            for (id, text) in (0..).zip(&texts) {
                let filter = RawFilter::parse(text.as_bytes()).unwrap();
                if filter.matches(RawName::parse(name.as_bytes()).unwrap()) && !is_hidden(&filter, &name) {
                    expected.insert((1, id));
                }
                filters.all.entry(filter).or_default().add((AccountId::NOBODY, 1, id), DemandLevel::Lossy);
            }
            let mut found: Vec<(Number, u64)> = Vec::new();
            filters.find(&name, |holders| found.extend(holders.subscriptions()));
            found.sort_unstable();
            prop_assert_eq!(found, Vec::<(Number, u64)>::from_iter(expected));
        }
    }

    #[test]
    fn a_peer_is_never_told_its_own_demand() {
        let demands = [(1, DemandLevel::Lossy), (2, DemandLevel::Persistent), (3, DemandLevel::Values)];
        let peers = demands.map(|(peer, want)| Demand { peer, want, payer: AccountId(peer.into()) }).into();
        let holders = Holders { peers, ..Holders::default() };
        let payers = [1, 2, 3].map(|peer| holders.summary().payer_toward(peer));
        assert_eq!(payers, [Some(AccountId(2)), Some(AccountId(1)), None]);
        let toward = [1, 2, 3].map(|peer| holders.summary().demand_toward(peer));
        assert_eq!(toward, [DemandLevel::Persistent, DemandLevel::Lossy, DemandLevel::Persistent]);
    }
}
