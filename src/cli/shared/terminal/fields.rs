//! Helpers that turn the fields of a JSON value into table cells, and tidy it for `--json`. Reports of the operators'
//! socket are structs, see [`crate::shared::machine::socket`].

use serde_json::Value;

use super::output::escape;

/// Returns the text of a field. It is empty for `null` and for a missing field.
pub(crate) fn text(value: &Value, key: &str) -> String {
    match value.get(key) {
        Some(Value::String(text)) => escape(text.as_bytes()),
        Some(Value::Null) | None => String::new(),
        Some(other) => other.to_string(),
    }
}

/// Returns the cells of a row.
pub(crate) fn cells(value: &Value, keys: &[&str]) -> Vec<String> {
    keys.iter().map(|key| text(value, key)).collect()
}

/// Removes the members of an object that have no value.
pub(crate) fn without_nulls(mut object: Value) -> Value {
    if let Some(members) = object.as_object_mut() {
        members.retain(|_, value| !value.is_null());
    }
    object
}
