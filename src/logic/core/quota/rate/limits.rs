//! The values of the rate limits for publishes of a tenant and its sessions on one broker. They come from the fabric's
//! signed rules and the broker's configuration.

use std::fmt;

use crate::limits::{RATE_BURST_MS_DEFAULT, RATE_BURST_MS_MAX, RATE_BYTES_MAX, RATE_MESSAGES_MAX};

/// Limits of one tenant on one broker, each `None` for no limit. Each broker enforces them by itself: a tenant with
/// sessions on three brokers has them three times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RateLimits {
    /// Messages per second of all the tenant's sessions together.
    pub messages_per_s: Option<u64>,
    /// Bytes per second of all the tenant's sessions together: subjects, reply subjects, headers and payloads.
    pub bytes_per_s: Option<u64>,
    /// Time for which unused rates add up to a burst, in milliseconds.
    pub burst_ms: u32,
    /// Share of the tenant's rates that `live` may take, in percent.
    pub live_percent: u8,
    /// Share of the tenant's rates that `ctrl` may take, in percent.
    pub ctrl_percent: u8,
    /// Messages per second of each session.
    pub session_messages_per_s: Option<u64>,
    /// Bytes per second of each session.
    pub session_bytes_per_s: Option<u64>,
}

impl RateLimits {
    /// No limits.
    pub const NONE: Self = Self {
        messages_per_s: None,
        bytes_per_s: None,
        burst_ms: RATE_BURST_MS_DEFAULT,
        live_percent: 100,
        ctrl_percent: 100,
        session_messages_per_s: None,
        session_bytes_per_s: None,
    };

    /// Returns these limits, lowered to the broker's maximums for any tenant and session.
    #[must_use]
    pub fn within(self, bounds: &RateCeilings) -> Self {
        Self {
            messages_per_s: lower_limit(self.messages_per_s, bounds.tenant_messages_per_s),
            bytes_per_s: lower_limit(self.bytes_per_s, bounds.tenant_bytes_per_s),
            session_messages_per_s: lower_limit(self.session_messages_per_s, bounds.session_messages_per_s),
            session_bytes_per_s: lower_limit(self.session_bytes_per_s, bounds.session_bytes_per_s),
            ..self
        }
    }

    /// Returns true if there is any limit.
    pub(crate) fn is_limited(&self) -> bool {
        let of_sessions = [self.session_messages_per_s, self.session_bytes_per_s];
        [self.messages_per_s, self.bytes_per_s].iter().chain(&of_sessions).any(Option::is_some)
    }

    /// Returns true if every value is within its range. A rate of zero is invalid: a tenant that may not publish has no
    /// session.
    pub(crate) fn is_valid(&self) -> bool {
        let is_valid_rate = |rate: Option<u64>, max: u64| rate.is_none_or(|rate| (1..=max).contains(&rate));
        is_valid_rate(self.messages_per_s, RATE_MESSAGES_MAX)
            && is_valid_rate(self.session_messages_per_s, RATE_MESSAGES_MAX)
            && is_valid_rate(self.bytes_per_s, RATE_BYTES_MAX)
            && is_valid_rate(self.session_bytes_per_s, RATE_BYTES_MAX)
            && (1..=RATE_BURST_MS_MAX).contains(&self.burst_ms)
            && (1..=100).contains(&self.live_percent)
            && (1..=100).contains(&self.ctrl_percent)
    }
}

impl fmt::Display for RateLimits {
    /// Writes the limits in words, or `none`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::new();
        let rates = [
            (self.messages_per_s, "messages/s"),
            (self.bytes_per_s, "bytes/s"),
            (self.session_messages_per_s, "messages/s of a session"),
            (self.session_bytes_per_s, "bytes/s of a session"),
        ];
        for (rate, unit) in rates {
            if let Some(rate) = rate {
                parts.push(format!("{rate} {unit}"));
            }
        }
        for (percent, class) in [(self.live_percent, "live"), (self.ctrl_percent, "ctrl")] {
            if percent != 100 {
                parts.push(format!("{percent} % of them for {class}"));
            }
        }
        if self.is_limited() || self.burst_ms != RATE_BURST_MS_DEFAULT {
            parts.push(format!("bursts of {} ms", self.burst_ms));
        }
        if parts.is_empty() {
            return f.write_str("none");
        }
        f.write_str(&parts.join(", "))
    }
}

impl Default for RateLimits {
    fn default() -> Self {
        Self::NONE
    }
}

/// One broker's maximums for the rate limits of any tenant and session. `None` means no maximum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RateCeilings {
    /// Messages per second of one tenant.
    pub tenant_messages_per_s: Option<u64>,
    /// Bytes per second of one tenant.
    pub tenant_bytes_per_s: Option<u64>,
    /// Messages per second of one session.
    pub session_messages_per_s: Option<u64>,
    /// Bytes per second of one session.
    pub session_bytes_per_s: Option<u64>,
}

/// Returns the lower limit.
pub(super) fn lower_limit(one: Option<u64>, other: Option<u64>) -> Option<u64> {
    one.into_iter().chain(other).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_only_narrows() {
        let limits = RateLimits { messages_per_s: Some(10), session_bytes_per_s: Some(5), ..RateLimits::NONE };
        assert_eq!(limits.within(&RateCeilings::default()), limits);
        let bounds = RateCeilings {
            tenant_messages_per_s: Some(20),
            tenant_bytes_per_s: Some(7),
            session_messages_per_s: None,
            session_bytes_per_s: Some(4),
        };
        let both = limits.within(&bounds);
        assert_eq!((both.messages_per_s, both.bytes_per_s), (Some(10), Some(7)));
        assert_eq!((both.session_messages_per_s, both.session_bytes_per_s), (None, Some(4)));
        assert!(!RateLimits::NONE.is_limited() && RateLimits::NONE.within(&bounds).is_limited());
    }

    #[test]
    fn limits_are_printed_as_text() {
        assert_eq!(RateLimits::NONE.to_string(), "none");
        let limits = RateLimits { live_percent: 30, session_bytes_per_s: Some(5), ..RateLimits::NONE };
        assert_eq!(limits.to_string(), "5 bytes/s of a session, 30 % of them for live, bursts of 1000 ms");
    }

    #[test]
    fn values_out_of_range_are_reported() {
        assert!(RateLimits::NONE.is_valid());
        let of = |change: fn(&mut RateLimits)| {
            let mut limits = RateLimits::NONE;
            change(&mut limits);
            limits.is_valid()
        };
        assert!(of(|l| l.messages_per_s = Some(RATE_MESSAGES_MAX)) && of(|l| l.bytes_per_s = Some(1)));
        assert!(!of(|l| l.messages_per_s = Some(0)) && !of(|l| l.messages_per_s = Some(RATE_MESSAGES_MAX + 1)));
        assert!(!of(|l| l.bytes_per_s = Some(0)) && !of(|l| l.session_bytes_per_s = Some(RATE_BYTES_MAX + 1)));
        assert!(!of(|l| l.session_messages_per_s = Some(0)) && !of(|l| l.burst_ms = 0));
        assert!(!of(|l| l.burst_ms = RATE_BURST_MS_MAX + 1) && !of(|l| l.live_percent = 101));
        assert!(!of(|l| l.live_percent = 0) && !of(|l| l.ctrl_percent = 0));
    }
}
