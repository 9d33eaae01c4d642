//! Runs the background work of the store of MQTT sessions: sending, applying the entries of other stores, timers, and
//! cleaning up.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::count::Drop as DropReason;
use glocal_core::limits::MQTT_STORE_RETRY_MS;
use glocal_core::mqtt::stored::StoreState;
use glocal_core::name::RawFilter;
use glocal_core::time::Time;

use super::unused::UnusedFilter;
use super::{Number, Sessions};
use crate::clock::earliest;
use crate::keeper::{Keeper, MissingRows, Progress};
use crate::limits::MQTT_STEP_ITEMS_MAX;

/// Number of variants of [`WorkKind`].
const WORK_KINDS: usize = 4;
/// Work of checking one session against the bundle, in visits (see `Cache::visit`).
const REVIEW_VISITS: usize = 16;
/// Kinds of work. They take turns, so that none starves.
#[derive(Clone, Copy, Debug, Default)]
enum WorkKind {
    #[default]
    Send,
    Receive,
    Timer,
    Clean,
}

/// State of the background work.
#[derive(Debug, Default)]
pub(super) struct Maintenance {
    turn: WorkKind,
    /// Session that has sent last, for the round robin.
    last_sender: Number,
    /// Peer session that has received last, for the round robin.
    last_receiver: Number,
    /// Sessions that have ended, and still have rows.
    pub(super) ended: BTreeSet<Number>,
    /// Ended client sessions that still have subscriptions or packet ids.
    pub(super) dismantling: BTreeSet<Number>,
    /// Disconnected members of shared subscriptions, each with the sequence from which it hands on its jobs.
    pub(super) handing_on: BTreeMap<Number, u64>,
    /// Filters whose holders may have changed during a restart.
    pub(super) unreviewed: Vec<RawFilter>,
    /// Number from which the sessions must be compared with a new bundle.
    review_from: Option<Number>,
    /// True if the work that needs disk space is suspended.
    is_suspended: bool,
    /// Peer whose queue is too long for the current publish.
    pub(super) slowing_peer: Option<Number>,
}

impl WorkKind {
    const fn next(self) -> Self {
        match self {
            Self::Send => Self::Receive,
            Self::Receive => Self::Timer,
            Self::Timer => Self::Clean,
            Self::Clean => Self::Send,
        }
    }
}

impl Maintenance {
    /// Schedules a check of all sessions against the bundle.
    pub(super) const fn review(&mut self) {
        self.review_from = Some(0);
    }
}

impl Sessions {
    /// Returns the time of the next work.
    pub(super) fn wakes_at(&self, keeper: &Keeper) -> Option<Time> {
        let can_receive = !self.inbound.is_empty() && !keeper.is_full;
        if self.is_behind() || !self.ready.is_empty() || can_receive || self.has_maintenance(keeper) {
            return Some(keeper.now);
        }
        let linger_ends = self.filters.unused.next_expiry().map(|(ns, _)| keeper.clock.time_at(*ns));
        // The keeper detects free disk space only in a step, so a degraded store polls.
        let is_degraded = self.state == StoreState::Degraded;
        let polls_at = if is_degraded { Some(keeper.now.plus_millis(MQTT_STORE_RETRY_MS)) } else { None };
        earliest(earliest(self.timers.first(), self.debts.due_at(keeper)), earliest(linger_ends, polls_at))
    }

    /// Runs one step of background work.
    pub(super) fn work(&mut self, keeper: &mut Keeper) -> Result<(), MissingRows> {
        if self.is_behind() || self.debts.is_due(keeper) {
            return self.catch_up(keeper).map(drop);
        }
        let was_stopped = std::mem::replace(&mut self.maintenance.is_suspended, keeper.is_full);
        if was_stopped && !keeper.is_full {
            self.ready.extend(self.scans.keys());
        }
        // Try each kind of work once, until one has something to do.
        for _ in 0..WORK_KINDS {
            let has_worked = match self.maintenance.turn {
                WorkKind::Send => self.send_next(keeper)?,
                WorkKind::Receive => self.receive_next(keeper)?,
                WorkKind::Timer => self.handle_next_timer(keeper),
                WorkKind::Clean => self.clean(keeper)?,
            };
            self.maintenance.turn = self.maintenance.turn.next();
            if has_worked {
                break;
            }
        }
        Ok(())
    }

    /// Lets the next ready session send. Returns false if no session is ready.
    fn send_next(&mut self, keeper: &mut Keeper) -> Result<bool, MissingRows> {
        let Some(number) = next_in_turn(&self.ready, self.maintenance.last_sender) else { return Ok(false) };

        // Generate the store's own entries first, so that they share a batch instead of causing one each.
        if self.generate_entries(keeper, number)? == Progress::Done(()) {
            let cursor_before = self.queues.get(number).map(|queue| queue.cursor);
            let sent = if self.peers.contains_key(&number) {
                self.send_batch(keeper, number)?
            } else {
                self.send_backlog(keeper, number)?
            };
            // If the cursor has moved, a scan may be able to continue, so the session stays ready.
            if sent == Progress::Done(()) && self.queues.get(number).map(|queue| queue.cursor) == cursor_before {
                self.ready.remove(&number);
            }
        }
        self.maintenance.last_sender = number;
        Ok(true)
    }

    /// Runs one step of the work that adds the store's own entries to a session's queue: retained values and filters.
    fn generate_entries(&mut self, keeper: &mut Keeper, number: Number) -> Result<Progress, MissingRows> {
        if self.scan(keeper, number)? == Progress::More || self.repair_after_limits(keeper, number) == Progress::More {
            return Ok(Progress::More);
        }
        Ok(self.list_filters(keeper, number))
    }

