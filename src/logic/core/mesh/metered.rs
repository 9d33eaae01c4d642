//! Limits how often a neighbouring broker gets digests of routing state over a *metered edge*, a connection that is
//! paid by the byte. It gets a digest only if that has changed, or after [`METERED_REST_MS`].

use crate::limits::METERED_REST_MS;
use crate::time::Time;

/// Last digest that a neighbour has got.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LastDigest {
    root: Option<u64>,
    sent: Time,
}

impl LastDigest {
    /// Returns true if a digest is worth its bytes, and then notes it as sent.
    pub(crate) fn renew(&mut self, root: u64, now: Time) -> bool {
        let is_due = self.root != Some(root) || self.is_overdue(now);
        if is_due {
            *self = Self { root: Some(root), sent: now };
        }
        is_due
    }

    pub(crate) fn is_overdue(&self, now: Time) -> bool {
        now >= self.sent.plus_millis(METERED_REST_MS)
    }

    /// Makes the next digest due.
    pub(crate) const fn forget(&mut self) {
        self.root = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_equal_digest_waits_and_a_new_one_does_not() {
        let mut last = LastDigest::default();
        let rounds = [(1, 0), (1, METERED_REST_MS - 1), (1, METERED_REST_MS), (2, METERED_REST_MS)];
        assert_eq!(rounds.map(|(root, ms)| last.renew(root, Time::from_millis(ms))), [true, false, true, true]);
        last.forget();
        assert!(last.renew(2, Time::from_millis(METERED_REST_MS)));
    }
}
