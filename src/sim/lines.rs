//! Simulates the *lines* of brokers: links with one queue for all edges of a broker, and the grants for their stated
//! rates.
//!
//! A line does not distinguish tenants. Each edge may keep the same amount of data in the line's queue, as with the
//! windows of real bridges. Without a stated rate, the edges therefore get equal shares.

use glocal_core::queue::sched::Direction;
use glocal_engine::shared::lines::grant;

use crate::world::World;

/// Maximum queueing delay of an edge's last write at which the edge may write again, in microseconds.
const QUEUED_MICROS_MAX: u64 = 50_000;
/// Minimum backlog that an edge may have on a slow line, in bytes: four packets. A real window is never smaller than
/// the grant of another edge.
const QUEUED_BYTES_MIN: u64 = 6_000;

impl World {
    /// Returns the number of bytes that the lines let one end of an edge write now.
    pub(crate) fn capacity_on_lines(&self, edge: usize, side: usize) -> usize {
        let lines = self.lines_of(edge, side).into_iter().filter_map(|(node, at)| self.lines.of_brokers[node][at]);
        let Some(least_rate) = lines.map(|line| line.bytes_per_s).min() else { return usize::MAX };
        let queued_micros_max = QUEUED_MICROS_MAX.max(QUEUED_BYTES_MIN * 1_000_000 / least_rate);
        if self.lines.passed_at[edge][side] > self.now.plus_micros(queued_micros_max) {
            return 0;
        }
        usize::try_from(least_rate * QUEUED_MICROS_MAX / 1_000_000).unwrap_or(usize::MAX)
    }

    /// Queues a write of one end on its lines. Returns the write's delay in microseconds.
    pub(crate) fn send_on_lines(&mut self, edge: usize, side: usize, bytes: usize) -> u64 {
        if bytes == 0 {
            return 0;
        }
        let mut micros = 0;
        for (node, at) in self.lines_of(edge, side) {
            if let Some(line) = &mut self.lines.of_brokers[node][at] {
                micros = micros.max(line.enqueue(bytes, self.now));
            }
        }
        self.lines.passed_at[edge][side] = self.now.plus_micros(micros);
        micros
    }

    /// Issues the grants of a broker that are due.
    pub(crate) fn issue_grants(&self, node: usize) {
        let Some(broker) = self.brokers[node].as_ref() else { return };
        for direction in Direction::ALL {
            while grant(&broker.shared, direction, self.now).is_some_and(|next| next <= self.now) {}
        }
    }

    /// Removes and returns the requests and grants that one end of an edge must send.
    pub(crate) fn take_credit_frames(&self, edge: usize, node: usize) -> Vec<bytes::Bytes> {
        let Some(broker) = self.brokers[node].as_ref() else { return Vec::new() };
        let Some(link) = broker.link(edge) else { return Vec::new() };
        link.credit_frames().with(|frames| frames.take(&broker.tenants))
    }

    /// Returns the broker and the direction of both lines that the writes of one end pass.
    fn lines_of(&self, edge: usize, side: usize) -> [(usize, usize); 2] {
        let ends = self.plan.edges[edge].ends;
        [(ends[side], Direction::Uplink as usize), (ends[1 - side], Direction::Downlink as usize)]
    }
}