    /// Applies a received entry of the next peer. Returns false if there is none, or if the disk is full.
    fn receive_next(&mut self, keeper: &mut Keeper) -> Result<bool, MissingRows> {
        if keeper.is_full {
            return Ok(false);
        }
        let Some(number) = next_in_turn(&self.inbound, self.maintenance.last_receiver) else { return Ok(false) };
        self.apply_next_entry(keeper, number)?;
        self.maintenance.last_receiver = number;
        Ok(true)
    }

    /// Handles the first due timer. Returns false if none is due.
    fn handle_next_timer(&mut self, keeper: &mut Keeper) -> bool {
        let Some(number) = self.timers.due(keeper.now).next() else { return false };
        if self.clients.contains_key(&number) {
            self.handle_client_timer(keeper, number);
        } else {
            self.timers.set(number, None);
            self.handle_peer_timer(keeper, number);
        }
        true
    }

    fn has_maintenance(&self, keeper: &Keeper) -> bool {
        let Maintenance { ended, unreviewed, review_from, is_suspended, .. } = &self.maintenance;
        !ended.is_empty()
            || (!self.maintenance.handing_on.is_empty() && !keeper.is_full)
            || !unreviewed.is_empty()
            || review_from.is_some()
            || *is_suspended != keeper.is_full
            || keeper.has_uncounted_retained()
            || !self.trimming.uncounted.is_empty()
            || self.stale_filter(keeper).is_some()
    }

    /// Returns a filter without subscribers that must be removed, because it has expired or because memory is short.
    fn stale_filter(&self, keeper: &Keeper) -> Option<UnusedFilter> {
        let unused = &self.filters.unused;
        if let Some((ends_ns, filter)) = unused.next_expiry().filter(|(ns, _)| *ns <= keeper.clock.ns) {
            return Some(UnusedFilter { peer: None, ends_ns: *ends_ns, filter: filter.clone() });
        }
        if keeper.is_short_of_memory() { unused.first_of_largest().cloned() } else { None }
    }

    /// Runs one step of the most urgent clean-up. Returns false if none is needed.
    fn clean(&mut self, keeper: &mut Keeper) -> Result<bool, MissingRows> {
        if let Some(from) = self.maintenance.review_from {
            self.review(keeper, from);
        } else if let Some(filter) = self.maintenance.unreviewed.pop() {
            // An empty change recomputes the filter's demand, and announces a difference.
            self.change_filter(keeper, &filter, |_| {});
        } else if let Some(&number) = self.maintenance.ended.first() {
            self.dismantle(keeper, number)?;
        } else if let Some((&number, &from)) = self.maintenance.handing_on.first_key_value().filter(|_| !keeper.is_full)
        {
            self.hand_on_next(keeper, number, from)?;
        } else if keeper.has_uncounted_retained() {
            keeper.count_retained()?;
        } else if let Some(unused) = self.stale_filter(keeper) {
            self.evict_unused(keeper, unused);
        } else if !self.trimming.uncounted.is_empty() {
            self.count_authors(keeper)?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Checks one step's worth of sessions, and ends those of revoked clients and of sites that have left the plan.
    fn review(&mut self, keeper: &mut Keeper, from: Number) {
        if from == 0 {
            self.review_peers(keeper);
        }
        let numbers: Vec<_> = self.clients.range(from..).map(|(number, _)| *number).take(MQTT_STEP_ITEMS_MAX).collect();
        self.maintenance.review_from = numbers.last().and_then(|last| last.checked_add(1));
        keeper.cache.visit(REVIEW_VISITS * numbers.len());
        for number in numbers {
            let Some(client) = self.clients.get_mut(&number).filter(|client| !client.has_ended) else { continue };
            if keeper.loses_session(&client.credential) {
                self.end_client(keeper, number);
            } else if let Some(ends_at) = &mut client.ends_at {
                // The operator may have shortened the life of sessions.
                let lifetime_ms = u64::from(self.terms.session_seconds) * 1000;
                *ends_at = (*ends_at).min(keeper.now.plus_millis(lifetime_ms));
                self.timers.set_if_earlier(number, *ends_at);
            }
        }
    }

    /// Deletes some rows of a session that has ended.
    fn dismantle(&mut self, keeper: &mut Keeper, number: Number) -> Result<(), MissingRows> {
        self.dismantle_client(keeper, number);
        self.dismantle_peer(keeper, number);
        if self.clients.contains_key(&number) || self.peers.contains_key(&number) {
            return Ok(());
        }
        for step in 0..MQTT_STEP_ITEMS_MAX {
            let found = match self.queues.peek(keeper, number) {
                // The cache is emptied only after a step that ends without missing rows.
                Err(_) if step > 0 => return Ok(()),
                found => found?,
            };
            let Some(found) = found else {
                self.queues.forget(keeper, number);
                self.maintenance.ended.remove(&number);
                return Ok(());
            };
            if self.hand_on(keeper, number, &found) {
                return Ok(());
            }
            self.queues.remove(keeper, number, found.slot);
            keeper.count_dropped(DropReason::Gone, 1);
        }
        Ok(())
    }
}

/// Returns the first number of a set after `last`, and wraps around at the end.
fn next_in_turn(numbers: &BTreeSet<Number>, last: Number) -> Option<Number> {
    numbers.range(last.saturating_add(1)..).next().or_else(|| numbers.first()).copied()
}
