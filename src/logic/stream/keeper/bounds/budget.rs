//! Applies a tenant's rate limits to stream work that is not covered by a publish, such as redeliveries, gets and
//! heartbeats.
//!
//! The charge for a publish at its broker covers storing it, and one delivery to each existing consumer. All further
//! messages are charged here, at the tenant's rates. Each kind of [`Work`] has its own token buckets, so a job that
//! fails repeatedly delays neither gets nor heartbeats.
//!
//! Work is charged after it is done, and its owner then pauses until the debt is repaid. The debt includes that of all
//! earlier owners, so consumers and schedules take turns without a queue. There can be too many sources and mirrors for
//! that, so they are charged in advance, see [`Budget::await_turn`].

use std::collections::BTreeMap;

use glocal_core::quota::rate::{RateLimits, TokenBucket};
use glocal_core::time::Time;

use super::ledger::{AccountId, VirtualClocks};
use crate::keeper::consuming::consumer::Consumer;
use crate::keeper::consuming::flow::Session;
use crate::keeper::{Address, Keeper, Owner, StreamId};
use crate::limits::ROW_CACHE_MS;
use crate::rows::Open;

/// Kind of work that is not covered by the charge for a publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::keeper) enum Work {
    /// A redelivery, or the delivery of an old message to a new or moved consumer.
    Repeat,
    /// The response to a get.
    Get,
    /// A message of a repeating schedule.
    Schedule,
    /// A message that a source or mirror stores.
    Copy,
    Republish,
    /// A dead letter, its redrive, or a stored advisory about a failed delivery.
    Failure,
    Heartbeat,
}

/// Amount of work. If a field is 0, the buckets of that unit are neither charged nor waited for.
#[derive(Clone, Copy, Debug)]
pub(in crate::keeper) struct Amount {
    pub(in crate::keeper) messages: u64,
    pub(in crate::keeper) bytes: u64,
}

impl Amount {
    pub(in crate::keeper) const fn message(bytes: u64) -> Self {
        Self { messages: 1, bytes }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Unit {
    Messages,
    Bytes,
}

/// Identity of a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct BucketKey {
    work: Work,
    unit: Unit,
    /// `None` for the whole tenant.
    session: Option<Session>,
}

#[derive(Debug)]
struct Bucket {
    tokens: TokenBucket,
    burst: u64,
}

/// Message that an owner has paid for in advance.
#[derive(Clone, Copy, Debug)]
struct PrepaidMessage {
    at: Time,
    bytes: u64,
}

/// Token buckets of one tenant. A full bucket needs no entry.
#[derive(Debug, Default)]
pub(in crate::keeper) struct Budget {
    limits: RateLimits,
    /// Smallest burst for the bytes of gets. Clients read a large message in several parts, and must get them all.
    get_bytes_min: u64,
    buckets: BTreeMap<BucketKey, Bucket>,
    prepaid: BTreeMap<(Work, Owner), PrepaidMessage>,
    /// Rate limiter for the retained messages that are sent to new subscriptions. It applies the tenant's rates
    /// separately from other work.
    retained_limiter: VirtualClocks,
}

impl Budget {
    pub(in crate::keeper) fn is_limited(&self) -> bool {
        let RateLimits { messages_per_s, bytes_per_s, session_messages_per_s, session_bytes_per_s, .. } = self.limits;
        messages_per_s.or(bytes_per_s).or(session_messages_per_s).or(session_bytes_per_s).is_some()
    }

    /// Returns the number of messages in a burst of the tenant and of each session, if there is a limit.
    pub(in crate::keeper) fn burst_messages(&self) -> Option<u64> {
        let rates = [self.limits.messages_per_s, self.limits.session_messages_per_s];
        rates.into_iter().flatten().min().map(|rate| self.burst(rate))
    }

    fn burst(&self, rate: u64) -> u64 {
        (rate.saturating_mul(self.limits.burst_ms.into()) / 1000).max(1)
    }

