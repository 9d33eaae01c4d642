//! Copies the streams of a NATS account into Glocal in repeated passes. The copies stay *closed* to clients until the
//! last pass has compared them with the server's streams.
//!
//! Messages never change, and a pass reads them in order. A closed stream therefore has every message that the server
//! still has, up to the last copied one. It may also have messages that the server has deleted since. Both sides are
//! equal if and only if their message counts are equal. Only a copy with too many messages is read again, to find the
//! deleted ones.
//!
//! In this module, `here` is the state of the copy, and `there` is the state of the server's stream.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use glocal_client::{Client, Streams};
use glocal_stream::protocol::Message;
use serde::Serialize;

use crate::MigrateError;
use crate::account::Account;
use crate::info::{Consumer, Stream, StreamState};
use crate::reader::{MessageParts, Reader};
use crate::schedules::Schedules;
use crate::server::Server;
use crate::target::Target;
use crate::writers::{count_published, stores_events};

/// Time in which no client may use a stream before it is opened.
const QUIET_PERIOD: Duration = Duration::from_secs(1);
/// Number of passes after which a stream that still changes counts as being in use.
const FINAL_PASSES_MAX: usize = 4;
/// A copy may exceed the server's number of messages by `1 / SURPLUS_DIVISOR` before a pass searches for deletions.
const SURPLUS_DIVISOR: u64 = 4;
/// Streams in which nats-server keeps the sessions and messages of its MQTT clients, in a form that only it reads.
const MQTT_STREAMS: [&str; 5] = ["$MQTT_msgs", "$MQTT_out", "$MQTT_qos2in", "$MQTT_rmsgs", "$MQTT_sess"];

/// Selection of the streams to migrate.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// Names of the streams to migrate. If the list is empty, all streams are migrated.
    pub only: Vec<String>,
    /// Names of the streams to skip.
    pub skipped: Vec<String>,
}

impl Selection {
    fn includes(&self, name: &str) -> bool {
        let is_in = |names: &[String]| names.iter().any(|other| other == name);
        (self.only.is_empty() || is_in(&self.only)) && !is_in(&self.skipped) && !self.leaves_out(name)
    }

    /// Returns true for an internal stream of the server that the operator has not named.
    pub(crate) fn leaves_out(&self, name: &str) -> bool {
        self.only.is_empty() && MQTT_STREAMS.contains(&name) && !self.skipped.iter().any(|other| other == name)
    }
}

/// Progress of a pass.
#[derive(Clone, Copy, Debug)]
pub struct Event<'s> {
    /// Name of the stream.
    pub stream: &'s str,
    /// True if the pass only reads, for example to find deleted messages. False if it copies.
    pub is_comparing: bool,
    /// Number of messages that the pass has read.
    pub done: u64,
    /// Estimated total number of messages in the pass.
    pub total: u64,
}

/// Result for one stream.
#[derive(Debug, Serialize)]
pub struct StreamResult {
    /// Name of the stream.
    pub stream: String,
    /// True if an earlier run has opened the stream. The figures then describe the tenant's current stream.
    pub was_open: bool,
    /// Number of its messages.
    pub messages: u64,
    /// First sequence.
    pub first_seq: u64,
    /// Last sequence.
    pub last_seq: u64,
    /// Number of messages that clients have stored on the server since the stream was opened. The tenant lacks them.
    pub left_behind: u64,
    /// Number of cancelled schedules that the server still has. The tenant lacks them, because it would run them.
    pub cancelled_schedules: u64,
    /// Consumers.
    pub consumers: Vec<MovedConsumer>,
}

/// Result for one consumer.
#[derive(Debug, Serialize)]
pub struct MovedConsumer {
    /// Name of the consumer.
    pub consumer: String,
    /// Number of messages that it had not finished on the server.
    pub unfinished: u64,
    /// Number of messages that are pending in Glocal. This includes finished messages that follow an unfinished one.
    pub pending: u64,
}

/// Stream whose closed copy has exactly the same messages.
struct VerifiedCopy {
    stream: Stream,
    consumers: Vec<Consumer>,
    cancelled_schedules: u64,
    /// Sequence after which no client may have published.
    quiet_after: u64,
}

