//! Controls the rate of a found line.
//!
//! After each *cut*, the line first lets the queue drain. Its rate then follows a cubic curve, as the window of Cubic
//! does (RFC 9438): it rises to a plateau just below the known capacity, stays there for a while, and then probes ever
//! faster for more. A cut sets the capacity to the delivered rate, and restarts the curve.
//!
//! A drain has no fixed length, because the members first spend the credit that they hold, and repair their losses. It
//! costs nothing while the line still delivers its capacity.
//!
//! Only the growth of the queue counts. Its level includes the other direction, and changes of the path. A round trip
//! does not show which direction has the queue, so only one direction probes at a time.

use std::collections::VecDeque;

use super::{PACKET_BYTES, least};

/// Parts of the capacity: while the queue drains, at the start of the curve, and on its plateau.
const DRAINING_PART: f64 = 0.5;
const START_PART: f64 = 0.9;
const PLATEAU_PART: f64 = 0.96;
/// Shortest queue that is drained, and the longest time of a drain.
const DRAINED_QUEUE_SECONDS_MIN: f64 = 0.05;
const DRAIN_SECONDS_MAX: f64 = 10.0;
/// Part of the capacity below which the delivered rate shows that the members have nothing left in the queue.
const DRAINED_PART: f64 = 0.75;
/// Age up to which the rate stays below the capacity, as a multiple of the age at the plateau.
const PROBING_AGE: f64 = 1.8;
/// Part of the granted bytes below which too little has arrived.
const ARRIVED_PART_MIN: f64 = 0.88;
/// Change of the capacity, as a part of it, from which the curve reaches its plateau sooner.
const STEADY_PART: f64 = 0.08;
/// Least growth of the queue that is no noise. A sixteenth of the round trip and the jitter are added to it.
const NOISE_SECONDS_MIN: f64 = 0.005;
/// Time over which the jitter is forgotten.
const JITTER_SECONDS: f64 = 20.0;
/// Number of ticks that are remembered.
const TICKS_MAX: usize = 100;

/// Spans over which the signs of a cut must hold: a queue while the curve probes, an idle line, and all other signs.
const SHORT: Span = Span { seconds: 0.3, round_trips: 0.5, packets: 12.0 };
const MEDIUM: Span = Span { seconds: 0.5, round_trips: 1.0, packets: 32.0 };
const LONG: Span = Span { seconds: 1.0, round_trips: 2.0, packets: 64.0 };

/// A time that lasts these seconds plus these round trips, and in which the rate allows these packets.
#[derive(Clone, Copy)]
struct Span {
    seconds: f64,
    round_trips: f64,
    packets: f64,
}

/// One tick of all members, or the sum of several ticks.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Tick {
    pub(super) seconds: f64,
    /// Bytes that the rate has allowed. A broker that is short of processor time grants fewer.
    pub(super) allowed_bytes: f64,
    pub(super) granted_bytes: f64,
    pub(super) delivered_bytes: f64,
    /// Least queue that any member has seen.
    pub(super) queue_seconds: Option<f64>,
    /// True if a request has waited at the line.
    pub(super) has_requests: bool,
    /// True if a probe of the other direction may have caused the queue.
    pub(super) is_reverse_probing: bool,
}

impl Tick {
    fn rate(self) -> f64 {
        self.delivered_bytes / self.seconds
    }

    fn has_shortfall(self) -> bool {
        self.delivered_bytes < ARRIVED_PART_MIN * self.granted_bytes
    }

    fn plus(self, other: Self) -> Self {
        Self {
            seconds: self.seconds + other.seconds,
            allowed_bytes: self.allowed_bytes + other.allowed_bytes,
            granted_bytes: self.granted_bytes + other.granted_bytes,
            delivered_bytes: self.delivered_bytes + other.delivered_bytes,
            queue_seconds: least(self.queue_seconds, other.queue_seconds),
            has_requests: self.has_requests || other.has_requests,
            is_reverse_probing: self.is_reverse_probing || other.is_reverse_probing,
        }
    }
}

/// Reason for a cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cut {
    /// The queue of all members has grown, or none of them needs more credit.
    Full,
    /// Less has arrived than was granted. One member alone can cause that.
    Shortfall,
}

/// Rate of a found line since its last cut.
#[derive(Debug)]
pub(super) struct Curve {
    pub(super) capacity: f64,
    pub(super) is_draining: bool,
    /// Time since the cut, or since the end of its drain.
    age_seconds: f64,
    /// Age at which the rate reaches its plateau.
    plateau_seconds: f64,
    /// Queue at the cut, and the lowest one since.
    cut_queue_seconds: f64,
    lowest_queue_seconds: f64,
    /// Queue at the last tick, and its largest recent fall. A queue of the line's own does not fall suddenly.
    last_queue_seconds: f64,
    jitter_seconds: f64,
    /// Number of cuts in a row that have not halved the queue, so that it may belong to others.
    pub(super) vain_cuts: u32,
    /// Latest ticks since the cut.
    ticks: VecDeque<Tick>,
}

impl Curve {
    /// Returns the first curve of a trial. The trial's start counts as a vain cut until the queue has drained.
    pub(super) fn new(capacity: f64, queue_seconds: f64, rtt_seconds: f64) -> Self {
        Self {
            capacity,
            is_draining: queue_seconds >= DRAINED_QUEUE_SECONDS_MIN,
            age_seconds: 0.0,
            plateau_seconds: 4.0 + 10.0 * rtt_seconds,
            cut_queue_seconds: queue_seconds,
            lowest_queue_seconds: f64::INFINITY,
            last_queue_seconds: 0.0,
            jitter_seconds: 0.0,
            vain_cuts: 1,
            ticks: VecDeque::new(),
        }
    }

