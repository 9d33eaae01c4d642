//! Tracks the open JetStream pull requests of one session, at the broker to which the client is connected. The *home*,
//! which stores the streams and serves the pulls, may be another broker.
//!
//! A home forgets its pulls when it restarts, and it cannot see a worker leave or fall behind. The session's broker
//! can. So it notes what each inbox still expects, and how many delivered bytes it has not credited to the home yet.
//!
//! The numbers may be too high, and then a client pulls once too often. If they were too low, it would wait for ever.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use crate::limits::{CREDIT_BYTES_MAX, PULL_OVERDUE_MS, PULL_RESERVED_BYTES, SESSION_INBOXES_MAX};
use crate::mesh::routes::BrokerIndex;
use crate::name::SiteName;
use crate::queue::listeners::SessionListeners;
use crate::quota::memory::{Account, Reserved};
use crate::time::Time;

/// Messages that a client waits for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amount {
    /// Number of messages.
    pub messages: u64,
    /// Their size in bytes, if the client has limited it.
    pub bytes: Option<u64>,
}

impl Amount {
    /// One message of any size.
    pub const ONE: Self = Self { messages: 1, bytes: None };

    fn plus(self, more: Self) -> Self {
        let bytes = self.bytes.zip(more.bytes).map(|(bytes, more)| bytes.saturating_add(more));
        Self { messages: self.messages.saturating_add(more.messages), bytes }
    }

    fn minus(self, less: Self) -> Self {
        let bytes = self.bytes.map(|bytes| bytes.saturating_sub(less.bytes.unwrap_or(0)));
        Self { messages: self.messages.saturating_sub(less.messages), bytes }
    }
}

/// Pull for exactly one message. If the home loses it, the session's broker repeats it.
///
/// Other lost pulls end with a status, and the client pulls again. But `fetch(1)` of nats-py ignores every status, and
/// would wait for its whole time-out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SinglePull {
    /// Time at which the client stops waiting.
    pub expires_at: Option<Time>,
    /// Time between heartbeats in nanoseconds, or 0.
    pub heartbeat_ns: u64,
}

/// Waiting pulls with one reply subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingPulls {
    /// `<stream>.<consumer>` of the latest pull.
    pub consumer: Arc<str>,
    /// Site of the latest pull; `None` for the home.
    pub site: Option<SiteName>,
    /// Unfilled part of all pulls.
    pub unfilled: Amount,
    /// Time by which the home must have ended all pulls, unless one has no expiry.
    pub overdue_at: Option<Time>,
    /// Number of the connection to the home in which the first pull was sent. `None` if the home has given the pulls
    /// up.
    pub connection: Option<u64>,
    /// The latest pull, if it is for one message and none has arrived since.
    pub single: Option<SinglePull>,
}

#[derive(Debug)]
struct Entry {
    expected: PendingPulls,
    /// Size of the latest pull. A status without numbers most likely refuses that one.
    latest: Amount,
}

/// Credit is sent once the window divided by this number is due, so that the home does not run out of it.
const CREDIT_WINDOW_DIVISOR: u64 = 4;

/// Pulls, listeners and credit of one session.
#[derive(Debug)]
pub struct SessionPulls {
    /// Subscriptions to deliver subjects.
    pub listeners: SessionListeners,
    inboxes: BTreeMap<Arc<str>, Entry>,
    memory: Reserved,
    memory_bytes: usize,
    /// Size of the deliveries that have arrived and are not credited.
    owed_bytes: u64,
    /// Parts of `owed_bytes` in the order of their arrival, each with the broker that has sent it.
    owed_to: VecDeque<(BrokerIndex, u64)>,
    /// Smallest credit that is worth a message.
    step_bytes: u64,
    /// True if the home has given pulls up since the last call of [`Self::take_given_up`].
    has_given_up: bool,
}

impl SessionPulls {
    /// Returns an empty list that reserves its memory in `account`.
    #[must_use]
    pub fn new(account: Arc<Account>) -> Self {
        Self {
            listeners: SessionListeners::default(),
            inboxes: BTreeMap::new(),
            memory: Reserved::new(account),
            memory_bytes: 0,
            owed_bytes: 0,
            owed_to: VecDeque::new(),
            step_bytes: CREDIT_BYTES_MAX,
            has_given_up: false,
        }
    }

