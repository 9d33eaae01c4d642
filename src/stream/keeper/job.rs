//! Holds the progress of a long stream operation, such as a purge, between the short steps in which it runs.

use glocal_core::home::subjects_collide;
use glocal_core::jetstream::ApiError;
use glocal_core::name::RawFilter;
use glocal_core::time::Time;
use serde_json::Value;

use super::atomic::Commit;
use super::batch::Batch;
use super::count::Count;
use super::gate::Claim;
use super::latest::Latest;
use super::migration::Unpacking;
use super::overdue::Expiry;
use super::retained::Collected;
use super::search::{STEP_COMPARISONS, Search};
use super::sessions::Ending;
use super::{Cache, Keeper, Owner, Progress, StreamId};

/// Progress of an operation that takes several steps.
///
/// Each step runs the operation from its beginning. Its n-th search continues the n-th search of the step before.
#[derive(Debug, Default)]
pub(super) struct Job {
    searches: Vec<Search>,
    /// Number of searches that the current step has reached.
    used: usize,
    /// Next sequence to change.
    pub(super) cursor: u64,
    /// Number of items that are done.
    pub(super) done: usize,
    /// First refusal of an item, after which the others are still tried.
    pub(super) refusal: Option<ApiError>,
    /// Items of the answer so far.
    pub(super) items: Vec<Value>,
    /// Stream or consumer of the searches, see [`Self::turn_to`].
    searched: Option<Owner>,
    pub(super) scope: Option<Scope>,
    /// True if the information about a stream counts its subjects.
    pub(super) counts_subjects: bool,
    /// True if other operations may change the streams between the remaining steps.
    pub(super) may_step_aside: bool,
    /// Time until which the operation pauses, see [`Keeper::pause_until`].
    pub(super) resumes_at: Option<Time>,
    /// True if the answer has stored messages.
    pub(super) has_read: bool,
    pub(super) claim: Claim,
    /// Cost of the steps so far.
    pub(super) cost: u64,
    pub(super) count: Option<Count>,
    pub(super) latest: Option<Latest>,
    pub(super) batch: Option<Batch>,
    pub(super) ending: Ending,
    pub(super) retained: Option<Collected>,
    pub(super) unpacking: Option<Box<Unpacking>>,
    pub(super) commit: Option<Box<Commit>>,
    pub(super) expiry: Expiry,
    /// Stream of a publish.
    pub(super) publishes_to: Option<StreamId>,
    /// Value of [`super::Catalog::consumer_changes`] for which `done` filters were compared.
    pub(super) consumer_changes: u64,
    /// The same for [`super::Catalog::stream_changes`].
    pub(super) stream_changes: u64,
}

/// Messages that a long request may change, see [`Keeper::scope`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Scope {
    pub(super) stream: StreamId,
    pub(super) last: u64,
}

impl Job {
    pub(super) fn publishing_to(stream: StreamId) -> Self {
        Self { publishes_to: Some(stream), ..Self::default() }
    }

    /// Returns true if the operation relies on the result of a search, which other operations could outdate.
    pub(super) const fn has_searched(&self) -> bool {
        !self.searches.is_empty()
    }

    /// Makes the next step search again.
    pub(super) fn forget_searches(&mut self) {
        self.searches.clear();
        self.used = 0;
    }

    /// Returns the next search of this step. `begin` is called only if no earlier step has reached it.
    pub(super) fn next_search(&mut self, begin: impl FnOnce() -> Search) -> Result<&mut Search, ApiError> {
        if self.used == self.searches.len() {
            self.searches.push(begin());
        }
        let search = self.searches.get_mut(self.used).ok_or_else(ApiError::bad_request)?;
        self.used += 1;
        Ok(search)
    }

    /// Prepares the next step, which begins with the first search again.
    pub(super) const fn rewind(&mut self) {
        self.used = 0;
    }

    /// Returns true if one of `filters` overlaps one of `others`. Long lists take several steps.
    pub(super) fn overlap(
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
    pub(super) fn turn_to(&mut self, owner: Owner) -> bool {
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
    pub(super) fn push(&mut self, item: Value) {
        self.items.push(item);
        self.forget_searches();
    }
}

impl Keeper {
    /// Returns the stream that a long request changes, and its last sequence when the request began.
    pub(super) fn scope(&mut self, name: &str) -> Result<Scope, ApiError> {
        let stream = self.catalog.stream_id(name)?;
        let last = self.state(stream)?.last;
        let scope = *self.job().scope.get_or_insert(Scope { stream, last });
        // A new stream with the same name is not meant.
        if scope.stream == stream { Ok(scope) } else { Err(ApiError::stream_not_found()) }
    }
}
