//! Simulates the control stream between neighbouring brokers, which carries link state and the credit of lines, with a
//! delay.

use bytes::Bytes;
use glocal_engine::driver::Command;
use glocal_engine::shared::link_state;

use crate::bridge::Stage;
use crate::broker::{QueuedCommand, decode_control, link_message};
use crate::oracle::Violation;
use crate::world::World;
use crate::world::fault::enqueue;

/// Interval of the brokers' periodic work, in milliseconds.
const TICK_MS: u64 = 1_000;

impl World {
    /// Runs the periodic work of all brokers if it is due.
    pub(crate) fn tick(&mut self) {
        if self.now < self.next_tick {
            return;
        }
        self.next_tick = self.now.plus_millis(TICK_MS);
        let runs = |node: &usize| !self.active_faults.is_frozen(*node, self.now);
        let running: Vec<usize> = (0..self.brokers.len()).filter(runs).collect();
        for node in running {
            if let Some(broker) = self.brokers[node].as_mut() {
                broker.driver.tick(self.now, self.now.as_millis());
                broker.driver.commit(self.now);
            }
        }
    }

    /// Sends the pending control frames of one end.
    pub(crate) fn write_control(&mut self, edge: usize, side: usize) {
        let delay = self.delay(edge);
        let node = self.plan.edges[edge].ends[side];
        if !self.bridges[edge].as_ref().is_some_and(|bridge| bridge.ends[side].stage == Stage::Up) {
            return;
        }
        let mut frames = self.take_credit_frames(edge, node);
        let Some(broker) = self.brokers[node].as_ref() else { return };
        let Some((link, bridge)) = broker.link(edge).zip(self.bridges[edge].as_mut()) else {
            return;
        };
        let broken = bridge.broken;
        let other = bridge.pair(side).1;
        frames.extend(link.outbox().with(link_state::Outbox::take));
        for frame in frames {
            self.stats.wire_bytes += frame.len() as u64;
            let transmit_micros = match self.bandwidths[edge][side].as_mut() {
                Some(bandwidth) => bandwidth.send(frame.len(), self.now),
                None => 0,
            };
            if !broken {
                enqueue(&mut other.control, self.now, transmit_micros + delay, frame);
            }
        }
    }

    /// Processes control frames that have arrived at one end. Fails if a frame is invalid.
    pub(crate) fn read_control(&mut self, edge: usize, side: usize) -> Result<(), Violation> {
        let node = self.plan.edges[edge].ends[side];
        while let Some(frame) = self.next_control(edge, side) {
            // An empty frame is a keep-alive.
            if frame.is_empty() {
                continue;
            }
            self.trace.bytes(&frame);
            if self.process_credit_frame(edge, node, &frame) {
                continue;
            }
            let message = link_message(&frame);
            let message = message.ok_or_else(|| Violation(format!("node {node} cannot read {frame:?}")))?;
            self.record_for_replay(&message);
            let Some(broker) = self.brokers[node].as_mut() else { return Ok(()) };
            if let Some(key) = broker.key(edge) {
                broker.commands.push_back(QueuedCommand::Reader(Command::LinkState { edge: key, message }));
            }
        }
        Ok(())
    }

    /// Passes a credit request or grant to the link of a broker. Returns false for any other frame.
    fn process_credit_frame(&self, edge: usize, node: usize, frame: &[u8]) -> bool {
        let Some(broker) = self.brokers[node].as_ref() else { return false };
        let Some((link, control)) = broker.link(edge).zip(decode_control(frame)) else { return false };
        link.on_credit_frame(control, &broker.shared, self.now).is_none()
    }

    /// Returns the next control frame that has arrived at one end.
    fn next_control(&mut self, edge: usize, side: usize) -> Option<Bytes> {
        let end = self.bridges[edge].as_mut()?.pair(side).0;
        if end.stage != Stage::Up || end.control.front().is_none_or(|(time, _)| *time > self.now) {
            return None;
        }
        end.control_frames_received += 1;
        end.control.pop_front().map(|(_, frame)| frame)
    }
}
