//! A tenant's routing table, which finds the local sessions and remote brokers that subscribe to a subject.
//!
//! Each tenant has its own table. A published table is immutable. The control task builds the next one with structural
//! sharing, so a new subscription copies one path and not the whole table. Filters without wildcards are found by one
//! map look-up; the trie holds the rest.
//!
//! [`Table::search`] is the entry point. It has a budget of work, and pauses when the budget is spent. So a subject
//! with very many subscribers cannot prolong its tenant's turn. The search can resume because the table is immutable.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use smallvec::SmallVec;

use crate::access::bundle::Section;
use crate::home::{HomeGroup, is_for_home};
use crate::limits::{HOME_COPIES_MAX, OWN_SEARCH_NODES_MAX, SEARCH_WORK_MIN};
use crate::mesh::interest::Members;
use crate::mesh::routes::{BrokerIndex, Routes};
use crate::name::{Class, ClassSet, RawFilter, RawName};
use crate::queue::session::Subscription;
use crate::quota::work::Work;

mod choose;
mod group;
mod leaf;
mod matching;
mod shares;
mod tree;
mod trie;
mod unreached;
mod withheld;

pub use crate::mesh::interest::pulled::Resync;
pub use choose::{Health, Member, choose, choose_local};
pub use group::{GroupMatch, RemoteMembers};
use leaf::Leaf;
pub use leaf::RemoteInterest;
use matching::Search;
pub use matching::{Match, PartialMatch, SessionTarget};
pub use shares::Shares;
use trie::{Bookmark, Trie, Visitor};
pub use unreached::{FarStreams, Unreached};
pub use withheld::{Withheld, Withholding};

/// Origin of the entries for the remembered subjects of streams. No broker has this number.
const REMEMBERED: BrokerIndex = BrokerIndex(u32::MAX);

/// Brokers whose filters are not known here, see [`Table::unsynced`].
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Unsynced {
    pub(crate) brokers: Vec<BrokerIndex>,
    pub(crate) outdated: BTreeMap<BrokerIndex, Resync>,
    pub(crate) expected: BTreeSet<BrokerIndex>,
}

/// Immutable routing table.
#[derive(Clone, Debug, Default)]
pub struct Table {
    generation: u64,
    trie: Trie,
    routes: Arc<Routes>,
    in_sync: bool,
    unsynced: Arc<Unsynced>,
    is_unopened: bool,
    has_lost_streams: bool,
    far_streams: FarStreams,
    far_subjects: Arc<[RawFilter]>,
    /// Number of the current list of interest of each origin, if it is not zero. Searches ignore entries of all other
    /// lists, which are added and removed step by step.
    lists: Arc<BTreeMap<BrokerIndex, u8>>,
}

impl Table {
    /// Returns the generation, which grows with each published table whose searches may have other results. Cached
    /// matches are valid for one generation.
    pub const fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns true if the tenant's view of the mesh is complete. Only then does an empty match mean that there are no
    /// subscribers.
    pub const fn in_sync(&self) -> bool {
        self.in_sync
    }

    /// Returns the brokers that have subscribers whose filters are not known here. They receive every message, or lose
    /// it.
    pub fn unsynced(&self) -> &[BrokerIndex] {
        &self.unsynced.brokers
    }

    /// Returns the unsynced brokers of which only new subscriptions are unknown. A copy that matches none of their
    /// known filters is *speculative*.
    pub fn outdated(&self) -> &BTreeMap<BrokerIndex, Resync> {
        &self.unsynced.outdated
    }

    /// Returns true if the filters of an unsynced broker will arrive once there is a path.
    pub fn expects_filters(&self, broker: BrokerIndex) -> bool {
        self.unsynced.expected.contains(&broker)
    }

    /// Returns true if this broker is a store of the tenant, and has not read the subjects of its streams yet. A home
    /// then gets every message that a stream could store. At a site, their publishers wait.
    pub const fn is_unopened(&self) -> bool {
        self.is_unopened
    }

    /// Returns the state of this broker's knowledge about the tenant's streams at another broker.
    pub const fn far_streams(&self) -> FarStreams {
        self.far_streams
    }

    /// Returns the subjects that these streams had when they were last listed.
    pub const fn far_subjects(&self) -> &Arc<[RawFilter]> {
        &self.far_subjects
    }

    /// Returns the next hops of this tenant.
    pub const fn routes(&self) -> &Arc<Routes> {
        &self.routes
    }

