//! Indexes the MQTT subscription filters of a store: those of its own clients, and those that the tenant's other stores (*peers*) ask
//! for.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use glocal_core::limits::{MQTT_LINGER_SECONDS, MQTT_WILDCARD_LINGER_SECONDS};
use glocal_core::mqtt::stored::Interest;
use glocal_core::name::RawFilter;
use siphasher::sip::SipHasher13;

use super::Number;
use super::entry::Want;

/// Beginning of the names of topics that begin with `$`. A filter with a leading wildcard does not match them.
const DOLLAR: &str = "%24";

/// Demand of this store's own clients, as its peers were told.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Own {
    pub(super) want: Want,
    /// At a site: true once it has got the home's retained messages for the filter.
    pub(super) is_synced: bool,
    /// With [`Want::Values`]: time at which the last subscriber has left.
    pub(super) unused_ns: u64,
}

/// Sessions that hold one filter.
#[derive(Debug, Default)]
pub(super) struct Holders {
    /// Subscriptions of clients, each as its session and its id.
    pub(super) subscriptions: BTreeSet<(Number, u64)>,
    /// Number of these subscriptions for each [`Want`].
    counts: [u32; Want::ALL.len()],
    pub(super) peers: Vec<(Number, Want)>,
    pub(super) own: Own,
}

/// Facts about the holders of a filter that peers and the broker learn.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Summary {
    pub(super) own: Own,
    pub(super) interest: Interest,
    /// The peer with the highest demand for messages, and the next highest demand.
    highest: (Want, Number),
    second: Want,
}

#[derive(Debug, Default)]
pub(super) struct Filters {
    pub(super) all: BTreeMap<RawFilter, Holders>,
    /// Filters with [`Want::Values`], each after the time of its end.
    pub(super) lingering: BTreeSet<(u64, RawFilter)>,
}

impl Own {
    /// Returns the time at which a filter without subscribers ends.
    pub(super) fn ends_ns(self, filter: &RawFilter) -> Option<u64> {
        let seconds = if has_leading_wildcard(filter) { MQTT_WILDCARD_LINGER_SECONDS } else { MQTT_LINGER_SECONDS };
        (self.want == Want::Values).then(|| self.unused_ns.saturating_add(seconds * 1_000_000_000))
    }
}

impl Holders {
    pub(super) fn add(&mut self, number: Number, id: u64, want: Want) {
        if self.subscriptions.insert((number, id))
            && let Some(count) = self.counts.get_mut(want as usize)
        {
            *count += 1;
        }
    }

    pub(super) fn remove(&mut self, number: Number, id: u64, want: Want) {
        if self.subscriptions.remove(&(number, id))
            && let Some(count) = self.counts.get_mut(want as usize)
        {
            *count = count.saturating_sub(1);
        }
    }

    pub(super) fn want_of(&self, peer: Number) -> Want {
        self.peers.iter().find(|(number, _)| *number == peer).map_or(Want::Nothing, |(_, want)| *want)
    }

    pub(super) fn set_want_of(&mut self, peer: Number, want: Want) {
        self.peers.retain(|(number, _)| *number != peer);
        if want != Want::Nothing {
            self.peers.push((peer, want));
        }
    }

    /// Returns the highest demand of the subscriptions.
    pub(super) fn local_want(&self) -> Want {
        let held = Want::ALL.into_iter().zip(self.counts).filter(|(_, count)| *count > 0);
        held.map(|(want, _)| want).max().unwrap_or_default()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.subscriptions.is_empty() && self.peers.is_empty() && self.own.want == Want::Nothing
    }

    pub(super) fn summary(&self) -> Summary {
        let mut summary = Summary { own: self.own, ..Summary::default() };
        // Sites send all their retained messages, so a demand for values alone goes no further than the home.
        for &(number, want) in self.peers.iter().filter(|(_, want)| *want > Want::Values) {
            summary.second = summary.second.max(want.min(summary.highest.0));
            summary.highest = summary.highest.max((want, number));
        }
        let of_peers = match summary.highest.0 {
            Want::Nothing | Want::Values => Interest::NONE,
            Want::Lossy | Want::Reliable => Interest::PEER,
            Want::Persistent => Interest::PEER.with(Interest::PERSISTENT_AT_PEER),
        };
        summary.interest = if self.local_want() == Want::Persistent { of_peers.with(Interest::HERE) } else { of_peers };
        summary
    }
}

impl Summary {
    /// Returns the demand that a peer must know: that of this store's clients and of its other peers.
    pub(super) fn toward(&self, peer: Number) -> Want {
        let (highest, holder) = self.highest;
        self.own.want.max(if holder == peer { self.second } else { highest })
    }
}

impl Filters {
    /// Calls `visit` with the holders of each filter that matches a name. Returns the number of look-ups.
    ///
    /// The sorted map serves as a trie: the search goes one token deeper only if some filter begins with the tokens so far.
    pub(super) fn find(&self, name: &str, mut visit: impl FnMut(&Holders)) -> usize {
        let mut lookups = 0;
        if !self.all.is_empty() {
            self.descend(&mut String::with_capacity(name.len() + 2), name, &mut lookups, &mut visit);
        }
        lookups
    }

    fn descend(&self, prefix: &mut String, rest: &str, lookups: &mut usize, visit: &mut impl FnMut(&Holders)) {
        let (token, later) = rest.split_once('.').map_or((rest, None), |(token, later)| (token, Some(later)));
        let takes_wildcards = !prefix.is_empty() || !token.starts_with(DOLLAR);
        let literal = Some(token).filter(|token| !matches!(*token, "*" | ">"));
        let length = prefix.len();
        for candidate in ["*", ">"].into_iter().filter(|_| takes_wildcards).chain(literal) {
            *lookups += 1;
            prefix.push_str(candidate);
            match later.filter(|_| candidate != ">") {
                None => self.all.get(prefix.as_str()).into_iter().for_each(&mut *visit),
                Some(later) => {
                    prefix.push('.');
                    if self.has_prefix(prefix) {
                        self.descend(prefix, later, lookups, visit);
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

    /// Returns the digest of all demands that a peer must know.
    pub(super) fn digest_toward(&self, peer: Number) -> u64 {
        self.all.iter().fold(0, |digest, (filter, holders)| digest ^ digest_of(filter, holders.summary().toward(peer)))
    }
}

/// Returns the part of one demand in a digest. Both stores compute it, so it has no key.
pub(super) fn digest_of(filter: &RawFilter, want: Want) -> u64 {
    if want == Want::Nothing { 0 } else { SipHasher13::new_with_keys(want as u64, 0).hash(filter.as_str().as_bytes()) }
}

/// Returns true if MQTT hides a name from a filter that matches it.
pub(super) fn is_hidden(filter: &RawFilter, name: &str) -> bool {
    name.starts_with(DOLLAR) && has_leading_wildcard(filter)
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
                filters.all.entry(filter).or_default().add(1, id, Want::Lossy);
            }
            let mut found: Vec<(Number, u64)> = Vec::new();
            filters.find(&name, |holders| found.extend(&holders.subscriptions));
            found.sort_unstable();
            prop_assert_eq!(found, Vec::<(Number, u64)>::from_iter(expected));
        }
    }

    #[test]
    fn a_peer_is_never_told_its_own_demand() {
        let holders =
            Holders { peers: vec![(1, Want::Lossy), (2, Want::Persistent), (3, Want::Values)], ..Holders::default() };
        let toward = [1, 2, 3].map(|peer| holders.summary().toward(peer));
        assert_eq!(toward, [Want::Persistent, Want::Lossy, Want::Persistent]);
    }
}
