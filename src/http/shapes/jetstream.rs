//! JSON of the JetStream API, which passes unchanged. These types only describe its main keys in the OpenAPI document.
#![expect(dead_code, reason = "only their schemas are used")]

use std::collections::BTreeMap;

use utoipa::ToSchema;

/// Settings of a stream, with all keys of the JetStream API. Times are in nanoseconds, and -1 means no limit.
#[derive(ToSchema)]
pub(crate) struct StreamConfig {
    /// The default is the stream's name and all subjects below it.
    subjects: Option<Vec<String>>,
    /// `limits` (default), `workqueue` or `interest`.
    #[schema(example = "workqueue")]
    retention: Option<String>,
    /// A full stream deletes its `old` messages (default), or refuses `new` ones.
    #[schema(example = "new")]
    discard: Option<String>,
    description: Option<String>,
    max_age: Option<i64>,
    max_msgs: Option<i64>,
    max_bytes: Option<i64>,
    max_msgs_per_subject: Option<i64>,
    duplicate_window: Option<i64>,
}

/// Settings of a consumer, with all keys of the JetStream API. Times are in nanoseconds, and -1 means no limit.
#[derive(ToSchema)]
pub(crate) struct ConsumerConfig {
    filter_subjects: Option<Vec<String>>,
    /// `explicit` (default), `all` or `none`.
    #[schema(example = "explicit")]
    ack_policy: Option<String>,
    /// Length of a lease. The default is 30 s.
    ack_wait: Option<i64>,
    max_deliver: Option<i64>,
    max_ack_pending: Option<i64>,
    description: Option<String>,
    metadata: Option<BTreeMap<String, String>>,
}

#[derive(ToSchema)]
pub(crate) struct StreamInfo {
    config: StreamConfig,
    state: StreamState,
    created: String,
}

#[derive(ToSchema)]
pub(crate) struct StreamState {
    messages: u64,
    bytes: u64,
    first_seq: u64,
    last_seq: u64,
    consumer_count: u64,
}

#[derive(ToSchema)]
pub(crate) struct ConsumerInfo {
    stream_name: String,
    name: String,
    config: ConsumerConfig,
    /// Number of messages that were not delivered yet.
    num_pending: u64,
    /// Number of messages that wait for an acknowledgement.
    num_ack_pending: u64,
    /// Number of waiting pulls.
    num_waiting: u64,
}

/// Part of a list. The next one begins at `offset` plus the number of items.
#[derive(ToSchema)]
pub(crate) struct Page {
    total: u64,
    offset: u64,
    limit: u64,
    streams: Option<Vec<StreamInfo>>,
    consumers: Option<Vec<ConsumerInfo>>,
    #[schema(value_type = Option<Vec<Object>>)]
    messages: Option<()>,
    #[schema(value_type = Option<Vec<Object>>)]
    metrics: Option<()>,
}

/// Usage of the caller's tenant.
#[derive(ToSchema)]
pub(crate) struct Usage {
    streams: u64,
    consumers: u64,
    messages: u64,
    bytes: u64,
    published: u64,
    delivered: u64,
    acknowledged: u64,
    dead: u64,
    limits: BTreeMap<String, u64>,
}

/// Result of a change. Each key belongs to some of the routes.
#[derive(ToSchema)]
pub(crate) struct Done {
    success: Option<bool>,
    purged: Option<u64>,
    redriven: Option<u64>,
    paused: Option<bool>,
}

/// An OpenAPI document.
#[derive(ToSchema)]
pub(crate) struct Document {
    openapi: String,
}
