//! Settings of key-value and object buckets, and their translation to and from the settings of the underlying stream.

use std::time::{Duration, SystemTime};

use glocal_core::limits::BUCKET_HISTORY_MAX;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::BucketError;
use crate::limits::BUCKET_NAME_BYTES_MAX;
use crate::streams::{CopyInfo, Source, StreamConfig, StreamInfo, nanos};

/// Kind of a bucket. Each kind has its own namespace for bucket names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BucketKind {
    /// Keys with values, in the stream `KV_<bucket>`.
    KeyValue,
    /// Objects, in the stream `OBJ_<bucket>`.
    Objects,
}

/// Settings of a bucket. `None` means the default for a new bucket, and no change for an update. Zero means no limit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BucketConfig {
    /// Human-readable description.
    pub description: Option<String>,
    /// Age at which a value or an object is deleted.
    pub ttl: Option<Duration>,
    /// Maximum size of the bucket. A full bucket refuses changes.
    pub max_bytes: Option<u64>,
    /// Key-value only: number of revisions that each key keeps, from 1 to 64. The default is 1.
    pub history: Option<u64>,
    /// Key-value only: maximum size of a value and its headers.
    pub max_value_bytes: Option<u64>,
    /// Key-value only: lifetime of the marker that tells watchers that a key has expired. Zero disables these markers.
    pub marker_ttl: Option<Duration>,
}

/// Settings and state of a bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BucketInfo {
    /// Name of the bucket.
    pub name: String,
    /// Name of the stream that holds the bucket.
    pub stream: String,
    /// Settings of the bucket. A limit that is not set is `None`.
    pub config: BucketConfig,
    /// Number of stored messages. These are revisions and delete markers, or chunks and object metadata.
    pub messages: u64,
    /// Size of these messages.
    pub bytes: u64,
    /// Revision of the latest change.
    pub revision: u64,
    /// Creation time.
    pub created: SystemTime,
    /// True if the bucket refuses all changes.
    pub is_sealed: bool,
    /// Bucket that this one mirrors.
    pub origin: Option<Source>,
    /// Replication state, if the bucket is a mirror. The state identifies the origin by the name of its stream.
    pub mirror: Option<CopyInfo>,
    /// True if [`crate::Streams::create_bucket_mirror`] has just created the mirror without learning the origin's
    /// settings.
    pub lacks_origin_settings: bool,
}

impl BucketKind {
    /// Checks the name of a bucket.
    ///
    /// # Errors
    /// [`BucketError::Invalid`].
    pub fn check_name(self, name: &str) -> Result<(), BucketError> {
        let is_word = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
        if is_word && (1..=BUCKET_NAME_BYTES_MAX).contains(&name.len()) {
            return Ok(());
        }
        let rule = format!("a bucket's name has 1 to {BUCKET_NAME_BYTES_MAX} ASCII letters, digits, '_' and '-'");
        Err(BucketError::Invalid(rule))
    }

    /// Returns the name of the stream of a bucket.
    #[must_use]
    pub fn stream(self, name: &str) -> String {
        match self {
            Self::KeyValue => format!("KV_{name}"),
            Self::Objects => format!("OBJ_{name}"),
        }
    }

    fn subjects(self, name: &str) -> Vec<String> {
        match self {
            Self::KeyValue => vec![format!("$KV.{name}.>")],
            Self::Objects => vec![format!("$O.{name}.C.>"), format!("$O.{name}.M.>")],
        }
    }

    /// Returns the configuration of the stream for a new bucket without settings.
    pub(super) fn default_settings(self, name: &str) -> Value {
        let has_keys = self == Self::KeyValue;
        json!({
            "name": self.stream(name),
            "subjects": self.subjects(name),
            "discard": "new",
            "allow_rollup_hdrs": true,
            "allow_direct": true,
            "max_msgs_per_subject": if has_keys { 1 } else { -1 },
            "deny_delete": has_keys,
            "allow_msg_ttl": has_keys,
        })
    }

    /// Returns the configuration of the stream for a new mirror of the stream `origin`.
    pub(super) fn mirror_settings(self, name: &str, origin: &Source) -> Value {
        let mut stream = self.default_settings(name);
        if let Some(settings) = stream.as_object_mut() {
            settings.remove("subjects");
            settings.insert("mirror".to_owned(), json!(origin));
            settings.insert("mirror_direct".to_owned(), true.into());
        }
        stream
    }
}

impl BucketConfig {
    /// Returns the configuration of the stream for a bucket with these settings. `old` is the stream configuration of
    /// an existing bucket.
    ///
    /// # Errors
    /// [`BucketError::Invalid`].
    pub fn stream_config(
        &self,
        kind: BucketKind,
        name: &str,
        old: Option<&StreamConfig>,
    ) -> Result<StreamConfig, BucketError> {
        kind.check_name(name)?;
        let stream = self.apply_to(kind, old.map_or_else(|| kind.default_settings(name), |old| json!(old)))?;
        StreamConfig::deserialize(stream).map_err(|error| BucketError::Invalid(error.to_string()))
    }

