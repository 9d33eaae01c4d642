//! Looks a subject up in the routing table, and collects the sessions, queue groups and next hops that get its
//! messages.
//!
//! [`Search`] visits each matching filter, and sorts its subscribers into a [`PartialMatch`]. At the end, it adds the
//! brokers whose filters are not known here, groups the target brokers by next hop, and returns the [`Match`].

use std::collections::BTreeSet;
use std::hash::Hash;
use std::ops::ControlFlow;
use std::sync::Arc;

use hashbrown::HashMap;
use smallvec::SmallVec;

use super::group::{GroupMatch, RemoteMembers};
use super::leaf::{Leaf, RemoteInterest, SubKey, key};
use super::trie::{Bookmark, Visitor};
use super::withheld::{Withheld, Withholding};
use super::{FarStreams, REMEMBERED, Resync, Shares, Table, Unreached};
use crate::access::bundle::Section;
use crate::access::identity::Role;
use crate::deny::Deny;
use crate::home::{HomeGroup, escapes_wildcard, may_be_stored};
use crate::limits::{WORK_DROPPED, WORK_FOUND, WORK_FOUND_MEMBER, WORK_TABLE_NODE};
use crate::mesh::routes::{BrokerIndex, EdgeTargets, Routes};
use crate::mqtt::ESCAPED_DOLLAR;
use crate::mqtt::share::ShareId;
use crate::mqtt::stored::Interest;
use crate::name::{Class, ClassSet, NameForm, QueueGroup, RawName};
use crate::queue::session::{SessionHandle, Subscription};
use crate::quota::work::Work;

/// Weight of the allocation of a [`Withheld`], in list entries.
const WITHHELD_WEIGHT: usize = 3;
/// Weight of each queue group in a [`Withheld`], in list entries.
const WITHHELD_GROUP_WEIGHT: usize = 2;
/// Weight of the allocation of an [`Unreached`], in list entries.
const UNREACHED_WEIGHT: usize = 2;
/// Estimated average size of a list entry. Many entries are only a pointer.
const ENTRY_BYTES: usize = size_of::<SessionTarget>().div_ceil(2);

/// Session with its plain subscriptions that matched.
#[derive(Debug)]
pub struct SessionTarget {
    /// The session.
    pub session: Arc<SessionHandle>,
    /// Form in which these subscriptions expect names.
    pub form: NameForm,
    /// The subscriptions.
    pub subs: SmallVec<[Arc<Subscription>; 2]>,
}

/// All subscribers to one name.
#[derive(Debug)]
pub struct Match {
    /// The table's generation.
    pub generation: u64,
    /// Sessions with plain subscriptions.
    pub sessions: Vec<SessionTarget>,
    /// Queue groups. One member of each receives the message.
    pub groups: Vec<GroupMatch>,
    group_index: ListIndex<QueueGroup>,
    /// Next hops towards brokers with plain subscribers.
    pub edges: Vec<EdgeTargets>,
    /// Unreachable brokers with plain subscribers. Messages of acknowledged classes are kept for them.
    pub missed: Vec<BrokerIndex>,
    /// Subscribers at unreachable brokers, for which messages are lost. Few names have any.
    pub unreached: Option<Box<Unreached>>,
    /// Target brokers that have only observers.
    pub observers: Vec<BrokerIndex>,
    /// Other target brokers whose plain subscribers may all lose messages, in a reliable class.
    pub lossy: Vec<BrokerIndex>,
    /// Target brokers that get a message of a reliable class only because their filters are
    /// [outdated](Table::outdated).
    pub speculative: Box<[BrokerIndex]>,
    /// Target brokers whose filters are still on their way. They may have further queue groups.
    pub unresolved: Box<[BrokerIndex]>,
    /// Brokers that want the name if they are the tenant's home. `None` is this broker.
    pub homes: Vec<(Option<BrokerIndex>, HomeGroup)>,
    /// Interest of this broker's store of MQTT sessions.
    pub queued: Interest,
    /// MQTT shared subscriptions with persistent members, in a reliable class.
    pub shares: Option<Box<Shares>>,
    /// True if this broker has not read the subjects of its streams yet, so that [`Self::homes`] lists this broker
    /// whatever the name is.
    pub is_unopened: bool,
    /// True if the store on this broker has lost its streams, so that any name may be that of a missing one.
    pub has_lost_streams: bool,
    /// True if the name matches a subject of a stream at another broker, as far as this broker remembers.
    pub is_stored_far: bool,
    /// Knowledge about the streams at another broker.
    pub far_streams: FarStreams,
    /// True if a responder matched. Observers are not responders.
    pub responders: bool,
    /// True if another broker gets the message for a plain subscriber that is no observer, or because its filters are
    /// not known here.
    pub far_responders: bool,
    /// True if the tenant's view of the mesh was complete.
    pub in_sync: bool,
    /// Next hops, for the chosen members of groups.
    pub routes: Arc<Routes>,
    /// Subscriptions on this broker whose agents may not read the name. Few names have any.
    pub withheld: Option<Box<Withheld>>,
    /// Number of matching subscriptions, both local and announced by other brokers.
    subscriptions: usize,
}

