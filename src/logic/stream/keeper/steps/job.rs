//! Holds the progress of a long stream operation, such as a purge, between the short steps in which it runs.
//!
//! A job exists only in memory. It holds the progress of the helpers that many operations call, such as searches.
//! Progress that is specific to one kind of operation is a variant of [`OperationState`].

use glocal_core::home::subjects_collide;
use glocal_core::jetstream::ApiError;
use glocal_core::name::RawFilter;
use glocal_core::time::Time;

use self::state::{OperationState, Variant};
use crate::keeper::gate::Claim;
use crate::keeper::reading::batch::BatchGet;
use crate::keeper::reading::count::Count;
use crate::keeper::reading::latest::Latest;
use crate::keeper::reading::overdue::Expiry;
use crate::keeper::reading::search::{STEP_COMPARISONS, Search};
use crate::keeper::{Cache, Keeper, Owner, Progress, StreamId};

mod state;

/// Number of pairs of filters that one step of a [`Comparison`] compares.
const STEP_FILTER_PAIRS: usize = 16 * STEP_COMPARISONS;
/// Progress of an operation that takes several steps.
///
/// Each step runs the operation from its beginning. Its n-th search continues the n-th search of the step before.
#[derive(Debug, Default)]
pub(in crate::keeper) struct Job {
    state: OperationState,

    // Scheduling and accounting.
    /// Cost of the steps so far.
    pub(in crate::keeper) cost: u64,
    /// True if other operations may change the streams between the remaining steps.
    pub(in crate::keeper) may_step_aside: bool,
    /// Time until which the operation pauses, see [`Keeper::pause_until`].
    pub(in crate::keeper) resumes_at: Option<Time>,
    /// Stream of a publish.
    pub(in crate::keeper) publishes_to: Option<StreamId>,
    /// True if the response contains stored messages.
    pub(in crate::keeper) has_read: bool,

    // Progress of the shared helpers. One operation may call several of them.
    searches: Vec<Search>,
    /// Number of searches that the current step has reached.
    searches_reached: usize,
    /// Stream or consumer of the searches, see [`Self::set_search_owner`].
    searched: Option<Owner>,
    pub(in crate::keeper) count: Option<Count>,
    pub(in crate::keeper) latest: Option<Latest>,
    pub(in crate::keeper) scope: Option<Scope>,
    pub(in crate::keeper) comparison: Comparison,
    pub(in crate::keeper) claim: Claim,
    pub(in crate::keeper) expiry: Expiry,
}

/// Stream and last sequence to which a long request is limited, see [`Keeper::scope`].
#[derive(Clone, Copy, Debug)]
pub(in crate::keeper) struct Scope {
    pub(in crate::keeper) stream: StreamId,
    pub(in crate::keeper) last: u64,
}

/// Progress of a comparison between two lists of filters.
#[derive(Debug, Default)]
pub(in crate::keeper) struct Comparison {
    /// Number of filters that overlap none of the others.
    pub(in crate::keeper) compared: usize,
    /// Value of [`crate::keeper::Catalog::stream_changes`] or [`crate::keeper::Catalog::consumer_changes`] for which
    /// the filters were compared.
    changes: u64,
}

impl Job {
    pub(in crate::keeper) fn publishing_to(stream: StreamId) -> Self {
        Self { publishes_to: Some(stream), ..Self::default() }
    }

    /// Returns the operation's own state, and initialises it with its default if it is not set.
    pub(in crate::keeper) fn state<S: Variant + Default>(&mut self) -> &mut S {
        S::find_or_insert(&mut self.state, S::default)
    }

    /// Returns the operation's own state, or `None` if no step has set it.
    pub(in crate::keeper) fn find_state<S: Variant>(&self) -> Option<&S> {
        S::find(&self.state)
    }

    /// Removes the operation's own state, so that a step can use it while it borrows the keeper. [`Self::put_state`]
    /// puts it back.
    pub(in crate::keeper) fn take_state<S: Variant>(&mut self) -> Option<S> {
        S::take(&mut self.state)
    }

    /// Sets the operation's own state.
    pub(in crate::keeper) fn put_state<S: Variant>(&mut self, state: S) {
        state.put(&mut self.state);
    }

    /// Clears the progress of one request in a set of changes. The cost, the claim and `may_step_aside` are kept,
    /// because they apply to the whole set.
    pub(in crate::keeper) fn begin_next_request(&mut self) {
        let claim = std::mem::take(&mut self.claim);
        *self = Self { claim, cost: self.cost, may_step_aside: self.may_step_aside, ..Self::default() };
    }

    /// Returns true if the operation relies on the result of a search, which other operations could invalidate.
    pub(in crate::keeper) const fn has_searched(&self) -> bool {
        !self.searches.is_empty()
    }

    /// Makes the next step search again.
    pub(in crate::keeper) fn forget_searches(&mut self) {
        self.searches.clear();
        self.searches_reached = 0;
    }

    /// Returns the next search of this step. `begin` is called only if no earlier step has reached it.
    pub(in crate::keeper) fn next_search(&mut self, begin: impl FnOnce() -> Search) -> Result<&mut Search, ApiError> {
        if self.searches_reached == self.searches.len() {
            self.searches.push(begin());
        }
        let search = self.searches.get_mut(self.searches_reached).ok_or_else(ApiError::bad_request)?;
        self.searches_reached += 1;
        Ok(search)
    }

    /// Prepares the next step, which begins with the first search again.
    pub(in crate::keeper) const fn rewind(&mut self) {
        self.searches_reached = 0;
    }

    /// Sets the stream or consumer of the next searches. If the owner has changed, discards the earlier searches and
    /// returns true.
    pub(in crate::keeper) fn set_search_owner(&mut self, owner: Owner) -> bool {
        if self.searched == Some(owner) {
            return false;
        }
        self.searched = Some(owner);
        self.latest = None;
        self.take_state::<BatchGet>();
        self.forget_searches();
        true
    }
}

impl Comparison {
    /// Returns true if one of `filters` overlaps one of `others`. Long lists take several steps.
    pub(in crate::keeper) fn overlap(
        &mut self,
        filters: &[RawFilter],
        others: &[&RawFilter],
        cache: &mut Cache,
    ) -> Progress<bool> {
        let filters_per_step = 1 + STEP_FILTER_PAIRS / (1 + others.len());
        for filter in filters.iter().skip(self.compared).take(filters_per_step) {
            cache.visit(others.len());
            if others.iter().any(|other| subjects_collide(other, filter)) {
                return Progress::Done(true);
            }
            self.compared += 1;
        }
        if self.compared < filters.len() { Progress::More } else { Progress::Done(false) }
    }

    /// Restarts the comparison if the catalog's change counter `changes` has advanced since the last step.
    pub(in crate::keeper) const fn restart_if_changed(&mut self, changes: u64) {
        if self.changes != changes {
            *self = Self { compared: 0, changes };
        }
    }
}

impl Keeper {
    /// Returns the stream that a long request changes, and its last sequence when the request began.
    pub(in crate::keeper) fn scope(&mut self, name: &str) -> Result<Scope, ApiError> {
        let stream = self.catalog.stream_id(name)?;
        let last = self.state(stream)?.last;
        let scope = *self.job().scope.get_or_insert(Scope { stream, last });
        // The request must not affect a stream that was deleted and created again meanwhile.
        if scope.stream == stream { Ok(scope) } else { Err(ApiError::stream_not_found()) }
    }
}
