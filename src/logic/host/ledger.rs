//! Turns the statistics that are stored with each tenant's streams into monotonic counters for metrics.
//!
//! A tenant's counts are stored with its rows. They decrease when the rows are erased or replaced, when a commit fails,
//! and when a delivery is rolled back. The ledger adds only the growth above the highest count that it has seen, so
//! work that is repeated after a failure counts once.

use std::collections::BTreeMap;

use glocal_core::keys::TenantKey;
use glocal_stream::keeper::Totals;

/// Sums over all tenants since the node's start.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    sums: Counts,
    tenants: BTreeMap<TenantKey, SummedCounts>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    published: u64,
    delivered: u64,
    acknowledged: u64,
    dead: u64,
    stale_acknowledgements: u64,
}

/// High-water marks of one tenant's counts, up to which they are included in the sums.
#[derive(Debug, Default)]
struct SummedCounts {
    highest: Counts,
    /// True if the next counts come from other rows, and may begin lower.
    starts_again: bool,
}

impl Ledger {
    /// Adds the growth of a tenant's counts. The caller must also call it when the rows were read, before any
    /// operation.
    pub(crate) fn note(&mut self, tenant: TenantKey, now: &Totals) {
        let seen = self.tenants.entry(tenant).or_default();
        let starts_again = std::mem::take(&mut seen.starts_again);
        let follow = |sum: &mut u64, highest: &mut u64, now: u64| {
            *sum = sum.saturating_add(now.saturating_sub(*highest));
            *highest = if starts_again { now } else { now.max(*highest) };
        };
        let sums = &mut self.sums;
        let highest = &mut seen.highest;
        follow(&mut sums.published, &mut highest.published, now.published);
        follow(&mut sums.delivered, &mut highest.delivered, now.delivered);
        follow(&mut sums.acknowledged, &mut highest.acknowledged, now.acknowledged);
        follow(&mut sums.dead, &mut highest.dead, now.dead);
        follow(&mut sums.stale_acknowledgements, &mut highest.stale_acknowledgements, now.stale_acknowledgements);
        // This count is not stored, so it can begin at zero when the rows are read.
        highest.stale_acknowledgements = now.stale_acknowledgements;
    }

    /// Notes that the rows of a tenant may be replaced.
    pub(crate) fn start_again(&mut self, tenant: TenantKey) {
        self.tenants.entry(tenant).or_default().starts_again = true;
    }

    /// Returns the current usage with the counters of the ledger.
    pub(crate) const fn with_counters(&self, usage: Totals) -> Totals {
        let Counts { published, delivered, acknowledged, dead, stale_acknowledgements } = self.sums;
        Totals { published, delivered, acknowledged, dead, stale_acknowledgements, ..usage }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: TenantKey = TenantKey(0);
    const OTHER: TenantKey = TenantKey(1);

    fn published(ledger: &mut Ledger, tenant: TenantKey, published: u64) -> u64 {
        ledger.note(tenant, &Totals { published, ..Totals::default() });
        ledger.with_counters(Totals::default()).published
    }

    #[test]
    fn work_that_is_repeated_after_a_failed_commit_counts_once() {
        let mut ledger = Ledger::default();
        assert_eq!([105, 100, 105, 106].map(|count| published(&mut ledger, ONE, count)), [105, 105, 105, 106]);
    }

    #[test]
    fn counting_goes_on_after_rows_are_erased_or_read_again() {
        let mut ledger = Ledger::default();
        assert_eq!(published(&mut ledger, ONE, 100), 100);
        assert_eq!(published(&mut ledger, OTHER, 7), 107);
        ledger.start_again(ONE);
        assert_eq!([0, 5].map(|count| published(&mut ledger, ONE, count)), [107, 112]);
        ledger.start_again(OTHER);
        assert_eq!([7, 8].map(|count| published(&mut ledger, OTHER, count)), [112, 113]);
    }
}
