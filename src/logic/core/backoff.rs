//! Exponential backoff: the pauses between attempts double, up to a limit.
//!
//! The caller keeps the last pause or the number of failures. It also adds the jitter, because the core has no random
//! numbers.

use std::time::Duration;

/// Limits of the pauses. If `first` exceeds `longest`, every pause is `longest`.
#[derive(Clone, Copy, Debug)]
pub struct Backoff<P> {
    /// Pause after the first failure.
    pub first: P,
    /// Maximum pause.
    pub longest: P,
}

impl<P: Pause> Backoff<P> {
    /// Returns the pause that follows `pause`. A pause of zero is followed by [`Self::first`].
    #[must_use]
    pub fn after(self, pause: P) -> P {
        pause.times(2).max(self.first).min(self.longest)
    }

    /// Returns the pause with this number, counted from 0.
    #[must_use]
    pub fn nth(self, number: u32) -> P {
        self.first.times(1 << number.min(u32::BITS - 1)).min(self.longest)
    }
}

/// Length of a pause: a [`Duration`], or a number in the caller's unit.
pub trait Pause: Copy + Ord {
    /// Multiplies by `factor`, saturating on overflow.
    #[must_use]
    fn times(self, factor: u32) -> Self;
}

impl Pause for Duration {
    fn times(self, factor: u32) -> Self {
        self.saturating_mul(factor)
    }
}

impl Pause for u32 {
    fn times(self, factor: u32) -> Self {
        self.saturating_mul(factor)
    }
}

impl Pause for u64 {
    #[inline]
    fn times(self, factor: u32) -> Self {
        self.saturating_mul(factor.into())
    }
}

impl Pause for i64 {
    fn times(self, factor: u32) -> Self {
        self.saturating_mul(factor.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_longest() {
        let backoff = Backoff { first: 100_u64, longest: 500 };
        assert_eq!([0, 1, 2, 3, u32::MAX].map(|number| backoff.nth(number)), [100, 200, 400, 500, 500]);
        assert_eq!([0, 100, 200, 400, u64::MAX].map(|pause| backoff.after(pause)), [100, 200, 400, 500, 500]);
        let reversed = Backoff { first: 9_u64, longest: 5 };
        assert_eq!((reversed.nth(0), reversed.after(0)), (5, 5));
    }
}
