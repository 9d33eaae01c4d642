//! Limits an edge or a line to a stated rate, including the traffic that the scheduler does not see.
//!
//! The scheduler charges its own bytes before they leave. QUIC adds acknowledgements, keep-alives and retransmissions,
//! and a peer may send without grants. So each connection also reports its bytes on the wire. The excess over the
//! charged bytes lowers the rate for the next interval. A single charge would instead make all tenants pause.

use crate::quota::rate::TokenBucket;
use crate::time::Time;

/// Least time over which the excess is averaged, in microseconds. It covers two reports of each connection.
const INTERVAL_MICROS: u64 = 200_000;
/// Time of the rate for which charged bytes wait for their report, in microseconds. Unused grants are refunded up to
/// it.
const UNREPORTED_MICROS_MAX: u64 = 400_000;
/// Divisor of the stated rate: the scheduler keeps at least this fraction, however much other traffic there is.
const RATE_FLOOR_DIVISOR: u64 = 4;

/// Token bucket for the bytes on the wire.
#[derive(Debug)]
pub(super) struct Shaper {
    bucket: TokenBucket,
    /// Stated rate in bytes per second. That of the bucket is lower by the recent excess.
    rate: u64,
    /// Bytes that are charged, and that no connection has reported yet.
    unreported_bytes: u64,
    /// Reported bytes that were never charged, and have not lowered the rate yet.
    excess_bytes: u64,
    interval_began: Option<Time>,
}

impl Shaper {
    pub(super) const fn new(bucket: TokenBucket) -> Self {
        Self { rate: bucket.rate(), bucket, unreported_bytes: 0, excess_bytes: 0, interval_began: None }
    }

    /// Returns the stated rate in bytes per second.
    pub(super) const fn rate(&self) -> u64 {
        self.rate
    }

    /// Returns the microseconds until `bytes` may be sent.
    pub(super) fn wait_micros(&mut self, bytes: u64, now: Time) -> u64 {
        self.bucket.wait_micros(bytes, now)
    }

    /// Charges bytes that are about to be sent.
    pub(super) fn charge(&mut self, bytes: usize, now: Time) {
        self.bucket.charge(bytes as u64, now);
        self.unreported_bytes = self.unreported_bytes.saturating_add(bytes as u64);
    }

    /// Notes the bytes that a connection has had on the wire since its last report.
    pub(super) fn report(&mut self, wire_bytes: u64, now: Time) {
        let charged = wire_bytes.min(self.unreported_bytes);
        let unreported_max = bytes_in_micros(self.rate, UNREPORTED_MICROS_MAX) + 2 * self.bucket.burst();
        self.unreported_bytes = (self.unreported_bytes - charged).min(unreported_max);
        self.excess_bytes = self.excess_bytes.saturating_add(wire_bytes - charged);

        let micros = now.micros_since(*self.interval_began.get_or_insert(now));
        if micros < INTERVAL_MICROS {
            return;
        }

        // The next interval repays the excess with a lower rate. At most one more interval's worth is carried over.
        let payable_max = bytes_in_micros(self.rate - self.rate / RATE_FLOOR_DIVISOR, micros);
        let paid = self.excess_bytes.min(payable_max);
        self.excess_bytes = (self.excess_bytes - paid).min(payable_max);
        self.interval_began = Some(now);
        let excess_rate = paid.saturating_mul(1_000_000) / micros;
        self.bucket.set(self.rate - excess_rate, self.bucket.burst(), now);
    }
}

/// Returns the bytes that a rate carries in a time.
pub(super) fn bytes_in_micros(bytes_per_s: u64, micros: u64) -> u64 {
    u64::try_from(u128::from(bytes_per_s) * u128::from(micros) / 1_000_000).unwrap_or(u64::MAX)
}
