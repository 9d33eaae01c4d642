//! Holds the state of one tenant at the broker that stores its streams: its state machine, and the queue of its
//! operations from their arrival to their commit.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use glocal_core::jetstream::ApiError;
use glocal_core::limits::{COMMIT_DELAY_MS_MAX, DAMAGED_ROWS_MAX};
use glocal_core::quota::memory::Reserved;
use glocal_core::time::Time;

use super::unsent::Unsent;
use crate::Now;
use crate::keeper::{Answer, AuditPacer, Deadline, Keeper, Operation, Step, apply_changes};
use crate::key::Key;
use crate::limits::{
    COMMIT_OPERATIONS_MAX, COMMIT_SLOW_MS, DEFERRED_MS_MAX, HOME_UNSENT_BYTES_MAX, SPARSE_BYTES_MAX,
    UNDECIDED_BYTES_MAX,
};
use crate::load::LARGE_VALUE_BYTES;
use crate::store::{CommitError, KeyRange, Row, Term};

/// Minimum interval between two log lines about a tenant's lost messages, in milliseconds.
const LOST_LOG_INTERVAL_MS: u64 = 60_000;
/// Maximum number of operations in a tenant's queue: those of two commits.
const QUEUED_OPERATIONS_MAX: usize = 2 * COMMIT_OPERATIONS_MAX;
/// Time without a decision after which a tenant's waiting operations are refused, in milliseconds.
const STALL_MS: u64 = 2 * COMMIT_SLOW_MS;
/// Unsent messages may take at most a tenant's memory limit divided by this number.
const UNSENT_MEMORY_DIVISOR: u64 = 4;

/// Access to the stored rows of a tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    /// The home must acquire ownership of the rows, but not before this time.
    Wanted(Time),
    /// The home has requested ownership, and waits for the result.
    Asked,
    Owned(Term),
    /// The keeper waits for these rows.
    Reading(Term, KeyRange),
}

#[derive(Debug)]
struct Queued {
    /// Lower bound for the time of the operation's arrival.
    arrival: Time,
    operation: Operation,
}

/// State of one tenant at the home.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) keeper: Keeper,
    pub(super) weight: u32,
    memory: Reserved,
    pub(super) access: Access,
    /// Reason why the tenant's rows cannot be used.
    pub(super) refusal: Option<String>,
    /// Operations that are not decided yet.
    queue: VecDeque<Queued>,
    queue_bytes: u64,
    /// Arrival of the oldest request or acknowledgement that the caller has not passed on yet.
    pub(super) backlog_since: Option<Time>,
    /// Time since which operations have been waiting without any being decided.
    waits_since: Option<Time>,
    /// Operations that were decided, and are in no commit yet.
    pub(super) decided: Vec<Operation>,
    /// Time of the oldest change that needs a commit, and is in none yet.
    pub(super) changed_at: Option<Time>,
    /// Cost of the steps that made the uncommitted changes.
    pub(super) changes_cost: u64,
    /// Time at which deferred changes get a commit of their own.
    deferred_until: Option<Time>,
    /// True if this store is about to be removed, so that no change may be deferred.
    pub(super) is_draining: bool,
    /// True if the last commit failed with [`CommitError::Deposed`].
    pub(super) was_deposed: bool,
    /// True if the tenant waits for a turn.
    pub(super) awaits_turn: bool,
    pub(super) unsent: Unsent,
    /// Number of lost operations that the log has reported.
    lost_logged: u64,
    /// Earliest time for the next log line about lost operations.
    logs_lost_at: Time,
    /// Damaged rows that the log has reported.
    damaged: BTreeSet<Key>,
    /// Copy of all rows of this term, if its commits are audited.
    pub(super) audited: Option<Box<Audited>>,
}

/// Copy of a tenant's rows, against which tests audit its keeper. See [`super::Home::audit_from`].
#[derive(Debug)]
pub(super) struct Audited {
    rows: BTreeMap<Key, Bytes>,
    pace: AuditPacer,
}

impl Audited {
    pub(super) fn new(rows: BTreeMap<Key, Bytes>) -> Self {
        Self { rows, pace: AuditPacer::default() }
    }

