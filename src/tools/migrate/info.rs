//! Parses the NATS server's descriptions of its JetStream streams and consumers, and derives the facts that a migration
//! needs.

use std::fmt;
use std::ops::RangeInclusive;

use serde::Deserialize;
use serde_json::{Map, Value};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::server::DialledInfo;

/// Description of the consumers that the migration creates for reading.
pub(crate) const OWN_DESCRIPTION: &str = "glocal migrate";
/// `max_payload` of a nats-server without that setting, in bytes.
const PAYLOAD_BYTES_DEFAULT: u64 = 1024 * 1024;

/// Information about a stream.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(crate) struct Stream {
    pub(crate) config: Map<String, Value>,
    /// Creation time, which distinguishes the stream from an earlier one with the same name.
    pub(crate) created: String,
    pub(crate) state: StreamState,
    #[serde(default)]
    domain: String,
    cluster: Option<Cluster>,
    /// Maximum size of a response, in bytes, if responses may cross a leaf node's link. The dialled server closes that
    /// link when a larger response arrives.
    #[serde(skip)]
    pub(crate) link_bytes_max: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
struct Cluster {
    name: String,
    leader: String,
}

impl Stream {
    pub(crate) fn name(&self) -> &str {
        text(&self.config, "name")
    }

    /// Returns true if a consumer deletes no messages, and keeps none from deletion.
    pub(crate) fn is_log(&self) -> bool {
        text(&self.config, "retention") == "limits"
    }

    /// Returns true if a message stays only while some consumer needs it.
    pub(crate) fn has_interest_retention(&self) -> bool {
        text(&self.config, "retention") == "interest"
    }

    /// Returns true if a setting is present, and is neither false nor zero.
    pub(crate) fn is_enabled(&self, setting: &str) -> bool {
        self.config.get(setting).is_some_and(|value| *value != false && *value != 0)
    }

    /// Returns the value of a limit, or `None` if the stream has none.
    pub(crate) fn limit(&self, setting: &str) -> Option<u64> {
        self.config.get(setting)?.as_u64().filter(|limit| *limit > 0)
    }

    pub(crate) fn subjects(&self) -> impl Iterator<Item = &str> {
        texts(&self.config, "subjects")
    }

    /// Sets `link_bytes_max` if the stream is remote from the dialled server. A client cannot distinguish a gateway
    /// from a leaf node's link, so only the dialled server and its cluster count as near.
    pub(crate) fn with_link_limit(self, dialled: &DialledInfo) -> Self {
        let is_in_cluster = |cluster: &Cluster| {
            cluster.leader == dialled.server_name || (!cluster.name.is_empty() && cluster.name == dialled.cluster)
        };
        let is_other_domain = dialled.jetstream && self.domain != dialled.domain;
        let is_on_dialled = match &self.cluster {
            Some(cluster) => is_in_cluster(cluster),
            None => dialled.jetstream,
        };
        let is_near = !is_other_domain && is_on_dialled;
        let payload_bytes_max = u64::try_from(dialled.max_payload).ok().filter(|bytes| *bytes > 0);
        let link_bytes_max = if is_near { None } else { Some(payload_bytes_max.unwrap_or(PAYLOAD_BYTES_DEFAULT)) };
        Self { link_bytes_max, ..self }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct StreamState {
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    pub(crate) first_seq: u64,
    pub(crate) last_seq: u64,
    pub(crate) last_ts: String,
}

impl StreamState {
    /// Returns the sequences from the first message to the last one. Without messages, it is the empty range after the
    /// last one.
    pub(crate) const fn sequences(&self) -> RangeInclusive<u64> {
        let first = if self.messages == 0 { self.last_seq.saturating_add(1) } else { self.first_seq };
        first..=self.last_seq
    }

    /// Returns those of [`Self::sequences`] that follow `seq`.
    pub(crate) fn unread_after(&self, seq: u64) -> RangeInclusive<u64> {
        seq.saturating_add(1).max(*self.sequences().start())..=self.last_seq
    }
}

impl fmt::Display for StreamState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} messages from {} to {}", self.messages, self.first_seq, self.last_seq)
    }
}

/// Information about a consumer.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Consumer {
    pub(crate) name: String,
    pub(crate) config: Map<String, Value>,
    created: String,
    delivered: SequencePair,
    ack_floor: SequencePair,
    pub(crate) num_ack_pending: u64,
    pub(crate) num_pending: u64,
    #[serde(default)]
    num_waiting: u64,
    #[serde(default)]
    push_bound: bool,
    priority_groups: Option<Vec<PriorityGroup>>,
}

