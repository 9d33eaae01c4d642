//! Exchanges *interest*, the filters of a tenant's subscribers, with other brokers. A broker with a publisher of the
//! tenant *follows* each *origin*, a broker with subscribers: it requests the origin's list of filters, and then
//! receives the changes to that list.
//!
//! The view of a tenant is complete if all neighbours have sent their known presence, and every reachable origin has
//! sent its list. An origin whose list is incomplete here receives all messages and filters them itself.
//!
//! A broker without a publisher follows only the tenant's home and sites, to learn their deliver subjects. It does so
//! while a local subscription may listen to a push consumer. Such a broker also follows the home after each presence
//! record of the home ([`survey`]), and keeps the lists of brokers that an outage has made unreachable.
//!
//! If the home is a cell, all its brokers are followed. When one of them takes over (begins a *term*), its list is
//! requested again. The announcement of the term may overtake the subjects of the streams. Until the subjects have
//! arrived, no client may get a "no responders" error.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::RecordError;
use super::deliver_subjects::Announcer;
use super::homes::{
    awaits_takeover, find_home_broker, is_partitioned_from_home, may_be_site, remote_homes, remote_sites,
};
use super::mesh::Mesh;
use super::presence::{PresenceChange, Presences};
use super::stream_subjects::StreamSubjects;
use super::tables::{ListId, Tables};
use crate::count::Drop;
use crate::home_broker::HomeBroker;
use crate::keys::TenantKey;
use crate::limits::{INTEREST_FILTERS_MAX, INTEREST_PULLERS_MAX, PUBLISH_WAIT_MS, PUBLISHER_IDLE_MS};
use crate::mesh::interest::pulled::{RemoteInterest, Trust, UpdateOutcome};
use crate::mesh::interest::stream::{Pull, Streams, Update};
use crate::mesh::interest::{Change, Interest, LocalInterest};
use crate::mesh::routes::BrokerIndex;
use crate::name::Class;
use crate::table::{Resync, Unsynced};
use crate::time::{Time, Timers};

mod inboxes;
mod survey;

/// A message to another broker of a tenant's mesh, at any distance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// Request to an origin for its interest.
    Pull(Pull),
    /// Interest of this broker, for a broker that has requested it.
    Update(Update),
}

/// A message with its tenant and target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoutedControl {
    /// Tenant to which the message is charged.
    pub tenant: TenantKey,
    /// Broker that receives the message.
    pub target: BrokerIndex,
    /// The message.
    pub message: Message,
}

impl RoutedControl {
    const fn pull(tenant: TenantKey, origin: BrokerIndex, pull: Pull) -> Self {
        Self { tenant, target: origin, message: Message::Pull(pull) }
    }
}

/// Interest in one tenant.
#[derive(Debug, Default)]
struct TenantInterest {
    local: LocalInterest,
    streams: Streams,
    /// True if the list includes the interest of observers of all tenants. The first follower's request sets it.
    includes_observers: bool,
    following: Option<Following>,
    /// Number of subscriptions here that may listen to a push consumer.
    listener_candidates: usize,
    /// Homes that have stopped cleanly, with their last incarnation. Their presence stands only for their streams, until
    /// the list of a later incarnation has arrived.
    stopped: BTreeMap<BrokerIndex, u64>,
}

impl TenantInterest {
    /// Returns true if a subscription here may listen to a push consumer on another broker.
    fn needs_home(&self, mesh: &Mesh, tenant: TenantKey) -> bool {
        self.listener_candidates > 0
            && !(remote_homes(mesh, tenant).is_empty() && remote_sites(mesh, tenant).is_empty())
    }

    /// Returns the tenant's next deadline.
    fn wakes_at(&self) -> Option<Time> {
        let origins = self.following.iter().flat_map(|following| following.origins.values());
        let requests = origins.filter(|followed| followed.is_reachable).map(|followed| followed.pulled.wakes_at());
        requests.chain(self.following.as_ref().and_then(Following::ends_at)).chain(self.streams.wakes_at()).min()
    }
}

/// Interest of other brokers, while there is a publisher or a possible listener here.
#[derive(Debug)]
struct Following {
    /// True if all present brokers are followed, and false if only the home is.
    follows_all: bool,
    /// Time at which following began, or was extended to all brokers.
    since: Time,
    /// Time of the first reply for another broker. From then on, brokers without presence are followed for their
    /// inboxes.
    replies_since: Option<Time>,
    /// Sessions that publish for the tenant.
    publishers: BTreeSet<u64>,
    /// Time of the latest reason to keep following: a publisher closed, the home sent a presence record, or an origin
    /// became reachable again.
    idle_since: Time,
    origins: BTreeMap<BrokerIndex, FollowedOrigin>,
    /// Broker of the home at the last refresh.
    home_broker: Option<HomeBroker>,
}

