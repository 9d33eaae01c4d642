//! Finds or creates the durable consumer that stores the position of `glocal forward`. It never takes over a consumer
//! with another purpose without `--update`.
//!
//! A forward to a table also accepts a *declared* consumer, which something else has created, such as the tenant file.
//! The forward leaves it unchanged, so its client needs no permission to create or update consumers.

use std::time::SystemTime;

use glocal_client::{
    AckPolicy, Client, ConsumerConfig, ConsumerInfo, ErrorKind, Retention, StreamError, StreamInfo, Streams,
};
use glocal_core::jetstream::forward::ROOT_KEY;
use glocal_core::jetstream::{SCHEDULES_SUFFIX, SYNC_KEY};
use glocal_core::limits::ACK_PENDING_MAX;
use glocal_core::name::is_special;
use glocal_core::text::{hex, shell_word};
use serde_json::Value;

use crate::host::Problem;
use crate::losses::Survey;
use crate::queue::{LEASE, RESPONSE_TIMEOUT};
use crate::route::{FabricTenant, Prefix};

/// Description of a consumer whose forward has never opened its table. The URL may be wrong, so any forward may take
/// the consumer over.
const RESERVED_DESCRIPTION: &str = "reserved for a forward that has not reached its database yet";
/// Metadata key for the schema of the consumer's table, as an SQL identifier.
const SCHEMA_KEY: &str = "forward_schema";
/// Metadata key for the sequence up to which a forward has counted the deleted messages. The value is that sequence, a
/// space, and the number of the last delivery at that time.
const COUNTED_KEY: &str = "forward_counted";

/// The tenant that receives the messages, or `None` for a table.
pub(crate) type ReceivingTenant<'t> = Option<&'t FabricTenant>;

/// The consumer that the command line specifies.
pub(crate) struct ConsumerSpec {
    pub(crate) stream: String,
    pub(crate) site: Option<String>,
    pub(crate) name: String,
    /// True if the user has chosen the name.
    pub(crate) is_named: bool,
    pub(crate) prefix: Option<Prefix>,
    /// Empty for the whole stream.
    pub(crate) filters: Vec<String>,
    /// Description of the consumer. Forwards to different receivers must not share a consumer, because each would get
    /// only part of the messages.
    pub(crate) purpose: String,
    /// True if `--update` was given, and has not been applied yet.
    pub(crate) may_update: bool,
    /// Creation time of the stream in which the command has last used the consumer.
    pub(crate) last_stream_created: Option<SystemTime>,
    /// A filter that was given in MQTT syntax, probably by mistake.
    pub(crate) mqtt_style_filter: Option<String>,
    /// Schema of the table, once the table is open.
    pub(crate) schema: Option<String>,
}

/// Earlier use of a consumer, which determines where a forward looks for its table.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    /// True if a forward may have written a table for this consumer.
    pub(crate) is_used: bool,
    /// Schema of that table. It is unknown for a declared consumer, and for one whose metadata lack it.
    pub(crate) schema: Option<String>,
}

/// A consumer that is ready for use.
pub(crate) struct Consumer {
    pub(crate) info: ConsumerInfo,
    /// The state of the consumer's stream, read just before `info`.
    pub(crate) stream: StreamInfo,
}

impl Consumer {
    /// Returns true if an acknowledgement deletes the message.
    pub(crate) fn is_on_work_queue(&self) -> bool {
        self.stream.config.retention == Retention::WorkQueue
    }

    pub(crate) fn is_filtered(&self) -> bool {
        self.info.config.filters().next().is_some()
    }

    /// Returns a limit of the stream, if it has one.
    pub(crate) fn limit(&self, key: &str) -> Option<u64> {
        self.stream.json().get("config")?.get(key)?.as_u64().filter(|limit| *limit > 0)
    }

    /// Returns true if gaps in the sequence indicate lost messages. They do not for a filtered consumer of a queue
    /// without limits, because other consumers cause gaps by finishing their jobs.
    pub(crate) fn gaps_are_losses(&self) -> bool {
        let has_limits = ["max_age", "max_msgs", "max_bytes"].iter().any(|key| self.limit(key).is_some());
        !self.is_filtered() || self.stream.config.retention == Retention::Limits || has_limits
    }

