//! Finds the settings of a stream or consumer that have no effect in Glocal. Such a setting is refused if ignoring it
//! would give wrong results. Otherwise it is listed in the response.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

/// Maximum number of unknown settings that one response lists, so that the response fits into a message.
const UNKNOWN_SETTINGS_MAX: usize = 32;
/// Maximum length of an unknown setting's name in a response, in characters. The client controls the name.
const UNKNOWN_SETTING_CHARS_MAX: usize = 32;

/// Key of the metadata that names the settings without effect. It is never stored.
const IGNORED_KEY: &str = "glocal.ignored";

/// Returns true for a key of the metadata that a server has added, and that a client only sends back.
pub(super) fn is_from_server(key: &str) -> bool {
    key == IGNORED_KEY || key.starts_with("_nats.")
}

/// Returns true if a value differs from the usual defaults. Clients send many settings with their default values.
fn is_used(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(is_on) => *is_on,
        Value::Number(number) => number.as_i64() != Some(0),
        Value::String(text) => !["", "default", "none"].contains(&text.as_str()),
        Value::Array(items) => !items.is_empty(),
        Value::Object(_) => true,
    }
}

/// Returns the first of `keys` that the settings use.
pub(super) fn first_used<'k>(settings: &Map<String, Value>, keys: &[&'k str]) -> Option<&'k str> {
    keys.iter().copied().find(|key| settings.get(*key).is_some_and(is_used))
}

/// Returns the `keys` whose values in a request's settings differ from those in the completed configuration.
pub(super) fn overridden_keys<'k>(
    settings: &Map<String, Value>,
    config: &impl Serialize,
    keys: &[&'k str],
) -> Vec<&'k str> {
    let config = serde_json::to_value(config).unwrap_or_default();
    let differs =
        |key: &&str| settings.get(*key).is_some_and(|asked| is_used(asked) && config.get(*key) != Some(asked));
    keys.iter().copied().filter(differs).collect()
}

/// Returns the used settings that the configuration `T` does not have.
pub(crate) fn unknown_settings<T: Serialize + DeserializeOwned>(settings: &Map<String, Value>) -> Vec<String> {
    // A setting is known if it survives deserialisation and serialisation, so no list of keys has to be maintained.
    let known = T::deserialize(settings).and_then(serde_json::to_value).unwrap_or_default();
    let mut unknown = Vec::new();
    for (key, value) in settings {
        if unknown.len() == UNKNOWN_SETTINGS_MAX {
            break;
        }
        let is_empty = value.as_object().is_some_and(Map::is_empty);
        // A known setting may be omitted from `known` if its value is "default" or "none". To tell it from an unknown
        // setting, try an arbitrary word: only an unknown setting accepts "?".
        let is_unknown_choice = matches!(value.as_str(), Some("default" | "none"))
            && T::deserialize(&Map::from_iter([(key.clone(), "?".into())])).is_ok();
        if (is_used(value) || is_unknown_choice) && !is_empty && known.get(key).is_none() {
            unknown.push(shortened(key));
        }
    }
    unknown
}

/// Returns the keys of the metadata that look like settings of Glocal, but are not among `known`.
pub(crate) fn unknown_metadata(settings: &Map<String, Value>, known: &[&str]) -> Vec<String> {
    let keys = settings.get("metadata").and_then(Value::as_object).into_iter().flat_map(Map::keys);
    let is_ours = |key: &str| key.split_once('.').is_some_and(|(owner, _)| owner.eq_ignore_ascii_case("glocal"));
    let unknown = keys.filter(|key| is_ours(key) && !is_from_server(key) && !known.contains(&key.as_str()));
    unknown.take(UNKNOWN_SETTINGS_MAX).map(|key| shortened(key)).collect()
}

/// Truncates the name of an unknown setting for use in a response.
fn shortened(key: &str) -> String {
    key.chars().take(UNKNOWN_SETTING_CHARS_MAX).collect()
}

/// Returns an error text for the first setting that the configuration `T` does not have, or whose value it cannot
/// parse.
#[must_use]
pub fn find_mistake<T: Serialize + DeserializeOwned>(settings: &Map<String, Value>) -> Option<String> {
    let Value::Object(settings) = super::without_nulls(settings.clone().into()) else { return None };
    for (key, value) in &settings {
        // Only a known setting can have a wrong value, so the key is short.
        if let Err(error) = T::deserialize(&Map::from_iter([(key.clone(), value.clone())])) {
            return Some(format!("the setting '{key}' is wrong: {error}"));
        }
    }
    let unknown = unknown_settings::<T>(&settings).into_iter().next()?;
    Some(format!("the setting '{unknown}' is unknown or not supported"))
}

/// Lists `names` under the metadata key [`IGNORED_KEY`] in the information about a stream or consumer.
pub(crate) fn list_ignored(mut info: Value, names: impl IntoIterator<Item = impl AsRef<str>>) -> Value {
    for name in names {
        let Some(config) = info.get_mut("config").and_then(Value::as_object_mut) else { break };
        let Value::Object(metadata) = config.entry("metadata").or_insert_with(|| Map::new().into()) else { break };
        let list = match metadata.get(IGNORED_KEY).and_then(Value::as_str) {
            Some(earlier) => format!("{earlier}, {}", name.as_ref()),
            None => name.as_ref().to_owned(),
        };
        metadata.insert(IGNORED_KEY.to_owned(), list.into());
    }
    info
}
