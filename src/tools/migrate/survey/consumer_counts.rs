//! Predicts how a migration changes each consumer's backlog. It compares the messages that the consumer gets in Glocal
//! with those that it has not finished on the NATS server.
//!
//! The server reports how many messages are *open* (delivered and unacknowledged), but not which. In Glocal the
//! consumer therefore starts at its acknowledgement floor, and gets the finished messages after that floor again. Their
//! number is that of all delivered messages, less the open ones.

use std::ops::RangeInclusive;

use glocal_core::name::{RawFilter, RawName};
use glocal_stream::protocol::Message;

use super::{Note, NoteKind};
use crate::info::{Consumer, Purpose, Stream, time_ns};

/// Counts for the consumers of one stream, which are built up message by message.
pub(super) struct ConsumerCounts<'s> {
    stream: &'s Stream,
    consumers: Vec<MovedConsumer<'s>>,
    /// Number of messages that no consumer will get, because no filter matches or a consumer has passed them.
    passed_over: u64,
}

/// Consumer that is migrated.
struct MovedConsumer<'s> {
    consumer: &'s Consumer,
    filters: Vec<RawFilter>,
    /// Range of sequences in which the consumer may get messages that it does not need.
    doubtful: RangeInclusive<u64>,
    start_ns: u64,
    /// Number of messages in that range that the consumer needs.
    needed: u64,
    /// Number of messages in that range that the consumer gets in Glocal.
    delivered: u64,
}

impl<'s> ConsumerCounts<'s> {
    pub(super) fn new(stream: &'s Stream, consumers: &'s [Consumer]) -> Self {
        let moving = consumers.iter().filter(|consumer| consumer.purpose() == Purpose::Workers);
        Self {
            stream,
            consumers: moving.map(|consumer| MovedConsumer::new(stream, consumer)).collect(),
            passed_over: 0,
        }
    }

    /// Returns the sequences whose messages [`Self::add`] needs.
    pub(super) fn sequences(&self) -> RangeInclusive<u64> {
        let (first, last) = self.stream.state.sequences().into_inner();
        if self.stream.has_interest_retention() {
            return first..=last;
        }
        // In a log, only the doubtful ranges matter. A work queue is read from its start, to find stranded jobs.
        let is_log = self.stream.is_log();
        let ranges =
            self.consumers.iter().map(|consumer| &consumer.doubtful).filter(|range| !is_log || !range.is_empty());
        let start = match ranges.clone().map(|range| *range.start()).min() {
            Some(start) if is_log => start,
            _ => first,
        };
        let end = ranges.map(|range| *range.end()).max().unwrap_or(0);
        start.max(first)..=end.min(last)
    }

    /// Counts a message for each consumer that will get it in Glocal.
    pub(super) fn add(&mut self, message: &Message) {
        // The copying pass refuses a message with an invalid subject, and reports it.
        let Ok(subject) = RawName::parse(message.subject.as_bytes()) else { return };
        let (mut is_matched, mut is_delivered) = (false, false);
        for consumer in self.consumers.iter_mut().filter(|consumer| consumer.matches(subject)) {
            let is_after_start = message.seq >= *consumer.doubtful.start() && message.ns >= consumer.start_ns;
            consumer.delivered += u64::from(is_after_start && consumer.doubtful.contains(&message.seq));
            is_matched = true;
            is_delivered |= is_after_start;
        }
        // In a work queue, a job that no filter matches waits for a consumer on both sides, so it is not counted.
        self.passed_over += u64::from(!is_delivered && (is_matched || self.stream.has_interest_retention()));
    }

    pub(super) fn notes(&self) -> Vec<Note> {
        let mut notes = Vec::new();
        for MovedConsumer { consumer, needed, delivered, .. } in &self.consumers {
            let counts = [
                (NoteKind::Open, consumer.num_ack_pending),
                (NoteKind::Repeated, delivered.saturating_sub(*needed)),
                (NoteKind::Pinned, u64::from(consumer.is_pinned())),
            ];
            notes.extend(counts.map(|(kind, count)| Note { kind, consumer: Some(consumer.name.clone()), count }));
        }
        if !self.stream.is_log() {
            let kind = if self.stream.has_interest_retention() { NoteKind::Unwanted } else { NoteKind::Stranded };
            notes.push(Note { kind, consumer: None, count: self.passed_over });
        }
        notes
    }
}