impl Following {
    const fn of_home(now: Time) -> Self {
        Self {
            follows_all: false,
            since: now,
            replies_since: None,
            publishers: BTreeSet::new(),
            idle_since: now,
            origins: BTreeMap::new(),
            home_broker: None,
        }
    }

    /// Notes the broker of the home, and marks its list as incomplete if it has begun a new term.
    fn follow_home_broker(&mut self, home_broker: Option<HomeBroker>) {
        let before = std::mem::replace(&mut self.home_broker, home_broker);
        if let Some(HomeBroker { broker, term: Some(1..) }) = home_broker
            && before != home_broker
            && let Some(followed) = self.origins.get_mut(&broker)
        {
            followed.pulled.mark_incomplete();
            // The list that the broker had as a standby lacks the streams and stored sessions.
            followed.pulled.set_baseline(false);
        }
    }

    /// Follows `origin` for this purpose. An origin that is followed already keeps its list.
    fn follow(&mut self, mesh: &Mesh, tenant: TenantKey, origin: BrokerIndex, purpose: Purpose, homes: &[BrokerIndex]) {
        // If publishers have already proceeded without an origin, all its subscriptions count as new to them.
        let is_publishing = self.follows_all && mesh.now >= self.since.plus_millis(PUBLISH_WAIT_MS);
        let followed = self.origins.entry(origin).or_insert_with(|| {
            let account = mesh.tables.tenants.by_key(tenant).map(|tenant| Arc::clone(tenant.memory()));
            let mut pulled = RemoteInterest::new(mesh.tables.list_number(tenant, origin), account);
            pulled.set_baseline(is_publishing && !homes.contains(&origin));
            FollowedOrigin { pulled, is_reachable: mesh.tables.routes(tenant).hop(origin).is_some(), purpose }
        });
        followed.purpose = purpose;
    }

    /// Stops following the origins that are not in `wanted`. Adds their closing requests to `routed`.
    fn retain_origins(
        &mut self,
        wanted: &BTreeSet<BrokerIndex>,
        tables: &mut Tables,
        tenant: TenantKey,
        routed: &mut Vec<RoutedControl>,
    ) {
        self.origins.retain(|origin, followed| {
            let stays = wanted.contains(origin);
            if !stays {
                followed.end(tables, tenant, *origin, routed);
            }
            stays
        });
    }

    /// Returns the origins whose lists lack only new subscriptions.
    fn outdated(&self) -> BTreeMap<BrokerIndex, Resync> {
        let outdated = |(origin, followed): (&BrokerIndex, &FollowedOrigin)| match followed.pulled.trust() {
            Trust::Outdated(resync) if followed.is_required() => Some((*origin, resync)),
            _ => None,
        };
        self.origins.iter().filter_map(outdated).collect()
    }

    /// Returns those of the `unsynced` origins whose lists are requested, and fit into the tenant's memory so far.
    fn expected(&self, unsynced: &[BrokerIndex]) -> BTreeSet<BrokerIndex> {
        let is_expected =
            |origin: &BrokerIndex| self.origins.get(origin).is_some_and(|followed| !followed.pulled.is_overfull());
        unsynced.iter().copied().filter(is_expected).collect()
    }

    /// Returns the time at which following stops, or `None` while there are publishers.
    fn ends_at(&self) -> Option<Time> {
        if self.publishers.is_empty() { Some(self.idle_since.plus_millis(PUBLISHER_IDLE_MS)) } else { None }
    }
}

/// Origin that this broker follows, with the local replica of its list.
#[derive(Debug)]
struct FollowedOrigin {
    pulled: RemoteInterest,
    is_reachable: bool,
    purpose: Purpose,
}

/// Reason for following an origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// The origin has subscribers or streams. It receives every message until its list is complete.
    Subscribers,
    /// The origin has only observers.
    Observers,
    /// The origin may have reply inboxes. Only replies wait for its list.
    Inboxes,
}

impl FollowedOrigin {
    /// Returns true if a complete view requires this origin's list.
    const fn is_required(&self) -> bool {
        self.is_reachable && matches!(self.purpose, Purpose::Subscribers)
    }

