//! Defines and validates the configuration of a JetStream stream, fills in its defaults, and checks which updates are
//! allowed.

use std::collections::BTreeMap;

use glocal_core::home::EVENT_PREFIX;
use glocal_core::jetstream::{ApiError, ErrorKind, is_valid_name};
use glocal_core::limits::{
    ACK_PENDING_MAX, DUPLICATE_WINDOW_NS_DEFAULT, DUPLICATE_WINDOW_NS_MAX, DUPLICATE_WINDOW_NS_MIN,
};
use glocal_core::name::{INBOX_TOKEN, REPLY_TOKEN, RawFilter};
use glocal_core::sender::SENDER_KEY;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::ignored::{first_used, is_from_server, overridden_keys};
use super::mapping::{Mapping, Mappings};
use super::origin::{Origin, OriginErrorKinds};
use super::{UNLIMITED, is_default, parse_filters, read_json};
use crate::limits::{FIRST_SEQUENCE_MAX, TTL_NS_MIN};

mod at_sites;
mod quarantine;
mod schedules;

/// Maximum number of sources in the configuration of a stream. A source for all sites counts once.
const SOURCES_MAX: usize = 64;

/// Rule by which a stream deletes messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Retention {
    /// Messages stay until a limit of the stream is reached.
    #[default]
    Limits,
    /// A message is deleted when every consumer that matches it has acknowledged it.
    Interest,
    /// A message is deleted when it is acknowledged.
    WorkQueue,
}

/// Policy that selects the messages that a full stream discards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Discard {
    /// The oldest messages are deleted.
    #[default]
    Old,
    /// New messages are refused.
    New,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Storage {
    #[default]
    File,
    /// Stored like `File`.
    Memory,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Compression {
    #[default]
    None,
    /// Accepted without effect.
    S2,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum PersistMode {
    #[default]
    #[serde(alias = "")]
    Default,
    /// Accepted without effect: every message is synced before it is acknowledged.
    Async,
}

/// Setting that most streams leave at its default. It then takes only the memory of a pointer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "T")]
struct BoxedSetting<T: Default + PartialEq>(Option<Box<T>>);

impl<T: Default + PartialEq> From<T> for BoxedSetting<T> {
    fn from(value: T) -> Self {
        if is_default(&value) { Self(None) } else { Self(Some(Box::new(value))) }
    }
}

impl<T: Default + PartialEq + Serialize> Serialize for BoxedSetting<T> {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.as_deref().unwrap_or(&T::default()).serialize(serializer)
    }
}

/// Configuration of a stream. The order of the fields is that of nats-server, and `-1` means no limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StreamConfig {
    /// Name, unique in the tenant.
    pub name: String,
    #[serde(skip_serializing_if = "is_default")]
    description: BoxedSetting<String>,
    /// Subjects whose messages are stored. A stream that only replicates others has none.
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    pub subjects: Box<[String]>,
    /// Rule for deleting messages.
    pub retention: Retention,
    /// Maximum number of consumers.
    pub max_consumers: i64,
    /// Maximum number of messages.
    pub max_msgs: i64,
    /// Maximum size of all messages in bytes.
    pub max_bytes: i64,
    /// Maximum age of a message in nanoseconds, or 0.
    pub max_age: u64,
    /// Maximum number of messages of one subject.
    pub max_msgs_per_subject: i64,
    /// Maximum size of a message in bytes.
    pub max_msg_size: i64,
    /// Policy for discarding messages when the stream is full.
    pub discard: Discard,
    storage: Storage,
    num_replicas: u32,
    /// True if publishes are not acknowledged.
    #[serde(skip_serializing_if = "is_default")]
    pub no_ack: bool,
    /// Time in nanoseconds within which a duplicate `Nats-Msg-Id` is recognised.
    #[serde(skip_serializing_if = "is_default")]
    pub duplicate_window: u64,
    #[serde(skip_serializing_if = "is_default")]
    placement: BoxedSetting<Value>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) mirror: Option<Box<Origin>>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    sources: Box<[Origin]>,
    compression: Compression,
    /// First sequence of a new stream, or 0.
    #[serde(skip_serializing_if = "is_default")]
    pub first_seq: u64,
    #[serde(skip_serializing_if = "is_default")]
    subject_transform: Option<Box<Mapping>>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) republish: Option<Box<Mapping>>,
    /// True if messages can be read without a consumer.
    pub allow_direct: bool,
    /// True if a mirror serves the direct gets for its origin, in stores where the origin does not exist.
    pub(crate) mirror_direct: bool,
    /// True if the stream is read-only.
    pub sealed: bool,
    /// True if single messages cannot be deleted.
    pub deny_delete: bool,
    /// True if the stream cannot be purged.
    pub deny_purge: bool,
    /// True if a message may replace all earlier ones.
    pub allow_rollup_hdrs: bool,
    /// True if a full subject refuses new messages.
    #[serde(skip_serializing_if = "is_default")]
    pub discard_new_per_subject: bool,
    consumer_limits: BoxedSetting<BTreeMap<String, Value>>,
    /// True if messages may have the header `Nats-TTL`.
    pub allow_msg_ttl: bool,
    /// Time to live in nanoseconds of the marker that replaces the last message of a subject when it expires, or 0.
    #[serde(skip_serializing_if = "is_default")]
    pub subject_delete_marker_ttl: i64,
    /// True if each subject is a counter, and each message has the header `Nats-Incr`.
    #[serde(skip_serializing_if = "is_default")]
    pub allow_msg_counter: bool,
    /// True if publishers may send batches that are stored whole or not at all.
    #[serde(skip_serializing_if = "is_default")]
    pub allow_atomic: bool,
    /// True if messages may have the header `Nats-Schedule`.
    #[serde(skip_serializing_if = "is_default")]
    pub allow_msg_schedules: bool,
    /// True if publishers may send batches with one confirmation for many messages.
    #[serde(skip_serializing_if = "is_default")]
    pub allow_batched: bool,
    #[serde(skip_serializing_if = "is_default")]
    persist_mode: PersistMode,
    #[serde(skip_serializing_if = "is_default")]
    metadata: BoxedSetting<BTreeMap<String, String>>,
}

