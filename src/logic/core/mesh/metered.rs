//! Limits how often digests of routing state are sent over a *metered edge*, a connection that is paid by the byte. A
//! digest is sent only if it has changed, or after [`METERED_REFRESH_MS`].

use crate::limits::METERED_REFRESH_MS;
use crate::time::Time;

/// Last digest that was sent to a neighbour.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LastDigest {
    root: Option<u64>,
    sent: Time,
}

impl LastDigest {
    /// Returns true if the digest `root` has changed or is overdue, and then records it as sent.
    pub(crate) fn take_due(&mut self, root: u64, now: Time) -> bool {
        let is_due = self.root != Some(root) || self.is_overdue(now);
        if is_due {
            *self = Self { root: Some(root), sent: now };
        }
        is_due
    }

    pub(crate) fn is_overdue(&self, now: Time) -> bool {
        now >= self.sent.plus_millis(METERED_REFRESH_MS)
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
        let rounds = [(1, 0), (1, METERED_REFRESH_MS - 1), (1, METERED_REFRESH_MS), (2, METERED_REFRESH_MS)];
        assert_eq!(rounds.map(|(root, ms)| last.take_due(root, Time::from_millis(ms))), [true, false, true, true]);
        last.forget();
        assert!(last.take_due(2, Time::from_millis(METERED_REFRESH_MS)));
    }
}
