//! Decides when a running broker must change its *incarnation*, the number that grows with every start and orders its
//! link-state records.
//!
//! If a broker's disk was wiped and its clock was set back, it starts in an incarnation that the fabric considers
//! obsolete, and its records are ignored. It then begins a later incarnation. Only a record that the broker's own leaf
//! key has signed causes this, so other brokers cannot drive the incarnation up. If two brokers share one key, a pause
//! limits the growth.
//!
//! If a broker started while its clock was far ahead, its records are refused. It begins an earlier incarnation once a
//! neighbour has reported the refusal and the clock is correct again.

use crate::limits::{INCARNATION_AHEAD_MS_MAX, INCARNATION_PAUSE_MS};
use crate::time::Time;

/// Reasons for a broker to begin another incarnation.
#[derive(Debug, Default)]
pub struct Incarnations {
    /// Latest incarnation that a record of this broker names.
    later: u64,
    /// Incarnation that the broker must leave, even if no later one is known.
    must_leave: u64,
    /// Latest incarnation that a neighbour has refused as dated too far ahead.
    refused: u64,
    /// Time of the last attempt to begin an incarnation.
    attempted_at: Option<Time>,
}

/// Decision about the next incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextIncarnation {
    /// Stay in the current incarnation, until a report arrives or the wall clock is set.
    Stay,
    /// Decide again at this time.
    Wait(Time),
    /// Begin this incarnation, once it is stored.
    Begin(u64),
}

impl Incarnations {
    /// Notes a later incarnation of this broker, from a record that its own key has signed.
    pub fn note_later(&mut self, incarnation: u64) {
        self.later = self.later.max(incarnation);
    }

    /// Records that the broker must leave an incarnation, because it no longer has the certificate that certified the
    /// link key. The value replaces that of the last call, which may be greater if the clock was ahead.
    pub const fn note_must_leave(&mut self, incarnation: u64) {
        self.must_leave = incarnation;
    }

    /// Notes that a neighbour has refused this broker's incarnation as dated too far ahead.
    pub const fn note_refused(&mut self, incarnation: u64) {
        self.refused = incarnation;
    }

    /// Returns the decision for a broker in the incarnation `own`, at `now` and at `unix_ms` milliseconds since 1970.
    #[must_use]
    pub fn next(&self, own: u64, unix_ms: u64, now: Time) -> NextIncarnation {
        let latest = unix_ms.saturating_add(INCARNATION_AHEAD_MS_MAX);
        // Either this broker's clock or the neighbour's may be wrong. So the incarnation counts as ahead only if both
        // clocks show that.
        let is_ahead = own > latest && own == self.refused;
        // Ignore an incarnation from a time when the clock was far ahead, because other brokers refuse it too.
        let later = if self.later > latest { 0 } else { self.later };
        if later <= own && self.must_leave != own && !is_ahead {
            return NextIncarnation::Stay;
        }
        let known = if is_ahead { later } else { later.max(own) };
        match self.attempted_at.map(|begun| begun.plus_millis(INCARNATION_PAUSE_MS)) {
            Some(until) if now < until => NextIncarnation::Wait(until),
            _ => NextIncarnation::Begin(known.saturating_add(1).max(unix_ms)),
        }
    }

    /// Starts the pause between incarnations. Called after every attempt to begin one, even a failed attempt.
    pub const fn note_attempt(&mut self, now: Time) {
        self.attempted_at = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_incarnation_is_exceeded_once_and_by_the_clock_if_that_is_ahead() {
        let mut incarnations = Incarnations::default();
        assert_eq!(incarnations.next(5, 100, Time(0)), NextIncarnation::Stay);
        incarnations.note_later(5);
        incarnations.note_later(4);
        assert_eq!(incarnations.next(5, 100, Time(0)), NextIncarnation::Stay, "its own");
        incarnations.note_later(500);
        assert_eq!(incarnations.next(5, 100, Time(0)), NextIncarnation::Begin(501));
        assert_eq!(incarnations.next(5, 900, Time(0)), NextIncarnation::Begin(900));
        incarnations.note_attempt(Time(0));
        assert_eq!(
            incarnations.next(501, 900, Time(0)),
            NextIncarnation::Stay,
            "a record of the past is told again and moves nothing"
        );
    }

    #[test]
    fn two_that_share_a_key_climb_no_faster_than_the_pause() {
        let mut incarnations = Incarnations::default();
        let mut own = 1;
        let mut begun = 0;
        for millis in 0..10 * INCARNATION_PAUSE_MS {
            incarnations.note_later(own + 1);
            if let NextIncarnation::Begin(next) = incarnations.next(own, 0, Time::from_millis(millis)) {
                incarnations.note_attempt(Time::from_millis(millis));
                own = next;
                begun += 1;
            }
        }
        assert_eq!(begun, 10);
    }

    #[test]
    fn an_incarnation_that_must_end_ends_once() {
        let mut incarnations = Incarnations::default();
        incarnations.note_must_leave(5);
        assert_eq!(incarnations.next(5, 0, Time(0)), NextIncarnation::Begin(6));
        assert_eq!(incarnations.next(5, 900, Time(0)), NextIncarnation::Begin(900));
        assert_eq!(incarnations.next(6, 900, Time(0)), NextIncarnation::Stay);
        incarnations.note_later(8);
        incarnations.note_must_leave(6);
        assert_eq!(incarnations.next(6, 0, Time(0)), NextIncarnation::Begin(9), "above all that is known");
    }

    #[test]
    fn an_incarnation_that_had_to_end_while_the_clock_was_ahead_ends_no_earlier_one() {
        let mut incarnations = Incarnations::default();
        incarnations.note_must_leave(u64::MAX / 2);
        assert_eq!(incarnations.next(900, 900, Time(0)), NextIncarnation::Stay);
        incarnations.note_must_leave(900);
        assert_eq!(incarnations.next(900, 950, Time(0)), NextIncarnation::Begin(950));
    }

    #[test]
    fn an_incarnation_far_ahead_ends_if_a_neighbour_and_the_clock_agree() {
        let mut incarnations = Incarnations::default();
        let noon = INCARNATION_AHEAD_MS_MAX;
        let own = noon + INCARNATION_AHEAD_MS_MAX + 1;
        assert_eq!(incarnations.next(own, noon, Time(0)), NextIncarnation::Stay, "the clock may have gone back");
        incarnations.note_refused(own);
        assert_eq!(
            incarnations.next(own, noon + 1, Time(0)),
            NextIncarnation::Stay,
            "the neighbour's clock may be wrong"
        );
        assert_eq!(incarnations.next(own, noon, Time(0)), NextIncarnation::Begin(noon));
        incarnations.note_later(u64::MAX);
        assert_eq!(
            incarnations.next(own, noon, Time(0)),
            NextIncarnation::Begin(noon),
            "nobody believes such an incarnation"
        );
        incarnations.note_later(u64::MAX);
        assert_eq!(incarnations.next(noon, noon, Time(0)), NextIncarnation::Stay);
    }
}
