//! Sending side of the replication of *interest*, the filters of a tenant's subscribers at this broker. Each broker
//! that has requested the list gets a stream of updates: first the list, then its changes.
//!
//! A stream consists of numbered messages. The first ones carry the list in order, mixed with changes that happen
//! meanwhile. Later ones carry changes alone. The receiver acknowledges messages, and a sliding window limits the
//! number of unacknowledged ones. If an acknowledgement is late, the origin sends a *probe*: an empty message with the
//! next number. The receiver acknowledges it, or sees a gap and begins a new stream. If the lease is not renewed, the
//! stream ends. If one of the two brokers has a metered edge, or the origin a calm one, the lease is long, and the
//! receiver learns that from [`LONG_LEASE`].

use std::collections::{BTreeMap, VecDeque};

use super::views::{View, Views, Visibility};
use super::{Change, Interest, LocalInterest, Sum};
use crate::backoff::Backoff;
use crate::limits::{
    INTEREST_LEASE_MS, INTEREST_LISTINGS_MAX, INTEREST_LOG_BYTES_MAX, INTEREST_LOG_MAX, INTEREST_PROBE_MS,
    INTEREST_RETRY_MS_MAX, INTEREST_UPDATE_BYTES_MAX, INTEREST_UPDATE_ENTRY_BYTES, INTEREST_UPDATES_AT_ONCE,
    INTEREST_UPDATES_WINDOW, METERED_LEASE_MS,
};
use crate::mesh::routes::BrokerIndex;
use crate::time::Time;

/// Bit in the numbers of all messages of a stream that has the long lease of a metered edge. The first message of a
/// stream may have any number, so receivers that do not know the bit accept it, and renew their lease as often as
/// before.
pub(crate) const LONG_LEASE: u64 = 1 << 48;

/// Numbers that a stream skips when it resumes after its lease. Earlier messages may still have been in flight when
/// the request was made, and the receiver would ignore new ones with their numbers.
const RESUMPTION_GAP: u64 = 4 * INTEREST_UPDATES_WINDOW;

/// Request of a broker to an origin: to begin, continue or end a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pull {
    /// Number of the stream. Greater numbers are newer.
    pub stream: u64,
    /// Number of messages received.
    pub received: u64,
    /// Checksum of the list that the requesting broker has.
    pub have: Sum,
    /// True if the stream must end.
    pub end: bool,
}

/// Beginning of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// The whole list follows.
    Anew,
    /// The receiver already has the right list, so only changes follow. This needs a list without queue groups of
    /// several members, because the checksum does not cover their number.
    Kept,
}

/// Message of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Update {
    /// Number of the stream.
    pub stream: u64,
    /// Number of the message in the stream.
    pub number: u64,
    /// Present in the first message of a stream, and whenever the list begins again.
    pub start: Option<Start>,
    /// Changes of the list.
    pub changes: Vec<Change>,
    /// Checksum, if the list is complete after these changes.
    pub complete: Option<Sum>,
}

/// Progress within the list.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Cursor {
    /// The list continues after this entry, or at its start if there is none.
    At(Option<Interest>),
    /// The whole list was sent.
    Done,
}

/// State of the stream to one broker.
#[derive(Debug)]
struct Stream {
    id: u64,
    /// Number of the next message to send.
    sent: u64,
    /// Number of the first unacknowledged message. It never exceeds `sent`.
    acked: u64,
    /// Number of probes after the last other message. They need no acknowledgement, or each would cause the next.
    probes: u64,
    is_probe_due: bool,
    /// Number of messages up to the last one with subjects of stored streams.
    stream_subjects_sent: u64,
    /// Number of the next change to send, in the log.
    next_change: u64,
    cursor: Cursor,
    start: Option<Start>,
    is_complete_sent: bool,
    /// Time at which the stream ends, unless the receiver renews the lease.
    lease_until: Time,
    /// Time of the last message, or of the last new acknowledgement.
    active_at: Time,
    /// Time from `active_at` to the next probe, in milliseconds.
    probe_ms: u64,
}

impl Stream {
    /// Returns a stream that begins with the log's change number `change`. `received` is the number of messages that
    /// the receiver has from before.
    fn new(id: u64, received: u64, start: Start, next_change: u64, now: Time) -> Self {
        // The peer chooses `received`, which must not make the numbers overflow.
        let first = if received == 0 { 0 } else { received.min(u64::MAX / 2) + RESUMPTION_GAP };
        let mut stream = Self {
            id,
            sent: first,
            acked: first,
            probes: 0,
            is_probe_due: false,
            stream_subjects_sent: 0,
            next_change,
            cursor: Cursor::Done,
            start: Some(Start::Kept),
            is_complete_sent: false,
            lease_until: now.plus_millis(INTEREST_LEASE_MS),
            active_at: now,
            probe_ms: INTEREST_PROBE_MS,
        };
        if start == Start::Anew {
            stream.restart(next_change);
        }
        stream
    }