#[derive(Clone, Debug, Deserialize)]
struct PriorityGroup {
    #[serde(default)]
    pinned_client_id: String,
}

/// Purpose of a consumer, which determines whether it is migrated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Clients resume from the consumer. Only these consumers are migrated.
    Workers,
    /// A watch or an ordered consumer, which its client recreates.
    Reader,
    /// The server replicates to a mirror or a source through the consumer.
    Copy,
    /// A migration reads through the consumer.
    Migration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub(crate) struct SequencePair {
    consumer_seq: u64,
    stream_seq: u64,
}

impl Consumer {
    pub(crate) fn purpose(&self) -> Purpose {
        let is_on = |key: &str| self.config.get(key).is_some_and(|value| *value == true);
        let ack_policy = text(&self.config, "ack_policy");
        // An operator can create the consumer of a mirror in advance. Only its policy `flow_control` then identifies
        // it.
        if is_on("direct") || is_on("sourcing") || ack_policy == "flow_control" {
            Purpose::Copy
        } else if !text(&self.config, "durable_name").is_empty() || ack_policy != "none" {
            Purpose::Workers
        } else if text(&self.config, "description") == OWN_DESCRIPTION {
            Purpose::Migration
        } else {
            Purpose::Reader
        }
    }

    pub(crate) fn is_pinned(&self) -> bool {
        self.priority_groups.iter().flatten().any(|group| !group.pinned_client_id.is_empty())
    }

    /// Returns true if the consumer begins with the last message of each subject, and so skips older ones.
    pub(crate) fn skips_superseded(&self) -> bool {
        text(&self.config, "deliver_policy") == "last_per_subject"
    }

    /// Returns the consumer's filters. A consumer without filters gets all messages.
    pub(crate) fn filters(&self) -> impl Iterator<Item = &str> {
        let single = Some(text(&self.config, "filter_subject")).filter(|filter| !filter.is_empty());
        single.into_iter().chain(texts(&self.config, "filter_subjects"))
    }

    /// Returns the highest sequence that the consumer has delivered.
    pub(crate) const fn delivered_seq(&self) -> u64 {
        self.delivered.stream_seq
    }

    /// Returns true if a worker waits for messages.
    pub(crate) const fn has_waiting_worker(&self) -> bool {
        self.num_waiting > 0 || self.push_bound
    }

    /// Returns the values that change when a worker receives or finishes a message.
    pub(crate) fn progress(&self) -> (&str, u64, SequencePair) {
        (&self.name, self.delivered.consumer_seq, self.ack_floor)
    }

    /// Returns the sequence and the time before which the consumer needs no message. If in doubt, it chooses an earlier
    /// start, so that messages are duplicated rather than lost.
    pub(crate) fn start(&self) -> (u64, Option<&str>) {
        if self.num_ack_pending == 0 {
            return (self.delivered.stream_seq.saturating_add(1), None);
        }
        // The acknowledgement floor may be 0 until the first acknowledgement, regardless of the consumer's start.
        let first = self.config.get("opt_start_seq").and_then(Value::as_u64).unwrap_or(0);
        let since = match text(&self.config, "deliver_policy") {
            _ if self.ack_floor.stream_seq > 0 => None,
            "new" => Some(self.created.as_str()),
            "by_start_time" => Some(text(&self.config, "opt_start_time")),
            _ => None,
        };
        (self.ack_floor.stream_seq.saturating_add(1).max(first), since)
    }

    /// Returns the configuration with the consumer's name, which the server may have generated.
    pub(crate) fn named_config(&self) -> Map<String, Value> {
        let mut config = self.config.clone();
        config.insert("name".to_owned(), self.name.clone().into());
        config
    }
}

fn text<'c>(config: &'c Map<String, Value>, key: &str) -> &'c str {
    config.get(key).and_then(Value::as_str).unwrap_or_default()
}

fn texts<'c>(config: &'c Map<String, Value>, key: &str) -> impl Iterator<Item = &'c str> + use<'c> {
    config.get(key).and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str)
}

/// Returns a time of RFC 3339 in nanoseconds since 1970.
pub(crate) fn time_ns(text: &str) -> Option<u64> {
    OffsetDateTime::parse(text, &Rfc3339).ok()?.unix_timestamp_nanos().max(0).try_into().ok()
}

