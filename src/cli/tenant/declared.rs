//! Reads the tables `[[stream]]`, `[[bucket]]` and `[[consumer]]` of a tenant's file. Their keys are the flags of the commands.

use std::collections::BTreeSet;
use std::time::Duration;

use glocal_client::{BucketConfig, BucketKind};
use glocal_core::limits::{BUCKET_HISTORY_MAX, STREAM_NAME_BYTES_MAX};
use glocal_core::name::RawFilter;
use glocal_settings::{At, Problem, RawValue, Reader as Table, Wrong};
use glocal_wire::mqtt::names::topic_warning;

use crate::stream::settings::{Given, Limits, Origins, Reader, subjects_of};
use crate::stream::{copies, duration, name};
use crate::topic;

/// Largest limit that the API can express.
const LARGEST: u64 = i64::MAX.unsigned_abs();

/// The streams, buckets and consumers of a file, in its order.
#[derive(Debug, Default)]
pub(super) struct Declared {
    pub(super) streams: Vec<Entry<Given>>,
    pub(super) buckets: Vec<Entry<Bucket>>,
    pub(super) consumers: Vec<Entry<Consumer>>,
}

#[derive(Debug)]
pub(super) struct Entry<T> {
    pub(super) name: String,
    pub(super) settings: T,
    /// Place of the table, for later errors.
    pub(super) place: Problem,
}

#[derive(Debug)]
pub(super) struct Bucket {
    pub(super) kind: BucketKind,
    pub(super) config: BucketConfig,
    pub(super) at_sites: Option<bool>,
}

#[derive(Debug)]
pub(super) struct Consumer {
    pub(super) stream: String,
    pub(super) reader: Reader,
    pub(super) is_unordered: bool,
}

impl Declared {
    pub(super) fn read(root: &Table<'_>) -> Self {
        Self {
            streams: entries(root, "stream", read_stream, |_| String::new()),
            buckets: entries(root, "bucket", read_bucket, |bucket| format!("{:?}", bucket.kind)),
            consumers: entries(root, "consumer", read_consumer, |consumer| consumer.stream.clone()),
        }
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.streams.is_empty() && self.buckets.is_empty() && self.consumers.is_empty()
    }
}

