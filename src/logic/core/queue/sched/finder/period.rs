//! Sums the traffic of the tenants over a *period*, which is long enough to judge their shares.

use std::collections::{BTreeMap, BTreeSet};

use super::curve::Tick;
use super::{EdgeSample, PACKET_BYTES};
use crate::keys::TenantKey;

/// Least length of a period, in seconds, in round trips and in packets.
const SECONDS_MIN: f64 = 2.0;
const ROUND_TRIPS_MIN: f64 = 6.0;
const PACKETS_MIN: f64 = 64.0;
/// Length from which fewer packets suffice.
const SECONDS_MAX: f64 = 8.0;
/// Part of a period for which a condition must hold to count for all of it.
const MOST_PART: f64 = 0.75;

/// Traffic of the members since the last period.
#[derive(Debug, Default)]
pub(super) struct Period {
    pub(super) seconds: f64,
    delivered_bytes: f64,
    /// Sum of the ticks' queues, and their number.
    queue_sum_seconds: f64,
    queue_count: u32,
    /// Time for which requests have waited at the line.
    requested_seconds: f64,
    tenants: BTreeMap<TenantKey, TenantTraffic>,
}

#[derive(Clone, Copy, Debug, Default)]
struct TenantTraffic {
    bytes: f64,
    backlogged_seconds: f64,
}

impl Period {
    pub(super) fn add(&mut self, tick: &Tick, edges: &[EdgeSample], backlogged: &BTreeSet<TenantKey>) {
        self.seconds += tick.seconds;
        self.delivered_bytes += tick.delivered_bytes;
        if let Some(queue_seconds) = tick.queue_seconds {
            self.queue_sum_seconds += queue_seconds;
            self.queue_count += 1;
        }
        if tick.has_requests {
            self.requested_seconds += tick.seconds;
        }
        for (tenant, bytes) in edges.iter().flat_map(|edge| &edge.tenants) {
            self.tenants.entry(*tenant).or_default().bytes += *bytes as f64;
        }
        for tenant in backlogged {
            self.tenants.entry(*tenant).or_default().backlogged_seconds += tick.seconds;
        }
    }

    pub(super) fn is_complete(&self, rtt_seconds: f64) -> bool {
        let has_packets = self.delivered_bytes >= PACKETS_MIN * PACKET_BYTES || self.seconds >= SECONDS_MAX;
        has_packets && self.seconds >= SECONDS_MIN.max(ROUND_TRIPS_MIN * rtt_seconds)
    }

    /// Returns the delivered rate of all members.
    pub(super) fn rate(&self) -> f64 {
        self.delivered_bytes / self.seconds
    }

    pub(super) fn rate_of(&self, tenants: &[TenantKey]) -> f64 {
        let traffic = tenants.iter().filter_map(|tenant| self.tenants.get(tenant));
        traffic.map(|traffic| traffic.bytes).sum::<f64>() / self.seconds
    }

    pub(super) fn mean_queue_seconds(&self) -> f64 {
        self.queue_sum_seconds / f64::from(self.queue_count.max(1))
    }

    /// Returns true if requests have waited at the line for most of the period.
    pub(super) fn has_had_requests(&self) -> bool {
        self.requested_seconds >= MOST_PART * self.seconds
    }

    /// Returns true if several tenants have had a backlog.
    pub(super) fn has_competition(&self) -> bool {
        self.tenants.values().filter(|traffic| traffic.backlogged_seconds > 0.0).count() >= 2
    }

    /// Returns the backlogged tenants that have got less than this part of their weighted max-min share.
    pub(super) fn below(&self, part: f64, weight_of: impl Fn(TenantKey) -> u32) -> Vec<TenantKey> {
        let mut backlogged = Vec::new();
        let mut content = Vec::new();
        let (mut bytes, mut weights) = (0.0, 0.0);
        for (tenant, traffic) in &self.tenants {
            let weight = f64::from(weight_of(*tenant).max(1));
            bytes += traffic.bytes;
            weights += weight;
            if traffic.backlogged_seconds >= MOST_PART * self.seconds {
                backlogged.push((*tenant, traffic.bytes, weight));
            } else {
                content.push((traffic.bytes / weight, weight));
            }
        }

        // Progressive filling: a tenant without a backlog leaves the rest of its share to the others.
        content.sort_by(|(one, _), (other, _)| one.total_cmp(other));
        for (level, weight) in content {
            if level < bytes / weights {
                bytes -= level * weight;
                weights -= weight;
            }
        }
        // Two packets are the margin for a small share, which only whole packets can meet.
        backlogged.retain(|(_, got, weight)| got + 2.0 * PACKET_BYTES < part * weight * bytes / weights);
        backlogged.into_iter().map(|(tenant, ..)| tenant).collect()
    }
}
