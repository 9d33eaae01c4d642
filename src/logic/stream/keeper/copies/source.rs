//! Implements the receiving side of stream replication. A *copy* is the state for one replicated stream, its *origin*.
//! A mirror has one copy, and a source has one for each *site* (a further store of the tenant) that it covers.
//!
//! A copy sends requests to its origin according to the [protocol](crate::protocol). Only the row of a copy is stored.
//! After a restart, each copy resumes from its position without any client action.
//!
//! | file | job |
//! | --- | --- |
//! | `plan` | creates and removes copies according to the configurations |
//! | `requests` | sends requests, and handles the responses |
//! | `arrivals` | decompresses the responses |
//! | `batches` | stores the messages, those of a mirror through [`super::mirror`] |
//! | `stamps` | writes the headers that a source adds |
//! | `lives` | remembers the epochs (*lives*) of the origin, in case it is restored |
//! | `purges` | forwards the purges of a bucket's mirror to its origin |
//! | `report` | reports the states |

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;

use glocal_core::jetstream::ApiError;
use glocal_core::limits::{CALM_REPLICATION_IDLE_MS, CALM_REPLICATION_PAUSE_MS};
use glocal_core::mesh::edge::Pace;
use glocal_core::site::ALL_SITES;
use glocal_core::time::Time;

use super::host::{Copies, CopiesView};
use crate::config::{Origin, Transform};
use crate::keeper::publishing::room::Shape;
use crate::keeper::state::audit::Findings;
use crate::keeper::{Sites, SourceId, StreamId};
use crate::protocol::{Assembly, CopyBatch, Message, Mode, Request};
use crate::rows::SourceRow;

mod arrivals;
mod batches;
mod lives;
mod plan;
mod purges;
mod report;
mod requests;
mod stamps;

pub(in crate::keeper) use batches::Outcome;
pub(super) use report::CopySurvey;
pub use report::{CopyReport, CopyState, CopySums};

/// Estimated memory of a copy without its batches, in bytes.
pub(in crate::keeper) const SOURCE_BYTES: u64 = 1536;
/// Estimated memory of a message or a range in a batch besides its contents, in bytes.
const ITEM_BYTES: u64 = 128;

/// Entry of a configuration, in the form that its copies use.
#[derive(Debug)]
pub(in crate::keeper) struct Plan {
    /// Index of the entry in the configuration.
    pub(in crate::keeper) index: usize,
    pub(in crate::keeper) origin: Origin,
    pub(in crate::keeper) transforms: Vec<Transform>,
    pub(in crate::keeper) mode: Mode,
}

/// Reason why a copy makes no progress.
#[derive(Clone, Debug)]
pub(in crate::keeper) struct Fault {
    pub(in crate::keeper) state: CopyState,
    pub(in crate::keeper) error: ApiError,
}

/// Activity of a copy.
#[derive(Debug)]
pub(in crate::keeper) enum Activity {
    /// The copy sends its next request at this time.
    Paused(Time),
    /// The copy sends its next request when its stream has capacity for this message, or at this time at the latest.
    Full(Shape, Time),
    Running(Box<Run>),
}

