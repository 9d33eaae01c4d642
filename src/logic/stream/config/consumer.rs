//! Defines and validates the configuration of a JetStream consumer, and fills in its defaults.

use std::collections::BTreeMap;

use glocal_core::jetstream::{ApiError, DEAD_LETTER_KEY, ErrorKind, ORDER_KEY, SYNC_KEY, is_valid_name};
use glocal_core::limits::ACK_PENDING_MAX;
use glocal_core::name::RawFilter;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::ignored::{is_from_server, overridden_keys};
use super::{Retention, StreamConfig, UNLIMITED, is_default, parse_filters, parse_literal_subject};
use crate::clock;
use crate::limits::LEASE_MS_MIN;

mod priority;
mod push;

pub use priority::PriorityPolicy;
pub(crate) use priority::is_group_name;

/// Default number of pulls that can wait at one consumer.
const PULLS_WAITING_DEFAULT: i64 = 512;
/// Maximum number of pulls that can wait at one consumer.
const PULLS_WAITING_MAX: i64 = 4096;

/// Position in the stream at which a new consumer starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeliverPolicy {
    /// The first message of the stream.
    #[default]
    All,
    /// The last message that matches.
    Last,
    /// The next message that is published.
    New,
    /// The message with a given sequence.
    ByStartSequence,
    /// The first message at or after a given time.
    ByStartTime,
    /// The last message of each subject.
    LastPerSubject,
}

/// Acknowledgements that a consumer expects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AckPolicy {
    /// No acknowledgements: a message counts as processed when it is sent.
    #[default]
    None,
    /// An acknowledgement also covers all lower sequences.
    All,
    /// Every message is acknowledged.
    Explicit,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum ReplayPolicy {
    #[default]
    #[serde(rename = "instant")]
    AtOnce,
    /// Accepted without effect.
    Original,
}

/// Configuration of a consumer. Times are in nanoseconds, and `-1` means no limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConsumerConfig {
    #[serde(skip_serializing_if = "is_default")]
    durable_name: String,
    /// Name, unique in the stream.
    #[serde(skip_serializing_if = "is_default")]
    pub name: String,
    #[serde(skip_serializing_if = "is_default")]
    description: String,
    /// Position at which delivery starts.
    pub deliver_policy: DeliverPolicy,
    /// First sequence, for [`DeliverPolicy::ByStartSequence`].
    #[serde(skip_serializing_if = "is_default")]
    pub opt_start_seq: u64,
    /// First time, for [`DeliverPolicy::ByStartTime`].
    #[serde(skip_serializing_if = "is_default")]
    pub opt_start_time: Option<String>,
    /// Acknowledgements that the consumer expects.
    pub ack_policy: AckPolicy,
    /// Duration of a lease.
    #[serde(skip_serializing_if = "is_default")]
    pub ack_wait: u64,
    /// Maximum number of deliveries of a message.
    #[serde(skip_serializing_if = "is_default")]
    pub max_deliver: i64,
    /// Durations of the leases for successive deliveries. The last one applies to all further deliveries.
    #[serde(skip_serializing_if = "is_default")]
    pub backoff: Vec<u64>,
    #[serde(skip_serializing_if = "is_default")]
    filter_subject: String,
    #[serde(skip_serializing_if = "is_default")]
    filter_subjects: Vec<String>,
    replay_policy: ReplayPolicy,
    #[serde(skip_serializing_if = "is_default")]
    rate_limit_bps: u64,
    #[serde(skip_serializing_if = "is_default")]
    sample_freq: String,
    /// Maximum number of waiting pulls.
    #[serde(skip_serializing_if = "is_default")]
    pub max_waiting: i64,
    /// Maximum number of messages that are delivered and not acknowledged.
    #[serde(skip_serializing_if = "is_default")]
    pub max_ack_pending: i64,
    /// Maximum number of unacknowledged messages for each subject.
    #[serde(skip_serializing_if = "is_default")]
    pub max_ack_pending_per_subject: i64,
    /// Subject whose subscribers get the messages, or empty for a pull consumer.
    #[serde(skip_serializing_if = "is_default")]
    pub deliver_subject: String,
    /// Queue group of a push consumer's subscribers, or empty.
    #[serde(skip_serializing_if = "is_default")]
    pub deliver_group: String,
    /// Idle time after which a push consumer sends a heartbeat, or 0.
    #[serde(skip_serializing_if = "is_default")]
    pub idle_heartbeat: i64,
    /// True if a push consumer's subscribers must respond to periodic flow control requests.
    #[serde(skip_serializing_if = "is_default")]
    pub flow_control: bool,
    /// True if messages are delivered without their payload.
    #[serde(skip_serializing_if = "is_default")]
    pub headers_only: bool,
    /// Maximum number of messages that one pull may request, or 0.
    #[serde(skip_serializing_if = "is_default")]
    pub max_batch: i64,
    /// Longest time that one pull may wait, or 0.
    #[serde(skip_serializing_if = "is_default")]
    pub max_expires: i64,
    /// Maximum number of bytes that one pull may request, or 0.
    #[serde(skip_serializing_if = "is_default")]
    pub max_bytes: i64,
    /// Time without a pull or listener after which the consumer is deleted, or 0.
    #[serde(skip_serializing_if = "is_default")]
    pub inactive_threshold: u64,
    num_replicas: u32,
    #[serde(skip_serializing_if = "is_default")]
    mem_storage: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) metadata: BTreeMap<String, String>,
    /// Time until which nothing is delivered.
    #[serde(skip_serializing_if = "is_default")]
    pub pause_until: Option<String>,
    /// Names of the priority groups. With a priority policy, each pull must name one of them.
    #[serde(skip_serializing_if = "is_default")]
    pub priority_groups: Vec<String>,
    /// Rule that chooses among the waiting pulls.
    #[serde(skip_serializing_if = "is_default")]
    pub priority_policy: PriorityPolicy,
    /// Time without a pull after which a pinned worker is unpinned.
    #[serde(skip_serializing_if = "is_default")]
    pub priority_timeout: i64,
}