    /// Returns the number of distinct filters.
    pub fn filters(&self) -> usize {
        self.trie.len()
    }

    /// Calls `visit` with the filter of each subscription here and at other brokers, until it breaks. The second
    /// argument is false for observers, and for entries that searches ignore.
    pub fn walk(&self, mut visit: impl FnMut(&str, bool) -> ControlFlow<()>) {
        let _ = self.trie.walk(&mut |filter, leaf| {
            for sub in leaf.locals_after(None) {
                visit(filter, !sub.is_observer())?;
            }
            for interest in leaf.remotes_after(None) {
                let is_current = interest.broker != REMEMBERED && interest.list == self.current_list(interest.broker);
                visit(filter, !interest.observer && is_current)?;
            }
            ControlFlow::Continue(())
        });
    }

    /// Changes the generation, because searches may have other results from now on.
    pub(crate) const fn set_generation(&mut self, generation: u64) {
        self.generation = generation;
    }

    /// Returns an empty table that replaces this one, for a tenant that has left the bundle.
    #[must_use]
    pub(crate) fn emptied(&self) -> Self {
        Self { generation: self.generation + 1, ..Self::default() }
    }

    /// Returns the number of the current list of interest of an origin.
    pub(crate) fn current_list(&self, origin: BrokerIndex) -> u8 {
        self.lists.get(&origin).copied().unwrap_or_default()
    }

    /// Replaces the current list of interest of an origin.
    pub(crate) fn set_list(&mut self, origin: BrokerIndex, number: u8) {
        Arc::make_mut(&mut self.lists).insert(origin, number);
    }

    pub(crate) fn set_routes(&mut self, routes: Arc<Routes>) {
        self.routes = routes;
    }

    pub(crate) fn has_sync(&self, unsynced: &Unsynced, in_sync: bool) -> bool {
        *self.unsynced == *unsynced && self.in_sync == in_sync
    }

    pub(crate) fn set_sync(&mut self, unsynced: Unsynced, in_sync: bool) {
        self.unsynced = Arc::new(unsynced);
        self.in_sync = in_sync;
    }

    pub(crate) const fn set_unopened(&mut self, is_unopened: bool) {
        self.is_unopened = is_unopened;
    }

    pub(crate) const fn set_lost_streams(&mut self, has_lost_streams: bool) {
        self.has_lost_streams = has_lost_streams;
    }

    pub(crate) const fn set_far_streams(&mut self, far_streams: FarStreams) {
        self.far_streams = far_streams;
    }

    pub(crate) fn set_far_subjects(&mut self, subjects: Arc<[RawFilter]>) {
        self.far_subjects = subjects;
    }

    /// Adds a subject of a stream at another broker. It stays when the interest of that broker ends.
    pub(crate) fn remember_stream_subject(&mut self, filter: &RawFilter) {
        self.add_remote(filter, &stream_subject());
    }

    pub(crate) fn forget_stream_subject(&mut self, filter: &RawFilter) {
        self.remove_remote(filter, &stream_subject());
    }

    pub(crate) fn add_local(&mut self, filter: &RawFilter, sub: Arc<Subscription>) {
        self.trie.update(filter, |leaf| leaf.insert_local(Arc::clone(&sub)));
    }

    pub(crate) fn remove_local(&mut self, filter: &RawFilter, session: u64, sid: u32) {
        self.trie.update(filter, |leaf| leaf.remove_local(session, sid));
    }

    pub(crate) fn add_remote(&mut self, filter: &RawFilter, interest: &RemoteInterest) {
        self.trie.update(filter, |leaf| leaf.insert_remote(interest));
    }

    pub(crate) fn remove_remote(&mut self, filter: &RawFilter, interest: &RemoteInterest) {
        self.trie.update(filter, |leaf| leaf.remove_remote(interest));
    }

    /// Returns the subscriptions on this broker to exactly this filter, if it has no wildcards.
    pub(crate) fn exact_subscriptions(&self, filter: &RawFilter) -> impl Iterator<Item = &Arc<Subscription>> {
        self.trie.literal(filter).into_iter().flat_map(|leaf| leaf.locals_after(None))
    }

