//! Reads the tables `[[stream]]`, `[[bucket]]` and `[[consumer]]` of a tenant file. Their settings correspond to the
//! flags of the commands, see [`crate::table`].

use std::collections::BTreeSet;

use glocal_client::BucketKind;
use glocal_core::limits::STREAM_NAME_BYTES_MAX;
use glocal_settings::{At, Problem, RawValue, Reader as Table};

use crate::bucket_settings::BucketSettings;
use crate::names::name;
use crate::stream_settings::{ConsumerSettings, StreamSettings};
use crate::table::{Row, Settings};

/// The streams, buckets and consumers of a file, in its order.
#[derive(Debug, Default)]
pub struct Declared {
    /// The tables `[[stream]]`.
    pub streams: Vec<Entry<StreamSettings>>,
    /// The tables `[[bucket]]`.
    pub buckets: Vec<Entry<BucketSettings>>,
    /// The tables `[[consumer]]`.
    pub consumers: Vec<Entry<Consumer>>,
}

/// One table of the file.
#[derive(Debug)]
pub struct Entry<T> {
    /// Name of the stream, bucket or consumer.
    pub name: String,
    /// Values of the table's other settings.
    pub settings: T,
    /// Location of the table in the file, for later errors.
    pub(crate) place: Problem,
}

/// Settings of a consumer, with the name of its stream.
#[derive(Debug)]
pub struct Consumer {
    /// Name of its stream.
    pub stream: String,
    pub(crate) settings: ConsumerSettings,
}

impl Declared {
    /// Reads the tables, and reports their mistakes to the file's reader.
    pub fn read(root: &Table<'_>) -> Self {
        Self {
            streams: read_entries(root, "stream", read_stream, |_| String::new()),
            buckets: read_entries(root, "bucket", read_bucket, |bucket| format!("{:?}", bucket.kind)),
            consumers: read_entries(root, "consumer", read_consumer, |consumer| consumer.stream.clone()),
        }
    }

    /// Returns true if the file declares no stream, bucket or consumer.
    pub const fn is_empty(&self) -> bool {
        self.streams.is_empty() && self.buckets.is_empty() && self.consumers.is_empty()
    }
}

/// Returns true for the name of a bucket's stream.
pub fn is_bucket_stream(stream: &str) -> bool {
    stream.starts_with("KV_") || stream.starts_with("OBJ_")
}

/// Reads the tables named `key`. Two entries may have the same name only if `scope` returns different texts for them,
/// as for consumers of different streams.
fn read_entries<T>(
    root: &Table<'_>,
    key: &'static str,
    read: fn(&Table<'_>, Option<&At<'_, String>>) -> Option<T>,
    scope: fn(&T) -> String,
) -> Vec<Entry<T>> {
    let mut names = BTreeSet::new();
    let mut entries = Vec::new();
    for table in root.tables(key) {
        let name = read_name(&table, "name");
        let settings = read(&table, name.as_ref());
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

fn read_stream(table: &Table<'_>, name: Option<&At<'_, String>>) -> Option<StreamSettings> {
    let given = StreamSettings::read(table);
    check_lists(table);
    if let Some(name) = name.filter(|name| is_bucket_stream(&name.value)) {
        name.report("this is the name of a bucket's stream; write a [[bucket]]");
    }
    let has_sources = given.sources.as_ref().is_some_and(|sources| !sources.is_empty());
    if given.mirror.is_some() && (given.subjects.is_some() || has_sources || given.at_sites == Some(true)) {
        table.at_key("mirror").report("a mirror has no subjects, topics or sources, and is not at every site");
    }
    Some(given)
}

fn read_bucket(table: &Table<'_>, name: Option<&At<'_, String>>) -> Option<BucketSettings> {
    let bucket = BucketSettings::read(table);
    if bucket.kind == BucketKind::Objects {
        for key in BucketSettings::rows().iter().filter_map(Row::special_key) {
            if let Some(value) = table.value(key) {
                value.report("only a bucket of keys has this setting");
            }
        }
    }
    if bucket.config.marker_ttl.is_some_and(|ttl| ttl.subsec_nanos() > 0) {
        table.at_key("marker_ttl").report("counts only whole seconds");
    }
    name?.clone().parse(|name| bucket.kind.check_name(name));
    Some(bucket)
}

fn read_consumer(table: &Table<'_>, _: Option<&At<'_, String>>) -> Option<Consumer> {
    let settings = ConsumerSettings::read(table);
    check_lists(table);
    Some(Consumer { stream: read_name(table, "stream")?.value, settings })
}

/// Reports a table whose `subjects` and `topics` lists are present but all empty. An empty list would select the
/// default subjects instead of none.
fn check_lists(table: &Table<'_>) {
    let lists: Vec<_> = ["subjects", "topics"].into_iter().filter_map(|key| table.value(key)).collect();
    let is_empty = |list: &At<'_, &RawValue>| matches!(list.value, RawValue::List(items) if items.is_empty());
    if let Some(first) = lists.first()
        && lists.iter().all(is_empty)
    {
        first.report("the list is empty; leave the key out");
    }
}