impl Match {
    /// Returns the members of a queue group.
    #[must_use]
    pub fn group(&self, name: &QueueGroup) -> Option<&GroupMatch> {
        self.groups.get(self.group_index.find(&self.groups, name, |group| group.name == *name)?)
    }

    /// Returns true if an unreachable broker may have a stream for the name, because its subjects are not known here.
    #[must_use]
    pub fn may_be_stored_far(&self) -> bool {
        self.far_streams == FarStreams::Unknown && !self.routes.outages().is_empty()
    }

    /// Returns true if a stream, a stored session or a subscriber wants the name, even if it is out of reach now.
    #[must_use]
    pub fn has_receiver(&self) -> bool {
        let is_stored = !self.homes.is_empty() || self.is_stored_far || self.queued != Interest::NONE;
        let is_wanted_here = !self.sessions.is_empty() || !self.groups.is_empty() || self.shares.is_some();
        let is_missed = self.unreached.as_ref().is_some_and(|unreached| !unreached.known.is_empty());
        is_stored || is_wanted_here || is_missed || !self.edges.is_empty() || !self.missed.is_empty()
    }

    /// Removes the unreachable brokers that are only presumed to want the name.
    pub fn forget_presumed(&mut self) {
        let (mut presumed, reachable): (Vec<_>, _) = self.unresolved.iter().partition(|at| self.missed.contains(at));
        self.unresolved = reachable.into();
        if let Some(unreached) = &mut self.unreached {
            unreached.copies -= unreached.presumed.len();
            presumed.append(&mut unreached.presumed);
        }
        self.missed.retain(|broker| !presumed.contains(broker));
        self.unreached.take_if(|unreached| unreached.copies == 0);
    }

    /// Returns the approximate number of entries in all lists.
    pub fn weight(&self) -> usize {
        let withheld = self
            .withheld
            .as_ref()
            .map_or(0, |withheld| WITHHELD_WEIGHT + WITHHELD_GROUP_WEIGHT * withheld.group_count());
        1 + self.subscriptions
            + self.sessions.len()
            + self.groups.len()
            + self.shares.as_deref().map_or(0, Shares::len)
            + self.edges.len()
            + self.homes.len()
            + self.unresolved.len()
            + self
                .unreached
                .as_ref()
                .map_or(0, |unreached| UNREACHED_WEIGHT + unreached.known.len() + unreached.presumed.len())
            + withheld
    }

