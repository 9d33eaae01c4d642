//! Counts the estimated CPU work in one *turn*, a tenant's time slice, so that long operations know when to yield.
//!
//! The core and the engine have no clock, so they count units of about 10 ns. The costs of operations are in
//! [`crate::limits`]. A turn ends at the first operation after its budget is spent, and later turns do the rest. The
//! count has no other use: tenants pay for the measured time of their turns, so a wrong cost does not change their
//! shares.

use crate::limits::{BYTES_PER_WORK, TURN_WORK};

/// Work done since the turn began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Work {
    units: u64,
}

impl Work {
    /// Begins a turn with no work done.
    pub const fn begin(&mut self) {
        self.units = 0;
    }

    /// Charges `units` of about 10 ns.
    #[inline]
    pub fn add(&mut self, units: u32) {
        self.units += u64::from(units);
    }

    /// Charges `count` times `units`.
    #[inline]
    pub fn add_many(&mut self, count: usize, units: u32) {
        self.units += count as u64 * u64::from(units);
    }

    /// Charges the work of parsing or copying `bytes`.
    #[inline]
    pub const fn add_bytes(&mut self, bytes: usize) {
        self.units += (bytes / BYTES_PER_WORK) as u64;
    }

    /// Units charged in this turn.
    pub fn units(&self) -> u32 {
        u32::try_from(self.units).unwrap_or(u32::MAX)
    }

    /// Units left in the budget.
    pub fn left(&self) -> u32 {
        TURN_WORK.saturating_sub(self.units())
    }

    /// Returns true if the budget is used up.
    #[inline]
    pub const fn is_spent(&self) -> bool {
        self.units >= TURN_WORK as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_turn_is_spent_at_its_budget_and_never_overflows() {
        let mut work = Work::default();
        work.add(TURN_WORK - 1);
        work.add_bytes(BYTES_PER_WORK - 1);
        assert_eq!((work.is_spent(), work.left()), (false, 1));
        work.add_bytes(BYTES_PER_WORK);
        assert_eq!((work.is_spent(), work.left()), (true, 0));
        work.add_many(1 << 31, u32::MAX);
        assert_eq!((work.is_spent(), work.units()), (true, u32::MAX));
        work.begin();
        assert_eq!((work.is_spent(), work.left()), (false, TURN_WORK));
    }
}