/// Settings that this version cannot honour. A configuration that uses one is refused.
const UNSUPPORTED: [&str; 1] = ["template_owner"];

/// Defaults and upper limits that a stream sets for its consumers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConsumerLimits {
    pub(super) max_ack_pending: Option<i64>,
    pub(super) inactive_threshold: Option<u64>,
}

impl StreamConfig {
    /// Reads and checks the configuration in a request, and fills in the defaults. Also returns its [`Self::filters`].
    ///
    /// # Errors
    /// The first setting that cannot be used.
    pub(crate) fn read(body: &[u8]) -> Result<(Self, Vec<RawFilter>), ApiError> {
        // The body is read twice, because the typed configuration drops the keys that it does not know.
        let settings: Map<String, Value> = read_json(body)?;
        if let Some((_, error)) = Self::unsupported(&settings) {
            return Err(error);
        }
        let mut config: Self = read_json(body)?;
        Origin::check_keys(&settings)?;
        config.fill_defaults();
        config.check()?;
        config.check_origins()?;
        config.check_counters()?;
        config.check_mappings()?;
        let filters = config.filters().ok_or_else(ApiError::bad_request)?;
        Ok((config, filters))
    }

    /// Returns the first setting that this version cannot honour, with its refusal.
    pub(crate) fn unsupported(settings: &Map<String, Value>) -> Option<(&'static str, ApiError)> {
        let key = first_used(settings, &UNSUPPORTED)?;
        Some((key, ApiError::stream_config(format!("the setting '{key}' is not supported"))))
    }

