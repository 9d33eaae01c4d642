//! Receiving side of the replication of *interest*, the filters of a tenant's subscribers. It keeps a copy of another
//! broker's list, and requests the list again if an update is missing.
//!
//! A late response is no evidence of a loss. The request is repeated under the same stream number, so that the response
//! to any attempt counts. Only a gap, a wrong checksum or an outage begins a new stream.

use std::sync::Arc;

use super::stream::{LONG_LEASE, Pull, Start, Update};
use super::{Change, List, Sum};
use crate::backoff::Backoff;
use crate::limits::{
    INTEREST_ACK_EVERY, INTEREST_ACK_MS, INTEREST_LEASE_MS, INTEREST_RENEW_MS, INTEREST_RETRY_MS,
    INTEREST_RETRY_MS_MAX, METERED_LEASE_MS, METERED_REFRESH_MS, PUBLISH_WAIT_MS,
};
use crate::quota::memory::Account;
use crate::time::Time;

/// Progress of the request for the current list of a broker whose known filters are outdated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resync {
    /// The list was requested a moment ago.
    Expected,
    /// The list takes long, so the path is probably congested.
    Overdue,
}

/// Pauses between the retransmissions of a request, and between new streams, in milliseconds.
const RETRIES: Backoff<u64> = Backoff { first: INTEREST_RETRY_MS, longest: INTEREST_RETRY_MS_MAX };

/// Degree to which the copy of a list can be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trust {
    /// The list is complete, and its lease is valid.
    Current,
    /// The lease has expired without a response. The list still selects messages, but cannot prove that a name has no
    /// subscriber.
    Unconfirmed,
    /// The list may lack new subscriptions.
    Outdated(Resync),
    /// The list may lack any subscription.
    Unknown,
}

/// Result of a message from the origin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct UpdateOutcome {
    /// Filters that were added and removed, in order.
    pub(crate) changes: Vec<Change>,
    /// Number of the list to which the changes belong.
    pub(crate) list: u8,
    /// True if a message was missing or the checksum is wrong. The caller must ask again.
    pub(crate) is_broken: bool,
    /// True if the origin has sent more filters than are kept.
    pub(crate) is_overfull: bool,
    /// Acknowledgement to send.
    pub(crate) acknowledgement: Option<Pull>,
}

/// Interest of one origin for one tenant.
#[derive(Debug, Default)]
pub(crate) struct RemoteInterest {
    list: List,
    /// New list that is being received while the old one stays in use.
    staging: Option<List>,
    /// Lists that have ended since the last call of [`Self::take_ended`].
    ended: Vec<List>,
    /// Number of the newest list.
    newest: u8,
    /// Account of the tenant, to which the lists are charged.
    account: Option<Arc<Account>>,
    /// Number of the current stream; 0 before the first one.
    stream: u64,
    /// Number of the next expected message.
    next: u64,
    /// Value of `next` in the last acknowledgement. It never exceeds `next`.
    acked: u64,
    /// True if the last checksum from the origin matched, and the list was not doubted or begun again since.
    complete: bool,
    /// True once a list was complete. The list stays in use after [`Self::mark_incomplete`].
    was_complete: bool,
    /// True if the list has all subscriptions that publishers here have served so far.
    has_baseline: bool,
    /// True if a filter has been refused for lack of memory since the list was last complete.
    is_overfull: bool,
    /// Start of the current stream.
    requested_at: Time,
    /// Minimum time from `requested_at` to the start of the next stream, in milliseconds.
    retry_ms: u64,
    /// Time of the last message from the origin, or of the last request.
    last_activity: Time,
    /// Time from `last_activity` to the retransmission of an unanswered request, in milliseconds.
    retransmit_ms: u64,
    /// Time since which the whole list, or the response to a renewal, is awaited.
    waiting_since: Option<Time>,
    /// True if that wait has exceeded [`Self::timeout_ms`].
    is_overdue: bool,
    /// True if the last request has got the long lease of a neighbour on a metered edge.
    has_long_lease: bool,
}

impl RemoteInterest {
    /// Returns an empty list with a number. Its memory is charged to `account`.
    pub(crate) fn new(number: u8, account: Option<Arc<Account>>) -> Self {
        Self { list: List::new(number, account.as_ref()), newest: number, account, ..Self::default() }
    }

    /// Ends the lists and the stream, and begins an empty list.
    pub(crate) fn restart(&mut self) {
        let new = Self::new(self.next_number(), self.account.take());
        let old = std::mem::replace(self, new);
        self.ended = old.ended;
        if let Some(staging) = old.staging {
            self.ended.push(staging);
        }
        self.ended.push(old.list);
    }

    /// Gives up the list that is being received, if there is one.
    fn end_staging(&mut self) {
        if let Some(staging) = self.staging.take() {
            self.ended.push(staging);
        }
    }

