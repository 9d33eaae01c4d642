//! Defines the settings of buckets, which users give as flags or in the tenant file. An omitted setting keeps its
//! current value.

use glocal_client::{BucketConfig, BucketKind};
use glocal_core::limits::BUCKET_HISTORY_MAX;
use glocal_fabric::words::quoted;

use crate::table::{Form, Row, Settings, show};

/// Settings of a bucket. The *special* rows of its table are the settings that only a key-value bucket has.
#[derive(Clone, Debug)]
pub struct BucketSettings {
    /// Keys or objects.
    pub kind: BucketKind,
    /// Limits and description.
    pub config: BucketConfig,
    /// True if every site has a mirror of the bucket.
    pub at_sites: Option<bool>,
}

impl Default for BucketSettings {
    fn default() -> Self {
        Self { kind: BucketKind::KeyValue, config: BucketConfig::default(), at_sites: None }
    }
}

impl Settings for BucketSettings {
    type Config = Self;

    fn rows() -> Vec<Row<Self>> {
        let set_kind = |given: &mut Self, word: String| {
            given.kind = if word == "object" { BucketKind::Objects } else { BucketKind::KeyValue };
        };
        vec![
            // This setting has no flag, because each kind of bucket has its own command.
            Row::<Self>::new(Form::Word(&["kv", "object"], set_kind))
                .key("kind")
                .shown(|bucket| if bucket.kind == BucketKind::Objects { Some(quoted("object")) } else { None }),
            Row::<Self>::new(Form::Text(|given, text| given.config.description = Some(text)))
                .key("description")
                .flag("description", "Text that 'list' and 'info' show")
                .shown(|bucket| bucket.config.description.as_deref().filter(|text| !text.is_empty()).map(quoted)),
            // Streams and buckets share the flags for this setting, see `at_sites::Args`.
            Row::<Self>::new(Form::Switch(|given, is_on| given.at_sites = Some(is_on)))
                .key("at_sites")
                .shown(|bucket| show::switch(bucket.at_sites == Some(true))),
            Row::<Self>::new(Form::Count(1..=BUCKET_HISTORY_MAX, |given, count| given.config.history = Some(count)))
                .key("history")
                .flag("history", "Number of revisions that each key keeps, from 1 to 64; 1 by default")
                .special()
                .shown(|bucket| bucket.config.history.filter(|count| *count > 1).map(|count| count.to_string())),
            Row::<Self>::new(Form::Period(|given, ttl| given.config.ttl = Some(ttl)))
                .key("ttl")
                .flag("ttl", "Age at which the contents are deleted, such as 7d; 0 means never")
                .shown(|bucket| show::period(bucket.config.ttl)),
            Row::<Self>::new(Form::Period(|given, ttl| given.config.marker_ttl = Some(ttl)))
                .key("marker_ttl")
                .flag("marker-ttl", "Leaves a marker for this time when a key expires, so that watchers learn of it")
                .special()
                .shown(|bucket| show::period(bucket.config.marker_ttl)),
            Row::<Self>::new(Form::Size(|given, bytes| given.config.max_bytes = Some(bytes)))
                .key("max_bytes")
                .flag("max-bytes", "Maximum size of the bucket, such as 100MiB; 0 leaves only the tenant's quota")
                .shown(|bucket| show::size(bucket.config.max_bytes)),
            Row::<Self>::new(Form::Size(|given, bytes| given.config.max_value_bytes = Some(bytes)))
                .key("max_value_bytes")
                .flag("max-value-bytes", "Maximum size of a value, such as 4KiB")
                .special()
                .shown(|bucket| show::size(bucket.config.max_value_bytes)),
        ]
    }
}

/// Returns the settings of a bucket after an update.
pub(crate) fn updated(old: &BucketConfig, given: &BucketConfig) -> BucketConfig {
    BucketConfig {
        description: given.description.clone().or_else(|| old.description.clone()),
        ttl: given.ttl.or(old.ttl),
        max_bytes: given.max_bytes.or(old.max_bytes),
        history: given.history.or(old.history),
        max_value_bytes: given.max_value_bytes.or(old.max_value_bytes),
        marker_ttl: given.marker_ttl.or(old.marker_ttl),
    }
}

/// Returns the flags whose given values differ from the bucket's current settings.
pub fn differences(given: &BucketConfig, old: &BucketConfig) -> Vec<String> {
    let keys = |config| BucketSettings::keys(&BucketSettings { config, ..BucketSettings::default() });
    let (before, after) = (keys(old.clone()), keys(updated(old, given)));
    let rows = BucketSettings::rows();
    let changed = before.iter().zip(&after).filter(|(before, after)| before != after);
    changed
        .filter_map(|((key, _), _)| rows.iter().find_map(|row| row.flag_of(key)))
        .map(|flag| format!("--{flag}"))
        .collect()
}
