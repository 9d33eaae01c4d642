//! Injects faults into the simulation: connections between brokers that fall silent in one or both directions,
//! partitions, and frozen brokers. No end is notified. As in a real broker, an end detects a fault by the silence of
//! its peer.

use std::collections::VecDeque;

use bytes::Bytes;
use glocal_core::limits::KEEP_ALIVE_MS;
use glocal_core::time::Time;
use glocal_engine::bridge::liveness::{Liveness, PeerState};
use glocal_engine::driver::Command;

use crate::bandwidth::{Bandwidth, KBITS_MIN, draw_kbits};
use crate::bridge::Stage;
use crate::broker::QueuedCommand;
use crate::plan::Plan;
use crate::world::World;

/// Default maximum time from one round to the next, in microseconds.
const PACE_MICROS: usize = 2_000;
/// Maximum times per round to draw from. The longer ones let ends detect silence, which takes a second.
const PACES_MICROS: [usize; 3] = [PACE_MICROS, 12_000, 50_000];

/// Current faults.
#[derive(Debug)]
pub(crate) struct ActiveFaults {
    /// For each edge, true if nothing arrives at its first and at its second end.
    silenced: Vec<[bool; 2]>,
    /// For each broker, the time until which it is frozen.
    frozen: Vec<Time>,
    /// Maximum time from one round to the next, in microseconds.
    pub(crate) pace_micros: usize,
}

impl ActiveFaults {
    /// Returns a state without faults.
    pub(crate) fn none(plan: &Plan) -> Self {
        let frozen = vec![Time(0); plan.nodes.len()];
        Self { silenced: vec![[false; 2]; plan.edges.len()], frozen, pace_micros: PACE_MICROS }
    }

    /// Returns true if nothing arrives at one end of an edge.
    pub(crate) fn is_silenced(&self, edge: usize, side: usize) -> bool {
        self.silenced[edge][side]
    }

    /// Returns true if a broker is frozen.
    pub(crate) fn is_frozen(&self, node: usize, now: Time) -> bool {
        now < self.frozen[node]
    }
}

impl World {
    /// Causes one random fault.
    pub(crate) fn cause_random_fault(&mut self) {
        let edge = self.random.below(self.bridges.len());
        let node = self.random.below(self.brokers.len());
        match self.random.below(8) {
            0..3 => self.cut(edge),
            3 => self.silence_edge(edge, [true, true]),
            4 => self.silence_edge(edge, [true, false]),
            5 => self.silence_edge(edge, [false, true]),
            6 => self.partition(),
            _ => {
                let until = self.now.plus_millis(self.random.between(50, 3_000) as u64);
                self.freeze(node, until);
            }
        }
    }

    /// Draws a new maximum time per round.
    pub(crate) fn draw_pace(&mut self) {
        self.active_faults.pace_micros = self.random.pick(&PACES_MICROS).copied().unwrap_or(PACE_MICROS);
    }

    /// For every fourth seed, draws a new rate for each direction of each edge.
    pub(crate) fn draw_rates(&mut self, seed: u64) {
        if seed % 4 != 3 {
            return;
        }
        for edge in 0..self.bandwidths.len() {
            let kbits = [(); 2].map(|()| draw_kbits(&mut self.random, KBITS_MIN));
            self.set_rates(edge, kbits);
        }
    }

    /// Sets the rates of an edge in kbit/s, from its first and from its second end.
    pub(crate) fn set_rates(&mut self, edge: usize, kbits: [usize; 2]) {
        self.bandwidths[edge] = kbits.map(|kbits| Some(Bandwidth::new(kbits, self.now)));
        self.log_event(|| format!("edge {edge} carries {kbits:?} kbit/s"));
    }

    /// Makes an edge silent: nothing arrives at these ends any more.
    pub(crate) fn silence_edge(&mut self, edge: usize, sides: [bool; 2]) {
        self.faulted = true;
        self.stats.silences += 1;
        self.active_faults.silenced[edge] = sides;
        self.log_event(|| format!("edge {edge} falls silent towards its ends: {sides:?}"));
    }

    /// Separates some brokers from all other brokers.
    fn partition(&mut self) {
        let apart: Vec<bool> = (0..self.brokers.len()).map(|_| self.random.chance(40)).collect();
        for edge in 0..self.plan.edges.len() {
            let [a, b] = self.plan.edges[edge].ends;
            if apart[a] != apart[b] {
                self.silence_edge(edge, [true, true]);
            }
        }
    }

    /// Freezes a broker until a given time.
    pub(crate) fn freeze(&mut self, node: usize, until: Time) {
        self.faulted = true;
        self.stats.silences += 1;
        self.active_faults.frozen[node] = until;
        self.log_event(|| format!("node {node} stands still until {:.3} ms", until.0 as f64 / 1000.0));
    }

