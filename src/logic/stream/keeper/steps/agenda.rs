//! Run queue and timers for the background work of one tenant's streams and consumers. A stream or consumer without
//! work has no entry, and costs nothing.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::time::{Time, Timers};

use crate::keeper::{ConsumerId, Owner, SourceId, StreamId};
use crate::limits::COMMIT_QUANTUM_BYTES;

/// Number of steps for which a stream's retention deletions take priority over the tenant's operations. Any remaining
/// deletions are interleaved with the operations.
const SETTLING_STEPS_MAX: u64 = 1024;
/// Number of priority steps for each publish to a stream that is behind, so that the stream catches up.
const SETTLING_STEPS_MIN: u64 = 8;

/// Times at which streams and consumers have work. A time may be too early, but never too late.
#[derive(Debug, Default)]
pub(in crate::keeper) struct Agenda {
    timers: Timers<Rank>,
    /// Streams that may exceed their retention rules, each with its remaining priority steps. These steps run before
    /// any operation, so that no client sees that state.
    unsettled: BTreeMap<StreamId, u64>,
    /// Streams that have used up their priority steps. They continue as timed work, so that they do not block the
    /// tenant's other streams.
    behind: BTreeSet<StreamId>,
    /// Consumers that wait for a congested broker, or for credit.
    pub(in crate::keeper) blocked: BTreeSet<ConsumerId>,
    /// Cost by which timed work is ahead of operations. While both wait, each gets half of the tenant's share.
    lead: u64,
}

/// Sort key for owners whose work is due at the same time. The order is: the tenant, its outbox, its sessions, its
/// definitions, each stream with its consumers and then its sources, and finally the long requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    stream: u32,
    is_source: bool,
    /// Number of the consumer or source, or 0 for the stream itself.
    number: u32,
}

impl Rank {
    // Streams are numbered from 1, so the owners that precede all streams use the stream 0.
    const FIRST: Self = Self { stream: 0, is_source: false, number: 0 };
    const OUTBOX: Self = Self { is_source: true, ..Self::FIRST };
    const SESSIONS: Self = Self { number: 1, ..Self::OUTBOX };
    const DEFINITIONS: Self = Self { number: 2, ..Self::OUTBOX };
    const LAST: Self = Self { stream: u32::MAX, is_source: true, number: u32::MAX };

    const fn of(owner: Owner) -> Self {
        match owner {
            Owner::Tenant => Self::FIRST,
            Owner::Stream(stream) => Self { stream: stream.0, is_source: false, number: 0 },
            Owner::Consumer(id) => Self { stream: id.stream.0, is_source: false, number: id.number },
            Owner::Source(id) => Self { stream: id.stream.0, is_source: true, number: id.number },
            Owner::Outbox => Self::OUTBOX,
            Owner::Sessions => Self::SESSIONS,
            Owner::Definitions => Self::DEFINITIONS,
            Owner::LongRequests => Self::LAST,
        }
    }

    const fn owner(self) -> Owner {
        match self {
            Self::FIRST => Owner::Tenant,
            Self::OUTBOX => Owner::Outbox,
            Self::SESSIONS => Owner::Sessions,
            Self::DEFINITIONS => Owner::Definitions,
            Self::LAST => Owner::LongRequests,
            Self { stream, is_source: true, number } => Owner::Source(SourceId { stream: StreamId(stream), number }),
            Self { stream, number: 0, .. } => Owner::Stream(StreamId(stream)),
            Self { stream, number, .. } => Owner::Consumer(ConsumerId { stream: StreamId(stream), number }),
        }
    }
}

impl Agenda {
    /// Returns the owner of the next step. Returns `None` if no work is due, or if it is the turn of the waiting
    /// operation.
    pub(in crate::keeper) fn next(&mut self, now: Time, has_operation: bool) -> Option<Owner> {
        let due = self.timers.due(now).next();
        // The lead counts only while timed work and an operation compete.
        if due.is_none() || !has_operation {
            self.lead = 0;
        }
        if let Some((&stream, _)) = self.unsettled.first_key_value() {
            return Some(Owner::Stream(stream));
        }
        if self.lead < COMMIT_QUANTUM_BYTES { due.map(Rank::owner) } else { None }
    }

    /// Records that a stream may exceed its retention rules. `more_steps` is the number of additional deletions that a
    /// large message needs.
    pub(in crate::keeper) fn unsettle(&mut self, stream: StreamId, more_steps: u64) {
        let steps = if self.behind.contains(&stream) { SETTLING_STEPS_MIN } else { SETTLING_STEPS_MAX };
        let left = self.unsettled.entry(stream).or_default();
        *left = steps.max(*left) + more_steps;
    }

    pub(in crate::keeper) fn is_settled(&self, stream: StreamId) -> bool {
        !self.unsettled.contains_key(&stream) && !self.behind.contains(&stream)
    }

    /// Counts a step after which a stream is still not settled.
    pub(in crate::keeper) fn note_settling(&mut self, stream: StreamId) {
        let Some(left) = self.unsettled.get_mut(&stream) else { return };
        *left -= 1;
        if *left == 0 {
            self.unsettled.remove(&stream);
            self.behind.insert(stream);
        }
    }

    /// Records that a stream is within its retention rules, or cannot make progress.
    pub(in crate::keeper) fn note_settled(&mut self, stream: StreamId) {
        self.unsettled.remove(&stream);
        self.behind.remove(&stream);
    }

    /// Gives the next step to a waiting operation, unless a stream is unsettled.
    pub(in crate::keeper) fn yield_to_operation(&mut self) {
        self.lead = self.lead.max(COMMIT_QUANTUM_BYTES);
    }

    /// Accounts for the cost of a step. Timed work increases the lead, and an operation reduces it.
    pub(in crate::keeper) const fn charge(&mut self, is_timed: bool, cost: u64) {
        self.lead = if is_timed { self.lead + cost } else { self.lead.saturating_sub(cost) };
    }

    /// Schedules a step for an owner at `time` or earlier.
    pub(in crate::keeper) fn wake(&mut self, owner: Owner, time: Time) {
        self.timers.set_if_earlier(Rank::of(owner), time);
    }

    /// Makes all owners compute their times again, after a jump of the clock.
    pub(in crate::keeper) fn wake_all(&mut self, now: Time) {
        let all: Vec<_> = self.timers.due(Time(u64::MAX)).collect();
        for rank in all {
            self.timers.set_if_earlier(rank, now);
        }
    }

    /// Replaces the time of an owner.
    pub(in crate::keeper) fn set(&mut self, owner: Owner, time: Option<Time>) {
        self.timers.set(Rank::of(owner), time);
    }

    pub(in crate::keeper) fn wakes_at(&self) -> Option<Time> {
        if self.unsettled.is_empty() { self.timers.first() } else { Some(Time::IMMEDIATELY) }
    }
}
