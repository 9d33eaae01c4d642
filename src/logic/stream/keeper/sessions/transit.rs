//! Estimates the time that a message from another broker was delayed in transit.
//!
//! A message states its age when it is sent, but it can then wait in a link for the whole of a short outage. It
//! therefore also carries the monotonic time of its sender. The two clocks are unrelated, so the difference between
//! that time and the arrival time means nothing by itself. But the difference is smallest for a message that was not
//! delayed, and any excess over this minimum is a delay. The base latency of the link remains unknown.
//!
//! The minimum may itself stem from a delayed message. No message is older than the request that it responds to, which
//! limits this error. If the error could be large, the receiver makes a new request, and the sender states its ages again.

use glocal_core::time::Time;

/// Longest delay on a link that counts as jitter or clock drift, in milliseconds.
const MQTT_TRANSIT_JITTER_MS_MAX: i128 = 250;
/// Time after which a persistent delay becomes the new baseline, in milliseconds. The sender's clock may have paused.
const MQTT_TRANSIT_LATE_MS_MAX: u64 = 10_000;
/// Largest error of the baseline that counts as the link's latency, in milliseconds.
const MQTT_TRANSIT_ERROR_MS_MAX: u64 = 750;

/// Estimate for the responses to one request.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Transit {
    requested_at: Time,
    /// `None` until the first response.
    offset: Option<Offset>,
    /// Time since which all messages are late.
    late_since: Option<Time>,
    /// Error of the preceding estimate, if this one replaces it, in milliseconds.
    previous_error_ms: u64,
    /// Error that both preceding estimates had, in milliseconds. Its cause is then a slow link, and not an outage.
    tolerated_error_ms: u64,
}

/// Bounds of the difference between the two clocks, in milliseconds.
#[derive(Clone, Copy, Debug)]
struct Offset {
    /// The difference if the first response was sent at the time of the request.
    floor_ms: i128,
    /// Smallest recent difference between the times of arrival and of sending.
    baseline_ms: i128,
}

impl Transit {
    pub(super) fn new(requested_at: Time) -> Self {
        Self { requested_at, ..Self::default() }
    }

    /// Returns the estimate for a new request that is made because this one [is doubtful](Self::is_doubtful).
    pub(super) fn repeated(&self, requested_at: Time) -> Self {
        let error_ms = self.error_ms();
        Self {
            previous_error_ms: error_ms,
            tolerated_error_ms: error_ms.min(self.previous_error_ms),
            ..Self::new(requested_at)
        }
    }

    /// Records a message that arrives now.
    pub(super) fn record(&mut self, sent_ms: u64, now: Time) {
        let difference_ms = minus_ms(now, sent_ms);
        let first = Offset { floor_ms: minus_ms(self.requested_at, sent_ms), baseline_ms: difference_ms };
        let offset = self.offset.get_or_insert(first);
        if difference_ms - offset.baseline_ms <= MQTT_TRANSIT_JITTER_MS_MAX {
            // The baseline falls at once, and rises by at most 1 ms per message, so it follows the drift of the clocks.
            offset.baseline_ms = difference_ms.min(offset.baseline_ms + 1);
            self.late_since = None;
        } else if now > self.late_since.get_or_insert(now).plus_millis(MQTT_TRANSIT_LATE_MS_MAX) {
            offset.baseline_ms = difference_ms;
            self.late_since = None;
        }
    }

    /// Returns the time since a recorded message was sent, in milliseconds.
    pub(super) fn age_ms(&self, sent_ms: u64, now: Time) -> u64 {
        let Some(offset) = self.offset else { return 0 };
        u64::try_from(minus_ms(now, sent_ms) - offset.baseline_ms).unwrap_or(0)
    }

    /// Returns true if a message may be much older than [`Self::age_ms`] states.
    pub(super) fn is_doubtful(&self) -> bool {
        self.error_ms() > self.tolerated_error_ms.saturating_add(MQTT_TRANSIT_ERROR_MS_MAX)
    }

    fn error_ms(&self) -> u64 {
        let Some(offset) = self.offset else { return 0 };
        u64::try_from(offset.baseline_ms - offset.floor_ms).unwrap_or(0)
    }
}

fn minus_ms(own: Time, sent_ms: u64) -> i128 {
    i128::from(own.as_millis()) - i128::from(sent_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records a message of a sender whose clock is far ahead, and returns its age.
    fn receive(transit: &mut Transit, sent_ms: u64, now_ms: u64) -> u64 {
        let (sent_ms, now) = (7_000_000 + sent_ms, Time::from_millis(now_ms));
        transit.record(sent_ms, now);
        transit.age_ms(sent_ms, now)
    }

    #[test]
    fn a_wait_is_measured_and_a_pause_of_the_senders_clock_is_forgotten() {
        let mut transit = Transit::new(Time::from_millis(0));
        let arrivals = [(0, 50), (100, 130), (200, 20_230), (20_300, 20_330)];
        assert_eq!(arrivals.map(|(sent, now)| receive(&mut transit, sent, now)), [0, 0, 20_000, 0]);
        assert!(!transit.is_doubtful());
        let arrivals = [(21_000, 26_030), (32_000, 37_030), (33_000, 38_030)];
        assert_eq!(arrivals.map(|(sent, now)| receive(&mut transit, sent, now)), [5_000, 0, 0]);
        // Two outages in a row look the same.
        assert!(transit.is_doubtful());
    }

    #[test]
    fn a_late_first_response_is_doubtful_until_three_in_a_row_show_a_slow_link() {
        let mut transit = Transit::new(Time::from_millis(0));
        let doubts = [0, 3_000, 6_000].map(|requested_ms| {
            receive(&mut transit, requested_ms, requested_ms + 3_000);
            let is_doubtful = transit.is_doubtful();
            transit = transit.repeated(Time::from_millis(requested_ms + 3_000));
            is_doubtful
        });
        assert_eq!(doubts, [true, true, false]);
    }
}
