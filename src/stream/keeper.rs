//! State machine that makes all decisions about the streams of one tenant.
//!
//! The keeper does no I/O. Operations, stored rows and the time go in. Changed rows, answers and the time of the next call come
//! out. The caller must send an answer only after all changes up to its step are stored.
//!
//! The keeper works in short steps, and a commit may follow any step. A step first reads all rows that it needs, and changes
//! rows only after that. If a row is not in memory, the step stops and is repeated later. So nothing is ever undone.
//!
//! Long work takes many steps. For example, a purge by subject deletes a few messages in each step and keeps its position in a
//! `Job`. The home serves other tenants between the steps. The longest requests also let their own tenant continue, see `aside`.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use glocal_core::home::{ACK_PREFIX, FLOW_PREFIX, PULL_PREFIX};
use glocal_core::limits::{ROW_CACHE_BYTES_MAX, ROW_CACHE_BYTES_MIN, ROW_CACHE_MS, STREAM_RETRY_MS};
use glocal_core::name::{RawFilter, RawName};
use glocal_core::time::Time;

use crate::Now;
use crate::clock::Clock;
use crate::error::ApiError;
use crate::key::Key;
use crate::store::KeyRange;

mod acknowledge;
mod advisory;
mod agenda;
mod answers;
mod aside;
mod cache;
mod catalog;
mod consumer;
mod consumers;
mod count;
mod damage;
mod dead;
mod deliver;
mod flow;
mod headers;
mod ids;
mod jumps;
mod messages;
mod persist;
mod publish;
mod pull;
mod retention;
mod room;
mod schedule;
mod search;
mod streams;
mod subjects;
#[cfg(test)]
mod tests;
mod usage;

use agenda::Agenda;
use aside::{ASIDE, Aside};
use cache::Cache;
use catalog::{Catalog, Place};
use damage::Rebuild;
use flow::Flow;
use ids::Ids;
use jumps::Rescheduling;
use search::Job;
pub use usage::{Lost, Totals};

/// Place of the work that belongs to no stream.
const TENANT: Place = (0, 0);
/// Cost of one step, and of one changed row, see [`Keeper::take_cost`].
const STEP_COST: u64 = 32;

/// Rights of the agent that sent a message.
pub trait Rights: Send + Sync {
    /// Returns true if the agent belongs to the tenant. Agents of other tenants can only publish.
    fn is_own(&self) -> bool;

    /// Returns true if the agent may read all names that a filter matches.
    fn may_read(&self, filter: &RawFilter) -> bool;

    /// Returns true if the agent may write a name.
    fn may_write(&self, name: RawName<'_>) -> bool;
}

/// Requester of an answer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    /// Reply subject.
    pub inbox: Arc<str>,
    /// Broker at which the request entered. Only the caller knows its meaning.
    pub origin: u32,
    /// Token by which this broker recognises the requester.
    pub token: u64,
}

/// Message for the home of a tenant: a publish, a request of the JetStream API, or an acknowledgement.
#[derive(Clone)]
pub struct Operation {
    /// Subject of the message.
    pub subject: Arc<str>,
    /// Header block, or empty.
    pub headers: Bytes,
    /// Payload.
    pub payload: Bytes,
    /// Requester, if the message has a reply subject.
    pub reply: Option<Address>,
    /// Rights of the sender.
    pub rights: Arc<dyn Rights>,
}

impl Operation {
    /// Returns the size of the operation for the order of tenants.
    pub fn bytes(&self) -> u64 {
        const OVERHEAD: usize = 64;
        (self.subject.len() + self.headers.len() + self.payload.len() + OVERHEAD) as u64
    }

    /// Returns true if the operation stores a message.
    pub fn is_publish(&self) -> bool {
        !self.subject.starts_with("$JS.")
    }

    /// Returns true if the operation asks for deliveries.
    pub fn is_pull(&self) -> bool {
        self.subject.starts_with(PULL_PREFIX)
            || (self.subject.starts_with(ACK_PREFIX) && self.payload.starts_with(b"+NXT"))
    }

    /// Returns true if a session's broker has sent the operation about the session's pulls.
    pub(crate) fn is_flow(&self) -> bool {
        self.subject.starts_with(FLOW_PREFIX)
    }

    /// Returns true if clients understand an error as the answer. They do not for acknowledgements and pulls.
    pub(crate) fn can_be_refused(&self) -> bool {
        self.is_publish() || (self.subject.starts_with("$JS.API.") && !self.is_pull())
    }
}

impl fmt::Debug for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} bytes", self.subject, self.payload.len())
    }
}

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

