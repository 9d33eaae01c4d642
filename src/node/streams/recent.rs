//! Detects which counts in the surveys of the store have grown lately. The store itself only keeps their totals.

use std::collections::BTreeMap;

use glocal_core::keys::TenantKey;
use glocal_core::limits::PAGE_HISTORY_MS;
use glocal_core::time::Time;
use parking_lot::Mutex;

/// The counts of the last survey, by tenant and name.
#[derive(Debug, Default)]
pub(super) struct Recent(Mutex<BTreeMap<(TenantKey, String), Seen>>);

/// Count in a survey.
#[derive(Clone, Copy, Debug)]
pub(super) struct Count<'s> {
    pub(super) tenant: TenantKey,
    pub(super) name: &'s str,
    pub(super) value: u64,
    /// True if its events may be recent, in case the last survey did not have it.
    pub(super) may_be_new: bool,
}

#[derive(Clone, Copy, Debug)]
struct Seen {
    value: u64,
    /// Time at which this count was seen to grow.
    grown: Option<Time>,
}

impl Recent {
    /// Takes the counts of a survey. Returns those that have grown within [`PAGE_HISTORY_MS`], in their order.
    pub(super) fn review<'s>(&self, counts: impl Iterator<Item = Count<'s>>, now: Time) -> Vec<Count<'s>> {
        let mut all = self.0.lock();
        let before = std::mem::take(&mut *all);
        let mut recent = Vec::new();
        for count in counts {
            let key = (count.tenant, count.name.to_owned());
            let grown = match before.get(&key) {
                Some(seen) if count.value <= seen.value => seen.grown,
                Some(_) => Some(now),
                None => (count.value > 0 && count.may_be_new).then_some(now),
            };
            all.insert(key, Seen { value: count.value, grown });
            if grown.is_some_and(|grown| now < grown.plus_millis(PAGE_HISTORY_MS)) {
                recent.push(count);
            }
        }
        recent
    }
}
