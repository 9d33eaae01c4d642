//! Connects the simulated brokers of the scale test. These connections never break. They carry bytes with a delay in
//! both directions, and count them.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use glocal_core::limits::BRIDGE_STREAMS;
use glocal_core::time::Time;
use glocal_engine::bridge::lane_reader::{Arrivals, LaneReader};
use glocal_engine::bridge::lane_writer::LaneWriter;
use glocal_engine::driver::{Command, Outcome};
use glocal_engine::shared::link_state;

use super::site::{COMMANDS_PER_COMMIT, Site};
use crate::broker::{incoming, link_message};
use crate::graph::{Ends, pair};
use crate::meter::{Kind, Meter};
use crate::oracle::{Violation, ensure};
use crate::random::Random;

/// Maximum delay of an edge in one direction, in milliseconds.
const DELAY_MS: usize = 20;
/// Number of pieces that a reader processes in one round, as in a node.
const ROUND_PIECES: usize = 48;

/// One end of a bridge.
#[derive(Debug)]
struct End {
    node: usize,
    writer: LaneWriter,
    readers: Vec<LaneReader>,
    /// Bytes in transit to this end, by stream, with their arrival times.
    in_transit: Vec<VecDeque<(Time, Bytes)>>,
    control: VecDeque<(Time, Bytes)>,
    /// Bytes of lanes that this end wrote.
    written_bytes: u64,
}

/// All bridges, in the order of the fabric's edges.
#[derive(Debug)]
pub(crate) struct Wires {
    /// Both ends of each bridge, and its one-way delay in milliseconds.
    bridges: Vec<([End; 2], u64)>,
    /// Pending arrivals as (time, edge, side).
    due: BinaryHeap<Reverse<(Time, usize, usize)>>,
    /// Maximum size of a piece that arrives, in bytes.
    piece_bytes_max: usize,
}

impl Wires {
    /// Returns a bridge for every edge, up on both sides.
    pub(crate) fn new(edges: &[Ends], sites: &mut [Site], random: &mut Random) -> Result<Self, Violation> {
        let mut wires = Self { bridges: Vec::new(), due: BinaryHeap::new(), piece_bytes_max: usize::MAX };
        for (number, ends) in edges.iter().enumerate() {
            let bridge = ends.map(|node| sites.get(node).and_then(|site| new_end(site, node, number)));
            let [Some(a), Some(b)] = bridge else { return Err(Violation(format!("edge {number} has no ends"))) };
            wires.bridges.push(([a, b], random.between(1, DELAY_MS) as u64));
        }
        for (number, ends) in edges.iter().enumerate() {
            for node in ends {
                let site = &mut sites[*node];
                let effective = site.shared.tenants().iter().map(|tenant| tenant.key()).collect();
                let Some(edge) = site.key(number) else { continue };
                site.driver.apply(Command::EdgeUp { edge, effective, peer_incarnation: 1 });
                // No broker has subscribers yet.
                site.driver.apply(Command::EdgeReady { edge, lists: 0 });
            }
        }
        Ok(wires)
    }

    /// Sets the maximum size of arriving pieces, in bytes. Real packets split the stream in the same way.
    pub(crate) fn set_piece_bytes_max(&mut self, piece_bytes_max: usize) {
        self.piece_bytes_max = piece_bytes_max.max(1);
    }

    /// Returns the time of the next arrival.
    pub(crate) fn next_arrival(&self) -> Option<Time> {
        self.due.peek().map(|Reverse((time, ..))| *time)
    }

    /// Returns the bytes of lanes written so far, for each end of each edge.
    pub(crate) fn written_bytes(&self) -> Vec<u64> {
        self.bridges.iter().flat_map(|(ends, _)| ends.iter().map(|end| end.written_bytes)).collect()
    }

    /// Returns the bytes of lanes sent to a broker so far.
    pub(crate) fn sent_to(&self, node: usize) -> u64 {
        let mut bytes = 0;
        for ([a, b], _) in &self.bridges {
            if b.node == node {
                bytes += a.written_bytes;
            }
            if a.node == node {
                bytes += b.written_bytes;
            }
        }
        bytes
    }

    /// Sends all pending frames of a broker to its neighbours.
    pub(crate) fn write(&mut self, site: &Site, node: usize, now: Time) {
        for edge in &site.edges {
            let (ends, delay) = &mut self.bridges[*edge];
            let arrival = now.plus_millis(*delay);
            let Some(side) = ends.iter().position(|end| end.node == node) else { continue };
            let Some(link) = site.key(*edge).and_then(|key| site.shared.link(key)) else { continue };
            let (from, to) = pair(ends, side);
            let writes = link.inbox().with(|lanes| from.writer.fill(&link, lanes, &site.shared, now, usize::MAX));
            let frames = link.outbox().with(link_state::Outbox::take);
            let has_written = !writes.is_empty() || !frames.is_empty();
            for write in writes {
                let stream = &mut to.in_transit[write.stream];
                for mut part in write.parts {
                    from.written_bytes += part.len() as u64;
                    while part.len() > self.piece_bytes_max {
                        stream.push_back((arrival, part.split_to(self.piece_bytes_max)));
                    }
                    stream.push_back((arrival, part));
                }
            }
            to.control.extend(frames.into_iter().map(|frame| (arrival, frame)));
            if has_written {
                self.due.push(Reverse((arrival, *edge, 1 - side)));
            }
        }
    }

