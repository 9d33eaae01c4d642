//! One tenant of a home: its keeper, and its operations from their arrival to their commit.

use std::collections::VecDeque;

use glocal_core::limits::{
    COMMIT_DELAY_MS_MAX, COMMIT_OPERATIONS_MAX, COMMIT_QUANTUM_BYTES, COMMIT_SLOW_MS, UNDECIDED_BYTES_MAX,
};
use glocal_core::memory::Reserved;
use glocal_core::time::Time;

use crate::Now;
use crate::error::ApiError;
use crate::keeper::{Answer, Keeper, Operation, Step};
use crate::store::{CommitError, KeyRange, Term};

/// Access to the stored rows of a tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    /// The home must become the writer, not before this time.
    Wanted(Time),
    Asked,
    Owned(Term),
    /// The keeper waits for these rows.
    Reading(Term, KeyRange),
}

#[derive(Debug)]
pub(super) struct Member {
    pub(super) keeper: Keeper,
    pub(super) weight: u32,
    memory: Reserved,
    pub(super) access: Access,
    /// Reason why the tenant's rows cannot be used.
    pub(super) refusal: Option<String>,
    /// Operations that are not decided yet.
    queue: VecDeque<Operation>,
    queue_bytes: u64,
    /// Time since which operations wait, and none was decided.
    waits_since: Option<Time>,
    /// Operations that were decided, and are in no commit yet.
    pub(super) decided: Vec<Operation>,
    /// True if the last commit failed with [`CommitError::Deposed`].
    pub(super) was_deposed: bool,
    /// True if the tenant waits for a turn.
    pub(super) has_turn: bool,
}

impl Member {
    pub(super) const fn new(keeper: Keeper, memory: Reserved) -> Self {
        Self {
            keeper,
            weight: 1,
            memory,
            access: Access::Wanted(Time(0)),
            refusal: None,
            queue: VecDeque::new(),
            queue_bytes: 0,
            waits_since: None,
            decided: Vec::new(),
            was_deposed: false,
            has_turn: false,
        }
    }

    pub(super) fn push(&mut self, operation: Operation) {
        self.queue_bytes += operation.bytes();
        self.queue.push_back(operation);
    }

    pub(super) fn has_room(&self) -> bool {
        self.queue.len() < 2 || (self.queue.len() < 2 * COMMIT_OPERATIONS_MAX && self.queue_bytes < UNDECIDED_BYTES_MAX)
    }

    /// Returns true if the tenant has work, and no backlog.
    pub(super) fn is_sparse(&self, now: Time) -> bool {
        !self.has_turn && self.queue_bytes <= COMMIT_QUANTUM_BYTES && self.wakes_at().is_some_and(|time| time <= now)
    }

    /// Reserves the keeper's memory in the tenant's account, and tells the keeper its present limit.
    pub(super) fn account(&mut self) {
        self.memory.force(usize::try_from(self.keeper.reserved_bytes()).unwrap_or(usize::MAX));
        self.keeper.memory_bytes_max = self.memory.half_of_limit() as u64;
    }

    pub(super) fn step(&mut self, now: Now) -> Step {
        let step = self.keeper.step(self.queue.front(), now);
        match step {
            Step::Decided => {
                self.decided.extend(self.queue.pop_front().inspect(|operation| self.queue_bytes -= operation.bytes()));
                self.waits_since = None;
            }
            Step::Idle => self.queue.shrink_to_fit(),
            Step::Worked | Step::Missing(_) => {}
        }
        step
    }

    /// Returns the time of the next step.
    pub(super) fn wakes_at(&self) -> Option<Time> {
        if self.queue.is_empty() { self.keeper.wakes_at() } else { Some(Time::default()) }
    }

    /// Returns the time from which waiting operations are refused, unless one is decided before.
    pub(super) fn stalls_at(&mut self, now: Time) -> Option<Time> {
        self.waits_since = (!self.queue.is_empty()).then(|| self.waits_since.unwrap_or(now));
        self.waits_since.map(|since| since.plus_millis(2 * COMMIT_SLOW_MS))
    }

    /// Refuses the waiting operations for which `refuses` returns true, and those above the size of the queue. So the caller
    /// can empty the lanes of a tenant that makes no progress. Returns the refusals.
    pub(super) fn shed(&mut self, refuses: impl Fn(&Operation) -> bool) -> Vec<Answer> {
        let (mut refusals, mut has_begun) = (Vec::new(), self.keeper.has_begun());
        self.queue_bytes = 0;
        for operation in std::mem::take(&mut self.queue) {
            let fits = self.queue.len() + 1 < 2 * COMMIT_OPERATIONS_MAX
                && self.queue_bytes + operation.bytes() < UNDECIDED_BYTES_MAX;
            if std::mem::take(&mut has_begun) || (fits && !refuses(&operation)) {
                self.push(operation);
            } else {
                refusals.extend(self.keeper.refusal(&operation, &ApiError::unavailable()));
            }
        }
        refusals
    }

    /// Handles a failed commit with its operations and its lost answers. Returns the answers to send instead.
    pub(super) fn fail(
        &mut self,
        error: &CommitError,
        mut operations: Vec<Operation>,
        lost: Vec<Answer>,
        now: Time,
    ) -> Vec<Answer> {
        let mut answers = Vec::new();
        // One deposed tenant fails the commit for all. `own` tells them apart, so all decide their operations once more.
        let repeats = matches!(error, CommitError::Deposed(_)) && !std::mem::replace(&mut self.was_deposed, true);
        if !repeats {
            let refusal = if *error == CommitError::Full { ApiError::no_storage() } else { ApiError::unavailable() };
            if !matches!(error, CommitError::Unknown(_)) {
                answers.extend(operations.iter().filter_map(|operation| self.keeper.refusal(operation, &refusal)));
            }
            // A repeated acknowledgement is harmless, and it frees space.
            operations.retain(|operation| *error == CommitError::Full && !operation.can_be_refused());
        }
        answers.extend(self.restart(operations, lost, now.plus_millis(COMMIT_DELAY_MS_MAX)));
        answers
    }

    /// Begins again with the stored rows, not before `from`. Decides `repeated` again, and all operations that are in no commit.
    /// Returns the statuses of the pulls that end.
    pub(super) fn restart(&mut self, mut repeated: Vec<Operation>, lost: Vec<Answer>, from: Time) -> Vec<Answer> {
        repeated.append(&mut self.decided);
        // The keeper still has the pulls, or ends them.
        for operation in repeated.into_iter().rev().filter(|operation| !operation.is_pull()) {
            self.queue_bytes += operation.bytes();
            self.queue.push_front(operation);
        }
        self.access = Access::Wanted(from);
        self.keeper.reset(lost)
    }
}