    pub(super) fn rate(&self) -> f64 {
        if self.is_draining {
            return self.capacity * DRAINING_PART;
        }
        let cubic = (self.age_seconds / self.plateau_seconds - 1.0).powi(3);
        self.capacity * (PLATEAU_PART + (PLATEAU_PART - START_PART) * cubic)
    }

    pub(super) fn is_probing(&self) -> bool {
        !self.is_draining && self.age_seconds > PROBING_AGE * self.plateau_seconds
    }

    /// Applies a tick, and cuts the rate if it exceeds what the line carries or what the members need.
    pub(super) fn tick(&mut self, tick: Tick, rtt_seconds: f64) -> Option<Cut> {
        let rate_max = self.rate().max(self.capacity);
        let must_wait = tick.is_reverse_probing && !self.is_probing() && !self.is_draining;
        self.age_seconds += tick.seconds;
        if must_wait {
            self.age_seconds = self.age_seconds.min(PROBING_AGE * self.plateau_seconds);
        }
        self.ticks.push_back(tick);
        if self.ticks.len() > TICKS_MAX {
            self.ticks.pop_front();
        }
        let queue = self.recent(SHORT, rtt_seconds).and_then(|sum| sum.queue_seconds);
        if let Some(queue) = queue {
            self.add_queue(queue, tick.seconds, rtt_seconds);
        }

        let noise = NOISE_SECONDS_MIN + rtt_seconds / 16.0 + self.jitter_seconds.max(2.0 * PACKET_BYTES / rate_max);
        if self.is_draining {
            let has_slowed =
                self.recent(SHORT, rtt_seconds).is_some_and(|sum| sum.rate() < DRAINED_PART * self.capacity);
            let is_empty = tick.queue_seconds.is_some_and(|queue| queue < noise);
            if has_slowed || is_empty || self.age_seconds > DRAIN_SECONDS_MAX {
                self.forget_ticks();
            }
            return None;
        }
        let (cut, delivered_rate) = self.due_cut(queue, noise, rtt_seconds)?;
        let capacity = delivered_rate.clamp(self.capacity / 2.0, rate_max);
        let has_changed = (capacity / self.capacity - 1.0).abs() >= STEADY_PART;
        let has_drained = self.lowest_queue_seconds < self.cut_queue_seconds / 2.0 + noise;
        *self = Self {
            jitter_seconds: self.jitter_seconds,
            vain_cuts: if has_drained { 0 } else { self.vain_cuts + 1 },
            ..Self::new(capacity, queue.unwrap_or(0.0), rtt_seconds)
        };
        // A capacity that has changed may change again, so it is probed sooner.
        if has_changed {
            self.plateau_seconds = 1.5 + 5.0 * rtt_seconds;
        }
        Some(cut)
    }

    /// Forgets the latest measurements, and ends a drain.
    pub(super) fn forget_ticks(&mut self) {
        self.ticks.clear();
        if std::mem::take(&mut self.is_draining) {
            self.age_seconds = 0.0;
        }
    }

    fn add_queue(&mut self, queue_seconds: f64, tick_seconds: f64, rtt_seconds: f64) {
        self.lowest_queue_seconds = self.lowest_queue_seconds.min(queue_seconds);
        // The fall of the drain is no jitter.
        if !self.is_draining && self.age_seconds > 1.0 + rtt_seconds {
            let fall = std::mem::replace(&mut self.last_queue_seconds, queue_seconds) - queue_seconds;
            self.jitter_seconds = fall.max(self.jitter_seconds * (1.0 - tick_seconds / JITTER_SECONDS));
        }
    }

    /// Returns the reason for a cut if there is one, and the delivered rate.
    fn due_cut(&self, queue_seconds: Option<f64>, noise_seconds: f64, rtt_seconds: f64) -> Option<(Cut, f64)> {
        let medium = self.recent(MEDIUM, rtt_seconds)?;
        let long = self.recent(LONG, rtt_seconds);

        // Below the known capacity, a queue is more likely jitter or a busy machine, so it must stand for longer.
        let standing =
            if self.rate() > self.capacity { queue_seconds } else { long.and_then(|long| long.queue_seconds) };
        let is_own = self.is_probing() || !long.unwrap_or(medium).is_reverse_probing;
        if is_own
            && queue_seconds.and(standing).is_some_and(|standing| standing > self.lowest_queue_seconds + noise_seconds)
        {
            return Some((Cut::Full, medium.rate()));
        }
        let rate = medium.rate().max(long.unwrap_or(medium).rate());
        if !medium.has_requests {
            return Some((Cut::Full, rate));
        }
        // A policer drops packets, and shows no queue.
        let is_settled = self.age_seconds > 2.0 + 4.0 * rtt_seconds;
        if is_settled && medium.has_shortfall() && long?.has_shortfall() { Some((Cut::Shortfall, rate)) } else { None }
    }

    /// Returns the sum of the latest ticks that fill a span, if there are enough.
    fn recent(&self, span: Span, rtt_seconds: f64) -> Option<Tick> {
        let mut sum = Tick::default();
        for tick in self.ticks.iter().rev() {
            sum = sum.plus(*tick);
            let is_long_enough = sum.seconds >= span.seconds + span.round_trips * rtt_seconds;
            if is_long_enough && sum.allowed_bytes >= span.packets * PACKET_BYTES {
                return Some(sum);
            }
        }
        None
    }
}