    /// Returns a number for a new list. It was used before, but long ago, and not for the current list.
    fn next_number(&self) -> u8 {
        let next = self.newest.wrapping_add(1);
        if next == self.list.number { next.wrapping_add(1) } else { next }
    }

    /// Returns the lists that have ended. The caller must remove their entries from the table.
    pub(crate) fn take_ended(&mut self) -> Vec<List> {
        std::mem::take(&mut self.ended)
    }

    /// Begins a new stream. Returns the request for it.
    pub(crate) fn begin_stream(&mut self, stream: u64, now: Time) -> Pull {
        self.stream = stream;
        self.next = 0;
        self.acked = 0;
        self.complete = false;
        self.end_staging();
        self.requested_at = now;
        self.last_activity = now;
        self.retry_ms = RETRIES.after(self.retry_ms);
        self.retransmit_ms = RETRIES.first;
        self.waiting_since.get_or_insert(now);
        self.request()
    }

    /// Returns the request that begins the current stream, or continues it.
    const fn request(&self) -> Pull {
        // The checksum omits the sizes of queue groups. If a group has several members, an impossible checksum requests
        // the whole list.
        let no_list = Sum { digest: 0, count: u64::MAX };
        let have = if self.next == 0 && self.list.large_groups > 0 { no_list } else { self.list.sum() };
        Pull { have, ..self.status_pull() }
    }

    /// Applies one message of the origin. Messages of other streams, and duplicates, change nothing.
    pub(crate) fn on_update(&mut self, update: Update, now: Time, filters_max: usize) -> UpdateOutcome {
        let mut outcome = UpdateOutcome::default();
        if self.stream == 0 || update.stream != self.stream || update.number < self.next {
            return outcome;
        }

        let is_in_sequence = match update.start {
            None => update.number == self.next,
            // The origin keeps the list by its checksum, which omits the sizes of queue groups.
            Some(Start::Kept) => self.list.large_groups == 0,
            Some(Start::Anew) => true,
        };
        if !is_in_sequence {
            self.mark_incomplete();
            outcome.is_broken = true;
            return outcome;
        }

        if self.complete {
            self.end_wait();
        }
        if let Some(start) = update.start {
            self.begin_list(start, now);
        }
        self.next = update.number.saturating_add(1);
        self.last_activity = now;

        // A home waits until its subjects are known, so their change is acknowledged at once.
        let is_awaited = update.changes.iter().any(Change::is_stream_subject);
        let list = self.staging.as_mut().unwrap_or(&mut self.list);
        outcome.list = list.number;
        apply(list, update.changes, filters_max, &mut outcome);
        if outcome.is_overfull {
            self.has_baseline = false;
            self.is_overfull = true;
        }

        if let Some(sum) = update.complete {
            if list.sum() == sum {
                self.complete_list();
            } else {
                self.mark_incomplete();
                outcome.is_broken = true;
            }
        }

        if (is_awaited || self.next - self.acked >= INTEREST_ACK_EVERY) && !outcome.is_broken {
            outcome.acknowledgement = Some(self.acknowledge());
        }
        outcome
    }

    /// Handles the first message of a list, which replaces any list that is still being received.
    fn begin_list(&mut self, start: Start, now: Time) {
        self.end_staging();
        if start != Start::Anew {
            return;
        }
        self.complete = false;
        self.waiting_since.get_or_insert(now);
        if !self.list.is_empty() {
            // The old list stays in use until the new one is complete.
            self.newest = self.next_number();
            self.staging = Some(List::new(self.newest, self.account.as_ref()));
        }
    }

    /// Marks the list as complete after its checksum has matched. A staged list replaces the old one.
    fn complete_list(&mut self) {
        self.complete = true;
        self.was_complete = true;
        self.has_baseline = true;
        self.is_overfull = false;
        self.retry_ms = 0;
        self.end_wait();
        if let Some(new) = self.staging.take() {
            let old = std::mem::replace(&mut self.list, new);
            self.ended.push(old);
        }
    }

    /// Returns true if a new stream is due.
    pub(crate) fn is_due(&self, now: Time) -> bool {
        self.stream == 0 && now >= self.requested_at.plus_millis(self.retry_ms)
    }

    /// Returns an acknowledgement, a renewal or a retransmitted request, if one is due.
    pub(crate) fn tick(&mut self, now: Time) -> Option<Pull> {
        self.is_overdue = self.waiting_since.is_some_and(|since| now >= since.plus_millis(self.timeout_ms()));
        if self.stream == 0 {
            return None;
        }
        if self.acked < self.next && now >= self.last_activity.plus_millis(INTEREST_ACK_MS) {
            return Some(self.acknowledge());
        }

        let is_retransmission = self.waiting_since.is_some();
        let pause_ms = if is_retransmission { self.retransmit_ms } else { self.renew_ms() };
        if now < self.last_activity.plus_millis(pause_ms) {
            return None;
        }
        self.retransmit_ms = if is_retransmission { RETRIES.after(self.retransmit_ms) } else { RETRIES.first };
        self.last_activity = now;
        self.waiting_since.get_or_insert(now);
        Some(self.request())
    }