    /// Notes a pull that is sent with a window of `window_bytes`. Above the limits it is not noted, and ends only at
    /// the home.
    pub fn add(&mut self, inbox: &str, pull: PendingPulls, window_bytes: u64) {
        self.note_window(window_bytes);
        if let Some(Entry { expected, latest }) = self.inboxes.get_mut(inbox) {
            *latest = pull.unfilled;
            expected.unfilled = expected.unfilled.plus(pull.unfilled);
            expected.overdue_at = expected.overdue_at.zip(pull.overdue_at).map(|(old, new)| old.max(new));
            expected.consumer = pull.consumer;
            expected.single = pull.single;
            if expected.site != pull.site {
                expected.site = pull.site;
                expected.connection = pull.connection;
            }
            return;
        }
        let memory_bytes = self.memory_bytes + PULL_RESERVED_BYTES + inbox.len();
        if self.inboxes.len() < SESSION_INBOXES_MAX && self.memory.resize(memory_bytes) {
            self.memory_bytes = memory_bytes;
            self.inboxes.insert(inbox.into(), Entry { latest: pull.unfilled, expected: pull });
        }
    }

    /// Notes a window that the home is given. Credit must leave before the smallest one is full.
    pub fn note_window(&mut self, window_bytes: u64) {
        self.step_bytes = self.step_bytes.min(window_bytes / CREDIT_WINDOW_DIVISOR).max(1);
    }

    /// Notes a message of `bytes` bytes for an inbox, from the store at the broker `from`.
    pub fn on_delivery(&mut self, inbox: &str, from: BrokerIndex, bytes: u64, now: Time) {
        let window_bytes = crate::home::window_bytes(bytes);
        self.owed_bytes += window_bytes;
        match self.owed_to.back_mut() {
            Some((broker, owed)) if *broker == from => *owed += window_bytes,
            _ => self.owed_to.push_back((from, window_bytes)),
        }
        if let Some(entry) = self.inboxes.get_mut(inbox) {
            entry.expected.single = None;
            // The status that ends the pulls travels behind their deliveries.
            entry.expected.overdue_at =
                entry.expected.overdue_at.map(|time| time.max(now.plus_millis(PULL_OVERDUE_MS)));
        }
        self.on_pull_ended(inbox, Some(Amount { messages: 1, bytes: Some(bytes) }));
    }

    /// Notes that the home has given up the pulls of an inbox. Returns false if none of them can be repeated.
    pub fn keep_for_retry(&mut self, inbox: &str) -> bool {
        let Some(entry) = self.inboxes.get_mut(inbox) else { return false };
        if entry.expected.single.is_none() {
            return false;
        }
        entry.expected.connection = None;
        self.has_given_up = true;
        true
    }

    /// Returns true if [`Self::keep_for_retry`] has kept pulls since the last call.
    pub fn take_given_up(&mut self) -> bool {
        std::mem::take(&mut self.has_given_up)
    }

    /// Notes the end of one pull, with its unfilled part if that is known.
    pub fn on_pull_ended(&mut self, inbox: &str, unfilled: Option<Amount>) {
        let Some(Entry { expected, latest }) = self.inboxes.get_mut(inbox) else { return };
        expected.unfilled = expected.unfilled.minus(unfilled.unwrap_or(*latest));
        if expected.unfilled.messages == 0 || expected.unfilled.bytes == Some(0) {
            self.remove(inbox);
        }
    }

    /// Forgets the pulls of an inbox.
    pub fn remove(&mut self, inbox: &str) {
        if self.inboxes.remove(inbox).is_some() {
            self.memory_bytes -= PULL_RESERVED_BYTES + inbox.len();
            self.memory.force(self.memory_bytes);
        }
    }

    /// Returns the unfilled part of the pulls of an inbox.
    #[must_use]
    pub fn unfilled(&self, inbox: &str) -> Amount {
        self.inboxes.get(inbox).map(|entry| entry.expected.unfilled).unwrap_or_default()
    }

    /// Returns the first inbox after `last` that expects something.
    #[must_use]
    pub fn next_after(&self, last: &str) -> Option<(Arc<str>, PendingPulls)> {
        let (inbox, entry) = self.inboxes.range::<str, _>((Bound::Excluded(last), Bound::Unbounded)).next()?;
        Some((Arc::clone(inbox), entry.expected.clone()))
    }

