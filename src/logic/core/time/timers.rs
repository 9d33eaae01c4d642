//! Queue of deadlines. It lets periodic work visit only the items that are due.

use std::collections::{BTreeMap, BTreeSet};

use super::Time;

/// Keys in the order of their deadlines. Each key has at most one deadline.
#[derive(Debug)]
pub struct Timers<K> {
    order: BTreeSet<(Time, K)>,
    times: BTreeMap<K, Time>,
}

impl<K> Default for Timers<K> {
    fn default() -> Self {
        Self { order: BTreeSet::new(), times: BTreeMap::new() }
    }
}

impl<K: Copy + Ord> Timers<K> {
    /// Replaces or removes the deadline of a key.
    pub fn set(&mut self, key: K, time: Option<Time>) {
        let old = match time {
            Some(time) => self.times.insert(key, time),
            None => self.times.remove(&key),
        };
        if let Some(old) = old {
            self.order.remove(&(old, key));
        }
        if let Some(time) = time {
            self.order.insert((time, key));
        }
    }

    /// Sets the deadline of a key, unless it has an earlier one.
    pub fn set_if_earlier(&mut self, key: K, time: Time) {
        if self.times.get(&key).is_none_or(|old| time < *old) {
            self.set(key, Some(time));
        }
    }

    /// Returns the keys whose deadline is `now` or earlier, the earliest first. They keep their deadlines.
    pub fn due(&self, now: Time) -> impl Iterator<Item = K> {
        self.order.iter().take_while(move |(time, _)| *time <= now).map(|(_, key)| *key)
    }

    /// Removes and returns the first key that is due.
    pub fn pop(&mut self, now: Time) -> Option<K> {
        let key = self.due(now).next()?;
        self.set(key, None);
        Some(key)
    }

    /// Returns the earliest deadline.
    pub fn first(&self) -> Option<Time> {
        self.order.first().map(|(time, _)| *time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_key_has_one_deadline_and_waking_never_delays_it() {
        let mut timers = Timers::default();
        for (key, time) in [('a', 5), ('b', 7), ('b', 3), ('a', 9), ('c', 6)] {
            timers.set_if_earlier(key, Time(time));
        }
        assert_eq!(timers.due(Time(5)).collect::<String>(), "ba");
        timers.set('a', Some(Time(8)));
        assert_eq!([timers.pop(Time(5)), timers.pop(Time(5))], [Some('b'), None]);
        assert_eq!((timers.first(), timers.due(Time(9)).collect()), (Some(Time(6)), "ca".to_owned()));
    }
}
