//! Busy polling for a peer's next message, as an alternative to sleep.
//!
//! Sleeping and being woken costs more processor time than a short poll, and causes most of the latency (compare
//! `SO_BUSY_POLL` in Linux). Polling pays off only in a request-response exchange: the peer has sent a message, has
//! received a response, and is about to send the next message. The time from a response to the peer's next message is
//! measured even without polling. Polling begins after several consecutive quick messages. Each unsuccessful poll
//! doubles the required number, up to a limit. A one-way stream never causes polling.

use crate::limits::{BUSY_POLL_QUICK_MAX, BUSY_POLL_QUICK_MIN};
use crate::time::Time;

/// State of the request-response exchange with one peer.
#[derive(Clone, Debug)]
pub struct BusyPoll {
    /// True if the peer has sent something since the last write to it.
    has_received: bool,
    /// Time up to which the next message counts as quick.
    until: Option<Time>,
    is_polling: bool,
    /// Number of quick messages in a row.
    quick_count: u32,
    /// Number of quick messages in a row after which polling begins.
    quick_threshold: u32,
}

/// Result of polling.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The peer sent a message in time.
    Hit,
    /// The polling window expired without a message.
    Miss,
}

impl Default for BusyPoll {
    fn default() -> Self {
        Self {
            has_received: false,
            until: None,
            is_polling: false,
            quick_count: 0,
            quick_threshold: BUSY_POLL_QUICK_MIN,
        }
    }
}

impl BusyPoll {
    /// Notes that the peer has sent something. Returns the result of polling for it, if there was polling.
    pub fn on_read(&mut self, now: Time) -> Option<Outcome> {
        self.has_received = true;
        let until = self.until.take()?;
        let is_quick = now < until;
        self.quick_count = if is_quick { self.quick_count.saturating_add(1) } else { 0 };
        if !std::mem::take(&mut self.is_polling) {
            return None;
        }
        Some(self.adapt_threshold(if is_quick { Outcome::Hit } else { Outcome::Miss }))
    }

    /// Records a write to the peer. Returns true if polling for the next `window_micros` is worthwhile: the write was a
    /// response, and the peer followed the previous responses quickly with new messages.
    pub fn on_written(&mut self, window_micros: u64, now: Time) -> bool {
        if !std::mem::take(&mut self.has_received) || window_micros == 0 {
            return false;
        }
        self.until = Some(now.plus_micros(window_micros));
        self.quick_count >= self.quick_threshold
    }

    /// Begins to poll, if [`Self::on_written`] returned true.
    pub const fn begin(&mut self) {
        self.is_polling = self.until.is_some();
    }

    /// Returns true while the peer is polled.
    pub const fn is_polling(&self) -> bool {
        self.is_polling
    }

    /// Stops polling if the window has expired, and then returns [`Outcome::Miss`].
    pub fn check_expiry(&mut self, now: Time) -> Option<Outcome> {
        if !self.is_polling || self.until.is_some_and(|until| now < until) {
            return None;
        }
        self.is_polling = false;
        self.until = None;
        self.quick_count = 0;
        Some(self.adapt_threshold(Outcome::Miss))
    }

    fn adapt_threshold(&mut self, outcome: Outcome) -> Outcome {
        self.quick_threshold = match outcome {
            Outcome::Hit => (self.quick_threshold / 2).max(BUSY_POLL_QUICK_MIN),
            Outcome::Miss => (self.quick_threshold * 2).min(BUSY_POLL_QUICK_MAX),
        };
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW: u64 = 100;

    /// Simulates a peer that sends its next message after each of `gaps`, in microseconds. Returns the result of
    /// polling for each.
    fn dialogue(busy: &mut BusyPoll, now: &mut Time, gaps: impl IntoIterator<Item = u64>) -> Vec<Option<Outcome>> {
        let turn = |gap: u64| {
            if busy.on_written(WINDOW, *now) {
                busy.begin();
            }
            let end = now.plus_micros(gap);
            while *now < end {
                if let Some(miss) = busy.check_expiry(*now) {
                    *now = end;
                    busy.on_read(end);
                    return Some(miss);
                }
                *now = if busy.is_polling() { now.plus_micros(1) } else { end };
            }
            busy.on_read(end)
        };
        gaps.into_iter().map(turn).collect()
    }

    fn has_received() -> (BusyPoll, Time) {
        let mut busy = BusyPoll::default();
        assert_eq!(busy.on_read(Time(0)), None);
        (busy, Time(0))
    }

    #[test]
    fn a_quick_dialogue_is_polled_for_once_it_was_seen_to_be_quick() {
        let (mut busy, mut now) = has_received();
        let outcomes = dialogue(&mut busy, &mut now, [30; 10]);
        let seen = usize::try_from(BUSY_POLL_QUICK_MIN).unwrap();
        assert!(outcomes[..seen].iter().all(Option::is_none), "{outcomes:?}");
        assert!(outcomes[seen..].iter().all(|outcome| *outcome == Some(Outcome::Hit)), "{outcomes:?}");
    }

    #[test]
    fn a_slow_dialogue_and_a_stream_in_one_direction_are_never_polled_for() {
        let (mut busy, mut now) = has_received();
        assert_eq!(dialogue(&mut busy, &mut now, [WINDOW; 1000]), [None; 1000]);
        for n in 0..1000 {
            busy.on_read(Time(n));
        }
        let mut busy = BusyPoll::default();
        assert!((0..1000).all(|n| !busy.on_written(WINDOW, Time(n))), "only written to");
        let (mut busy, _) = has_received();
        assert!(
            !(0..1000).any(|n| {
                busy.on_read(Time(n));
                busy.on_written(0, Time(n))
            }),
            "switched off"
        );
    }

    #[test]
    fn a_dialogue_that_stops_costs_one_window_and_wrong_guesses_become_rare() {
        let (mut busy, mut now) = has_received();
        dialogue(&mut busy, &mut now, [30; 10]);
        let mut polled = 0;
        // The peer is quick several times, then slow, again and again.
        for _ in 0..100 {
            let outcomes = dialogue(&mut busy, &mut now, [30, 30, 30, 10_000]);
            polled += outcomes.iter().filter(|outcome| **outcome == Some(Outcome::Miss)).count();
        }
        assert!((1..=3).contains(&polled), "{polled} windows in vain");
        // A peer that stays quick is polled again.
        let quick = usize::try_from(BUSY_POLL_QUICK_MAX).unwrap();
        let outcomes = dialogue(&mut busy, &mut now, std::iter::repeat_n(30, quick + 10));
        assert_eq!(*outcomes.last().unwrap(), Some(Outcome::Hit));
    }

    #[test]
    fn no_polling_after_writes_that_answer_nothing() {
        let (mut busy, mut now) = has_received();
        dialogue(&mut busy, &mut now, [30; 10]);
        assert!(busy.on_written(WINDOW, now));
        assert_eq!((busy.check_expiry(now), busy.is_polling()), (None, false));
        assert_eq!(busy.on_read(now), None);
    }
}
