//! Holds the state of one JetStream consumer: its position, its unfinished (*open*) messages and its waiting pull
//! requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use glocal_core::name::RawFilter;
use glocal_core::time::Time;

use super::forward::Forwarding;
use super::priority::Pin;
use super::pull::Pulls;
use crate::config::AckPolicy;
use crate::keeper::bounds::ledger::AccountId;
use crate::keeper::bounds::survey::SurveyProgress;
use crate::keeper::copies::origin::Run;
use crate::keeper::reading::latest::Chosen;
use crate::keeper::state::audit::Findings;
use crate::keeper::{Cache, ConsumerId};
use crate::key::{Key, Kind};
use crate::limits::{DEAD_MESSAGES_MAX, LEASE_MS_MIN};
use crate::rows::{ConsumerRow, OPEN_BLOCK, Open, PENDING_BLOCK, Pending, Phase, PositionRow};
use crate::store::KeyRange;

#[derive(Debug)]
pub(in crate::keeper) struct Consumer {
    pub(in crate::keeper) id: ConsumerId,
    pub(in crate::keeper) row: ConsumerRow,
    pub(in crate::keeper) filters: Arc<[RawFilter]>,
    /// Client that created the consumer, if it did so since the broker started.
    pub(in crate::keeper) creator: Option<AccountId>,
    pub(in crate::keeper) position: PositionRow,
    /// Lower bound for the sequence of the first pending message. A value at or below the position means "unknown".
    pub(in crate::keeper) next_match: u64,
    /// True while `next_match` awaits the end of a search.
    pub(in crate::keeper) is_seeking: bool,
    pub(in crate::keeper) chosen: Chosen,
    open: BTreeMap<u64, Open>,
    /// Last message that was open when the consumer was loaded or changed. Open messages up to this sequence may not
    /// match the current filters.
    pub(in crate::keeper) inherited: u64,
    pub(in crate::keeper) phases: Phases,
    pub(in crate::keeper) pulls: Pulls,
    pub(in crate::keeper) pin: Option<Box<Pin>>,
    /// Replication batches for the source or mirror that owns the consumer, while its request is active.
    pub(in crate::keeper) run: Option<Box<Run>>,
    /// Time at which the consumer's rows were loaded, or 0 if it was created afterwards.
    pub(in crate::keeper) loaded_ns: u64,
    /// Time of the last pull, delivery or acknowledgement.
    pub(in crate::keeper) used_at: Time,
    /// Last delivery number before the consumer was created, moved or loaded. Names and sequences can be reused, but
    /// delivery numbers are not. A late acknowledgement can therefore finish a message only if its delivery number is
    /// above this floor.
    pub(in crate::keeper) late_floor: u64,
    /// Time of the last acknowledgement that arrived after its lease had expired.
    pub(in crate::keeper) late_at: Option<Time>,
    /// Last sequence whose delivery is always charged as a redelivery, see [`crate::keeper::bounds::budget`]. It is not
    /// stored.
    pub(in crate::keeper) replay_end: u64,
    /// Time from which the tenant's rate limits allow the next redelivery.
    pub(in crate::keeper) repeats_at: Time,
    /// Time until which the consumer pauses, because its dead letters and stored advisories exceed the tenant's rate.
    pub(in crate::keeper) failures_paid_at: Time,
    /// Time of the last redelivery.
    pub(in crate::keeper) retried_at: Option<Time>,
    pub(in crate::keeper) counted: ConsumerCounts,
    /// Number of messages that were closed since the consumer was loaded.
    pub(in crate::keeper) closed: u64,
    /// Number of messages that were moved to the dead letters since the consumer was loaded.
    pub(in crate::keeper) letters: u64,
    /// Time at which the consumer last produced a dead letter.
    pub(in crate::keeper) gave_up_at: Option<Time>,
    /// Progress at the last survey, if that survey found a backlog.
    pub(in crate::keeper) surveyed: Option<SurveyProgress>,
    /// Activity of the consumer's forward since the consumer was loaded.
    pub(super) forwarding: Option<Box<Forwarding>>,
    /// True if the consumer has no rows, see [`crate::config::ConsumerConfig::is_transient`].
    pub(in crate::keeper) is_transient: bool,
}