    /// Returns the state from which [`crate::losses`] counts deleted messages.
    pub(crate) fn survey(&self) -> Survey {
        let Self { info, stream } = self;
        Survey {
            first_seq: stream.state.first_seq,
            last_seq: stream.state.last_seq,
            position: self.position(),
            delivery: info.delivered.consumer_seq,
            has_pending: info.num_pending > 0,
        }
    }

    /// Returns the sequence up to which all messages are delivered or counted.
    fn position(&self) -> u64 {
        let (state, delivered) = (&self.stream.state, self.info.delivered);
        // After a restore, the recorded sequence can be ahead of the stream.
        let Some((counted, delivery)) = self.recorded_count().filter(|(seq, _)| *seq <= state.last_seq) else {
            // Without a record, a consumer that has delivered nothing begins at the first stored message.
            let before_first = if delivered.consumer_seq == 0 { state.first_seq.saturating_sub(1) } else { 0 };
            return delivered.stream_seq.max(before_first);
        };
        let position = delivered.stream_seq.max(counted);
        // A purge advances the consumer past the deleted messages. Only the number of deliveries reveals the skip.
        let may_be_purged = delivered.stream_seq < state.first_seq;
        match delivered.consumer_seq.checked_sub(delivery) {
            Some(deliveries_since) if may_be_purged && (deliveries_since == 0 || !self.is_filtered()) => {
                position.min(counted.saturating_add(deliveries_since))
            }
            _ => position,
        }
    }

    /// Returns the sequence and the delivery number that are stored under [`COUNTED_KEY`].
    fn recorded_count(&self) -> Option<(u64, u64)> {
        let (seq, delivery) = self.info.config.metadata.get(COUNTED_KEY)?.split_once(' ')?;
        seq.parse().ok().zip(delivery.parse().ok())
    }

    /// Records the sequence up to which losses are counted, so that the next run does not count them again. A failure
    /// is ignored; the next run then counts them twice.
    pub(crate) async fn record_counted(&self, streams: &Streams, seq: u64) {
        let note = (seq, self.info.delivered.consumer_seq);
        if self.recorded_count() != Some(note) && !is_declared(&self.info.config) {
            let config = self.info.config.clone().metadata(COUNTED_KEY, format!("{} {}", note.0, note.1));
            let _ = streams.update_consumer(&self.info.stream_name, &config).await;
        }
    }
}

/// Reason why the source delivers nothing.
pub(crate) enum StallReason {
    /// A transient error, which may clear by itself or after a change at the broker.
    Passing(StreamError),
    /// The consumer was stopped on purpose.
    Held(Problem),
    /// The user must change the command.
    Lasting(Problem),
}

impl From<StreamError> for StallReason {
    fn from(error: StreamError) -> Self {
        Self::Passing(error)
    }
}

impl ConsumerSpec {
    /// Returns a description of the stream for messages to the user.
    pub(crate) fn title(&self) -> String {
        let site = self.site.as_ref().map(|site| format!(" at {site}")).unwrap_or_default();
        format!("stream {}{site}", self.stream)
    }

    /// Returns the earlier use of the consumer, which need not exist.
    pub(crate) async fn history(&self, streams: &Streams) -> Result<History, StreamError> {
        let info = match streams.consumer_info(&self.stream, &self.name).await {
            Err(error) if error.kind() == Some(ErrorKind::ConsumerNotFound) => return Ok(History::default()),
            result => result?,
        };
        let had_table = !is_declared(&info.config) && info.config.description != RESERVED_DESCRIPTION;
        let schema = info.config.metadata.get(SCHEMA_KEY).cloned();
        Ok(History { is_used: had_table || info.delivered.consumer_seq > 0, schema })
    }

