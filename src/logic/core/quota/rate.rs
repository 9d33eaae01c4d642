//! Token buckets, and a limiter for log lines.
//!
//! They are used for ingress limits per tenant and session ([`Ingress`], [`RateLimiter`]), for shaping an edge, and for
//! keeping logs readable under attack. All arithmetic is in whole millionths of a token, so that a bucket never drifts.
//! Time is an argument; a time before the last one counts as the last one. Nothing here sleeps or decides the
//! consequences of a refusal.

use crate::limits::RATE_FLOOR_MICROS;
use crate::time::Time;

mod admission;
mod commands;
mod ingress;
mod limiter;
mod limits;
mod lines;
mod rest;

pub use admission::Admission;
pub use commands::{SessionCommands, TenantCommands};
pub use ingress::Ingress;
pub use limiter::{Excess, OverLimit, RateLimiter};
pub use limits::{RateCeilings, RateLimits};
pub use lines::{LineLimit, RareLine, TenantLines, WaitingLines};
pub use rest::BatchPause;

/// Millionths of a token per token. A rate per second times microseconds is then exact.
const SCALE: i64 = 1_000_000;
/// Largest balance in tokens, far above any burst and far from overflow.
const TOKENS_MAX: u64 = 1 << 42;

/// The *floor* is a reserve of tokens for publishers that cannot wait. It is at most the burst divided by this number.
const FLOOR_BURST_PARTS: u64 = 8;

const MICROS_PER_SECOND: u64 = 1_000_000;

/// Bucket of tokens (bytes or messages) that fills at a steady rate up to a burst.
#[derive(Clone, Debug)]
pub struct TokenBucket {
    rate: u64,
    burst: u64,
    /// Millionths of a token; negative after a charge larger than the balance.
    balance: i64,
    last: Time,
}

impl TokenBucket {
    /// Returns a full bucket with `rate` tokens per second and at most `burst` at once (at least one). A rate of zero
    /// never refills.
    #[must_use]
    pub fn new(rate: u64, burst: u64, now: Time) -> Self {
        let rate = rate.min(TOKENS_MAX);
        let burst = burst.clamp(1, TOKENS_MAX);
        Self { rate, burst, balance: scaled(burst), last: now }
    }

    /// Returns the number of tokens per second.
    pub const fn rate(&self) -> u64 {
        self.rate
    }

    /// Returns the greatest number of tokens.
    pub const fn burst(&self) -> u64 {
        self.burst
    }

    /// Changes rate and burst from `now` on. Tokens that were earned until then stay, up to the new burst.
    pub fn set(&mut self, rate: u64, burst: u64, now: Time) {
        self.refill(now);
        self.rate = rate.min(TOKENS_MAX);
        self.burst = burst.clamp(1, TOKENS_MAX);
        self.balance = self.balance.min(scaled(self.burst));
    }

    /// Takes `n` tokens, or takes nothing and returns the wait until the next attempt (`u64::MAX`: never).
    ///
    /// More than a burst is granted when the bucket is full, and leaves a debt. So a large request is slow, but never
    /// impossible.
    ///
    /// # Errors
    /// The wait in microseconds.
    pub fn take(&mut self, n: u64, now: Time) -> Result<(), u64> {
        let wait = self.wait_micros(n, now);
        if wait > 0 {
            return Err(wait);
        }
        self.charge(n, now);
        Ok(())
    }

    /// Returns the microseconds until `take(n)` succeeds; zero if it succeeds now.
    pub(crate) fn wait_micros(&mut self, n: u64, now: Time) -> u64 {
        self.refill(now);
        let missing = scaled(n.min(self.burst)).saturating_sub(self.balance);
        match (u64::try_from(missing), self.rate) {
            (Ok(0) | Err(_), _) => 0,
            (Ok(_), 0) => u64::MAX,
            (Ok(missing), rate) => missing.div_ceil(rate),
        }
    }

    /// Takes `n` tokens even if the balance becomes negative: for bytes that were already sent.
    pub fn charge(&mut self, n: u64, now: Time) {
        self.refill(now);
        self.balance = self.balance.saturating_sub(scaled(n));
    }

