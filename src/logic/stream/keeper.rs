//! State machine that makes all decisions about the streams of one tenant.
//!
//! The keeper does no I/O. Its inputs are operations, stored rows and the time. Its outputs are changed rows, responses
//! and the time of the next call. The caller must send a response only after all changes up to its step are stored.
//!
//! The keeper works in short steps, and a commit may follow any step. A step first reads all rows that it needs, and
//! changes rows only after that. If a row is not in memory, the step stops and is retried later, so nothing ever has to
//! be rolled back.
//!
//! Long work takes many steps. For example, a purge by subject deletes a few messages in each step and keeps its
//! position in a `Job`. The home serves other tenants between the steps. The longest requests also let their own tenant
//! continue, see `aside`.
//!
//! # Map of the folder
//!
//! The methods of `Keeper` are in the folders of `keeper/`, by topic. This file has its state and its steps. To follow
//! one message, read `operation`, `publishing::publish`, `gate`, `publishing::messages`, and then `pull`, `deliver` and
//! `acknowledge` in `consuming`.
//!
//! `consuming`, `copies` and `sessions` have types of their own, which the file `host` in each folder connects to the
//! keeper. In `consuming` and `copies`, `host` also lists all fields and methods of the keeper that the type can reach.
//!
//! | topic | modules |
//! | --- | --- |
//! | input and output; requests about streams and consumers | `operation`, `requests`, `rehearsal` |
//! | work in steps; state and its rows | `steps`, `state` |
//! | storing messages | `publishing` |
//! | delivering them; reading without a consumer | `consuming`, `reading` |
//! | sources, mirrors and streams at every site; names of sites | `copies`, `domain` |
//! | retained messages and sessions of MQTT | `retained`, `writers`, `sessions` |
//! | permissions, limits and statistics | `gate`, `reach`, `bounds` |

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use glocal_core::home::EVENT_PREFIX;
use glocal_core::jetstream::ApiError;
use glocal_core::name::RawFilter;
use glocal_core::time::Time;
use glocal_core::usage::{Figure, Volume};

use crate::Now;
use crate::clock::{Clock, earliest};
use crate::key::Key;
use crate::limits::{ROW_CACHE_MS, STREAM_RETRY_MS};
pub use crate::rows::SiteBroker;
use crate::store::KeyRange;

mod bounds;
mod consuming;
mod copies;
mod domain;
mod gate;
mod lend;
mod operation;
mod publishing;
mod reach;
mod reading;
mod rehearsal;
mod requests;
mod retained;
mod sessions;
mod state;
mod steps;
#[cfg(test)]
mod tests;
mod writers;

use bounds::backlog::Backlogs;
use bounds::budget::Budget;
use bounds::capacity::DiskMeasurement;
use bounds::ledger::Ledger;
pub use bounds::refusals::RefusalReport;
use bounds::refusals::Refusals;
pub use bounds::reservation::Overbooking;
pub use bounds::survey::{Backlog, Queue, QueueState, Storage, StreamReport};
pub use bounds::usage::{DropCounts, Totals};
use consuming::flow::Flow;
pub use consuming::forward::ForwardReport;
use consuming::listeners::Listeners;
use copies::definitions::Definitions;
pub use copies::definitions::{DefinitionState, Gap};
pub use copies::quarantine::QuarantineReport;
use copies::source::Sources;
pub use copies::source::{CopyReport, CopyState, CopySums};
pub use domain::Sites;
use gate::Gate;
pub use glocal_core::delivery::replies::Address;
pub use operation::{Answer, Author, Operation, Permissions, Target};
use publishing::atomic::AtomicBatches;
use publishing::fast::FastBatches;
use publishing::ids::Ids;
use publishing::republish::Outbox;
use reading::held_gets::HeldGets;
use reading::latest::Rescan;
pub use rehearsal::Rehearsal;
use requests::advisory::Advisories;
pub use requests::removal::{Removal, RemovalKind};
use sessions::Sessions;
pub use sessions::{HolderReport, Receiver, SessionReport, SessionsReport};
pub(crate) use state::audit::{AuditPacer, apply_changes};
use state::cache::Cache;
pub(crate) use state::cache::Deadline;
use state::catalog::Catalog;
use state::damage::Rebuild;
use state::jumps::Rescheduling;
use steps::agenda::Agenda;
use steps::aside::Aside;
use steps::job::Job;
use steps::owner::{ConsumerId, Owner, SourceId, StreamId};
use steps::progress::{MissingRows, Progress, StepError, done};
use writers::Writers;