    /// Returns true if messages for the origin are filtered by its list. For an unreachable origin, the last complete
    /// list is the best one available.
    const fn is_known(&self) -> bool {
        if self.is_reachable {
            matches!(self.pulled.trust(), Trust::Current | Trust::Unconfirmed)
        } else {
            self.pulled.was_complete()
        }
    }

    /// Records that a request is sent to the origin. Each request replaces the lease.
    fn note_request(&mut self, mesh: &Mesh, origin: BrokerIndex) {
        self.pulled.set_long_lease(mesh.metered_edges(origin).any(|state| state.is_up));
    }

    /// Replaces the origin's superseded lists in the routing table by its current list.
    fn replace_ended(&mut self, tables: &mut Tables, tenant: TenantKey, origin: BrokerIndex) {
        let ended = self.pulled.take_ended();
        if !ended.is_empty() {
            tables.replace_lists(ListId { tenant, origin, number: self.pulled.list().number() }, ended);
        }
    }

    /// Makes the list of an origin void, and begins an empty one.
    fn void(&mut self, tables: &mut Tables, tenant: TenantKey, origin: BrokerIndex) {
        self.pulled.restart();
        self.replace_ended(tables, tenant, origin);
    }

    /// Closes the update stream of an origin, and makes its list void. Adds the closing request to `routed`.
    fn end(&mut self, tables: &mut Tables, tenant: TenantKey, origin: BrokerIndex, routed: &mut Vec<RoutedControl>) {
        // An unreachable origin closes the stream itself, when the lease expires.
        if self.is_reachable
            && let Some(pull) = self.pulled.end()
        {
            routed.push(RoutedControl::pull(tenant, origin, pull));
        }
        self.void(tables, tenant, origin);
    }
}

/// Distance between the first stream numbers of two incarnations, as a number of bits.
const STREAMS_PER_INCARNATION_BITS: u32 = 20;

/// Interest of all tenants: that of the subscribers here, and that of the brokers that are followed.
#[derive(Debug, Default)]
pub struct Interests {
    tenants: BTreeMap<TenantKey, TenantInterest>,
    /// Interest of the observers of all tenants here.
    observers: LocalInterest,
    /// The tenants for which sessions publish.
    publishing: BTreeMap<u64, BTreeSet<TenantKey>>,
    /// Tenants with pending updates for their followers.
    has_updates: BTreeSet<TenantKey>,
    /// Tenants that may need new requests to other brokers.
    needs_requests: BTreeSet<TenantKey>,
    /// Times at which [`Self::tick`] visits tenants. Every event of a tenant causes a visit, which sets the next time.
    visits: Timers<TenantKey>,
    routed: Vec<RoutedControl>,
    stream_subjects: StreamSubjects,
    next_stream: u64,
}

impl Interests {
    /// Begins a new incarnation, whose stream numbers exceed those of earlier ones. The gap allows a thousand streams
    /// per millisecond.
    pub(super) const fn begin_incarnation(&mut self, incarnation: u64) {
        self.next_stream = incarnation.wrapping_shl(STREAMS_PER_INCARNATION_BITS);
    }

    /// Adds the interest of one announced subscription here.
    pub(super) fn add(&mut self, tenant: TenantKey, interest: Interest) {
        self.change(tenant, |local| local.add(interest));
    }

    /// Removes the interest of one announced subscription here.
    pub(super) fn remove(&mut self, tenant: TenantKey, interest: Interest) {
        self.change(tenant, |local| local.remove(interest));
    }

    fn change(&mut self, tenant: TenantKey, change: impl FnOnce(&mut LocalInterest) -> Option<Change>) {
        let state = self.tenants.entry(tenant).or_default();
        let entries = state.local.sum().count;
        if let Some(change) = change(&mut state.local) {
            if state.local.sum().count != entries {
                state.streams.count_entry(&change);
            }
            state.streams.changed(change);
            self.visits.set_if_earlier(tenant, Time::IMMEDIATELY);
            self.has_updates.insert(tenant);
        }
    }

    /// Adds an observer of all tenants. Brokers that follow a tenant learn of the observer in that tenant's lanes.
    /// Returns true for the first observer: the caller must then announce to all brokers that this broker has
    /// observers.
    pub(super) fn observe(&mut self, interest: &Interest) -> bool {
        let was_none = self.observers.sum().count == 0;
        if self.observers.add(interest.clone()).is_some() {
            self.change_observed_lists(|local| local.add(interest.clone()));
        }
        was_none
    }