/// Metadata key that enables fencing: only the latest delivery of a message can acknowledge it.
const FENCED_KEY: &str = "glocal.fenced";

/// Selects which responses of a consumer wait until their changes are on stable storage. All other changes are stored
/// shortly after the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SyncPolicy {
    /// Deliveries, and the responses to acknowledgements.
    All,
    /// Only the responses to acknowledgements.
    Acknowledgements,
    Nothing,
}

impl SyncPolicy {
    fn parse(text: &str) -> Option<Self> {
        match text {
            "all" => Some(Self::All),
            "acks" => Some(Self::Acknowledgements),
            "none" => Some(Self::Nothing),
            _ => None,
        }
    }
}

impl ConsumerConfig {
    /// Keys of the metadata that are settings.
    pub(crate) const METADATA: [&str; 4] = [DEAD_LETTER_KEY, ORDER_KEY, FENCED_KEY, SYNC_KEY];

    /// Removes `ORDER_KEY` from an update's metadata, if the update changes `max_ack_pending_per_subject` to `written`
    /// while leaving that key unchanged. The key sets the same limit, and would otherwise override the change.
    pub(crate) fn drop_stale_order_key(&self, written: Option<&Value>, update: &mut Map<String, Value>) {
        let is_changed = written.is_some_and(|max| max.as_i64().unwrap_or(0) != self.max_ack_pending_per_subject);
        if let Some(metadata) = update.get_mut("metadata").and_then(Value::as_object_mut)
            && is_changed
            && metadata.get(ORDER_KEY).and_then(Value::as_str) == self.metadata.get(ORDER_KEY).map(String::as_str)
        {
            metadata.remove(ORDER_KEY);
        }
    }

    /// Reads the configuration in a request.
    ///
    /// # Errors
    /// The first setting that is malformed.
    pub(crate) fn read(settings: &Map<String, Value>) -> Result<Self, ApiError> {
        Self::deserialize(settings).map_err(|error| ApiError::invalid_json(&error))
    }