    /// Returns the credit that is due while the session's `bulk` lane holds `queued_bytes`.
    #[must_use]
    pub fn due_credit(&self, queued_bytes: u64) -> Option<u64> {
        let due_bytes = self.owed_bytes.saturating_sub(queued_bytes);
        if due_bytes >= self.step_bytes { Some(due_bytes) } else { None }
    }

    /// Notes that credit is given. Returns the share of each broker: the oldest deliveries are those that have left the
    /// lane.
    pub fn on_credit_sent(&mut self, mut bytes: u64) -> BTreeMap<BrokerIndex, u64> {
        self.owed_bytes = self.owed_bytes.saturating_sub(bytes);
        let mut shares = BTreeMap::new();
        while bytes > 0
            && let Some((broker, owed)) = self.owed_to.front_mut()
        {
            let part = bytes.min(*owed);
            *shares.entry(*broker).or_default() += part;
            bytes -= part;
            *owed -= part;
            if *owed == 0 {
                self.owed_to.pop_front();
            }
        }
        shares
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::TenantKey;
    use crate::quota::memory::{MemoryLimits, Pool};

    fn empty() -> (SessionPulls, Arc<Pool>) {
        let pool = Arc::new(Pool::new(MemoryLimits::of_node(1 << 30)));
        (SessionPulls::new(pool.open(TenantKey(0))), pool)
    }

    fn pull(messages: u64, bytes: Option<u64>) -> PendingPulls {
        let unfilled = Amount { messages, bytes };
        PendingPulls {
            consumer: "S.C".into(),
            site: None,
            unfilled,
            overdue_at: None,
            connection: Some(0),
            single: None,
        }
    }

    #[test]
    fn an_inbox_expects_the_sum_of_its_pulls_until_they_are_filled_or_ended() {
        let (mut pulls, pool) = empty();
        pulls.add("a", pull(10, Some(1000)), 1 << 20);
        pulls.add("a", pull(5, Some(500)), 1 << 20);
        pulls.on_delivery("a", BrokerIndex(0), 100, Time(0));
        assert_eq!(pulls.unfilled("a"), Amount { messages: 14, bytes: Some(1400) });
        pulls.on_pull_ended("a", None);
        assert_eq!(pulls.unfilled("a"), Amount { messages: 9, bytes: Some(900) });
        pulls.on_pull_ended("a", Some(Amount { messages: 9, bytes: Some(900) }));
        assert_eq!(pulls.next_after(""), None);
        assert_eq!(pool.reserved(), 0);
    }

    #[test]
    fn the_number_of_inboxes_is_limited() {
        let (mut pulls, _pool) = empty();
        for number in 0..=SESSION_INBOXES_MAX {
            pulls.add(&number.to_string(), pull(1, None), 1 << 20);
        }
        assert_eq!(pulls.unfilled("0").messages, 1);
        assert_eq!(pulls.unfilled(&SESSION_INBOXES_MAX.to_string()).messages, 0);
    }

    #[test]
    fn only_bytes_that_have_left_the_lane_are_credited() {
        let (mut pulls, _pool) = empty();
        pulls.add("a", pull(1, None), 40_000);
        pulls.on_delivery("a", BrokerIndex(0), 30_000, Time(0));
        let owed = crate::home::window_bytes(30_000);
        assert_eq!(pulls.due_credit(25_000), None);
        assert_eq!(pulls.due_credit(15_000), Some(owed - 15_000));
        pulls.on_credit_sent(owed - 15_000);
        assert_eq!(pulls.due_credit(0), Some(15_000));
    }

    #[test]
    fn each_store_gets_credit_for_its_own_deliveries_in_their_order() {
        let (mut pulls, _pool) = empty();
        let [home, site] = [0, 1].map(BrokerIndex);
        for from in [home, site, home, home] {
            pulls.on_delivery("a", from, 1000, Time(0));
        }
        let one = crate::home::window_bytes(1000);
        assert_eq!(pulls.on_credit_sent(one + 5), BTreeMap::from([(home, one), (site, 5)]));
        assert_eq!(pulls.on_credit_sent(9 * one), BTreeMap::from([(home, 2 * one), (site, one - 5)]));
    }
}