    /// Removes an observer of all tenants. Returns true if it was the last one.
    pub(super) fn stop_observing(&mut self, interest: &Interest) -> bool {
        let is_removed = self.observers.remove(interest.clone()).is_some();
        if is_removed {
            self.change_observed_lists(|local| local.remove(interest.clone()));
        }
        is_removed && self.observers.sum().count == 0
    }

    /// Changes the lists that include the interest of observers of all tenants.
    fn change_observed_lists(&mut self, change: impl Fn(&mut LocalInterest) -> Option<Change>) {
        let joined: Vec<_> =
            self.tenants.iter().filter(|(_, state)| state.includes_observers).map(|(key, _)| *key).collect();
        for tenant in joined {
            self.change(tenant, &change);
        }
    }

    /// Forgets the interest in a tenant that has left the bundle.
    pub(super) fn forget_tenant(&mut self, tenant: TenantKey) {
        self.tenants.remove(&tenant);
        self.visits.set(tenant, None);
        self.stream_subjects.forget_tenant(tenant);
        for tenants in self.publishing.values_mut() {
            tenants.remove(&tenant);
        }
    }

    /// Closes the update streams to and from a broker whose incarnation has changed.
    ///
    /// A restarted broker has lost its followers. It may have no presence, and a quick restart may never be detected as
    /// an outage here. Its old list would otherwise count as current until the next renewal.
    pub(super) fn end_incarnation(&mut self, mesh: &mut Mesh, presences: &Presences, broker: BrokerIndex) {
        let mut voided = Vec::new();
        for (tenant, state) in &mut self.tenants {
            state.streams.forget(broker);
            if let Some(followed) = state.following.as_mut().and_then(|following| following.origins.get_mut(&broker))
                && presences.incarnation_of(broker) > 0
            {
                followed.void(&mut mesh.tables, *tenant, broker);
                voided.push(*tenant);
            }
        }
        for tenant in voided {
            self.refresh(mesh, presences, tenant);
        }
    }

    /// Notes that a store has closed its sessions and is about to stop. Only the subjects of a home are remembered, so a
    /// site may still want any message.
    pub(super) fn note_stop(&mut self, mesh: &Mesh, tenant: TenantKey, store: BrokerIndex, incarnation: u64) {
        if remote_homes(mesh, tenant).contains(&store) {
            self.tenants.entry(tenant).or_default().stopped.insert(store, incarnation);
        }
    }

    /// Updates the followed interest after the presence of a broker has changed.
    pub(super) fn on_presence_change(
        &mut self,
        mesh: &mut Mesh,
        presences: &Presences,
        PresenceChange { tenant, origin }: PresenceChange,
    ) {
        if presences.is_present(tenant, origin) && remote_homes(mesh, tenant).contains(&origin) {
            self.begin_survey(mesh, tenant);
        }
        self.refresh(mesh, presences, tenant);
    }

    fn following(&self, tenant: TenantKey) -> Option<&Following> {
        self.tenants.get(&tenant)?.following.as_ref()
    }

    fn followed(&mut self, tenant: TenantKey, origin: BrokerIndex) -> Option<&mut FollowedOrigin> {
        self.tenants.get_mut(&tenant)?.following.as_mut()?.origins.get_mut(&origin)
    }

    /// Notes a session that publishes for a tenant.
    pub(super) fn publish_from(&mut self, mesh: &mut Mesh, presences: &Presences, session: u64, tenant: TenantKey) {
        let now = mesh.now;
        let state = self.tenants.entry(tenant).or_default();
        let following = state.following.get_or_insert_with(|| Following::of_home(now));
        following.publishers.insert(session);
        self.publishing.entry(session).or_default().insert(tenant);
        if !following.follows_all {
            following.follows_all = true;
            following.since = now;
            self.refresh(mesh, presences, tenant);
        }
    }

    /// Counts a subscription that may listen to a push consumer.
    pub(super) fn add_candidate(&mut self, mesh: &mut Mesh, presences: &Presences, tenant: TenantKey) {
        let state = self.tenants.entry(tenant).or_default();
        state.listener_candidates += 1;
        if state.listener_candidates > 1 {
            return;
        }
        // A broker that follows the home for its subjects does not follow the sites yet.
        let lacks_sites = |following: &Following| !following.follows_all && !remote_sites(mesh, tenant).is_empty();
        if state.following.as_ref().is_none_or(lacks_sites) && state.needs_home(mesh, tenant) {
            self.refresh(mesh, presences, tenant);
        }
    }