    /// Checks the configuration for a stream, and fills in the defaults.
    ///
    /// # Errors
    /// The first setting that cannot be used.
    pub(crate) fn complete(mut self, stream: &StreamConfig) -> Result<Self, ApiError> {
        if !self.durable_name.is_empty() {
            if !self.name.is_empty() && self.name != self.durable_name {
                return Err(ApiError::names_differ());
            }
            self.name = self.durable_name.clone();
        }
        if !is_valid_name(&self.name) {
            return Err(ApiError::consumer_config("a consumer's name is one word without '.', '*', '>' and slashes"));
        }

        self.check_push(stream)?;
        self.complete_priority()?;

        // The stream's limits also act as defaults, and take precedence over the general defaults.
        let limits = stream.consumer_limits();
        // A push consumer without acknowledgements must not have `max_ack_pending`, so it gets no default.
        let refuses_max_ack_pending = self.is_push() && self.ack_policy == AckPolicy::None;
        if self.max_ack_pending == 0 && !refuses_max_ack_pending {
            self.max_ack_pending = limits.max_ack_pending.unwrap_or(0);
        }
        if self.inactive_threshold == 0 {
            self.inactive_threshold = limits.inactive_threshold.unwrap_or(0);
        }
        self.fill_defaults()?;
        // The checks see the defaults too, because those are stored like any other value.
        self.check_limits(stream)?;
        self.check(stream)?;
        Ok(self)
    }

    fn fill_defaults(&mut self) -> Result<(), ApiError> {
        /// Default of `ack_wait`, as in nats-server.
        const ACK_WAIT_NS: u64 = 30_000_000_000;
        /// Default of `inactive_threshold` for a consumer that is not durable, as in nats-server.
        const INACTIVE_THRESHOLD_NS: u64 = 5_000_000_000;
        // With a backoff, `ack_wait` only reports the length of the first lease.
        if let Some(first) = self.backoff.first() {
            self.ack_wait = *first;
        }
        let acknowledges = self.ack_policy != AckPolicy::None;
        if self.ack_wait == 0 && acknowledges {
            self.ack_wait = ACK_WAIT_NS;
        }
        if self.max_deliver <= 0 {
            self.max_deliver = UNLIMITED;
        }
        if self.max_waiting <= 0 {
            self.max_waiting = if self.is_push() { 0 } else { PULLS_WAITING_DEFAULT };
        }
        self.idle_heartbeat = self.idle_heartbeat.max(0);
        self.max_waiting = self.max_waiting.min(PULLS_WAITING_MAX);
        if acknowledges {
            /// Default of `max_ack_pending`, as in nats-server.
            const ACK_PENDING_DEFAULT: i64 = 1000;
            self.max_ack_pending = match self.max_ack_pending {
                0 => ACK_PENDING_DEFAULT,
                pending if (1..=ACK_PENDING_MAX).contains(&pending) => pending,
                // Unacknowledged messages are tracked in memory, so even "no limit" is capped.
                _ => ACK_PENDING_MAX,
            };
        }
        if let Some(text) = self.metadata.get(ORDER_KEY) {
            self.max_ack_pending_per_subject = text
                .parse()
                .map_err(|_| ApiError::consumer_config(format!("the metadata '{ORDER_KEY}' is not a number")))?;
        }
        self.max_ack_pending_per_subject = self.max_ack_pending_per_subject.max(0);
        // No client resumes a consumer that is not durable, so it must expire.
        if self.durable_name.is_empty() && self.inactive_threshold == 0 {
            self.inactive_threshold = INACTIVE_THRESHOLD_NS;
        }
        // A client that sends back the configuration from a response must get an equal configuration.
        self.metadata.retain(|key, _| !is_from_server(key));
        Ok(())
    }

    fn check(&self, stream: &StreamConfig) -> Result<(), ApiError> {
        let is_limited = self.max_deliver != UNLIMITED;
        if is_limited && self.max_deliver < saturating_i64(self.backoff.len()) {
            return Err(ApiError::backoff_too_long());
        }
        self.check_deliver_policy()?;
        if let Some(text) = &self.pause_until
            && clock::parse(text).is_none()
        {
            return Err(ApiError::consumer_config("'pause_until' is not a time in RFC 3339"));
        }
        // A job is removed by its own acknowledgement, so a consumer must see every job and acknowledge each one.
        if stream.retention == Retention::WorkQueue {
            if self.ack_policy != AckPolicy::Explicit {
                return Err(ApiError::queue_needs_acks());
            }
            if self.deliver_policy != DeliverPolicy::All {
                return Err(ApiError::queue_deliver_all());
            }
        }
        if self.dead_letter().is_some_and(|text| parse_literal_subject(text).is_none()) {
            return Err(ApiError::consumer_config(format!("the metadata '{DEAD_LETTER_KEY}' is not a subject")));
        }
        if self.metadata.get(SYNC_KEY).is_some_and(|text| SyncPolicy::parse(text).is_none()) {
            return Err(ApiError::consumer_config(format!(
                "the metadata '{SYNC_KEY}' must be 'all', 'acks' or 'none'"
            )));
        }
        Ok(())
    }

