//! Judges whether a found line helps the tenants that got too little without it (the *needy* ones).

use super::curve::{Curve, Cut, Tick};
use super::doubt::Doubt;
use super::period::Period;
use super::{EdgeSample, PACKET_BYTES};
use crate::keys::TenantKey;

/// Part of its share below which a tenant is needy, and the part from which all shares count as right.
const NEEDY_PART: f64 = 0.8;
const RIGHT_PART: f64 = 0.9;
/// Factors by which the rate of the needy tenants must rise, and their part of the total.
const RATE_GAIN: f64 = 1.15;
const SHARE_GAIN: f64 = 1.25;
/// Packets in each period that the needy tenants may gain by chance.
const CHANCE_PACKETS: f64 = 8.0;
/// Part of the total before the trial below which a period is useless. It limits the harm of any wrong signal.
const TOTAL_PART_MIN: f64 = 0.7;
/// Numbers of periods that decide a verdict.
const USELESS_PERIODS: u32 = 3;
const UNPROVEN_PERIODS: u32 = 15;
const PROVEN_PERIODS: u32 = 4;
/// Number of vain cuts in a row that shows a queue of other traffic. Further cuts would only yield to that traffic.
const VAIN_CUTS_MAX: u32 = 2;
/// Least factor by which leaving edges change the capacity in one tick.
const LEAVING_FACTOR_MIN: f64 = 0.1;

/// Result of one period of a trial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Open,
    /// The shares have been right for a while.
    Proven,
    /// The line does not help.
    Useless,
    /// The shares are right, but the total has fallen. Either the line is slower, or the trial yields to other traffic.
    Slowed,
    /// The shares have not been right for long, so the line must be tried afresh.
    Unproven,
}

/// A found line, and the evidence that it helps.
#[derive(Debug)]
pub(super) struct Trial {
    pub(super) curve: Curve,
    needy: Vec<TenantKey>,
    /// Rates of the needy tenants and of all members, before the trial.
    needy_rate: f64,
    total_rate: f64,
    /// True from the first request on. Those for a downlink need a round trip through the full queue.
    has_begun: bool,
    pub(super) has_helped: bool,
    /// Numbers of periods: the first two count those in a row.
    useless_periods: u32,
    unproven_periods: u32,
    proven_periods: u32,
}

impl Trial {
    /// Returns a trial if a tenant was needy in this period.
    pub(super) fn begin(period: &Period, weight_of: impl Fn(TenantKey) -> u32, rtt_seconds: f64) -> Option<Self> {
        let needy = period.below(NEEDY_PART, weight_of);
        if needy.is_empty() || period.rate() < PACKET_BYTES {
            return None;
        }
        Some(Self {
            curve: Curve::new(period.rate(), period.mean_queue_seconds(), rtt_seconds),
            needy_rate: period.rate_of(&needy),
            needy,
            total_rate: period.rate(),
            has_begun: false,
            has_helped: false,
            useless_periods: 0,
            unproven_periods: 0,
            proven_periods: 0,
        })
    }

    /// Adds the rate of edges that join the line. It is negative for edges that leave.
    pub(super) fn add_rate(&mut self, joined_rate: f64) {
        let curve = &mut self.curve;
        curve.capacity *= (1.0 + joined_rate / curve.rate().max(curve.capacity)).max(LEAVING_FACTOR_MIN);
    }

    /// Returns true while the members spend old credit, which says nothing about their shares.
    pub(super) const fn is_draining(&self) -> bool {
        self.has_begun && self.curve.is_draining
    }

    /// Returns the part of their earlier rate that the other tenants have lost in a tick, if any of them wants more.
    pub(super) fn lost_part(&self, edges: &[EdgeSample], tick_seconds: f64) -> f64 {
        let is_other = |tenant: &TenantKey| !self.needy.contains(tenant);
        let earlier_bytes = (self.total_rate - self.needy_rate) * tick_seconds;
        if earlier_bytes < 1.0 || !edges.iter().flat_map(|edge| &edge.backlogged).any(is_other) {
            return 0.0;
        }
        let others = edges.iter().flat_map(|edge| &edge.tenants).filter(|(tenant, _)| is_other(tenant));
        1.0 - others.map(|(_, bytes)| *bytes as f64).sum::<f64>() / earlier_bytes
    }

    /// Applies a tick. Returns false if the queue belongs to other traffic, or if there is too much doubt.
    pub(super) fn follow(&mut self, tick: Tick, rtt_seconds: f64, doubt: &mut Doubt) -> bool {
        self.has_begun |= tick.has_requests;
        if self.has_begun && self.curve.tick(tick, rtt_seconds) == Some(Cut::Full) {
            doubt.excuse();
        }
        self.curve.vain_cuts < VAIN_CUTS_MAX && doubt.allows_continuing()
    }

    pub(super) fn judge(&mut self, period: &Period, weight_of: impl Fn(TenantKey) -> u32) -> Verdict {
        let total_part = period.rate() / self.total_rate;
        let needy_rate = period.rate_of(&self.needy) - CHANCE_PACKETS * PACKET_BYTES / period.seconds;
        let has_gained = needy_rate > self.needy_rate * RATE_GAIN.max(SHARE_GAIN * total_part);
        self.has_helped |= has_gained;
        let is_right = self.has_helped && period.below(RIGHT_PART, weight_of).is_empty();
        let is_useful = (is_right || has_gained) && total_part >= TOTAL_PART_MIN;
        let is_proof = is_right && is_useful && period.has_competition();

        self.useless_periods = if is_useful { 0 } else { self.useless_periods + 1 };
        self.unproven_periods = if is_proof { 0 } else { self.unproven_periods + 1 };
        self.proven_periods = self.proven_periods.saturating_add(is_proof.into());
        if self.useless_periods >= USELESS_PERIODS {
            if is_right { Verdict::Slowed } else { Verdict::Useless }
        } else if self.unproven_periods >= UNPROVEN_PERIODS {
            Verdict::Unproven
        } else if self.proven_periods >= PROVEN_PERIODS {
            Verdict::Proven
        } else {
            Verdict::Open
        }
    }
}
