//! Keeps a clean session from getting a message twice, or after a later one, around an outage of the home.
//!
//! During the outage, the session takes the live copies of other stores' messages, see
//! [`ignoring_receivers`](crate::deliver::queued::ignoring_receivers). The queued copies follow when the home returns.
//! The session skips those that a live copy has *overtaken*: the copies of the same publisher and topic, up to the last
//! live one. A publisher's ids are consecutive, and far from those of other publishers.
//!
//! A publisher can forge an id. Because each topic is tracked separately, that affects only topics that it may write.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use glocal_core::hash::fnv1a;

/// Maximum number of pairs of a topic and a publisher that a session tracks. Further messages wait for the home.
const MQTT_OVERTAKING_MAX: usize = 65_536;
/// Largest distance between two ids of one publisher.
const IDS_PER_PUBLISHER: u64 = 1 << 40;
/// Estimated memory of one pair, in bytes.
const PAIR_BYTES: usize = 48;

/// Fate of a queued copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Deliver,
    /// The client has had the live copy.
    Duplicate,
    /// The live copy came before the outage was noticed, and the client has had a later message.
    Late,
}

/// Live copies whose queued copies are outstanding. The key is the hash of their topic and the last id, and the value
/// is the first id.
#[derive(Debug, Default)]
pub(super) struct Overtaken(BTreeMap<(u64, u64), u64>);

impl Overtaken {
    /// Records a live copy. Returns false if the client must get only the queued copy.
    pub(super) fn admit_live(&mut self, name: &[u8], id: u64, is_retained: bool) -> bool {
        let topic = key(name);
        let earlier = self.0.range(ids(topic, id.saturating_sub(IDS_PER_PUBLISHER), id)).next_back();
        let first = match earlier.map(|(pair, first)| (*pair, *first)) {
            Some((pair, first)) => {
                self.0.remove(&pair);
                first
            }
            None if self.0.len() >= MQTT_OVERTAKING_MAX => return false,
            None => id,
        };
        if is_retained {
            // The home may order the values of other publishers behind this one.
            self.forget(topic);
        }
        self.0.insert((topic, id), first);
        true
    }

    /// Decides about a queued copy. `id` is 0 if the message has no live copy.
    #[inline]
    pub(super) fn check_queued(&mut self, name: &[u8], id: u64, is_retained: bool) -> Fate {
        if self.0.is_empty() {
            return Fate::Deliver;
        }
        let topic = key(name);
        let publisher = ids(topic, id.saturating_sub(IDS_PER_PUBLISHER), id.saturating_add(IDS_PER_PUBLISHER));
        if let Some((&pair @ (_, last), &first)) = self.0.range(publisher).next() {
            if id >= last {
                self.0.remove(&pair);
            }
            if id <= last {
                return if id < first { Fate::Late } else { Fate::Duplicate };
            }
        }
        if is_retained {
            // The client must get the values that replace this one, even if it has had them before.
            self.forget(topic);
        }
        Fate::Deliver
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.0.len() * PAIR_BYTES
    }

    fn forget(&mut self, topic: u64) {
        while let Some((&pair, _)) = self.0.range(ids(topic, 0, u64::MAX)).next() {
            self.0.remove(&pair);
        }
    }
}

fn key(name: &[u8]) -> u64 {
    fnv1a(name.iter().copied())
}

const fn ids(topic: u64, first: u64, last: u64) -> RangeInclusive<(u64, u64)> {
    (topic, first)..=(topic, last)
}

#[cfg(test)]
mod tests {
    use super::Fate::{Deliver, Duplicate, Late};
    use super::*;

    const ALICE: u64 = 1 << 50;
    const BOB: u64 = 1 << 60;

    #[test]
    fn only_the_copies_of_one_publisher_and_topic_are_skipped() {
        let mut overtaken = Overtaken::default();
        assert!([2, 3].into_iter().all(|seq| overtaken.admit_live(b"a", ALICE + seq, false)));
        assert_eq!(overtaken.check_queued(b"b", ALICE, false), Deliver);
        assert_eq!(overtaken.check_queued(b"a", BOB + 1, false), Deliver);
        let fates = [1, 2, 3, 4].map(|seq| overtaken.check_queued(b"a", ALICE + seq, false));
        assert_eq!((fates, overtaken.held_bytes()), ([Late, Duplicate, Duplicate, Deliver], 0));
    }

    #[test]
    fn the_last_retained_value_is_that_of_the_home() {
        for queued in [[ALICE, BOB], [BOB, ALICE]] {
            let mut overtaken = Overtaken::default();
            let mut received = vec![ALICE, BOB];
            assert!(received.iter().all(|id| overtaken.admit_live(b"a", *id, true)));
            received.extend(queued.into_iter().filter(|id| overtaken.check_queued(b"a", *id, true) == Deliver));
            assert_eq!(received.last(), queued.last());
        }
    }
}
