//! Parses and rewrites JetStream pull requests and their status replies, at the broker of the pulling session.

use glocal_core::home::{ACK_PREFIX, PULL_PREFIX, WINDOW_HEADER};
use glocal_core::jetstream::StatusLine;
use glocal_core::limits::HEADERS_BYTES_MAX;
use glocal_core::queue::pulls::{Amount, SinglePull};
use glocal_core::time::Time;
use glocal_wire::nats::header_value;
use serde_json::Value;

/// Largest body of a pull that the session's broker reads, in bytes. Clients send a tenth of it.
const PULL_BODY_BYTES_MAX: usize = 1024;

const FIRST_LINE: &str = "NATS/1.0";

const NANOS_PER_MILLI: u64 = 1_000_000;

/// Request for the messages of a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pull<'m> {
    /// `<stream>.<consumer>`.
    pub(crate) consumer: &'m str,
    pub(crate) wanted: Amount,
    /// Time after which the home ends the pull, in milliseconds.
    pub(crate) expires_ms: Option<u64>,
    /// Time between heartbeats in nanoseconds, or 0.
    pub(crate) heartbeat_ns: u64,
}

impl<'m> Pull<'m> {
    /// Reads a message with a raw name. Returns `None` if it is no pull.
    ///
    /// A malformed body counts as a pull for one message. The home may understand it, so it needs a window, too.
    pub(crate) fn parse(name: &'m [u8], payload: &[u8]) -> Option<Self> {
        let (consumer, body) = match name.strip_prefix(PULL_PREFIX.as_bytes()) {
            Some(consumer) => (consumer, payload),
            None => {
                // An acknowledgement with `+NXT` is a pull, too. Its first two tokens name the stream and the consumer.
                let body = payload.trim_ascii_start().strip_prefix(b"+NXT")?;
                let tokens = name.strip_prefix(ACK_PREFIX.as_bytes())?;
                let (end, _) = tokens.iter().enumerate().filter(|(_, byte)| **byte == b'.').nth(1)?;
                (tokens.get(..end)?, body)
            }
        };
        let text = body.trim_ascii();
        let parsed = if text.len() <= PULL_BODY_BYTES_MAX { read_body(text) } else { None };
        let body = parsed.unwrap_or_default();
        let positive = |value: &Value| value.as_u64().filter(|number| *number > 0);
        let number = |key: &str| body.get(key).and_then(positive);
        let messages = positive(&body).or(number("batch")).unwrap_or(1);
        let is_immediate = body.get("no_wait").and_then(Value::as_bool) == Some(true);
        Some(Self {
            consumer: std::str::from_utf8(consumer).ok()?,
            wanted: Amount { messages, bytes: number("max_bytes") },
            expires_ms: number("expires").map(|nanos| nanos / NANOS_PER_MILLI).or(is_immediate.then_some(0)),
            heartbeat_ns: number("idle_heartbeat").unwrap_or(0),
        })
    }
}

/// Reads the body of a pull. A number need not be JSON: the home also takes `+7` and `007`.
fn read_body(text: &[u8]) -> Option<Value> {
    let number = std::str::from_utf8(text).ok().and_then(|text| text.parse::<i64>().ok());
    number.map(Value::from).or_else(|| serde_json::from_slice(text).ok())
}