/// Numbers of a consumer's open messages and pulls that are included in the tenant's totals.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::keeper) struct ConsumerCounts {
    pub(in crate::keeper) chosen: usize,
    pub(in crate::keeper) open: usize,
    pub(in crate::keeper) pulls: usize,
    pub(in crate::keeper) run_bytes: usize,
}

/// Sequences of the open messages by phase.
#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::keeper) struct Phases {
    /// Leased and delayed messages, by the end of that phase.
    pub(in crate::keeper) waiting: BTreeSet<(Time, u64)>,
    pub(in crate::keeper) due: BTreeSet<u64>,
    /// Held messages by ordering key (*order*), see [`Open::order`].
    pub(in crate::keeper) held: BTreeSet<(u32, u64)>,
    pub(in crate::keeper) dead: BTreeSet<u64>,
    /// Number of active messages for each ordering key.
    active_by_order: BTreeMap<u32, u64>,
    /// Number of open messages that were not delivered yet.
    undelivered: u64,
    /// Number of active messages that were delivered more than once.
    pub(in crate::keeper) redelivered: u64,
}

impl Consumer {
    pub(in crate::keeper) fn new(id: ConsumerId, row: ConsumerRow, filters: Vec<RawFilter>, used_at: Time) -> Self {
        Self {
            id,
            row,
            filters: filters.into(),
            creator: None,
            position: PositionRow::default(),
            next_match: 0,
            is_seeking: false,
            chosen: Chosen::default(),
            open: BTreeMap::new(),
            inherited: 0,
            phases: Phases::default(),
            pulls: Pulls::default(),
            pin: None,
            run: None,
            loaded_ns: 0,
            used_at,
            late_floor: 0,
            late_at: None,
            replay_end: 0,
            repeats_at: Time::default(),
            failures_paid_at: Time::default(),
            retried_at: None,
            counted: ConsumerCounts::default(),
            closed: 0,
            letters: 0,
            gave_up_at: None,
            surveyed: None,
            forwarding: None,
            is_transient: false,
        }
    }

    /// Returns the messages that the consumer has reached but not finished, by sequence.
    pub(in crate::keeper) const fn open(&self) -> &BTreeMap<u64, Open> {
        &self.open
    }

    /// Returns true if no message is open.
    pub(in crate::keeper) fn is_idle(&self) -> bool {
        self.open.is_empty()
    }

    pub(in crate::keeper) fn expects_acks(&self) -> bool {
        self.row.config.ack_policy != AckPolicy::None
    }

    /// Returns the number of messages that match and were not delivered yet.
    pub(in crate::keeper) fn pending(&self) -> u64 {
        self.position.pending + self.chosen.sequences.len() as u64 + self.phases.undelivered
    }

    /// Returns the number of messages that were delivered, and are neither done nor dead.
    pub(in crate::keeper) fn unacknowledged(&self) -> u64 {
        (self.open.len() - self.phases.dead.len()) as u64 - self.phases.undelivered
    }

    /// Returns the number of waiting pulls or listeners. A replication request counts as one.
    pub(in crate::keeper) fn waiting(&self) -> usize {
        self.pulls.queue.len() + usize::from(self.run.is_some())
    }

    /// Returns the first open message that is not dead.
    pub(in crate::keeper) fn first_live(&self) -> Option<(&u64, &Open)> {
        self.open.iter().find(|(_, open)| open.phase != Phase::Dead)
    }

    /// Returns the end of a lease that begins now, for a message with this number of deliveries.
    pub(in crate::keeper) fn lease_end(&self, deliveries: u32, now: Time) -> Time {
        now.plus_micros((self.row.config.lease_ns(deliveries) / 1000).max(LEASE_MS_MIN * 1000))
    }

    /// Returns the time until which the lease of a message's last allowed delivery is extended. Late acknowledgements
    /// show that workers are behind, not dead.
    pub(in crate::keeper) fn grace_end(&self, open: Open) -> Option<Time> {
        let is_last_lease =
            matches!(open.phase, Phase::Leased(_)) && self.row.config.is_delivery_limit_reached(open.deliveries);
        if is_last_lease { Some(self.lease_end(open.deliveries, self.late_at?)) } else { None }
    }