    /// Checks that the deliver policy has the settings that it needs, and no start of another policy.
    fn check_deliver_policy(&self) -> Result<(), ApiError> {
        for (policy, is_set, names) in [
            (DeliverPolicy::ByStartSequence, self.opt_start_seq > 0, "'by_start_sequence' and 'opt_start_seq'"),
            (DeliverPolicy::ByStartTime, self.start_ns().is_some(), "'by_start_time' and 'opt_start_time'"),
        ] {
            if (self.deliver_policy == policy) != is_set {
                let reason = format!("the deliver policy {names} must be set together");
                return Err(ApiError::new(ErrorKind::InvalidDeliverPolicy, reason));
            }
        }
        if self.deliver_policy == DeliverPolicy::LastPerSubject
            && self.filter_subject.is_empty()
            && self.filter_subjects.is_empty()
        {
            let reason = "the deliver policy 'last_per_subject' needs a filter subject";
            return Err(ApiError::new(ErrorKind::InvalidDeliverPolicy, reason));
        }
        Ok(())
    }

    /// Checks the configuration against the `consumer_limits` of its stream.
    ///
    /// # Errors
    /// The first setting that is too high.
    pub(crate) fn check_limits(&self, stream: &StreamConfig) -> Result<(), ApiError> {
        let limits = stream.consumer_limits();
        if let Some(max) = limits.max_ack_pending
            && self.max_ack_pending > max
        {
            let reason = format!("consumer max ack pending exceeds system limit of {max}");
            return Err(ApiError::new(ErrorKind::MaxAckPendingAboveLimit, reason));
        }
        if let Some(max) = limits.inactive_threshold
            && self.inactive_threshold > max
        {
            let reason = format!("inactive_threshold is above the stream's limit of {max} ns");
            return Err(ApiError::new(ErrorKind::InactiveThresholdAboveLimit, reason));
        }
        Ok(())
    }

    /// Checks a request with `pedantic`, whose sender does not want the limits of the stream as defaults.
    ///
    /// # Errors
    /// The first setting that the stream would supply.
    pub(crate) fn check_pedantic(&self, stream: &StreamConfig) -> Result<(), ApiError> {
        let limits = stream.consumer_limits();
        let supplied = [
            ("max_ack_pending", self.max_ack_pending == 0 && limits.max_ack_pending.is_some()),
            ("inactive_threshold", self.inactive_threshold == 0 && limits.inactive_threshold.is_some()),
        ];
        let Some((name, _)) = supplied.into_iter().find(|(_, is_supplied)| *is_supplied) else { return Ok(()) };
        let reason = format!("pedantic mode: {name} must be set if it's configured in stream limits");
        Err(ApiError::new(ErrorKind::Pedantic, reason))
    }