    /// Reverses [`Self::add_candidate`] when the subscription is removed.
    pub(super) fn remove_candidate(&mut self, tenant: TenantKey) {
        if let Some(state) = self.tenants.get_mut(&tenant) {
            state.listener_candidates = state.listener_candidates.saturating_sub(1);
        }
    }

    /// Returns true if the interest of all reachable brokers is known, or the maximum wait is over.
    pub(super) fn is_ready(&self, mesh: &Mesh, tenant: TenantKey) -> bool {
        let Some(following) = self.following(tenant) else { return true };
        if mesh.now >= following.since.plus_millis(PUBLISH_WAIT_MS) {
            return true;
        }
        // Right after a start, a message for a stream would fail although the edge to its home is about to come up.
        if !mesh.is_started() && is_partitioned_from_home(mesh, tenant) {
            return false;
        }
        let reachable = following.origins.values().filter(|followed| followed.is_reachable);
        let mut awaited = reachable.filter(|followed| followed.purpose != Purpose::Inboxes);
        self.is_view_complete(mesh, tenant) && awaited.all(|followed| followed.pulled.is_complete())
    }

    /// Returns true if all reachable brokers with publishers have received the subjects of the local streams.
    pub(super) fn is_home_known(&self, mesh: &Mesh, tenant: TenantKey) -> bool {
        let routes = mesh.tables.routes(tenant);
        self.tenants
            .get(&tenant)
            .is_none_or(|state| state.streams.unaware_of_home().all(|broker| routes.hop(broker).is_none()))
    }

    /// Removes a closed session from the publishers.
    pub(super) fn stop_publishing(&mut self, session: u64, now: Time) {
        for tenant in self.publishing.remove(&session).unwrap_or_default() {
            if let Some(following) = self.tenants.get_mut(&tenant).and_then(|state| state.following.as_mut()) {
                following.publishers.remove(&session);
                following.idle_since = now;
                self.visits.set_if_earlier(tenant, Time::IMMEDIATELY);
            }
        }
    }

    /// Processes a request of another broker for the interest here.
    ///
    /// # Errors
    /// [`RecordError::Full`] if too many brokers follow already.
    pub(super) fn pull(
        &mut self,
        mesh: &Mesh,
        tenant: TenantKey,
        puller: BrokerIndex,
        pull: Pull,
    ) -> Result<(), RecordError> {
        let state = self.tenants.entry(tenant).or_default();
        self.visits.set_if_earlier(tenant, Time::IMMEDIATELY);
        if !state.includes_observers {
            state.includes_observers = true;
            // No broker follows the list yet, so the changes need not be sent.
            for (interest, _) in self.observers.entries_after(None) {
                let _change = state.local.add(interest.clone());
            }
        }
        state.streams.set_visibility(mesh.visibility(tenant), &state.local);
        if !state.streams.pull(puller, pull, &state.local, mesh.now, INTEREST_PULLERS_MAX) {
            mesh.tables.count_drop(tenant, Class::Ctrl, Drop::Interest);
            return Err(RecordError::Full);
        }
        let is_neighbour = mesh.metered_edges(puller).next().is_some();
        // With short leases, each site would exchange renewals with all others all the time.
        let is_long = || mesh.is_calm() || mesh.has_metered_edge(tenant, puller);
        state.streams.extend_lease(puller, is_neighbour, is_long, mesh.now);
        self.has_updates.insert(tenant);
        Ok(())
    }