    /// Frees a part of the memory, until the budget of `work` is spent. Returns true if more is left.
    pub fn dismantle(&mut self, work: &mut Work) -> bool {
        /// Number of subscriptions that are freed between two checks of the budget.
        const PIECE: usize = 64;
        while !work.is_spent() {
            let dropped = if let Some(session) = self.sessions.last_mut() {
                let left = session.subs.len().saturating_sub(PIECE);
                let dropped = session.subs.drain(left..).len();
                if left == 0 {
                    self.sessions.pop();
                }
                dropped
            } else if let Some(group) = self.groups.last_mut() {
                let left = group.locals.len().saturating_sub(PIECE);
                let dropped = group.locals.drain(left..).len();
                if left == 0 {
                    self.groups.pop();
                }
                dropped
            } else if let Some(map) = self.group_index.0.pop() {
                map.len()
            } else if let Some(withheld) = &mut self.withheld
                && withheld.free_group()
            {
                1
            } else {
                return false;
            };
            work.add_many(1 + dropped, WORK_DROPPED);
        }
        true
    }

    /// Returns the approximate memory on the heap, in bytes.
    pub fn bytes(&self) -> usize {
        self.weight() * ENTRY_BYTES
    }
}

/// Index of a list by key. A short list is searched directly. There are several small maps, because growing a large one
/// takes longer than a turn.
#[derive(Debug)]
struct ListIndex<K>(Vec<HashMap<K, usize>>);

impl<K> Default for ListIndex<K> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<K: Eq + Hash> ListIndex<K> {
    /// Maximum length of a list that is searched directly.
    const LINEAR_SEARCH_MAX: usize = 8;
    /// Maximum number of items in one map.
    const MAP_ITEMS_MAX: usize = 4_096;

    /// Returns the index of an item. The last item is tried first.
    fn find<T>(&self, items: &[T], key: &K, has_key: impl Fn(&T) -> bool) -> Option<usize> {
        if items.len() <= Self::LINEAR_SEARCH_MAX {
            return items.iter().rposition(has_key);
        }
        if items.last().is_some_and(has_key) {
            return Some(items.len() - 1);
        }
        self.0.iter().find_map(|map| map.get(key).copied())
    }

    /// Adds the last item to the index.
    fn add_last<T>(&mut self, items: &[T], key: impl Fn(&T) -> K) {
        let unknown = match items.len().saturating_sub(Self::LINEAR_SEARCH_MAX) {
            0 => return,
            // The list has just become too long for a direct search, so none of its items is indexed yet.
            1 => items.len(),
            _ => 1,
        };
        if self.0.last().is_none_or(|map| map.len() >= Self::MAP_ITEMS_MAX) {
            self.0.push(HashMap::new());
        }
        if let Some(map) = self.0.last_mut() {
            map.extend(items.iter().enumerate().rev().take(unknown).map(|(place, item)| (key(item), place)));
        }
    }
}

/// State of a paused search: the matches so far, and the place to continue.
#[derive(Debug)]
pub struct PartialMatch {
    bookmark: Bookmark,
    /// Last entry that was taken from the current leaf. Remote ones come after all local ones.
    after_local: Option<SubKey>,
    after_remote: Option<RemoteInterest>,
    /// The result, as far as it is known.
    matched: Match,
    /// Index of the sessions by number and form of names.
    session_index: ListIndex<(u64, NameForm)>,
    /// Target brokers with plain subscribers. The list may have duplicates until the search finishes.
    brokers: Vec<BrokerIndex>,
    /// Those of `brokers` with a subscriber that is neither an observer nor lossy.
    responding: Vec<BrokerIndex>,
    /// Unreachable brokers with plain subscribers.
    unreached: BTreeSet<BrokerIndex>,
    /// True if a queue group has a member at an unreachable broker.
    has_unreached_members: bool,
}

impl PartialMatch {
    /// Returns the state before the search, with the routes of the table.
    #[must_use]
    pub fn new(routes: &Arc<Routes>) -> Self {
        Self {
            bookmark: Bookmark::default(),
            after_local: None,
            after_remote: None,
            matched: Match::new(Arc::clone(routes)),
            session_index: ListIndex::default(),
            brokers: Vec::new(),
            responding: Vec::new(),
            unreached: BTreeSet::new(),
            has_unreached_members: false,
        }
    }
}

