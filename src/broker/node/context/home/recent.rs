//! Detects which counts in the surveys of the store have grown lately. The store itself only keeps their totals.

use std::collections::BTreeMap;

use glocal_core::keys::TenantKey;
use glocal_core::limits::PROBLEM_RECENT_MS;
use glocal_core::time::Time;
use parking_lot::Mutex;

/// The counts of the last survey, by tenant and name.
#[derive(Debug, Default)]
pub(crate) struct RecentCounts(Mutex<BTreeMap<(TenantKey, String), Seen>>);

/// Count in a survey.
#[derive(Clone, Debug)]
pub(crate) struct Count {
    pub(crate) tenant: TenantKey,
    pub(crate) name: String,
    pub(crate) value: u64,
    /// True if its events may be recent, in case the last survey did not have it.
    pub(crate) may_be_new: bool,
}

#[derive(Clone, Copy, Debug)]
struct Seen {
    value: u64,
    /// Time at which this count was seen to grow.
    grown: Option<Time>,
}

impl RecentCounts {
    /// Takes the counts of a survey. Returns for each the milliseconds since it has grown, if that is within
    /// [`PROBLEM_RECENT_MS`].
    pub(crate) fn review(&self, counts: impl Iterator<Item = Count>, now: Time) -> Vec<Option<u64>> {
        let mut all = self.0.lock();
        let before = std::mem::take(&mut *all);
        let review = |Count { tenant, name, value, may_be_new }| {
            let key = (tenant, name);
            let grown = match before.get(&key) {
                Some(seen) if value <= seen.value => seen.grown,
                Some(_) => Some(now),
                None => (value > 0 && may_be_new).then_some(now),
            };
            all.insert(key, Seen { value, grown });
            Some(now.micros_since(grown?) / 1000).filter(|idle_ms| *idle_ms < PROBLEM_RECENT_MS)
        };
        counts.map(review).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_is_recent_from_its_growth_on() {
        let recent = RecentCounts::default();
        let idle_ms = |value, millis| {
            let count = Count { tenant: TenantKey(0), name: "home".to_owned(), value, may_be_new: false };
            recent.review(std::iter::once(count), Time::from_millis(millis))[0]
        };
        assert_eq!(idle_ms(5, 0), None, "these events are old ones");
        assert_eq!([idle_ms(6, 1), idle_ms(6, PROBLEM_RECENT_MS)], [Some(0), Some(PROBLEM_RECENT_MS - 1)]);
        assert_eq!(idle_ms(6, PROBLEM_RECENT_MS + 1), None);
    }
}
