//! Finds a *line* that congested edges share, and its rate, without a setting.
//!
//! Delay cannot prove that edges share a line, so the [`Finder`] makes a [`Trial`]. If a tenant with a backlog gets too
//! little, the congested edges take credit from the [`Line`](super::Line), a little below their total rate. The queue
//! then moves from the router into the lanes, where weights apply. The line stays only while that helps the tenant.
//! Meanwhile its rate follows a [`Curve`](curve::Curve), which probes for more and falls when a queue grows.
//!
//! Edges with separate links gain nothing, so their trials fail, and the pauses between trials grow. [`Doubt`]
//! limits the harm of a peer that feigns a gain.
//!
//! A broker that is short of processor time would see its own delays as a queue, and cut the rate again and again. So
//! the finder ignores what it measures after a late tick. If that lasts, it ends the trial, because granting credit
//! needs the processor, too.
//!
//! In this module, times are in seconds, sizes in bytes of frames, and rates in bytes per second.

use std::collections::{BTreeMap, BTreeSet};

use crate::keys::TenantKey;
use crate::mesh::edge::EdgeKey;
use crate::time::Time;

mod congestion;
mod curve;
mod doubt;
mod period;
mod trial;

pub use congestion::{Congestion, PathTick};
use curve::Tick;
use doubt::Doubt;
use period::Period;
use trial::{Trial, Verdict};

/// Interval between two ticks, in milliseconds.
pub const FINDER_TICK_MS: u64 = 100;
/// Length from which a tick is late, and the time for which measurements are ignored after it.
const LATE_TICK_SECONDS: f64 = 0.12;
const DISTURBED_MS: u64 = 500;
/// Time without any valid measurement after which a trial ends.
const BLIND_MS_MAX: u64 = 3_000;
/// Size of the frames in a full packet.
const PACKET_BYTES: f64 = 1_400.0;
/// Longest round trip that counts. A peer that delays its acknowledgements must not stop the search.
const RTT_SECONDS_MAX: f64 = 1.0;
/// Factor by which the latest rate exceeds that of a period while the windows still grow.
const GROWING_FACTOR: f64 = 1.2;
/// Pauses after the failures in a row.
const PAUSES_MS: [u64; 4] = [0, 8_000, 32_000, 64_000];
/// Number of failed trials in a row from which the search counts as failing.
const LASTING_FAILURES: usize = 3;
/// Time after the end of a pause at which the failures are forgotten.
const FAILURE_MEMORY_MS: u64 = 60_000;

/// State of one direction of an edge.
#[derive(Debug)]
pub struct EdgeSample {
    /// The edge.
    pub key: EdgeKey,
    /// Tenants with a standing backlog.
    pub backlogged: Vec<TenantKey>,
    /// Bytes of each tenant since the last tick.
    pub tenants: BTreeMap<TenantKey, u64>,
    /// Rate that has passed the network just now, also behind a lost packet.
    pub rate: f64,
    /// The same rate, smoothed.
    pub smoothed_rate: f64,
    /// Round trip without a queue.
    pub least_rtt_seconds: f64,
    /// Excess of the latest round trips over that one, if there were any.
    pub queue_seconds: Option<f64>,
}

/// State of the line's scheduler.
#[derive(Clone, Copy, Debug, Default)]
pub struct LineSample {
    /// Bytes that were granted since the last tick.
    pub granted_bytes: u64,
    /// True if a request is waiting.
    pub has_requests: bool,
    /// Rate that the plan states.
    pub stated_rate: Option<u64>,
    /// True if the finder of the other direction [probes](Finder::is_probing).
    pub is_reverse_probing: bool,
}