/// Latest request of a copy, with the received batches that are not stored yet.
#[derive(Debug, Default)]
pub(in crate::keeper) struct Run {
    pub(in crate::keeper) number: u64,
    pub(in crate::keeper) began: Time,
    /// Time of the last message from the origin.
    pub(in crate::keeper) answered_at: Option<Time>,
    /// Time at which the request is retransmitted if no message arrives.
    pub(in crate::keeper) repeats_at: Time,
    /// Time of the last request.
    requested_at: Time,
    pub(in crate::keeper) assembly: Assembly,
    /// Batches from the first compressed one onwards. They follow `batches`.
    arrivals: VecDeque<arrivals::Arrival>,
    pub(in crate::keeper) batches: VecDeque<CopyBatch>,
    /// Estimated memory of `arrivals` and `batches`, in bytes.
    pub(in crate::keeper) batch_bytes: u64,
    /// Number of messages or ranges of the first batch that have been processed.
    pub(in crate::keeper) done: usize,
    /// Time since which the stream has had no capacity for the next message.
    pub(in crate::keeper) blocked_since: Option<Time>,
    /// True if a message has arrived since the last step.
    pub(in crate::keeper) has_news: bool,
    /// Clock of the origin in the latest batch since the last step.
    pub(in crate::keeper) clock_ns: Option<u64>,
    pub(in crate::keeper) refusal: Option<ApiError>,
    /// True if a response was lost, was dropped, or was a refusal. The run ends after the preceding batches.
    pub(in crate::keeper) has_hole: bool,
    /// True if a response was dropped for lack of memory.
    pub(in crate::keeper) has_overflowed: bool,
    /// True if the run began although the stream had no capacity for the next message.
    pub(in crate::keeper) began_full: bool,
    /// True if a batch has continued from the copy's position.
    pub(in crate::keeper) has_followed: bool,
    /// Time of the first of the consecutive batches that contained nothing new.
    pub(in crate::keeper) idle_since: Option<Time>,
    /// True while the copy delays its next request until `repeats_at`, and therefore expects no response.
    pub(in crate::keeper) is_resting: bool,
}

impl Run {
    pub(in crate::keeper) const fn is_metered(&self) -> bool {
        self.number & Request::METERED != 0
    }

    /// Records a stored batch. Returns true if the next request can be delayed, because the edge is calm and the origin
    /// has been idle for a long time.
    fn note_batch(&mut self, has_content: bool, now: Time) -> bool {
        self.idle_since = if has_content { None } else { self.idle_since.or(Some(now)) };
        let is_long_idle = self.idle_since.is_some_and(|since| now >= since.plus_millis(CALM_REPLICATION_IDLE_MS));
        self.is_resting = is_long_idle && self.number & Request::CALM != 0;
        if self.is_resting {
            self.repeats_at = now.plus_millis(CALM_REPLICATION_PAUSE_MS);
        }
        self.is_resting
    }

    pub(in crate::keeper) const fn is_for_marked_stream(&self) -> bool {
        self.number & Request::OF_MARKED != 0
    }

    /// Returns the number of messages that are not stored yet: those in the waiting batches, plus the lag in the last
    /// of them. It stops before a batch that is repeated or out of order, or that names other epochs (*lives*) of the
    /// origin than the first one does.
    fn lag(&self) -> u64 {
        let Some(first) = self.batches.front() else { return 0 };
        let mut held = first.messages.len();
        let mut left = first.lag;
        for (before, batch) in self.batches.iter().zip(self.batches.iter().skip(1)) {
            if !batch.follows(Some(&before.position)) || !batch.position.has_same_lives(&first.position) {
                break;
            }
            held += batch.messages.len();
            left = batch.lag;
        }
        left.saturating_add(held.saturating_sub(self.done) as u64)
    }
}

/// State of one copy, which may belong to a source or to a mirror.
#[derive(Debug)]
pub(in crate::keeper) struct Source {
    pub(in crate::keeper) row: SourceRow,
    /// `None` while the site is not in the bundle. The position is kept, so that no message is duplicated if the site
    /// returns.
    pub(in crate::keeper) plan: Option<Arc<Plan>>,
    pub(in crate::keeper) activity: Activity,
    pub(in crate::keeper) fault: Option<Fault>,
    /// Number of refusals since the last batch.
    pub(in crate::keeper) refusals: u32,
    /// Number of runs since the last batch whose responses were unreadable, or did not continue from the position.
    pub(in crate::keeper) fruitless_runs: u32,
    /// Time of the last response that was not a refusal.
    pub(in crate::keeper) heard_at: Option<Time>,
    /// Time at which the copy was made or loaded.
    pub(in crate::keeper) since: Time,
    /// Number of messages that the origin had left for the copy at the last contact.
    pub(in crate::keeper) lag: u64,
    /// True if the mirror has expired messages that have not yet expired at the origin.
    pub(in crate::keeper) has_expired_early: bool,
    /// True if the mirror of a bucket has messages whose deletion the origin has yet to report.
    pub(in crate::keeper) has_surplus: bool,
    /// Streams of which the origin is a mirror, see [`CopyBatch::upstream`].
    pub(in crate::keeper) upstream: Vec<String>,
    /// This copy's contribution to [`Sources::held_bytes`].
    counted_bytes: u64,
}

