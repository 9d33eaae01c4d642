//! Describes streams, buckets and consumers by the keys of the tenant's file. `show` writes these, and `apply` compares them.

use std::time::Duration;

use glocal_client::{BucketConfig, BucketKind, ConsumerConfig, Retention, StreamConfig};
use glocal_core::jetstream::SYNC_KEY;
use glocal_core::limits::DUPLICATE_WINDOW_NS_DEFAULT;
use glocal_core::sender::SENDER_KEY;
use glocal_fabric::words::quoted;
use glocal_settings::units::exact_size;

use crate::stream::copies::show_origin;
use crate::stream::{at_sites, schedules_of};

/// All keys of one table, each with its value in TOML, or `None` for the default.
pub(super) type Keys = Vec<(&'static str, Option<String>)>;

pub(super) fn of_stream(config: &StreamConfig) -> Keys {
    // Each stream gets the subject of its schedules by itself.
    let schedules = format!("{}.>", schedules_of(&config.name));
    let usual_window = config
        .max_age
        .filter(|age| !age.is_zero())
        .unwrap_or(Duration::MAX)
        .min(Duration::from_nanos(DUPLICATE_WINDOW_NS_DEFAULT));
    vec![
        ("subjects", list(config.subjects.iter().filter(|subject| **subject != schedules).cloned())),
        ("sources", list(at_sites::own_sources(config).map(show_origin))),
        ("mirror", config.mirror.as_ref().map(|origin| quoted(&show_origin(origin)))),
        ("queue", flag(config.retention == Retention::WorkQueue)),
        ("at_sites", flag(at_sites::is_marked(config))),
        ("sender", flag(config.metadata.get(SENDER_KEY).is_some_and(|value| value == "true"))),
        ("max_age", period(config.max_age)),
        ("max_bytes", bytes(config.max_bytes)),
        ("max_messages", config.max_msgs.filter(|max| *max > 0).map(|max| max.to_string())),
        ("duplicate_window", period(config.duplicate_window.filter(|window| *window != usual_window))),
    ]
}

pub(super) fn of_bucket(kind: BucketKind, config: &BucketConfig, is_at_sites: bool) -> Keys {
    vec![
        ("kind", (kind == BucketKind::Objects).then(|| quoted("object"))),
        ("description", config.description.as_deref().filter(|text| !text.is_empty()).map(quoted)),
        ("at_sites", flag(is_at_sites)),
        ("history", config.history.filter(|history| *history > 1).map(|history| history.to_string())),
        ("ttl", period(config.ttl)),
        ("marker_ttl", period(config.marker_ttl)),
        ("max_bytes", bytes(config.max_bytes)),
        ("max_value_bytes", bytes(config.max_value_bytes)),
    ]
}

pub(super) fn of_consumer(config: &ConsumerConfig) -> Keys {
    let leases = Vec::from_iter(config.backoff.iter().filter_map(|lease| period(Some(*lease))));
    let lease = if leases.len() > 1 { Some(format!("[{}]", leases.join(", "))) } else { period(config.ack_wait) };
    vec![
        ("subjects", list(config.filters().map(str::to_owned))),
        ("lease", lease),
        ("deliveries", config.max_deliver.map(|max| max.to_string())),
        ("ordered", flag(config.max_ack_pending_per_subject == Some(1))),
        ("sync", config.metadata.get(SYNC_KEY).filter(|sync| *sync != "all").map(|sync| quoted(sync))),
    ]
}

/// Returns the lines of a table's keys that have a value.
pub(super) fn lines(keys: &Keys) -> impl Iterator<Item = String> {
    keys.iter().filter_map(|(key, value)| Some(format!("{key} = {}", value.as_ref()?)))
}

/// Returns one line for a new thing, or one for each key that differs.
pub(super) fn differences(title: &str, old: Option<&Keys>, new: &Keys) -> Vec<String> {
    let Some(old) = old else {
        let settings = lines(new).collect::<Vec<_>>().join(", ");
        return vec![if settings.is_empty() { format!("+ {title}") } else { format!("+ {title}: {settings}") }];
    };
    let changed = old.iter().zip(new).filter(|(old, new)| old != new);
    let lines = changed.map(|((key, from), (_, to))| {
        let [from, to] = [from, to].map(|value| value.as_deref().unwrap_or("not set"));
        format!("~ {title}: {key}: {from} -> {to}")
    });
    lines.collect()
}

fn flag(is_set: bool) -> Option<String> {
    is_set.then(|| "true".to_owned())
}

/// The order of a list has no meaning, so it is sorted.
fn list(items: impl Iterator<Item = String>) -> Option<String> {
    let mut items: Vec<_> = items.map(|item| quoted(&item)).collect();
    items.sort_unstable();
    (!items.is_empty()).then(|| format!("[{}]", items.join(", ")))
}

fn period(period: Option<Duration>) -> Option<String> {
    const UNITS: [(&str, u128); 5] = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1)];
    let millis = period.map(|period| period.as_millis()).filter(|millis| *millis > 0)?;
    let (unit, factor) = UNITS.into_iter().find(|(_, factor)| millis % factor == 0)?;
    Some(format!("\"{}{unit}\"", millis / factor))
}

fn bytes(bytes: Option<u64>) -> Option<String> {
    bytes.filter(|bytes| *bytes > 0).map(|bytes| quoted(&exact_size(bytes)))
}