    /// Returns the names of the settings in a request that this completed configuration has lowered or overridden.
    pub(crate) fn overridden_settings(&self, settings: &Map<String, Value>) -> Vec<&'static str> {
        let keys = ["max_ack_pending", "max_waiting", "ack_wait", "max_ack_pending_per_subject", "inactive_threshold"];
        let mut names = overridden_keys(settings, self, &keys);
        // For the other settings, a negative number selects the default.
        names.retain(|name| *name == "max_ack_pending" || settings.get(*name).is_some_and(Value::is_u64));
        names
    }

    /// Returns the names of the settings that are stored without effect.
    pub(crate) fn ignored(&self) -> impl Iterator<Item = &'static str> {
        let is_too_short = |ns: &u64| self.ack_policy != AckPolicy::None && *ns < LEASE_MS_MIN * 1_000_000;
        let settings = [
            ("ack_wait", self.backoff.is_empty() && is_too_short(&self.ack_wait)),
            ("backoff", self.backoff.iter().any(is_too_short)),
            ("replay_policy", self.replay_policy == ReplayPolicy::Original),
            ("rate_limit_bps", self.rate_limit_bps != 0),
            ("sample_freq", !self.sample_freq.is_empty()),
            ("deliver_group", !self.deliver_group.is_empty() && !self.is_push()),
            ("num_replicas", self.num_replicas > 1),
            ("mem_storage", self.mem_storage && !self.is_ephemeral_without_acks()),
        ];
        settings.into_iter().filter(|(_, is_used)| *is_used).map(|(name, _)| name)
    }

    /// Returns the parsed filters. An empty list matches the whole stream.
    ///
    /// # Errors
    /// Filters that overlap or are malformed.
    pub(crate) fn filters(&self) -> Result<Vec<RawFilter>, ApiError> {
        if !self.filter_subject.is_empty() && !self.filter_subjects.is_empty() {
            return Err(ApiError::two_filters());
        }
        let texts = match self.filter_subject.as_str() {
            // `>` matches the whole stream, which is the same as having no filter.
            "" | ">" => self.filter_subjects.clone(),
            one => vec![one.to_owned()],
        };
        parse_filters(&texts, ApiError::filters_overlap)
    }

    /// Parses the filters of a consumer that has no configuration yet.
    ///
    /// # Errors
    /// Filters that overlap or are malformed.
    pub(crate) fn parse_filters(texts: &[String]) -> Result<Vec<RawFilter>, ApiError> {
        parse_filters(texts, ApiError::filters_overlap)
    }

    /// Returns the only filter of the configuration, for use in the subject of a request. Returns an empty string if
    /// there are none or several.
    pub(crate) fn filter_text(&self) -> &str {
        match (self.filter_subject.as_str(), self.filter_subjects.as_slice()) {
            ("", [one]) => one,
            (one, _) => one,
        }
    }

    /// Returns the start time in nanoseconds since 1970.
    pub(crate) fn start_ns(&self) -> Option<u64> {
        clock::parse(self.opt_start_time.as_ref()?)
    }

    /// Returns the end of a pause in nanoseconds since 1970, or 0.
    pub(crate) fn pause_ns(&self) -> u64 {
        self.pause_until.as_ref().and_then(|text| clock::parse(text)).unwrap_or(0)
    }

    /// Returns the length of the lease after `deliveries` deliveries, in nanoseconds.
    pub(crate) fn lease_ns(&self, deliveries: u32) -> u64 {
        // The last entry of the backoff applies to all later deliveries.
        let index = (deliveries.saturating_sub(1) as usize).min(self.backoff.len().saturating_sub(1));
        self.backoff.get(index).copied().unwrap_or(self.ack_wait)
    }

    /// Returns true if a message has been delivered as often as is allowed.
    pub(crate) fn is_delivery_limit_reached(&self, deliveries: u32) -> bool {
        self.max_deliver > 0 && i64::from(deliveries) >= self.max_deliver
    }

    /// Returns the subject for dead letters, if one is configured.
    pub(crate) fn dead_letter(&self) -> Option<&str> {
        self.metadata.get(DEAD_LETTER_KEY).map(String::as_str)
    }

    /// Returns the maximum number of unacknowledged messages of one subject.
    pub(crate) fn pending_per_subject_max(&self) -> Option<u32> {
        if self.ack_policy == AckPolicy::None {
            return None;
        }
        u32::try_from(self.max_ack_pending_per_subject).ok().filter(|max| *max > 0)
    }

    /// Returns true if only the latest delivery of a message can acknowledge it. Ordering by subject requires this,
    /// because a late acknowledgement would release the next message while another worker is still processing the
    /// previous one.
    pub(crate) fn is_fenced(&self) -> bool {
        let is_on = |value: &String| !["false", "0"].contains(&value.as_str());
        self.pending_per_subject_max().is_some() || self.metadata.get(FENCED_KEY).is_some_and(is_on)
    }

    pub(crate) fn sync_policy(&self) -> SyncPolicy {
        self.metadata.get(SYNC_KEY).and_then(|text| SyncPolicy::parse(text)).unwrap_or(SyncPolicy::All)
    }

    /// Returns true if the consumer is deleted when it is not used.
    pub(crate) const fn is_ephemeral(&self) -> bool {
        self.inactive_threshold > 0
    }

    /// Returns true if the consumer has a durable name, under which its workers can resume it.
    pub(crate) const fn is_durable(&self) -> bool {
        !self.durable_name.is_empty()
    }

    /// Returns the name that a request gave. The durable name takes precedence.
    pub(crate) fn given_name(&self) -> &str {
        if self.durable_name.is_empty() { &self.name } else { &self.durable_name }
    }

    /// Sets a name that the home has generated, unless the configuration already has one.
    pub(crate) fn with_generated_name(self, name: &str) -> Self {
        if self.name.is_empty() && self.durable_name.is_empty() { Self { name: name.to_owned(), ..self } } else { self }
    }
}