    /// Charges completed work to the tenant, and to the receiving session `to`. Returns the time at which the debt is
    /// repaid.
    pub(in crate::keeper) fn charge(&mut self, work: Work, to: Option<&Address>, amount: Amount, now: Time) -> Time {
        self.each_bucket(work, to, amount, now, |bucket, tokens| bucket.charge(tokens, now));
        self.paid_at(work, to, amount, now)
    }

    /// Returns the time at which the buckets for this work have no debt.
    pub(in crate::keeper) fn paid_at(&mut self, work: Work, to: Option<&Address>, amount: Amount, now: Time) -> Time {
        let mut micros = 0;
        self.each_bucket(work, to, amount, now, |bucket, _| {
            // Taking no tokens changes nothing, and returns the wait in microseconds if the bucket is in debt.
            micros = micros.max(bucket.take(0, now).err().unwrap_or(0));
        });
        now.plus_micros(micros)
    }

    /// Checks that an owner may transfer a message now. Otherwise charges the message in advance, and returns the time
    /// of the owner's turn, which follows the turns of all earlier requests.
    pub(in crate::keeper) fn await_turn(
        &mut self,
        work: Work,
        owner: Owner,
        bytes: u64,
        now: Time,
    ) -> Result<(), Time> {
        if !self.is_limited() {
            return Ok(());
        }
        let known = self.prepaid.get(&(work, owner)).map(|turn| turn.at);
        let at = known.unwrap_or_else(|| self.paid_at(work, None, Amount::message(bytes), now));
        if at <= now {
            return Ok(());
        }
        if known.is_none() {
            self.charge(work, None, Amount::message(bytes), now);
            self.prepaid.insert((work, owner), PrepaidMessage { at, bytes });
        }
        Err(at)
    }

    /// Charges a message that an owner has transferred, minus any amount that was charged in advance.
    pub(in crate::keeper) fn use_turn(&mut self, work: Work, owner: Owner, bytes: u64, now: Time) {
        if !self.is_limited() {
            return;
        }
        let amount = match self.prepaid.remove(&(work, owner)) {
            Some(turn) => Amount { messages: 0, bytes: bytes.saturating_sub(turn.bytes) },
            None => Amount::message(bytes),
        };
        self.charge(work, None, amount, now);
    }

    /// Charges a retained message of this size that a client identity receives for a subscription. In a tenant that
    /// limits only sessions, the rates of one session apply.
    pub(in crate::keeper) fn charge_retained(&mut self, name: AccountId, bytes: u64, now: Time) {
        let RateLimits { messages_per_s, bytes_per_s, session_messages_per_s, session_bytes_per_s, .. } = self.limits;
        let micros = |amount: u64, rate: Option<u64>| match rate {
            Some(rate) => (amount * 1_000_000).div_ceil(rate.max(1)),
            None => 0,
        };
        let for_message = micros(1, messages_per_s.or(session_messages_per_s));
        let for_bytes = micros(bytes, bytes_per_s.or(session_bytes_per_s));
        self.retained_limiter.charge(name, for_message.max(for_bytes), now);
    }

    /// Returns the time until which a client identity receives no further retained message, if it is in debt.
    pub(in crate::keeper) fn retained_paused_until(&self, name: AccountId, now: Time) -> Option<Time> {
        self.retained_limiter.pauses_until(name, u64::from(self.limits.burst_ms) * 1000, now)
    }