/// Reads the tables of one kind. A name must be unique within its `scope`.
fn entries<T>(
    root: &Table<'_>,
    key: &'static str,
    read: fn(&Table<'_>) -> Option<T>,
    scope: fn(&T) -> String,
) -> Vec<Entry<T>> {
    let mut names = BTreeSet::new();
    let mut entries = Vec::new();
    for table in root.tables(key) {
        let name = read_name(&table, "name");
        let settings = read(&table);
        table.finish();
        let Some((name, settings)) = name.zip(settings) else { continue };
        if !names.insert((scope(&settings), name.value.clone())) {
            name.report(format!("a second {key} with this name"));
        }
        entries.push(Entry { name: name.value, settings, place: table.at.problem("") });
    }
    entries
}

fn read_name<'a>(table: &Table<'a>, key: &'static str) -> Option<At<'a, String>> {
    table.required(key)?.parse(|text| match text.len() {
        0..=STREAM_NAME_BYTES_MAX => name(text),
        _ => Err(format!("a name has at most {STREAM_NAME_BYTES_MAX} bytes")),
    })
}

fn read_stream(table: &Table<'_>) -> Option<Given> {
    let sources = table.strings("sources");
    let origin = |text: At<'_, String>| Some(text.parse(|text| copies::origin(text))?.value);
    let origins = Origins {
        no_sources: sources.as_ref().is_some_and(Vec::is_empty),
        source: sources.into_iter().flatten().filter_map(origin).collect(),
        mirror: table.string("mirror").and_then(origin),
    };
    let limits = Limits {
        max_age: nanoseconds(table, "max_age"),
        max_messages: table.number("max_messages", 0..=LARGEST),
        max_bytes: table.size("max_bytes", 0..=LARGEST),
        duplicate_window: nanoseconds(table, "duplicate_window"),
    };
    let is_queue = table.flag("queue");
    let given = Given {
        subjects: read_filters(table, "subjects", "topics"),
        origins,
        is_queue: is_queue == Some(true),
        is_log: is_queue == Some(false),
        stores_sender: table.flag("sender"),
        at_sites: table.flag("at_sites"),
        limits,
    };
    let has_input = given.subjects.is_some() || !given.origins.source.is_empty() || given.at_sites == Some(true);
    if given.origins.mirror.is_some() && has_input {
        table.at_key("mirror").report("a mirror has no subjects, topics or sources, and is not at every site");
    }
    Some(given)
}

fn read_bucket(table: &Table<'_>) -> Option<Bucket> {
    let period = |key| nanoseconds(table, key).map(Duration::from_nanos);
    let kind = table.string("kind").and_then(|text| {
        text.parse(|text| match text.as_str() {
            "kv" => Ok(BucketKind::KeyValue),
            "object" => Ok(BucketKind::Objects),
            _ => Err("is neither \"kv\" nor \"object\""),
        })
    });
    let kind = kind.map_or(BucketKind::KeyValue, |kind| kind.value);
    let config = BucketConfig {
        description: table.string("description").map(|text| text.value),
        ttl: period("ttl"),
        max_bytes: table.size("max_bytes", 0..=LARGEST),
        history: table.number("history", 1..=BUCKET_HISTORY_MAX),
        max_value_bytes: table.size("max_value_bytes", 0..=LARGEST),
        marker_ttl: period("marker_ttl"),
    };
    for key in ["history", "max_value_bytes", "marker_ttl"].into_iter().filter(|_| kind == BucketKind::Objects) {
        table.value(key).inspect(|value| value.report("only a bucket of keys has this setting"));
    }
    if config.marker_ttl.is_some_and(|ttl| ttl.subsec_nanos() > 0) {
        table.at_key("marker_ttl").report("counts only whole seconds");
    }
    // A name that is no string is reported already.
    if let Some(name) =
        table.value("name").filter(|name| name.value.text().is_some_and(|text| self::name(text).is_ok()))
    {
        name.parse(|name| kind.check_name(name.text().unwrap_or_default()));
    }
    Some(Bucket { kind, config, at_sites: table.flag("at_sites") })
}

fn read_consumer(table: &Table<'_>) -> Option<Consumer> {
    let leases = table.value("lease").and_then(|value| match value.value {
        RawValue::List(_) => value.list("a list of durations"),
        _ => Some(vec![value]),
    });
    let lease =
        |value| period_of(value)?.parse(|ns| if *ns > 0 { Ok(*ns) } else { Err("a lease must be longer than 0") });
    let sync = table.string("sync").and_then(|text| {
        text.parse(|text| {
            Some(text.clone())
                .filter(|text| ["all", "acks", "none"].contains(&text.as_str()))
                .ok_or("is none of all, acks, none")
        })
    });
    let is_ordered = table.flag("ordered");
    let reader = Reader {
        filter: read_filters(table, "subjects", "topics").unwrap_or_default(),
        lease: leases.into_iter().flatten().filter_map(lease).map(|lease| lease.value).collect(),
        deliveries: table.number("deliveries", 1..=u32::MAX),
        ordered: is_ordered == Some(true),
        sync: sync.map(|text| text.value),
        ..Reader::default()
    };
    Some(Consumer { stream: read_name(table, "stream")?.value, reader, is_unordered: is_ordered == Some(false) })
}

/// Reads the filters of names and those of MQTT. Returns `None` if the table has neither key.
fn read_filters(table: &Table<'_>, names_key: &'static str, topics_key: &'static str) -> Option<Vec<String>> {
    let (names, topics) = (table.strings(names_key), table.strings(topics_key));
    let key = [(names_key, &names), (topics_key, &topics)].into_iter().find(|(_, list)| list.is_some())?.0;
    if names.iter().chain(&topics).all(Vec::is_empty) {
        table.at_key(key).report("the list is empty; leave the key out");
    }
    let mut filters = Vec::new();
    for text in names.into_iter().flatten() {
        if let Some(warning) = topic_warning(&text.value) {
            text.warn(format!("{warning}, or use the key '{topics_key}'"));
        }
        filters.extend(text.parse(|text| RawFilter::parse(text.as_bytes())).map(|filter| filter.value.to_string()));
    }
    for text in topics.into_iter().flatten() {
        if text.value.split(['/', '.']).any(|part| matches!(part, "*" | ">")) {
            text.warn(format!(
                "'*' and '>' are no wildcards in a topic; write '+' and '#', or use the key '{names_key}'"
            ));
        }
        filters
            .extend(text.parse(|text| topic::filter(text)).into_iter().flat_map(|topics| subjects_of(&[topics.value])));
    }
    Some(filters)
}

fn nanoseconds(table: &Table<'_>, key: &'static str) -> Option<u64> {
    Some(period_of(table.value(key)?)?.value)
}

/// Reads a duration in nanoseconds. A number alone could be of any unit, so only 0 may lack one.
fn period_of<'a>(value: At<'a, &'a RawValue>) -> Option<At<'a, u64>> {
    value.convert("a duration with a unit, such as \"30d\" or \"90s\"", |value| match value {
        RawValue::Integer(Some(0)) => Ok(0),
        RawValue::Text(text) if text == "0" || text.contains(char::is_alphabetic) => {
            duration(text).map_err(|_| Wrong::Type)
        }
        _ => Err(Wrong::Type),
    })
}