    /// Applies the changes that a keeper has just returned, and panics if they leave a wrong count.
    pub(super) fn check(&mut self, keeper: &Keeper, deleted: &[KeyRange], written: &[Row]) {
        apply_changes(&mut self.rows, deleted, written);
        if self.pace.is_due(keeper, &self.rows) {
            keeper.assert_sound(&self.rows);
        }
    }
}

impl Member {
    pub(super) fn new(keeper: Keeper, memory: Reserved) -> Self {
        Self {
            keeper,
            weight: 1,
            memory,
            access: Access::Wanted(Time::IMMEDIATELY),
            refusal: None,
            queue: VecDeque::new(),
            queue_bytes: 0,
            backlog_since: None,
            waits_since: None,
            decided: Vec::new(),
            changed_at: None,
            deferred_until: None,
            is_draining: false,
            changes_cost: 0,
            was_deposed: false,
            awaits_turn: false,
            unsent: Unsent::default(),
            lost_logged: 0,
            logs_lost_at: Time::IMMEDIATELY,
            damaged: BTreeSet::new(),
            audited: None,
        }
    }

    pub(super) fn push(&mut self, arrival: Time, operation: Operation) {
        self.queue_bytes += operation.bytes();
        self.queue.push_back(Queued { arrival, operation });
    }

    /// Returns the size of the next operation, or 0 if none waits.
    pub(super) fn first_bytes(&self) -> u64 {
        self.queue.front().map_or(0, |queued| queued.operation.bytes())
    }

    /// Returns true if the next operation is a publish that a [long cycle](super::Cycle::is_long) can take: its payload
    /// goes to a segment of an embedded store, and its tenant has ample memory.
    pub(super) fn begins_with_large_publish(&self) -> bool {
        /// Minimum memory limit of a tenant's streams, in bytes. Two long cycles and the ciphertext of one take about a
        /// fifth of it.
        const MEMORY_BYTES_MIN: u64 = 64 * 1024 * 1024;
        let Some(Queued { operation, .. }) = self.queue.front() else { return false };
        let is_large = operation.payload.len() >= LARGE_VALUE_BYTES && operation.is_publish();
        is_large && !self.keeper.quota.is_replicated && self.keeper.memory_bytes_max >= MEMORY_BYTES_MIN
    }

    pub(super) fn has_capacity(&self) -> bool {
        // Two operations always fit, however large they are.
        self.queue.len() < 2 || (self.queue.len() < QUEUED_OPERATIONS_MAX && self.queue_bytes < UNDECIDED_BYTES_MAX)
    }

    /// Returns true if the tenant must pause until more of its outgoing messages have been sent.
    pub(super) fn is_backpressured(&self) -> bool {
        self.unsent.bytes() > HOME_UNSENT_BYTES_MAX.min(self.keeper.memory_bytes_max / UNSENT_MEMORY_DIVISOR)
    }

    /// Returns true if the tenant has work, and no backlog.
    pub(super) fn is_sparse(&self, now: Time) -> bool {
        !self.awaits_turn && self.has_short_queue() && self.wakes_at().is_some_and(|time| time <= now)
    }

    /// Returns true if the waiting operations fit the sparse track. Atomic batches count, too, because a single step
    /// stores each.
    pub(super) fn has_short_queue(&self) -> bool {
        self.queue_bytes + self.keeper.atomic_bytes() <= SPARSE_BYTES_MAX
    }

    /// Returns true if the changes that are in no commit yet are few, and the keeper has no long work.
    pub(super) fn has_few_changes(&self, now: Time) -> bool {
        self.changes_cost < SPARSE_BYTES_MAX && self.keeper.wakes_at().is_none_or(|time| time > now)
    }

    /// Returns true if all changes wait for a later commit.
    pub(super) fn is_deferring(&self) -> bool {
        self.keeper.deadline() == Some(Deadline::NextCommit)
    }

    /// Ends the deferral if it is old, if the store drains, or if `must_flush` is true. Returns its deadline if it
    /// continues.
    pub(super) fn review_deferral(&mut self, must_flush: bool, now: Time) -> Option<Time> {
        let end = self.deferred_until.take().unwrap_or(now.plus_millis(DEFERRED_MS_MAX));
        if !self.is_deferring() {
            return None;
        }
        if must_flush || self.is_draining || end <= now {
            self.keeper.end_deferral();
        } else {
            self.deferred_until = Some(end);
        }
        self.deferred_until
    }