    /// Calls `visit` with each limited bucket that the work uses, and with the work's tokens in that bucket's unit.
    /// Creates missing buckets.
    fn each_bucket(
        &mut self,
        work: Work,
        to: Option<&Address>,
        amount: Amount,
        now: Time,
        mut visit: impl FnMut(&mut TokenBucket, u64),
    ) {
        let limits = self.limits;
        let session = to.map(Session::of);
        for (unit, session, rate) in [
            (Unit::Messages, None, limits.messages_per_s),
            (Unit::Bytes, None, limits.bytes_per_s),
            (Unit::Messages, session, session.and(limits.session_messages_per_s)),
            (Unit::Bytes, session, session.and(limits.session_bytes_per_s)),
        ] {
            let tokens = if unit == Unit::Messages { amount.messages } else { amount.bytes };
            let Some(rate) = rate else { continue };
            if tokens == 0 {
                continue;
            }
            let burst_min = if (work, unit) == (Work::Get, Unit::Bytes) { self.get_bytes_min } else { 0 };
            let burst = self.burst(rate).max(burst_min);
            let entry = self.buckets.entry(BucketKey { work, unit, session });
            let bucket = entry.or_insert_with(|| Bucket { tokens: TokenBucket::new(rate, burst, now), burst });
            visit(&mut bucket.tokens, tokens);
        }
    }
}

impl Consumer {
    /// Returns true if the next delivery of a message is not covered by the charge for its publish.
    pub(in crate::keeper) const fn is_uncovered_delivery(&self, seq: u64, open: Open) -> bool {
        open.deliveries > 0 || seq <= self.replay_end
    }

    /// Makes all deliveries up to a sequence count as [`Work::Repeat`].
    pub(in crate::keeper) fn replay_to(&mut self, seq: u64) {
        self.replay_end = self.replay_end.max(seq);
    }
}

impl Keeper {
    /// Applies the tenant's rate limits. If they have changed, all debts are cleared.
    pub(crate) fn set_rates(&mut self, limits: RateLimits) {
        if self.budget.limits == limits {
            return;
        }
        // Base64 and the envelopes of the parts make a message larger.
        let get_bytes_min = 2 * u64::from(self.quota.payload_bytes);
        let old = std::mem::replace(&mut self.budget, Budget { limits, get_bytes_min, ..Budget::default() });
        for (_, owner) in old.prepaid.into_keys() {
            self.agenda.wake(owner, self.now);
        }
        self.resume_paused();
        let is_paused = |consumer: &&mut Box<Consumer>| consumer.repeats_at.max(consumer.failures_paid_at) > self.now;
        for consumer in self.catalog.consumers.values_mut().filter(is_paused) {
            consumer.repeats_at = self.now;
            consumer.failures_paid_at = self.now;
            self.agenda.wake(Owner::Consumer(consumer.id), self.now);
        }
    }

    /// Charges work for a session, see [`Budget::charge`].
    pub(in crate::keeper) fn charge(&mut self, work: Work, to: &Address, amount: Amount) -> Time {
        self.agenda.wake(Owner::Tenant, self.now.plus_millis(ROW_CACHE_MS));
        self.budget.charge(work, Some(to), amount, self.now)
    }

    /// Makes the deliveries of a stream count as [`Work::Repeat`] up to its last message, which the store itself has
    /// written: a dead letter, a redriven or republished message, or an advisory. Without a charge, such messages could
    /// loop forever.
    pub(in crate::keeper) fn note_moved(&mut self, stream: StreamId) {
        if !self.budget.is_limited() {
            return;
        }
        let Ok(state) = self.state(stream) else { return };
        for consumer in self.catalog.consumers_of_mut(stream) {
            self.cache.visit(1);
            consumer.replay_to(state.last);
        }
    }

    /// Removes full buckets, and turns that their owners have not used. Returns the time of the next call, if sessions
    /// still have buckets.
    pub(in crate::keeper) fn forget_full_buckets(&mut self) -> Option<Time> {
        let Budget { buckets, prepaid: turns, .. } = &mut self.budget;
        self.cache.visit(buckets.len() + turns.len());
        turns.retain(|_, turn| turn.at.plus_millis(ROW_CACHE_MS) > self.now);
        buckets.retain(|_, bucket| bucket.tokens.tokens(self.now) < bucket.burst);
        let has_session_buckets = buckets.keys().any(|meter| meter.session.is_some());
        if has_session_buckets { Some(self.now) } else { None }
    }
}