/// Memory by which a tenant's cache of stored rows may grow before it is emptied, in bytes.
const ROW_CACHE_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// Lowest value of the cache limit, for a tenant with little memory, in bytes. It holds the rows of one read.
const ROW_CACHE_BYTES_MIN: u64 = 256 * 1024;
/// The cache may take a tenant's memory limit divided by this number, within the two limits above.
const ROW_CACHE_MEMORY_DIVISOR: u64 = 4;

/// Cost of one step, and of one changed row, see [`Keeper::take_cost`].
const STEP_COST: u64 = 32;

/// Result of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// The operation is complete.
    Decided,
    /// The keeper has taken over the operation. It appears in [`Output::completed`] later.
    SetAside,
    /// Some work is done. The next step must get the same operation.
    Worked,
    /// There is no work before [`Keeper::wakes_at`].
    Idle,
    /// The caller must pass these rows to [`Keeper::give`] before the next step.
    Missing(KeyRange),
}

/// Results of steps, which the caller drains.
#[derive(Debug, Default)]
pub(crate) struct Output {
    /// Messages to send after the commit, in order.
    pub(crate) answers: Vec<Answer>,
    /// Long requests that were set aside, and are complete.
    pub(crate) completed: Vec<Operation>,
    /// Messages that depend on no commit.
    pub(crate) heartbeats: Vec<Answer>,
    /// True if [`Keeper::filters`] has changed.
    pub(crate) filters_changed: bool,
    /// Line for the log about the latest jump of the clock.
    pub(crate) clock_jump: Option<String>,
    /// Damaged rows that steps have found. The same row can be listed repeatedly.
    pub(crate) damaged: Vec<Key>,
}

/// Limits of a tenant, from its section of the bundle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quota {
    /// Maximum size of all stored messages in bytes.
    pub bytes: u64,
    /// Maximum number of streams.
    pub streams: u32,
    /// Maximum number of consumers.
    pub consumers: u32,
    /// Maximum size of a message in bytes.
    pub payload_bytes: u32,
    /// True in a cell. Its database provides the replication, so a stream may request any number of replicas.
    pub is_replicated: bool,
    /// True if a stream may request replicas although the store keeps only one. Each response then lists the setting as
    /// ignored.
    pub ignores_replicas: bool,
    /// True if batches to and from other stores may be compressed.
    pub compresses: bool,
}

/// Delivery that was acknowledged. It is remembered because a client that misses the response retransmits the
/// acknowledgement.
#[derive(Clone, Copy, Debug)]
struct AcknowledgedDelivery {
    consumer: ConsumerId,
    /// Time until which a retransmitted acknowledgement is confirmed.
    until: Time,
}

/// Numbers of API requests since the start.
#[derive(Clone, Copy, Debug, Default)]
struct RequestCounts {
    total: u64,
    refused: u64,
}