    /// Ends the silence of an edge.
    pub(crate) fn restore_edge(&mut self, edge: usize) {
        if std::mem::take(&mut self.active_faults.silenced[edge]) == [false; 2] {
            return;
        }
        self.log_event(|| format!("edge {edge} is heard again"));
        let soon = self.now.plus_millis(self.random.between(1, 200) as u64);
        // If one end closed the bridge during the silence, the other end now notices it.
        for end in self.bridges[edge].iter_mut().filter(|b| b.broken).flat_map(|b| &mut b.ends) {
            end.lose(soon);
        }
    }

    /// Repairs all silent edges and frozen brokers.
    pub(crate) fn heal(&mut self) {
        for edge in 0..self.bridges.len() {
            self.restore_edge(edge);
        }
        self.active_faults = ActiveFaults::none(&self.plan);
    }

    /// Closes a bridge at one end, which considers its peer dead.
    pub(crate) fn close_as_dead(&mut self, edge: usize, side: usize) {
        let is_peer_notified = !self.active_faults.is_silenced(edge, 1 - side);
        let soon = self.now.plus_millis(self.random.between(1, 50) as u64);
        let now = self.now;
        let Some(bridge) = self.bridges[edge].as_mut() else { return };
        bridge.broken = true;
        self.faulted = true;
        let number = bridge.number;
        let (end, other) = bridge.pair(side);
        end.lose(now);
        if is_peer_notified {
            other.lose(soon);
        }
        self.log_event(|| format!("bridge {number} of edge {edge} is given up by its end {side}"));
    }

    /// Closes the bridge if the peer was silent for too long. Sends a keep-alive, which is an empty frame, if one is
    /// due.
    pub(crate) fn check_liveness(&mut self, edge: usize, side: usize) {
        let now = self.now;
        let delay = self.delay(edge);
        let rtt_micros = 2 * self.plan.edges[edge].delay_micros;
        let Some(bridge) = self.bridges[edge].as_mut() else { return };
        let broken = bridge.broken;
        let (end, other) = bridge.pair(side);
        if end.stage != Stage::Up {
            return;
        }
        let Some(liveness) = end.liveness.as_mut() else { return };
        let peer = liveness.check(end.control_frames_received, rtt_micros, now);
        if peer == PeerState::Dead {
            return self.close_as_dead(edge, side);
        }
        if now >= end.keep_alive_at {
            end.keep_alive_at = now.plus_millis(KEEP_ALIVE_MS);
            if !broken {
                enqueue(&mut other.control, now, delay, Bytes::new());
            }
        }
        let is_silent = peer == PeerState::Silent;
        if std::mem::replace(&mut end.is_silent, is_silent) != is_silent {
            self.report_silence(edge, side, is_silent);
        }
    }

    fn report_silence(&mut self, edge: usize, side: usize, is_silent: bool) {
        self.faulted = true;
        let node = self.plan.edges[edge].ends[side];
        let Some(broker) = self.brokers[node].as_mut() else { return };
        let Some(edge) = broker.key(edge) else { return };
        broker.commands.push_back(QueuedCommand::Reader(Command::Silence { edge, is_silent }));
    }

    /// Advances the time. Only keep-alives arrive meanwhile.
    pub(crate) fn sleep(&mut self, until: Time) {
        self.now = self.now.max(until);
        let ends = self.bridges.iter_mut().flatten().flat_map(|bridge| &mut bridge.ends);
        for end in ends {
            if end.liveness.is_some() {
                end.liveness = Some(Liveness::new(end.control_frames_received, self.now));
            }
        }
    }

    /// Draws the delay of one transmission over an edge, in microseconds.
    pub(crate) fn delay(&mut self, edge: usize) -> u64 {
        let mut steady = self.plan.edges[edge].delay_micros;
        // A lost packet arrives one round trip later.
        if self.loss_percents[edge] > 0 && self.random.chance(self.loss_percents[edge]) {
            steady *= 3;
        }
        // An edge with a rate gets its jitter from queueing.
        let jitter = if self.bandwidths[edge][0].is_some() { 0 } else { self.random.between(50, 3_000) };
        steady + jitter as u64
    }
}

/// Queues a frame for its receiver.
pub(crate) fn enqueue(queue: &mut VecDeque<(Time, Bytes)>, now: Time, delay_micros: u64, frame: Bytes) {
    let earliest = queue.back().map_or(now, |(time, _)| *time);
    queue.push_back((earliest.max(now.plus_micros(delay_micros)), frame));
}

/// Returns the time of the next arrival.
pub(crate) fn next_arrival(world: &World) -> Option<Time> {
    let ends = world.bridges.iter().flatten().flat_map(|bridge| &bridge.ends);
    let times = ends.flat_map(|end| {
        let streams = end.in_transit.iter().filter_map(|stream| stream.front().map(|(time, _)| *time));
        let ready = end.ready.map(|(time, _)| time);
        let turn = match end.stage {
            Stage::Opening(time) | Stage::Losing(time) => Some(time),
            _ => None,
        };
        streams.chain(end.control.front().map(|(time, _)| *time)).chain(ready).chain(turn)
    });
    times.min()
}