impl Source {
    pub(in crate::keeper) fn new(row: SourceRow, now: Time) -> Self {
        Self {
            lag: row.lag,
            row,
            has_expired_early: false,
            has_surplus: false,
            plan: None,
            activity: Activity::Paused(now),
            fault: None,
            refusals: 0,
            fruitless_runs: 0,
            heard_at: None,
            since: now,
            upstream: Vec::new(),
            counted_bytes: 0,
        }
    }

    /// Returns true for the *template* of a source for all sites: a row that keeps the creator for the copies of the
    /// single sites. It never sends a request.
    pub(in crate::keeper) fn is_template(&self) -> bool {
        self.row.origin.store == ALL_SITES
    }

    pub(in crate::keeper) fn mirrors_bucket(&self) -> bool {
        self.plan.as_ref().is_some_and(|plan| plan.mode == Mode::Bucket)
    }

    /// Returns the name of the origin's store.
    pub(in crate::keeper) fn store<'s>(&'s self, sites: &'s Sites) -> &'s str {
        if self.row.origin.store.is_empty() { sites.own_name() } else { &self.row.origin.store }
    }

    /// Returns the origin as `stream@site`.
    pub(in crate::keeper) fn origin_name(&self, sites: &Sites) -> String {
        format!("{}@{}", self.row.origin.stream, self.store(sites))
    }

    pub(in crate::keeper) fn run(&self) -> Option<&Run> {
        if let Activity::Running(run) = &self.activity { Some(run) } else { None }
    }

    pub(in crate::keeper) fn run_mut(&mut self) -> Option<&mut Run> {
        if let Activity::Running(run) = &mut self.activity { Some(run) } else { None }
    }

    /// Returns the memory of the responses that the copy buffers, in bytes.
    pub(in crate::keeper) fn held_bytes(&self) -> u64 {
        self.run().map_or(0, |run| run.batch_bytes + run.assembly.bytes() as u64)
    }

    /// Returns true if the copy runs, and is behind.
    fn is_busy(&self) -> bool {
        self.lag > 0 && self.run().is_some()
    }
}

/// Returns the estimated memory of a batch in bytes.
pub(in crate::keeper) fn batch_bytes(batch: &CopyBatch) -> u64 {
    let contents: usize = batch.messages.iter().map(Message::bytes).sum();
    let names: usize = batch.upstream.iter().map(String::len).sum();
    let lives = size_of_val(batch.origin_state.lives.0.as_slice());
    (contents + names + lives) as u64 + SOURCE_BYTES + (batch.messages.len() + batch.deleted.len()) as u64 * ITEM_BYTES
}

/// All copies of a tenant.
#[derive(Debug, Default)]
pub(in crate::keeper) struct Sources {
    pub(in crate::keeper) all: BTreeMap<SourceId, Box<Source>>,
    /// Memory of the responses that are not stored yet, in bytes.
    pub(in crate::keeper) held_bytes: u64,
    /// Running copies that are behind. They share the memory for responses.
    pub(in crate::keeper) busy: BTreeSet<SourceId>,
    /// Names of the unreachable stores.
    pub(in crate::keeper) unreachable: BTreeSet<String>,
    /// Pace of the first edge on the route to each store, unless it is fast.
    pub(in crate::keeper) paces: BTreeMap<String, Pace>,
    /// Number of the latest run of any copy.
    pub(in crate::keeper) last_run: u64,
    pub(in crate::keeper) purges: purges::Purges,
}

impl Sources {
    pub(in crate::keeper) fn source(&self, id: SourceId) -> Result<&Source, ApiError> {
        self.all.get(&id).map(Box::as_ref).ok_or_else(ApiError::stream_not_found)
    }