/// Target of an answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// One requester, who sees the subject `shown` if there is one.
    Requester {
        /// Requester.
        to: Address,
        /// Subject that the client sees instead of its inbox.
        shown: Option<Arc<str>>,
    },
    /// All subscribers of a subject.
    Subject(String),
}

/// Message that the home sends after the commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// Target.
    pub target: Target,
    /// Subject for the receiver's own answer, or empty.
    pub reply: String,
    /// Header block, or empty.
    pub headers: Bytes,
    /// Payload.
    pub payload: Bytes,
    /// True for messages and statuses of a consumer, which must stay in order.
    pub is_delivery: bool,
    /// True if other brokers must know the new subjects of the home first.
    pub awaits_interest: bool,
}

/// Results of steps. The caller takes them away.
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
    pub(crate) jump: Option<String>,
    /// Damaged rows that steps have met. A row can occur again and again.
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
}

/// Reason why a step has not completed its work.
#[derive(Debug)]
enum Stop {
    /// These rows must be read first.
    Missing(KeyRange),
    /// A part of the work is done, and the next step continues it.
    More,
    Refused(ApiError),
}

impl From<ApiError> for Stop {
    fn from(error: ApiError) -> Self {
        Self::Refused(error)
    }
}

/// Streams and consumers of one tenant.
#[derive(Debug)]
pub(crate) struct Keeper {
    pub(crate) quota: Quota,
    /// Limit for [`Self::memory_bytes`]. Cached rows and finished deliveries may each take a part of this size in addition.
    pub(crate) memory_bytes_max: u64,
    /// True if no message may be stored, because the disk is full.
    pub(crate) is_full: bool,
    /// Arrival of the oldest operation that is not decided. A lease that ends later waits, because its acknowledgement may wait too.
    pub(crate) undecided_since: Option<Time>,
    /// Losses since the start.
    pub(crate) lost: Lost,
    pub(crate) output: Output,
    catalog: Catalog,
    cache: Cache,
    ids: Ids,
    agenda: Agenda,
    clock: Clock,
    rescheduling: Rescheduling,
    /// Monotonic time of the current step.
    now: Time,
    opening: Option<Box<persist::Opening>>,
    /// Progress of the operation that has begun and is not complete.
    job: Option<Box<Job>>,
    aside: Aside,
    /// Acknowledged deliveries by number, with their consumer and the time until which a repetition is answered.
    finished: BTreeMap<u64, (Place, Time)>,
    flow: Flow,
    rebuilds: VecDeque<Rebuild>,
    /// Numbers of all requests and of refused requests since the start.
    requests: (u64, u64),
}

impl Keeper {
    /// Returns a keeper that has loaded nothing. `secret` is a random number for a tenant without rows.
    pub(crate) fn new(quota: Quota, secret: u128) -> Self {
        Self {
            quota,
            memory_bytes_max: u64::MAX,
            is_full: false,
            undecided_since: None,
            lost: Lost::default(),
            output: Output::default(),
            catalog: Catalog::new(secret),
            cache: Cache::default(),
            ids: Ids::default(),
            agenda: Agenda::default(),
            clock: Clock::default(),
            rescheduling: Rescheduling::default(),
            now: Time::default(),
            opening: Some(Box::default()),
            job: None,
            aside: Aside::default(),
            finished: BTreeMap::new(),
            flow: Flow::default(),
            rebuilds: VecDeque::new(),
            requests: (0, 0),
        }
    }

    /// Makes one step: of the first waiting operation, or of work that is due.
    pub(crate) fn step(&mut self, operation: Option<&Operation>, now: Now) -> Step {
        self.now = now.time;
        self.follow_clock(now);
        if let Some(opening) = &self.opening {
            return Step::Missing(opening.rest);
        }
        if let Some(range) = self.rebuilds.front().and_then(Rebuild::missing) {
            return Step::Missing(range);
        }
        self.end_dead_pulls();
        let due = if self.job.is_some() { None } else { self.agenda.next(now.time, operation.is_some()) };
        let cost = self.cache.cost;
        let result = match (due, operation) {
            (Some(place), _) => self.maintain(place).map(|()| Step::Worked),
            (None, Some(operation)) => match self.held_stream(operation) {
                None => self.decide(operation).map(|()| Step::Decided),
                Some(stream) if self.hold(stream, operation) => Ok(Step::SetAside),
                Some(_) => self.maintain(ASIDE).map(|()| Step::Worked),
            },
            (None, None) => return Step::Idle,
        };
        self.cache.cost += STEP_COST;
        if let Err(Stop::Missing(range)) = result {
            return Step::Missing(range);
        }
        self.agenda.charge(due.is_some(), self.cache.cost - cost);
        if self.cache.added_bytes > (self.memory_bytes_max / 4).clamp(ROW_CACHE_BYTES_MIN, ROW_CACHE_BYTES_MAX) {
            self.cache.evict();
        }
        if self.cache.has_garbage() {
            self.agenda.wake(TENANT, now.time);
        } else if !self.cache.is_empty() {
            self.agenda.wake(TENANT, now.time.plus_millis(ROW_CACHE_MS));
        }
        match (result, operation) {
            (Ok(step), _) => step,
            (Err(_), Some(operation)) if self.set_aside(operation, self.cache.cost - cost) => Step::SetAside,
            (Err(_), _) => Step::Worked,
        }
    }