/// Migration of one account.
pub struct Migration {
    pub(crate) account: Account,
    pub(crate) target: Target,
    pub(crate) selection: Selection,
    on_progress: Box<dyn FnMut(Event<'_>)>,
    /// Streams as of the last pass. A stream that has not changed since then needs no request to the store.
    followed: BTreeMap<String, Stream>,
    /// Number of messages that were copied.
    copied: u64,
}

impl Migration {
    /// Prepares a migration into the store of `streams`. It does not connect yet.
    pub fn new(
        server: Server,
        client: &Client,
        streams: Streams,
        selection: Selection,
        on_progress: impl FnMut(Event<'_>) + 'static,
    ) -> Self {
        Self {
            target: Target::new(client, streams, server.timeout),
            account: Account::new(server),
            selection,
            on_progress: Box::new(on_progress),
            followed: BTreeMap::new(),
            copied: 0,
        }
    }

    /// Returns the number of messages that were sent to the store so far.
    #[must_use]
    pub const fn copied(&self) -> u64 {
        self.copied
    }

    /// Prepares the next call after an error.
    pub fn reset(&mut self) {
        self.account.disconnect();
        self.followed.clear();
    }

    /// Copies the new messages of all streams, and opens none.
    ///
    /// # Errors
    /// [`MigrateError`].
    pub async fn catch_up(&mut self) -> Result<(), MigrateError> {
        for name in self.selected().await? {
            let stream = self.account.stream(&name).await?;
            if self.followed.get(&name) == Some(&stream) {
                continue;
            }
            // A search for deletions reads the whole stream, so it runs only once the surplus is large.
            if let Some(here) = self.copy(&stream).await?
                && here.messages > stream.state.messages.saturating_add(stream.state.messages / SURPLUS_DIVISOR)
            {
                self.delete_surplus(&stream, here, stream.state.messages).await?;
            }
            self.followed.insert(name, stream);
        }
        Ok(())
    }

    /// Makes the last pass, and opens all streams. The server's clients must be stopped.
    ///
    /// # Errors
    /// [`MigrateError`]. No stream is opened before all have their messages and consumers.
    pub async fn finish(&mut self) -> Result<Vec<StreamResult>, MigrateError> {
        self.catch_up().await?;
        // Make each closed copy equal to its stream on the server.
        let mut verified = Vec::new();
        let mut results = Vec::new();
        let mut in_use = Vec::new();
        for name in self.selected().await? {
            let stream = self.account.stream(&name).await?;
            let copied = self.target.begin(&stream).await?;
            if let Some(opened_at) = copied.migration.opened_at {
                let left_behind = count_published(&mut self.account, &stream, opened_at).await?;
                results.push(StreamResult { was_open: true, left_behind, ..StreamResult::of(name, &copied.state) });
            } else if let Some(copy) = self.make_equal(&stream).await? {
                verified.push(copy);
            } else {
                in_use.push(name);
            }
        }

        // Give clients that still run the time to show themselves.
        if !verified.is_empty() {
            tokio::time::sleep(QUIET_PERIOD).await;
        }
        for copy in &verified {
            if self.is_in_use(copy).await? {
                in_use.push(copy.stream.name().to_owned());
            }
        }
        if !in_use.is_empty() {
            return Err(MigrateError::InUse(in_use));
        }

        // Open the streams only when all of them have their consumers.
        for copy in &verified {
            results.push(self.create_consumers(copy).await?);
        }
        for copy in &verified {
            self.target.open(&copy.stream).await?;
        }

        results.sort_by(|one, other| one.stream.cmp(&other.stream));
        Ok(results)
    }

    /// Returns the names of the tenant's closed streams.
    ///
    /// # Errors
    /// [`MigrateError::Store`].
    pub async fn closed(&self) -> Result<Vec<String>, MigrateError> {
        self.target.closed().await
    }

    pub(crate) async fn selected(&mut self) -> Result<Vec<String>, MigrateError> {
        let mut names = self.account.stream_names().await?;
        names.retain(|name| self.selection.includes(name));
        names.sort();
        Ok(names)
    }

    /// Passes the stream's messages in the range `unread` to `visit`. Their payloads may be missing.
    pub(crate) async fn scan(
        &mut self,
        stream: &Stream,
        unread: RangeInclusive<u64>,
        mut visit: impl FnMut(&Message) -> Result<(), MigrateError>,
    ) -> Result<(), MigrateError> {
        let total = stream.state.messages.min(length(&unread));
        let mut event = Event { stream: stream.name(), is_comparing: true, done: 0, total };
        let mut reader = Reader::open(&mut self.account, stream, unread, MessageParts::Headers).await?;
        loop {
            let messages = reader.next(&mut self.account).await?;
            if messages.is_empty() {
                return reader.close(&mut self.account).await;
            }
            messages.iter().try_for_each(&mut visit)?;
            event.done += messages.len() as u64;
            (self.on_progress)(event);
        }
    }

    /// Returns the stream once both sides are equal, or `None` if it keeps changing.
    async fn make_equal(&mut self, earlier: &Stream) -> Result<Option<VerifiedCopy>, MigrateError> {
        let mut schedules = Schedules::new(earlier);
        let has_schedules = earlier.is_enabled("allow_msg_schedules");
        if has_schedules {
            self.scan(earlier, earlier.state.sequences(), |message| schedules.add(message)).await?;
        }
        let cancelled = schedules.into_cancelled();
        let Some(stream) = self.equalize(earlier.name(), &cancelled).await? else { return Ok(None) };
        // A client may have cancelled another schedule since the scan.
        let quiet_after = if has_schedules { earlier.state.last_seq } else { stream.state.last_seq };
        let consumers = self.account.consumers(&stream).await?;
        Ok(Some(VerifiedCopy { stream, consumers, cancelled_schedules: cancelled.len() as u64, quiet_after }))
    }

    /// Makes passes until the copy has the server's messages, except those in `cancelled`. Returns the server's stream
    /// at that moment, without the cancelled messages, or `None` if the stream keeps changing.
    async fn equalize(&mut self, name: &str, cancelled: &[u64]) -> Result<Option<Stream>, MigrateError> {
        let mut before: Option<StreamState> = None;
        for pass in 1..=FINAL_PASSES_MAX {
            let stream = self.account.stream(name).await?;
            let last_before = self.target.begin(&stream).await?.state.last_seq;
            let copied_before = self.copied;
            let Some(here) = self.copy(&stream).await? else { return Ok(None) };
            let here = self.delete_cancelled(&stream, here, cancelled).await?;
            let copied = self.copied - copied_before;
            let there = &stream.state;
            let surplus = cancelled.iter().filter(|seq| **seq >= there.first_seq).count() as u64;
            let wanted = there.messages.saturating_sub(surplus);
            // Equal counts prove equal contents only if the server has deleted no new message between reporting its
            // state and the copy. It is not enough to wait for a pass that copies nothing, because a server that writes
            // by itself always has new messages.
            let has_read_all = copied == 0 || copied == length(&there.unread_after(last_before));
            let begins_alike = wanted == 0 || here.first_seq == there.first_seq || cancelled.contains(&there.first_seq);
            if has_read_all && here.messages == wanted && begins_alike {
                return Ok(Some(with_contents(stream, &here)));
            }
            // Messages with a time to live keep expiring anywhere in the stream. The store expires the surplus itself
            // when it opens the stream.
            let only_expires = before.is_some() && stream.is_enabled("allow_msg_ttl") && here.messages > wanted;
            let has_changed = before.as_ref() != Some(there);
            if copied == 0 && only_expires && has_changed {
                return Ok(Some(stream));
            }
            if !has_changed && copied == 0 {
                return Err(differs(&stream, &here));
            }
            // Each request of this command adds an event to a stream that stores events, and a tight limit then deletes
            // one that is not copied yet. So the last pass accepts the copy. With schedules it must not: one that runs
            // after the last copied message would be deleted without its result.
            if pass == FINAL_PASSES_MAX && stores_events(&stream) && !stream.is_enabled("allow_msg_schedules") {
                self.delete_surplus(&stream, here, 0).await?;
                let here = self.target.begin(&stream).await?.state;
                return Ok(Some(with_contents(stream, &here)));
            }
            if here.messages > wanted {
                self.delete_surplus(&stream, here, wanted).await?;
            }
            before = Some(stream.state);
        }
        Ok(None)
    }

    /// Deletes cancelled schedules, and returns the new state of the closed stream. Only a deletion cancels a schedule
    /// in the tenant.
    async fn delete_cancelled(
        &self,
        stream: &Stream,
        here: StreamState,
        cancelled: &[u64],
    ) -> Result<StreamState, MigrateError> {
        if cancelled.is_empty() {
            return Ok(here);
        }
        let ranges: Vec<_> = cancelled.iter().map(|seq| *seq..=*seq).collect();
        let mut sender = self.target.sender(stream.name(), here.last_seq);
        sender.delete(&ranges).await?;
        sender.flush().await?;
        Ok(self.target.begin(stream).await?.state)
    }

    /// Deletes the messages before the server's first one, and copies the new ones. Returns the state of the closed
    /// stream, or `None` if it is open.
    async fn copy(&mut self, stream: &Stream) -> Result<Option<StreamState>, MigrateError> {
        let copied = self.target.begin(stream).await?;
        let (here, there) = (copied.state, &stream.state);
        if copied.migration.opened_at.is_some() {
            return Ok(None);
        }
        if here.last_seq > there.last_seq {
            return Err(differs(stream, &here));
        }
        let first = *there.sequences().start();
        let mut sender = self.target.sender(stream.name(), here.last_seq);
        if here.messages > 0 && here.first_seq < first {
            sender.delete(&[0..=first - 1]).await?;
            // Commit the deletion first, because the new messages may need the space.
            sender.flush().await?;
        }

        let unread = there.unread_after(here.last_seq);
        let total = there.messages.min(length(&unread));
        let mut event = Event { stream: stream.name(), is_comparing: false, done: 0, total };
        let mut reader = Reader::open(&mut self.account, stream, unread, MessageParts::Everything).await?;
        let mut messages = reader.next(&mut self.account).await?;
        while !messages.is_empty() {
            let count = messages.len() as u64;
            let (stored, next) = tokio::join!(sender.store(messages), reader.next(&mut self.account));
            stored?;
            self.copied += count;
            event.done += count;
            (self.on_progress)(event);
            messages = next?;
        }
        sender.flush().await?;
        reader.close(&mut self.account).await?;
        Ok(Some(self.target.begin(stream).await?.state))
    }

    /// Deletes the messages that the server no longer has, until at most `wanted` are left.
    async fn delete_surplus(&mut self, stream: &Stream, here: StreamState, wanted: u64) -> Result<(), MigrateError> {
        let mut event = Event { stream: stream.name(), is_comparing: true, done: 0, total: stream.state.messages };
        let mut sender = self.target.sender(stream.name(), here.last_seq);
        let mut next = *here.sequences().start();
        let mut reader = Reader::open(&mut self.account, stream, here.sequences(), MessageParts::Headers).await?;
        while next <= here.last_seq {
            let messages = reader.next(&mut self.account).await?;
            // After the last message, a sentinel closes the gap at the end of the stream.
            let end = if messages.is_empty() { Some(here.last_seq + 1) } else { None };
            let mut gaps = Vec::new();
            for seq in messages.iter().map(|message| message.seq).chain(end) {
                if next < seq {
                    gaps.push(next..=seq - 1);
                }
                next = seq + 1;
            }
            event.done += messages.len() as u64;
            (self.on_progress)(event);
            if gaps.is_empty() {
                continue;
            }
            sender.delete(&gaps).await?;
            sender.flush().await?;
            if self.target.begin(stream).await?.state.messages <= wanted {
                break;
            }
        }
        reader.close(&mut self.account).await
    }

    /// Returns true if a client has published or consumed since both sides were equal, or waits for messages.
    async fn is_in_use(
        &mut self,
        VerifiedCopy { stream, consumers, quiet_after, .. }: &VerifiedCopy,
    ) -> Result<bool, MigrateError> {
        let now = self.account.stream(stream.name()).await?;
        let consumers_now = self.account.consumers(&now).await?;
        let has_publishers = count_published(&mut self.account, &now, *quiet_after).await? > 0;
        let has_workers = !consumers.iter().map(Consumer::progress).eq(consumers_now.iter().map(Consumer::progress));
        Ok(has_publishers
            || has_workers
            || consumers_now.iter().any(Consumer::has_waiting_worker)
            || now.created != stream.created
            || now.config != stream.config)
    }

    async fn create_consumers(&self, equal: &VerifiedCopy) -> Result<StreamResult, MigrateError> {
        let VerifiedCopy { stream, consumers, cancelled_schedules, .. } = equal;
        let mut moved = StreamResult {
            cancelled_schedules: *cancelled_schedules,
            ..StreamResult::of(stream.name().to_owned(), &stream.state)
        };
        for consumer in consumers {
            let pending = self.target.create_consumer(stream, consumer).await?;
            let unfinished = consumer.num_pending.saturating_add(consumer.num_ack_pending);
            moved.consumers.push(MovedConsumer { consumer: consumer.name.clone(), unfinished, pending });
        }
        Ok(moved)
    }
}

impl StreamResult {
    const fn of(stream: String, state: &StreamState) -> Self {
        let StreamState { messages, first_seq, last_seq, .. } = *state;
        Self {
            stream,
            was_open: false,
            messages,
            first_seq,
            last_seq,
            left_behind: 0,
            cancelled_schedules: 0,
            consumers: Vec::new(),
        }
    }
}

/// Returns the server's stream, with the message count and first sequence of its copy.
fn with_contents(mut stream: Stream, here: &StreamState) -> Stream {
    if here.messages != stream.state.messages {
        stream.state.messages = here.messages;
        stream.state.first_seq = here.first_seq;
    }
    stream
}

const fn length(sequences: &RangeInclusive<u64>) -> u64 {
    sequences.end().saturating_add(1).saturating_sub(*sequences.start())
}

fn differs(stream: &Stream, here: &StreamState) -> MigrateError {
    MigrateError::Differs { stream: stream.name().to_owned(), there: stream.state.to_string(), here: here.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_streams_of_mqtt_move_only_if_they_are_named() {
        let all = Selection::default();
        assert!(all.includes("$MQTT_mine") && !all.includes("$MQTT_sess") && all.leaves_out("$MQTT_sess"));
        let named = Selection { only: vec!["$MQTT_sess".to_owned()], ..Selection::default() };
        assert!(named.includes("$MQTT_sess") && !named.includes("$MQTT_out") && !named.leaves_out("$MQTT_out"));
    }
}