    /// Returns the filters of all messages that the stream takes: its subjects, and then the results of its transforms.
    /// They decide which agents may read the stream. Returns `None` if one is malformed.
    pub(crate) fn filters(&self) -> Option<Vec<RawFilter>> {
        let subjects = self.subjects.iter().map(|text| RawFilter::parse(text.as_bytes()).ok());
        let mut filters = subjects.collect::<Option<Vec<_>>>()?;
        for origin in self.origins() {
            filters.extend(origin.transforms().ok()?.into_iter().map(|transform| transform.to));
        }
        filters.extend(self.mappings().ok()?.input.map(|transform| transform.to));
        Some(filters)
    }

    /// Returns the subjects among the [`Self::filters`].
    pub(crate) fn subjects_in<'f>(&self, filters: &'f [RawFilter]) -> &'f [RawFilter] {
        filters.get(..self.subjects.len()).unwrap_or_default()
    }

    /// Parses `subject_transform` and `republish`.
    pub(crate) fn mappings(&self) -> Result<Mappings, ApiError> {
        Ok(Mappings {
            input: self.subject_transform.as_deref().map(Mapping::as_input).transpose()?,
            output: self.republish.as_deref().map(Mapping::as_output).transpose()?,
        })
    }

    /// Returns the mirror, or the sources.
    pub(crate) fn origins(&self) -> impl Iterator<Item = &Origin> {
        self.mirror.as_deref().into_iter().chain(&self.sources)
    }

    /// Returns true for a mirror, and for a stream with sources.
    pub(crate) fn is_replica(&self) -> bool {
        self.origins().next().is_some()
    }

    /// Returns true if each publish is stored with the header `Glocal-Sender`.
    pub(crate) fn stores_sender(&self) -> bool {
        self.sender_setting() == Some("true")
    }

    fn sender_setting(&self) -> Option<&str> {
        self.metadata.0.as_ref()?.get(SENDER_KEY).map(String::as_str)
    }

    /// Returns the number of replicas that the client has requested.
    pub(crate) const fn replicas(&self) -> u32 {
        self.num_replicas
    }

    fn fill_defaults(&mut self) {
        let limits = [
            &mut self.max_consumers,
            &mut self.max_msgs,
            &mut self.max_bytes,
            &mut self.max_msgs_per_subject,
            &mut self.max_msg_size,
        ];
        // Clients write "no limit" as 0 or as a negative number. One form keeps equal configurations equal.
        for limit in limits {
            if *limit <= 0 {
                *limit = UNLIMITED;
            }
        }
        for origin in self.mirror.as_deref_mut().into_iter().chain(&mut self.sources) {
            origin.normalise();
        }
        if self.subjects.is_empty() && !self.is_replica() {
            self.subjects = [self.name.clone()].into();
        }
        self.fill_republish();
        // A schedule replaces the earlier messages of its subject, as a roll-up does.
        if self.allow_msg_schedules {
            self.allow_rollup_hdrs = true;
        }
        // A delete marker is a roll-up with a time to live.
        if self.subject_delete_marker_ttl > 0 {
            self.allow_msg_ttl = true;
            self.allow_rollup_hdrs = true;
        }
        // No message may be removed from a sealed stream, so every mechanism for that is disabled.
        if self.sealed {
            self.max_age = 0;
            self.discard = Discard::New;
            self.deny_delete = true;
            self.deny_purge = true;
            self.allow_rollup_hdrs = false;
        }
        self.num_replicas = self.num_replicas.max(1);
        if self.duplicate_window == 0 {
            self.duplicate_window = self.default_duplicate_window();
        }
        // A client that sends back the configuration from a response must get an equal configuration.
        let mut metadata = self.metadata.0.take().unwrap_or_default();
        metadata.retain(|key, _| !is_from_server(key));
        self.metadata = BoxedSetting::from(*metadata);
    }

    fn fill_republish(&mut self) {
        let Some(republish) = &mut self.republish else { return };
        if republish.src.is_empty() {
            ">".clone_into(&mut republish.src);
        }
        // nats-server interprets `>` to `>` as "republish each message under its transformed subject".
        if let Some(transform) = &self.subject_transform
            && [&republish.src, &republish.dest] == [">", ">"]
            && *self.subjects == [transform.src.as_str()]
            && let Ok(transform) = transform.as_input()
        {
            republish.src = transform.to.to_string();
            republish.dest.clear();
        }
    }

    fn check(&self) -> Result<(), ApiError> {
        if !is_valid_name(&self.name) {
            return Err(ApiError::stream_config("a stream's name is one word without '.', '*', '>' and slashes"));
        }
        self.check_ranges()?;
        if !matches!(self.sender_setting(), None | Some("true" | "false")) {
            return Err(ApiError::stream_config(format!("the metadata '{SENDER_KEY}' is \"true\" or \"false\"")));
        }
        self.check_schedules_setting()?;
        self.check_quarantine_setting()?;
        self.check_deletion_settings()?;
        self.check_subjects()
    }

    /// Checks that the durations and the first sequence are within their limits.
    fn check_ranges(&self) -> Result<(), ApiError> {
        /// Smallest `max_age`, as in nats-server.
        const MAX_AGE_NS_MIN: u64 = 100_000_000;
        let refuse = |reason: &str| Err(ApiError::stream_config(reason));
        if self.max_age != 0 && self.max_age < MAX_AGE_NS_MIN {
            return refuse("max age needs to be >= 100ms");
        }
        if (1..DUPLICATE_WINDOW_NS_MIN).contains(&self.duplicate_window) {
            return refuse("duplicates window needs to be >= 100ms");
        }
        if self.max_age != 0 && self.duplicate_window > self.max_age {
            return refuse("duplicates window can not be larger then max age");
        }
        if self.duplicate_window > DUPLICATE_WINDOW_NS_MAX {
            return refuse("duplicates window needs to be <= 24h");
        }
        if self.first_seq > FIRST_SEQUENCE_MAX {
            return Err(ApiError::stream_config(format!("first_seq needs to be <= {FIRST_SEQUENCE_MAX}")));
        }
        if self.subject_delete_marker_ttl < 0 {
            return refuse("subject delete marker TTL must not be negative");
        }
        if (1..TTL_NS_MIN).contains(&self.subject_delete_marker_ttl.unsigned_abs()) {
            return refuse("subject delete marker TTL must be at least 1 second");
        }
        Ok(())
    }

    /// Refuses contradicting settings for purges and discards.
    fn check_deletion_settings(&self) -> Result<(), ApiError> {
        let refuse = |reason: &str| Err(ApiError::stream_config(reason));
        if self.deny_purge && self.allow_rollup_hdrs {
            return refuse("roll-ups require the purge permission");
        }
        if self.discard_new_per_subject && self.discard != Discard::New {
            return refuse("discard new per subject requires discard new policy to be set");
        }
        if self.discard_new_per_subject && self.max_msgs_per_subject <= 0 {
            return refuse("discard new per subject requires max msgs per subject > 0");
        }
        Ok(())
    }

    /// Refuses reserved, malformed and overlapping subjects.
    fn check_subjects(&self) -> Result<(), ApiError> {
        // A stream with a reserved subject would also store API requests, or the acknowledgements to its own
        // publishers.
        let is_reserved = |subject: &&String| {
            let first = subject.split('.').next().unwrap_or_default();
            [">", "$JS", REPLY_TOKEN, INBOX_TOKEN].contains(&first) && !subject.starts_with(EVENT_PREFIX)
        };
        if let Some(subject) = self.subjects.iter().find(is_reserved) {
            return Err(ApiError::stream_config(format!(
                "the subject '{}' cannot be stored: it begins with '>', '$JS', '{REPLY_TOKEN}' or '{INBOX_TOKEN}'; \
                 '*' and '*.>' take all other names",
                subject.escape_debug()
            )));
        }
        parse_filters(&self.subjects, || ApiError::stream_config("duplicate subjects detected")).map(drop)
    }

    /// For a counter stream, refuses the settings that would store messages other than sums, or lose the latest sum.
    fn check_counters(&self) -> Result<(), ApiError> {
        if !self.allow_msg_counter {
            return Ok(());
        }
        let conflicts = [
            (self.discard == Discard::New && !self.sealed, "discard new"),
            (self.allow_msg_ttl, "message TTLs"),
            (self.allow_msg_schedules, "message schedules"),
            (self.retention != Retention::Limits, "another retention than limits"),
        ];
        match conflicts.into_iter().find(|(is_used, _)| *is_used) {
            Some((_, setting)) => Err(ApiError::stream_config(format!("counter stream cannot use {setting}"))),
            None => Ok(()),
        }
    }

    fn check_mappings(&self) -> Result<(), ApiError> {
        let refuse = |reason: &str| Err(ApiError::stream_config(reason));
        let Mappings { input, output } = self.mappings()?;
        if input.is_some() && self.is_replica() {
            return refuse(
                "'subject_transform' does not apply to copies: use 'subject_transforms' of the source or mirror",
            );
        }
        if input.is_some() && self.allow_msg_schedules {
            return refuse("'subject_transform' can not be combined with 'allow_msg_schedules'");
        }
        let mut subjects = self.subjects.iter().filter_map(|text| RawFilter::parse(text.as_bytes()).ok());
        if let Some(output) = output
            && subjects.any(|subject| subject.overlaps(&output.to))
        {
            return refuse("stream configuration for republish destination forms a cycle");
        }
        Ok(())
    }

    fn check_origins(&self) -> Result<(), ApiError> {
        if self.sources.len() > SOURCES_MAX {
            return Err(ApiError::stream_config(format!("a stream has at most {SOURCES_MAX} sources")));
        }
        Origin::check_count(self.origins())?;
        if self.sealed && self.is_replica() {
            return Err(ApiError::stream_config("a mirror or a stream with sources can not be sealed"));
        }
        if let Some(mirror) = &self.mirror {
            return self.check_mirror(mirror);
        }
        // A schedule and its target need subjects.
        if self.allow_msg_schedules && self.subjects.is_empty() {
            return Err(ApiError::source_with_schedules());
        }
        self.sources.iter().try_for_each(|source| source.check(OriginErrorKinds::SOURCE))
    }

    /// Refuses the settings that would give a mirror a second writer, or other sequences than those of its origin.
    fn check_mirror(&self, mirror: &Origin) -> Result<(), ApiError> {
        if self.first_seq > 0 {
            Err(ApiError::mirror_with_first_sequence())
        } else if !self.subjects.is_empty() {
            Err(ApiError::mirror_with_subjects())
        } else if !self.sources.is_empty() {
            Err(ApiError::mirror_with_sources())
        } else if self.allow_msg_schedules {
            Err(ApiError::mirror_with_schedules())
        } else if self.allow_msg_counter {
            Err(ErrorKind::MirrorWithCounters.into())
        } else if self.allow_atomic {
            Err(ErrorKind::MirrorWithAtomicBatches.into())
        } else if self.allow_batched {
            Err(ErrorKind::MirrorWithFastBatches.into())
        } else if self.subject_delete_marker_ttl > 0 {
            Err(ApiError::stream_config("subject delete markers forbidden on mirrors"))
        } else if mirror.is_for_all_sites() {
            Err(ApiError::stream_config("a mirror has one origin: name its site instead of '*', or use 'sources'"))
        } else {
            mirror.check(OriginErrorKinds::MIRROR)
        }
    }

    /// Returns true if a rule of the stream depends on the number of messages of a subject, or on its last one.
    pub(crate) const fn counts_subjects(&self) -> bool {
        self.max_msgs_per_subject > 0
            || self.subject_delete_marker_ttl > 0
            || self.allow_msg_counter
            || self.republish.is_some()
    }

    pub(crate) fn consumer_limits(&self) -> ConsumerLimits {
        let positive = |key: &str| self.consumer_limits.0.as_ref()?.get(key)?.as_i64().filter(|value| *value > 0);
        ConsumerLimits {
            max_ack_pending: positive("max_ack_pending"),
            inactive_threshold: positive("inactive_threshold").map(i64::unsigned_abs),
        }
    }

    /// Returns the names of the settings in a request that `sealed` has overridden.
    pub(crate) fn overridden_settings(&self, settings: &Map<String, Value>) -> Vec<&'static str> {
        if self.sealed { overridden_keys(settings, self, &["max_age", "allow_rollup_hdrs"]) } else { Vec::new() }
    }

    /// Returns true if `duplicate_window` is not the one that [`Self::fill_defaults`] chooses.
    fn has_custom_duplicate_window(&self) -> bool {
        self.duplicate_window != self.default_duplicate_window()
    }

    fn default_duplicate_window(&self) -> u64 {
        // Replicated messages are never duplicates, so a stream without subjects needs no window.
        if self.subjects.is_empty() {
            return 0;
        }
        // The default must pass `check`, which allows no window above the maximum age.
        let longest = if self.max_age == 0 { u64::MAX } else { self.max_age };
        DUPLICATE_WINDOW_NS_DEFAULT.min(longest)
    }

    /// Returns the names of the settings that are stored without effect.
    pub(crate) fn ignored(&self) -> impl Iterator<Item = &'static str> {
        let settings = [
            ("storage", self.storage == Storage::Memory),
            ("compression", self.compression != Compression::None),
            ("persist_mode", self.persist_mode == PersistMode::Async),
            ("placement", self.placement.0.is_some()),
            ("mirror_direct", self.mirror_direct && self.mirror.is_none()),
            // Replicated messages are never duplicates.
            ("duplicate_window", !self.sources.is_empty() && self.has_custom_duplicate_window() && !self.is_at_sites()),
            ("deliver", self.origins().any(|origin| origin.external.as_ref().is_some_and(|to| !to.deliver.is_empty()))),
            ("consumer_limits", self.consumer_limits().max_ack_pending.is_some_and(|max| max > ACK_PENDING_MAX)),
            // A time to live has whole seconds.
            ("subject_delete_marker_ttl", !self.subject_delete_marker_ttl.unsigned_abs().is_multiple_of(TTL_NS_MIN)),
        ];
        settings.into_iter().filter(|(_, is_used)| *is_used).map(|(name, _)| name)
    }

    /// Checks that the stream may change to `new`.
    ///
    /// # Errors
    /// The first setting that cannot be changed.
    pub(crate) fn check_update(&self, new: &Self) -> Result<(), ApiError> {
        let refuse = |reason: &str| Err(ApiError::stream_config(reason));
        // Removing the mirror is allowed, for example after the origin is lost. The stream then accepts publishes and
        // continues its sequence.
        if new.mirror.is_some() && self.mirror != new.mirror {
            return Err(ApiError::mirror_fixed());
        }
        let has_new_start = |source: &Origin| {
            new.sources.iter().any(|updated| updated.has_same_selection(source) && updated.start() != source.start())
        };
        if self.sources.iter().any(has_new_start) {
            return refuse("the start of a source can not be updated: remove the source, and add it again");
        }
        if self.sealed && !new.sealed {
            return refuse("stream configuration update can not unseal a sealed stream");
        }
        if self.allow_msg_schedules && !new.allow_msg_schedules {
            return refuse("message schedules can not be disabled");
        }
        if self.allow_msg_ttl && !new.allow_msg_ttl {
            return refuse("message TTL status can not be disabled");
        }
        if self.allow_msg_counter != new.allow_msg_counter {
            return refuse("stream configuration update can not change message counter setting");
        }
        if self.storage != new.storage {
            return refuse("stream configuration update can not change storage type");
        }
        if self.retention != new.retention && [self.retention, new.retention].contains(&Retention::WorkQueue) {
            return refuse("stream configuration update can not change retention policy to/from workqueue");
        }
        if self.deny_delete && !new.deny_delete {
            return refuse("stream configuration update can not cancel deny message deletes");
        }
        if self.deny_purge && !new.deny_purge {
            return refuse("stream configuration update can not cancel deny purge");
        }
        Ok(())
    }
}

