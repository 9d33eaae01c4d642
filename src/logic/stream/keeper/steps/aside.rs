//! Runs long JetStream requests in the background, so that they do not block the tenant's queue of operations.
//!
//! A tenant's streams share one queue, so a long request at its front would block them all. A request that tolerates
//! changes between its steps therefore *steps aside* after one quantum: it leaves the queue, and continues as timed
//! work. Later operations overtake it.
//!
//! A publish steps aside while it waits for the subject rows of its stream. Later publishes to that stream must not
//! overtake it, so they are *held* behind it.
//!
//! A request that waits for the tenant's rate limit or for another store *pauses*. It leaves the queue at once, and
//! runs no steps until it resumes.

use std::collections::{BTreeMap, VecDeque};

use glocal_core::jetstream::ApiError;
use glocal_core::time::Time;

use super::job::Job;
use crate::keeper::reading::count::Count;
use crate::keeper::state::audit::Findings;
use crate::keeper::{Keeper, MissingRows, Operation, Owner, Progress, StepError, StreamId};
use crate::limits::{COMMIT_QUANTUM_BYTES, LONG_REQUESTS_MAX, LONG_REQUESTS_RUNNING_MAX};

/// Maximum size of a tenant's publishes that are held behind a long publish, in bytes. Above this size, the tenant's
/// whole queue waits.
const HELD_PUBLISHES_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Held publishes may use at most this fraction of the keeper's memory limit.
const HELD_MEMORY_DIVISOR: u64 = 4;
/// Queue position for a request that has just run a step: behind the other running requests, and before the waiting
/// ones.
const LAST_RUNNING_POSITION: usize = LONG_REQUESTS_RUNNING_MAX - 1;

/// Maximum number of running and paused requests together.
const ASIDE_REQUESTS_MAX: usize = 2 * LONG_REQUESTS_MAX;
/// Number of paused requests that are checked for the cost of one visit (see `Cache::visit`).
const PAUSED_REQUESTS_PER_VISIT: usize = 8;
#[derive(Debug)]
struct LongRequest {
    operation: Operation,
    job: Box<Job>,
}

/// Requests that have left the tenant's queue, and the publishes that are held behind them.
#[derive(Debug, Default)]
pub(in crate::keeper) struct Aside {
    /// Queue of requests. The first [`LONG_REQUESTS_RUNNING_MAX`] run in round robin.
    requests: VecDeque<LongRequest>,
    /// Requests that continue at [`Job::resumes_at`].
    paused: Vec<LongRequest>,
    /// Held publishes, for each stream with a publish among the requests.
    held: BTreeMap<StreamId, VecDeque<Operation>>,
    pub(in crate::keeper) held_bytes: u64,
}

impl Aside {
    /// Returns the counts that deletions must adjust.
    pub(in crate::keeper) fn counts(&mut self) -> impl Iterator<Item = &mut Count> {
        self.jobs_mut().filter_map(|job| job.count.as_mut())
    }

    pub(in crate::keeper) fn jobs(&self) -> impl Iterator<Item = &Job> {
        self.requests.iter().map(|request| &*request.job)
    }

    pub(in crate::keeper) fn jobs_mut(&mut self) -> impl Iterator<Item = &mut Job> {
        self.requests.iter_mut().map(|request| &mut *request.job)
    }

    /// Returns the jobs of all requests, including the paused ones.
    pub(in crate::keeper) fn all_jobs_mut(&mut self) -> impl Iterator<Item = &mut Job> {
        self.requests.iter_mut().chain(&mut self.paused).map(|request| &mut *request.job)
    }

    /// Moves the paused requests that are due back into the queue.
    fn resume(&mut self, now: Time) {
        for mut request in self.paused.extract_if(.., |request| request.job.resumes_at <= Some(now)) {
            request.job.resumes_at = None;
            self.requests.push_back(request);
        }
    }

    /// Starts the next held publish of a stream, after the previous publish is complete.
    fn release(&mut self, stream: StreamId) {
        let Some(operation) = self.held.get_mut(&stream).and_then(VecDeque::pop_front) else {
            self.held.remove(&stream);
            return;
        };
        self.held_bytes -= operation.bytes();
        self.insert_at(LongRequest { operation, job: Box::new(Job::publishing_to(stream)) }, LAST_RUNNING_POSITION);
    }

    fn insert_at(&mut self, request: LongRequest, position: usize) {
        self.requests.insert(position.min(self.requests.len()), request);
    }

    pub(in crate::keeper) fn audit(&self, findings: &mut Findings) {
        let bytes = self.held.values().flatten().map(Operation::bytes).sum();
        findings.compare("size of the held publishes", self.held_bytes, bytes);
        for stream in self.held.keys() {
            let mut requests = self.requests.iter().chain(&self.paused);
            let has_first = requests.any(|request| request.job.publishes_to == Some(*stream));
            findings.require(format_args!("the held publishes of {stream:?} wait for one that runs"), has_first);
        }
    }
}

