//! Checks the settings of streams and consumers in HTTP requests, which people write by hand, and refuses unknown keys.
//!
//! NATS clients may send settings that only later servers know, so the stream store tolerates an unknown setting. Over
//! HTTP, an unknown setting is most likely a typo.

use glocal_stream::config::{ConsumerConfig, StreamConfig, find_mistake};
use serde_json::{Map, Value};

use crate::failure::Failure;

type Settings = Map<String, Value>;

/// Settings that are durations in nanoseconds, or lists of durations.
const DURATION_KEYS: [&str; 8] = [
    "max_age",
    "duplicate_window",
    "subject_delete_marker_ttl",
    "ack_wait",
    "backoff",
    "inactive_threshold",
    "max_expires",
    "idle_heartbeat",
];
/// Minimum duration other than 0, in nanoseconds. A smaller number was probably meant in another unit.
const DURATION_NS_MIN: u64 = 1_000_000;

/// Validates the settings of a stream, or a patch of them.
pub(crate) fn of_stream(mut settings: Settings) -> Result<Settings, Failure> {
    normalise_durations(&mut settings)?;
    match find_mistake::<StreamConfig>(&settings) {
        Some(mistake) => Err(Failure::invalid(mistake)),
        None => Ok(settings),
    }
}

/// Validates the settings of a consumer, or a patch of them.
pub(crate) fn of_consumer(mut settings: Settings) -> Result<Settings, Failure> {
    normalise_durations(&mut settings)?;
    match find_mistake::<ConsumerConfig>(&settings) {
        Some(mistake) => Err(Failure::invalid(mistake)),
        None => Ok(settings),
    }
}

/// Validates the durations among the settings, and rewrites each as an integer.
fn normalise_durations(settings: &mut Settings) -> Result<(), Failure> {
    for key in DURATION_KEYS {
        let times = match settings.get_mut(key) {
            None | Some(Value::Null) => continue,
            Some(Value::Array(times)) => times.as_mut_slice(),
            Some(time) => std::slice::from_mut(time),
        };
        for time in times {
            let Some(ns) = whole_number(time).filter(|ns| *ns == 0 || *ns >= DURATION_NS_MIN) else {
                let advice = format!("'{key}' is a number of nanoseconds, at least {DURATION_NS_MIN}: 30 s are 30e9");
                return Err(Failure::invalid(advice));
            };
            *time = ns.into();
        }
    }
    Ok(())
}

/// Returns a JSON number as an integer. Also accepts `30e9`, which JSON libraries parse as a float.
fn whole_number(value: &Value) -> Option<u64> {
    if let Some(integer) = value.as_u64() {
        return Some(integer);
    }
    let float = value.as_f64()?;
    if float < 1.0 {
        return None;
    }
    format!("{float:.0}").parse().ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn settings(value: Value) -> Settings {
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn a_mistake_is_refused_by_the_name_of_its_setting() {
        for (given, key) in [
            (json!({ "ack_wait": 30 }), "'ack_wait' is a number of nanoseconds"),
            (json!({ "ack_wait": 0.2 }), "'ack_wait' is a number of nanoseconds"),
            (json!({ "backoff": [1e9, "5s"] }), "'backoff' is a number of nanoseconds"),
            (json!({ "max_deliver": "3" }), "'max_deliver'"),
            (json!({ "max_deliver": 3, "max_delivery": 3 }), "'max_delivery'"),
        ] {
            let failure = of_consumer(settings(given)).unwrap_err();
            assert!(failure.code == 400 && failure.description.contains(key), "{failure}");
        }
        assert!(of_stream(settings(json!({ "retension": "workqueue" }))).is_err());
    }

    #[test]
    fn patches_and_exponents_pass() {
        let patch = json!({ "max_age": 30e9, "max_msgs": null, "metadata": { "old": null } });
        let expected = json!({ "max_age": 30_000_000_000_u64, "max_msgs": null, "metadata": { "old": null } });
        assert_eq!(of_stream(settings(patch)), Ok(settings(expected)));
    }
}
