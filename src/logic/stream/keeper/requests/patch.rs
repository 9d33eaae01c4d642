//! Applies updates of a stream or consumer that name only the changed settings: a JSON merge patch (RFC 7396) under the
//! header `Glocal-Merge: true`.
//!
//! The home performs the merge, so concurrent changes of different settings do not overwrite each other. Each step of
//! an update merges again, which gives the same result.

use glocal_core::home::MERGE_HEADER;
use glocal_core::jetstream::ApiError;
use serde::Serialize;
use serde_json::{Map, Value};

use crate::config::{StreamConfig, read_json};
use crate::keeper::Operation;
use crate::keeper::publishing::headers::raw_value;

type Settings = Map<String, Value>;

/// Returns the body of a request if it is a patch. A null in a patch resets the setting to its default, whereas other
/// requests ignore nulls.
pub(in crate::keeper) fn patch_in(operation: &Operation) -> Result<Option<Settings>, ApiError> {
    match raw_value(&operation.headers, MERGE_HEADER).map(<[u8]>::trim_ascii) {
        None | Some(b"false") => return Ok(None),
        Some(b"true") => {}
        Some(_) => return Err(ApiError::merge_header()),
    }
    // Parse only to refuse a body that is too large or is not an object.
    let _without_nulls: Settings = read_json(&operation.payload)?;
    Ok(Some(serde_json::from_slice(&operation.payload).unwrap_or_default()))
}

/// Returns the settings of a configuration after a patch.
pub(in crate::keeper) fn patched(config: &impl Serialize, patch: &Settings) -> Settings {
    let mut settings = match serde_json::to_value(config) {
        Ok(Value::Object(settings)) => settings,
        _ => Settings::new(),
    };
    merge(&mut settings, patch);
    settings
}

/// Returns the body of the full update that is equivalent to a patch of a stream.
pub(in crate::keeper) fn patched_stream(config: &StreamConfig, patch: &Settings) -> Vec<u8> {
    let mut settings = patched(config, patch);
    // The stored duplicate window is usually the default, which must shrink when `max_age` is lowered below it.
    let age_ns = patch.get("max_age").and_then(Value::as_u64).unwrap_or(0);
    if (1..config.duplicate_window).contains(&age_ns) && !patch.contains_key("duplicate_window") {
        settings.insert("duplicate_window".to_owned(), age_ns.into());
    }
    Value::Object(settings).to_string().into_bytes()
}

fn merge(settings: &mut Settings, patch: &Settings) {
    for (key, change) in patch {
        match change {
            Value::Null => {
                settings.remove(key);
            }
            Value::Object(changes) => {
                let mut inner = match settings.remove(key) {
                    Some(Value::Object(inner)) => inner,
                    _ => Settings::new(),
                };
                merge(&mut inner, changes);
                settings.insert(key.clone(), inner.into());
            }
            other => {
                settings.insert(key.clone(), other.clone());
            }
        }
    }
}