    /// Processes an interest update from another broker. Ignores updates that this node has not requested.
    pub(super) fn update(
        &mut self,
        mesh: &mut Mesh,
        presences: &Presences,
        tenant: TenantKey,
        origin: BrokerIndex,
        update: Update,
    ) {
        let Some(followed) = self.followed(tenant, origin) else { return };
        let (trust_before, was_overfull) = (followed.pulled.trust(), followed.pulled.is_overfull());
        let outcome = followed.pulled.on_update(update, mesh.now, INTEREST_FILTERS_MAX);
        let trust = followed.pulled.trust();
        let UpdateOutcome { changes, list: number, acknowledgement, is_overfull, is_broken } = outcome;
        if acknowledgement.is_some() {
            followed.note_request(mesh, origin);
        }
        let changes_streams = changes.iter().any(Change::is_stream_subject);
        let announcer = Announcer::new(origin, may_be_site(mesh, tenant, origin));
        mesh.tables.change_remote(ListId { tenant, origin, number }, announcer, changes);
        followed.replace_ended(&mut mesh.tables, tenant, origin);
        self.visits.set_if_earlier(tenant, Time::IMMEDIATELY);
        if is_overfull {
            mesh.tables.count_drop(tenant, Class::Ctrl, Drop::Interest);
        }
        if let Some(pull) = acknowledgement {
            self.routed.push(RoutedControl::pull(tenant, origin, pull));
        }
        if is_broken {
            self.needs_requests.insert(tenant);
        }
        if trust == Trust::Current
            && let Some(state) = self.tenants.get_mut(&tenant)
            && state.stopped.get(&origin).is_some_and(|last| *last != presences.incarnation_of(origin))
        {
            state.stopped.remove(&origin);
        }
        if trust == Trust::Current && (changes_streams || trust != trust_before) {
            self.note_stream_subjects(mesh, tenant, origin);
        }
        if trust != trust_before || (is_overfull && !was_overfull) {
            self.refresh(mesh, presences, tenant);
        }
    }

    /// Recomputes the set of followed origins from the current presence, and updates the tenant's routing table with
    /// the origins whose lists are still missing or outdated.
    pub(super) fn refresh(&mut self, mesh: &mut Mesh, presences: &Presences, tenant: TenantKey) {
        // Messages for observing brokers are always filtered by their known interest.
        let mut unsynced: Vec<BrokerIndex> = related_brokers(mesh, tenant, presences.present(tenant));
        let home_broker = find_home_broker(mesh, tenant);
        self.update_origins(mesh, tenant, home_broker, &mut unsynced);
        if let Some(following) = self.following(tenant) {
            unsynced.retain(|origin| following.origins.get(origin).is_none_or(|followed| !followed.is_known()));
        }
        if let Some(state) = self.tenants.get(&tenant) {
            let routes = mesh.tables.routes(tenant);
            unsynced.retain(|origin| !state.stopped.contains_key(origin) || routes.hop(*origin).is_some());
        }
        let in_sync =
            self.is_view_complete(mesh, tenant) && mesh.is_started() && !awaits_takeover(mesh, tenant, home_broker);
        let outdated = self.following(tenant).map(Following::outdated).unwrap_or_default();
        let expected = self.following(tenant).map(|following| following.expected(&unsynced)).unwrap_or_default();
        mesh.tables.set_sync(tenant, Unsynced { brokers: unsynced, outdated, expected }, in_sync);
    }

    /// Starts and stops following origins. `present` is the sorted list of brokers with presence. If there is a
    /// publisher here, the reachable brokers of the home are added to it.
    fn update_origins(
        &mut self,
        mesh: &mut Mesh,
        tenant: TenantKey,
        home_broker: Option<HomeBroker>,
        present: &mut Vec<BrokerIndex>,
    ) {
        let Some(state) = self.tenants.get_mut(&tenant) else { return };
        let may_listen = state.listener_candidates > 0;
        let homes = remote_homes(mesh, tenant);
        let sites = if may_listen { remote_sites(mesh, tenant) } else { Vec::new() };
        // A home without streams is not present, so its tenant's subscribers cost it nothing.
        let present_stores: BTreeSet<_> =
            homes.iter().copied().chain(sites).filter(|store| present.binary_search(store).is_ok()).collect();
        if may_listen && !present_stores.is_empty() {
            state.following.get_or_insert_with(|| Following::of_home(mesh.now));
        }
        let Some(following) = state.following.as_mut() else { return };
        following.follow_home_broker(home_broker);

        let routes = mesh.tables.routes(tenant);
        let absent_homes: Vec<_> = homes
            .iter()
            .copied()
            .filter(|home| !present_stores.contains(home) && routes.hop(*home).is_some())
            .collect();
        let observing: BTreeSet<BrokerIndex> = related_brokers(mesh, tenant, mesh.topology.observing());
        let wanted: BTreeSet<BrokerIndex> = if following.follows_all {
            // The home is followed even without subscriptions, so that it knows which brokers must learn of the first
            // stream.
            present.extend(absent_homes);
            present.sort_unstable();
            present.iter().chain(&observing).copied().chain(following.inbox_origins(mesh, tenant)).collect()
        } else {
            // Without a publisher, follow only the stores, and keep the lists of brokers behind an outage.
            let remembered = following
                .origins
                .keys()
                .copied()
                .filter(|origin| routes.is_remembered(*origin) && present.binary_search(origin).is_ok());
            let surveyed = if self.stream_subjects.may_be_outdated(tenant) { absent_homes } else { Vec::new() };
            present_stores.into_iter().chain(remembered).chain(surveyed).collect()
        };

        following.retain_origins(&wanted, &mut mesh.tables, tenant, &mut self.routed);
        for origin in wanted {
            let purpose = if present.binary_search(&origin).is_ok() {
                Purpose::Subscribers
            } else if following.follows_all && !observing.contains(&origin) {
                Purpose::Inboxes
            } else {
                Purpose::Observers
            };
            following.follow(mesh, tenant, origin, purpose, &homes);
        }
        self.needs_requests.insert(tenant);
        self.visits.set_if_earlier(tenant, Time::IMMEDIATELY);
    }