    /// Returns `n` unused tokens to the bucket, up to the burst.
    pub fn refund(&mut self, n: u64) {
        self.balance = self.balance.saturating_add(scaled(n)).min(scaled(self.burst));
    }

    /// Returns the number of whole tokens now.
    pub fn tokens(&mut self, now: Time) -> u64 {
        self.refill(now);
        u64::try_from(self.balance / SCALE).unwrap_or(0)
    }

    /// Returns the number of tokens that classes with waiting publishers must leave for the other classes: an eighth of
    /// the burst, at most [`RATE_FLOOR_MICROS`] of the rate. Returns zero if `keeps_floor` is false.
    fn floor(&self, keeps_floor: bool) -> u64 {
        if keeps_floor { (self.burst / FLOOR_BURST_PARTS).min(self.earned_in(RATE_FLOOR_MICROS)) } else { 0 }
    }

    /// Returns the number of whole tokens that are earned in `micros`.
    const fn earned_in(&self, micros: u64) -> u64 {
        self.rate.saturating_mul(micros) / MICROS_PER_SECOND
    }

    fn refill(&mut self, now: Time) {
        let micros = now.micros_since(self.last);
        self.last = self.last.max(now);
        let earned = i64::try_from(micros.saturating_mul(self.rate)).unwrap_or(i64::MAX);
        self.balance = self.balance.saturating_add(earned).min(scaled(self.burst));
    }
}

fn scaled(tokens: u64) -> i64 {
    i64::try_from(tokens.min(TOKENS_MAX)).unwrap_or(i64::MAX).saturating_mul(SCALE)
}

/// Two buckets that grant together or not at all: one for messages and one for bytes. Every array of two amounts has
/// this order.
#[derive(Clone, Debug, Default)]
struct BucketPair([Option<TokenBucket>; 2]);

impl BucketPair {
    /// Pairs each existing bucket with its amount.
    fn zip_amounts(&mut self, amounts: [u64; 2]) -> impl Iterator<Item = (&mut TokenBucket, u64)> {
        self.0.iter_mut().zip(amounts).filter_map(|(bucket, n)| Some((bucket.as_mut()?, n)))
    }

    /// Returns the microseconds until both buckets would grant the request. If `keeps_floor` is true, each bucket must
    /// also keep its floor for classes whose publishers cannot wait.
    fn wait_micros(&mut self, request: [u64; 2], keeps_floor: bool, now: Time) -> u64 {
        let mut longest_micros = 0;
        for (bucket, tokens) in self.zip_amounts(request) {
            if tokens > 0 {
                let needed = tokens.saturating_add(bucket.floor(keeps_floor));
                longest_micros = bucket.wait_micros(needed, now).max(longest_micros);
            }
        }
        longest_micros
    }

    /// Takes from both even if a balance becomes negative.
    fn charge(&mut self, taken: [u64; 2], now: Time) {
        for (bucket, tokens) in self.zip_amounts(taken) {
            bucket.charge(tokens, now);
        }
    }

    /// Returns unused tokens to both buckets.
    fn refund(&mut self, unused: [u64; 2]) {
        for (bucket, tokens) in self.zip_amounts(unused) {
            bucket.refund(tokens);
        }
    }

    /// Returns the messages and bytes that could be taken now beyond the current message, at most as many as are earned
    /// in `micros`; `None` for no limit. `keeps_floor` is the same as for [`Self::wait_micros`].
    fn spare(&mut self, micros: u64, keeps_floor: bool, now: Time) -> [Option<u64>; 2] {
        self.0.each_mut().map(|bucket| {
            let bucket = bucket.as_mut()?;
            Some(bucket.tokens(now).saturating_sub(bucket.floor(keeps_floor)).min(bucket.earned_in(micros)))
        })
    }

