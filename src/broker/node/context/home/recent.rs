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
    /// True if the counted events may be recent. It applies only if the last survey did not have this count.
    pub(crate) may_be_new: bool,
}

#[derive(Clone, Copy, Debug)]
struct Seen {
    value: u64,
    /// Time at which this count was seen to grow.
    grown: Option<Time>,
}

impl RecentCounts {
    /// Records the counts of a survey. Returns, for each count, the milliseconds since it last grew, or `None` if that
    /// was not within [`PROBLEM_RECENT_MS`].
    pub(crate) fn review(&self, counts: impl Iterator<Item = Count>, now: Time) -> Vec<Option<u64>> {
        let mut all = self.0.lock();
        let before = std::mem::take(&mut *all);
        let mut ages_ms = Vec::new();
        for Count { tenant, name, value, may_be_new } in counts {
            let key = (tenant, name);
            let grown = match before.get(&key) {
                Some(seen) if value <= seen.value => seen.grown,
                Some(_) => Some(now),
                None if value > 0 && may_be_new => Some(now),
                None => None,
            };
            all.insert(key, Seen { value, grown });
            let age_ms = grown.map(|grown| now.micros_since(grown) / 1000);
            ages_ms.push(age_ms.filter(|age_ms| *age_ms < PROBLEM_RECENT_MS));
        }
        ages_ms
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