    fn restart(&mut self, change: u64) {
        self.acked = self.sent;
        self.next_change = change;
        self.cursor = Cursor::At(None);
        self.start = Some(Start::Anew);
        self.is_complete_sent = false;
    }

    /// Handles a request for this stream: it renews the lease, and may acknowledge messages.
    fn on_pull(&mut self, pull: Pull, head: u64, sum: Sum, now: Time) {
        self.lease_until = now.plus_millis(INTEREST_LEASE_MS);
        let is_renewal = pull.received == self.acked;
        if pull.received > self.acked && pull.received <= self.sent {
            self.acked = pull.received;
            self.active_at = now;
        }
        if self.is_outstanding() {
            return;
        }
        self.probe_ms = INTEREST_PROBE_MS;
        let is_up_to_date = self.is_complete_sent && self.next_change == head && pull.received == self.acked;
        if is_up_to_date && pull.have != sum {
            // The receiver has every message, but another list. Only the whole list repairs that.
            self.restart(head);
        } else if is_up_to_date && is_renewal {
            // Sends one more message, which confirms the list.
            self.is_complete_sent = false;
        }
    }

    /// Returns a probe, if one is due and still needed.
    fn probe(&mut self) -> Option<Update> {
        let is_due = std::mem::take(&mut self.is_probe_due);
        if !is_due || !self.is_outstanding() {
            return None;
        }
        let number = self.sent;
        self.sent += 1;
        self.probes += 1;
        Some(Update { stream: self.id, number, start: None, changes: Vec::new(), complete: None })
    }

    /// Returns the number of messages that await an acknowledgement.
    const fn outstanding(&self) -> u64 {
        (self.sent - self.acked).saturating_sub(self.probes)
    }

    const fn is_outstanding(&self) -> bool {
        self.outstanding() > 0
    }

    /// Returns true if the outstanding messages have needed a probe.
    const fn is_late(&self) -> bool {
        self.probe_ms > INTEREST_PROBE_MS
    }

    fn is_listing(&self) -> bool {
        self.cursor != Cursor::Done
    }
}

/// Streams of one tenant, and the log of changes that some of them have not sent yet.
#[derive(Debug, Default)]
pub(crate) struct Streams {
    streams: BTreeMap<BrokerIndex, Stream>,
    pub(super) log: VecDeque<Change>,
    /// Size of the changes in the log, as in frames, in bytes.
    log_bytes: usize,
    /// Number of the first change in the log.
    first: u64,
    /// Number of changes up to the last one of the subjects of stored streams.
    home_changes: u64,
    views: Views,
}

impl Streams {
    /// Handles a request. Returns false and begins no stream if `pullers_max` other brokers have streams already.
    pub(crate) fn pull(
        &mut self,
        puller: BrokerIndex,
        pull: Pull,
        local: &LocalInterest,
        now: Time,
        pullers_max: usize,
    ) -> bool {
        let head = self.head();
        let known = self.streams.get(&puller).map(|stream| stream.id);
        if known.is_some_and(|id| id > pull.stream) {
            // A later request of the same broker has overtaken this one.
            return true;
        }
        if pull.end {
            self.streams.remove(&puller);
            return true;
        }
        if known.is_none() && self.streams.len() >= pullers_max {
            return false;
        }

        self.views.open(puller, local);
        let sum = self.views.view_for(puller, local).sum;
        // A receiver that is ahead has messages from before the end of a lease.
        match self.streams.get_mut(&puller).filter(|stream| stream.id == pull.stream && pull.received <= stream.sent) {
            Some(stream) => stream.on_pull(pull, head, sum, now),
            None => {
                let start = if pull.have == sum && !local.has_large_groups() { Start::Kept } else { Start::Anew };
                self.streams.insert(puller, Stream::new(pull.stream, pull.received, start, head, now));
            }
        }
        true
    }

    /// Extends the lease of a broker that has just made a request to the long lease of a metered edge. This applies to
    /// a neighbour on a metered edge, and to a stream that is marked with [`LONG_LEASE`].
    ///
    /// A stream that has sent nothing yet gets that mark if `needs_long_lease` returns true.
    pub(crate) fn extend_lease(
        &mut self,
        puller: BrokerIndex,
        is_metered_neighbour: bool,
        needs_long_lease: impl FnOnce() -> bool,
        now: Time,
    ) {
        let Some(stream) = self.streams.get_mut(&puller) else { return };
        if stream.sent == 0 && needs_long_lease() {
            (stream.sent, stream.acked) = (LONG_LEASE, LONG_LEASE);
        }
        if is_metered_neighbour || stream.sent & LONG_LEASE != 0 {
            stream.lease_until = now.plus_millis(METERED_LEASE_MS);
        }
    }

