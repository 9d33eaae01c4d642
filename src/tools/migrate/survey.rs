//! Lists and counts the state of streams, messages and consumers that a migration from a NATS server does not carry
//! over unchanged.

mod consumer_counts;

use std::time::SystemTime;

use serde::Serialize;

use self::consumer_counts::ConsumerCounts;
use crate::info::{Consumer, Purpose, Stream, time_ns};
use crate::schedules::Schedules;
use crate::{MigrateError, Migration, Plan, Stage};

/// State that differs after the migration.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Note {
    /// Kind of the state.
    pub kind: NoteKind,
    /// Name of its consumer, or `None` if it belongs to the stream.
    pub consumer: Option<String>,
    /// Amount, in the unit that the kind names.
    pub count: u64,
}

/// Kind of a [`Note`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum NoteKind {
    /// Messages that are delivered and unfinished. Their delays, leases and delivery counts are reset.
    Open,
    /// Messages that the consumer gets again, although it has finished or skipped them. The server reports only their
    /// number.
    Repeated,
    /// Workers that lose their pin.
    Pinned,
    /// Jobs of a work queue that lie before the start of their consumer.
    Stranded,
    /// Messages of a stream with interest retention that no migrated consumer needs.
    Unwanted,
    /// Consumers of mirrors and sources, which are not migrated.
    CopyConsumers,
    /// Watches and ordered consumers, which are not migrated.
    Readers,
    /// Seconds for which the server still remembers the ids of deleted messages.
    ForgottenIds,
    /// Schedules that a later message has cancelled. They are not migrated.
    CancelledSchedules,
    /// Schedules that a limit or a time to live can delete on the server, but not in the tenant.
    LimitedSchedules,
    /// One-time schedules whose time has passed. They run when the stream opens.
    OverdueSchedules,
    /// Schedules that a deleted message may have cancelled. They run.
    DoubtfulSchedules,
}

impl Migration {
    /// Adds the notes to a forecast. It reads the headers of the messages that they depend on, and changes nothing.
    ///
    /// # Errors
    /// [`MigrateError`].
    pub async fn survey(&mut self, plan: &mut Plan) -> Result<(), MigrateError> {
        for planned in plan.streams.iter_mut().filter(|planned| planned.stage != Stage::Open && !planned.is_too_far) {
            let stream = self.account.stream(&planned.stream).await?;
            planned.notes = self.survey_stream(&stream).await?;
        }
        Ok(())
    }

    async fn survey_stream(&mut self, stream: &Stream) -> Result<Vec<Note>, MigrateError> {
        let consumers = self.account.all_consumers(stream).await?;
        let mut counts = ConsumerCounts::new(stream, &consumers);
        let mut schedules = if stream.is_enabled("allow_msg_schedules") { Some(Schedules::new(stream)) } else { None };
        let unread = if schedules.is_some() { stream.state.sequences() } else { counts.sequences() };
        self.scan(stream, unread, |message| {
            counts.add(message);
            match &mut schedules {
                Some(schedules) => schedules.add(message),
                None => Ok(()),
            }
        })
        .await?;

        let now_ns = SystemTime::UNIX_EPOCH.elapsed().ok().and_then(|time| time.as_nanos().try_into().ok());
        let mut notes = counts.notes();
        notes.extend(stream_notes(stream, &consumers, schedules.as_ref(), now_ns.unwrap_or_default()));
        notes.retain(|note| note.count > 0);
        Ok(notes)
    }
}

/// Returns the notes about the stream itself, including those with a count of zero.
fn stream_notes(stream: &Stream, consumers: &[Consumer], schedules: Option<&Schedules>, now_ns: u64) -> Vec<Note> {
    let count_with = |purpose| consumers.iter().filter(|consumer| consumer.purpose() == purpose).count() as u64;
    let schedules = schedules.map(|schedules| schedules.counts(now_ns)).unwrap_or_default();
    let counts = [
        (NoteKind::CopyConsumers, count_with(Purpose::Copy)),
        (NoteKind::Readers, count_with(Purpose::Reader)),
        (NoteKind::ForgottenIds, forgotten_seconds(stream, now_ns).unwrap_or(0)),
        (NoteKind::CancelledSchedules, schedules.cancelled),
        (NoteKind::LimitedSchedules, schedules.limited),
        (NoteKind::OverdueSchedules, schedules.overdue),
        (NoteKind::DoubtfulSchedules, schedules.doubtful),
    ];
    counts.into_iter().map(|(kind, count)| Note { kind, consumer: None, count }).collect()
}

/// Returns the longest time for which the server may still remember the id of a deleted message. Only the ids of stored
/// messages are migrated.
fn forgotten_seconds(stream: &Stream, now_ns: u64) -> Option<u64> {
    let state = &stream.state;
    let end_ns = time_ns(&state.last_ts)?.saturating_add(stream.limit("duplicate_window")?);
    let has_deleted_messages = state.messages < state.last_seq;
    if has_deleted_messages { Some(end_ns.saturating_sub(now_ns).div_ceil(1_000_000_000)) } else { None }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::info::tests::{SECOND_NS, stream};

    #[test]
    fn ids_are_lost_only_if_messages_are_deleted_within_the_window() {
        let mut stream = stream(&json!({ "duplicate_window": 120 * SECOND_NS }), 5, 0);
        stream.state.last_ts = "1970-01-01T00:01:00Z".to_owned();
        assert_eq!(forgotten_seconds(&stream, 100 * SECOND_NS), None);
        stream.state.messages = 4;
        assert_eq!([100, 200].map(|now| forgotten_seconds(&stream, now * SECOND_NS)), [Some(80), Some(0)]);
    }
}