    pub(in crate::keeper) fn source_mut(&mut self, id: SourceId) -> Result<&mut Source, ApiError> {
        self.all.get_mut(&id).map(Box::as_mut).ok_or_else(ApiError::stream_not_found)
    }

    pub(in crate::keeper) fn of(&self, stream: StreamId) -> impl Iterator<Item = (SourceId, &Source)> {
        self.all.range(source_ids(stream)).map(|(id, source)| (*id, &**source))
    }

    pub(in crate::keeper) fn ids_of(&self, stream: StreamId) -> Vec<SourceId> {
        self.of(stream).map(|(id, _)| id).collect()
    }

    pub(in crate::keeper) fn remove(&mut self, id: SourceId) -> Option<Box<Source>> {
        let mut source = self.all.remove(&id)?;
        self.held_bytes -= std::mem::take(&mut source.counted_bytes);
        self.busy.remove(&id);
        Some(source)
    }

    /// Updates the tenant's figures after a copy has changed.
    pub(in crate::keeper) fn recount(&mut self, id: SourceId) {
        let Some(source) = self.all.get_mut(&id) else { return };
        let held_bytes = source.held_bytes();
        self.held_bytes = self.held_bytes + held_bytes - std::mem::replace(&mut source.counted_bytes, held_bytes);
        if source.is_busy() {
            self.busy.insert(id);
        } else {
            self.busy.remove(&id);
        }
    }

    /// Returns the state that survives a reset of the keeper: the routes, the run numbers that were used, and the
    /// waiting clients.
    pub(in crate::keeper) fn after_reset(self) -> Self {
        let Self { unreachable, paces, last_run, purges, .. } = self;
        Self { unreachable, paces, last_run, purges, ..Self::default() }
    }

    /// Recounts the memory of the responses. With `is_at_rest`, the tenant's figures must also reflect the latest
    /// changes of the copies.
    pub(in crate::keeper) fn audit(&self, is_at_rest: bool, findings: &mut Findings) {
        let counted_bytes = self.all.values().map(|source| source.counted_bytes).sum();
        findings.compare("memory of the answers to copies", self.held_bytes, counted_bytes);
        findings.require("all busy copies exist", self.busy.iter().all(|id| self.all.contains_key(id)));
        for (id, source) in &self.all {
            if let Some(run) = source.run() {
                let arrived_bytes: u64 = run.arrivals.iter().map(arrivals::Arrival::bytes).sum();
                let bytes = arrived_bytes + run.batches.iter().map(batch_bytes).sum::<u64>();
                findings.compare(format_args!("memory of the batches of {id:?}"), run.batch_bytes, bytes);
            }
            if is_at_rest {
                let kept = (source.counted_bytes, self.busy.contains(id));
                let recounted = (source.held_bytes(), source.is_busy());
                findings.compare(format_args!("counted memory of {id:?}, and if it is busy"), kept, recounted);
            }
        }
    }
}

const fn source_ids(stream: StreamId) -> RangeInclusive<SourceId> {
    SourceId { stream, number: 0 }..=SourceId { stream, number: u32::MAX }
}

impl Copies<'_> {
    /// Returns the row of a copy for a change that the next commit stores.
    fn source_row_mut(&mut self, id: SourceId) -> Result<&mut SourceRow, ApiError> {
        self.touch(id.key());
        Ok(&mut self.sources_mut().source_mut(id)?.row)
    }

    /// Stores the lag of a copy, so that missing messages are still reported after a restart during an outage.
    fn save_lag(&mut self, id: SourceId) {
        if let Some(source) = self.sources_mut().all.get_mut(&id)
            && source.row.lag != source.lag
        {
            source.row.lag = source.lag;
            self.touch(id.key());
        }
    }
}

impl CopiesView<'_> {
    /// Returns a stream of this store as `stream@site`.
    pub(in crate::keeper) fn full_name(&self, stream: StreamId) -> Result<String, ApiError> {
        Ok(format!("{}@{}", self.catalog.stream(stream)?.row.config.name, self.sites.own_name()))
    }
}
