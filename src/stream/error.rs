//! Errors of the JetStream API, with the numbers and texts of nats-server, which clients compare.

use glocal_core::limits::PUBLISH_ACKS_MAX;
use serde::Serialize;

/// Error in an answer. Clients fail on any further key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, thiserror::Error)]
#[error("{description} ({err_code})")]
pub struct ApiError {
    /// Kind of error, as an HTTP status.
    pub code: u16,
    /// Number of the error.
    pub err_code: u16,
    /// Text for people.
    pub description: String,
}

macro_rules! errors {
    ($($(#[$doc:meta])* $name:ident = $code:literal / $err_code:literal, $text:literal;)*) => {
        impl ApiError {
            $($(#[$doc])* pub(crate) fn $name() -> Self { Self::new($code, $err_code, $text) })*
        }
    };
}

errors! {
    bad_request = 400 / 10003, "bad request";
    /// The sender lacks a permission for the names behind the request.
    not_permitted = 403 / 10003, "permission denied for the subjects behind this request";
    /// The sender may not read the messages, so it does not learn their last sequence.
    wrong_hidden_sequence = 400 / 10071, "wrong last sequence";
    resource_limits = 400 / 10002, "resource limits exceeded for account";
    unavailable = 503 / 10008, "JetStream system temporarily unavailable";
    above_rate = 429 / 10167, "too many requests: the answers to gets exceed the tenant's rate limit";
    consumer_not_found = 404 / 10014, "consumer not found";
    consumer_name_differs = 400 / 10017, "consumer name in subject does not match durable name in request";
    too_many_consumers = 400 / 10026, "maximum consumers limit reached";
    too_many_streams = 400 / 10027, "maximum number of streams reached";
    no_memory = 500 / 10028, "insufficient memory resources available";
    no_message = 404 / 10037, "no message found";
    no_storage = 500 / 10047, "insufficient storage resources available";
    message_too_large = 400 / 10054, "message size exceeds maximum allowed";
    stream_name_differs = 400 / 10056, "stream name in subject does not match request";
    cannot_delete = 500 / 10057, "message delete not permitted";
    stream_exists = 400 / 10058, "stream name already in use with a different configuration";
    stream_not_found = 404 / 10059, "stream not found";
    other_stream = 400 / 10060, "expected stream does not match";
    subjects_overlap = 400 / 10065, "subjects overlap with an existing stream";
    replicas = 500 / 10074, "replicas > 1 not supported in non-clustered mode";
    subject_full = 503 / 10077, "maximum messages per subject exceeded";
    messages_full = 503 / 10077, "maximum messages exceeded";
    bytes_full = 503 / 10077, "maximum bytes exceeded";
    filter_outside = 400 / 10093, "consumer filter subject is not a valid subset of the interest subjects";
    queue_needs_acks = 400 / 10098, "workqueue stream requires explicit ack";
    queue_not_unique = 400 / 10099, "multiple non-filtered consumers not allowed on workqueue stream";
    queue_filter_not_unique = 400 / 10100, "filtered consumer not unique on workqueue stream";
    queue_deliver_all = 400 / 10101, "consumer must be deliver all on workqueue stream";
    sealed = 400 / 10109, "invalid operation on sealed stream";
    cannot_purge = 500 / 10110, "stream purge not permitted";
    no_rollup = 500 / 10111, "rollup not permitted";
    backoff_too_long = 400 / 10116, "'backoff' has more times than 'max_deliver' allows deliveries";
    filter_differs = 400 / 10131, "Consumer create request did not match filtered subject from create subject";
    names_differ = 400 / 10132, "consumer name and durable name have to be equal if both are provided";
    two_filters = 400 / 10136, "consumer cannot have both FilterSubject and FilterSubjects specified";
    filters_overlap = 400 / 10138, "consumer subject filters cannot overlap";
    consumer_exists = 400 / 10148, "consumer already exists";
    consumer_missing = 400 / 10149, "consumer does not exist";
    invalid_ttl = 400 / 10165, "invalid per-message TTL";
    no_ttl = 400 / 10166, "per-message TTL is disabled";
    api_level = 412 / 10185, "JetStream minimum api level required";
    no_schedules = 400 / 10188, "message schedules is disabled";
    schedule_pattern = 400 / 10189, "message schedules pattern is invalid";
    schedule_target = 400 / 10190, "message schedules target is invalid";
    schedule_ttl = 400 / 10191, "message schedules invalid per-message TTL";
    expiring_schedule = 400 / 10165, "a schedule cannot have 'Nats-TTL': use 'Nats-Schedule-TTL' for its messages";
    schedule_rollup = 400 / 10192, "message schedules invalid rollup";
    scheduler = 400 / 10212, "message schedules invalid scheduler";
    wildcard_subject = 400 / 10003, "the subject of a stored message has no wildcards";
    several_messages = 400 / 10003, "'batch' and 'multi_last' need a direct get";
    too_many_subjects = 400 / 10003, "too many subjects match: use a narrower filter";
    too_many_passed_jobs = 400 / 10012, "the new filter matches too many older jobs: repeat the update while no message \
        is open, or delete the consumer and create it again";
    damaged = 500 / 10008, "a stored value is damaged: ask the operator to read the broker's log";
    no_acknowledgement = 400 / 10003, "'Glocal-Acks' takes the subjects of acknowledgements, which begin with '$JS.ACK.'";
    acks_not_explicit = 400 / 10003, "'Glocal-Acks' needs a consumer with the ack policy 'explicit'";
    merge_header = 400 / 10003, "the header 'Glocal-Merge' is 'true' or 'false'";
    bad_reset = 400 / 10204, "invalid reset sequence";
}

impl ApiError {
    /// Returns an error.
    pub(crate) fn new(code: u16, err_code: u16, description: impl Into<String>) -> Self {
        Self { code, err_code, description: description.into() }
    }

    /// Stream configuration that cannot be used.
    pub(crate) fn stream_config(reason: impl Into<String>) -> Self {
        Self::new(500, 10052, reason)
    }

    /// Consumer configuration that cannot be used.
    pub(crate) fn consumer_config(reason: impl Into<String>) -> Self {
        Self::new(400, 10012, reason)
    }

    /// Feature that a publish asks for by a header, and that this version does not have.
    pub(crate) fn unsupported_header(name: &str) -> Self {
        Self::new(400, 10003, format!("the header '{name}' is not supported, and the message was not stored"))
    }

    /// Stream that could grow larger than all streams of its tenant together.
    pub(crate) fn above_quota(quota_bytes: u64) -> Self {
        let Self { code, err_code, description } = Self::no_storage();
        Self::new(
            code,
            err_code,
            format!("{description}: max_bytes is above the tenant's quota of {quota_bytes} bytes"),
        )
    }

    /// Acknowledgement in `Glocal-Acks` that is not for the latest delivery of an open message.
    pub(crate) fn stale_delivery(subject: &str) -> Self {
        Self::new(412, 10071, format!("stale delivery, so nothing was stored: {subject}"))
    }

    pub(crate) fn too_many_acks() -> Self {
        Self::new(400, 10003, format!("'Glocal-Acks' has at most {PUBLISH_ACKS_MAX} subjects"))
    }

    pub(crate) fn sequence_not_found(seq: u64) -> Self {
        Self::new(400, 10043, format!("sequence {seq} not found"))
    }

    pub(crate) fn wrong_last_id(id: &str) -> Self {
        Self::new(400, 10070, format!("wrong last msg ID: {id}"))
    }

    pub(crate) fn wrong_last_sequence(seq: u64) -> Self {
        Self::new(400, 10071, format!("wrong last sequence: {seq}"))
    }
}