    /// Adopts the rules for the views. Returns true if lists must be sent again, because their views have changed.
    pub(crate) fn set_visibility(&mut self, visibility: Visibility, local: &LocalInterest) -> bool {
        if self.views.has_visibility(&visibility) {
            return false;
        }

        let before = self.view_sums(local);
        self.views.renew(visibility);
        for puller in self.streams.keys() {
            self.views.open(*puller, local);
        }
        let after = self.view_sums(local);

        let head = self.head();
        for (stream, (before, after)) in self.streams.values_mut().zip(before.iter().zip(&after)) {
            // A change that is not sent yet may have entered or left the view.
            if before != after || stream.next_change != head || stream.is_listing() {
                stream.restart(head);
            }
        }
        true
    }

    /// Returns the checksum of the view of each stream, in the order of the streams.
    fn view_sums(&self, local: &LocalInterest) -> Vec<Sum> {
        self.streams.keys().map(|puller| self.views.view_for(*puller, local).sum).collect()
    }

    /// Counts an entry that the list has gained or lost. [`Self::changed`] must follow.
    pub(crate) fn count_entry(&mut self, change: &Change) {
        self.views.count(change);
    }

    /// Notes a change of the list for all streams.
    pub(crate) fn changed(&mut self, change: Change) {
        if self.streams.is_empty() {
            return;
        }
        if change.is_stream_subject() {
            self.home_changes = self.head() + 1;
        }
        self.log_bytes += change.frame_bytes_max();
        self.log.push_back(change);
        while self.log.len() > INTEREST_LOG_MAX || self.log_bytes > INTEREST_LOG_BYTES_MAX {
            self.forget_first();
        }
    }

    fn forget_first(&mut self) {
        if let Some(change) = self.log.pop_front() {
            self.log_bytes -= change.frame_bytes_max();
            self.first += 1;
        }
    }

    /// Returns the messages that may be sent now. More may follow after an acknowledgement.
    pub(crate) fn send(&mut self, local: &LocalInterest, now: Time) -> Vec<(BrokerIndex, Update)> {
        let mut out = Vec::new();
        let head = self.head();
        // Brokers behind a slow edge must not keep the list from others.
        let listing = |stream: &&Stream| stream.is_listing() && stream.is_outstanding() && !stream.is_late();
        let mut listings = self.streams.values().filter(listing).count();
        for (puller, stream) in &mut self.streams {
            if let Some(probe) = stream.probe() {
                out.push((*puller, probe));
            }
            if stream.is_listing() && !stream.is_outstanding() {
                if listings >= INTEREST_LISTINGS_MAX {
                    continue;
                }
                listings += 1;
            }
            let view = self.views.view_for(*puller, local);
            for _ in 0..INTEREST_UPDATES_AT_ONCE {
                let Some(update) = next_update(stream, &self.log, self.first, head, view, now) else { break };
                out.push((*puller, update));
            }
        }

        // A change leaves the log once every stream has sent it. A lost message is repaired by a new stream.
        let sent_by_all = self.streams.values().map(|stream| stream.next_change).min().unwrap_or(head);
        while self.first < sent_by_all && !self.log.is_empty() {
            self.forget_first();
        }
        out
    }

    /// Schedules probes for streams without an acknowledgement, and ends those without a lease.
    pub(crate) fn tick(&mut self, now: Time) {
        self.streams.retain(|_, stream| stream.lease_until > now);
        for stream in self.streams.values_mut() {
            if stream.is_outstanding() && now >= stream.active_at.plus_millis(stream.probe_ms) {
                let backoff = Backoff { first: INTEREST_PROBE_MS, longest: INTEREST_RETRY_MS_MAX };
                stream.probe_ms = backoff.after(stream.probe_ms);
                stream.active_at = now;
                // A long lease is only for a broker that responds. One that has ended the stream during an outage would
                // get probes in vain.
                stream.lease_until = stream.lease_until.min(now.plus_millis(INTEREST_LEASE_MS));
                stream.is_probe_due = true;
            }
        }
        if self.streams.is_empty() {
            self.first += self.log.len() as u64;
            self.log = VecDeque::new();
            self.log_bytes = 0;
            self.views.close_all();
        }
    }