    /// Creates the consumer while the database cannot be opened, so that the store can report its backlog and its
    /// losses. An existing consumer is not changed. Returns true if the consumer suits this forward.
    pub(crate) async fn reserve(&self, streams: &Streams) -> Result<bool, StallReason> {
        let stream = streams.stream_info(&self.stream).await?;
        match streams.consumer_info(&self.stream, &self.name).await {
            Ok(old) => {
                Ok(old.config.description == RESERVED_DESCRIPTION
                    || self.difference(&old.config, &stream, None).is_none())
            }
            Err(error) if error.kind() == Some(ErrorKind::ConsumerNotFound) => {
                self.check_filters(&stream)?;
                let config = self.new_config(&stream, None).description(RESERVED_DESCRIPTION);
                streams.create_consumer(&self.stream, &config).await.map_err(|error| self.classify_error(error))?;
                Ok(true)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Finds, creates or updates the consumer.
    pub(crate) async fn ensure(&mut self, streams: &Streams, to: ReceivingTenant<'_>) -> Result<Consumer, StallReason> {
        let stream = streams.stream_info(&self.stream).await?;
        if to.is_some() {
            self.check_subjects(&stream).map_err(StallReason::Lasting)?;
        }
        let response = match streams.consumer_info(&self.stream, &self.name).await {
            Ok(old) => match self.difference(&old.config, &stream, to) {
                None => Ok(self.record_schema(streams, old).await),
                Some(_) if self.may_update || old.config.description == RESERVED_DESCRIPTION => {
                    self.check_filters(&stream)?;
                    streams.update_consumer(&self.stream, &self.config(old.config, &stream, to)).await
                }
                Some(difference) => {
                    let cause = format!("the consumer {} of {} exists, and {difference}", self.name, self.title());
                    let hint = "give this forward its own with --consumer NAME, or change that one with --update";
                    return Err(StallReason::Lasting(Problem::new(cause, hint)));
                }
            },
            Err(error) if error.kind() == Some(ErrorKind::ConsumerNotFound) => {
                self.check_filters(&stream)?;
                self.check_new(streams, &stream, to).await?;
                streams.create_consumer(&self.stream, &self.new_config(&stream, to)).await
            }
            Err(error) => Err(error),
        };
        let info = response.map_err(|error| self.classify_error(error))?;
        if !is_safe(&info.config, &stream, to) {
            let cause = format!("the consumer {} of {} could lose messages", self.name, self.title());
            return Err(StallReason::Lasting(Problem::new(cause, "give this forward its own with --consumer NAME")));
        }
        // `--update` applies only once. Two running forwards with different filters would otherwise change the consumer
        // back and forth for ever.
        self.may_update = false;
        self.last_stream_created = Some(stream.created);
        Ok(Consumer { info, stream })
    }

    /// Adds the table's schema to a consumer that lacks it. If the client lacks that permission, the forward continues.
    async fn record_schema(&self, streams: &Streams, old: ConsumerInfo) -> ConsumerInfo {
        let Some(schema) = &self.schema else { return old };
        if is_declared(&old.config) || old.config.metadata.get(SCHEMA_KEY) == Some(schema) {
            return old;
        }
        let config = old.config.clone().metadata(SCHEMA_KEY, schema);
        streams.update_consumer(&self.stream, &config).await.unwrap_or(old)
    }

    /// Refuses a stream that has only system subjects, and a `--prefix` that matches none of its subjects.
    fn check_subjects(&self, stream: &StreamInfo) -> Result<(), Problem> {
        let subjects = &stream.config.subjects;
        if subjects.is_empty() {
            return Ok(());
        }
        if subjects.iter().all(|subject| is_special(subject)) {
            let cause = format!("{} has only names of the broker, which never cross", self.title());
            return Err(Problem::new(cause, "buckets, retained messages and advisories stay in their tenant"));
        }
        // Sources and transforms can add subjects that the configuration does not list.
        let has_others =
            !stream.config.sources.is_empty() || stream.json().pointer("/config/subject_transform").is_some();
        if let Some(prefix) = &self.prefix
            && !subjects.iter().any(|subject| prefix.may_apply(subject))
            && !has_others
            && self.last_stream_created.is_none()
        {
            return Err(Problem::new(
                format!("--prefix {prefix} changes no name of {}", self.title()),
                format!("OLD must be the first tokens of a subject: {}", subjects.join(" ")),
            ));
        }
        Ok(())
    }

    /// Refuses a filter in MQTT syntax, unless the stream's subjects contain slashes too.
    fn check_filters(&self, stream: &StreamInfo) -> Result<(), StallReason> {
        let has_slashes = stream.config.subjects.iter().any(|subject| subject.contains('/'));
        if has_slashes {
            return Ok(());
        }
        let Some(filter) = &self.mqtt_style_filter else { return Ok(()) };
        let hint = format!("nothing was changed; write --topic {}", shell_word(filter));
        Err(StallReason::Lasting(Problem::usage(format!("--filter '{filter}' has the form of MQTT"), hint)))
    }

    /// Refuses a new consumer that would send the receiver all messages once more.
    async fn check_new(
        &self,
        streams: &Streams,
        stream: &StreamInfo,
        to: ReceivingTenant<'_>,
    ) -> Result<(), StallReason> {
        // A table drops every duplicate, however late it arrives.
        if to.is_none() {
            return Ok(());
        }
        if self.last_stream_created == Some(stream.created) {
            let cause = format!("its consumer {} was deleted", self.name);
            let hint = "end this command; when it is started again, it begins with the oldest message";
            return Err(StallReason::Held(Problem::new(cause, hint)));
        }
        if self.is_named {
            return Ok(());
        }
        // Rules may forbid this list. The forward must work anyway, so the check is then left out.
        let others = streams.list_consumers(&self.stream).await.unwrap_or_default();
        let is_equivalent =
            |other: &&ConsumerInfo| other.name != self.name && self.difference(&other.config, stream, to).is_none();
        let Some(twin) = others.iter().find(is_equivalent) else { return Ok(()) };
        let cause =
            format!("the consumer {} of {} already forwards these messages to this receiver", twin.name, self.title());
        let hint = format!("continue from its position with --consumer {}; another name sends all again", twin.name);
        Err(StallReason::Lasting(Problem::new(cause, hint)))
    }

    fn new_config(&self, stream: &StreamInfo, to: ReceivingTenant<'_>) -> ConsumerConfig {
        let config = self.config(ConsumerConfig::durable(&self.name), stream, to);
        config.metadata(COUNTED_KEY, format!("{} 0", stream.state.first_seq.saturating_sub(1)))
    }

    /// Returns the settings of a forward, on top of `base`.
    fn config(&self, base: ConsumerConfig, stream: &StreamInfo, to: ReceivingTenant<'_>) -> ConsumerConfig {
        let limit = stream.json().pointer("/config/consumer_limits/max_ack_pending").and_then(Value::as_u64);
        // Without a dead-letter subject, giving up on a message would count as its acknowledgement. If no stream stores
        // this subject, the dead letter stays in its own stream.
        let dead_letter_subject = match base.dead_letter_subject() {
            Some(subject) => subject.to_owned(),
            None => format!("{}-dead", self.stream),
        };
        let base = if needs_dead_letters(stream, to) { base.dead_letter(dead_letter_subject) } else { base };
        let root = match to.and_then(|to| to.all_roots().last()) {
            Some(root) => hex(&root.0),
            None => "none".to_owned(),
        };
        let mut config = base
            .description(&self.purpose)
            .metadata(ROOT_KEY, root)
            .filter_subjects(self.filters(stream))
            .ack_wait(LEASE)
            .backoff([])
            .headers_only(false)
            .max_ack_pending(limit.filter(|limit| *limit > 0).unwrap_or(ACK_PENDING_MAX.unsigned_abs()))
            // A delivery need not wait for the disk, because after a crash it is repeated with the same id.
            .metadata(SYNC_KEY, "acks");
        config.max_deliver = None;
        if let Some(schema) = &self.schema {
            config = config.metadata(SCHEMA_KEY, schema);
        }
        config
    }

    /// Returns the consumer's filters. In a work queue they exclude the schedules, because a delivery would delete
    /// them.
    fn filters(&self, stream: &StreamInfo) -> Vec<String> {
        let config = &stream.config;
        let schedules = format!("{}{SCHEDULES_SUFFIX}.>", self.stream);
        let has_schedules = config.retention == Retention::WorkQueue && config.subjects.contains(&schedules);
        if self.filters.is_empty() && has_schedules && config.sources.is_empty() {
            return config.subjects.iter().filter(|subject| **subject != schedules).cloned().collect();
        }
        self.filters.clone()
    }

    /// Describes how an existing consumer differs from the specified one. Returns `None` if it is suitable.
    fn difference(&self, old: &ConsumerConfig, stream: &StreamInfo, to: ReceivingTenant<'_>) -> Option<String> {
        let mut wanted = self.filters(stream);
        let mut found: Vec<_> = old.filters().collect();
        wanted.sort_unstable();
        found.sort_unstable();
        // A declared consumer has no description of a forward, and keeps its own filters unless the user gives some.
        let accepts_declared = to.is_none() && is_declared(old);
        if old.description.is_empty() && !accepts_declared {
            Some("is not that of a forward".to_owned())
        } else if old.description != self.purpose && !accepts_declared {
            Some(format!("its purpose is '{}'", old.description))
        } else if let Some(schema) = self.other_schema(old) {
            Some(format!("fills the table in the schema {schema}"))
        } else if to.is_some_and(|to| !to.all_roots().any(|root| old.metadata.get(ROOT_KEY) == Some(&hex(&root.0)))) {
            Some("forwards to a fabric with another root".to_owned())
        } else if found != wanted && !(accepts_declared && self.filters.is_empty()) {
            Some(format!("reads {}", if found.is_empty() { "all subjects".to_owned() } else { found.join(" ") }))
        } else if accepts_declared && old.max_deliver.is_some() {
            Some("gives messages up; it needs unlimited deliveries".to_owned())
        } else if !is_safe(old, stream, to) {
            Some("its settings could lose messages".to_owned())
        } else {
            None
        }
    }

    /// Returns the consumer's schema if this forward writes into a different one. Each table would then get only part
    /// of the messages.
    fn other_schema<'c>(&self, old: &'c ConsumerConfig) -> Option<&'c String> {
        let current = self.schema.as_ref()?;
        old.metadata.get(SCHEMA_KEY).filter(|schema| *schema != current)
    }

    /// Classifies an error as a mistake of the user, with a hint, or as transient.
    fn classify_error(&self, error: StreamError) -> StallReason {
        let hint = match error.kind() {
            Some(ErrorKind::FilterOutside) => {
                "each --filter must match subjects of the stream; 'glocal stream info' shows them"
            }
            Some(ErrorKind::FiltersOverlap) => "leave out the narrower --filter",
            Some(ErrorKind::QueueNotUnique | ErrorKind::QueueFilterNotUnique) => {
                "each job of a work queue has one consumer; if the receiver is to get the jobs of the workers, add \
                 --consumer workers --update"
            }
            Some(ErrorKind::InvalidConsumerConfig) => "give this forward its own consumer with --consumer NAME",
            _ => return StallReason::Passing(error),
        };
        StallReason::Lasting(Problem::new(format!("{}: {error}", self.title()), hint))
    }
}

/// Returns access to the store of the forward's stream.
pub(crate) fn streams_at(client: &Client, site: Option<&str>) -> Result<Streams, StreamError> {
    let streams = client.streams(RESPONSE_TIMEOUT).patient();
    Ok(site.map(|site| streams.at_site(site)).transpose()?.unwrap_or(streams))
}

/// Returns true if the store tracks the consumer as that of a forward.
pub(crate) fn is_tracked(info: &ConsumerInfo) -> bool {
    info.json().get("glocal_forward").is_some()
}

/// Returns true for a consumer that no forward has created.
fn is_declared(config: &ConsumerConfig) -> bool {
    config.description.is_empty() && !config.metadata.contains_key(ROOT_KEY)
}

/// Returns true if a message that is given up needs a dead letter. A forward from a log to a table needs none: the log
/// keeps the message, and after a seek the table drops the duplicates of the other messages.
fn needs_dead_letters(stream: &StreamInfo, to: ReceivingTenant<'_>) -> bool {
    to.is_some() || stream.config.retention != Retention::Limits
}

/// Returns true if the configuration cannot lose messages: each is delivered in full, and stays until it is
/// acknowledged or explicitly given up.
fn is_safe(config: &ConsumerConfig, stream: &StreamInfo, to: ReceivingTenant<'_>) -> bool {
    config.ack_policy == AckPolicy::Explicit
        && config.max_deliver.is_none()
        && (config.dead_letter_subject().is_some() || !needs_dead_letters(stream, to))
        && !config.headers_only
        && config.backoff.is_empty()
        && config.ack_wait >= Some(LEASE)
}