/// Search for all subscribers to a name.
pub(super) struct Search<'t> {
    table: &'t Table,
    class: Class,
    raw: RawName<'t>,
    section: &'t Section,
    found: PartialMatch,
    /// Work that the search may still do before it pauses, in units.
    work_left: u32,
}

impl<'t> Visitor<'t> for Search<'t> {
    fn node(&mut self) -> ControlFlow<()> {
        self.spend(WORK_TABLE_NODE)
    }

    fn leaf(&mut self, leaf: &'t Leaf, has_leading_star: bool) -> ControlFlow<()> {
        // A stream whose subject begins with `*` does not store the subjects that escape wildcards.
        let skips_streams = has_leading_star && escapes_wildcard(self.raw.as_str());
        let after_local = self.found.after_local.take();
        let after_remote = self.found.after_remote.take();
        // A search that has paused among the remote entries has taken all local ones.
        if after_remote.is_none() {
            for sub in leaf.locals_after(after_local) {
                if !(skips_streams && is_stream_group(sub.queue())) {
                    self.add_local(sub);
                }
                if self.spend(work_found(sub.queue())).is_break() {
                    self.found.after_local = Some(key(sub));
                    return ControlFlow::Break(());
                }
            }
        }

        for interest in leaf.remotes_after(after_remote.as_ref()) {
            if !(skips_streams && (interest.broker == REMEMBERED || is_stream_group(interest.queue.as_ref()))) {
                self.add_remote(interest);
            }
            if self.spend(work_found(interest.queue.as_ref())).is_break() {
                self.found.after_remote = Some(interest.clone());
                return ControlFlow::Break(());
            }
        }
        ControlFlow::Continue(())
    }
}

fn is_stream_group(queue: Option<&QueueGroup>) -> bool {
    queue.and_then(HomeGroup::of) == Some(HomeGroup::Serves)
}

/// Returns the work for one match. Members of queue groups cost more, since they are sorted by group.
const fn work_found(queue: Option<&QueueGroup>) -> u32 {
    if queue.is_some() { WORK_FOUND_MEMBER } else { WORK_FOUND }
}

