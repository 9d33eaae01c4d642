//! Long requests that have stepped aside.
//!
//! A tenant's streams share one queue, so a long request at its front would stop them all. A request that can bear changes
//! between its steps therefore leaves the queue after one quantum, and continues as timed work. Later operations overtake it.
//!
//! A publish steps aside while it waits for the rows of its stream's subjects. Later publishes to that stream must not overtake
//! it, so they are *held* behind it.

use std::collections::{BTreeMap, VecDeque};

use glocal_core::limits::{
    COMMIT_QUANTUM_BYTES, HELD_PUBLISHES_BYTES_MAX, LONG_REQUESTS_MAX, LONG_REQUESTS_RUNNING_MAX,
};
use glocal_core::time::Time;

use super::count::Count;
use super::search::Job;
use super::{Keeper, Operation, Place, Stop};

/// Place of the long requests. It is the last one, so other work that is due at the same time comes first.
pub(super) const ASIDE: Place = (u32::MAX, u32::MAX);

#[derive(Debug, Default)]
pub(super) struct Aside {
    /// Requests with their progress. The first ones run in turns.
    requests: VecDeque<(Operation, Box<Job>)>,
    /// Held publishes, for each stream with a publish among the requests.
    held: BTreeMap<u32, VecDeque<Operation>>,
    pub(super) held_bytes: u64,
}

impl Aside {
    /// Returns the counts that deletions must adjust.
    pub(super) fn counts(&mut self) -> impl Iterator<Item = &mut Count> {
        self.requests.iter_mut().filter_map(|(_, job)| job.count.as_mut())
    }

    /// Lets the next held publish of a stream begin, after the one before it is complete.
    fn release(&mut self, stream: u32) {
        let Some(operation) = self.held.get_mut(&stream).and_then(VecDeque::pop_front) else {
            self.held.remove(&stream);
            return;
        };
        self.held_bytes -= operation.bytes();
        self.take_turn(operation, Box::new(Job::publishing_to(stream)), LONG_REQUESTS_RUNNING_MAX - 1);
    }

    fn take_turn(&mut self, operation: Operation, job: Box<Job>, turn: usize) {
        self.requests.insert(turn.min(self.requests.len()), (operation, job));
    }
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
        if let Some(stream) = job.publishes_to {
            self.aside.held.insert(stream, VecDeque::new());
        }
        self.aside.requests.push_back((operation.clone(), job));
        self.agenda.wake(ASIDE, self.now);
        true
    }

    /// Returns the stream of a publish that must wait behind an earlier one.
    pub(super) fn held_stream(&mut self, operation: &Operation) -> Option<u32> {
        if self.aside.held.is_empty() || !operation.is_publish() {
            return None;
        }
        self.route(&operation.subject).filter(|stream| self.aside.held.contains_key(stream))
    }

    /// Takes over such a publish. Returns false if too many are held.
    pub(super) fn hold(&mut self, stream: u32, operation: &Operation) -> bool {
        if self.aside.held_bytes >= HELD_PUBLISHES_BYTES_MAX.min(self.memory_bytes_max / 4) {
            return false;
        }
        self.aside.held_bytes += operation.bytes();
        self.aside.held.entry(stream).or_default().push_back(operation.clone());
        true
    }

    /// Makes one step of a long request and returns [`Stop::More`]. Returns no time if there is none.
    pub(super) fn continue_aside(&mut self) -> Result<Option<Time>, Stop> {
        let Some((operation, job)) = self.aside.requests.pop_front() else { return Ok(None) };
        let publishes_to = job.publishes_to;
        self.job = Some(job);
        let result = self.decide(&operation);
        let Some(job) = self.job.take() else {
            self.output.completed.push(operation);
            if let Some(stream) = publishes_to {
                self.aside.release(stream);
            }
            return Err(Stop::More);
        };
        // A step that has missed rows is repeated before another request can evict them.
        let turn = if matches!(result, Err(Stop::Missing(_))) { 0 } else { LONG_REQUESTS_RUNNING_MAX - 1 };
        self.aside.take_turn(operation, job, turn);
        result.and(Err(Stop::More))
    }

    /// Gives up the progress of all long requests. Returns them, and then the held publishes.
    pub(crate) fn take_aside(&mut self) -> impl Iterator<Item = Operation> + use<> {
        let Aside { requests, held, .. } = std::mem::take(&mut self.aside);
        requests.into_iter().map(|(operation, _)| operation).chain(held.into_values().flatten())
    }
}