    /// Calls [`Self::refresh`] for every tenant that is followed, or whose home may have to be.
    pub(super) fn refresh_followed(&mut self, mesh: &mut Mesh, presences: &Presences) {
        let followed =
            self.tenants.iter().filter(|(tenant, state)| state.following.is_some() || state.needs_home(mesh, **tenant));
        let tenants: Vec<TenantKey> = followed.map(|(tenant, _)| *tenant).collect();
        for tenant in tenants {
            self.refresh(mesh, presences, tenant);
        }
    }

    /// Sends requests again to origins that were unreachable, after the routes of a tenant have changed.
    pub(super) fn on_rerouted(&mut self, mesh: &mut Mesh, presences: &Presences, tenant: TenantKey) {
        self.survey_reached_home(mesh, tenant);
        let routes = mesh.tables.routes(tenant);
        if let Some(state) = self.tenants.get_mut(&tenant)
            && !state.streams.is_empty()
            && state.streams.set_visibility(mesh.visibility(tenant), &state.local)
        {
            self.visits.set_if_earlier(tenant, Time::IMMEDIATELY);
            self.has_updates.insert(tenant);
        }
        let Some(following) = self.tenants.get_mut(&tenant).and_then(|state| state.following.as_mut()) else { return };
        for (origin, followed) in &mut following.origins {
            let in_reach = routes.hop(*origin).is_some();
            if in_reach && !followed.is_reachable {
                // Changes may have been lost while there was no route.
                followed.pulled.mark_incomplete();
                following.idle_since = mesh.now;
            }
            followed.is_reachable = in_reach;
        }
        self.refresh(mesh, presences, tenant);
    }

    /// Sends the requests to reachable origins of `tenant` that are due.
    fn send_requests(&mut self, mesh: &mut Mesh, presences: &Presences, tenant: TenantKey) {
        let now = mesh.now;
        let Some(following) = self.tenants.get_mut(&tenant).and_then(|state| state.following.as_mut()) else { return };
        let mut has_trust_changed = false;
        for (origin, followed) in following.origins.iter_mut().filter(|(_, followed)| followed.is_reachable) {
            let trust_before = followed.pulled.trust();
            let pull = if followed.pulled.is_due(now) {
                self.next_stream += 1;
                Some(followed.pulled.begin_stream(self.next_stream, now))
            } else {
                followed.pulled.tick(now)
            };
            has_trust_changed |= followed.pulled.trust() != trust_before;
            followed.replace_ended(&mut mesh.tables, tenant, *origin);
            if let Some(pull) = pull {
                followed.note_request(mesh, *origin);
                self.routed.push(RoutedControl::pull(tenant, *origin, pull));
            }
        }
        if has_trust_changed {
            self.refresh(mesh, presences, tenant);
        }
    }

    /// Does all work that is due.
    pub(super) fn tick(&mut self, mesh: &mut Mesh, presences: &Presences) {
        let tenants: Vec<TenantKey> = self.visits.due(mesh.now).collect();
        for tenant in tenants {
            self.send_requests(mesh, presences, tenant);
            self.tick_streams(tenant, mesh.now);
            self.expire_following(mesh, presences, tenant);
        }
    }

