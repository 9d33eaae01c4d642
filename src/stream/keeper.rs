//! State machine that makes all decisions about the streams of one tenant (`STREAMS.md`, section 6).
//!
//! The keeper does no I/O. Operations, stored rows and the time go in. Changed rows, answers and the time of the next call come
//! out. The caller must send answers only after the changes of their operation are stored.
//!
//! Rows are loaded when they are needed: [`Keeper::decide`] then changes nothing, and returns the ranges to read. An operation
//! takes effect completely or not at all.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use glocal_core::name::{RawFilter, RawName};
use siphasher::sip128::{Hasher128, SipHasher13};

use crate::Now;
use crate::clock::Clock;
use crate::error::ApiError;
use crate::key::{Key, Kind};
use crate::rows::Entry;
use crate::store::KeyRange;

mod acknowledge;
mod answers;
mod append;
mod changes;
mod consumers;
mod deliver;
mod ids;
mod load;
mod publish;
mod pull;
mod purge;
mod redrive;
mod remove;
mod state;
mod streams;
#[cfg(test)]
mod tests;
mod timers;

use ids::Ids;
use state::{Place, State};

/// Rights of the agent that sent a message.
pub trait Rights: Send + Sync {
    /// Returns true if the agent belongs to the tenant. Agents of other tenants cannot use streams.
    fn is_own(&self) -> bool;

    /// Returns true if the agent may read all names that a filter matches.
    fn may_read(&self, filter: &RawFilter) -> bool;

    /// Returns true if the agent may write a name.
    fn may_write(&self, name: RawName<'_>) -> bool;
}

/// Requester of an answer.
#[derive(Clone, Debug, PartialEq, Eq)]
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
    #[must_use]
    pub fn bytes(&self) -> u64 {
        const OVERHEAD: usize = 64;
        (self.subject.len() + self.headers.len() + self.payload.len() + OVERHEAD) as u64
    }

    /// Returns true if the operation stores a message.
    #[must_use]
    pub fn is_publish(&self) -> bool {
        !self.subject.starts_with("$JS.")
    }
}

impl fmt::Debug for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} bytes", self.subject, self.payload.len())
    }
}

/// Result of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The operation is complete.
    Done,
    /// A part is done. The caller must make the same call again after its next commit.
    More,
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

/// Lease that belongs to a delivered message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    place: Place,
    seq: u64,
    delivery: u64,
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
    /// Lease to cancel if the message cannot be sent.
    pub lease: Option<Lease>,
    /// True if other brokers must know the new subjects of the home first.
    pub awaits_interest: bool,
}

/// Results of decisions, in their order.
#[derive(Debug, Default)]
pub struct Decided {
    /// Messages to send after the commit.
    pub answers: Vec<Answer>,
    /// True if a commit must start soon. Otherwise the changes may wait for the next one, at most 100 ms.
    pub is_urgent: bool,
    /// True if the subjects of streams have changed, see [`Keeper::filters`].
    pub filters_changed: bool,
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

/// Reason why nothing can be stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The store does not answer, or has refused the changes.
    Unavailable,
    /// The disk is full.
    DiskFull,
}

/// Reason why a step stopped. Its changes are undone.
#[derive(Debug)]
enum Stop {
    /// These rows must be read first.
    Missing(Vec<KeyRange>),
    Refused(ApiError),
}

impl From<ApiError> for Stop {
    fn from(error: ApiError) -> Self {
        Self::Refused(error)
    }
}

/// Ranges of rows that must be given to the keeper before the same call can succeed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Missing(pub Vec<KeyRange>);

/// Streams and consumers of one tenant.
#[derive(Debug)]
pub struct Keeper {
    quota: Quota,
    state: State,
    clock: Clock,
    /// Time of the current call.
    now: Now,
    opening: Option<load::Opening>,
    /// Keys of rows that have changed since the last call of [`Keeper::changes`].
    changed: BTreeSet<Key>,
    /// Ranges of rows to delete.
    deleted: Vec<KeyRange>,
    /// Consumers that may have a message for a waiting pull.
    hungry: BTreeSet<Place>,
    ids: Ids,
    /// Numbers of the last acknowledged deliveries.
    finished: BTreeMap<u64, Place>,
    scans: Scans,
    /// Pulls that waited when the rows were forgotten.
    waiting: Vec<changes::Waiting>,
}

impl Keeper {
    /// Returns a keeper that has loaded nothing. `secret` is a random number for a tenant without rows.
    #[must_use]
    pub fn new(quota: Quota, secret: u128) -> Self {
        Self {
            quota,
            state: State::default(),
            clock: Clock::default(),
            now: Now::default(),
            opening: Some(load::Opening::new(secret)),
            changed: BTreeSet::new(),
            deleted: Vec::new(),
            hungry: BTreeSet::new(),
            ids: Ids::default(),
            finished: BTreeMap::new(),
            scans: Scans::default(),
            waiting: Vec::new(),
        }
    }

    /// Changes the limits of the tenant.
    pub const fn set_quota(&mut self, quota: Quota) {
        self.quota = quota;
    }

    /// Returns the subjects of all streams, sorted.
    #[must_use]
    pub fn filters(&self) -> Vec<RawFilter> {
        let streams = self.state.streams.values().filter(|stream| !stream.row.is_deleted);
        let mut filters: Vec<_> = streams.flat_map(|stream| stream.filters.iter().cloned()).collect();
        filters.sort();
        filters
    }