    /// Reserves the keeper's memory in the tenant's account, and updates the keeper's memory limit.
    pub(super) fn reserve_memory(&mut self) {
        self.memory.force(usize::try_from(self.keeper.reserved_bytes()).unwrap_or(usize::MAX));
        self.keeper.memory_bytes_max = self.memory.half_of_limit() as u64;
    }

    pub(super) fn step(&mut self, now: Now) -> Step {
        let first = self.queue.front();
        self.keeper.undecided_since = first.map(|queued| queued.arrival).or(self.backlog_since);
        let earlier_answers = self.keeper.output.answers.len();
        let step = self.keeper.step(first.map(|queued| &queued.operation), now);
        self.unsent.add(self.keeper.output.answers.get(earlier_answers..).unwrap_or_default());
        self.decided.append(&mut self.keeper.output.completed);
        match step {
            Step::Decided | Step::SetAside => {
                if let Some(Queued { operation, .. }) = self.queue.pop_front() {
                    self.queue_bytes -= operation.bytes();
                    // An operation that was set aside is returned later, in `output.completed`.
                    if step == Step::Decided {
                        if self.decided.is_empty() {
                            self.decided.reserve(COMMIT_OPERATIONS_MAX.min(1 + self.queue.len()));
                        }
                        self.decided.push(operation);
                    }
                }
                self.waits_since = None;
            }
            Step::Idle => self.queue.shrink_to_fit(),
            Step::Worked | Step::Missing(_) => {}
        }
        step
    }

    /// Returns the ranges to read: the missing one, and rows that the waiting operations will need.
    pub(super) fn plan_read(&mut self, missing: KeyRange) -> Vec<KeyRange> {
        self.keeper.plan_read(missing, self.queue.iter().map(|queued| &queued.operation))
    }

    /// Returns the time of the next step.
    pub(super) fn wakes_at(&self) -> Option<Time> {
        if self.queue.is_empty() { self.keeper.wakes_at() } else { Some(Time::IMMEDIATELY) }
    }

    /// Returns the time from which waiting operations are refused, unless one is decided before. Starts the timeout if
    /// operations wait, and clears it if none does.
    pub(super) fn stalls_at(&mut self, now: Time) -> Option<Time> {
        if self.queue.is_empty() {
            self.waits_since = None;
            return None;
        }
        let since = self.waits_since.get_or_insert(now);
        Some(since.plus_millis(STALL_MS))
    }

    /// Refuses the waiting operations for which `refuses` returns true, if their senders can be sent an error. All
    /// others stay, and their senders wait when the queue is full. Returns the refusals.
    pub(super) fn refuse(&mut self, refuses: impl Fn(&Operation) -> bool) -> Vec<Answer> {
        let mut refusals = Vec::new();
        for Queued { arrival, operation } in self.take_unstarted() {
            if refuses(&operation)
                && let Some(refusal) = self.keeper.refusal(&operation, &ApiError::unavailable())
            {
                self.keeper.note_unqueued(&operation);
                refusals.push(refusal);
            } else {
                self.push(arrival, operation);
            }
        }
        refusals
    }

    /// Refuses or drops the waiting operations for which `sheds` returns true, and those beyond the queue's capacity.
    /// This keeps a tenant with unusable rows from blocking its plain subscribers. Returns the refusals.
    pub(super) fn shed(&mut self, sheds: impl Fn(&Operation) -> bool) -> Vec<Answer> {
        let mut refusals = Vec::new();
        for Queued { arrival, operation } in self.take_unstarted() {
            // `has_capacity` must stay true, so that the caller keeps taking the tenant's messages.
            let fits = self.queue.len() + 1 < QUEUED_OPERATIONS_MAX
                && self.queue_bytes + operation.bytes() < UNDECIDED_BYTES_MAX;
            if fits && !sheds(&operation) {
                self.push(arrival, operation);
            } else if let Some(refusal) = self.give_up(&operation, &ApiError::unavailable()) {
                refusals.push(refusal);
            }
        }
        refusals
    }