/// Streams and consumers of one tenant.
#[derive(Debug)]
pub(crate) struct Keeper {
    pub(crate) quota: Quota,
    pub(crate) sites: Sites,
    /// Limit for [`Self::memory_bytes`]. Cached rows and acknowledged deliveries may each take a part of this size in
    /// addition.
    pub(crate) memory_bytes_max: u64,
    /// True if no message may be stored, because the disk is full.
    pub(crate) is_full: bool,
    /// Arrival time of the oldest undecided operation. A lease that ends after this time does not expire yet, because
    /// its acknowledgement may be in the queue.
    pub(crate) undecided_since: Option<Time>,
    /// True if waiting operations go before timed work, which could otherwise republish messages faster than streams
    /// store them.
    pub(crate) prefers_operations: bool,
    /// Losses since the start.
    pub(crate) lost: DropCounts,
    pub(crate) output: Output,
    catalog: Catalog,
    sources: Sources,
    definitions: Definitions,
    /// Store of MQTT sessions. It is `None` if the tenant's sessions are not stored, and while it is taken out for a
    /// call.
    sessions: Option<Box<Sessions>>,
    ledger: Ledger,
    backlogs: Backlogs,
    /// Last disk measurement of a site, if the store has reported one.
    disk_measurement: Option<DiskMeasurement>,
    refusals: Refusals,
    writers: Writers,
    cache: Cache,
    ids: Ids,
    agenda: Agenda,
    clock: Clock,
    rescheduling: Rescheduling,
    /// Monotonic time of the current step.
    now: Time,
    opening: Option<Box<state::persist::Opening>>,
    /// Progress of the operation that has begun and is not complete.
    job: Option<Box<Job>>,
    aside: Aside,
    rescan: Option<Box<Rescan>>,
    /// Keys that the running read of the store fetches ahead, besides the missing range. They are sorted.
    read_ahead: Vec<Key>,
    /// Acknowledged deliveries by number.
    finished: BTreeMap<u64, AcknowledgedDelivery>,
    flow: Flow,
    gate: Gate,
    budget: Budget,
    outbox: Outbox,
    held_gets: HeldGets,
    atomic_batches: AtomicBatches,
    fast_batches: FastBatches,
    advisories: Advisories,
    /// Payload of the next message of a migration, see [`crate::protocol::MigrationBatch::held`].
    held_payload: Bytes,
    /// Last time that is known to be stored in the tenant's row, see `resumption`.
    stored_ns: u64,
    listeners: Listeners,
    rebuilds: VecDeque<Rebuild>,
    requests: RequestCounts,
    /// Volume of stored messages in the responses to the current request, for usage records.
    fetched: Volume,
}

impl Keeper {
    /// Returns a keeper that has loaded nothing. `secret` is a random number for a tenant without rows.
    pub(crate) fn new(quota: Quota, secret: u128) -> Self {
        Self {
            quota,
            sites: Sites::default(),
            memory_bytes_max: u64::MAX,
            is_full: false,
            undecided_since: None,
            prefers_operations: false,
            lost: DropCounts::default(),
            output: Output::default(),
            catalog: Catalog::new(secret),
            sources: Sources::default(),
            definitions: Definitions::default(),
            sessions: None,
            ledger: Ledger::default(),
            backlogs: Backlogs::default(),
            disk_measurement: None,
            refusals: Refusals::default(),
            writers: Writers::default(),
            cache: Cache::default(),
            ids: Ids::default(),
            agenda: Agenda::default(),
            clock: Clock::default(),
            rescheduling: Rescheduling::default(),
            now: Time::default(),
            opening: Some(Box::default()),
            job: None,
            aside: Aside::default(),
            rescan: None,
            read_ahead: Vec::new(),
            finished: BTreeMap::new(),
            flow: Flow::default(),
            gate: Gate::default(),
            budget: Budget::default(),
            outbox: Outbox::default(),
            held_gets: HeldGets::default(),
            atomic_batches: AtomicBatches::default(),
            fast_batches: FastBatches::default(),
            advisories: Advisories::default(),
            held_payload: Bytes::new(),
            stored_ns: 0,
            listeners: Listeners::default(),
            rebuilds: VecDeque::new(),
            requests: RequestCounts::default(),
            fetched: Volume::default(),
        }
    }

    /// Performs one step, either of the first waiting operation or of timed work that is due.
    pub(crate) fn step(&mut self, operation: Option<&Operation>, now: Now) -> Step {
        self.now = now.time;
        self.follow_clock(now);
        if let Some(opening) = &self.opening {
            return Step::Missing(opening.rest);
        }
        if let Some(range) = self.rebuilds.front().and_then(Rebuild::missing) {
            return Step::Missing(range);
        }
        self.consumers().end_dead_pulls();
        self.held_gets.release(now.time, &mut self.output.answers);

        if self.prefers_operations {
            self.agenda.yield_to_operation();
        }
        // An operation that has begun relies on its earlier steps, so nothing else may run until it completes or is set
        // aside.
        let due = if self.has_begun() { None } else { self.agenda.next(now.time, operation.is_some()) };
        let cost_before = self.cache.cost;
        let result = match (due, operation) {
            (Some(owner), _) => self.maintain(owner).map(|()| Progress::Done(Step::Worked)),
            (None, Some(operation)) => self.decide_or_hold(operation),
            (None, None) => return Step::Idle,
        };
        self.cache.cost += STEP_COST;
        let progress = match result {
            Ok(progress) => progress,
            // The cache is not evicted here, because the retried step also needs the rows that this attempt has found.
            Err(MissingRows(range)) => return Step::Missing(range),
        };

        let cost = self.cache.cost - cost_before;
        self.agenda.charge(due.is_some(), cost);
        self.limit_cache();
        self.copies().watch_capacity();
        match (progress, operation) {
            (Progress::Done(step), _) => step,
            (Progress::More, Some(operation)) if self.set_aside(operation, cost) => Step::SetAside,
            (Progress::More, _) => Step::Worked,
        }
    }