    /// Delivers all bytes that have arrived. Returns the brokers that received some.
    pub(crate) fn read(&mut self, sites: &mut [Site], now: Time) -> Result<Vec<usize>, Violation> {
        self.read_in_turns(sites, now, &mut |_, turn| _ = turn())
    }

    /// Does the same as [`Self::read`] and passes every turn to `meter`.
    pub(crate) fn read_in_turns(
        &mut self,
        sites: &mut [Site],
        now: Time,
        meter: &mut Meter<'_>,
    ) -> Result<Vec<usize>, Violation> {
        let mut touched = Vec::new();
        while let Some(Reverse((time, edge, side))) = self.due.peek().copied()
            && time <= now
        {
            self.due.pop();
            let end = &mut self.bridges[edge].0[side];
            let site = &mut sites[end.node];
            read_control(end, site, edge, now)?;
            for (reader, stream) in end.readers.iter_mut().zip(&mut end.in_transit) {
                read_stream(reader, stream, site, end.node, now, meter)?;
            }
            touched.push(end.node);
        }
        touched.sort_unstable();
        touched.dedup();
        Ok(touched)
    }
}

/// Reads the arrived bytes of one stream at broker `node` in rounds, as a node does.
fn read_stream(
    reader: &mut LaneReader,
    stream: &mut VecDeque<(Time, Bytes)>,
    site: &mut Site,
    node: usize,
    now: Time,
    meter: &mut Meter<'_>,
) -> Result<(), Violation> {
    let mut arrivals = Arrivals::default();
    let mut round = now;
    while has_arrived(stream, now) || reader.is_behind() || arrivals.batch.is_behind() {
        let mut read = Ok(());
        meter(Kind::Lane, &mut || {
            let mut chunks = std::iter::from_fn(|| take_arrived(stream, now)).take(ROUND_PIECES);
            read = chunks.try_for_each(|bytes| reader.on_chunk(bytes, round, &mut arrivals));
            arrivals.batch.work.units()
        });
        if read.is_ok() && reader.is_behind() {
            meter(Kind::Lane, &mut || {
                read = reader.catch_up(round, &mut arrivals);
                arrivals.batch.work.units()
            });
        }
        ensure!(read.is_ok(), "broker {node} cannot read a lane: {read:?}");

        let units = arrivals.batch.work.units();
        meter(Kind::Flush, &mut || {
            arrivals.flush(&site.shared, round);
            units
        });
        for command in arrivals.commands.drain(..) {
            apply_command(command, site, node, round, meter)?;
        }
        round = round.plus_micros(1);
    }
    Ok(())
}

/// Applies a reader's command at broker `node`, and commits if that is due. Fails if the broker refuses the command.
fn apply_command(
    command: Command,
    site: &mut Site,
    node: usize,
    now: Time,
    meter: &mut Meter<'_>,
) -> Result<(), Violation> {
    let cost = if matches!(command, Command::RoutedControl(_)) { COMMANDS_PER_COMMIT / 2 } else { 1 };
    let is_commit_due = site.add_work(cost);

    // The meter takes an `FnMut`, which cannot consume the command directly.
    let mut command = Some(command);
    let mut outcome = Outcome::Done;
    meter(Kind::Command, &mut || {
        outcome = command.take().map_or(Outcome::Done, |command| site.driver.apply(command));
        0
    });
    let is_refused = matches!(outcome, Outcome::RecordRefused(_) | Outcome::LinkRefused(_));
    ensure!(!is_refused, "broker {node} refuses what its neighbour says: {outcome:?}");

    if is_commit_due {
        meter(Kind::Commit, &mut || {
            site.commit(now);
            0
        });
    }
    Ok(())
}

fn new_end(site: &Site, node: usize, edge: usize) -> Option<End> {
    let link = site.shared.link(site.key(edge)?)?;
    let incoming = incoming(&site.shared, &link)?;
    Some(End {
        node,
        writer: LaneWriter::default(),
        readers: (0..BRIDGE_STREAMS).map(|_| LaneReader::new(Arc::clone(&incoming))).collect(),
        in_transit: (0..BRIDGE_STREAMS).map(|_| VecDeque::new()).collect(),
        control: VecDeque::new(),
        written_bytes: 0,
    })
}

fn has_arrived(coming: &VecDeque<(Time, Bytes)>, now: Time) -> bool {
    coming.front().is_some_and(|(time, _)| *time <= now)
}

fn take_arrived(coming: &mut VecDeque<(Time, Bytes)>, now: Time) -> Option<Bytes> {
    if !has_arrived(coming, now) {
        return None;
    }
    coming.pop_front().map(|(_, bytes)| bytes)
}

/// Processes frames from the control stream of a bridge.
fn read_control(end: &mut End, site: &mut Site, edge: usize, now: Time) -> Result<(), Violation> {
    let Some(edge) = site.key(edge) else { return Ok(()) };
    while let Some(frame) = take_arrived(&mut end.control, now) {
        let message = link_message(&frame);
        let message = message.ok_or_else(|| Violation(format!("broker {} cannot read {frame:?}", end.node)))?;
        site.driver.apply(Command::LinkState { edge, message });
    }
    Ok(())
}