    /// Empties the queue. An operation that has begun stays, because it may have changed rows already.
    fn take_unstarted(&mut self) -> VecDeque<Queued> {
        let mut taken = std::mem::take(&mut self.queue);
        self.queue_bytes = 0;
        if self.keeper.has_begun()
            && let Some(Queued { arrival, operation }) = taken.pop_front()
        {
            self.push(arrival, operation);
        }
        taken
    }

    /// Returns the refusal of an operation. Counts a publish or an acknowledgement as lost if no refusal can be sent.
    fn give_up(&mut self, operation: &Operation, error: &ApiError) -> Option<Answer> {
        self.keeper.note_unqueued(operation);
        let refusal = self.keeper.refusal(operation, error);
        if refusal.is_none() && operation.is_counted_if_lost() {
            self.keeper.lost.count_unavailable(operation);
        }
        refusal
    }

    /// Returns the time from which [`Self::report_lost`] has a line.
    pub(super) fn reports_lost_at(&self) -> Option<Time> {
        if self.keeper.lost.total() > self.lost_logged { Some(self.logs_lost_at) } else { None }
    }

    /// Returns a log line about the operations that were lost since the previous line, if one is due.
    pub(super) fn report_lost(&mut self, now: Time) -> Option<String> {
        if self.reports_lost_at()? > now {
            return None;
        }
        let count = self.keeper.lost.total() - self.lost_logged;
        self.lost_logged += count;
        self.logs_lost_at = now.plus_millis(LOST_LOG_INTERVAL_MS);
        Some(format!(
            "publishes or acknowledgements were dropped without an answer: {count}; a publisher with a reply subject learns the cause"
        ))
    }

    /// Returns the damaged rows that have not been reported yet.
    pub(super) fn take_damaged(&mut self) -> Vec<Key> {
        let mut unreported = Vec::new();
        for key in std::mem::take(&mut self.keeper.output.damaged) {
            if self.damaged.len() < DAMAGED_ROWS_MAX && self.damaged.insert(key) {
                unreported.push(key);
            }
        }
        unreported
    }

    /// Handles a failed commit with its operations and its unsent responses. Returns the responses to send instead.
    pub(super) fn fail(
        &mut self,
        error: &CommitError,
        mut operations: Vec<Operation>,
        lost: Vec<Answer>,
        now: Time,
    ) -> Vec<Answer> {
        let mut answers = Vec::new();
        // One deposed tenant fails the commit for all tenants. Only `own` shows which tenant it was, so every tenant
        // retries its operations once.
        let is_deposed = matches!(error, CommitError::Deposed(_));
        let retries_all = is_deposed && !self.was_deposed;
        self.was_deposed |= is_deposed;
        if !retries_all {
            // After an unknown outcome, a refusal could be wrong, so the senders get no response.
            if !matches!(error, CommitError::Unknown(_)) {
                let reason = match error {
                    CommitError::Full => ApiError::no_storage(),
                    _ => ApiError::unavailable(),
                };
                for operation in operations.iter().filter(|operation| operation.can_be_refused()) {
                    if let Some(refusal) = self.give_up(operation, &reason) {
                        answers.push(refusal);
                    }
                }
            }
            // Acknowledgements are retried, because repeating one is harmless and frees space.
            operations.retain(|operation| !operation.can_be_refused());
        }
        answers.extend(self.restart(operations, lost, now.plus_millis(COMMIT_DELAY_MS_MAX)));
        answers
    }

    /// Restarts from the stored rows, not before `from`. Requeues `retried` and all operations that are in no commit.
    /// `lost` are the responses of a failed commit. Returns the status messages of the cancelled pulls.
    pub(super) fn restart(&mut self, mut retried: Vec<Operation>, lost: Vec<Answer>, from: Time) -> Vec<Answer> {
        retried.append(&mut self.decided);
        retried.extend(self.keeper.take_aside());
        // Pulls are not requeued, because the keeper either still has them or cancels them.
        retried.retain(|operation| !operation.is_pull() && !operation.is_flow());
        for operation in retried.into_iter().rev() {
            self.queue_bytes += operation.bytes();
            // The arrival time is no longer known. The earliest possible time ensures that no lease expires before the
            // retry.
            self.queue.push_front(Queued { arrival: Time::default(), operation });
        }
        self.access = Access::Wanted(from);
        self.unsent.clear_awaiting_commit();
        self.audited = None;
        self.keeper.reset(lost)
    }
}