impl Keeper {
    /// Pauses the current request, and repeats its step at `time` or earlier. Other operations run meanwhile.
    pub(in crate::keeper) fn pause_until<T>(&mut self, time: Time) -> Result<Progress<T>, StepError> {
        // Without a free place, the request is refused. In the tenant's queue, it would block all operations for the
        // pause.
        if self.aside.requests.len() + self.aside.paused.len() >= ASIDE_REQUESTS_MAX {
            return Err(ApiError::unavailable().into());
        }
        self.job().resumes_at = Some(time);
        Ok(Progress::More)
    }

    /// Resumes all paused requests, so that they check again whether they must wait.
    pub(in crate::keeper) fn resume_paused(&mut self) {
        if !self.aside.paused.is_empty() {
            self.aside.resume(Time(u64::MAX));
            self.agenda.wake(Owner::LongRequests, self.now);
        }
    }

    /// Moves the current operation to the background if it has paused, or if it is long and may step aside. Returns
    /// true if the operation was moved.
    pub(in crate::keeper) fn set_aside(&mut self, operation: &Operation, step_cost: u64) -> bool {
        if let Some(job) = &mut self.job {
            job.cost += step_cost;
        }
        if let Some(job) = self.job.take_if(|job| job.resumes_at.is_some()) {
            self.agenda.wake(Owner::LongRequests, job.resumes_at.unwrap_or(self.now));
            self.aside.paused.push(LongRequest { operation: operation.clone(), job });
            return true;
        }
        let has_capacity = self.aside.requests.len() < LONG_REQUESTS_MAX;
        let Some(job) = self.job.take_if(|job| job.may_step_aside && job.cost > COMMIT_QUANTUM_BYTES && has_capacity)
        else {
            return false;
        };

        if let Some(stream) = job.publishes_to {
            // Even an empty entry makes later publishes to the stream wait.
            self.aside.held.insert(stream, VecDeque::new());
        }
        self.aside.requests.push_back(LongRequest { operation: operation.clone(), job });
        self.agenda.wake(Owner::LongRequests, self.now);
        true
    }

    /// Returns the stream of a publish that must wait behind an earlier one.
    pub(in crate::keeper) fn held_stream(&mut self, operation: &Operation) -> Option<StreamId> {
        if self.aside.held.is_empty() || !operation.is_publish() {
            return None;
        }
        self.stream_for(&operation.subject).filter(|stream| self.aside.held.contains_key(stream))
    }

    /// Holds a publish behind the long publish to its stream. Returns false if too many publishes are held.
    pub(in crate::keeper) fn hold(&mut self, stream: StreamId, operation: &Operation) -> bool {
        if self.aside.held_bytes >= HELD_PUBLISHES_BYTES_MAX.min(self.memory_bytes_max / HELD_MEMORY_DIVISOR) {
            return false;
        }
        self.aside.held_bytes += operation.bytes();
        self.aside.held.entry(stream).or_default().push_back(operation.clone());
        true
    }

    /// Runs one step of a long request. If none can run, returns the time at which the first paused request resumes.
    pub(in crate::keeper) fn continue_aside(&mut self) -> Result<Progress<Option<Time>>, StepError> {
        self.cache.visit(self.aside.paused.len() / PAUSED_REQUESTS_PER_VISIT);
        self.aside.resume(self.now);
        let Some(LongRequest { operation, job }) = self.aside.requests.pop_front() else {
            return Ok(Progress::Done(self.aside.paused.iter().filter_map(|paused| paused.job.resumes_at).min()));
        };
        let publishes_to = job.publishes_to;
        // No other operation has begun, so the request can use the keeper's job for one step.
        self.job = Some(job);
        let result = self.decide(&operation);

        // A request that is complete has cleared the job.
        let Some(job) = self.job.take() else {
            self.output.completed.push(operation);
            if let Some(stream) = publishes_to {
                self.aside.release(stream);
            }
            return Ok(Progress::More);
        };
        let request = LongRequest { operation, job };
        if let Err(MissingRows(range)) = result {
            // A step that has missed rows is repeated before another request can evict them.
            self.aside.insert_at(request, 0);
            return Err(StepError::Missing(range));
        }
        if request.job.resumes_at.is_some() {
            self.aside.paused.push(request);
        } else {
            self.aside.insert_at(request, LAST_RUNNING_POSITION);
        }
        Ok(Progress::More)
    }

    /// Discards the progress of all long requests. Returns their operations, followed by the held publishes.
    pub(crate) fn take_aside(&mut self) -> impl Iterator<Item = Operation> + use<> {
        let Aside { requests, paused, held, .. } = std::mem::take(&mut self.aside);
        requests.into_iter().chain(paused).map(|request| request.operation).chain(held.into_values().flatten())
    }
}
