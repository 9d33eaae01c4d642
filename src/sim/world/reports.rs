//! Reports the round trip and the loss of each bridge to its brokers, as QUIC does for a real one.
//!
//! The simulated links have no packets. A backlog in either direction represents a full send window, which delays every
//! round trip.

use glocal_core::limits::KEEP_ALIVE_MS;
use glocal_core::mesh::cost::PathReport;
use glocal_engine::driver::Command;

use crate::bridge::Stage;
use crate::broker::QueuedCommand;
use crate::world::World;

/// Interval between two reports, in milliseconds.
const REPORT_MS: u64 = 1_000;
/// Assumed packet size, for converting bytes to packets.
const PACKET_BYTES: u64 = 1_200;
/// Packets of an idle bridge between two reports: its keep-alives, and the acknowledgements of the peer's.
const IDLE_PACKETS: u64 = 2 * REPORT_MS / KEEP_ALIVE_MS;
/// Bytes that a full send window keeps in the queue of the bottleneck.
const QUEUED_BYTES: u64 = 4 * PACKET_BYTES;
/// Maximum number of packets whose loss is drawn individually. The result is scaled up for the other packets.
const DRAWN_PACKETS_MAX: u64 = 200;

impl World {
    /// Sends the report of one end, if it is due.
    pub(super) fn report_path(&mut self, edge: usize, side: usize) {
        let now = self.now;
        if !self.is_measured {
            return;
        }
        let rtt_micros =
            2 * self.plan.edges[edge].delay_micros + self.queue_micros(edge, 0) + self.queue_micros(edge, 1);
        let Some(bridge) = self.bridges[edge].as_mut() else { return };
        let end = bridge.pair(side).0;
        end.fastest_micros = Some(rtt_micros.min(end.fastest_micros.unwrap_or(u64::MAX)));
        if end.stage != Stage::Up || now < end.reports_at {
            return;
        }
        let fastest_micros = end.fastest_micros.take();
        end.reports_at = now.plus_millis(REPORT_MS);
        let sent_packets = IDLE_PACKETS + std::mem::take(&mut end.unreported_bytes) / PACKET_BYTES;

        let lost_packets = self.draw_losses(edge, sent_packets);
        let Some(broker) = self.brokers[self.plan.edges[edge].ends[side]].as_mut() else { return };
        let Some(edge) = broker.key(edge) else { return };
        let report = PathReport { rtt_micros, fastest_micros, sent_packets, lost_packets };
        broker.commands.push_back(QueuedCommand::Reader(Command::Measured { edge, report }));
    }

    fn draw_losses(&mut self, edge: usize, packets: u64) -> u64 {
        let percent = self.loss_percents[edge];
        if percent == 0 {
            return 0;
        }
        let drawn = packets.min(DRAWN_PACKETS_MAX);
        let lost = (0..drawn).filter(|_| self.random.chance(percent)).count() as u64;
        lost * packets / drawn
    }

    /// Returns the delay in the queue of one direction.
    fn queue_micros(&self, edge: usize, side: usize) -> u64 {
        let link = self.brokers[self.plan.edges[edge].ends[side]].as_ref().and_then(|broker| broker.link(edge));
        let has_backlog = link.is_some_and(|link| link.inbox().with(|lanes| lanes.sched().backlog_bytes() > 0));
        match self.bandwidths[edge][side] {
            Some(bandwidth) if has_backlog => QUEUED_BYTES * 1_000_000 / bandwidth.bytes_per_s,
            _ => 0,
        }
    }
}