    /// Ends the stream of a broker whose incarnation has changed.
    pub(crate) fn forget(&mut self, puller: BrokerIndex) {
        self.streams.remove(&puller);
    }

    /// Returns true if there are no streams.
    pub(crate) fn is_empty(&self) -> bool {
        self.streams.is_empty()
    }

    /// Returns true if everything was sent and acknowledged.
    pub(crate) fn is_quiet(&self) -> bool {
        self.streams
            .values()
            .all(|stream| !stream.is_outstanding() && stream.is_complete_sent && stream.next_change == self.head())
    }

    /// Returns the time of the next work of [`Self::tick`] or [`Self::send`], or an earlier one.
    pub(crate) fn wakes_at(&self) -> Option<Time> {
        if self.is_quiet() {
            self.streams.values().map(|stream| stream.lease_until).min()
        } else {
            Some(Time::IMMEDIATELY)
        }
    }

    /// Returns the brokers that have not acknowledged the current subjects of stored streams.
    pub(crate) fn unaware_of_home(&self) -> impl Iterator<Item = BrokerIndex> {
        let lags = |stream: &Stream| {
            stream.is_listing() || stream.next_change < self.home_changes || stream.acked < stream.stream_subjects_sent
        };
        self.streams.iter().filter(move |(_, stream)| lags(stream)).map(|(puller, _)| *puller)
    }

    /// Returns the number that the next change in the log will get.
    fn head(&self) -> u64 {
        self.first + self.log.len() as u64
    }
}

/// Builds the next message of a stream. Returns `None` if there is nothing to send, or if the window is full.
fn next_update(
    stream: &mut Stream,
    log: &VecDeque<Change>,
    first: u64,
    head: u64,
    view: View<'_>,
    now: Time,
) -> Option<Update> {
    let is_up_to_date = stream.start.is_none() && stream.is_complete_sent && stream.next_change == head;
    if is_up_to_date || stream.outstanding() >= INTEREST_UPDATES_WINDOW {
        return None;
    }
    if stream.next_change < first {
        // The stream lags so far behind that the log no longer has its next change.
        stream.restart(head);
    }

    let mut changes = Vec::new();
    let mut bytes = 0;
    let skip = usize::try_from(stream.next_change - first).unwrap_or(usize::MAX);
    for change in log.iter().skip(skip) {
        if bytes > INTEREST_UPDATE_BYTES_MAX {
            break;
        }
        stream.next_change += 1;
        if view.shows(&change.interest) {
            bytes += change.frame_bytes_max() + INTEREST_UPDATE_ENTRY_BYTES;
            push_change(&mut changes, change.clone());
        }
    }
    if changes.is_empty() && stream.start.is_none() && stream.is_complete_sent {
        // All changes lie outside the view.
        return None;
    }

    // The list continues only after all changes so far.
    if stream.next_change == head
        && let Cursor::At(last) = &stream.cursor
    {
        stream.cursor = append_entries(last.clone(), view, &mut changes, bytes);
    }

    let is_complete = stream.cursor == Cursor::Done && stream.next_change == head;
    let complete = if is_complete { Some(view.sum) } else { None };
    stream.is_complete_sent = complete.is_some();
    let number = stream.sent;
    stream.sent += 1;
    stream.probes = 0;
    if changes.iter().any(Change::is_stream_subject) {
        stream.stream_subjects_sent = stream.sent;
    }
    stream.active_at = now;
    Some(Update { stream: stream.id, number, start: stream.start.take(), changes, complete })
}

/// Appends the entries after `last`, up to the size of a message. Returns the position for the next message.
fn append_entries(mut last: Option<Interest>, view: View<'_>, changes: &mut Vec<Change>, mut bytes: usize) -> Cursor {
    let before = last.clone();
    let mut rest = view.local.entries_after(before.as_ref());
    while bytes <= INTEREST_UPDATE_BYTES_MAX {
        let Some((interest, members)) = rest.next() else { return Cursor::Done };
        // A hidden entry counts, too, because the size also limits the work for one message.
        bytes += INTEREST_UPDATE_ENTRY_BYTES;
        if view.shows(interest) {
            let change = Change { add: true, interest: interest.clone(), members };
            bytes += change.frame_bytes_max();
            push_change(changes, change);
        }
        last = Some(interest.clone());
    }
    Cursor::At(last)
}

/// Appends a change. It replaces a preceding one of the same entry, because a frame that repeats an entry adds members
/// to it.
fn push_change(changes: &mut Vec<Change>, change: Change) {
    if changes.last().is_some_and(|last| last.add && change.add && last.interest == change.interest) {
        changes.pop();
    }
    changes.push(change);
}
