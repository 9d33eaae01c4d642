//! Looks up the subscribers of a subject, and caches the result. A cache belongs to one client session, or to the
//! traffic of one tenant and class from other brokers.
//!
//! A match that is not cached is searched for in the table. A long search takes several turns.
//!
//! Everything that stays between two turns is charged to the tenant, except short lists of subscribers. If the tenant
//! has no memory for a list, the list needs a [`Claim`], a place in a queue of such lists, from the end of its first
//! turn until it is dropped.

use std::sync::Arc;

use glocal_core::keys::TenantKey;
use glocal_core::name::{Class, OwnedName, RawName};
use glocal_core::queue::claims::{Claim, Claims};
use glocal_core::queue::session::{Dialect, SessionHandle};
use glocal_core::quota::memory::{Account, Owner};
use glocal_core::quota::work::Work;
use glocal_core::table::{Match, PartialMatch, Table};
use glocal_core::tenant::Tenant;

use crate::limits::WORK_DECISION;
use crate::message::cache::{Cache, Key, Value};

/// Divisor of a tenant's reserved memory for the largest list of its subscriptions. A search that takes several turns
/// reserves that much.
const LIST_PARTS: usize = 4;

/// Reason why the subscribers are not known yet. The search continues at the next request for the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pause {
    /// The turn is over.
    Turn,
    /// The tenant has no memory for the list, and other lists come first.
    Memory,
}

/// Cache of matches, or of decisions that include one.
#[derive(Debug)]
pub(crate) struct MatchCache<V> {
    pub(crate) entries: Cache<V>,
    search: Search,
    /// Queue for lists that cannot be charged.
    claims: Arc<Claims>,
    /// Session that is woken if it waits in that queue.
    waiter: Option<Arc<SessionHandle>>,
    /// Claim for the current search.
    search_claim: Option<Claim>,
    /// Claim for the entry that is not charged, until it is dropped.
    uncharged_claim: Option<Claim>,
    /// True if the last request must be repeated.
    is_unfinished: bool,
}

impl<V: Value> MatchCache<V> {
    /// Creates an empty cache. Its memory is charged to `account`. Lists that cannot be charged wait in `claims`, and
    /// wake `waiter` when they may continue. A cache without a `waiter` is for the messages of other brokers.
    pub(crate) fn new(account: Option<Arc<Account>>, claims: Arc<Claims>, waiter: Option<Arc<SessionHandle>>) -> Self {
        let client = waiter.as_ref().map(|session| Owner::Client(session.principal().owner_hash()));
        Self {
            entries: Cache::new(account, client.unwrap_or(Owner::OtherBrokers)),
            search: Search::default(),
            claims,
            waiter,
            search_claim: None,
            uncharged_claim: None,
            is_unfinished: false,
        }
    }

    /// Returns true if the cache belongs to an MQTT session.
    pub(crate) fn is_mqtt(&self) -> bool {
        self.waiter.as_ref().is_some_and(|session| session.dialect() == Dialect::Mqtt)
    }

    /// Returns the entry under a key, even if it is outdated.
    #[inline]
    pub(crate) fn get_mut(&mut self, key: Key<'_>) -> Option<&mut V> {
        let place = self.entries.position(key)?;
        self.entries.get_mut(place)
    }

    /// Returns the entry under a key if `is_valid` returns true for it. Otherwise `decide` returns a new entry and its
    /// memory in bytes. The flag is true for a new entry.
    ///
    /// # Errors
    /// [`Pause`], and the errors of `decide`, which are not cached.
    pub(crate) fn find<E: From<Pause>>(
        &mut self,
        key: Key<'_>,
        is_valid: impl FnOnce(&V) -> bool,
        work: &mut Work,
        decide: impl FnOnce(&mut Search, &mut Work) -> Result<(V, usize), E>,
    ) -> Result<(&V, bool), E> {
        let cached = self.entries.position(key).filter(|position| self.entries.get(*position).is_some_and(is_valid));
        let position = match cached {
            Some(position) => position,
            None => self.decide_and_put(key, work, decide)?,
        };
        self.entries.get(position).map(|entry| (entry, cached.is_none())).ok_or_else(|| Pause::Turn.into())
    }

    /// Handles a cache miss: begins or continues the search, adds its result, and returns the position of the new
    /// entry.
    fn decide_and_put<E: From<Pause>>(
        &mut self,
        key: Key<'_>,
        work: &mut Work,
        decide: impl FnOnce(&mut Search, &mut Work) -> Result<(V, usize), E>,
    ) -> Result<usize, E> {
        self.is_unfinished = true;
        if self.drop_lists(work) {
            return Err(Pause::Turn.into());
        }
        if self.search_claim.as_ref().is_some_and(|claim| !claim.is_due()) {
            return Err(Pause::Memory.into());
        }

        work.add(WORK_DECISION);
        // A search survives only if it has paused again in this turn.
        let decided = decide(&mut self.search, work);
        self.search.begun = self.search.paused.take();
        self.is_unfinished = self.search.begun.is_some();
        if decided.is_err() && !self.keep_search() {
            return Err(Pause::Turn.into());
        }
        let (entry, bytes) = decided?;
        self.put(key, entry, bytes, work).map_err(E::from)
    }

