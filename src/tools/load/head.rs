//! Encodes the header that a benchmark puts into each payload, and uses it to count arrivals, losses and latencies at
//! the subscriber.
//!
//! A payload begins with [`HEAD_BYTES`] bytes, little-endian: `mark u16 · flow u16 · number u32 · due u64`. A flow is
//! one publisher in one phase; numbers begin at 0 and have no gaps; `due` is the moment at which the message should
//! have been published, in nanoseconds since 1970, even if it was published later.

use std::collections::HashMap;

use glocal_core::limits::BENCH_FLOW_MESSAGES_MAX;

use super::latency::Latency;

/// Maximum number of flows that one subscriber of a measurement distinguishes: the publishers of all simultaneous
/// measurements.
const BENCH_FLOWS_MAX: usize = 1_024;

/// Bytes at the beginning of every measured payload.
pub const HEAD_BYTES: usize = 16;
/// First bytes of a measured payload, which distinguish it from messages of other applications.
const MARK: u16 = 0x6762;

/// Header of a measured payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    /// One publisher in one phase.
    pub flow: u16,
    /// The message's number in its flow, from 0.
    pub number: u32,
    /// Time at which the message was due, in nanoseconds since 1970.
    pub due: u64,
}

impl Head {
    /// Writes the header over the first bytes of `payload`, which must have at least [`HEAD_BYTES`] bytes.
    pub fn write(self, payload: &mut [u8]) {
        let fields = MARK
            .to_le_bytes()
            .into_iter()
            .chain(self.flow.to_le_bytes())
            .chain(self.number.to_le_bytes())
            .chain(self.due.to_le_bytes());
        for (byte, field) in payload.iter_mut().zip(fields) {
            *byte = field;
        }
    }

    /// Reads the header of a payload. Returns `None` if it has none.
    pub fn read(payload: &[u8]) -> Option<Self> {
        let (mark, rest) = payload.split_first_chunk()?;
        let (flow, rest) = rest.split_first_chunk()?;
        let (number, rest) = rest.split_first_chunk()?;
        let head = Self {
            flow: u16::from_le_bytes(*flow),
            number: u32::from_le_bytes(*number),
            due: u64::from_le_bytes(*rest.first_chunk()?),
        };
        if u16::from_le_bytes(*mark) == MARK { Some(head) } else { None }
    }
}

/// Arrivals of one flow.
#[derive(Clone, Debug, Default)]
pub struct FlowCount {
    /// Bitmap of the message numbers that have arrived.
    seen: Vec<u64>,
    /// Numbers that arrived at least once.
    pub arrived: u64,
    /// Number of duplicates.
    pub duplicates: u64,
    /// Number of messages that arrived after one with a greater number, excluding duplicates.
    pub misordered: u64,
    least: Option<u32>,
    greatest: Option<u32>,
}

impl FlowCount {
    /// Counts one arrival; returns `true` if its number is new. Numbers above the limit of a flow are ignored.
    pub fn add(&mut self, number: u32) -> bool {
        if number >= BENCH_FLOW_MESSAGES_MAX {
            return false;
        }
        let word = (number / u64::BITS) as usize;
        let bit = 1u64 << (number % u64::BITS);
        if self.seen.len() <= word {
            self.seen.resize(word + 1, 0);
        }
        let Some(word) = self.seen.get_mut(word) else { return false };
        if *word & bit != 0 {
            self.duplicates += 1;
            return false;
        }
        *word |= bit;
        self.arrived += 1;
        self.misordered += u64::from(self.greatest.is_some_and(|greatest| number < greatest));
        self.greatest = self.greatest.max(Some(number));
        self.least = Some(self.least.map_or(number, |least| least.min(number)));
        true
    }

    /// Returns how many of the first `published` numbers did not arrive.
    pub const fn lost(&self, published: u64) -> u64 {
        published.saturating_sub(self.arrived)
    }

    /// Returns the count of missing numbers between the least and the greatest. These are the losses that a subscriber
    /// can detect.
    pub fn gaps(&self) -> u64 {
        let between = self.least.zip(self.greatest).map_or(0, |(least, greatest)| u64::from(greatest - least) + 1);
        self.lost(between)
    }
}

/// Arrivals at one subscriber.
#[derive(Clone, Debug, Default)]
pub struct Flows {
    /// The only flow with a count and a latency; `None` for all flows.
    only: Option<u16>,
    counts: HashMap<u16, FlowCount>,
    /// Time from the moment each message was due, by its publisher's clock.
    pub latency: Latency,
    /// Messages.
    pub messages: u64,
    /// Payload bytes.
    pub bytes: u64,
    /// Messages without a number, or of flows beyond the limit.
    pub unnumbered: u64,
}

