//! Remembers the MQTT clients whose will may still be on its way to another store.
//!
//! The next connection of such a client sends its messages with QoS 0 through the stores, too, even if it has no will
//! of its own. They would otherwise overtake the will, and the device would seem to be offline.

use glocal_core::hash::fnv1a;
use glocal_core::time::Time;
use hashbrown::HashSet;
use parking_lot::Mutex;

/// Least time for which a will is remembered, in milliseconds. It is forgotten within twice that time.
const REMEMBERED_MS: u64 = 60_000;

#[derive(Debug, Default)]
pub(crate) struct RecentWills(Mutex<Generations>);

/// Hashes of the sessions' keys.
#[derive(Debug, Default)]
struct Generations {
    young: HashSet<u64>,
    old: HashSet<u64>,
    young_until: Time,
}

impl RecentWills {
    pub(crate) fn add(&self, key: &str, now: Time) {
        let mut wills = self.0.lock();
        wills.age(now);
        wills.young.insert(fnv1a(key.bytes()));
    }

    pub(crate) fn has(&self, key: &str, now: Time) -> bool {
        let mut wills = self.0.lock();
        wills.age(now);
        let hash = fnv1a(key.bytes());
        wills.young.contains(&hash) || wills.old.contains(&hash)
    }
}

impl Generations {
    fn age(&mut self, now: Time) {
        if now >= self.young_until {
            let young = std::mem::take(&mut self.young);
            self.old = if now < self.young_until.plus_millis(REMEMBERED_MS) { young } else { HashSet::new() };
            self.young_until = now.plus_millis(REMEMBERED_MS);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_will_is_remembered_for_a_minute_and_then_forgotten() {
        let wills = RecentWills::default();
        wills.add("press", Time::from_millis(1));
        assert!(!wills.has("mill", Time::from_millis(1)));
        let times = [2, 1 + REMEMBERED_MS, 1 + 2 * REMEMBERED_MS];
        assert_eq!(times.map(|millis| wills.has("press", Time::from_millis(millis))), [true, true, false]);
    }
}
