//! Backpressure for the message class `live`: publishers wait while an outgoing queue (*lane*) of their own tenant is
//! nearly full.
//!
//! A burst must not lose messages for a subscriber that reads as fast as it can, and a subscriber that has stopped must
//! not hold up its publishers. So publishers wait from the moment at which a lane is nearly full until it is half
//! empty, but no longer than [`PUBLISHER_WAIT_MS_MAX`] after the lane was last read. After that the lane grows into its
//! capacity for bursts. Publishers do not wait for it again until it has been half empty. "Full" and "half" refer to
//! the limit without that capacity, because steady traffic would otherwise wait in a much longer queue.

use crate::limits::PUBLISHER_WAIT_MS_MAX;
use crate::time::Time;

/// State of one `live` lane, as its publishers see it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Backpressure {
    /// Time at which the lane was last empty or read.
    read_at: Time,
    /// Largest frame since the lane was last empty, in bytes. The lane needs capacity for another one like it.
    frame_bytes_max: usize,
    /// Time until which publishers wait. It is set when the lane is nearly full, and removed when it is half empty.
    until: Option<Time>,
}

impl Backpressure {
    /// Notes that a frame of `frame_bytes` was queued in a lane that held `before_bytes` and may hold `max_bytes`.
    pub(super) fn on_push(&mut self, before_bytes: usize, frame_bytes: usize, max_bytes: usize, now: Time) {
        if before_bytes == 0 {
            *self = Self { read_at: now, ..Self::default() };
        }
        self.note_frame(frame_bytes);
        let held_bytes = before_bytes + frame_bytes;
        // The threshold is only five eighths, because several publishers may each add their input before they notice
        // that the lane is nearly full.
        let is_nearly_full = held_bytes > max_bytes / 8 * 5 || held_bytes + self.frame_bytes_max > max_bytes;
        if self.until.is_none() && is_nearly_full {
            self.until = Some(self.read_at.plus_millis(PUBLISHER_WAIT_MS_MAX));
        }
    }

    /// Notes that a part of the lane was sent, and `held_bytes` are left.
    pub(super) fn on_read(&mut self, held_bytes: usize, max_bytes: usize, now: Time) {
        self.read_at = now;
        let is_half_empty = held_bytes <= max_bytes / 2 && held_bytes + self.frame_bytes_max <= max_bytes;
        if held_bytes == 0 || is_half_empty {
            self.until = None;
        }
    }

    /// Notes only the size of a frame that enters the lane.
    pub(super) fn note_frame(&mut self, frame_bytes: usize) {
        self.frame_bytes_max = self.frame_bytes_max.max(frame_bytes);
    }

    /// Returns the size of the largest frame since the lane was last empty, in bytes.
    pub(super) const fn frame_bytes_max(&self) -> usize {
        self.frame_bytes_max
    }

    /// Returns the time at which the lane was last empty or read.
    pub(super) const fn read_at(&self) -> Time {
        self.read_at
    }

    pub(super) fn is_active(&self, now: Time) -> bool {
        self.until.is_some_and(|until| now < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX: usize = 8_000;
    const START: Time = Time::from_millis(1_000);

    fn at(millis: u64) -> Time {
        START.plus_millis(millis)
    }

    /// Returns the state of a lane that was filled with frames of 100 bytes, up to `held` bytes, at one moment.
    fn filled(held: usize, now: Time) -> Backpressure {
        let mut backpressure = Backpressure::default();
        (0..held).step_by(100).for_each(|before| backpressure.on_push(before, 100, MAX, now));
        backpressure
    }

    #[test]
    fn publishers_wait_from_nearly_full_to_half_empty() {
        assert!(!filled(5_000, START).is_active(START));
        let mut backpressure = filled(5_100, START);
        assert!(backpressure.is_active(START));
        backpressure.on_read(4_100, MAX, at(50));
        assert!(backpressure.is_active(at(50)));
        backpressure.on_read(4_000, MAX, at(60));
        assert!(!backpressure.is_active(at(60)));
        backpressure.on_push(4_000, 1_100, MAX, at(70));
        assert!(backpressure.is_active(at(159)), "each time anew, while the lane is read");
    }

    #[test]
    fn publishers_wait_once_and_briefly_for_a_lane_that_is_not_read() {
        let mut backpressure = filled(5_100, START);
        let late = at(PUBLISHER_WAIT_MS_MAX);
        assert!(backpressure.is_active(Time(late.0 - 1)) && !backpressure.is_active(late));
        backpressure.on_push(7_900, 100, MAX, late);
        backpressure.on_read(4_100, MAX, late);
        backpressure.on_push(4_100, 1_000, MAX, late);
        assert!(!backpressure.is_active(late), "not before it is half empty");
        backpressure.on_read(3_900, MAX, late);
        backpressure.on_push(3_900, 1_200, MAX, late);
        assert!(backpressure.is_active(late));
    }

    #[test]
    fn a_lane_that_stopped_before_it_was_full_is_not_waited_for() {
        let mut backpressure = filled(100, START);
        backpressure.on_read(50, MAX, at(1));
        backpressure.on_push(50, 100, MAX, at(300));
        backpressure.on_push(150, 5_000, MAX, at(300));
        assert!(!backpressure.is_active(at(300)), "there was something to read for 299 ms");
    }

    #[test]
    fn large_messages_follow_one_another() {
        let mut backpressure = Backpressure::default();
        backpressure.on_push(0, 7_000, MAX, START);
        backpressure.on_read(2_000, MAX, at(1));
        assert!(backpressure.is_active(at(1)), "there is no room for another one");
        backpressure.on_read(900, MAX, at(2));
        assert!(!backpressure.is_active(at(2)));
        backpressure.on_push(0, 2 * MAX, MAX, at(3));
        backpressure.on_read(1, MAX, at(4));
        assert!(backpressure.is_active(at(4)), "an empty lane takes any one frame");
        backpressure.on_read(0, MAX, at(5));
        assert!(!backpressure.is_active(at(5)));
    }
}
