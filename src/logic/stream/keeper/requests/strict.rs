//! Refuses unknown and repeated JSON keys in the JetStream requests that delete, redrive or pause.
//!
//! Other requests ignore unknown keys, so that newer clients keep working. In these requests, a key narrows the effect:
//! a purge with a misspelt `filter` would delete everything. A null means "not given", as in nats-server, because
//! clients send nulls.

use std::fmt;

use glocal_core::jetstream::ApiError;
use glocal_core::limits::STREAM_REQUEST_BYTES_MAX;
use serde::Deserializer as _;
use serde::de::{Error, IgnoredAny, MapAccess, Visitor};

/// Refuses a body with an unknown or duplicate key, if `tokens` name a request that deletes, redrives or pauses.
pub(in crate::keeper) fn check_body(tokens: &[&str], body: &[u8]) -> Result<(), ApiError> {
    let known: &[&str] = match *tokens {
        ["STREAM", "PURGE", _] => &["filter", "seq", "keep"],
        ["STREAM", "MSG", "DELETE", _] => &["seq", "no_erase"],
        ["STREAM", "QUARANTINE", _, _] => &["site", "filter", "cursor"],
        ["CONSUMER", "PAUSE", _, _] => &["pause_until"],
        ["STREAM", "DELETE" | "REDRIVE", _] | ["CONSUMER", "DELETE" | "REDRIVE", _, _] => &[],
        _ => return Ok(()),
    };
    if body.len() > STREAM_REQUEST_BYTES_MAX {
        return Err(ApiError::request_too_large());
    }
    if matches!(body.trim_ascii(), b"" | b"null") {
        return Ok(());
    }
    let mut parser = serde_json::Deserializer::from_slice(body);
    match parser.deserialize_map(Keys(known)).and_then(|()| parser.end()) {
        Ok(()) => Ok(()),
        Err(_) if known.is_empty() => Err(ApiError::body_not_empty()),
        Err(error) => Err(ApiError::invalid_json(&error)),
    }
}

/// Accepts an object that has each of these keys at most once, and no other.
struct Keys(&'static [&'static str]);

impl<'de> Visitor<'de> for Keys {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<(), M::Error> {
        let mut seen = Vec::new();
        while let Some((key, IgnoredAny)) = map.next_entry::<String, IgnoredAny>()? {
            let known = self.0.iter().copied().find(|known| *known == key);
            let known = known.ok_or_else(|| M::Error::unknown_field(&key.escape_debug().to_string(), self.0))?;
            if seen.contains(&known) {
                return Err(M::Error::duplicate_field(known));
            }
            seen.push(known);
        }
        Ok(())
    }
}