    /// Applies these settings to the stream configuration `stream`, and returns the result.
    pub(super) fn apply_to(&self, kind: BucketKind, mut stream: Value) -> Result<Value, BucketError> {
        self.check(kind)?;
        let limit = |max: u64| i64::try_from(max).unwrap_or(i64::MAX);
        let changes = [
            ("description", json!(self.description)),
            ("max_age", json!(self.ttl.map(nanos))),
            // The duplicate window must not exceed the maximum age. The value 0 lets the home choose a valid window.
            ("duplicate_window", json!(self.ttl.map(|_| 0))),
            ("max_bytes", json!(self.max_bytes.map(limit))),
            ("max_msgs_per_subject", json!(self.history)),
            ("max_msg_size", json!(self.max_value_bytes.map(limit))),
            ("subject_delete_marker_ttl", json!(self.marker_ttl.map(nanos))),
        ];
        if let Some(settings) = stream.as_object_mut() {
            let given = changes.into_iter().filter(|(_, value)| !value.is_null());
            settings.extend(given.map(|(key, value)| (key.to_owned(), value)));
        }
        Ok(stream)
    }

    fn check(&self, kind: BucketKind) -> Result<(), BucketError> {
        let is_for_keys = self.history.is_some() || self.max_value_bytes.is_some() || self.marker_ttl.is_some();
        if is_for_keys && kind == BucketKind::Objects {
            let rule = "history, max_value_bytes and marker_ttl are settings of key-value buckets only";
            return Err(BucketError::Invalid(rule.to_owned()));
        }
        if self.history.is_some_and(|history| !(1..=BUCKET_HISTORY_MAX).contains(&history)) {
            return Err(BucketError::Invalid(format!("a key keeps from 1 to {BUCKET_HISTORY_MAX} revisions")));
        }
        Ok(())
    }
}

impl BucketInfo {
    /// Returns the replication state if the bucket is a mirror that is known to be incomplete.
    pub(super) fn incomplete_mirror(&self) -> Option<&CopyInfo> {
        self.mirror.as_ref().filter(|mirror| !mirror.is_complete)
    }

    /// Reads the home's description of a stream. Returns `None` if the stream is not a bucket of this kind.
    pub(super) fn of_stream(kind: BucketKind, info: &Value) -> Option<Self> {
        let StreamInfo { config: stream, state, created, mirror, .. } = StreamInfo::deserialize(info).ok()?;
        let name = stream.name.strip_prefix(&kind.stream(""))?.to_owned();
        let mut origin = stream.mirror;
        if let Some(origin) = &mut origin {
            origin.name = origin.name.strip_prefix(&kind.stream(""))?.to_owned();
        } else if !kind.subjects(&name).iter().all(|needed| stream.subjects.contains(needed)) {
            return None;
        }

        let description = if stream.description.is_empty() { None } else { Some(stream.description) };
        let mut config =
            BucketConfig { description, ttl: stream.max_age, max_bytes: stream.max_bytes, ..BucketConfig::default() };
        if kind == BucketKind::KeyValue {
            config.history = stream.max_msgs_per_subject;
            config.max_value_bytes = stream.max_msg_size;
            config.marker_ttl = stream.subject_delete_marker_ttl;
        }
        Some(Self {
            name,
            stream: stream.name,
            config,
            messages: state.messages,
            bytes: state.bytes,
            revision: state.last_seq,
            created,
            is_sealed: stream.sealed,
            origin,
            mirror,
            lacks_origin_settings: false,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn described(kind: BucketKind, config: &Value) -> Option<BucketInfo> {
        BucketInfo::of_stream(kind, &json!({ "config": config, "created": "2030-01-31T08:00:00Z" }))
    }

    #[test]
    fn settings_come_back_from_the_stream() {
        let config = BucketConfig {
            description: Some("flags".to_owned()),
            ttl: Some(Duration::from_secs(60)),
            max_bytes: Some(4096),
            history: Some(64),
            max_value_bytes: Some(100),
            marker_ttl: Some(Duration::from_secs(5)),
        };
        let kind = BucketKind::KeyValue;
        let stream = config.apply_to(kind, kind.default_settings("a")).unwrap();
        assert_eq!(described(kind, &stream).unwrap().config, config);
        assert_eq!(BucketConfig::default().apply_to(kind, stream.clone()).unwrap(), stream);
        assert!(config.apply_to(BucketKind::Objects, json!({})).is_err());
        for history in [0, 65] {
            assert!(BucketConfig { history: Some(history), ..BucketConfig::default() }.check(kind).is_err());
        }
    }

    #[test]
    fn a_stream_is_a_bucket_only_with_its_subjects() {
        assert!(described(BucketKind::KeyValue, &json!({ "name": "KV_a", "subjects": ["KV_a"] })).is_none());
        assert!(described(BucketKind::KeyValue, &BucketKind::Objects.default_settings("a")).is_none());
        assert_eq!(described(BucketKind::Objects, &BucketKind::Objects.default_settings("a")).unwrap().name, "a");
    }
}
