//! Finds the schedules of a stream that the NATS server has cancelled, or may delete later. In Glocal they would keep
//! running.
//!
//! nats-server has no request that lists them. It cancels a schedule when another message is stored on its subject, but
//! keeps the schedule's message (`storeRawMsg` in its `filestore.go`). It also lets limits and times to live delete a
//! schedule. Glocal does neither: each stored schedule runs until it is deleted.

use std::collections::BTreeMap;
use std::sync::Arc;

use glocal_client::Headers;
use glocal_stream::protocol::Message;

use crate::MigrateError;
use crate::info::{Stream, time_ns};

/// Maximum number of schedules in a stream. Their subjects are in memory while `glocal migrate` looks for cancelled
/// ones.
const MIGRATION_SCHEDULES_MAX: usize = 4_000_000;

/// Tolerance for a healthy server's delay and clock skew, in nanoseconds.
const OVERDUE_TOLERANCE_NS: u64 = 10_000_000_000;

/// Schedules of one stream, as its messages show them.
#[derive(Debug)]
pub(crate) struct Schedules {
    /// Schedules that no known message has cancelled, by subject.
    waiting: BTreeMap<Arc<str>, Schedule>,
    cancelled: Vec<u64>,
    /// Sequence of the last message that was added.
    last_added_seq: u64,
    /// Highest sequence before the last added one whose message is deleted, or 0.
    last_deleted_seq: u64,
    last_seq: u64,
    max_age_ns: Option<u64>,
    /// True if new messages can push old ones out of the stream.
    is_bounded: bool,
}

#[derive(Debug)]
struct Schedule {
    seq: u64,
    /// Sequence of the last message that shows that the schedule is active: the schedule itself, or its latest result.
    alive_seq: u64,
    /// Time of a schedule that runs once.
    at_ns: Option<u64>,
    /// True if a limit or a time to live can delete the schedule on the server.
    can_end_early: bool,
}

/// Numbers of schedules that the migration reports.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) cancelled: u64,
    /// Schedules that a limit or a time to live can delete on the server while they wait.
    pub(crate) limited: u64,
    /// One-time schedules whose time has passed.
    pub(crate) overdue: u64,
    /// Schedules that a since-deleted message may have cancelled.
    pub(crate) doubtful: u64,
}

impl Schedules {
    pub(crate) fn new(stream: &Stream) -> Self {
        Self {
            waiting: BTreeMap::new(),
            cancelled: Vec::new(),
            last_added_seq: 0,
            last_deleted_seq: 0,
            last_seq: stream.state.last_seq,
            max_age_ns: stream.limit("max_age"),
            is_bounded: stream.limit("max_msgs").is_some() || stream.limit("max_bytes").is_some(),
        }
    }

    /// Processes the stream's next message.
    pub(crate) fn add(&mut self, message: &Message) -> Result<(), MigrateError> {
        if message.seq.saturating_sub(self.last_added_seq) > 1 {
            self.last_deleted_seq = message.seq - 1;
        }
        self.last_added_seq = message.seq;
        let headers = Headers::decode(&message.headers);
        let value = |name| headers.value(name).filter(|value| !value.is_empty());
        let replaced = if let Some(pattern) = value("Nats-Schedule") {
            let schedule = self.parse_schedule(message, pattern, value("Nats-TTL"));
            self.waiting.insert(Arc::clone(&message.subject), schedule)
        } else if let Some(scheduler) = value("Nats-Scheduler") {
            // The result of one schedule does not cancel another one.
            if let Some(schedule) = self.waiting.get_mut(scheduler) {
                schedule.alive_seq = message.seq;
            }
            None
        } else {
            self.waiting.remove(&message.subject)
        };
        if let Some(schedule) = replaced {
            self.cancelled.push(schedule.seq);
        }
        if self.waiting.len() + self.cancelled.len() > MIGRATION_SCHEDULES_MAX {
            return Err(MigrateError::TooLong { what: "a stream", limit: MIGRATION_SCHEDULES_MAX, unit: "schedules" });
        }
        Ok(())
    }

    /// Returns the sequences of the cancelled schedules, in increasing order.
    pub(crate) fn into_cancelled(mut self) -> Vec<u64> {
        self.cancelled.sort_unstable();
        self.cancelled
    }

