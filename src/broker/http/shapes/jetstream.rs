//! Schemas of the JetStream API's JSON, which the HTTP API passes through unchanged. These types only describe its main
//! fields in the OpenAPI document.
//!
//! The client library's types are not reused: every application would then depend on utoipa, and their Rust fields
//! differ from the JSON.
#![expect(dead_code, reason = "only their schemas are used")]

use std::collections::BTreeMap;

use utoipa::ToSchema;

/// Settings of a stream, with all keys of the JetStream API. Times are in nanoseconds, and -1 means no limit.
#[derive(ToSchema)]
pub(crate) struct StreamConfig {
    /// The default is the stream's name and all subjects below it, and none for a copy.
    subjects: Option<Vec<String>>,
    /// Streams whose messages this one collects.
    sources: Option<Vec<Origin>>,
    mirror: Option<Origin>,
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
    /// Allows `POST /publish?atomic=true`.
    allow_atomic: Option<bool>,
}

/// Stream that a source collects, or that a mirror repeats with its sequences.
#[derive(ToSchema)]
pub(crate) struct Origin {
    name: String,
    external: Option<External>,
    filter_subject: Option<String>,
    opt_start_seq: Option<u64>,
}

/// Store of an origin. The default is that of the copy.
#[derive(ToSchema)]
pub(crate) struct External {
    /// `$JS.<site>.API`, where the site may be `home`, or `*` for all sites.
    #[schema(example = "$JS.plant.API")]
    api: String,
}

/// State of a source or a mirror.
#[derive(ToSchema)]
pub(crate) struct CopyInfo {
    name: String,
    site: Option<String>,
    /// Such as `current`, `copying` or `unreachable`.
    state: String,
    /// Reason why nothing is copied.
    #[schema(value_type = Option<Object>)]
    error: Option<()>,
    /// Number of messages that waited at the origin at the last contact.
    lag: u64,
    /// Nanoseconds since the last contact, or -1 if there was none since the store has opened.
    active: i64,
    /// Nanoseconds since the store has opened, if the last contact was before that.
    active_before: Option<u64>,
    /// False before the first contact, and while the copy is known to lack messages.
    complete: bool,
    /// Name of the copy's consumer at the origin.
    consumer: Option<String>,
    /// Number of messages that the origin deleted before they were copied.
    missed: u64,
    /// Number of further deleted messages of which the origin could not tell if they have matched the filters.
    maybe_missed: Option<u64>,
    /// Number of times that the copy has begun again.
    restarts: u64,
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
    sources: Option<Vec<CopyInfo>>,
    mirror: Option<CopyInfo>,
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
    /// All that counts for the quota: `bytes` and `queued_bytes`.
    used_bytes: Option<u64>,
    queued_bytes: Option<u64>,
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

#[cfg(test)]
mod tests {
    use serde::de::DeserializeOwned;
    use serde_json::{Value, json};
    use utoipa::PartialSchema;

    use super::*;

    /// Asserts that the type `T` has every key of the schema `S`. It ignores unknown keys, but refuses a wrong value.
    fn assert_knows<S: PartialSchema, T: DeserializeOwned>(sample: &Value) {
        assert!(T::deserialize(sample).is_ok(), "{sample}");
        for key in json!(S::schema())["properties"].as_object().unwrap().keys() {
            let mut wrong = sample.clone();
            wrong[key] = json!([[true]]);
            assert!(T::deserialize(wrong).is_err(), "{} lacks '{key}'", std::any::type_name::<T>());
        }
    }

    #[test]
    fn the_home_and_the_client_know_every_described_key() {
        assert_knows::<StreamConfig, glocal_stream::config::StreamConfig>(&json!({}));
        assert_knows::<StreamConfig, glocal_client::StreamConfig>(&json!({}));
        assert_knows::<ConsumerConfig, glocal_stream::config::ConsumerConfig>(&json!({}));
        assert_knows::<ConsumerConfig, glocal_client::ConsumerConfig>(&json!({}));
        assert_knows::<Origin, glocal_client::Source>(&json!({}));
        assert_knows::<CopyInfo, glocal_client::CopyInfo>(&json!({}));
        assert_knows::<StreamState, glocal_client::StreamState>(&json!({}));
        let position = json!({ "consumer_seq": 0, "stream_seq": 0 });
        let info = json!({
            "stream_name": "S", "name": "C", "config": {}, "created": "2030-01-31T08:00:00Z", "delivered": position,
            "ack_floor": position, "num_pending": 0, "num_ack_pending": 0, "num_redelivered": 0, "num_waiting": 0,
        });
        assert_knows::<StreamInfo, glocal_client::StreamInfo>(&info);
        assert_knows::<ConsumerInfo, glocal_client::ConsumerInfo>(&info);
    }
}