impl Flows {
    /// Returns empty totals that track the numbers and latencies of `flow` only.
    pub fn for_flow(flow: u16) -> Self {
        Self { only: Some(flow), ..Self::default() }
    }

    /// Counts a payload that arrived at `now`, in nanoseconds since 1970.
    pub fn add(&mut self, payload: &[u8], now: u64) {
        self.messages += 1;
        self.bytes += payload.len() as u64;
        let has_capacity = |head: &Head| self.counts.len() < BENCH_FLOWS_MAX || self.counts.contains_key(&head.flow);
        let Some(head) = Head::read(payload).filter(has_capacity) else {
            self.unnumbered += 1;
            return;
        };
        let is_counted = self.only.is_none_or(|flow| flow == head.flow);
        if is_counted && self.counts.entry(head.flow).or_default().add(head.number) {
            self.latency.record(now.saturating_sub(head.due));
        }
    }

    /// Returns the number of flows.
    pub fn publishers(&self) -> usize {
        self.counts.len()
    }

    /// Returns a sum over all flows.
    pub fn sum(&self, of: impl Fn(&FlowCount) -> u64) -> u64 {
        self.counts.values().map(of).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_head_is_read_as_it_was_written() {
        let head = Head { flow: 513, number: 70_000, due: 1 << 60 };
        let mut payload = [9; 20];
        head.write(&mut payload);
        assert_eq!(Head::read(&payload), Some(head));
        assert_eq!(payload, [0x62, 0x67, 1, 2, 0x70, 0x11, 1, 0, 0, 0, 0, 0, 0, 0, 0, 16, 9, 9, 9, 9]);
        assert_eq!(Head::read(&payload[..15]), None);
        assert_eq!(Head::read(b"something of others"), None);
    }

    #[test]
    fn lost_doubled_and_misordered_messages_are_counted_once_each() {
        let mut count = FlowCount::default();
        let new: Vec<bool> = [0, 1, 1, 5, 3, 3, 200].into_iter().map(|number| count.add(number)).collect();
        assert_eq!(new, [true, true, false, true, true, false, true]);
        assert_eq!((count.arrived, count.duplicates, count.misordered), (5, 2, 1));
        assert_eq!((count.lost(300), count.lost(0)), (295, 0));
        assert_eq!((count.gaps(), FlowCount::default().gaps()), (196, 0));
        assert!(!count.add(BENCH_FLOW_MESSAGES_MAX) && count.add(BENCH_FLOW_MESSAGES_MAX - 1));
    }

    #[test]
    fn one_flow_is_counted_with_latencies_from_when_a_message_was_due() {
        let mut flows = Flows::for_flow(7);
        let mut payload = [0; HEAD_BYTES];
        for (flow, number, due, now) in [(7, 0, 1_000, 2_500), (8, 1, 0, 9_000), (7, 0, 1_000, 50_000)] {
            Head { flow, number, due }.write(&mut payload);
            flows.add(&payload, now);
        }
        flows.add(b"another's", 5);
        assert_eq!((flows.messages, flows.unnumbered), (4, 1));
        assert_eq!((flows.sum(|count| count.arrived), flows.sum(|count| count.duplicates)), (1, 1));
        assert_eq!((flows.latency.count(), flows.latency.max_ns()), (1, 1_500));
    }

    #[test]
    fn flows_are_counted_separately_up_to_a_limit() {
        let mut flows = Flows::default();
        let mut payload = [0; 20];
        let last = u16::try_from(BENCH_FLOWS_MAX).unwrap();
        for (flow, number) in (0..=last).map(|flow| (flow, 5)).chain([(0, 7), (0, 7), (last, 6)]) {
            Head { flow, number, due: 10 }.write(&mut payload);
            flows.add(&payload, 30);
        }
        flows.add(b"hello", 30);
        assert_eq!((flows.publishers(), flows.unnumbered), (BENCH_FLOWS_MAX, 3));
        assert_eq!((flows.messages, flows.bytes), (BENCH_FLOWS_MAX as u64 + 5, 20 * (BENCH_FLOWS_MAX as u64 + 4) + 5));
        assert_eq!((flows.sum(FlowCount::gaps), flows.sum(|count| count.duplicates)), (1, 1));
        assert_eq!((flows.latency.count(), flows.latency.max_ns()), (BENCH_FLOWS_MAX as u64 + 1, 20));
    }
}