    /// Returns a subscription of `session` that matches `name` and has an unqualified filter. Also returns the number
    /// of visited nodes, at most [`OWN_SEARCH_NODES_MAX`].
    #[must_use]
    pub fn own_subscription(&self, name: RawName<'_>, session: u64) -> (Option<&Arc<Subscription>>, u32) {
        let mut found = None;
        let nodes = self.search_own(name, session, |sub| {
            if sub.form().has_tenant() {
                return ControlFlow::Continue(());
            }
            found = Some(sub);
            ControlFlow::Break(())
        });
        (found, nodes)
    }

    /// Returns the subscriptions of `session` that match a name, at most [`HOME_COPIES_MAX`]. Also returns the number
    /// of visited nodes, at most [`OWN_SEARCH_NODES_MAX`].
    #[must_use]
    pub fn subscriptions_of(
        &self,
        session: u64,
        class: Class,
        name: RawName<'_>,
    ) -> (SmallVec<[&Arc<Subscription>; 2]>, u32) {
        let mut found = SmallVec::new();
        let nodes = self.search_own(name, session, |sub| {
            if sub.classes().contains(class) {
                found.push(sub);
            }
            if found.len() < HOME_COPIES_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        (found, nodes)
    }

    fn search_own<'t>(
        &'t self,
        name: RawName<'_>,
        session: u64,
        found: impl FnMut(&'t Arc<Subscription>) -> ControlFlow<()>,
    ) -> u32 {
        let mut search = OwnSearch { session, found, visits_left: OWN_SEARCH_NODES_MAX };
        // The bookmark is not needed, because this search is never continued.
        let _ = self.trie.search(name, false, Bookmark::default(), &mut search);
        OWN_SEARCH_NODES_MAX - search.visits_left
    }

    /// Returns all subscribers to `raw` in `class`, as sessions, queue groups and next hops. Advisories match only
    /// filters that name their first token. So a subscriber to `>` receives only messages of clients.
    #[must_use]
    pub fn find(&self, class: Class, raw: RawName<'_>, section: &Section) -> Match {
        let mut found = PartialMatch::new(&self.routes);
        loop {
            match self.search(class, raw, section, found, &mut Work::default()) {
                Ok(found) => return found,
                Err(rest) => found = *rest,
            }
        }
    }

    /// As [`Self::find`], but pauses when the turn that `work` counts is over.
    ///
    /// # Errors
    /// The state of a paused search. Pass it to the next call, on the same table.
    pub fn search(
        &self,
        class: Class,
        raw: RawName<'_>,
        section: &Section,
        found: PartialMatch,
        work: &mut Work,
    ) -> Result<Match, Box<PartialMatch>> {
        if is_for_home(raw.as_str()) {
            return Ok(found.without_subscribers(self));
        }

        // The minimum budget lets a search make progress even if the turn is over.
        let budget = work.left().max(SEARCH_WORK_MIN);
        let (found, left) = Search::new(self, (class, raw), section, found, budget).run(raw.is_advisory(class));
        work.add(budget - left);
        found
    }
}

/// Returns the entry for a remembered subject of a stream.
fn stream_subject() -> RemoteInterest {
    let queue = Some(HomeGroup::Serves.name().clone());
    RemoteInterest {
        broker: REMEMBERED,
        queue,
        classes: ClassSet::ALL,
        observer: false,
        members: Members::ONE,
        list: 0,
    }
}

/// Search for subscriptions of one session.
struct OwnSearch<F> {
    session: u64,
    /// Callback for each subscription that has not ended.
    found: F,
    /// Number of nodes and subscriptions that it may still visit.
    visits_left: u32,
}

impl<F> OwnSearch<F> {
    /// Counts one visit. Breaks if the budget is spent.
    fn spend(&mut self) -> ControlFlow<()> {
        let Some(left) = self.visits_left.checked_sub(1) else { return ControlFlow::Break(()) };
        self.visits_left = left;
        ControlFlow::Continue(())
    }
}

impl<'t, F: FnMut(&'t Arc<Subscription>) -> ControlFlow<()>> Visitor<'t> for OwnSearch<F> {
    fn node(&mut self) -> ControlFlow<()> {
        self.spend()
    }

    fn leaf(&mut self, leaf: &'t Leaf, _: bool) -> ControlFlow<()> {
        for sub in leaf.of_session(self.session) {
            self.spend()?;
            if !sub.has_reached_max() {
                (self.found)(sub)?;
            }
        }
        ControlFlow::Continue(())
    }
}

#[cfg(test)]
mod tests;
