//! Catalogue of the errors of the JetStream API, with the numbers and texts of nats-server, which NATS clients compare.
//!
//! The number and the code together determine the kind of an error. Glocal's code matches on kinds, never on
//! descriptions.

use crate::limits::{ATOMIC_BATCH_BYTES_MAX, ATOMIC_BATCH_MESSAGES_MAX, PUBLISH_ACKS_MAX, STREAM_REQUEST_BYTES_MAX};

/// Error in a response of the JetStream API.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{description} ({err_code})")]
pub struct ApiError {
    /// Class of the error, as an HTTP status.
    pub code: u16,
    /// Number of the error.
    pub err_code: u64,
    /// Human-readable description.
    pub description: String,
}

macro_rules! catalogue {
    ($($(#[$doc:meta])* $kind:ident $(, $constructor:ident)? = $code:literal / $number:literal, $text:literal;)*) => {
        /// Kind of an error of the JetStream API.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[non_exhaustive]
        pub enum ErrorKind {
            $(#[doc = concat!($number, ", code ", $code, ": `", $text, "`.")] $(#[$doc])* $kind,)*
        }

        impl ErrorKind {
            /// All kinds, sorted by number. If two kinds share a number, the general one is first.
            pub const ALL: &[Self] = &[$(Self::$kind,)*];

            /// Returns the number, which is `err_code` in responses.
            #[must_use]
            pub const fn number(self) -> u64 {
                match self { $(Self::$kind => $number,)* }
            }

            /// Returns the class as an HTTP status, which is `code` in responses.
            #[must_use]
            pub const fn code(self) -> u16 {
                match self { $(Self::$kind => $code,)* }
            }

            /// Returns the general description. A response may have a more specific one.
            #[must_use]
            pub const fn description(self) -> &'static str {
                match self { $(Self::$kind => $text,)* }
            }
        }

        impl ApiError {
            $($(
                /// Returns the error of this kind, with its general description.
                #[must_use]
                pub fn $constructor() -> Self { ErrorKind::$kind.into() }
            )?)*
        }
    };
}

catalogue! {
    ResourceLimits, resource_limits = 400 / 10002, "resource limits exceeded for account";
    BadRequest, bad_request = 400 / 10003, "bad request";
    /// The tenant's rules do not allow the agent to read or write these subjects.
    NotPermitted, not_permitted = 403 / 10003, "permission denied for the subjects behind this request";
    /// The home is too busy, or cannot use its store. The same request may succeed later.
    Unavailable, unavailable = 503 / 10008, "JetStream system temporarily unavailable";
    Damaged, damaged = 500 / 10008, "a stored value is damaged: ask the operator to read the broker's log";
    InvalidConsumerConfig = 400 / 10012, "invalid consumer configuration";
    ConsumerNameInUse, consumer_name_in_use = 400 / 10013, "consumer name already in use";
    ConsumerNotFound, consumer_not_found = 404 / 10014, "consumer not found";
    ConsumerNameDiffers, consumer_name_differs = 400 / 10017,
        "consumer name in subject does not match durable name in request";
    InvalidJson = 400 / 10025, "invalid JSON";
    TooManyConsumers, too_many_consumers = 400 / 10026, "maximum consumers limit reached";
    TooManyStreams, too_many_streams = 400 / 10027, "maximum number of streams reached";
    NoMemory, no_memory = 500 / 10028, "insufficient memory resources available";
    MirrorSetupFailed, mirror_setup_failed = 500 / 10029, "the mirror cannot copy from its origin";
    MirrorMessageSize, mirror_message_size = 400 / 10030, "stream mirror must have max message size >= source";
    MirrorWithSources, mirror_with_sources = 400 / 10031, "stream mirrors can not also contain other sources";
    MirrorWithTwoStarts, mirror_with_two_starts = 400 / 10032,
        "stream mirrors can not have both start seq and start time configured";
    MirrorWithSubjects, mirror_with_subjects = 400 / 10034, "stream mirrors can not contain subjects";
    NoMessage, no_message = 404 / 10037, "no message found";
    BodyNotEmpty, body_not_empty = 400 / 10038, "expected an empty request payload";
    NotEnabled = 503 / 10039, "JetStream not enabled for account";
    UnknownSite = 400 / 10039, "the tenant has no such site";
    SequenceNotFound = 400 / 10043, "sequence not found";
    SourceSetupFailed, source_setup_failed = 500 / 10045, "the source cannot copy from its origin";
    SourceMessageSize, source_message_size = 400 / 10046, "stream source must have max message size >= target";
    NoStorage, no_storage = 500 / 10047, "insufficient storage resources available";
    InvalidStreamConfig = 500 / 10052, "invalid stream configuration";
    CopyLoop, copy_loop = 508 / 10052, "detected cycle";
    MessageTooLarge, message_too_large = 400 / 10054, "message size exceeds maximum allowed";
    MirrorFixed, mirror_fixed = 400 / 10055, "stream mirror configuration can not be updated";
    StreamNameDiffers, stream_name_differs = 400 / 10056, "stream name in subject does not match request";
    CannotDelete, cannot_delete = 500 / 10057, "message delete not permitted";
    StreamExists, stream_exists = 400 / 10058, "stream name already in use with a different configuration";
    StreamNotFound, stream_not_found = 404 / 10059, "stream not found";
    OtherStream, other_stream = 400 / 10060, "expected stream does not match";
    WrongSite = 412 / 10060, "expected site does not match";
    SubjectsOverlap, subjects_overlap = 400 / 10065, "subjects overlap with an existing stream";
    WrongLastId = 400 / 10070, "wrong last msg ID";
    /// A sender that may not read the messages does not learn their last sequence.
    WrongLastSequence, wrong_hidden_sequence = 400 / 10071, "wrong last sequence";
    /// An acknowledgement in `Glocal-Acks` is not for the latest delivery of an open message.
    StaleDelivery = 412 / 10071, "stale delivery, so nothing was stored";
    Replicas, replicas = 500 / 10074, "replicas > 1 not supported in non-clustered mode";
    /// The stream discards new messages, and has reached a limit of messages or bytes.
    StreamFull = 503 / 10077, "the stream is full";
    DeliverSubjectWildcards = 400 / 10079, "consumer deliver subject has wildcards";
    PushMaxWaiting = 400 / 10080, "consumer in push mode can not set max waiting";
    DeliverCycle = 400 / 10081, "consumer deliver subject forms a cycle";
    MaxAckPendingNeedsAcks = 400 / 10082, "consumer requires ack policy for max ack pending";
    HeartbeatTooShort = 400 / 10083, "consumer idle heartbeat needs to be >= 100ms";
    HeartbeatNeedsPush = 400 / 10088, "consumer idle heartbeat requires a push based consumer";
    FlowControlNeedsPush = 400 / 10089, "consumer flow control requires a push based consumer";
    FilterOutside, filter_outside = 400 / 10093,
        "consumer filter subject is not a valid subset of the interest subjects";
    InvalidDeliverPolicy = 400 / 10094, "invalid deliver policy";
    QueueNeedsAcks, queue_needs_acks = 400 / 10098, "workqueue stream requires explicit ack";
    QueueNotUnique, queue_not_unique = 400 / 10099, "multiple non-filtered consumers not allowed on workqueue stream";
    QueueFilterNotUnique, queue_filter_not_unique = 400 / 10100, "filtered consumer not unique on workqueue stream";
    QueueDeliverAll, queue_deliver_all = 400 / 10101, "consumer must be deliver all on workqueue stream";
    FlowControlNeedsHeartbeats = 400 / 10108, "consumer with flow control also needs heartbeats";
    SealedStream, sealed = 400 / 10109, "invalid operation on sealed stream";
    CannotPurge, cannot_purge = 500 / 10110, "stream purge not permitted";
    NoRollup, no_rollup = 500 / 10111, "rollup not permitted";
    InvalidDeliverSubject = 400 / 10112, "invalid push consumer deliver subject";
    BackoffTooLong, backoff_too_long = 400 / 10116, "'backoff' has more times than 'max_deliver' allows deliveries";
    /// `glocal migrate` is filling the stream, and has not opened it yet.
    StreamClosed = 500 / 10118, "stream is offline";
    MaxAckPendingAboveLimit = 400 / 10121, "max_ack_pending is above the stream's limit";
    FilterDiffers, filter_differs = 400 / 10131,
        "Consumer create request did not match filtered subject from create subject";
    NamesDiffer, names_differ = 400 / 10132, "consumer name and durable name have to be equal if both are provided";
    TwoFilters, two_filters = 400 / 10136, "consumer cannot have both FilterSubject and FilterSubjects specified";
    FiltersOverlap, filters_overlap = 400 / 10138, "consumer subject filters cannot overlap";
    DuplicateSource, duplicate_source = 400 / 10140, "duplicate source configuration detected";
    SourceName, source_name = 400 / 10141, "sourced stream name is invalid";
    MirrorName, mirror_name = 400 / 10142, "mirrored stream name is invalid";
    MirrorWithFirstSequence, mirror_with_first_sequence = 400 / 10143,
        "stream mirrors can not have first sequence configured";
    SourceTwoFilters, source_two_filters = 400 / 10144,
        "source with multiple subject transforms cannot also have a single subject filter";
    SourceFilter, source_filter = 400 / 10145, "source transform source: invalid subject";
    SourceTransform, source_transform = 400 / 10146, "source transform: invalid mapping destination";
    SourceFiltersOverlap, source_filters_overlap = 400 / 10147, "source filters can not overlap";
    /// The existing consumer's settings differ from those of the request.
    ConsumerExists, consumer_exists = 400 / 10148, "consumer already exists";
    /// Only an update gets this error.
    ConsumerMissing, consumer_missing = 400 / 10149, "consumer does not exist";
    MirrorTwoFilters, mirror_two_filters = 400 / 10150,
        "mirror with multiple subject transforms cannot also have a single subject filter";
    MirrorFilter, mirror_filter = 400 / 10151, "mirror transform source: invalid subject";
    MirrorFiltersOverlap, mirror_filters_overlap = 400 / 10152, "mirror subject filters can not overlap";
    InactiveThresholdAboveLimit = 400 / 10153, "inactive_threshold is above the stream's limit";
    MirrorTransform, mirror_transform = 400 / 10154, "mirror transform: invalid mapping destination";
    TransformSource = 400 / 10155, "stream transform source: invalid subject";
    TransformDestination = 400 / 10156, "stream transform: invalid mapping destination";
    Pedantic = 400 / 10157, "pedantic mode: a setting is missing";
    PolicyWithoutGroup = 400 / 10159, "Setting PriorityPolicy requires at least one PriorityGroup to be set";
    UnknownGroup = 400 / 10160, "Provided priority group does not exist for this consumer";
    EmptyGroupName = 400 / 10161, "Group name cannot be an empty string";
    InvalidGroupName = 400 / 10162,
        "Valid priority group name must match A-Z, a-z, 0-9, -_/=)+ and may not exceed 16 characters";
    ConditionInBatch = 400 / 10164, "wrong last sequence";
    InvalidTtl, invalid_ttl = 400 / 10165, "invalid per-message TTL";
    NoTtl, no_ttl = 400 / 10166, "per-message TTL is disabled";
    AboveRate, above_rate = 429 / 10167, "too many requests: the answers to gets exceed the tenant's rate limit";
    NoCounters = 400 / 10168, "message counters is disabled";
    IncrementMissing = 400 / 10169, "message counter increment is missing";
    IncrementWithPayload = 400 / 10170, "message counter has payload";
    InvalidIncrement = 400 / 10171, "message counter increment is invalid";
    BrokenCounter = 400 / 10172, "message counter is broken";
    MirrorWithCounters = 400 / 10173, "stream mirrors can not also calculate counters";
    NoAtomicBatches = 400 / 10174, "atomic publish is disabled";
    BatchSequenceMissing = 400 / 10175, "atomic publish sequence is missing";
    BatchIncomplete = 400 / 10176, "atomic publish batch is incomplete";
    HeaderInBatch = 400 / 10177, "atomic publish unsupported header used";
    PushWithGroups = 400 / 10178, "priority groups can not be used with push consumers";
    InvalidBatchId = 400 / 10179, "atomic publish batch ID is invalid";
    ApiLevel, api_level = 412 / 10185, "JetStream minimum api level required";
    MirrorWithSchedules, mirror_with_schedules = 400 / 10186, "stream mirrors can not also schedule messages";
    SourceWithSchedules, source_with_schedules = 400 / 10187, "stream source can not also schedule messages";
    NoSchedules, no_schedules = 400 / 10188, "message schedules is disabled";
    SchedulePattern, schedule_pattern = 400 / 10189, "message schedules pattern is invalid";
    ScheduleTarget, schedule_target = 400 / 10190, "message schedules target is invalid";
    ScheduleTtl, schedule_ttl = 400 / 10191, "message schedules invalid per-message TTL";
    ScheduleRollup, schedule_rollup = 400 / 10192, "message schedules invalid rollup";
    GroupsWithoutPolicy = 400 / 10196, "consumer can not have priority groups when policy is none";
    TimeoutWithoutPolicy = 400 / 10197, "PinnedTTL cannot be set when PriorityPolicy is none";
    MirrorWithAtomicBatches = 400 / 10198, "stream mirrors can not also use atomic publishing";
    BatchTooLarge = 400 / 10199, "atomic publish batch is too large";
    InvalidBatchCommit = 400 / 10200, "atomic publish batch commit is invalid";
    DuplicateInBatch = 400 / 10201, "atomic publish batch contains duplicate message id";
    BadReset, bad_reset = 400 / 10204, "invalid reset sequence";
    NoFastBatches = 400 / 10205, "batch publish is disabled";
    InvalidFastReply = 400 / 10206, "batch publish pattern is invalid";
    InvalidFastId = 400 / 10207, "batch publish ID is invalid";
    UnknownFastBatch = 400 / 10208, "batch publish ID unknown";
    MirrorWithFastBatches = 400 / 10209, "stream mirrors can not also use batch publishing";
    TooManyAtomicBatches = 429 / 10210, "atomic publish too many inflight";
    TooManyFastBatches = 429 / 10211, "batch publish too many inflight";
    Scheduler, scheduler = 400 / 10212, "message schedules invalid scheduler";
    ScheduleTimeZone, schedule_time_zone = 400 / 10223, "message schedules time zone is invalid";
}

/// Defines constructors for errors whose description is more specific than that of their kind.
macro_rules! wordings {
    ($($constructor:ident($($argument:ident: $type:ty),*) = $kind:ident, $text:literal;)*) => {
        impl ApiError {
            $(
                #[doc = concat!("Returns [`ErrorKind::", stringify!($kind), "`] as `", $text, "`.")]
                #[must_use]
                pub fn $constructor($($argument: $type),*) -> Self {
                    Self::new(ErrorKind::$kind, format!($text))
                }
            )*
        }
    };
}

wordings! {
    request_too_large() = BadRequest, "the request is larger than {STREAM_REQUEST_BYTES_MAX} bytes";
    wildcard_subject() = BadRequest, "the subject of a stored message has no wildcards";
    several_messages() = BadRequest, "'batch' and 'multi_last' need a direct get";
    too_many_subjects() = BadRequest, "too many subjects match: use a narrower filter";
    no_acknowledgement() = BadRequest,
        "'Glocal-Acks' takes the subjects of acknowledgements, which begin with '$JS.ACK.'";
    acks_not_explicit() = BadRequest, "'Glocal-Acks' needs a consumer with the ack policy 'explicit'";
    too_many_acks() = BadRequest, "'Glocal-Acks' has at most {PUBLISH_ACKS_MAX} subjects";
    merge_header() = BadRequest, "the header 'Glocal-Merge' is 'true' or 'false'";
    unsupported_header(name: &str) = BadRequest, "the header '{name}' is not supported, and the message was not stored";
    too_many_passed_jobs() = InvalidConsumerConfig, "the new filter matches too many older jobs: repeat the update \
        while no message is open, or delete the consumer and create it again";
    invalid_json(cause: &dyn std::fmt::Display) = InvalidJson, "invalid JSON: {cause}";
    sequence_not_found(seq: u64) = SequenceNotFound, "sequence {seq} not found";
    above_quota(quota_bytes: u64) = NoStorage,
        "insufficient storage resources available: max_bytes is above the tenant's quota of {quota_bytes} bytes";
    overbooked(allowed_bytes: u64) = NoStorage,
        "insufficient storage resources available: max_bytes can be at most {allowed_bytes} bytes, because all \
         max_bytes and the shares of MQTT must fit the quota together: lower a limit, or raise stream_bytes";
    unknown_site(site: &str) = UnknownSite, "the tenant has no site '{site}': check the name, or ask the operator to add it";
    wrong_site(expected: &str, actual: &str) = WrongSite,
        "the message is for '{expected}', but it has reached '{actual}' and was not stored";
    wrong_last_id(id: &str) = WrongLastId, "wrong last msg ID: {id}";
    wrong_last_sequence(seq: u64) = WrongLastSequence, "wrong last sequence: {seq}";
    stale_delivery(subject: &str) = StaleDelivery, "stale delivery, so nothing was stored: {subject}";
    subject_full() = StreamFull, "maximum messages per subject exceeded";
    messages_full() = StreamFull, "maximum messages exceeded";
    bytes_full() = StreamFull, "maximum bytes exceeded";
    header_in_batch(name: &str) = HeaderInBatch, "atomic publish unsupported header used: {name}";
    batch_too_long() = BatchTooLarge, "atomic publish batch is too large: {ATOMIC_BATCH_MESSAGES_MAX}";
    batch_too_large() = BatchTooLarge, "atomic publish batch is too large: more than {ATOMIC_BATCH_BYTES_MAX} bytes";
    too_many_batch_acks() = BadRequest, "a batch has at most {ATOMIC_BATCH_MESSAGES_MAX} subjects in 'Glocal-Acks'";
    expiring_schedule() = InvalidTtl, "a schedule cannot have 'Nats-TTL': use 'Nats-Schedule-TTL' for its messages";
}

impl ErrorKind {
    /// Returns the kind of a response's error. For an unknown code, returns the general kind of the number.
    #[must_use]
    pub fn of(code: u16, number: u64) -> Option<Self> {
        let mut kinds = Self::with_number(number);
        kinds.clone().find(|kind| kind.code() == code).or_else(|| kinds.next())
    }

    /// Returns the kinds that have this number. The general one is first.
    pub fn with_number(number: u64) -> impl Iterator<Item = Self> + Clone {
        Self::ALL.iter().copied().filter(move |kind| kind.number() == number)
    }
}

impl ApiError {
    /// Returns an error with a custom description.
    pub fn new(kind: ErrorKind, description: impl Into<String>) -> Self {
        Self { code: kind.code(), err_code: kind.number(), description: description.into() }
    }

    /// Returns the error for a stream configuration that cannot be used.
    pub fn stream_config(reason: impl Into<String>) -> Self {
        Self::new(ErrorKind::InvalidStreamConfig, reason)
    }

    /// Returns the error for a consumer configuration that cannot be used.
    pub fn consumer_config(reason: impl Into<String>) -> Self {
        Self::new(ErrorKind::InvalidConsumerConfig, reason)
    }

    /// Returns the error for an update of a consumer's setting that cannot change. nats-server gives it the code 500.
    #[must_use]
    pub fn fixed_setting(reason: &str) -> Self {
        Self { code: 500, ..Self::consumer_config(reason) }
    }

    /// Returns true if the error is of this kind.
    #[must_use]
    pub fn is(&self, kind: ErrorKind) -> bool {
        self.err_code == kind.number() && ErrorKind::of(self.code, self.err_code) == Some(kind)
    }
}

impl From<ErrorKind> for ApiError {
    fn from(kind: ErrorKind) -> Self {
        Self::new(kind, kind.description())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_and_number_find_each_kind() {
        assert!(ErrorKind::ALL.is_sorted_by_key(|kind| kind.number()));
        for &kind in ErrorKind::ALL {
            assert_eq!(ErrorKind::of(kind.code(), kind.number()), Some(kind));
        }
        assert!(ApiError::fixed_setting("").is(ErrorKind::InvalidConsumerConfig));
        assert!(!ApiError::damaged().is(ErrorKind::Unavailable));
        assert_eq!(ErrorKind::of(400, 1), None);
    }
}