    /// Returns the time of the next work that needs no operation.
    pub(crate) fn wakes_at(&self) -> Option<Time> {
        let has_work = self.opening.is_some() || !self.rebuilds.is_empty() || self.flow.has_pulls_to_cancel();
        if has_work { Some(Time::IMMEDIATELY) } else { earliest(self.agenda.wakes_at(), self.held_gets.wakes_at()) }
    }

    /// Returns the cost of all work since the last call. The unit is one written byte, or about 10 ns of the processor.
    pub(crate) fn take_cost(&mut self) -> u64 {
        std::mem::take(&mut self.cache.cost)
    }

    /// Returns true if the first waiting operation has begun, and is not complete.
    pub(crate) const fn has_begun(&self) -> bool {
        self.job.is_some()
    }

    /// Returns the subjects under which streams accept publishes, sorted.
    pub(crate) fn filters(&mut self) -> Vec<RawFilter> {
        let mut filters: Vec<_> = self.catalog.filters.iter().map(|stored| stored.filter.clone()).collect();
        filters.retain(|filter| !filter.as_str().starts_with(EVENT_PREFIX));
        filters.sort();
        self.cache.visit(filters.len());
        filters
    }

    /// Makes one step of an operation, unless it must wait behind an earlier publish.
    fn decide_or_hold(&mut self, operation: &Operation) -> Result<Progress<Step>, MissingRows> {
        let Some(stream) = self.held_stream(operation) else {
            done!(self.decide(operation)?);
            return Ok(Progress::Done(Step::Decided));
        };
        // The checks of an atomic batch take several steps, between which nothing may change its stream.
        if !operation.ends_batch() && self.hold(stream, operation) {
            return Ok(Progress::Done(Step::SetAside));
        }
        // Only the long requests can end the wait, so they get this step.
        self.maintain(Owner::LongRequests)?;
        Ok(Progress::Done(Step::Worked))
    }

    /// Makes one step of an operation. A refusal completes it, too.
    fn decide(&mut self, operation: &Operation) -> Result<Progress, MissingRows> {
        if let Some(job) = &mut self.job {
            job.rewind();
        }
        self.cache.cost += operation.cost();
        self.refusals.begin();
        // The prefixes of requests and of acknowledgements have the same length, so one split serves both.
        let result = match operation.subject.split_at_checked("$JS.API.".len()) {
            _ if operation.mqtt.is_some() => self.serve_session(operation),
            Some(("$JS.API.", request)) => self.serve_request(request, operation),
            Some(("$JS.ACK.", _)) => self.consumers().acknowledge(operation),
            _ if operation.is_flow() => {
                self.consumers().control_flow(operation);
                Ok(Progress::Done(()))
            }
            _ if self.refuse_unknown_site(operation) => Ok(Progress::Done(())),
            _ => self.publish(operation),
        };

        if let Err(StepError::Refused(error)) = &result {
            self.note_error(error);
        }
        self.note_refused_client(operation);

        // An incomplete operation always has a job, because the job marks it as begun.
        match result {
            Ok(Progress::Done(())) => {}
            Ok(Progress::More) => {
                self.job.get_or_insert_default();
                return Ok(Progress::More);
            }
            Err(StepError::Missing(range)) => {
                self.job.get_or_insert_default();
                return Err(MissingRows(range));
            }
            Err(StepError::Refused(error)) => self.refuse(operation, &error),
        }
        if operation.is_request() {
            self.requests.total += 1;
        }
        self.job = None;
        Ok(Progress::Done(()))
    }

    /// Performs one step of a request, and charges its response to the tenant's rate limits.
    fn serve_request(&mut self, request: &str, operation: &Operation) -> Result<Progress, StepError> {
        let first = self.output.answers.len();
        done!(self.request(request, operation)?);
        let fetched = std::mem::take(&mut self.fetched);
        self.charge_get(operation, first)?;
        if let Some(usage) = operation.permissions.usage() {
            usage.fetch(fetched);
        }
        Ok(Progress::Done(()))
    }

