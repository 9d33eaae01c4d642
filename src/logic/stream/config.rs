//! Parses and validates the JetStream configurations of streams and consumers, in the JSON form that clients write and
//! read.
//!
//! A configuration is checked once, and its defaults are filled in. The result is returned to clients, who may send it
//! back.

mod consumer;
mod ignored;
mod mapping;
mod origin;
mod stream;
mod transform;

pub use consumer::{AckPolicy, ConsumerConfig, DeliverPolicy, PriorityPolicy};
pub(crate) use consumer::{SyncPolicy, is_group_name};
pub use ignored::find_mistake;
pub(crate) use ignored::{list_ignored, unknown_metadata, unknown_settings};
pub(crate) use mapping::Mappings;
pub(crate) use origin::{External, Origin};
pub(crate) use stream::limit;
pub use stream::{Discard, Retention, StreamConfig};
pub(crate) use transform::Transform;

use glocal_core::jetstream::ApiError;
use glocal_core::limits::STREAM_REQUEST_BYTES_MAX;
use glocal_core::name::{RawFilter, RawName};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::limits::{CONFIG_FILTERS_MAX, STREAM_FILTER_TOKENS_MAX};

/// Value of a limit in a configuration that means "none".
const UNLIMITED: i64 = -1;

/// Reads a JSON object. Unknown keys and nulls are ignored, and an empty body is an empty object.
///
/// # Errors
/// The place and kind of the first mistake.
pub(crate) fn read_json<T: DeserializeOwned>(body: &[u8]) -> Result<T, ApiError> {
    if body.len() > STREAM_REQUEST_BYTES_MAX {
        return Err(ApiError::request_too_large());
    }
    let value = match body.trim_ascii() {
        b"" | b"null" | b"[]" => Value::Object(serde_json::Map::new()),
        body => serde_json::from_slice(body).map_err(|error| ApiError::invalid_json(&error))?,
    };
    // Some clients send null for a setting that they leave at its default.
    T::deserialize(without_nulls(value)).map_err(|error| ApiError::invalid_json(&error))
}

/// Same as [`read_json`], but faster for a frequent request without nested objects. A body without nulls is parsed
/// directly, without an intermediate tree of values.
pub(crate) fn read_flat_json<T: DeserializeOwned>(body: &[u8]) -> Result<T, ApiError> {
    if body.len() <= STREAM_REQUEST_BYTES_MAX
        && let Ok(request) = serde_json::from_slice::<T>(body)
    {
        return Ok(request);
    }
    read_json(body)
}

fn without_nulls(value: Value) -> Value {
    match value {
        Value::Object(map) => {
            let kept = map.into_iter().filter(|(_, value)| !value.is_null());
            Value::Object(kept.map(|(key, value)| (key, without_nulls(value))).collect())
        }
        other => other,
    }
}

/// Returns true for the default value of a type. Such values are omitted from responses.
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Parses the subject of a stored message. Returns `None` if it has a wildcard, because permissions could not be
/// checked for it.
pub(crate) fn parse_literal_subject(text: &str) -> Option<RawName<'_>> {
    RawName::parse_text(text).ok().filter(|name| name.tokens().all(|token| token != "*" && token != ">"))
}

/// Parses subjects of a configuration, none of which may overlap another one.
fn parse_filters(texts: &[String], overlap: impl Fn() -> ApiError) -> Result<Vec<RawFilter>, ApiError> {
    // Each filter is compared with all others, so their number and length are limited first.
    let is_too_deep = |text: &String| text.split('.').count() > STREAM_FILTER_TOKENS_MAX;
    if texts.len() > CONFIG_FILTERS_MAX || texts.iter().any(is_too_deep) {
        return Err(ApiError::stream_config(format!(
            "a configuration has at most {CONFIG_FILTERS_MAX} subjects, with at most {STREAM_FILTER_TOKENS_MAX} tokens each"
        )));
    }
    let mut filters: Vec<RawFilter> = Vec::new();
    for text in texts {
        let reason = |error| ApiError::stream_config(format!("the subject '{}' {error}", text.escape_debug()));
        let filter = RawFilter::parse(text.as_bytes()).map_err(reason)?;
        if filters.iter().any(|other| other.overlaps(&filter)) {
            return Err(overlap());
        }
        filters.push(filter);
    }
    Ok(filters)
}