    /// Returns the time of the next work that needs no operation.
    pub(crate) fn wakes_at(&self) -> Option<Time> {
        let has_work = self.opening.is_some() || !self.rebuilds.is_empty() || self.flow.ends_pulls();
        if has_work { Some(Time::default()) } else { self.agenda.wakes_at() }
    }

    /// Returns the cost of all work since the last call. The unit is one written byte, or about 10 ns of the processor.
    pub(crate) fn take_cost(&mut self) -> u64 {
        std::mem::take(&mut self.cache.cost)
    }

    /// Returns true if the first waiting operation has begun, and is not complete.
    pub(crate) const fn has_begun(&self) -> bool {
        self.job.is_some()
    }

    /// Returns the subjects of all streams, sorted.
    pub(crate) fn filters(&mut self) -> Vec<RawFilter> {
        let mut filters: Vec<_> = self.catalog.routes.iter().map(|route| route.filter.clone()).collect();
        filters.sort();
        self.cache.visit(filters.len());
        filters
    }

    fn decide(&mut self, operation: &Operation) -> Result<(), Stop> {
        self.job.as_deref_mut().into_iter().for_each(Job::rewind);
        self.cache.cost += (operation.subject.len() + operation.headers.len() + operation.payload.len()) as u64;
        let result = match operation.subject.split_at_checked("$JS.API.".len()) {
            Some(("$JS.API.", request)) => self.request(request, operation),
            Some(("$JS.ACK.", _)) => self.acknowledge(operation),
            _ if operation.is_flow() => {
                self.control_flow(operation);
                Ok(())
            }
            _ => self.publish(operation),
        };
        let is_request = u64::from(!operation.is_publish() && operation.can_be_refused());
        match result {
            Ok(()) => {}
            Err(Stop::Refused(error)) => {
                self.requests.1 += is_request;
                self.lost.refused += u64::from(operation.is_publish() && operation.reply.is_none());
                self.output.answers.extend(self.refusal(operation, &error));
            }
            Err(stop) => {
                self.job.get_or_insert_default();
                return Err(stop);
            }
        }
        self.requests.0 += is_request;
        self.job = None;
        Ok(())
    }

    /// Makes one step of the work that is due at a place, and notes when the place has work again.
    fn maintain(&mut self, place: Place) -> Result<(), Stop> {
        let result = match place {
            TENANT => Ok(self.free_memory()),
            ASIDE => self.continue_aside(),
            (stream, 0) => self.maintain_stream(stream),
            _ => self.maintain_consumer(place),
        };
        let next = match result {
            Ok(next) => next,
            Err(Stop::More) => Some(self.now),
            Err(Stop::Refused(_)) => Some(self.now.plus_millis(STREAM_RETRY_MS)),
            Err(missing) => {
                self.agenda.wake(place, self.now);
                return Err(missing);
            }
        };
        self.agenda.set(place, next);
        Ok(())
    }

    /// Forgets cached rows, old acknowledgements and idle windows. Returns the time for the next call.
    fn free_memory(&mut self) -> Option<Time> {
        if self.cache.has_garbage() {
            self.cache.free_garbage();
            return Some(self.now);
        }
        self.cache.evict();
        while let Some(first) = self.finished.first_entry().filter(|first| first.get().1 <= self.now) {
            first.remove();
        }
        let finished_at = self.finished.first_key_value().map(|(_, (_, until))| *until);
        let next = finished_at.into_iter().chain(self.forget_idle_windows()).min();
        next.map(|time| time.plus_millis(ROW_CACHE_MS))
    }

    fn job(&mut self) -> &mut Job {
        self.job.get_or_insert_default()
    }
}