/// Search for the line of one direction.
#[derive(Debug, Default)]
pub struct Finder {
    /// Congested edges with their smoothed rates. They are on the line during a trial.
    members: BTreeMap<EdgeKey, f64>,
    ticked_at: Option<Time>,
    /// Time until which measurements are ignored, and the time of the last valid one.
    disturbed_until: Time,
    measured_at: Time,
    period: Period,
    trial: Option<Trial>,
    /// True if the last trial has helped, but the line has then slowed down.
    has_slowed: bool,
    doubt: Doubt,
    /// Number of failed trials in a row, and the end of their pause.
    failures: usize,
    retries_at: Time,
}

/// Result of adding the members' samples.
struct Members {
    rate: f64,
    /// Rate that edges have brought to the line by joining, less that of the edges that have left.
    joined_rate: f64,
    /// Longest of the least round trips.
    rtt_seconds: f64,
    /// Least of the queues. A queue of the line delays all members.
    queue_seconds: Option<f64>,
    backlogged: BTreeSet<TenantKey>,
}

impl Finder {
    /// Returns the rate at which the line must grant credit, if there is a trial.
    pub fn rate(&self) -> Option<u64> {
        self.trial.as_ref().map(|trial| whole(trial.curve.rate()).max(1))
    }

    /// Returns the capacity of the line, once the trial has shown that the edges share one.
    pub fn capacity(&self) -> Option<u64> {
        self.trial.as_ref().filter(|trial| trial.has_helped).map(|trial| whole(trial.curve.capacity))
    }

    /// Returns true if an edge must take credit.
    pub fn is_on_line(&self, edge: EdgeKey) -> bool {
        self.trial.is_some() && self.members.contains_key(&edge)
    }

    /// Returns true while the rate probes for more capacity, or a queue drains.
    pub fn is_probing(&self) -> bool {
        self.trial.as_ref().is_some_and(|trial| trial.curve.is_probing() || trial.curve.is_draining)
    }

    /// Returns true if a tenant keeps getting too little, because the trials fail.
    pub fn is_failing(&self) -> bool {
        self.capacity().is_none() && (self.failures >= LASTING_FAILURES || !self.doubt.allows_beginning())
    }

    /// Applies a tick. `edges` are the congested ones.
    pub fn tick(&mut self, edges: &[EdgeSample], line: LineSample, weight_of: impl Fn(TenantKey) -> u32, now: Time) {
        let members = self.add_members(edges);
        let is_above_stated = self.rate().zip(line.stated_rate).is_some_and(|(found, stated)| found > stated);
        if now > self.retries_at.plus_millis(FAILURE_MEMORY_MS) && self.trial.is_none() {
            self.failures = 0;
        }
        let tick_seconds = self.ticked_at.replace(now).map_or(0.0, |before| seconds(now.micros_since(before)));
        self.doubt.tick(self.trial.as_ref().map(|trial| trial.lost_part(edges, tick_seconds)), now);
        if edges.len() < 2 || members.backlogged.is_empty() || is_above_stated {
            (self.ticked_at, self.period, self.trial, self.has_slowed) = (None, Period::default(), None, false);
            return;
        }
        if tick_seconds <= 0.0 {
            return;
        }
        if tick_seconds > LATE_TICK_SECONDS {
            self.disturbed_until = now.plus_millis(DISTURBED_MS);
        }
        if let Some(trial) = &mut self.trial {
            trial.add_rate(members.joined_rate);
        }
        if now < self.disturbed_until {
            return self.skip_tick(now);
        }
        self.measured_at = now;

        let tick = Tick {
            seconds: tick_seconds,
            allowed_bytes: self.trial.as_ref().map_or(0.0, |trial| trial.curve.rate() * tick_seconds),
            granted_bytes: line.granted_bytes as f64,
            delivered_bytes: members.rate * tick_seconds,
            queue_seconds: members.queue_seconds,
            has_requests: line.has_requests,
            is_reverse_probing: line.is_reverse_probing,
        };
        if !self.trial.as_ref().is_some_and(|trial| trial.is_draining()) {
            self.period.add(&tick, edges, &members.backlogged);
        }
        if let Some(trial) = &mut self.trial
            && !trial.follow(tick, members.rtt_seconds, &mut self.doubt)
        {
            return self.fail(now);
        }
        if self.period.is_complete(members.rtt_seconds) {
            self.end_period(line, weight_of, members.rtt_seconds, now);
        }
    }