    /// Returns the time after which a response is overdue, in milliseconds. For a renewal, it is the rest of the lease.
    const fn timeout_ms(&self) -> u64 {
        if !self.complete {
            return PUBLISH_WAIT_MS;
        }
        let lease_ms = if self.is_lease_long() { METERED_LEASE_MS } else { INTEREST_LEASE_MS };
        lease_ms - self.renew_ms()
    }

    const fn end_wait(&mut self) {
        self.waiting_since = None;
        self.is_overdue = false;
    }

    /// Notes whether each subscription that the list lacks counts as new.
    pub(crate) const fn set_baseline(&mut self, has_baseline: bool) {
        self.has_baseline = has_baseline;
    }

    /// Notes whether the request that was just made gets the long lease of a metered edge.
    pub(crate) const fn set_long_lease(&mut self, has_long_lease: bool) {
        self.has_long_lease = has_long_lease;
    }

    const fn is_lease_long(&self) -> bool {
        self.has_long_lease || self.next & LONG_LEASE != 0
    }

    const fn renew_ms(&self) -> u64 {
        if self.is_lease_long() { METERED_REFRESH_MS } else { INTEREST_RENEW_MS }
    }

    /// Returns the request that ends the stream.
    pub(crate) fn end(&self) -> Option<Pull> {
        if self.stream > 0 { Some(Pull { end: true, ..self.status_pull() }) } else { None }
    }

    /// Marks the list as incomplete, since changes may be missing. A new stream is due then.
    pub(crate) fn mark_incomplete(&mut self) {
        self.end_staging();
        self.complete = false;
        self.end_wait();
        // Messages of a stream that has ended are not acknowledged.
        self.stream = 0;
        self.acked = self.next;
    }

    fn acknowledge(&mut self) -> Pull {
        self.acked = self.next;
        self.status_pull()
    }

    const fn status_pull(&self) -> Pull {
        Pull { stream: self.stream, received: self.next, have: self.list.sum(), end: false }
    }

    /// Returns true if the list is complete and current, as far as is known.
    pub(crate) const fn is_complete(&self) -> bool {
        self.complete && !self.is_overdue
    }

    /// Returns true if the list exceeds a limit, so that it may never be complete.
    pub(crate) const fn is_overfull(&self) -> bool {
        self.is_overfull
    }

    /// Returns how far the list can be trusted.
    pub(crate) const fn trust(&self) -> Trust {
        match (self.complete, self.is_overdue) {
            (true, false) => Trust::Current,
            (true, true) => Trust::Unconfirmed,
            (false, _) if !self.has_baseline => Trust::Unknown,
            (false, false) => Trust::Outdated(Resync::Expected),
            (false, true) => Trust::Outdated(Resync::Overdue),
        }
    }

    /// Returns true if the list was complete at some time, although changes may be missing.
    pub(crate) const fn was_complete(&self) -> bool {
        self.was_complete
    }

    /// Returns true if the list is complete and all messages are acknowledged.
    pub(crate) const fn is_quiet(&self) -> bool {
        self.complete && self.acked == self.next && self.waiting_since.is_none()
    }

    /// Returns the time of the next request or acknowledgement, or an earlier one.
    pub(crate) fn wakes_at(&self) -> Time {
        if self.is_quiet() { self.last_activity.plus_millis(self.renew_ms()) } else { Time::IMMEDIATELY }
    }

    /// Returns the list.
    pub(crate) const fn list(&self) -> &List {
        &self.list
    }
}

/// Applies changes to a list until it is full, and adds those that the table needs to `outcome`.
fn apply(list: &mut List, changes: Vec<Change>, filters_max: usize, outcome: &mut UpdateOutcome) {
    let more_bytes = changes.iter().filter(|change| change.add).map(|change| change.interest.held_bytes()).sum();
    // Without memory, only the removals before the first addition are applied.
    let filters_max = if list.reserve(more_bytes) { filters_max } else { 0 };
    for Change { add, interest, members } in changes {
        if add && list.len() >= filters_max {
            outcome.is_overfull = true;
            break;
        }
        let before = if add { list.insert(interest.clone(), members) } else { list.remove(&interest) };
        if add && before == Some(members) {
            continue;
        }
        // The table has a separate entry for each number of members.
        if let Some(members) = before {
            outcome.changes.push(Change { add: false, interest: interest.clone(), members });
        }
        if add {
            outcome.changes.push(Change { add, interest, members });
        }
    }
    // This always succeeds, since it reserves no more than before.
    let _ = list.reserve(0);
}