    /// Makes the next commit rewrite all delays, because their rows contain times of the tenant's clock.
    pub(in crate::keeper) fn store_delays(&self, cache: &mut Cache) {
        cache.visit(1 + self.open.len());
        for (seq, open) in &self.open {
            if matches!(open.phase, Phase::Delayed(_)) {
                cache.touch(self.key(Kind::Open, seq / OPEN_BLOCK));
            }
        }
    }

    /// Returns true if an ordering key has reached the limit of active messages for one subject.
    pub(in crate::keeper) fn must_hold(&self, order: u32) -> bool {
        let Some(max) = self.row.config.pending_per_subject_max() else { return false };
        self.phases.active_by_order.get(&order).is_some_and(|active| *active >= max.into())
    }

    /// Returns the state of a message that is opened without a delivery.
    pub(in crate::keeper) fn undelivered_state(&self, order: u32) -> Open {
        let phase = if self.must_hold(order) { Phase::Held } else { Phase::Due };
        Open { deliveries: 0, delivery: 0, order, phase }
    }

    /// Returns the lowest sequence that the consumer has not finished.
    pub(in crate::keeper) fn first_unfinished(&self) -> u64 {
        self.open.keys().next().copied().unwrap_or_else(|| self.next_new())
    }

    pub(in crate::keeper) fn key(&self, kind: Kind, block: u64) -> Key {
        self.id.key(kind, block)
    }

    /// Adds one of the consumer's rows to the next commit, if it has rows.
    pub(in crate::keeper) fn touch(&self, kind: Kind, block: u64, cache: &mut Cache) {
        if !self.is_transient {
            cache.touch(self.key(kind, block));
        }
    }

    /// Returns the position for a change that the next commit stores.
    pub(in crate::keeper) fn position_mut(&mut self, cache: &mut Cache) -> &mut PositionRow {
        self.touch(Kind::Position, 0, cache);
        self.store_pending(cache);
        &mut self.position
    }

    /// Makes the next commit store [`Self::backlog`].
    pub(in crate::keeper) fn store_pending(&self, cache: &mut Cache) {
        if !self.is_transient {
            cache.touch(self.id.stream.key(Kind::Pending, (self.id.number / PENDING_BLOCK).into(), 0));
        }
    }

    /// Returns the matching messages that the consumer has not reached yet.
    pub(in crate::keeper) const fn backlog(&self) -> Pending {
        Pending { messages: self.position.pending, from: self.next_match }
    }

    /// Replaces the backlog in memory only.
    pub(in crate::keeper) const fn set_backlog(&mut self, pending: Pending) {
        self.position.pending = pending.messages;
        self.next_match = pending.from;
    }

    /// Counts a new matching message.
    pub(in crate::keeper) fn add_pending(&mut self, seq: u64, cache: &mut Cache) {
        if self.position.pending == 0 {
            self.next_match = seq;
        }
        self.position.pending += 1;
        self.store_pending(cache);
    }

    /// Counts the deletion of a pending message.
    pub(in crate::keeper) fn remove_pending(&mut self, cache: &mut Cache) {
        self.position.pending = cache.lowered(self.position.pending, 1);
        self.store_pending(cache);
    }

    /// Changes an open message, or closes it with `None`. If that unblocks its ordering key, the first held message
    /// with that key becomes due.
    pub(in crate::keeper) fn update_open(&mut self, seq: u64, open: Option<Open>, cache: &mut Cache) {
        self.touch(Kind::Open, seq / OPEN_BLOCK, cache);
        self.chosen.sequences.remove(&seq);
        self.closed += u64::from(open.is_none());
        let Some(Open { order, .. }) = self.replace(seq, open) else { return };
        if let Some(&(_, next)) = self.phases.held.range((order, 0)..=(order, u64::MAX)).next()
            && !self.must_hold(order)
        {
            let due = self.open.get(&next).map(|held| Open { phase: Phase::Due, ..*held });
            self.update_open(next, due, cache);
        }

        // Dead messages take memory, and clients need never finish them, so the oldest one is dropped from the list.
        if self.phases.dead.len() > DEAD_MESSAGES_MAX
            && let Some(&oldest) = self.phases.dead.first()
        {
            self.count_unlisted(oldest, cache);
            self.update_open(oldest, None, cache);
        }
    }

