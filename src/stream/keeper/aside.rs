//! Long requests that have stepped aside.
//!
//! A tenant's streams share one queue, so a long request at its front would stop them all. A request that can bear changes
//! between its steps therefore leaves the queue after one quantum, and continues as timed work. Later operations overtake it.

use std::collections::VecDeque;

use glocal_core::limits::{COMMIT_QUANTUM_BYTES, LONG_REQUESTS_MAX, LONG_REQUESTS_RUNNING_MAX};
use glocal_core::time::Time;

use super::search::Job;
use super::{Keeper, Operation, Place, Stop};

/// Place of the long requests. It is the last one, so other work that is due at the same time comes first.
pub(super) const ASIDE: Place = (u32::MAX, u32::MAX);

#[derive(Debug, Default)]
pub(super) struct Aside {
    /// Requests with their progress. The first ones run in turns.
    requests: VecDeque<(Operation, Box<Job>)>,
}

impl Keeper {
    /// Takes over an operation that has begun, if it is long and may step aside. Returns true if it has.
    pub(super) fn set_aside(&mut self, operation: &Operation, step_cost: u64) -> bool {
        let has_room = self.aside.requests.len() < LONG_REQUESTS_MAX;
        let job = self.job.take_if(|job| {
            job.cost += step_cost;
            job.may_step_aside && job.cost > COMMIT_QUANTUM_BYTES && has_room
        });
        let Some(job) = job else { return false };
        self.aside.requests.push_back((operation.clone(), job));
        self.agenda.wake(ASIDE, self.now);
        true
    }

    /// Makes one step of a long request and returns [`Stop::More`]. Returns no time if there is none.
    pub(super) fn continue_aside(&mut self) -> Result<Option<Time>, Stop> {
        let Some((operation, job)) = self.aside.requests.pop_front() else { return Ok(None) };
        self.job = Some(job);
        let result = self.decide(&operation);
        let Some(job) = self.job.take() else {
            self.output.completed.push(operation);
            return Err(Stop::More);
        };
        // A step that has missed rows is repeated before another request can evict them.
        let turn = if matches!(result, Err(Stop::Missing(_))) { 0 } else { LONG_REQUESTS_RUNNING_MAX - 1 };
        self.aside.requests.insert(turn.min(self.aside.requests.len()), (operation, job));
        result.and(Err(Stop::More))
    }

    /// Gives up the progress of all long requests, and returns them.
    pub(crate) fn take_aside(&mut self) -> impl Iterator<Item = Operation> + use<> {
        std::mem::take(&mut self.aside.requests).into_iter().map(|(operation, _)| operation)
    }
}