impl<'t> Search<'t> {
    pub(super) const fn new(
        table: &'t Table,
        (class, raw): (Class, RawName<'t>),
        section: &'t Section,
        found: PartialMatch,
        work_left: u32,
    ) -> Self {
        Self { table, class, raw, section, found, work_left }
    }

    /// Searches until everything is found or the permitted work is done. Also returns the remaining work. With
    /// `skips_leading_wildcards`, filters that begin with a wildcard do not match.
    pub(super) fn run(mut self, skips_leading_wildcards: bool) -> (Result<Match, Box<PartialMatch>>, u32) {
        let table = self.table;
        let raw = self.raw;
        let bookmark = self.found.bookmark;
        let ended = table.trie.search(raw, skips_leading_wildcards, bookmark, &mut self);
        let left = self.work_left;
        match ended {
            ControlFlow::Continue(()) => (Ok(self.finish()), left),
            ControlFlow::Break(bookmark) => (Err(Box::new(PartialMatch { bookmark, ..self.found })), left),
        }
    }

    const fn spend(&mut self, units: u32) -> ControlFlow<()> {
        if self.work_left < units {
            return ControlFlow::Break(());
        }
        self.work_left -= units;
        ControlFlow::Continue(())
    }

    fn add_local(&mut self, sub: &Arc<Subscription>) {
        if let Some(group) = sub.queue().and_then(HomeGroup::of) {
            return self.found.matched.homes.push((None, group));
        }
        // A session store subscribes with its interest as the tag. It also wants some messages of the other classes.
        if let [bits] = *sub.tag()
            && sub.session().principal().role() == Role::Internal
        {
            return self.add_session_store(sub, Interest(bits));
        }

        if !sub.classes().contains(self.class) {
            return;
        }
        if let Err(reason) = self.section.check_subscriber(sub.session().principal(), sub.raw(), self.raw) {
            return self.found.matched.withhold(sub, reason);
        }

        self.found.matched.responders |= !sub.is_observer();
        self.found.matched.subscriptions += 1;
        match sub.queue() {
            Some(name) => self.found.matched.update_group(name, |group| group.locals.push(Arc::clone(sub))),
            None => self.found.add_plain(sub),
        }
    }

    fn add_session_store(&mut self, sub: &Subscription, interest: Interest) {
        let matched = &mut self.found.matched;
        match sub.queue().and_then(ShareId::of_stand_in) {
            None => matched.queued = matched.queued.with(interest),
            Some(share) if self.class.is_reliable() => {
                let is_hidden = self.raw.as_str().starts_with(ESCAPED_DOLLAR)
                    && matches!(sub.raw().tokens().next(), Some("*" | ">"));
                matched.shares.get_or_insert_default().add_stand_in(share, interest, is_hidden);
            }
            Some(_) => {}
        }
    }

    fn add_remote(&mut self, interest: &RemoteInterest) {
        if interest.broker == REMEMBERED {
            self.found.matched.is_stored_far = true;
            return;
        }
        let is_current = self.table.current_list(interest.broker) == interest.list;
        if !is_current || !interest.classes.contains(self.class) {
            return;
        }
        if let Some(group) = interest.queue.as_ref().and_then(HomeGroup::of) {
            return self.found.matched.homes.push((Some(interest.broker), group));
        }
        if !self.table.routes.may_read(interest.broker, self.raw) {
            return;
        }
        // The way through the stores outlasts an outage, so this broker's store takes the jobs if it can.
        let share = interest.queue.as_ref().and_then(ShareId::of_stand_in);
        if share.is_some_and(|share| self.found.matched.stands_in_for(share)) {
            return;
        }
        if !self.receives_class(interest.broker) {
            return self.note_unreached(interest);
        }
        if let Some(share) = share {
            self.found.matched.shares.get_or_insert_default().add_far(share);
        }

        self.found.matched.responders |= !interest.observer;
        self.found.matched.subscriptions += 1;
        match &interest.queue {
            Some(name) => {
                let remote = RemoteMembers::new(interest.broker, interest.members.count(), &self.table.routes);
                self.found.matched.update_group(name, |group| group.add_remote(remote));
            }
            None => {
                self.found.brokers.push(interest.broker);
                match (interest.observer, interest.classes) {
                    (true, _) => {}
                    (false, ClassSet::RELIABLE) => self.found.matched.lossy.push(interest.broker),
                    (false, _) => self.found.responding.push(interest.broker),
                }
            }
        }
    }

    /// Returns true if the broker gets messages of this class: it is reachable, or it became unreachable a short time
    /// ago and the class is acknowledged.
    fn receives_class(&self, broker: BrokerIndex) -> bool {
        let routes = &self.table.routes;
        if self.class.is_reliable() { routes.is_routed_or_missed(broker) } else { routes.hop(broker).is_some() }
    }

    /// Notes interest of an unreachable broker that is still remembered. Observers do not count.
    fn note_unreached(&mut self, interest: &RemoteInterest) {
        if interest.observer || !self.table.routes.is_remembered(interest.broker) {
            return;
        }
        match &interest.queue {
            Some(name) => {
                self.found.has_unreached_members = true;
                self.found.matched.update_group(name, |group| group.unreached_at = Some(interest.broker));
            }
            None => {
                self.found.unreached.insert(interest.broker);
            }
        }
    }

    /// Returns true if an unsynced broker is unreachable, and may want the name although no known filter matches it.
    fn is_presumed(&self, broker: BrokerIndex) -> bool {
        let routes = &self.table.routes;
        let is_known = self.found.unreached.contains(&broker) || self.found.brokers.contains(&broker);
        if is_known || !routes.is_remembered(broker) {
            return false;
        }
        // Few subscribers want replies or advisories, and each connection would count as a loss.
        may_be_stored(self.raw) && !self.raw.is_advisory(self.class) && routes.may_read(broker, self.raw)
    }

    /// Returns true if messages are kept for a presumed subscriber, as they are for a known one. An outdated list lacks
    /// only new subscriptions, which have no such guarantee.
    fn is_kept_for(&self, broker: BrokerIndex) -> bool {
        self.receives_class(broker) && !self.table.outdated().contains_key(&broker)
    }

    /// Returns the subscribers that lose each message, if there are any. They include the `presumed` ones.
    fn take_unreached(&mut self, presumed: Vec<BrokerIndex>) -> Option<Box<Unreached>> {
        let mut known = std::mem::take(&mut self.found.unreached);
        let mut copies = known.len() + presumed.len();

        if self.found.has_unreached_members {
            for group in self.found.matched.groups.iter().filter(|group| group.is_unreached()) {
                copies += 1;
                known.extend(group.unreached_at.filter(|broker| !presumed.contains(broker)));
            }
        }
        if copies == 0 {
            return None;
        }
        Some(Box::new(Unreached { copies, known, presumed }))
    }

    /// Completes the result after the last matching filter.
    fn finish(mut self) -> Match {
        let presumed: Vec<_> = self.table.unsynced().iter().copied().filter(|at| self.is_presumed(*at)).collect();
        let presumed_missed: Vec<_> = presumed.iter().copied().filter(|broker| self.is_kept_for(*broker)).collect();
        // A kept copy reaches queue groups only if the filters follow.
        let is_served = |broker: &BrokerIndex| self.is_kept_for(*broker) && self.table.expects_filters(*broker);
        let presumed = presumed.into_iter().filter(|broker| !is_served(broker)).collect();
        let unreached = self.take_unreached(presumed);
        let mut unsynced = self.unsynced_targets();
        self.add_presumed_homes(&unsynced);
        // This comes before the unsynced brokers are added to `responding`. If the known subscribers of one are all
        // lossy, it must stay in `lossy`, so that it does not slow publishers.
        self.found.resolve_lossy();

        let Self { table, found, class, .. } = self;
        let PartialMatch { mut matched, mut brokers, mut responding, .. } = found;
        if class.is_reliable() {
            let is_speculative =
                |broker: &BrokerIndex| table.outdated().contains_key(broker) && !responding.contains(broker);
            matched.speculative = unsynced.iter().copied().filter(is_speculative).collect();
        } else {
            // Without acknowledgements, the backlog on the path is unknown. So time limits the speculation.
            unsynced.retain(|broker| table.outdated().get(broker) != Some(&Resync::Overdue));
        }
        // Unsynced brokers receive every message, and may have responders.
        unsynced.extend(&presumed_missed);
        let is_unknown = |at: &BrokerIndex| table.expects_filters(*at) && !table.outdated().contains_key(at);
        matched.unresolved = unsynced.iter().copied().filter(is_unknown).collect();
        brokers.extend(&unsynced);
        responding.extend(unsynced);

        let routes = &table.routes;
        for group in &mut matched.groups {
            group.mark_candidates(routes);
        }
        if let Some(shares) = &mut matched.shares {
            shares.count_live_members(&matched.groups);
        }

        // A target broker without a responder has only observers.
        brokers.sort_unstable();
        brokers.dedup();
        responding.sort_unstable();
        let observes = |broker: &&BrokerIndex| responding.binary_search(broker).is_err();
        let observers = brokers.iter().filter(observes).copied().collect();
        Match {
            generation: table.generation,
            missed: brokers.iter().copied().filter(|broker| routes.hop(*broker).is_none()).collect(),
            unreached,
            edges: routes.by_edge(&brokers),
            observers,
            far_responders: !responding.is_empty(),
            in_sync: table.in_sync,
            is_unopened: table.is_unopened(),
            has_lost_streams: table.has_lost_streams,
            far_streams: table.far_streams,
            ..matched
        }
    }

    /// Returns the reachable brokers whose filters are not known here, and that may read the name.
    fn unsynced_targets(&self) -> Vec<BrokerIndex> {
        let routes = &self.table.routes;
        let reachable = self.table.unsynced().iter().copied().filter(|broker| routes.hop(*broker).is_some());
        reachable.filter(|broker| routes.may_read(*broker, self.raw)).collect()
    }

    /// Adds the brokers that may have a stream for the name, because the subjects of their streams are not known here.
    fn add_presumed_homes(&mut self, unsynced: &[BrokerIndex]) {
        let homes = &mut self.found.matched.homes;
        if let Some(terms) = &self.section.streams {
            for broker in unsynced {
                // A broker that stands by would refuse every request, even one that a subscriber answers.
                if !terms.home.is_cell() || self.table.routes.term(*broker).is_some() {
                    homes.push((Some(*broker), HomeGroup::Serves));
                }
            }
        }
        if self.table.is_unopened() {
            homes.push((None, HomeGroup::Serves));
        }
    }
}

impl Match {
    fn new(routes: Arc<Routes>) -> Self {
        Self {
            generation: 0,
            sessions: Vec::new(),
            groups: Vec::new(),
            group_index: ListIndex(Vec::new()),
            edges: Vec::new(),
            missed: Vec::new(),
            unreached: None,
            observers: Vec::new(),
            lossy: Vec::new(),
            speculative: Box::default(),
            unresolved: Box::default(),
            homes: Vec::new(),
            queued: Interest::NONE,
            shares: None,
            is_unopened: false,
            has_lost_streams: false,
            is_stored_far: false,
            far_streams: FarStreams::Unknown,
            responders: false,
            far_responders: false,
            in_sync: false,
            routes,
            withheld: None,
            subscriptions: 0,
        }
    }

