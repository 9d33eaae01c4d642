//! Tracks which states of its tenant's sites an MQTT session has yet to send to its client.
//!
//! The topic `$SYS/broker/connection/glocal-site-NAME/state` is `1` while this broker has a route to the site, and `0`
//! otherwise. It looks like a retained message, but each session derives it from the routes. So it is never outdated
//! after a restart, needs no disk, and crosses no edge. A session delivers no other message with such a topic, so
//! neither a client nor another broker can forge a state.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use glocal_core::name::{RawFilter, SiteName};
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;

use crate::shared::Shared;

/// Prefix of the state topics. Its last token distinguishes them from the topics of Mosquitto's bridges.
const PREFIX: &str = "%24SYS.broker.connection.glocal-site-";
/// Number of whole tokens in [`PREFIX`].
const PREFIX_TOKENS: usize = 3;

/// Interval at which a subscribed session reads the routes, in milliseconds.
const POLL_INTERVAL_MS: u64 = 1_000;
/// Memory of one entry with the longest name of a site, in bytes.
const ENTRY_BYTES: usize = 128;

/// For each site, true if it is reachable.
type Reachability = BTreeMap<SiteName, bool>;

/// Progress of one session.
#[derive(Debug)]
pub(super) struct SiteStates {
    /// Numbers of the subscriptions that may match a state.
    subscriptions: BTreeSet<u32>,
    /// Subscriptions that are still receiving the initial states, each with the last site that was sent to it.
    new_subscriptions: BTreeMap<u32, Option<SiteName>>,
    known: Reachability,
    /// Unsent changes. A slow client gets only the latest one of each site.
    changes: Reachability,
    next_poll: Time,
}

/// A site state that must be sent to the client.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Notification {
    pub(super) name: String,
    pub(super) payload: &'static [u8],
    /// Subscriptions that receive the state if their filters match.
    pub(super) subscriptions: Vec<u32>,
    /// True for the first state of a new subscription, and false for a change.
    pub(super) is_retained: bool,
}

/// Returns true for a name that is reserved for the states.
#[inline]
pub(super) fn is_site_state(name: &[u8]) -> bool {
    name.starts_with(PREFIX.as_bytes())
}

/// Returns true if a filter may match a state. MQTT allows no wildcard in the first three levels of these topics.
pub(super) fn may_match(filter: &RawFilter) -> bool {
    let has_wildcard = matches!(filter.tokens().nth(PREFIX_TOKENS), Some("*" | ">"));
    let has_prefix = filter.tokens().take(PREFIX_TOKENS).eq(PREFIX.split('.').take(PREFIX_TOKENS));
    is_site_state(filter.as_str().as_bytes()) || (has_prefix && has_wildcard)
}

/// Returns the current states of a tenant's sites.
pub(super) fn reachability(shared: &Shared, tenant: &Tenant) -> Reachability {
    let brokers = shared.brokers();
    let table = tenant.table();
    let mut states = Reachability::new();
    for site in tenant.section().sites() {
        let broker = site.broker().and_then(|broker| brokers.index(broker));
        let is_reachable = broker.is_some_and(|broker| broker == shared.own || table.routes().hop(broker).is_some());
        states.insert(site.name.clone(), is_reachable);
    }
    states
}

impl SiteStates {
    pub(super) fn new(known: Reachability, now: Time) -> Self {
        Self {
            subscriptions: BTreeSet::new(),
            new_subscriptions: BTreeMap::new(),
            known,
            changes: Reachability::new(),
            next_poll: now.plus_millis(POLL_INTERVAL_MS),
        }
    }

    pub(super) fn subscribe(&mut self, sid: u32, wants_retained: bool) {
        self.subscriptions.insert(sid);
        if wants_retained {
            self.new_subscriptions.insert(sid, None);
        }
    }

    pub(super) fn unsubscribe(&mut self, sid: u32) {
        self.subscriptions.remove(&sid);
        self.new_subscriptions.remove(&sid);
    }

    pub(super) fn is_unused(&self) -> bool {
        self.subscriptions.is_empty()
    }

    /// Returns the time at which [`Self::update`] is due.
    pub(super) const fn next_poll(&self) -> Time {
        self.next_poll
    }

    /// Records the current states. A site that was removed is reported as unreachable once.
    pub(super) fn update(&mut self, present: Reachability, now: Time) {
        for (site, is_reachable) in &present {
            if self.known.remove(site) != Some(*is_reachable) {
                self.changes.insert(site.clone(), *is_reachable);
            }
        }
        let removed = std::mem::replace(&mut self.known, present);
        for (site, was_reachable) in removed {
            if was_reachable {
                self.changes.insert(site, false);
            }
        }
        self.next_poll = now.plus_millis(POLL_INTERVAL_MS);
    }

    pub(super) fn has_output(&self) -> bool {
        !self.changes.is_empty() || !self.new_subscriptions.is_empty()
    }

    /// Removes the next state that is due.
    pub(super) fn pop(&mut self) -> Option<Notification> {
        while let Some((sid, last)) = self.new_subscriptions.pop_first() {
            let after = last.map_or(Bound::Unbounded, Bound::Excluded);
            if let Some((site, is_reachable)) = self.known.range((after, Bound::Unbounded)).next() {
                self.new_subscriptions.insert(sid, Some(site.clone()));
                return Some(Notification { is_retained: true, ..Notification::new(site, *is_reachable, vec![sid]) });
            }
        }
        let (site, is_reachable) = self.changes.pop_first()?;
        Some(Notification::new(&site, is_reachable, self.subscriptions.iter().copied().collect()))
    }

    pub(super) fn held_bytes(&self) -> usize {
        (self.subscriptions.len() + self.known.len() + self.changes.len()) * ENTRY_BYTES
    }
}

impl Notification {
    fn new(site: &SiteName, is_reachable: bool, subscriptions: Vec<u32>) -> Self {
        let payload = if is_reachable { b"1" } else { b"0" };
        Self { name: format!("{PREFIX}{site}.state"), payload, subscriptions, is_retained: false }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Time = Time::IMMEDIATELY;

    fn sites(states: &[(&str, bool)]) -> Reachability {
        states.iter().map(|(name, is_reachable)| (SiteName::parse(name).unwrap(), *is_reachable)).collect()
    }

    fn drain(states: &mut SiteStates) -> Vec<String> {
        let describe = |due: Notification| {
            format!("{} {} {:?}", due.name.trim_start_matches(PREFIX), due.payload.escape_ascii(), due.subscriptions)
        };
        std::iter::from_fn(|| states.pop()).map(describe).collect()
    }

    #[test]
    fn a_subscription_gets_each_state_and_then_the_latest_changes() {
        let mut states = SiteStates::new(sites(&[("a", true), ("b", false)]), NOW);
        states.subscribe(1, true);
        states.subscribe(2, false);
        states.update(sites(&[("a", true), ("b", false)]), NOW);
        assert_eq!(drain(&mut states), ["a.state 1 [1]", "b.state 0 [1]"]);

        states.update(sites(&[("c", false)]), NOW);
        states.update(sites(&[("c", true)]), NOW);
        assert_eq!(drain(&mut states), ["a.state 0 [1, 2]", "c.state 1 [1, 2]"]);
        assert!(!states.has_output());
    }
}