    /// Changes the limits, each a rate and a burst. Earned tokens stay, up to the new burst. A new limit begins with a
    /// full bucket.
    fn set_limits(&mut self, limits: [Option<(u64, u64)>; 2], now: Time) {
        for (bucket, limit) in self.0.iter_mut().zip(limits) {
            match (&mut *bucket, limit) {
                (Some(bucket), Some((rate, burst))) => bucket.set(rate, burst, now),
                (None, Some((rate, burst))) => *bucket = Some(TokenBucket::new(rate, burst, now)),
                (_, None) => *bucket = None,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const SECOND: u64 = 1_000_000;

    #[test]
    fn grants_the_burst_then_the_rate() {
        let mut bucket = TokenBucket::new(10, 5, Time(0));
        for _ in 0..5 {
            bucket.take(1, Time(0)).unwrap();
        }
        assert_eq!(bucket.take(1, Time(0)), Err(100_000));
        assert_eq!(bucket.take(1, Time(99_999)), Err(1));
        bucket.take(1, Time(100_000)).unwrap();
        assert_eq!(bucket.take(3, Time(100_000)), Err(300_000));
    }

    #[test]
    fn more_than_a_burst_needs_a_full_bucket_and_leaves_a_debt() {
        let mut bucket = TokenBucket::new(100, 10, Time(0));
        bucket.take(60, Time(0)).unwrap();
        assert_eq!(bucket.take(1, Time(0)), Err(510_000));
        assert_eq!(bucket.take(1000, Time(SECOND / 2)), Err(SECOND / 10));
        bucket.take(1000, Time(SECOND * 6 / 10)).unwrap();
    }

    #[test]
    fn neither_huge_numbers_nor_clocks_running_back_break_it() {
        let mut bucket = TokenBucket::new(u64::MAX, u64::MAX, Time(5));
        bucket.charge(u64::MAX, Time(0));
        bucket.charge(u64::MAX, Time(9));
        bucket.take(1, Time(u64::MAX)).unwrap();
        assert_eq!(TokenBucket::new(0, 0, Time(0)).take(1, Time(0)), Ok(()));
        let mut dry = TokenBucket::new(0, 1, Time(0));
        dry.take(1, Time(0)).unwrap();
        assert_eq!(dry.take(1, Time(u64::MAX)), Err(u64::MAX));
    }

    #[test]
    fn a_new_rate_counts_from_now_on() {
        let mut bucket = TokenBucket::new(10, 10, Time(0));
        bucket.charge(10, Time(0));
        bucket.set(1000, 1000, Time(SECOND / 2));
        assert_eq!(bucket.wait_micros(6, Time(SECOND / 2)), 1000);
    }

    #[test]
    fn a_pair_takes_from_both_or_neither() {
        let take = |pair: &mut BucketPair, request| {
            let wait = pair.wait_micros(request, false, Time(0));
            if wait == 0 {
                pair.charge(request, Time(0));
            }
            wait
        };
        let mut pair = BucketPair::default();
        assert_eq!(take(&mut pair, [u64::MAX; 2]), 0);
        pair.set_limits([Some((10, 2)), Some((100, 100))], Time(0));
        let waits = [90, 20, 10, 0].map(|bytes| take(&mut pair, [1, bytes]));
        assert_eq!(waits, [0, 100_000, 0, 100_000]);
    }

    proptest! {
        /// For any steps in time, the bucket grants exactly the tokens that were earned.
        #[test]
        fn never_drifts(rate in 1u64..2_000_000_000, steps in prop::collection::vec(1u64..50_000, 1..300)) {
            let mut bucket = TokenBucket::new(rate, rate, Time(0));
            bucket.charge(rate, Time(0));
            let mut now = 0u64;
            let mut granted = 0u64;
            for step in steps {
                now += step;
                while bucket.take(rate / 1000 + 1, Time(now)).is_ok() {
                    granted += rate / 1000 + 1;
                }
            }
            let earned = u64::try_from(u128::from(rate) * u128::from(now) / 1_000_000).unwrap();
            prop_assert!(granted <= earned);
            prop_assert!(earned - granted <= rate / 1000 + 1);
        }

        /// A caller that waits for the returned time is granted its request, and not earlier.
        #[test]
        fn the_wait_is_enough_and_not_too_long(rate in 1u64..1_000_000, burst in 1u64..10_000, n in 1u64..20_000) {
            let mut bucket = TokenBucket::new(rate, burst, Time(0));
            bucket.charge(burst + n, Time(0));
            let wait = bucket.take(n, Time(0)).unwrap_err();
            prop_assert!(bucket.clone().take(n, Time(wait - 1)).is_err());
            prop_assert!(bucket.take(n, Time(wait)).is_ok());
        }
    }
}