impl<'s> MovedConsumer<'s> {
    fn new(stream: &Stream, consumer: &'s Consumer) -> Self {
        let (start, since) = consumer.start();
        // A consumer that skips superseded messages on the server gets them in Glocal, up to the end of the stream.
        let (end, needed) = if consumer.skips_superseded() {
            (stream.state.last_seq, consumer.num_ack_pending.saturating_add(consumer.num_pending))
        } else {
            (consumer.delivered_seq(), consumer.num_ack_pending)
        };
        // The dry run refuses a consumer with a filter that does not parse.
        let filters = consumer.filters().filter_map(|text| RawFilter::parse(text.as_bytes()).ok()).collect();
        let start_ns = since.and_then(time_ns).unwrap_or(0);
        Self { consumer, filters, doubtful: start..=end, start_ns, needed, delivered: 0 }
    }

    fn matches(&self, subject: RawName<'_>) -> bool {
        self.filters.is_empty() || self.filters.iter().any(|filter| filter.matches(subject))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::NoteKind::{Open, Repeated, Stranded, Unwanted};
    use super::*;
    use crate::info::tests::{consumer, message, stream};

    /// Returns the counts for 1,000 messages, of which the even ones have the subject `even`.
    fn counts(retention: &str, consumers: &[Consumer]) -> Vec<(NoteKind, u64)> {
        let stream = stream(&json!({ "retention": retention }), 1000, 0);
        let mut counts = ConsumerCounts::new(&stream, consumers);
        for seq in counts.sequences() {
            counts.add(&message(seq, if seq % 2 == 0 { "even" } else { "odd" }, &[]));
        }
        counts.notes().into_iter().filter(|note| note.count > 0).map(|note| (note.kind, note.count)).collect()
    }

    #[test]
    fn finished_messages_behind_an_open_one_are_repeated() {
        for retention in ["limits", "interest"] {
            assert_eq!(counts(retention, &[consumer(&json!({}), 0, 1000, 1)]), [(Open, 1), (Repeated, 999)]);
        }
        let even = json!({ "filter_subjects": ["even"] });
        assert_eq!(counts("limits", &[consumer(&even, 100, 200, 10)]), [(Open, 10), (Repeated, 40)]);
        let timed = json!({ "deliver_policy": "by_start_time", "opt_start_time": "1970-01-01T00:15:01Z" });
        assert_eq!(counts("limits", &[consumer(&timed, 0, 1000, 1)]), [(Open, 1), (Repeated, 99)]);
        let mut latest = consumer(&json!({ "deliver_policy": "last_per_subject" }), 990, 990, 0);
        latest.num_pending = 2;
        assert_eq!(counts("limits", &[latest]), [(Repeated, 8)]);
    }

    #[test]
    fn a_log_without_open_messages_is_not_read() {
        let stream = stream(&json!({ "retention": "limits" }), 1000, 0);
        assert!(ConsumerCounts::new(&stream, &[consumer(&json!({}), 500, 500, 0)]).sequences().is_empty());
        assert!(ConsumerCounts::new(&stream, &[]).sequences().is_empty());
    }

    #[test]
    fn messages_that_only_the_servers_own_consumer_holds_reach_nobody() {
        let worker = consumer(&json!({ "filter_subject": "even" }), 100, 100, 0);
        let consumers = [worker, consumer(&json!({ "ack_policy": "flow_control" }), 0, 5, 5)];
        assert_eq!(counts("workqueue", &consumers), [(Stranded, 50)]);
        assert_eq!(counts("interest", &consumers), [(Unwanted, 550)]);
        assert_eq!(counts("limits", &consumers), []);
    }
}
