//! Records the usage of each tenant for billing: the messages that its clients send and receive, its stored bytes, and
//! its traffic over edges.
//!
//! A broker counts in a [`Tally`], and moves the counts into the [`Record`] of the current day. Each run and each day
//! begins a record with a random id, whose figures only grow. So a record can be sent twice or restored from a backup
//! without being counted twice. A [`Summary`] adds the records of all brokers.

mod calendar;
mod day;
mod record;
mod sizes;
mod summary;

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

pub use calendar::Calendar;
pub use day::Day;
pub use record::{Heading, Record, RecordEnd, RecordError, Row, split_records};
pub use summary::{Gap, GapKind, GroupBy, Sum, Summary};

use crate::home::is_request;

/// A count that only grows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "docs/operate/usage.md defines them")]
pub enum Figure {
    AcceptedMessages,
    AcceptedBytes,
    DeliveredMessages,
    DeliveredBytes,
    FetchedMessages,
    FetchedBytes,
    Refused,
    NotStored,
}

/// Names of the figures, in their order.
pub const FIGURES: [&str; 8] = [
    "accepted_messages",
    "accepted_bytes",
    "delivered_messages",
    "delivered_bytes",
    "fetched_messages",
    "fetched_bytes",
    "refused",
    "not_stored",
];

/// A value for each figure.
pub type Counts = [u64; FIGURES.len()];

/// Messages, and the bytes of their payloads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Volume {
    /// Number of messages.
    pub messages: u64,
    /// Size of their payloads.
    pub bytes: u64,
}

impl Volume {
    /// Returns the volume of one message.
    #[must_use]
    pub const fn of(payload: &[u8]) -> Self {
        Self { messages: 1, bytes: payload.len() as u64 }
    }

    /// Adds another volume.
    #[inline]
    pub const fn add(&mut self, more: Self) {
        self.messages += more.messages;
        self.bytes += more.bytes;
    }
}

/// Counts of one tenant since the last sample. The counters are allocated on first use.
#[derive(Debug, Default)]
pub struct Tally(OnceLock<Box<[AtomicU64; FIGURES.len()]>>);

impl Tally {
    /// Adds to a figure.
    #[inline]
    pub fn add(&self, figure: Figure, count: u64) {
        if let Some(counter) = self.0.get_or_init(Box::default).get(figure as usize) {
            counter.fetch_add(count, Ordering::Relaxed);
        }
    }

    /// Counts publishes of the tenant's clients.
    #[inline]
    pub fn accept(&self, volume: Volume) {
        self.add_volume([Figure::AcceptedMessages, Figure::AcceptedBytes], volume);
    }

    /// Counts messages for the tenant's clients.
    #[inline]
    pub fn deliver(&self, volume: Volume) {
        self.add_volume([Figure::DeliveredMessages, Figure::DeliveredBytes], volume);
    }

    /// Counts stored messages that clients have requested individually.
    pub fn fetch(&self, volume: Volume) {
        self.add_volume([Figure::FetchedMessages, Figure::FetchedBytes], volume);
    }

    #[inline]
    fn add_volume(&self, [messages, bytes]: [Figure; 2], volume: Volume) {
        if volume.messages > 0 {
            self.add(messages, volume.messages);
            self.add(bytes, volume.bytes);
        }
    }

    /// Returns the counts, and resets them to 0.
    pub fn take(&self) -> Counts {
        let take = |counter: &AtomicU64| counter.swap(0, Ordering::Relaxed);
        self.0.get().map(|counters| counters.each_ref().map(take)).unwrap_or_default()
    }
}

/// Returns true if messages with this subject count as usage. Requests to a store, acknowledgements and flow control do
/// not count. A write to a bucket at a site does.
#[inline]
#[must_use]
pub fn is_counted(name: &str) -> bool {
    !is_request(name)
}

#[cfg(test)]
mod tests;
