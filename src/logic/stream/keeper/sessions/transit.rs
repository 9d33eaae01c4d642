//! Estimates the time that a message from another broker was delayed in transit.
//!
//! A message states its age when it is sent, but it can then wait in a link for the whole of a short outage. It
//! therefore also carries the monotonic time of its sender. The two clocks are unrelated, so the difference between
//! that time and the arrival time means nothing by itself. But the difference is smallest for a message that was not
//! delayed, and any excess over this minimum is a delay. The base latency of the link remains unknown.

use glocal_core::time::Time;

/// Longest delay on a link that counts as jitter or clock drift, in milliseconds.
const MQTT_TRANSIT_JITTER_MS_MAX: u64 = 250;
/// Time after which a persistent delay becomes the new baseline, in milliseconds. The sender's clock may have paused.
const MQTT_TRANSIT_LATE_MS_MAX: u64 = 10_000;

/// Estimate for one sender.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Transit {
    /// Smallest recent difference between the two clocks, in milliseconds.
    baseline_ms: Option<i128>,
    /// Time since which all messages are late.
    late_since: Option<Time>,
}

impl Transit {
    /// Records a message that arrives now, and returns its delay in milliseconds.
    pub(super) fn delay_ms(&mut self, sent_ms: u64, now: Time) -> u64 {
        let difference_ms = i128::from(now.as_millis()) - i128::from(sent_ms);
        let baseline_ms = self.baseline_ms.unwrap_or(difference_ms);
        let delay_ms = u64::try_from(difference_ms - baseline_ms).unwrap_or(0);
        if delay_ms <= MQTT_TRANSIT_JITTER_MS_MAX {
            // The baseline falls at once, and rises by at most 1 ms per message, so it follows the drift of the clocks.
            *self = Self { baseline_ms: Some(difference_ms.min(baseline_ms + 1)), late_since: None };
        } else if now > self.late_since.get_or_insert(now).plus_millis(MQTT_TRANSIT_LATE_MS_MAX) {
            *self = Self { baseline_ms: Some(difference_ms), late_since: None };
            return 0;
        }
        delay_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_is_measured_and_a_pause_of_the_senders_clock_is_forgotten() {
        let mut transit = Transit::default();
        let mut delay_ms = |sent_ms: u64, now_ms| transit.delay_ms(7_000_000 + sent_ms, Time::from_millis(now_ms));
        assert_eq!(
            [delay_ms(0, 50), delay_ms(100, 130), delay_ms(200, 20_230), delay_ms(20_300, 20_330)],
            [0, 0, 20_000, 0]
        );
        assert_eq!([delay_ms(21_000, 26_030), delay_ms(32_000, 37_030), delay_ms(33_000, 38_030)], [5_000, 0, 0]);
    }
}
