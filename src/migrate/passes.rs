//! Passes over the streams of an account.
//!
//! Messages never change, and a pass reads them in order. So a closed stream has each message that the server still has up to
//! the last copied one, and perhaps some that the server has deleted since. Both sides are equal exactly if their numbers of
//! messages are. Only a stream with too many is read again, to find the deleted ones.

use std::collections::BTreeMap;
use std::time::Duration;

use glocal_client::{Client, Streams};
use serde::Serialize;

use crate::MigrateError;
use crate::account::{Account, Consumer, State, Stream};
use crate::reader::{Reader, Wanted};
use crate::server::Server;
use crate::target::Target;

/// Time in which no client may use a stream before it is opened.
const QUIET: Duration = Duration::from_secs(1);
/// Number of passes after which a stream that still changes counts as being in use.
const LAST_PASSES: usize = 4;

/// Streams to move.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// Names of the only streams. Without any, all streams move.
    pub only: Vec<String>,
    /// Names of the streams that stay.
    pub skipped: Vec<String>,
}

/// Progress of a pass.
#[derive(Clone, Copy, Debug)]
pub struct Event<'s> {
    /// Name of the stream.
    pub stream: &'s str,
    /// True if the pass looks for deleted messages, false if it copies.
    pub is_comparing: bool,
    /// Number of messages that the pass has read.
    pub done: u64,
    /// Estimated number of all its messages.
    pub total: u64,
}

/// Result for one stream.
#[derive(Debug, Serialize)]
pub struct Moved {
    /// Name of the stream.
    pub stream: String,
    /// True if an earlier run has opened the stream. Its figures are then those of the tenant today.
    pub was_open: bool,
    /// Number of its messages.
    pub messages: u64,
    /// First sequence.
    pub first_seq: u64,
    /// Last sequence.
    pub last_seq: u64,
    /// Number of messages that the server has stored since the stream was opened. The tenant lacks them.
    pub left_behind: u64,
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
    /// Number of messages that it gets here. Finished messages behind an unfinished one are among them.
    pub pending: u64,
}

/// Stream whose closed copy has exactly its messages.
struct Equal {
    stream: Stream,
    consumers: Vec<Consumer>,
}

