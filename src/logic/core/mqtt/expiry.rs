//! Decides how much is left of an MQTT message's Message Expiry Interval.
//!
//! Ages are in milliseconds, because a message waits in several places, and their rounded times would add up.

use crate::limits::MQTT_EXPIRY_SLACK_MS;

/// Returns true if a message of this age has expired. An interval of 0 counts as a second, or no subscriber could get
/// the message.
#[must_use]
pub fn has_expired(interval_seconds: u64, age_ms: u64) -> bool {
    age_ms / 1000 >= interval_seconds.max(1)
}

/// Returns the interval for a copy whose age begins again at 0. The result is 0 if no whole second is left.
///
/// The result is rounded down, so that forwarding cannot extend a message's lifetime.
#[must_use]
pub fn renewed_seconds(interval_seconds: u64, age_ms: u64) -> u64 {
    interval_seconds.max(1).saturating_sub(age_ms.saturating_sub(MQTT_EXPIRY_SLACK_MS).div_ceil(1000))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_never_outlives_its_message_by_more_than_the_slack() {
        assert_eq!([0, 999, 1000].map(|age_ms| has_expired(0, age_ms)), [false, false, true]);
        assert_eq!([1999, 2000].map(|age_ms| has_expired(2, age_ms)), [false, true]);
        let ages_ms = [0, MQTT_EXPIRY_SLACK_MS, MQTT_EXPIRY_SLACK_MS + 1, 1000, 1900, u64::MAX];
        assert_eq!(ages_ms.map(|age_ms| renewed_seconds(2, age_ms)), [2, 2, 1, 1, 0, 0]);
    }
}