    fn skip_tick(&mut self, now: Time) {
        if now > self.measured_at.plus_millis(BLIND_MS_MAX) {
            (self.period, self.trial) = (Period::default(), None);
        } else if let Some(trial) = &mut self.trial {
            trial.curve.forget_ticks();
        }
    }

    /// Begins a trial, or judges the running one.
    fn end_period(&mut self, line: LineSample, weight_of: impl Fn(TenantKey) -> u32, rtt_seconds: f64, now: Time) {
        let period = std::mem::take(&mut self.period);
        let Some(trial) = &mut self.trial else {
            // A stated rate that holds requests back is the bottleneck itself.
            let is_stated_right = line.stated_rate.is_some() && period.has_had_requests();
            // Windows need many round trips to fill a long path. A trial would stop them at a part of its rate.
            let is_growing = self.members.values().sum::<f64>() > GROWING_FACTOR * period.rate();
            if now >= self.retries_at && self.doubt.allows_beginning() && !is_stated_right && !is_growing {
                self.trial = Trial::begin(&period, weight_of, rtt_seconds);
                // The send windows still reflect the last trial's shares, so a new trial cannot show a gain.
                if let Some(trial) = &mut self.trial {
                    trial.has_helped = std::mem::take(&mut self.has_slowed);
                }
            }
            return;
        };
        match trial.judge(&period, weight_of) {
            Verdict::Open => {}
            Verdict::Proven => self.failures = 0,
            verdict @ (Verdict::Useless | Verdict::Slowed) => {
                self.has_slowed = verdict == Verdict::Slowed;
                self.fail(now);
            }
            Verdict::Unproven => self.trial = None,
        }
    }

    /// Makes these edges the members, and returns their sums.
    fn add_members(&mut self, edges: &[EdgeSample]) -> Members {
        let mut left = std::mem::take(&mut self.members);
        let mut sum =
            Members { rate: 0.0, joined_rate: 0.0, rtt_seconds: 0.0, queue_seconds: None, backlogged: BTreeSet::new() };
        for edge in edges {
            self.members.insert(edge.key, edge.smoothed_rate);
            if left.remove(&edge.key).is_some() {
                sum.rate += edge.rate;
            } else {
                sum.joined_rate += edge.smoothed_rate;
            }
            sum.rtt_seconds = sum.rtt_seconds.max(edge.least_rtt_seconds.min(RTT_SECONDS_MAX));
            sum.queue_seconds = least(sum.queue_seconds, edge.queue_seconds);
            sum.backlogged.extend(&edge.backlogged);
        }
        sum.joined_rate -= left.values().sum::<f64>();
        sum
    }

    fn fail(&mut self, now: Time) {
        let pause_ms = PAUSES_MS.get(self.failures).or(PAUSES_MS.last());
        self.retries_at = now.plus_millis(pause_ms.copied().unwrap_or(0));
        self.failures += 1;
        (self.period, self.trial) = (Period::default(), None);
    }
}

/// Returns the lesser of two samples, either of which may be missing.
fn least(one: Option<f64>, other: Option<f64>) -> Option<f64> {
    one.into_iter().chain(other).reduce(f64::min)
}

/// Moves an exponential moving average by this part of its distance to a value.
fn smooth(average: &mut f64, value: f64, part: f64) {
    *average += (value - *average) * part.min(1.0);
}

fn seconds(micros: u64) -> f64 {
    micros as f64 / 1e6
}

#[allow(clippy::cast_possible_truncation, reason = "the cast saturates, and a fraction of a byte does not matter")]
const fn whole(rate: f64) -> u64 {
    rate as u64
}