/// Returns the limit, or `None` for `-1`.
pub(crate) fn limit(value: i64) -> Option<u64> {
    u64::try_from(value).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(body: &str) -> Result<StreamConfig, ApiError> {
        StreamConfig::read(body.as_bytes()).map(|(config, _)| config)
    }

    #[test]
    fn a_complete_configuration_is_accepted_again() {
        let config =
            read(r#"{"name":"S","max_msgs":0,"description":null,"unknown":{"a":1},"metadata":{"_nats.level":"1"}}"#);
        let config = config.unwrap();
        assert_eq!((config.max_msgs, config.duplicate_window), (-1, 120_000_000_000));
        assert_eq!(*config.subjects, ["S"]);
        assert_eq!(read(&serde_json::to_string(&config).unwrap()).unwrap(), config);
    }

    #[test]
    fn settings_that_cannot_be_honoured_are_refused_by_name() {
        for (settings, reason) in [
            (r#""template_owner":"t""#, "'template_owner' is not supported"),
            (r#""republish":{"dest":"x"}"#, "must end with '>'"),
            (r#""republish":{"dest":">"}"#, "forms a cycle"),
            (r#""republish":{"dest":"$JS.API.>"}"#, "no subject that a stream can store"),
            (r#""subject_transform":{"src":"a..b","dest":"x"}"#, "transform source"),
            (r#""subject_transform":{"dest":"x.>"},"allow_msg_schedules":true"#, "can not be combined"),
            (r#""allow_msg_counter":true,"retention":"workqueue""#, "counter stream"),
            (r#""subjects":[">"]"#, "'>' cannot be stored"),
            (r#""subjects":["*.a","b.>"]"#, "duplicate subjects"),
            (r#""subjects":["$JS.API.x"]"#, "'$JS.API.x' cannot be stored"),
            (r#""subjects":["_INBOX.a"]"#, "cannot be stored"),
            (r#""subjects":["a.>","a.b"]"#, "duplicate subjects"),
            (r#""subjects":["a..b"]"#, "the subject 'a..b'"),
            (r#""subjects":["T.other.live.a"]"#, "qualified name"),
            (r#""max_age":1"#, "max age"),
            (r#""duplicate_window":86400000000001"#, "24h"),
            (r#""first_seq":18446744073709551615"#, "first_seq"),
            (r#""subjects":["1.2.3.4.5.6.7.8.9.a.b.c.d.e.f.g.h"]"#, "16 tokens"),
            (&format!(r#""subjects":{:?}"#, ["a"; 129]), "128 subjects"),
            (&format!(r#""description":"{}""#, "x".repeat(32 * 1024)), "larger than 32768 bytes"),
        ] {
            let error = read(&format!(r#"{{"name":"S",{settings}}}"#)).unwrap_err();
            assert!(error.description.contains(reason), "{settings}: {error}");
        }
        for name in ["", "a.b", "a b", "a*", "a>", "a/b", "a\\b"] {
            assert!(read(&format!(r#"{{"name":{name:?}}}"#)).is_err(), "{name}");
        }
        assert!(read(r#"{"name":"S","mirror":null,"sources":[],"allow_atomic":false}"#).is_ok());
        assert_eq!(read("{").unwrap_err().err_code, 10025);
    }
}
