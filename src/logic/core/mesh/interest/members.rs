//! Approximate number of members of a queue group at one broker, in steps.
//!
//! Because of the steps, a large group is not announced again each time a member joins or leaves.

/// Number of steps. The last one stands for 235 members, and is used for every count from 212 on.
const STEPS: u8 = 24;
/// Number of steps that are exact. Each later step stands for 25 % more members than the previous one.
const EXACT_STEPS: u8 = 8;

/// Number of members of a queue group with one filter, exact up to 8, then within an eighth, and capped at 235.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Members(u8);

impl Members {
    /// One member. Also used for entries without a queue group.
    pub const ONE: Self = Self(1);

    /// Returns the nearest step for `count` members.
    #[must_use]
    pub fn of(count: u32) -> Self {
        let is_nearer_than_next = |step: &u8| count.saturating_mul(2) < Self(*step).count() + Self(*step + 1).count();
        Self((1..STEPS).find(is_nearer_than_next).unwrap_or(STEPS))
    }

    /// Returns the number of the step, from 1.
    pub const fn step(self) -> u8 {
        self.0
    }

    /// Returns the step with this number, or the last one if the number is too large.
    #[must_use]
    pub fn from_step(step: usize) -> Self {
        Self(u8::try_from(step).unwrap_or(STEPS).clamp(1, STEPS))
    }

    /// Returns the number of members for which the step stands.
    pub fn count(self) -> u32 {
        let mut count = u32::from(self.0.min(EXACT_STEPS));
        for _ in EXACT_STEPS..self.0 {
            count += count / 4;
        }
        count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_groups_are_exact_and_large_ones_nearly() {
        for count in 1..=8 {
            assert_eq!(Members::of(count).count(), count);
        }
        for count in 8..250 {
            let about = Members::of(count).count();
            assert!(about.abs_diff(count) * 8 <= count, "{count}: {about}");
        }
        assert_eq!(Members::of(u32::MAX / 4), Members::from_step(usize::MAX));
        assert!((1..=24).all(|step| Members::of(Members::from_step(step).count()) == Members::from_step(step)));
    }
}
