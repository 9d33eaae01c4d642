//! Decides whether an edge is *congested* in the direction in which this broker sends. Only congested edges join a
//! found line, so an edge with spare capacity never waits for credit.
//!
//! An edge is congested if a tenant has a standing backlog on a path that leaves the building. It also is if its
//! packets meet a standing queue, because a steady sender without a backlog takes its part of the line, too.

use std::collections::{BTreeMap, BTreeSet};

use super::{EdgeSample, PACKET_BYTES, seconds, smooth, whole};
use crate::keys::TenantKey;
use crate::mesh::edge::EdgeKey;
use crate::queue::sched::Direction;
use crate::time::Time;

/// Least round trip of a path that leaves the building.
const WIDE_RTT_SECONDS: f64 = 0.002;
/// Shortest delay that is a queue. An eighth of the least round trip is added to it.
const QUEUE_SECONDS_MIN: f64 = 0.005;
/// Time for which a queue must stand, and the time after which it counts as a longer path.
const STANDING_MS: u64 = 1_000;
const LEAST_RTT_LIFETIME_MS: u64 = 60_000;
/// Time over which the rates are smoothed, and that for the loss.
const RATE_SECONDS: f64 = 0.7;
const LOSS_SECONDS: f64 = 3.0;
/// Part of the packets from which a loss is heavy. A policer drops that many, and shows no queue.
const HEAVY_LOSS: f64 = 0.1;
/// A tick with queued frames adds 1 to a tenant's score, and any other takes [`IDLE_PENALTY`]. Its backlog stands from
/// [`STANDING_SCORE`] on, until the score is zero.
const STANDING_SCORE: u8 = 10;
const SCORE_MAX: u8 = 20;
const IDLE_PENALTY: u8 = 2;

/// Traffic of an edge in one tick.
#[derive(Clone, Copy, Debug, Default)]
pub struct PathTick {
    /// Bytes that the peer has acknowledged, and bytes that have arrived from it.
    pub delivered_bytes: [u64; 2],
    /// Packets that were sent.
    pub sent_packets: u64,
    /// Packets that were declared lost.
    pub lost_packets: u64,
    /// Shortest round trip of a packet, in microseconds.
    pub fastest_micros: Option<u64>,
}

/// Signs of congestion of one edge.
#[derive(Debug, Default)]
pub struct Congestion {
    backlogs: BTreeMap<TenantKey, Backlog>,
    least_rtt_seconds: Option<f64>,
    queue_seconds: Option<f64>,
    /// Rates of the last tick by direction, and their smoothed values.
    rates: [f64; 2],
    smoothed_rates: [f64; 2],
    /// Smoothed rates of the sent and the lost packets.
    sent_packets_per_s: f64,
    lost_packets_per_s: f64,
    /// Times of the last round trip, and of the last one without a queue.
    sampled_at: Time,
    empty_at: Time,
    is_congested: bool,
}

#[derive(Debug, Default)]
struct Backlog {
    score: u8,
    is_standing: bool,
}

impl Congestion {
    /// Applies a tick that has lasted `micros`. `waiting` are the tenants whose frames wait for the path.
    pub fn tick(&mut self, waiting: &BTreeSet<TenantKey>, path: PathTick, micros: u64, now: Time) {
        let tick_seconds = seconds(micros.max(1));
        self.score_backlogs(waiting);
        self.rates = path.delivered_bytes.map(|bytes| bytes as f64 / tick_seconds);
        for (smoothed, rate) in self.smoothed_rates.iter_mut().zip(self.rates) {
            smooth(smoothed, rate, tick_seconds / RATE_SECONDS);
        }
        smooth(&mut self.sent_packets_per_s, path.sent_packets as f64 / tick_seconds, tick_seconds / LOSS_SECONDS);
        smooth(&mut self.lost_packets_per_s, path.lost_packets as f64 / tick_seconds, tick_seconds / LOSS_SECONDS);
        self.queue_seconds = path.fastest_micros.map(|micros| self.add_round_trip(seconds(micros), now));

        // An idle edge is never congested, or its notices would keep a metered link busy.
        let is_sending = self.rate() as f64 > PACKET_BYTES;
        let has_queue = is_sending && self.sampled_at > self.empty_at.plus_millis(STANDING_MS);
        // A line that works removes the queue and the loss, so a congested edge stays so while it has any backlog.
        let stays = self.is_congested && !self.backlogs.is_empty();
        let may_be_wide = self.least_rtt_seconds >= Some(WIDE_RTT_SECONDS) || self.is_lossy();
        self.is_congested = has_queue || stays || (may_be_wide && self.backlogged().next().is_some());
    }

    /// Returns true if the edge is congested.
    pub const fn is_congested(&self) -> bool {
        self.is_congested
    }

    /// Returns true if the path loses many of this broker's packets.
    pub fn is_lossy(&self) -> bool {
        self.lost_packets_per_s > 1.0 && self.lost_packets_per_s > HEAVY_LOSS * self.sent_packets_per_s
    }

    /// Returns the tenants with a standing backlog.
    pub fn backlogged(&self) -> impl Iterator<Item = TenantKey> {
        self.backlogs.iter().filter(|(_, backlog)| backlog.is_standing).map(|(tenant, _)| *tenant)
    }

    /// Returns the smoothed rate at which this broker sends.
    pub const fn rate(&self) -> u64 {
        whole(*Direction::Uplink.of(&self.smoothed_rates))
    }

    /// Returns the path's part of a sample, without tenants.
    pub fn sample(&self, key: EdgeKey, direction: Direction) -> EdgeSample {
        EdgeSample {
            key,
            backlogged: Vec::new(),
            tenants: BTreeMap::new(),
            rate: *direction.of(&self.rates),
            smoothed_rate: *direction.of(&self.smoothed_rates),
            least_rtt_seconds: self.least_rtt_seconds.unwrap_or(0.0),
            queue_seconds: self.queue_seconds,
        }
    }

    fn score_backlogs(&mut self, waiting: &BTreeSet<TenantKey>) {
        for tenant in waiting {
            self.backlogs.entry(*tenant).or_default();
        }
        self.backlogs.retain(|tenant, Backlog { score, is_standing }| {
            *score =
                if waiting.contains(tenant) { SCORE_MAX.min(*score + 1) } else { score.saturating_sub(IDLE_PENALTY) };
            *is_standing |= *score >= STANDING_SCORE;
            *score > 0
        });
    }

    /// Returns the queue that a round trip shows.
    fn add_round_trip(&mut self, rtt_seconds: f64, now: Time) -> f64 {
        // With a backlog, the delay may be the queue of the edge's own flood.
        let has_expired = now > self.empty_at.plus_millis(LEAST_RTT_LIFETIME_MS) && self.backlogs.is_empty();
        let least = match self.least_rtt_seconds {
            Some(least) if !has_expired => least.min(rtt_seconds),
            _ => rtt_seconds,
        };
        self.least_rtt_seconds = Some(least);
        self.sampled_at = now;
        if rtt_seconds <= least + least / 8.0 + QUEUE_SECONDS_MIN {
            self.empty_at = now;
        }
        rtt_seconds - least
    }
}
