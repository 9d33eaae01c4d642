//! Runs the background work of the store of MQTT sessions: sending, applying the entries of other stores, timers, and
//! cleaning up.

use std::collections::BTreeSet;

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

/// Kinds of work. They take turns, so that none starves.
#[derive(Clone, Copy, Debug, Default)]
enum WorkKind {
    #[default]
    Send,
    Receive,
    Timer,
    Clean,
}

#[derive(Debug, Default)]
pub(super) struct Maintenance {
    turn: WorkKind,
    /// Sessions that have sent and received last.
    last_sender: Number,
    last_receiver: Number,
    /// Sessions that have ended, and still have rows.
    pub(super) ended: BTreeSet<Number>,
    /// Those of clients that still have subscriptions or packet ids.
    pub(super) dismantling: BTreeSet<Number>,
    /// Filters whose holders may have changed with a start.
    pub(super) unreviewed: Vec<RawFilter>,
    /// Number from which the sessions must be compared with a new bundle.
    review_from: Option<Number>,
    /// True if the work that needs room on the disk has stopped.
    is_stopped: bool,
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
    /// Plans to compare all sessions with the bundle.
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
        let linger_ends = self.filters.unused.next_end().map(|(ns, _)| keeper.clock.time_at(*ns));
        // The keeper learns of free space only in a step.
        let looks_at = (self.state == StoreState::Degraded).then(|| keeper.now.plus_millis(MQTT_STORE_RETRY_MS));
        earliest(earliest(self.timers.first(), self.debts.due_at(keeper)), earliest(linger_ends, looks_at))
    }

    /// Makes one step.
    pub(super) fn work(&mut self, keeper: &mut Keeper) -> Result<(), MissingRows> {
        if self.is_behind() || self.debts.is_due(keeper) {
            return self.catch_up(keeper).map(drop);
        }
        if std::mem::replace(&mut self.maintenance.is_stopped, keeper.is_full) && !keeper.is_full {
            self.ready.extend(self.scans.keys());
        }
        for _ in 0..4 {
            let has_worked = match self.maintenance.turn {
                WorkKind::Send => self.send_next(keeper)?,
                WorkKind::Receive => self.receive_next(keeper)?,
                WorkKind::Timer => self.tend_next(keeper),
                WorkKind::Clean => self.clean(keeper)?,
            };
            self.maintenance.turn = self.maintenance.turn.next();
            if has_worked {
                break;
            }
        }
        Ok(())
    }

    fn send_next(&mut self, keeper: &mut Keeper) -> Result<bool, MissingRows> {
        let Some(number) = following(&self.ready, self.maintenance.last_sender) else { return Ok(false) };
        // A batch waits for the entries that the store makes itself, so that it is not sent for each of them.
        let made = match self.scan(keeper, number)? {
            Progress::Done(()) if self.make_up_for_limits(keeper, number) == Progress::Done(()) => {
                self.list_filters(keeper, number)
            }
            _ => Progress::More,
        };
        let cursor = |sessions: &Self| sessions.queues.get(number).map(|queue| queue.cursor);
        let before = cursor(self);
        let sent = match made {
            Progress::More => Progress::More,
            Progress::Done(()) if self.peers.contains_key(&number) => self.send_batch(keeper, number)?,
            Progress::Done(()) => self.send_backlog(keeper, number)?,
        };
        // A cursor that has moved may let a scan go on.
        if sent == Progress::Done(()) && cursor(self) == before {
            self.ready.remove(&number);
        }
        self.maintenance.last_sender = number;
        Ok(true)
    }

    fn receive_next(&mut self, keeper: &mut Keeper) -> Result<bool, MissingRows> {
        let Some(number) = following(&self.inbound, self.maintenance.last_receiver).filter(|_| !keeper.is_full) else {
            return Ok(false);
        };
        self.take_entry(keeper, number)?;
        self.maintenance.last_receiver = number;
        Ok(true)
    }

    fn tend_next(&mut self, keeper: &mut Keeper) -> bool {
        let Some(number) = self.timers.due(keeper.now).next() else { return false };
        if self.clients.contains_key(&number) {
            self.tend_client(keeper, number);
        } else {
            self.timers.set(number, None);
            self.tend_peer(keeper, number);
        }
        true
    }

    fn has_maintenance(&self, keeper: &Keeper) -> bool {
        let Maintenance { ended, unreviewed, review_from, is_stopped, .. } = &self.maintenance;
        !ended.is_empty()
            || !unreviewed.is_empty()
            || review_from.is_some()
            || *is_stopped != keeper.is_full
            || keeper.has_uncounted_retained()
            || !self.trimming.uncounted.is_empty()
            || self.stale_filter(keeper).is_some()
    }

    /// Returns a filter without subscribers that must end: its time is over, or it takes memory that sessions may need.
    fn stale_filter(&self, keeper: &Keeper) -> Option<UnusedFilter> {
        let unused = &self.filters.unused;
        if let Some((ends_ns, filter)) = unused.next_end().filter(|(ns, _)| *ns <= keeper.clock.ns) {
            return Some(UnusedFilter { peer: None, ends_ns: *ends_ns, filter: filter.clone() });
        }
        unused.first_of_largest().filter(|_| keeper.is_short_of_memory()).cloned()
    }

    fn clean(&mut self, keeper: &mut Keeper) -> Result<bool, MissingRows> {
        if let Some(from) = self.maintenance.review_from {
            self.review(keeper, from);
        } else if let Some(filter) = self.maintenance.unreviewed.pop() {
            self.change_filter(keeper, &filter, |_| {});
        } else if let Some(&number) = self.maintenance.ended.first() {
            self.dismantle(keeper, number)?;
        } else if keeper.has_uncounted_retained() {
            keeper.count_retained()?;
        } else if let Some(unused) = self.stale_filter(keeper) {
            self.end_unused(keeper, unused);
        } else if !self.trimming.uncounted.is_empty() {
            self.count_authors(keeper)?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Ends the sessions of some revoked clients, and those of sites that have left the plan.
    fn review(&mut self, keeper: &mut Keeper, from: Number) {
        if from == 0 {
            self.review_peers(keeper);
        }
        let numbers: Vec<_> = self.clients.range(from..).map(|(number, _)| *number).take(MQTT_STEP_ITEMS_MAX).collect();
        self.maintenance.review_from = numbers.last().and_then(|last| last.checked_add(1));
        keeper.cache.visit(16 * numbers.len());
        for number in numbers {
            let Some(client) = self.clients.get_mut(&number).filter(|client| !client.has_ended) else { continue };
            if keeper.is_revoked(&client.credential) {
                self.end_client(keeper, number);
            } else if let Some(ends_at) = &mut client.ends_at {
                // The operator may have shortened the life of sessions.
                *ends_at = (*ends_at).min(keeper.now.plus_millis(u64::from(self.terms.session_seconds) * 1000));
                self.timers.wake(number, *ends_at);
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
            self.queues.remove(keeper, number, found.slot);
            keeper.count_dropped(DropReason::Gone, 1);
        }
        Ok(())
    }
}

/// Returns the next number of a set after the last one, in a circle.
fn following(numbers: &BTreeSet<Number>, last: Number) -> Option<Number> {
    numbers.range(last.saturating_add(1)..).next().or_else(|| numbers.first()).copied()
}