    /// Counts a refused operation, and queues the refusal.
    fn refuse(&mut self, operation: &Operation, error: &ApiError) {
        if operation.is_request() {
            self.requests.refused += 1;
        }
        // The publisher of a message without a reply subject never learns of the refusal. The loss is therefore
        // counted for the log and the metrics.
        if operation.is_message() && operation.reply.is_none() {
            self.lost.count_refused(operation);
        }
        if operation.is_publish()
            && let Some(usage) = operation.permissions.usage()
        {
            usage.add(Figure::NotStored, 1);
        }
        self.fetched = Volume::default();
        self.note_unqueued(operation);
        if let Some(refusal) = self.refusal(operation, error) {
            self.output.answers.push(refusal);
        }
    }

    /// Performs one step of an owner's timed work, and schedules the owner's next work.
    fn maintain(&mut self, owner: Owner) -> Result<(), MissingRows> {
        let result = match owner {
            _ if self.is_left_over(owner) => {
                if let Owner::Stream(stream) = owner {
                    self.agenda.note_settled(stream);
                }
                Ok(Progress::Done(None))
            }
            Owner::Tenant => Ok(self.free_memory()),
            Owner::Stream(stream) => self.maintain_stream(stream),
            Owner::Consumer(consumer) => self.consumers().maintain_consumer(consumer),
            Owner::Source(source) => self.copies().maintain_source(source),
            Owner::Sessions => self.maintain_sessions(),
            Owner::Definitions => self.copies().maintain_definitions(),
            Owner::Outbox => Ok(self.send_from_outbox()),
            Owner::LongRequests => self.continue_aside(),
        };
        let next = match result {
            Ok(Progress::Done(next)) => next,
            Ok(Progress::More) => Some(self.now),
            // Timed work has no client to report the error to. The delay keeps a damaged row from using up the tenant's
            // share.
            Err(StepError::Refused(_)) => Some(self.now.plus_millis(STREAM_RETRY_MS)),
            Err(StepError::Missing(range)) => {
                // `wake` keeps an earlier time, so the owner does not lose its turn while the rows are read.
                self.agenda.wake(owner, self.now);
                return Err(MissingRows(range));
            }
        };
        self.agenda.set(owner, next);
        Ok(())
    }

    /// Empties the cache if it is too large, and schedules the next call of [`Self::free_memory`].
    fn limit_cache(&mut self) {
        if self.cache.added_bytes > self.cache_bytes_max() {
            self.cache.evict();
        }
        if self.cache.has_garbage() {
            self.agenda.wake(Owner::Tenant, self.now);
        } else if !self.cache.is_empty() {
            self.agenda.wake(Owner::Tenant, self.now.plus_millis(ROW_CACHE_MS));
        }
    }

    fn cache_bytes_max(&self) -> u64 {
        (self.memory_bytes_max / ROW_CACHE_MEMORY_DIVISOR).clamp(ROW_CACHE_BYTES_MIN, ROW_CACHE_BYTES_MAX)
    }

    /// Frees cached rows, old acknowledgements, idle windows and batches, and expired listeners. Returns the time for
    /// the next call.
    fn free_memory(&mut self) -> Progress<Option<Time>> {
        if self.cache.has_garbage() {
            self.cache.free_garbage();
            return Progress::More;
        }
        self.cache.evict();
        self.cache.shrink();
        self.cancel_stale_rescan();
        self.gate.free_memory();
        while let Some(oldest) = self.finished.first_entry()
            && oldest.get().until <= self.now
        {
            oldest.remove();
        }

        let finished_at = self.finished.first_key_value().map(|(_, finished)| finished.until);
        let windows_at = earliest(self.consumers().forget_idle_windows(), self.consumers().forget_silent_listeners());
        let batches_at = earliest(self.abandon_idle_batches(), self.forget_idle_fast_batches());
        let next = [finished_at, windows_at, batches_at, self.forget_full_buckets()].into_iter().flatten().min();
        // The delay lets one call free many entries.
        Progress::Done(next.map(|time| time.plus_millis(ROW_CACHE_MS)))
    }

    /// Returns the job of the current operation. Creates it if necessary, which marks the operation as begun.
    fn job(&mut self) -> &mut Job {
        self.job.get_or_insert_default()
    }
}