/// Migration of one account.
pub struct Migration {
    pub(crate) account: Account,
    pub(crate) target: Target,
    pub(crate) selection: Selection,
    on_progress: Box<dyn FnMut(Event<'_>)>,
    /// Streams as the last pass has found them. One that has not changed needs no request to the store.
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
            // A search for deletions reads the whole stream, so it waits until it is worth that.
            if let Some(here) = self.copy(&stream).await?
                && here.messages > stream.state.messages.saturating_add(stream.state.messages / 4)
            {
                self.delete_surplus(&stream, here).await?;
            }
            self.followed.insert(name, stream);
        }
        Ok(())
    }

    /// Makes the last pass, and opens all streams. The server's clients must be stopped.
    ///
    /// # Errors
    /// [`MigrateError`]. No stream is opened before all have their messages and consumers.
    pub async fn finish(&mut self) -> Result<Vec<Moved>, MigrateError> {
        self.catch_up().await?;
        let mut equal = Vec::new();
        let mut moved = Vec::new();
        let mut used = Vec::new();
        for name in self.selected().await? {
            let stream = self.account.stream(&name).await?;
            let copied = self.target.begin(&stream).await?;
            if let Some(opened_at) = copied.migration.opened_at {
                let left_behind = stream.state.last_seq.saturating_sub(opened_at);
                moved.push(Moved { was_open: true, left_behind, ..Moved::of(name, &copied.state) });
            } else if let Some(stream) = self.equalize(&name).await? {
                equal.push(Equal { consumers: self.account.consumers(&name).await?, stream });
            } else {
                used.push(name);
            }
        }
        if !equal.is_empty() {
            tokio::time::sleep(QUIET).await;
        }
        for one in &equal {
            if self.is_used(one).await? {
                used.push(one.stream.name().to_owned());
            }
        }
        if !used.is_empty() {
            return Err(MigrateError::InUse(used));
        }

        for one in &equal {
            moved.push(self.place_consumers(one).await?);
        }
        for one in &equal {
            self.target.open(&one.stream).await?;
        }
        moved.sort_by(|one, other| one.stream.cmp(&other.stream));
        Ok(moved)
    }

    /// Returns the names of the tenant's closed streams.
    ///
    /// # Errors
    /// [`MigrateError::Store`].
    pub async fn closed(&self) -> Result<Vec<String>, MigrateError> {
        self.target.closed().await
    }

    pub(crate) async fn selected(&mut self) -> Result<Vec<String>, MigrateError> {
        let Selection { only, skipped } = &self.selection;
        let mut names = self.account.stream_names().await?;
        names.retain(|name| (only.is_empty() || only.contains(name)) && !skipped.contains(name));
        names.sort();
        Ok(names)
    }

    /// Makes passes until both sides are equal. Returns the server's stream at that moment, or `None` if it keeps changing.
    async fn equalize(&mut self, name: &str) -> Result<Option<Stream>, MigrateError> {
        let mut before = None;
        for _ in 0..LAST_PASSES {
            let stream = self.account.stream(name).await?;
            let copied_before = self.copied;
            let Some(here) = self.copy(&stream).await? else { return Ok(None) };
            let there = &stream.state;
            // Equal numbers prove something only if the state is later than all reading.
            let is_complete = self.copied == copied_before && here.messages >= there.messages;
            let is_same = here.messages == there.messages && (there.messages == 0 || here.first_seq == there.first_seq);
            // Times to live end all the time and anywhere. The store ends the last ones itself when it opens the stream.
            let only_expires = before.is_some() && stream.has("allow_msg_ttl") && here.messages > there.messages;
            let has_changed = before.as_ref() != Some(there);
            if is_complete && (is_same || (only_expires && has_changed)) {
                return Ok(Some(stream));
            }
            if !has_changed && self.copied == copied_before {
                return Err(differs(&stream, &here));
            }
            if here.messages > there.messages {
                self.delete_surplus(&stream, here).await?;
            }
            before = Some(stream.state);
        }
        Ok(None)
    }

    /// Deletes the messages before the server's first one, and copies the new ones. Returns the state of the closed stream, or
    /// `None` if it is open.
    async fn copy(&mut self, stream: &Stream) -> Result<Option<State>, MigrateError> {
        let copied = self.target.begin(stream).await?;
        let (here, there) = (copied.state, &stream.state);
        if copied.migration.opened_at.is_some() {
            return Ok(None);
        }
        if here.last_seq > there.last_seq {
            return Err(differs(stream, &here));
        }
        let first = if there.messages == 0 { there.last_seq.saturating_add(1) } else { there.first_seq };
        let mut sender = self.target.sender(stream.name(), here.last_seq);
        if here.messages > 0 && here.first_seq < first {
            sender.delete(&[0..=first - 1]).await?;
            // The new messages may need the room.
            sender.flush().await?;
        }

        let unread = first.max(here.last_seq + 1)..=there.last_seq;
        let total = there.messages.min(there.last_seq.saturating_add(1).saturating_sub(*unread.start()));
        let mut event = Event { stream: stream.name(), is_comparing: false, done: 0, total };
        let mut reader = Reader::open(&mut self.account, stream, unread, Wanted::Everything).await?;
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

    /// Deletes the messages that the server no longer has, until the numbers are equal.
    async fn delete_surplus(&mut self, stream: &Stream, here: State) -> Result<(), MigrateError> {
        let mut event = Event { stream: stream.name(), is_comparing: true, done: 0, total: stream.state.messages };
        let mut sender = self.target.sender(stream.name(), here.last_seq);
        let unread = here.first_seq..=here.last_seq;
        let mut reader = Reader::open(&mut self.account, stream, unread, Wanted::Sequence).await?;
        let mut next = here.first_seq;
        while next <= here.last_seq {
            let messages = reader.next(&mut self.account).await?;
            let end = messages.is_empty().then_some(here.last_seq + 1);
            let mut gaps = Vec::new();
            for seq in messages.iter().map(|message| message.seq).chain(end) {
                gaps.extend((next < seq).then(|| next..=seq - 1));
                next = seq + 1;
            }
            event.done += messages.len() as u64;
            (self.on_progress)(event);
            if gaps.is_empty() {
                continue;
            }
            sender.delete(&gaps).await?;
            sender.flush().await?;
            if self.target.begin(stream).await?.state.messages <= stream.state.messages {
                break;
            }
        }
        reader.close(&mut self.account).await
    }

    /// Returns true if a client has published or consumed since both sides were equal, or waits for messages.
    async fn is_used(&mut self, Equal { stream, consumers }: &Equal) -> Result<bool, MigrateError> {
        let now = self.account.stream(stream.name()).await?;
        let consumers_now = self.account.consumers(stream.name()).await?;
        // Schedules and markers are messages without a client, and go on in the tenant.
        let writes_itself = stream.has("allow_msg_schedules") || stream.has("subject_delete_marker_ttl");
        let has_publishers = now.state.last_seq != stream.state.last_seq && !writes_itself;
        let has_workers = !consumers.iter().map(Consumer::progress).eq(consumers_now.iter().map(Consumer::progress));
        Ok(has_publishers
            || has_workers
            || consumers_now.iter().any(Consumer::is_attended)
            || now.config != stream.config)
    }

    async fn place_consumers(&self, Equal { stream, consumers }: &Equal) -> Result<Moved, MigrateError> {
        let mut moved = Moved::of(stream.name().to_owned(), &stream.state);
        for consumer in consumers {
            let pending = self.target.place(stream, consumer).await?;
            let unfinished = consumer.num_pending.saturating_add(consumer.num_ack_pending);
            moved.consumers.push(MovedConsumer { consumer: consumer.name.clone(), unfinished, pending });
        }
        Ok(moved)
    }
}

impl Moved {
    const fn of(stream: String, state: &State) -> Self {
        let State { messages, first_seq, last_seq, .. } = *state;
        Self { stream, was_open: false, messages, first_seq, last_seq, left_behind: 0, consumers: Vec::new() }
    }
}

fn differs(stream: &Stream, here: &State) -> MigrateError {
    MigrateError::Differs { stream: stream.name().to_owned(), there: stream.state.to_string(), here: here.to_string() }
}