/// Returns the body that repeats a pull for one message, or `None` if the client has stopped waiting.
pub(crate) fn retry_body(single: SinglePull, now: Time) -> Option<String> {
    let Some(expires_at) = single.expires_at else { return Some("1".to_owned()) };
    let expires_ns = expires_at.micros_since(now).saturating_mul(1000);
    // The home refuses a heartbeat that does not fit twice into the pull.
    let heartbeat_ns = single.heartbeat_ns.min(expires_ns / 2);
    (expires_ns > 0).then(|| format!(r#"{{"batch":1,"expires":{expires_ns},"idle_heartbeat":{heartbeat_ns}}}"#))
}

/// Returns a header block with the window in front of the client's own headers, or `None` if it gets too large.
pub(crate) fn with_window(headers: &[u8], window_bytes: u64) -> Option<Vec<u8>> {
    with_header(headers, WINDOW_HEADER, window_bytes)
}

/// Returns a header block with one header in front of the client's own ones, or `None` if it gets too large.
pub(crate) fn with_header(headers: &[u8], name: &str, value: impl std::fmt::Display) -> Option<Vec<u8>> {
    let mut block = format!("{FIRST_LINE}\r\n{name}: {value}\r\n").into_bytes();
    let own = headers.splitn(2, |byte| *byte == b'\n').nth(1);
    block.extend_from_slice(own.filter(|lines| !lines.is_empty()).unwrap_or(b"\r\n"));
    (block.len() <= HEADERS_BYTES_MAX).then_some(block)
}

/// Meaning of a status message for the pulls of its inbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Status {
    /// One pull has ended. Some statuses name its unfilled part.
    Ended(Option<Amount>),
    /// The home has lost count of the pulls.
    Moved,
}

impl Status {
    /// Reads the headers of a response. Returns `None` for heartbeats, and if they have no status.
    pub(super) fn parse(headers: &[u8]) -> Option<Self> {
        if headers.strip_prefix(b"NATS/1.0 ")?.starts_with(b"100") {
            return None;
        }
        if StatusLine::of_headers(headers) == Some(StatusLine::LeadershipChange) {
            return Some(Self::Moved);
        }
        let number = |name: &[u8]| std::str::from_utf8(header_value(headers, name)?).ok()?.parse().ok();
        let bytes = number(b"Nats-Pending-Bytes");
        Some(Self::Ended(number(b"Nats-Pending-Messages").map(|messages| Amount { messages, bytes })))
    }
}

/// Returns the status that ends lost pulls. It is 408, because nats.js waits for two missed heartbeats after a 409.
pub(crate) fn timeout(unfilled: Amount) -> String {
    let Amount { messages, bytes } = unfilled;
    let bytes = bytes.unwrap_or(0);
    let pending = format!("Nats-Pending-Messages: {messages}\r\nNats-Pending-Bytes: {bytes}");
    let status = StatusLine::RequestTimeout.line();
    format!("{FIRST_LINE} {status}\r\n{pending}\r\nGlocal-Unanswered: true\r\n\r\n")
}

/// Returns the status with which nats-server ends pulls at its shutdown.
pub(crate) fn shutdown(Amount { messages, bytes }: Amount) -> String {
    let bytes = bytes.unwrap_or(0);
    format!(
        "{FIRST_LINE} 409 Server Shutdown\r\nNats-Pending-Messages: {messages}\r\nNats-Pending-Bytes: {bytes}\r\n\r\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_of_a_pull_is_read() {
        const NEXT: &str = "$JS.API.CONSUMER.MSG.NEXT.S.C";
        const ACK: &str = "$JS.ACK.S.C.1.2.3.4.5";
        for (name, body, messages, bytes, expires_ms) in [
            (NEXT, "", 1, None, None),
            (NEXT, " 7 ", 7, None, None),
            (NEXT, r#"{"batch":5,"max_bytes":9,"expires":2000000000}"#, 5, Some(9), Some(2000)),
            (NEXT, r#"{"batch":0,"max_bytes":0,"no_wait":true}"#, 1, None, Some(0)),
            (NEXT, "+007", 7, None, None),
            (NEXT, "{", 1, None, None),
            (ACK, "+NXT", 1, None, None),
            (ACK, " +NXT 7", 7, None, None),
            (ACK, r#"+NXT {"batch":3}"#, 3, None, None),
        ] {
            let expected = Pull { consumer: "S.C", wanted: Amount { messages, bytes }, expires_ms, heartbeat_ns: 0 };
            assert_eq!(Pull::parse(name.as_bytes(), body.as_bytes()), Some(expected), "{body}");
        }
        for (name, body) in [(ACK, "+ACK"), ("$JS.API.INFO", ""), ("jobs", "+NXT")] {
            assert_eq!(Pull::parse(name.as_bytes(), body.as_bytes()), None, "{name} {body}");
        }
    }

    #[test]
    fn the_window_of_the_broker_precedes_one_of_the_client() {
        let block = with_window(b"NATS/1.0\r\nGlocal-Window: 999\r\n\r\n", 5).unwrap();
        assert_eq!(block, b"NATS/1.0\r\nGlocal-Window: 5\r\nGlocal-Window: 999\r\n\r\n");
        assert_eq!(with_window(b"", 5).unwrap(), b"NATS/1.0\r\nGlocal-Window: 5\r\n\r\n");
    }

    #[test]
    fn heartbeats_end_no_pull() {
        let unfilled = Amount { messages: 3, bytes: Some(4) };
        assert_eq!(Status::parse(timeout(unfilled).as_bytes()), Some(Status::Ended(Some(unfilled))));
        assert_eq!(Status::parse(b"NATS/1.0 404 No Messages\r\n\r\n"), Some(Status::Ended(None)));
        assert_eq!(Status::parse(b"NATS/1.0 100 Idle Heartbeat\r\n\r\n"), None);
        assert_eq!(Status::parse(b""), None);
    }
}