    #[cold]
    fn withhold(&mut self, sub: &Subscription, reason: Deny) {
        let copy = Withholding { reason, subscriber: Arc::clone(sub.session().principal()), copies: 1 };
        let is_served = sub.queue().is_some_and(|name| self.group(name).is_some());
        let withheld = self.withheld.get_or_insert_default();
        match sub.queue() {
            Some(name) => withheld.add_member(name, copy, is_served),
            None => withheld.add_plain(copy),
        }
    }

    /// Calls `add` to add members to a group.
    fn update_group(&mut self, name: &QueueGroup, add: impl FnOnce(&mut GroupMatch)) {
        let known = self.group_index.find(&self.groups, name, |group| group.name == *name);
        let place = if let Some(place) = known {
            place
        } else {
            self.groups.push(GroupMatch::new(name.clone()));
            self.group_index.add_last(&self.groups, |group| group.name.clone());
            if let Some(withheld) = &mut self.withheld {
                withheld.mark_served(name);
            }
            self.groups.len() - 1
        };
        if let Some(group) = self.groups.get_mut(place) {
            add(group);
        }
    }
}

impl PartialMatch {
    /// Returns the result for a name that no subscription can match.
    pub(super) fn without_subscribers(self, table: &Table) -> Match {
        Match { generation: table.generation, in_sync: true, ..self.matched }
    }

    /// Keeps in `lossy` only the brokers without another responder, and then counts them as responding.
    fn resolve_lossy(&mut self) {
        let Self { matched, responding, .. } = self;
        if matched.lossy.is_empty() {
            return;
        }
        responding.sort_unstable();
        matched.lossy.sort_unstable();
        matched.lossy.dedup();
        matched.lossy.retain(|broker| responding.binary_search(broker).is_err());
        responding.extend(&matched.lossy);
    }

    fn add_plain(&mut self, sub: &Arc<Subscription>) {
        let sessions = &mut self.matched.sessions;
        let key = |target: &SessionTarget| (target.session.id(), target.form);
        let wanted = (sub.session().id(), sub.form());
        let known = self.session_index.find(sessions, &wanted, |target| key(target) == wanted);
        if let Some(target) = known.and_then(|place| sessions.get_mut(place)) {
            return target.subs.push(Arc::clone(sub));
        }
        let subs = SmallVec::from_iter([Arc::clone(sub)]);
        sessions.push(SessionTarget { session: Arc::clone(sub.session()), form: sub.form(), subs });
        self.session_index.add_last(sessions, key);
    }
}