#[cfg(test)]
pub(crate) mod tests {
    use glocal_stream::protocol::Message;
    use serde_json::json;

    use super::*;

    pub(crate) const SECOND_NS: u64 = 1_000_000_000;

    /// Returns a stream without gaps.
    pub(crate) fn stream(config: &Value, messages: u64, bytes: u64) -> Stream {
        let state =
            json!({ "messages": messages, "bytes": bytes, "first_seq": 1, "last_seq": messages, "last_ts": "" });
        serde_json::from_value(json!({ "config": config, "created": "", "state": state })).unwrap()
    }

    pub(crate) fn consumer(config: &Value, floor: u64, delivered: u64, open: u64) -> Consumer {
        let consumer = json!({
            "name": "c", "config": config, "created": "then", "num_ack_pending": open, "num_pending": 0,
            "delivered": { "consumer_seq": 9, "stream_seq": delivered }, "ack_floor": { "consumer_seq": 0, "stream_seq": floor },
        });
        serde_json::from_value(consumer).unwrap()
    }

    /// Returns a message whose time in seconds is its sequence.
    pub(crate) fn message(seq: u64, subject: &str, headers: &[&str]) -> Message {
        let lines: String = headers.iter().flat_map(|line| [line, "\r\n"]).collect();
        let headers = if lines.is_empty() { lines } else { format!("NATS/1.0\r\n{lines}\r\n") };
        Message { seq, ns: seq * SECOND_NS, subject: subject.into(), headers: headers.into(), payload: "".into() }
    }

    #[test]
    fn a_consumer_starts_at_its_first_unfinished_message() {
        let start = |config: Value, floor: u64, open: u64| {
            let consumer = consumer(&config, floor, 90, open);
            let (seq, time) = consumer.start();
            (seq, time.map(str::to_owned))
        };
        assert_eq!(start(json!({}), 0, 0), (91, None));
        assert_eq!(start(json!({ "deliver_policy": "new" }), 80, 2), (81, None));
        assert_eq!(start(json!({ "deliver_policy": "new" }), 0, 2), (1, Some("then".to_owned())));
        assert_eq!(start(json!({ "opt_start_seq": 70 }), 0, 2), (70, None));
    }

    #[test]
    fn only_the_consumers_of_workers_move() {
        for (config, purpose) in [
            (json!({ "durable_name": "c", "ack_policy": "none" }), Purpose::Workers),
            (json!({ "ack_policy": "explicit" }), Purpose::Workers),
            (json!({ "ack_policy": "none" }), Purpose::Reader),
            (json!({ "ack_policy": "none", "description": OWN_DESCRIPTION }), Purpose::Migration),
            (json!({ "durable_name": "c", "ack_policy": "flow_control" }), Purpose::Copy),
            (json!({ "durable_name": "c", "ack_policy": "all", "sourcing": true }), Purpose::Copy),
            (json!({ "ack_policy": "none", "direct": true }), Purpose::Copy),
        ] {
            assert_eq!(consumer(&config, 0, 0, 0).purpose(), purpose, "{config}");
        }
    }

    #[test]
    fn only_the_dialled_server_and_its_cluster_are_near() {
        let link = |dialled: Value, domain: &str, cluster: Option<(&str, &str)>| {
            let cluster = cluster.map(|(name, leader)| Cluster { name: name.to_owned(), leader: leader.to_owned() });
            let stream = Stream { domain: domain.to_owned(), cluster, ..stream(&json!({}), 0, 0) };
            stream.with_link_limit(&serde_json::from_value(dialled).unwrap()).link_bytes_max
        };
        let hub =
            || json!({ "server_name": "a", "cluster": "hub", "jetstream": true, "domain": "d", "max_payload": 9 });
        assert_eq!(link(hub(), "d", None), None);
        assert_eq!(link(hub(), "d", Some(("", "a"))), None);
        assert_eq!(link(hub(), "d", Some(("hub", "b"))), None);
        assert_eq!(link(hub(), "leaf", Some(("hub", "a"))), Some(9));
        assert_eq!(link(hub(), "d", Some(("leaf", "b"))), Some(9), "a leaf can extend the domain of its hub");
        let bare = || json!({ "server_name": "a", "cluster": "hub" });
        assert_eq!(link(bare(), "d", Some(("hub", "b"))), None, "not each server of a cluster has JetStream");
        assert_eq!(link(bare(), "", None), Some(PAYLOAD_BYTES_DEFAULT));
    }
}
