//! Measures how fast the data of a *site*, a tenant's further stream store, grows, to forecast when its quotas and its
//! disk will be full.
//!
//! Only the store's own sizes count. Another process that fills the disk reduces the free space, but does not count as
//! growth.

use std::collections::BTreeMap;

use glocal_core::keys::TenantKey;
use glocal_core::time::Time;

/// Time after which a measurement becomes the base of later rates, in milliseconds. A rate spans one to two such
/// periods.
const PERIOD_MS: u64 = 5 * 60 * 1000;
/// Minimum time over which a rate is computed, in milliseconds.
const SPAN_MS_MIN: u64 = 5000;

/// Recent sizes of the stores.
#[derive(Debug, Default)]
pub(crate) struct Growth {
    pub(crate) tenants: BTreeMap<TenantKey, Trend>,
    pub(crate) files: Trend,
}

/// Two earlier measurements of one size in bytes, the older one first.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Trend(Option<[(Time, u64); 2]>);

/// Growth of one size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rate {
    /// Bytes that were added, or 0 if the size has fallen.
    bytes: u64,
    span_ms: u64,
}

impl Trend {
    /// Notes a size. Returns its growth, or `None` if the first measurement was too recent.
    pub(crate) fn note(&mut self, now: Time, bytes: u64) -> Option<Rate> {
        let [older, newer] = self.0.get_or_insert([(now, bytes); 2]);
        if now >= newer.0.plus_millis(PERIOD_MS) {
            *older = std::mem::replace(newer, (now, bytes));
        }
        let span_ms = now.micros_since(older.0) / 1000;
        if span_ms < SPAN_MS_MIN {
            return None;
        }
        Some(Rate { bytes: bytes.saturating_sub(older.1), span_ms })
    }
}

impl Rate {
    pub(crate) const fn bytes_per_hour(self) -> u64 {
        self.bytes.saturating_mul(3_600_000).div_ceil(self.span_ms)
    }

    /// Returns true if the rate spans a whole period, so that a single burst has little weight.
    pub(crate) const fn is_settled(self) -> bool {
        self.span_ms >= PERIOD_MS
    }
}

/// Returns the seconds until the free space is used up at this growth rate, or `None` if the rate is 0.
pub(crate) const fn seconds_until_full(free_bytes: u64, bytes_per_hour: u64) -> Option<u64> {
    free_bytes.saturating_mul(3600).checked_div(bytes_per_hour)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_forgets_a_burst_within_two_periods() {
        let mut trend = Trend::default();
        let mut at =
            |seconds: u64, bytes| trend.note(Time::from_millis(seconds * 1000), bytes).map(Rate::bytes_per_hour);
        assert_eq!([at(0, 500), at(4, 900)], [None, None]);
        assert_eq!([at(100, 1500), at(300, 1500), at(599, 1500)], [Some(36_000), Some(12_000), Some(6011)]);
        assert_eq!([at(600, 1500), at(660, 1510), at(700, 3)], [Some(0), Some(100), Some(0)]);
        assert_eq!(
            [seconds_until_full(1000, 100), seconds_until_full(0, 1), seconds_until_full(1000, 0)],
            [Some(36_000), Some(0), None]
        );
    }
}
