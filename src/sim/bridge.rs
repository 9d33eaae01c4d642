//! Simulates a *bridge*, the connection between two brokers. It carries bytes with a delay on sixteen streams in each
//! direction, until it breaks.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use glocal_core::limits::BRIDGE_STREAMS;
use glocal_core::time::Time;
use glocal_engine::bridge::lane_reader::{Incoming, LaneReader};
use glocal_engine::bridge::lane_writer::{LaneWriter, StreamWrite};
use glocal_engine::bridge::liveness::Liveness;

use crate::graph::pair;
use crate::oracle::Violation;
use crate::plan::{Plan, PlannedEdge};
use crate::tap::{Counts, Tap};

/// State of one end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Handshake, which ends at this time.
    Opening(Time),
    /// Handshake completed; the control plane has not processed it yet.
    Announced,
    /// Up.
    Up,
    /// Bridge lost. The end notices it at this time.
    Losing(Time),
    /// Closed.
    Over,
}

/// One end of a bridge.
#[derive(Debug)]
pub(crate) struct End {
    /// State.
    pub(crate) stage: Stage,
    /// Writer of this end.
    pub(crate) writer: LaneWriter,
    /// Readers of this end, once the bridge is up.
    pub(crate) readers: Vec<LaneReader>,
    /// Bytes in transit to this end, by stream, with their arrival times.
    pub(crate) in_transit: Vec<VecDeque<(Time, Bytes)>>,
    /// Failure detector for the peer, once the bridge is up.
    pub(crate) liveness: Option<Liveness>,
    /// True if this end has reported the peer as silent to its broker.
    pub(crate) is_silent: bool,
    /// Number of control frames received.
    pub(crate) control_frames_received: u64,
    /// Time of the next keep-alive.
    pub(crate) keep_alive_at: Time,
    /// Time of the next report of the round trip.
    pub(crate) reports_at: Time,
    /// Bytes that this end has written since the last report.
    pub(crate) unreported_bytes: u64,
    /// Shortest round trip since the last report, in microseconds.
    pub(crate) fastest_micros: Option<u64>,
    /// Control frames in transit to this end. An empty frame is a keep-alive.
    pub(crate) control: VecDeque<(Time, Bytes)>,
    /// The other end's `Ready` notice in transit: its time of arrival, and the number of full tenant lists that it
    /// announces.
    pub(crate) ready: Option<(Time, u32)>,
    /// Parser of the bytes that this end wrote.
    pub(crate) written_tap: Tap,
    /// Parser of the bytes that this end read.
    pub(crate) read_tap: Tap,
}

impl End {
    /// Starts to read.
    pub(crate) fn open(&mut self, incoming: &Arc<Incoming>, now: Time) {
        self.stage = Stage::Up;
        self.liveness = Some(Liveness::new(self.control_frames_received, now));
        self.readers = (0..BRIDGE_STREAMS).map(|_| LaneReader::new(Arc::clone(incoming))).collect();
    }

    /// Discards all data in transit to this end. The end detects the loss of the bridge at the time `at`.
    pub(crate) fn lose(&mut self, at: Time) {
        self.in_transit.iter_mut().for_each(VecDeque::clear);
        self.control.clear();
        self.ready = None;
        self.stage = match self.stage {
            Stage::Opening(_) | Stage::Over => Stage::Over,
            Stage::Losing(before) => Stage::Losing(before),
            Stage::Announced | Stage::Up => Stage::Losing(at),
        };
    }
}

/// One connection between two brokers.
#[derive(Debug)]
pub(crate) struct Bridge {
    /// Connection number.
    pub(crate) number: u64,
    /// True if the bridge broke. Later writes are lost.
    pub(crate) broken: bool,
    /// Bytes that both ends have written to their data streams.
    pub(crate) carried_bytes: u64,
    /// Both ends, in the order of the plan.
    pub(crate) ends: [End; 2],
}

impl Bridge {
    /// Returns a bridge of `edge`. `up` has the times at which the handshake ends.
    pub(crate) fn new(number: u64, plan: &Plan, edge: &PlannedEdge, up: [Time; 2]) -> Self {
        let names: Vec<String> = plan.tenants.iter().map(ToString::to_string).collect();
        let tap = || Tap::new(names.clone(), edge.effective(), BRIDGE_STREAMS);
        let end = |time| End {
            stage: Stage::Opening(time),
            writer: LaneWriter::default(),
            readers: Vec::new(),
            in_transit: (0..BRIDGE_STREAMS).map(|_| VecDeque::new()).collect(),
            liveness: None,
            is_silent: false,
            control_frames_received: 0,
            keep_alive_at: Time(0),
            reports_at: Time(0),
            unreported_bytes: 0,
            fastest_micros: None,
            control: VecDeque::new(),
            ready: None,
            written_tap: tap(),
            read_tap: tap(),
        };
        Self { number, broken: false, carried_bytes: 0, ends: up.map(end) }
    }

    /// Returns the end `side` and the other end.
    pub(crate) const fn pair(&mut self, side: usize) -> (&mut End, &mut End) {
        pair(&mut self.ends, side)
    }

    /// Transmits writes of one end to the other, and returns their size in bytes. They arrive after `delay_micros`, in
    /// order within each stream. Fails if a message must not cross this edge.
    pub(crate) fn transmit(
        &mut self,
        side: usize,
        writes: Vec<StreamWrite>,
        now: Time,
        delay_micros: u64,
    ) -> Result<u64, Violation> {
        let broken = self.broken;
        let number = self.number;
        let (end, other) = self.pair(side);
        let mut bytes = 0;
        for write in writes {
            for part in write.parts {
                bytes += part.len() as u64;
                end.written_tap
                    .feed(write.stream, &part)
                    .map_err(|fault| Violation(format!("on the wire of bridge {number}: {fault}")))?;
                if !broken && let Some(stream) = other.in_transit.get_mut(write.stream) {
                    let earliest = stream.back().map_or(now, |(time, _)| *time);
                    stream.push_back((earliest.max(now.plus_micros(delay_micros)), part));
                }
            }
        }
        self.carried_bytes += bytes;
        self.pair(side).0.unreported_bytes += bytes;
        Ok(bytes)
    }

    /// Returns true if the bridge is up and nothing is in transit.
    pub(crate) fn is_quiet(&self) -> bool {
        let empty = |end: &End| {
            let sent = end.control.iter().all(|(_, frame)| frame.is_empty());
            let read = end.in_transit.iter().all(VecDeque::is_empty) && !end.readers.iter().any(LaneReader::is_behind);
            end.ready.is_none() && sent && read
        };
        !self.broken && self.ends.iter().all(|end| end.stage == Stage::Up && empty(end))
    }

    /// Counts the messages that were written completely and never read. A broken bridge lost them.
    pub(crate) fn lost(&self) -> Counts {
        let [a, b] = &self.ends;
        let mut lost = BTreeMap::new();
        for (from, to) in [(a, b), (b, a)] {
            for (key, written) in &from.written_tap.messages {
                let read = to.read_tap.messages.get(key).copied().unwrap_or(0);
                *lost.entry(*key).or_insert(0) += written - read.min(*written);
            }
        }
        lost
    }
}
