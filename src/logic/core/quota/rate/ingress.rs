//! Rate limits of one tenant on one broker, shared by all its sessions.
//!
//! A session takes some more tokens than the current message needs, and returns the rest after it has processed its
//! input. So one lock serves many messages. A second pair of buckets limits the share of a class. Both pairs grant, or
//! neither is charged. In any period the messages granted are at most the rate in that period and one burst, if no
//! message is larger than a burst and waiting sessions return at the given time.

use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::Mutex;

use super::limits::lower_limit;
use super::{BucketPair, RateLimits};
use crate::limits::{FREE_ACKS_MAX, FREE_ACKS_MIN, FREE_ACKS_PER_DELIVERY, RATE_LEASE_MICROS};
use crate::name::Class;
use crate::time::Time;

/// Bit of [`Ingress::state`]: set if there is any limit.
const LIMITED: u32 = 1;
/// Increment of [`Ingress::state`] for each change of the limits.
const CHANGE: u32 = 2;

/// Buckets of one tenant on one broker.
#[derive(Debug)]
pub struct Ingress {
    /// Number of changes of the limits, with [`LIMITED`] in the lowest bit. Without limits, a message costs only one
    /// load of this value.
    state: AtomicU32,
    /// Number of acknowledgements that deliveries have paid for.
    free_acks: AtomicU32,
    buckets: Mutex<Buckets>,
}

#[derive(Debug)]
struct Buckets {
    limits: RateLimits,
    /// True if the buckets still have earlier limits. They change at the next request, when the time is known.
    stale: bool,
    all: BucketPair,
    /// Buckets that each class uses beside those of the whole tenant.
    classes: [BucketPair; 4],
}

/// Messages and bytes that a session has taken and not used; `None` for no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Lease(pub(super) [Option<u64>; 2]);

impl Lease {
    /// Uses the tokens for messages and bytes. Returns false and changes nothing if there are too few.
    pub(super) fn spend(&mut self, [count, bytes]: [u64; 2]) -> bool {
        let [messages_left, bytes_left] = self.0;
        let is_enough = messages_left.is_none_or(|left| left >= count) && bytes_left.is_none_or(|left| left >= bytes);
        if is_enough {
            self.0 = [messages_left.map(|left| left - count), bytes_left.map(|left| left - bytes)];
        }
        is_enough
    }

    /// Returns the tokens to refund.
    pub(super) fn unused(self) -> [u64; 2] {
        self.0.map(|tokens| tokens.unwrap_or(0))
    }
}

/// A session's request for the tokens of one message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Demand {
    pub(super) class: Class,
    /// Messages and bytes.
    pub(super) tokens: [u64; 2],
    /// True if the message can wait. It must then leave a part of the burst for messages that cannot.
    pub(super) waits: bool,
    /// Wait that the session's own limits require, in microseconds.
    pub(super) own_micros: u64,
    /// Longest wait that the session accepts, in microseconds.
    pub(super) wait_micros_max: u64,
}

/// Response to a [`Demand`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Response {
    /// The message may proceed. The lease holds further tokens.
    Granted(Lease),
    /// The tokens are taken, and the message may proceed after this number of microseconds.
    Reserved(u64),
    /// The request would have to wait for this number of microseconds, which is too long. No tokens were taken.
    Over(u64),
}

impl Ingress {
    /// Returns full buckets with these limits.
    #[must_use]
    pub fn new(limits: RateLimits) -> Self {
        let buckets = Buckets { limits, stale: true, all: BucketPair::default(), classes: Default::default() };
        Self {
            state: AtomicU32::new(u32::from(limits.is_limited())),
            free_acks: AtomicU32::new(FREE_ACKS_MIN),
            buckets: Mutex::new(buckets),
        }
    }

    /// Changes the limits. Sessions apply them from their next message on. Earned tokens stay, up to the new bursts.
    pub fn set(&self, limits: RateLimits) {
        let mut buckets = self.buckets.lock();
        if buckets.limits != limits {
            buckets.limits = limits;
            buckets.stale = true;
            if !limits.is_limited() {
                // Without limits, no request updates the buckets. They are reset here, because later limits must start
                // with full buckets.
                buckets.all = BucketPair::default();
                buckets.classes = Default::default();
            }
            let changes = self.state.load(Ordering::Relaxed) & !LIMITED;
            self.state.store(changes.wrapping_add(CHANGE) | u32::from(limits.is_limited()), Ordering::Release);
        }
    }