    /// Decides one operation.
    ///
    /// # Errors
    /// [`Missing`]: the caller must read these rows, pass them to [`Keeper::give`], and make the same call again.
    pub fn decide(&mut self, operation: &Operation, now: Now, decided: &mut Decided) -> Result<Progress, Missing> {
        self.begin(now)?;
        self.scans.begin();
        let (state, answers) = (self.state.clone(), decided.answers.len());
        let result = self.operate(operation, decided);
        match result {
            Ok(Progress::More) => return Ok(Progress::More),
            Ok(Progress::Done) => {}
            Err(stop) => {
                self.state = state;
                decided.answers.truncate(answers);
                match stop {
                    Stop::Missing(ranges) => return Err(Missing(ranges)),
                    Stop::Refused(error) => self.refuse(operation, &error, decided),
                }
            }
        }
        self.scans = Scans::default();
        Ok(Progress::Done)
    }

    fn operate(&mut self, operation: &Operation, decided: &mut Decided) -> Result<Progress, Stop> {
        let subject = &*operation.subject;
        if let Some(request) = subject.strip_prefix("$JS.API.") {
            return self.request(request, operation, decided);
        }
        if let Some(delivery) = subject.strip_prefix("$JS.ACK.") {
            return self.acknowledge(delivery, operation, decided).map(|()| Progress::Done);
        }
        self.publish(operation, decided).map(|()| Progress::Done)
    }

    /// Makes consumers wait for the next event, after rows could not be read.
    pub fn rest(&mut self) {
        self.hungry.clear();
        self.scans = Scans::default();
    }

    /// Answers an operation that could not be stored. Acknowledgements and pulls get no answer.
    pub fn fail(&self, operation: &Operation, failure: Failure, decided: &mut Decided) {
        let error = match failure {
            Failure::Unavailable => ApiError::unavailable(),
            Failure::DiskFull => ApiError::no_storage(),
        };
        self.refuse(operation, &error, decided);
    }

    /// Loads the tenant's streams, if that has not happened yet, and sets the time.
    fn begin(&mut self, now: Now) -> Result<(), Missing> {
        self.now = now;
        if let Some(opening) = &self.opening {
            return Err(opening.missing());
        }
        self.clock.advance(now);
        Ok(())
    }

    /// Returns the hash of a text, which only this tenant can compute.
    fn hash(&self, text: &str) -> u128 {
        let mut hasher = SipHasher13::new_with_key(&self.state.tenant.secret.to_le_bytes());
        std::hash::Hasher::write(&mut hasher, text.as_bytes());
        hasher.finish128().as_u128()
    }

    fn touch(&mut self, key: Key) {
        self.changed.insert(key);
    }

    fn touch_tenant(&mut self) {
        self.touch(Key::new(Kind::Tenant, 0, 0, 0));
    }

    fn touch_consumer(&mut self, (stream, consumer): Place, seq: Option<u64>) {
        self.touch(Key::new(Kind::Position, stream, consumer.into(), 0));
        if let Some(seq) = seq {
            self.touch(Key::new(Kind::Open, stream, consumer.into(), seq / crate::rows::OPEN_BLOCK));
        }
    }

    /// Visits the stored messages of a stream from a sequence on, until `visit` returns false. If rows are missing, the next attempt
    /// of the same operation continues where this one stopped.
    fn scan(
        &mut self,
        stream: u32,
        from: u64,
        mut visit: impl FnMut(&mut Tally, u64, &Entry) -> bool,
    ) -> Result<Tally, Stop> {
        let stream = Arc::clone(self.state.stream(stream)?);
        let scan = self.scans.next(from.max(stream.state.first));
        while !scan.is_over {
            let Some((number, block)) = stream.next_block(scan.next / crate::rows::INDEX_BLOCK)? else { break };
            let first = number * crate::rows::INDEX_BLOCK;
            let entries = block.0.iter().enumerate().map(|(at, entry)| (first + at as u64, entry));
            let mut live = entries.filter(|(seq, entry)| *seq >= scan.next && entry.bytes > 0);
            scan.is_over = live.any(|(seq, entry)| !visit(&mut scan.tally, seq, entry));
            scan.next = first + crate::rows::INDEX_BLOCK;
        }
        scan.is_over = true;
        Ok(scan.tally.clone())
    }
}

/// Result of a scan of an index.
#[derive(Clone, Debug, Default)]
struct Tally {
    messages: u64,
    /// Sequence that the scan was looking for.
    found: Option<u64>,
    subjects: BTreeMap<Arc<str>, u64>,
}

#[derive(Debug, Default)]
struct Scan {
    next: u64,
    is_over: bool,
    tally: Tally,
}

/// Scans of the current operation. They survive until the operation is complete.
#[derive(Debug, Default)]
struct Scans {
    scans: Vec<Scan>,
    used: usize,
}

impl Scans {
    const fn begin(&mut self) {
        self.used = 0;
    }

    /// Makes the scan that was used last the next one again.
    const fn rewind(&mut self) {
        self.used -= 1;
    }

    /// Returns the next scan of the operation. A new one begins at `from`.
    fn next(&mut self, from: u64) -> &mut Scan {
        self.used += 1;
        if self.scans.len() < self.used {
            self.scans.push(Scan { next: from, ..Scan::default() });
        }
        let last = self.used - 1;
        // The line above has made sure that it is there.
        #[expect(clippy::indexing_slicing, reason = "the scan was added above")]
        &mut self.scans[last]
    }
}
