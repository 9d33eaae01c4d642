//! Carries a message's remaining lifetime to the receiver of `glocal forward`: MQTT's expiry, and the time to live in a
//! stream. It does no I/O.

use glocal_client::Headers;
use glocal_core::jetstream::duration_ns;
use glocal_core::mqtt::{EXPIRY_HEADER, expiry};

const TTL_HEADER: &str = "Nats-TTL";
const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// Lifetime limits of one message, in seconds since it was stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lifetime {
    expiry: Option<u64>,
    ttl: Option<u64>,
}

impl Lifetime {
    /// Reads the limits from a message's headers. A time to live of zero means no limit.
    pub(crate) fn of(headers: &Headers) -> Self {
        let seconds = |text: &str| text.parse().ok().or_else(|| Some(duration_ns(text)? / NANOS_PER_SECOND));
        let [expiry, ttl] = [EXPIRY_HEADER, TTL_HEADER].map(|name| headers.value(name).and_then(seconds));
        Self { expiry, ttl: ttl.filter(|seconds| *seconds > 0) }
    }

    pub(crate) const fn has_ttl(self) -> bool {
        self.ttl.is_some()
    }

    pub(crate) fn has_expired(self, age_ms: u64) -> bool {
        [self.expiry, self.ttl].into_iter().flatten().any(|seconds| expiry::has_expired(seconds, age_ms))
    }

    /// Adds a header with the remaining time of each limit at the age `age_ms`.
    pub(crate) fn add_remaining(self, headers: &mut Headers, age_ms: u64, with_ttl: bool) {
        let ttl = if with_ttl { self.ttl } else { None };
        for (name, seconds) in [(EXPIRY_HEADER, self.expiry), (TTL_HEADER, ttl)] {
            let Some(seconds) = seconds else { continue };
            // This cannot fail, because a number is a valid header value.
            let _ = headers.add(name, &expiry::renewed_seconds(seconds, age_ms).max(1).to_string());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_crosses_with_the_rest_of_its_life() {
        let life = Lifetime::of(&Headers::decode(b"NATS/1.0\r\nGlocal-Mqtt-Expiry: 60\r\nNats-TTL: 2m\r\n\r\n"));
        let mut headers = Headers::new();
        life.add_remaining(&mut headers, 20_000, true);
        assert_eq!(headers.iter().collect::<Vec<_>>(), [(EXPIRY_HEADER, "40"), (TTL_HEADER, "100")]);
        assert_eq!([59_999, 60_000].map(|age_ms| life.has_expired(age_ms)), [false, true]);
        assert_eq!(Lifetime::of(&Headers::decode(b"NATS/1.0\r\nNats-TTL: never\r\n\r\n")), Lifetime::default());
    }
}