    /// Returns the current limits.
    pub fn limits(&self) -> RateLimits {
        self.buckets.lock().limits
    }

    /// Notes the delivery of a stored message, whose acknowledgements do not count as messages.
    #[inline]
    pub fn note_delivery(&self) {
        if Self::is_limited(self.state()) && self.free_acks.load(Ordering::Relaxed) < FREE_ACKS_MAX {
            self.free_acks.fetch_add(FREE_ACKS_PER_DELIVERY, Ordering::Relaxed);
        }
    }

    /// Uses up an acknowledgement that a delivery has paid for. Returns false if there is none.
    pub(super) fn take_free_ack(&self) -> bool {
        self.free_acks.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok()
    }

    /// Returns a number that differs after each change of the limits.
    pub(super) fn state(&self) -> u32 {
        self.state.load(Ordering::Acquire)
    }

    pub(super) const fn is_limited(state: u32) -> bool {
        state & LIMITED != 0
    }

    /// Refunds the tokens in `held`, and then takes the tokens for one message.
    pub(super) fn request(&self, demand: &Demand, held: Lease, now: Time) -> Response {
        let mut buckets = self.buckets.lock();
        buckets.apply_limits(now);
        buckets.refund(demand.class, held.unused());
        // Only the tenant's buckets keep a floor for other classes, because no other class uses those of this class.
        let tenant_micros = buckets.all.wait_micros(demand.tokens, demand.waits, now);
        let class_micros = demand.class.of_mut(&mut buckets.classes).wait_micros(demand.tokens, false, now);
        let wait = tenant_micros.max(class_micros).max(demand.own_micros);
        if wait > demand.wait_micros_max {
            return Response::Over(wait);
        }

        buckets.charge(demand.class, demand.tokens, now);
        if wait > 0 {
            Response::Reserved(wait)
        } else {
            Response::Granted(buckets.lease(demand.class, demand.waits, now))
        }
    }

    pub(super) fn refund(&self, class: Class, unused: [u64; 2]) {
        self.buckets.lock().refund(class, unused);
    }
}

impl Buckets {
    /// Applies changed limits to the buckets.
    fn apply_limits(&mut self, now: Time) {
        if !std::mem::take(&mut self.stale) {
            return;
        }
        let RateLimits { messages_per_s, bytes_per_s, burst_ms, live_percent, ctrl_percent, .. } = self.limits;
        let part = |percent: u8| {
            [messages_per_s, bytes_per_s].map(|rate| rate.map(|rate| rate_and_burst(share(rate, percent), burst_ms)))
        };
        self.all.set_limits(part(100), now);
        for (class, percent) in [(Class::Live, live_percent), (Class::Ctrl, ctrl_percent)] {
            let limits = if percent < 100 { part(percent) } else { [None; 2] };
            class.of_mut(&mut self.classes).set_limits(limits, now);
        }
    }

    fn charge(&mut self, class: Class, taken: [u64; 2], now: Time) {
        self.all.charge(taken, now);
        class.of_mut(&mut self.classes).charge(taken, now);
    }

    fn refund(&mut self, class: Class, unused: [u64; 2]) {
        self.all.refund(unused);
        class.of_mut(&mut self.classes).refund(unused);
    }

    /// Takes additional tokens that a session can spend without the lock.
    fn lease(&mut self, class: Class, keeps_floor: bool, now: Time) -> Lease {
        let [messages, bytes] = self.all.spare(RATE_LEASE_MICROS, keeps_floor, now);
        let [class_messages, class_bytes] = class.of_mut(&mut self.classes).spare(RATE_LEASE_MICROS, false, now);
        let lease = Lease([lower_limit(messages, class_messages), lower_limit(bytes, class_bytes)]);
        self.charge(class, lease.unused(), now);
        lease
    }
}

/// Returns a part of a rate, at least one.
fn share(rate: u64, percent: u8) -> u64 {
    (rate.saturating_mul(u64::from(percent)) / 100).max(1)
}

/// Returns a rate with its burst, the tokens of `burst_ms`.
pub(super) fn rate_and_burst(rate: u64, burst_ms: u32) -> (u64, u64) {
    (rate, rate.saturating_mul(u64::from(burst_ms)) / 1000)
}