fn saturating_i64(number: usize) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::read_json;

    fn read(settings: &str, stream: &str) -> Result<ConsumerConfig, ApiError> {
        let (stream, _) = StreamConfig::read(stream.as_bytes()).unwrap();
        let config = read_json::<ConsumerConfig>(settings.as_bytes())?.complete(&stream)?;
        config.filters()?;
        Ok(config)
    }

    const QUEUE: &str = r#"{"name":"S","subjects":["a.>"],"retention":"workqueue"}"#;
    const LOG: &str = r#"{"name":"S","subjects":["a.>"]}"#;

    #[test]
    fn a_complete_configuration_is_accepted_again() {
        let config = read(r#"{"durable_name":"C","ack_policy":"explicit","filter_subject":"a.b"}"#, QUEUE).unwrap();
        assert_eq!((config.name.as_str(), config.max_ack_pending, config.max_waiting), ("C", 1000, 512));
        assert_eq!((config.ack_wait, config.is_ephemeral()), (30_000_000_000, false));
        assert_eq!(read(&serde_json::to_string(&config).unwrap(), QUEUE).unwrap(), config);
    }

    #[test]
    fn settings_that_cannot_be_honoured_are_refused() {
        for (settings, stream, number) in [
            (r#""ack_policy":"none""#, QUEUE, 10098),
            (r#""ack_policy":"explicit","deliver_policy":"new""#, QUEUE, 10101),
            (r#""filter_subject":"a.b","filter_subjects":["a.c"]"#, LOG, 10136),
            (r#""filter_subjects":["a.b","a.*"]"#, LOG, 10138),
            (r#""durable_name":"D""#, LOG, 10132),
            (r#""backoff":[1,2,3],"max_deliver":2"#, LOG, 10116),
            (r#""deliver_subject":"x.*""#, LOG, 10079),
            (r#""deliver_subject":"x..y""#, LOG, 10112),
            (r#""deliver_subject":"T.other.bulk.x""#, LOG, 10112),
            (r#""deliver_subject":"$JS.API.INFO""#, LOG, 10112),
            (r#""deliver_subject":"a.b""#, LOG, 10081),
            (r#""deliver_subject":"x","max_waiting":1"#, LOG, 10080),
            (r#""deliver_subject":"x","max_ack_pending":1"#, LOG, 10082),
            (r#""deliver_subject":"x","idle_heartbeat":99999999"#, LOG, 10083),
            (r#""deliver_subject":"x","flow_control":true"#, LOG, 10108),
            (r#""deliver_subject":"x","deliver_group":"a b""#, LOG, 10012),
            (r#""idle_heartbeat":1000000000"#, LOG, 10088),
            (r#""flow_control":true"#, LOG, 10089),
            (r#""deliver_policy":"by_start_sequence""#, LOG, 10094),
            (r#""opt_start_seq":2"#, LOG, 10094),
            (r#""metadata":{"glocal.dead_letter":"a b"}"#, LOG, 10012),
            (r#""metadata":{"glocal.sync":"never"}"#, LOG, 10012),
        ] {
            let error = read(&format!(r#"{{"name":"C",{settings}}}"#), stream).unwrap_err();
            assert_eq!(error.err_code, number, "{settings}: {error}");
        }
    }

    #[test]
    fn leases_follow_the_backoff() {
        let config = read(r#"{"name":"C","ack_policy":"explicit","backoff":[1,20,300],"max_deliver":5}"#, LOG).unwrap();
        assert_eq!([1, 2, 3, 4].map(|deliveries| config.lease_ns(deliveries)), [1, 20, 300, 300]);
        assert_eq!([4, 5].map(|deliveries| config.is_delivery_limit_reached(deliveries)), [false, true]);
        assert_eq!(config.ack_wait, 1);
    }
}