    /// Changes an open message in memory only, and returns its old state.
    pub(in crate::keeper) fn replace(&mut self, seq: u64, open: Option<Open>) -> Option<Open> {
        let old = match open {
            Some(open) => self.open.insert(seq, open),
            None => self.open.remove(&seq),
        };
        if let Some(old) = &old {
            self.phases.remove(seq, old);
        }
        if let Some(open) = &open {
            self.phases.add(seq, open);
        }
        old
    }

    /// Closes all open messages, and continues after the sequence `looked`, as if it had scanned all messages up to it.
    pub(in crate::keeper) fn restart(&mut self, looked: u64, pending: Pending, cache: &mut Cache) {
        self.chosen = Chosen::default();
        self.forget_unlisted(cache);
        let count = self.open.len();
        if count > 0 {
            let rows = KeyRange::new(self.key(Kind::Open, 0), self.key(Kind::Open, u64::MAX));
            let open = std::mem::take(&mut self.open);
            let phases = std::mem::take(&mut self.phases);
            cache.clear(rows, (open, phases), count);
        }
        *self.position_mut(cache) = PositionRow { looked, delivered: looked, ..self.position };
        self.set_backlog(pending);
    }

    /// Returns the consumer's current contribution to the tenant's totals.
    pub(in crate::keeper) fn count(&self) -> ConsumerCounts {
        let run_bytes = self.run.as_ref().map_or(0, |run| run.bytes());
        ConsumerCounts {
            chosen: self.chosen.sequences.len(),
            run_bytes,
            open: self.open.len(),
            pulls: self.pulls.queue.len(),
        }
    }

    /// Recounts the phases from the open messages.
    pub(in crate::keeper) fn audit(&self, findings: &mut Findings) {
        let mut phases = Phases::default();
        for (seq, open) in &self.open {
            phases.add(*seq, open);
        }
        findings.compare(format_args!("phases of {:?}", self.id), &self.phases, &phases);
        let can_progress = phases.held.iter().all(|(order, _)| phases.active_by_order.contains_key(order));
        findings.require(format_args!("each held message of {:?} waits for an active one", self.id), can_progress);
    }
}

impl Phases {
    fn add(&mut self, seq: u64, open: &Open) {
        match open.phase {
            Phase::Held => self.held.insert((open.order, seq)),
            Phase::Leased(time) | Phase::Delayed(time) => self.waiting.insert((time, seq)),
            Phase::Due => self.due.insert(seq),
            Phase::Dead => self.dead.insert(seq),
        };
        if let Some(counter) = self.counter_of(open) {
            *counter += 1;
        }
        if open.phase.is_active() {
            *self.active_by_order.entry(open.order).or_default() += 1;
        }
    }

    fn remove(&mut self, seq: u64, open: &Open) {
        match open.phase {
            Phase::Held => self.held.remove(&(open.order, seq)),
            Phase::Leased(time) | Phase::Delayed(time) => self.waiting.remove(&(time, seq)),
            Phase::Due => self.due.remove(&seq),
            Phase::Dead => self.dead.remove(&seq),
        };
        if let Some(counter) = self.counter_of(open) {
            *counter -= 1;
        }
        if open.phase.is_active()
            && let Some(active) = self.active_by_order.get_mut(&open.order)
        {
            *active -= 1;
            // Each subject has its own ordering key, so idle keys are removed to limit memory.
            if *active == 0 {
                self.active_by_order.remove(&open.order);
            }
        }
    }

    /// Returns the counter that includes a message, if there is one.
    const fn counter_of(&mut self, open: &Open) -> Option<&mut u64> {
        match (open.phase, open.deliveries) {
            (Phase::Dead, _) | (_, 1) => None,
            (_, 0) => Some(&mut self.undelivered),
            _ => Some(&mut self.redelivered),
        }
    }
}
