//! Holds the progress of a long stream operation, such as a purge, between the short steps in which it runs.

use glocal_core::home::subjects_collide;
use glocal_core::jetstream::ApiError;
use glocal_core::name::RawFilter;
use glocal_core::time::Time;
use serde_json::Value;

use crate::keeper::copies::quarantine::Sweep;
use crate::keeper::gate::Claim;
use crate::keeper::publishing::atomic::Commit;
use crate::keeper::reading::batch::BatchGet;
use crate::keeper::reading::count::Count;
use crate::keeper::reading::latest::Latest;
use crate::keeper::reading::overdue::Expiry;
use crate::keeper::reading::search::{STEP_COMPARISONS, Search};
use crate::keeper::requests::changes::ChangeSet;
use crate::keeper::requests::migration::Unpacking;
use crate::keeper::retained::Collected;
use crate::keeper::sessions::Ending;
use crate::keeper::{Cache, Keeper, Owner, Progress, StreamId};

/// Progress of an operation that takes several steps.
///
/// Each step runs the operation from its beginning. Its n-th search continues the n-th search of the step before.
#[derive(Debug, Default)]
pub(in crate::keeper) struct Job {
    searches: Vec<Search>,
    /// Number of searches that the current step has reached.
    used: usize,
    /// Next sequence to change.
    pub(in crate::keeper) cursor: u64,
    /// Number of items that are done.
    pub(in crate::keeper) done: usize,
    /// First refusal of an item, after which the others are still tried.
    pub(in crate::keeper) refusal: Option<ApiError>,
    /// Items of the answer so far.
    pub(in crate::keeper) items: Vec<Value>,
    /// Stream or consumer of the searches, see [`Self::turn_to`].
    searched: Option<Owner>,
    pub(in crate::keeper) scope: Option<Scope>,
    /// True if the information about a stream counts its subjects.
    pub(in crate::keeper) counts_subjects: bool,
    /// True if other operations may change the streams between the remaining steps.
    pub(in crate::keeper) may_step_aside: bool,
    /// Time until which the operation pauses, see [`Keeper::pause_until`].
    pub(in crate::keeper) resumes_at: Option<Time>,
    /// True if the answer has stored messages.
    pub(in crate::keeper) has_read: bool,
    pub(in crate::keeper) claim: Claim,
    /// Cost of the steps so far.
    pub(in crate::keeper) cost: u64,
    pub(in crate::keeper) count: Option<Count>,
    pub(in crate::keeper) latest: Option<Latest>,
    pub(in crate::keeper) batch: Option<BatchGet>,
    pub(in crate::keeper) ending: Ending,
    pub(in crate::keeper) retained: Option<Collected>,
    pub(in crate::keeper) unpacking: Option<Box<Unpacking>>,
    pub(in crate::keeper) commit: Option<Box<Commit>>,
    pub(in crate::keeper) changes: Option<Box<ChangeSet>>,
    pub(in crate::keeper) sweep: Option<Box<Sweep>>,
    pub(in crate::keeper) expiry: Expiry,
    /// Stream of a publish.
    pub(in crate::keeper) publishes_to: Option<StreamId>,
    /// Value of [`crate::keeper::Catalog::consumer_changes`] for which `done` filters were compared.
    pub(in crate::keeper) consumer_changes: u64,
    /// The same for [`crate::keeper::Catalog::stream_changes`].
    pub(in crate::keeper) stream_changes: u64,
}

/// Messages that a long request may change, see [`Keeper::scope`].
#[derive(Clone, Copy, Debug)]
pub(in crate::keeper) struct Scope {
    pub(in crate::keeper) stream: StreamId,
    pub(in crate::keeper) last: u64,
}

impl Job {
    pub(in crate::keeper) fn publishing_to(stream: StreamId) -> Self {
        Self { publishes_to: Some(stream), ..Self::default() }
    }

    /// Forgets the progress of one request in a set of changes. The facts about the whole operation stay.
    pub(in crate::keeper) fn begin_next_request(&mut self) {
        let claim = std::mem::take(&mut self.claim);
        *self = Self { claim, cost: self.cost, may_step_aside: self.may_step_aside, ..Self::default() };
    }

    /// Returns true if the operation relies on the result of a search, which other operations could outdate.
    pub(in crate::keeper) const fn has_searched(&self) -> bool {
        !self.searches.is_empty()
    }

    /// Makes the next step search again.
    pub(in crate::keeper) fn forget_searches(&mut self) {
        self.searches.clear();
        self.used = 0;
    }

    /// Returns the next search of this step. `begin` is called only if no earlier step has reached it.
    pub(in crate::keeper) fn next_search(&mut self, begin: impl FnOnce() -> Search) -> Result<&mut Search, ApiError> {
        if self.used == self.searches.len() {
            self.searches.push(begin());
        }
        let search = self.searches.get_mut(self.used).ok_or_else(ApiError::bad_request)?;
        self.used += 1;
        Ok(search)
    }

    /// Prepares the next step, which begins with the first search again.
    pub(in crate::keeper) const fn rewind(&mut self) {
        self.used = 0;
    }

    /// Returns true if one of `filters` overlaps one of `others`. Long lists take several steps.
    pub(in crate::keeper) fn overlap(
        &mut self,
        filters: &[RawFilter],
        others: &[&RawFilter],
        cache: &mut Cache,
    ) -> Progress<bool> {
        let filters_per_step = 1 + 16 * STEP_COMPARISONS / (1 + others.len());
        for filter in filters.iter().skip(self.done).take(filters_per_step) {
            cache.visit(others.len());
            if others.iter().any(|other| subjects_collide(other, filter)) {
                return Progress::Done(true);
            }
            self.done += 1;
        }
        if self.done < filters.len() { Progress::More } else { Progress::Done(false) }
    }

    /// Notes the stream or consumer of the next searches. Returns true if it is another one than before: its searches then start anew.
    pub(in crate::keeper) fn turn_to(&mut self, owner: Owner) -> bool {
        if self.searched == Some(owner) {
            return false;
        }
        self.searched = Some(owner);
        self.latest = None;
        self.batch = None;
        self.forget_searches();
        true
    }

    /// Adds an item to the answer. The next item has searches of its own.
    pub(in crate::keeper) fn push(&mut self, item: Value) {
        self.items.push(item);
        self.forget_searches();
    }
}

impl Keeper {
    /// Returns the stream that a long request changes, and its last sequence when the request began.
    pub(in crate::keeper) fn scope(&mut self, name: &str) -> Result<Scope, ApiError> {
        let stream = self.catalog.stream_id(name)?;
        let last = self.state(stream)?.last;
        let scope = *self.job().scope.get_or_insert(Scope { stream, last });
        // A new stream with the same name is not meant.
        if scope.stream == stream { Ok(scope) } else { Err(ApiError::stream_not_found()) }
    }
}