    /// Runs the timers of the update streams to a tenant's followers. Once the last follower is gone, the list no
    /// longer includes the observers of all tenants.
    fn tick_streams(&mut self, tenant: TenantKey, now: Time) {
        let Some(state) = self.tenants.get_mut(&tenant) else { return };
        if !state.streams.is_empty() {
            state.streams.tick(now);
            self.has_updates.insert(tenant);
        }
        if state.streams.is_empty() && state.includes_observers {
            state.includes_observers = false;
            // No broker follows the list any more, so the changes need not be sent.
            for (interest, _) in self.observers.entries_after(None) {
                let _change = state.local.remove(interest.clone());
            }
        }
    }

    /// Stops following the origins of a tenant that has been idle for too long, and schedules the tenant's next
    /// visit.
    fn expire_following(&mut self, mesh: &mut Mesh, presences: &Presences, tenant: TenantKey) {
        let now = mesh.now;
        let Some(state) = self.tenants.get_mut(&tenant) else { return };
        let expired = state.following.take_if(|following| following.ends_at().is_some_and(|end| now >= end));
        self.visits.set(tenant, state.wakes_at());
        let Some(Following { origins, home_broker, .. }) = expired else { return };

        let routes = mesh.tables.routes(tenant);
        if state.needs_home(mesh, tenant) || origins.keys().any(|origin| routes.is_remembered(*origin)) {
            // The refresh drops all lists except those of the home and of brokers that an outage has made unreachable.
            state.following = Some(Following { origins, home_broker, ..Following::of_home(now) });
        } else {
            for (origin, mut followed) in origins {
                followed.end(&mut mesh.tables, tenant, origin, &mut self.routed);
            }
        }
        self.refresh(mesh, presences, tenant);
    }

    /// Makes the next call of [`Self::take_routed`] send the lists that were held back for a tenant.
    pub(super) fn resume(&mut self, tenant: TenantKey) {
        self.has_updates.insert(tenant);
    }

    /// Returns the messages for brokers of the mesh.
    pub(super) fn take_routed(&mut self, mesh: &mut Mesh, presences: &Presences) -> Vec<RoutedControl> {
        for tenant in std::mem::take(&mut self.needs_requests) {
            self.send_requests(mesh, presences, tenant);
        }
        for tenant in std::mem::take(&mut self.has_updates) {
            // A list without the subjects of stored streams would keep their messages from the home.
            if mesh.tables.is_unopened(tenant) {
                continue;
            }
            let Some(state) = self.tenants.get_mut(&tenant) else { continue };
            for (target, update) in state.streams.send(&state.local, mesh.now) {
                self.routed.push(RoutedControl { tenant, target, message: Message::Update(update) });
            }
        }
        std::mem::take(&mut self.routed)
    }

    /// Returns the number of filters of other brokers that are stored for `tenant`.
    #[must_use]
    pub fn remote_filter_count(&self, tenant: TenantKey) -> usize {
        let Some(following) = self.following(tenant) else { return 0 };
        following.origins.values().map(|followed| followed.pulled.list().len()).sum()
    }

    /// Returns true if the interest of other brokers in `tenant` is followed, because there is a publisher here.
    #[must_use]
    pub fn is_following(&self, tenant: TenantKey) -> bool {
        self.following(tenant).is_some_and(|following| following.follows_all)
    }

    /// Returns true if no request, response or acknowledgement is outstanding.
    pub(super) fn is_quiet(&self) -> bool {
        let mut followings = self.tenants.values().filter_map(|state| state.following.as_ref());
        self.routed.is_empty()
            && self.tenants.values().all(|state| state.streams.is_quiet())
            && followings.all(|following| {
                following.origins.values().all(|origin| !origin.is_reachable || origin.pulled.is_quiet())
            })
    }

    /// Returns true if all neighbours have sent their known presence, and all reachable brokers with subscribers have
    /// sent their lists.
    fn is_view_complete(&self, mesh: &Mesh, tenant: TenantKey) -> bool {
        let Some(following) = self.following(tenant) else { return false };
        mesh.is_presence_complete(tenant)
            && following.follows_all
            && following.origins.values().all(|origin| !origin.is_required() || origin.pulled.is_complete())
    }
}

/// Collects `brokers`, without those that the confinement of the tenant's regions makes unrelated to this broker.
fn related_brokers<C: FromIterator<BrokerIndex>>(
    mesh: &Mesh,
    tenant: TenantKey,
    brokers: impl IntoIterator<Item = BrokerIndex>,
) -> C {
    let routes = mesh.tables.routes(tenant);
    let confined = routes.confined();
    brokers.into_iter().filter(|broker| confined.is_none_or(|confined| !confined.is_unrelated(*broker))).collect()
}
