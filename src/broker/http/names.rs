//! Validates the stream names, consumer names and subjects in HTTP requests. Each becomes a part of a subject, so it
//! must not be able to change the rest of that subject.

use glocal_core::home::{ACK_PREFIX, STREAMS_PREFIX};
use glocal_core::limits::STREAM_NAME_BYTES_MAX;
use glocal_core::name::{Destination, NameError, RawFilter, RawName};
use glocal_core::site::Addressed;

use crate::failure::Failure;

/// Number of tokens in the reply subject of a delivery from the home. A site adds two tokens: its name and an account.
const ACK_TOKENS: usize = 9;

/// Checks the name of a stream or consumer, which is one token of a request's subject.
pub(crate) fn token<'t>(what: &str, text: &'t str) -> Result<&'t str, Failure> {
    let is_odd = |letter: char| letter.is_whitespace() || letter.is_control() || ".*>/\\".contains(letter);
    if text.is_empty() || text.len() > STREAM_NAME_BYTES_MAX || text.contains(is_odd) {
        let rule = "bytes, without white space, '.', '*', '>' and slashes";
        return Err(Failure::invalid(format!("the name of a {what} has 1 to {STREAM_NAME_BYTES_MAX} {rule}")));
    }
    Ok(text)
}

/// Checks the subject of a message. It may be qualified: the session decides about other tenants.
pub(crate) fn subject(text: &str) -> Result<&str, Failure> {
    let raw = match RawName::parse(text.as_bytes()) {
        Err(NameError::Nested) => Destination::parse(text.as_bytes()).map(|destination| destination.raw()),
        parsed => parsed,
    };
    let raw = raw.map_err(|error| Failure::invalid(format!("the subject is malformed: {error}")))?;
    if has_wildcard(raw) {
        return Err(Failure::invalid("the subject of a message has no wildcards"));
    }
    // Otherwise an application that takes subjects from its users could be tricked into deleting a stream.
    if raw.as_str().starts_with(STREAMS_PREFIX) {
        return Err(Failure::invalid("subjects below '$JS.' are reserved; use /v1/streams and /v1/acks"));
    }
    Ok(text)
}

/// Checks a filter for the subjects of a stream.
pub(crate) fn filter(text: &str) -> Result<&str, Failure> {
    RawFilter::parse(text.as_bytes()).map_err(|error| Failure::invalid(format!("the filter is malformed: {error}")))?;
    Ok(text)
}

/// Checks the subject of an acknowledgement. Rate limits never refuse acknowledgements, so no other subject may pass.
pub(crate) fn ack(text: &str) -> Result<&str, Failure> {
    let tokens = if Addressed::parse(text).is_some() { ACK_TOKENS + 2 } else { ACK_TOKENS };
    let is_plain = |raw: RawName<'_>| raw.tokens().count() == tokens && !has_wildcard(raw);
    if text.starts_with(ACK_PREFIX) && RawName::parse(text.as_bytes()).is_ok_and(is_plain) {
        return Ok(text);
    }
    Err(Failure::invalid("'ack' must be the text that a delivery has under this key"))
}

fn has_wildcard(raw: RawName<'_>) -> bool {
    raw.tokens().any(|token| token == "*" || token == ">")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn no_name_reaches_into_another_request() {
        for text in ["", "a.b", "*", ">", "a b", "a\r\nPUB", "a\u{85}", "T.other.live.x", &"x".repeat(256)] {
            assert!(token("stream", text).is_err(), "{text:?}");
        }
        for text in
            ["", "a..b", "a.*", "a.>", "a b", "a\n", "$JS.API.STREAM.DELETE.a", "T.own.ctrl.$JS.API.INFO", "T.x"]
        {
            assert!(subject(text).is_err(), "{text:?}");
        }
        for text in ["jobs.new", "a/b", "$KV.a.b", "T.other.live.x"] {
            assert_eq!(subject(text), Ok(text));
        }
        for text in
            ["jobs.new", "$JS.ACK.", "$JS.API.STREAM.DELETE.a.b.c.d.e", "$JS.ACK.s.c.1.1.1.1.>", "$JS.ACK.s.c.1"]
        {
            assert!(ack(text).is_err(), "{text:?}");
        }
        assert!(ack("$JS.ACK.s.c.1.2.3.4.0").is_ok() && ack("$JS.ACK.plant._.s.c.1.2.3.4.0").is_ok());
    }

    proptest! {
        #[test]
        fn an_accepted_name_is_exactly_one_token(text in "[a.*> \r\n\u{0}\u{a0}ü$T]{0,6}") {
            if let Ok(name) = token("stream", &text) {
                let request = format!("$JS.API.STREAM.INFO.{name}");
                let raw = RawName::parse(request.as_bytes()).unwrap();
                prop_assert!(raw.tokens().count() == 5 && !has_wildcard(raw));
            }
        }
    }
}