    /// Returns the counts. Call this after the stream's last message has been added.
    pub(crate) fn counts(&self, now_ns: u64) -> Counts {
        // Sequences after the last added message are deleted, too.
        let deleted = if self.last_added_seq < self.last_seq { self.last_seq } else { self.last_deleted_seq };
        let mut counts = Counts { cancelled: self.cancelled.len() as u64, ..Counts::default() };
        for schedule in self.waiting.values() {
            let is_overdue = schedule.at_ns.is_some_and(|ns| ns.saturating_add(OVERDUE_TOLERANCE_NS) < now_ns);
            counts.limited += u64::from(schedule.can_end_early);
            counts.overdue += u64::from(is_overdue);
            counts.doubtful += u64::from(!is_overdue && schedule.alive_seq < deleted);
        }
        counts
    }

    fn parse_schedule(&self, message: &Message, pattern: &str, ttl: Option<&str>) -> Schedule {
        let at_ns = pattern.strip_prefix("@at ").and_then(time_ns);
        let outlives = |age_ns: u64| at_ns.is_none_or(|ns| ns >= message.ns.saturating_add(age_ns));
        let expires = match ttl {
            Some(ttl) => !ttl.eq_ignore_ascii_case("never"),
            None => self.max_age_ns.is_some_and(outlives),
        };
        Schedule { seq: message.seq, alive_seq: message.seq, at_ns, can_end_early: expires || self.is_bounded }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::info::tests::{SECOND_NS, message, stream};

    const HOURLY: &str = "Nats-Schedule: @hourly";
    const AT_60_S: &str = "Nats-Schedule: @at 1970-01-01T00:01:00Z";

    fn read(config: &Value, last_seq: u64, messages: &[Message]) -> Schedules {
        let mut schedules = Schedules::new(&stream(config, last_seq, 0));
        messages.iter().try_for_each(|message| schedules.add(message)).unwrap();
        schedules
    }

    #[test]
    fn a_later_message_of_its_subject_cancels_a_schedule_unless_a_schedule_has_sent_it() {
        let messages = [
            message(1, "a", &[HOURLY]),
            message(2, "b", &[AT_60_S]),
            message(3, "c", &[HOURLY]),
            message(4, "d", &[]),
            message(5, "d", &[HOURLY]),
            message(6, "b", &["Nats-Schedule: "]),
            message(7, "a", &[]),
            message(8, "c", &["Nats-Scheduler: d"]),
            message(9, "a", &[HOURLY]),
        ];
        let schedules = read(&json!({}), 9, &messages);
        assert_eq!(schedules.counts(0), Counts { cancelled: 2, ..Counts::default() });
        assert_eq!(schedules.into_cancelled(), [1, 2]);
    }

    #[test]
    fn schedules_that_the_server_would_delete_are_counted() {
        let limited = |config: Value, headers: &[&str]| read(&config, 1, &[message(1, "a", headers)]).counts(0).limited;
        let age = |seconds: u64| json!({ "max_age": seconds * SECOND_NS });
        assert_eq!(
            [limited(age(30), &[AT_60_S]), limited(age(90), &[AT_60_S]), limited(age(90), &[HOURLY])],
            [1, 0, 1]
        );
        assert_eq!(limited(age(30), &[HOURLY, "Nats-TTL: never"]), 0);
        assert_eq!(limited(json!({ "max_msgs": -1 }), &[HOURLY]), 0);
        assert_eq!(limited(json!({ "max_msgs": 9 }), &[HOURLY]), 1);
        assert_eq!(limited(json!({}), &[HOURLY, "Nats-TTL: 1h"]), 1);
    }

    #[test]
    fn a_deleted_message_leaves_doubt_until_the_schedule_runs_again() {
        let messages = [
            message(1, "a", &[HOURLY]),
            message(2, "b", &[HOURLY]),
            message(3, "c", &[AT_60_S]),
            message(5, "job", &["Nats-Scheduler: a"]),
        ];
        assert_eq!(read(&json!({}), 5, &messages).counts(0).doubtful, 2);
        let later = read(&json!({}), 6, &messages).counts(100 * SECOND_NS);
        assert_eq!(later, Counts { overdue: 1, doubtful: 2, ..Counts::default() });
    }
}