    /// Reserves memory for the rest of a paused search. Returns false if there is none and the search's claim is not
    /// due. The search is then dropped, and begins again when the claim is due.
    fn keep_search(&mut self) -> bool {
        let bytes_max = self.search.begun.as_ref().map_or(0, |begun| begun.result_bytes_max);
        let is_kept = self.entries.keep_capacity(bytes_max) || self.acquire_claim();
        if !is_kept {
            // This was the first turn, so there is little to drop.
            self.search.begun = None;
        }
        is_kept
    }

    /// Adds an entry. Without memory, it is dropped again unless its claim is due.
    fn put(&mut self, key: Key<'_>, entry: V, bytes: usize, work: &mut Work) -> Result<usize, Pause> {
        let place = self.entries.put(key, entry, bytes);
        if self.entries.is_uncharged() && !self.acquire_claim() {
            // The list is dropped at once, since the next turn may be far away. It was found in one turn.
            let mut dropping = Work::default();
            self.entries.drop_uncharged(&mut dropping);
            work.add(dropping.units());
            self.is_unfinished = true;
            return Err(Pause::Turn);
        }
        // A list that is charged needs no claim, and its place in the queue goes to the next one.
        let claim = self.search_claim.take();
        self.uncharged_claim = if self.entries.is_uncharged() { claim } else { None };
        Ok(place)
    }

    /// Joins the queue of claims. Returns true if a list may exist without memory. Otherwise the session is woken when
    /// it may.
    fn acquire_claim(&mut self) -> bool {
        self.search_claim.get_or_insert_with(|| Claim::new(&self.claims, self.waiter.as_ref())).is_due()
    }

    /// Drops removed entries and the one that is not charged. Returns true if another turn is needed.
    #[inline]
    fn drop_lists(&mut self, work: &mut Work) -> bool {
        let has_more = self.entries.drop_uncharged(work);
        if !has_more {
            self.uncharged_claim = None;
        }
        has_more
    }

    /// Drops everything that is not charged, unless the last request must be repeated. Returns true if another turn is
    /// needed.
    #[inline]
    pub(crate) fn settle(&mut self, work: &mut Work) -> bool {
        if self.is_unfinished {
            return false;
        }
        self.search_claim = None;
        self.drop_lists(work)
    }

    /// Ends a request that is not repeated.
    #[inline]
    pub(crate) fn abandon(&mut self) {
        if self.is_unfinished {
            self.is_unfinished = false;
            self.search.begun = None;
            self.entries.keep_capacity(0);
        }
    }

    /// Drops all entries. Returns true if another turn is needed.
    pub(crate) fn clear(&mut self, work: &mut Work) -> bool {
        self.abandon();
        self.entries.clear();
        self.settle(work)
    }
}

impl MatchCache<Match> {
    /// Returns the subscribers of a name, from the cache while the tenant's table is unchanged.
    ///
    /// # Errors
    /// [`Pause`].
    pub(crate) fn subscribers(
        &mut self,
        tenant: &Tenant,
        class: Class,
        name: RawName<'_>,
        work: &mut Work,
    ) -> Result<&Match, Pause> {
        let generation = tenant.generation();
        let is_valid = |found: &Match| found.generation == generation;
        // The cache is for one tenant and class, so the number in the key is not needed.
        let found = self.find((0, name.as_str().as_bytes()), is_valid, work, |search, work| {
            let found = search.find(tenant, class, name, work)?;
            let bytes = found.bytes();
            Ok::<_, Pause>((found, bytes))
        });
        found.map(|(found, _)| found)
    }
}

/// State of one search.
///
/// The result is used once even if the table has changed meanwhile. Otherwise a tenant that keeps changing its table
/// could never publish.
#[derive(Debug, Default)]
pub(crate) struct Search {
    /// Search to continue.
    begun: Option<PausedSearch>,
    /// Search that has paused in this turn.
    paused: Option<PausedSearch>,
}

/// Search that takes more than one turn.
#[derive(Debug)]
struct PausedSearch {
    tenant: TenantKey,
    class: Class,
    name: OwnedName,
    table: Arc<Table>,
    found: PartialMatch,
    /// Largest memory that the result may need, in bytes.
    result_bytes_max: usize,
}

impl Search {
    /// Returns all subscribers of a name.
    ///
    /// # Errors
    /// [`Pause::Turn`] if the turn ends first.
    pub(crate) fn find(
        &mut self,
        tenant: &Tenant,
        class: Class,
        name: RawName<'_>,
        work: &mut Work,
    ) -> Result<Match, Pause> {
        let key = tenant.key();
        let is_same = |begun: &PausedSearch| (begun.tenant, begun.class, begun.name.name()) == (key, class, name);
        let current = tenant.table();
        let (table, found, bytes_max) = match self.begun.take().filter(is_same) {
            Some(begun) => (Some(begun.table), begun.found, begun.result_bytes_max),
            None => (None, PartialMatch::new(current.routes()), tenant.memory().reserved() / LIST_PARTS),
        };
        let table = table.as_ref().unwrap_or(&current);

        match table.search(class, name, &tenant.section(), found, work) {
            Ok(found) => Ok(found),
            Err(found) => {
                // The search keeps its snapshot of the table, and continues there in the next turn.
                let name = OwnedName::from(name);
                self.paused = Some(PausedSearch {
                    tenant: key,
                    class,
                    name,
                    table: Arc::clone(table),
                    found: *found,
                    result_bytes_max: bytes_max,
                });
                Err(Pause::Turn)
            }
        }
    }
}
