//! Schedules the stream operations of all tenants at their *home*, the broker that stores their streams, and groups
//! their changes into commits. Each tenant has a *keeper*, the state machine that decides its operations.
//!
//! [`Home`] passes operations to the keepers of their tenants, reads missing rows, and collects changes for commits on
//! two [`Track`]s. It does no I/O: the caller carries out its [`Action`]s and reports the results. A *step* is one unit
//! of a keeper's work, and a *cycle* is all steps for one commit.
//!
//! - A response is sent only after all earlier changes of its tenant are stored. Heartbeats and refusals do not wait.
//! - A consumer's setting can exempt its changes from that rule, for at most [`UNSYNCED_MS_MAX`].
//! - The confirmation of a source or mirror is also exempt. It is *deferred*: it waits a long time for another commit
//!   before it triggers one itself.
//! - Tenants share the cycles by weight. The cost of a step is known only afterwards, so [`Turns`] sets the order.
//! - A tenant that waits for rows delays no other tenant. A tenant without work is never visited.
//! - While the store's checkpoints lag behind its commits, only the tenants that write heavily are throttled.
//! - A tenant with a backlog of republished messages, advisories or responses pauses until they have been sent. None of
//!   them is dropped.
//! - After a failed commit, the affected tenants restart from their stored rows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use glocal_core::jetstream::ApiError;
use glocal_core::keys::TenantKey;
use glocal_core::limits::COMMIT_DELAY_MS_MAX;
use glocal_core::mesh::edge::Pace;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::name::{RawFilter, SiteName};
use glocal_core::quota::memory::{Account, Reserved};
use glocal_core::quota::turns::{Turns, Usage};
use glocal_core::time::{Time, Timers};

use crate::Now;
use crate::clock::earliest;
use crate::keeper::{Address, Answer, Keeper, Operation, Step};
pub use crate::keeper::{DropCounts, Totals};
use crate::key::Key;
use crate::limits::{
    COMMIT_QUANTUM_BYTES, HOME_SHARED_TURN_BYTES_MAX, HOME_TURN_BYTES_MAX, SPARSE_BYTES_MAX, STREAM_RETRY_MS,
    UNSYNCED_MS_MAX,
};
use crate::store::{CommitError, DiskUse, KeyRange, OwnError, ReadError, Row, Rows, Term, error_chain};

mod cycle;
mod member;
mod pace;
mod survey;
mod terms;
mod throttle;
mod unsent;

pub use cycle::Track;
use cycle::{Cycle, Tracks, Unconfirmed};
use member::{Access, Audited, Member};
pub use survey::Survey;
pub use terms::Terms;
use throttle::Throttle;

/// Time for which the backlog track keeps its cycles and turns short after both tracks were in use at once, in
/// milliseconds.
const SHARING_MS: u64 = 1000;

/// Work for the caller of [`Home::poll`].
#[derive(Debug)]
pub enum Action {
    /// Call [`crate::store::Store::own`], and then [`Home::owned`].
    Own(TenantKey),
    /// Read at most [`glocal_core::limits::STREAM_READ_BYTES`] of these rows, and call [`Home::read`].
    Read(TenantKey, Vec<KeyRange>),
    /// Store all changes in one transaction, and call [`Home::stored`].
    Commit(Track, Vec<Changes>),
    /// Subscribe to exactly these subjects, besides the requests of the API, and send writes for mirrored buckets to
    /// their origins.
    Subscribe(TenantKey, Vec<RawFilter>, glocal_core::site::BucketOrigins),
    /// Announce to all brokers that these subjects are (true) or are not (false) deliver subjects of push consumers.
    Announce(TenantKey, Vec<(Arc<str>, bool)>),
    /// Send these messages, in order.
    Send(TenantKey, Vec<Answer>),
    /// Log that the streams of one tenant or of all have a problem.
    Report(Option<TenantKey>, String),
}

/// Changes of one tenant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changes {
    /// Tenant.
    pub tenant: TenantKey,
    /// Term in which the changes were decided.
    pub term: Term,
    /// Ranges whose rows are deleted, before others are written.
    pub deleted: Vec<KeyRange>,
    /// Rows that are written.
    pub written: Vec<Row>,
}

/// Numbers of faults in all tenants since the start of a home.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    /// Operations that were dropped without a response.
    pub lost: DropCounts,
    /// Damaged rows, and tenants that are refused because of damage.
    pub damaged: u64,
}

impl Faults {
    const fn add_lost(&mut self, lost: DropCounts) {
        self.lost.refused += lost.refused;
        self.lost.unavailable += lost.unavailable;
        self.lost.not_owed += lost.not_owed;
    }
}

/// Streams of all tenants of one home.
#[derive(Debug)]
pub struct Home {
    members: BTreeMap<TenantKey, Box<Member>>,
    /// Tenants that can make a step.
    turns: Turns<TenantKey>,
    /// Tenants to visit in the next call of [`Self::poll`].
    woken: BTreeSet<TenantKey>,
    timers: Timers<TenantKey>,
    /// Tenants with a pending [`Action::Own`] or [`Action::Read`].
    awaiting_store: BTreeSet<TenantKey>,
    tracks: Tracks,
    throttle: Throttle,
    /// Time until which the cycles of backlogs are [short](Cycle::is_short).
    shared_until: Time,
    /// Time of the last call of [`Self::poll`]. Newly offered operations arrived after this time, or shortly before it.
    polled_at: Time,
    is_full: bool,
    disk: Option<DiskUse>,
    is_leaving: bool,
    /// Fault counts, excluding the losses that current members still count themselves.
    faults: Faults,
    actions: Vec<Action>,
}

/// Result of a tenant's turn.
#[derive(Clone, Copy, Debug, Default)]
struct TurnCost {
    weight: u32,
    cost: u64,
}

impl Default for Home {
    fn default() -> Self {
        Self {
            members: BTreeMap::new(),
            turns: Turns::new(1),
            woken: BTreeSet::new(),
            timers: Timers::default(),
            awaiting_store: BTreeSet::new(),
            tracks: Tracks::default(),
            throttle: Throttle::default(),
            shared_until: Time::default(),
            polled_at: Time::default(),
            is_full: false,
            disk: None,
            is_leaving: false,
            faults: Faults::default(),
            actions: Vec::new(),
        }
    }
}

impl Home {
    /// Adds a tenant, or changes its terms. `secret` is a random number for a tenant without rows.
    pub fn set(&mut self, tenant: TenantKey, terms: Terms, memory: &Arc<Account>, secret: u128) {
        let Terms { quota, weight, rates, sites, is_draining, mqtt, expects_mqtt, permissions } = terms;
        let member = self
            .members
            .entry(tenant)
            .or_insert_with(|| Box::new(Member::new(Keeper::new(quota, secret), Reserved::new(Arc::clone(memory)))));
        self.woken.insert(tenant);
        member.weight = weight;
        member.is_draining = is_draining;
        let keeper = &mut member.keeper;
        keeper.quota = quota;
        keeper.set_rates(rates);
        keeper.set_sites(sites);
        if let Some(permissions) = permissions {
            keeper.set_permissions(permissions);
        }
        if let Some(terms) = mqtt {
            keeper.set_mqtt(terms, expects_mqtt);
        }
    }

    /// Sets whether a tenant's site, or its home for `None`, is reachable. The default is true. Each call with `true`
    /// makes the streams that replicate from that store send a request at once.
    pub fn set_reachable(&mut self, tenant: TenantKey, site: Option<&SiteName>, is_reachable: bool) {
        if let Some(member) = self.wake_member(tenant) {
            member.keeper.set_reachable(site, is_reachable);
        }
    }

    /// Sets the pace of the first edge on the route to a tenant's site, or to its home for `None`. It takes effect with
    /// the next replication requests.
    pub fn set_pace(&mut self, tenant: TenantKey, site: Option<&SiteName>, pace: Pace) {
        if let Some(member) = self.wake_member(tenant) {
            member.keeper.set_pace(site, pace);
        }
    }

    /// Handles the response to a request for a [`crate::keeper::Target::Store`]. `key` identifies the request. The
    /// caller must have checked that the store `from` sent the response. It need not check for capacity, because the
    /// keeper drops any data that it cannot hold, and requests it again.
    pub fn on_replication_response(
        &mut self,
        tenant: TenantKey,
        from: Option<&SiteName>,
        key: &str,
        headers: &[u8],
        payload: Bytes,
    ) {
        if let Some(member) = self.wake_member(tenant) {
            member.keeper.copied(from, key, headers, payload);
        }
    }

    /// Removes a tenant. Its pulls are cancelled, and operations that are in no commit yet are refused.
    pub fn remove(&mut self, tenant: TenantKey) {
        self.reopen(tenant);
        let Some(mut member) = self.members.remove(&tenant) else { return };
        send(&mut self.actions, tenant, member.shed(|_| true));
        self.faults.add_lost(member.keeper.lost);
    }

    /// Reloads a tenant's rows under a new term, because they were changed externally. Its pulls are cancelled.
    pub fn reopen(&mut self, tenant: TenantKey) {
        let Some(member) = self.wake_member(tenant) else { return };
        let mut statuses = member.restart(Vec::new(), Vec::new(), Time::IMMEDIATELY);
        statuses.extend(member.keeper.close());
        member.refusal = None;
        send(&mut self.actions, tenant, statuses);
    }

    /// Sets whether the disk is full. While it is, new messages are refused, but messages can still be acknowledged and
    /// deleted.
    pub fn set_full(&mut self, is_full: bool) {
        if is_full && !self.is_full {
            self.wake_deferring();
        }
        self.is_full = is_full;
    }

    /// Sets the current disk usage, so that a site can free space before the disk is full.
    pub const fn set_disk(&mut self, disk: Option<DiskUse>) {
        self.disk = disk;
    }

    /// Sets whether this broker is about to stop, or to hand over its store. If so, all responses wait for their
    /// commits, so that the successor loses no confirmed change. Returns true if deferred changes are now committed.
    pub fn set_leaving(&mut self, is_leaving: bool) -> bool {
        let has_begun = is_leaving && !self.is_leaving;
        self.is_leaving = is_leaving;
        has_begun && self.wake_deferring()
    }

    /// Sets whether the store's checkpoints lag behind its commits. If so, the tenants that write heavily are
    /// throttled, and the others continue.
    pub fn set_behind(&mut self, is_behind: bool) {
        if is_behind {
            self.throttle.enable();
        } else {
            self.woken.extend(self.throttle.release());
        }
    }

    /// Returns true if tenants with little work have recently shared the home with a backlog.
    #[must_use]
    pub fn is_shared(&self, now: Time) -> bool {
        now < self.shared_until
    }

    /// Adds an operation to the queue of its tenant.
    pub fn offer(&mut self, tenant: TenantKey, operation: Operation) {
        let polled_at = self.polled_at;
        if let Some(member) = self.wake_member(tenant) {
            let arrival = member.backlog_since.unwrap_or(polled_at).min(polled_at);
            member.push(arrival, operation);
        }
    }

    /// Records the arrival time of a tenant's oldest request or acknowledgement that has not been offered yet. Leases
    /// that end after this time do not expire, because their acknowledgements may be waiting.
    pub fn set_backlog(&mut self, tenant: TenantKey, since: Option<Time>) {
        if let Some(member) = self.wake_member(tenant) {
            member.backlog_since = since;
        }
    }

    /// Sets whether a tenant's backlog of operations that have not been offered is so large that its timed work must
    /// wait.
    pub fn set_overfull(&mut self, tenant: TenantKey, is_overfull: bool) {
        if let Some(member) = self.wake_member(tenant) {
            member.keeper.prefers_operations = is_overfull;
        }
    }

    /// Records the size of the messages from [`Action::Send`] that the caller has not sent yet. The tenant makes no
    /// step while that size is above its limit.
    pub fn set_unsent(&mut self, tenant: TenantKey, bytes: usize) {
        if let Some(member) = self.members.get_mut(&tenant)
            && member.unsent.set_at_caller(bytes as u64)
        {
            self.woken.insert(tenant);
        }
    }

    /// Returns true if a tenant's queue is short, so that the caller should pass on more operations.
    #[must_use]
    pub fn has_capacity(&self, tenant: TenantKey) -> bool {
        self.members.get(&tenant).is_some_and(|member| member.has_capacity())
    }

    /// Cancels the pulls of a requester that has not received a response. If the response was a message, `reply` is its
    /// reply subject. The message's lease is then cancelled, and the delivery does not count.
    pub fn undelivered(&mut self, tenant: TenantKey, to: &Address, reply: &str) {
        if let Some(member) = self.wake_member(tenant) {
            member.keeper.undelivered(to, reply);
        }
    }

    /// Stops or resumes a tenant's deliveries to the pulls from one broker.
    pub fn set_congested(&mut self, tenant: TenantKey, origin: BrokerIndex, is_congested: bool) {
        if let Some(member) = self.wake_member(tenant) {
            member.keeper.set_congested(origin, is_congested);
        }
    }

    /// Stops or resumes a tenant's deliveries to one address.
    pub fn set_backlogged(&mut self, tenant: TenantKey, to: Address, is_backlogged: bool) {
        if let Some(member) = self.wake_member(tenant) {
            member.keeper.set_backlogged(to, is_backlogged);
        }
    }

    /// Cancels a tenant's pulls from a broker that has become unreachable or has restarted.
    pub fn lose_origin(&mut self, tenant: TenantKey, origin: BrokerIndex) {
        if let Some(member) = self.wake_member(tenant) {
            member.keeper.lose_origin(origin);
        }
    }

    /// Takes the result of [`Action::Own`].
    pub fn owned(&mut self, tenant: TenantKey, result: Result<Term, OwnError>, now: Now) {
        self.awaiting_store.remove(&tenant);
        let Some(member) = self.wake_member(tenant) else { return };
        // The result is stale if the tenant has restarted in the meantime.
        if member.access != Access::Asked {
            return;
        }
        match result {
            Ok(term) => member.access = Access::Owned(term),
            Err(error) => {
                // A refused tenant retries repeatedly, but its damage is counted only once.
                if matches!(error, OwnError::Damaged(_)) && member.refusal.is_none() {
                    self.faults.damaged += 1;
                }
                self.refuse(tenant, error_chain(&error), now);
            }
        }
    }

    /// Enables an audit of a tenant's keeper at each commit of the new term, which panics if a count is wrong. This is
    /// for tests.
    ///
    /// Must be called before [`Self::owned`]. `rows` are all rows of the tenant, and the home keeps them in memory.
    pub fn audit_from(&mut self, tenant: TenantKey, rows: BTreeMap<Key, Bytes>) {
        if let Some(member) = self.wake_member(tenant)
            && member.access == Access::Asked
        {
            member.audited = Some(Box::new(Audited::new(rows)));
        }
    }

    /// Takes the result of [`Action::Read`].
    pub fn read(&mut self, tenant: TenantKey, result: Result<Rows, ReadError>, now: Now) {
        self.awaiting_store.remove(&tenant);
        let Some(member) = self.wake_member(tenant) else { return };
        let Access::Reading(term, range) = member.access else { return };
        member.access = Access::Owned(term);
        match member.keeper.give(range, result) {
            Ok(()) if member.keeper.is_open() => member.refusal = None,
            Ok(()) => {}
            Err(error) => {
                match error {
                    ReadError::Damaged(key) => member.keeper.output.damaged.push(key),
                    ReadError::Lost(_) | ReadError::Corrupted(_) if member.refusal.is_none() => {
                        self.faults.damaged += 1;
                    }
                    ReadError::Lost(_) | ReadError::Corrupted(_) | ReadError::Unavailable(_) => {}
                }
                self.refuse(tenant, error_chain(&error), now);
            }
        }
    }

    /// Takes the result of [`Action::Commit`].
    pub fn stored(&mut self, track: Track, result: &Result<(), CommitError>, now: Now) {
        if result.is_ok() {
            self.tracks.measure(track, now.time);
        }
        for (tenant, Unconfirmed { operations, answers, .. }) in std::mem::take(&mut self.tracks.of_mut(track).running)
        {
            let answers = match (self.wake_member(tenant), result) {
                (Some(member), Ok(())) => {
                    member.keeper.committed();
                    member.was_deposed = false;
                    member.unsent.remove(&answers);
                    answers
                }
                (Some(member), Err(error)) => member.fail(error, operations, answers, now.time),
                // The tenant was removed during the commit, but its changes are stored.
                (None, Ok(())) => answers,
                (None, Err(CommitError::Unknown(_))) => continue,
                (None, Err(_)) => operations.iter().filter_map(|operation| self.refuse_unserved(operation)).collect(),
            };
            send(&mut self.actions, tenant, answers);
        }
        if let Err(error) = result {
            self.actions.push(Action::Report(None, error_chain(error)));
        }
    }

    /// Makes steps for about [`HOME_TURN_BYTES_MAX`], and returns the work for the caller.
    pub fn poll(&mut self, now: Now) -> Vec<Action> {
        self.polled_at = now.time;
        while let Some(tenant) = self.timers.pop(now.time) {
            self.woken.insert(tenant);
        }
        while let Some(tenant) = self.woken.pop_first() {
            self.serve_sparse(tenant, now);
            self.visit(tenant, Track::Sparse, now.time);
        }
        self.serve_backlogs(now);

        // Read the ready times of both tracks first, because beginning a commit advances their shared pace.
        let due = [Track::Sparse, Track::Backlog].map(|track| (track, self.ready_at(track)));
        for (track, ready_at) in due {
            let next = &mut self.tracks.of_mut(track).next;
            if next.tenants.is_empty() {
                // Work without changes gets no commit, so nothing else would ever empty the cycle.
                *next = Cycle::default();
            } else if ready_at.is_some_and(|time| time <= now.time) {
                next.ready_since.get_or_insert(now.time);
                if self.tracks.yields_until(track) <= now.time {
                    self.begin_commit(track, now.time);
                }
            }
        }
        std::mem::take(&mut self.actions)
    }

    /// Returns the actions that have arisen since the last [`Self::poll`]. Their responses are either refusals or
    /// confirmed by a commit, so they are valid even if another broker has taken over the store since.
    pub fn take_settled(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.actions)
    }

    /// Refuses an operation without reading any rows. Returns the refusal, or counts the operation as lost if its
    /// sender cannot be sent one.
    pub fn refuse_unserved(&mut self, operation: &Operation) -> Option<Answer> {
        let refusal = operation.refusal(&ApiError::unavailable(), "");
        if refusal.is_none() && operation.is_counted_if_lost() {
            self.faults.lost.count_unavailable(operation);
        }
        refusal
    }

    /// Returns the time at which [`Self::poll`] must be called again, even if nothing happens.
    pub fn wakes_at(&self) -> Option<Time> {
        let can_step = !self.turns.is_idle() && !self.tracks.backlog.next.is_full();
        if can_step || !self.woken.is_empty() || !self.actions.is_empty() {
            return Some(Time::IMMEDIATELY);
        }
        earliest(self.timers.first(), earliest(self.commit_at(Track::Sparse), self.commit_at(Track::Backlog)))
    }

    /// Returns the usage of all tenants together.
    pub fn totals(&self) -> Totals {
        self.members.values().fold(Totals::default(), |sum, member| member.keeper.add_to(sum))
    }

    /// Returns the faults of all tenants together.
    pub fn faults(&self) -> Faults {
        let mut faults = self.faults;
        for member in self.members.values() {
            faults.add_lost(member.keeper.lost);
        }
        faults
    }

    /// Returns the usage of one tenant, or `None` while its rows are not read.
    #[must_use]
    pub fn totals_of(&self, tenant: TenantKey) -> Option<Totals> {
        let keeper = &self.members.get(&tenant)?.keeper;
        if keeper.is_open() { Some(keeper.add_to(Totals::default())) } else { None }
    }

    /// Returns the tenants that cannot use their streams, with the reasons.
    pub fn refusals(&self) -> impl Iterator<Item = (TenantKey, &str)> {
        self.members.iter().filter_map(|(tenant, member)| Some((*tenant, member.refusal.as_deref()?)))
    }

    /// Returns a tenant's state for modification, and schedules a visit in the next call of [`Self::poll`].
    fn wake_member(&mut self, tenant: TenantKey) -> Option<&mut Member> {
        self.woken.insert(tenant);
        self.members.get_mut(&tenant).map(Box::as_mut)
    }

    /// Schedules a visit to each tenant with deferred changes. Returns true if there are any.
    fn wake_deferring(&mut self) -> bool {
        let deferring = self.members.iter().filter(|(_, member)| member.is_deferring());
        let tenants: Vec<_> = deferring.map(|(tenant, _)| *tenant).collect();
        self.woken.extend(&tenants);
        !tenants.is_empty()
    }

    /// Refuses a tenant's operations until its rows can be read.
    fn refuse(&mut self, tenant: TenantKey, reason: String, now: Now) {
        let Some(member) = self.members.get_mut(&tenant) else { return };
        let statuses = member.restart(Vec::new(), Vec::new(), now.time.plus_millis(STREAM_RETRY_MS));
        send(&mut self.actions, tenant, statuses);
        // Each retry fails again, but the same reason is logged only once.
        if member.refusal.as_ref() != Some(&reason) {
            member.refusal = Some(reason.clone());
            self.actions.push(Action::Report(Some(tenant), reason));
        }
    }

    /// Lets a tenant that was idle and has little work make its steps at once, for the sparse track.
    fn serve_sparse(&mut self, tenant: TenantKey, now: Now) {
        // More work would only lengthen the wait for a slow disk.
        if self.tracks.backlog.contains(tenant) || self.tracks.is_slow(now.time) {
            return;
        }
        let has_capacity =
            |cycle: &Cycle| !cycle.is_full() && cycle.costs.get(&tenant).is_none_or(|cost| *cost < SPARSE_BYTES_MAX);
        while has_capacity(&self.tracks.sparse.next)
            && self.members.get(&tenant).is_some_and(|member| member.is_sparse(now.time))
            && let Some(TurnCost { weight, cost }) = self.turn(tenant, Track::Sparse, now)
        {
            *self.tracks.sparse.next.costs.entry(tenant).or_default() += cost;
            self.turns.charge(Usage { payer: Some(tenant), weight, nanos: cost });
            // A turn costs less than a quantum only if the tenant has no more work.
            if cost < COMMIT_QUANTUM_BYTES {
                break;
            }
        }
    }

    /// Gives turns to the other tenants, by their weights.
    fn serve_backlogs(&mut self, now: Now) {
        let is_shared = self.is_shared(now.time);
        self.tracks.backlog.next.is_short = is_shared;
        self.tracks.backlog.next.is_long = self.tracks.allows_long_cycle(now.time);
        let mut left = if is_shared { HOME_SHARED_TURN_BYTES_MAX } else { HOME_TURN_BYTES_MAX };
        while !self.tracks.backlog.next.is_full()
            && left > 0
            && let Some(tenant) = self.turns.admit()
        {
            if let Some(member) = self.members.get_mut(&tenant) {
                member.awaits_turn = false;
            }
            let TurnCost { weight, cost } = self.turn(tenant, Track::Backlog, now).unwrap_or_default();
            left = left.saturating_sub(cost);
            self.visit(tenant, Track::Backlog, now.time);
            self.turns.finish(Some(tenant), Usage { payer: Some(tenant), weight, nanos: cost }, None);
            self.turns.release();
        }
    }

    /// Lets a tenant make steps for one quantum. Returns `None` if it cannot use its rows now.
    fn turn(&mut self, tenant: TenantKey, track: Track, now: Now) -> Option<TurnCost> {
        if self.rests_until(tenant, now.time).is_some() {
            return None;
        }
        let member = self.members.get_mut(&tenant)?;
        member.keeper.is_full = self.is_full;
        if let Some(disk) = self.disk {
            member.keeper.measure_disk(disk);
        }
        let Access::Owned(term) = member.access else { return None };
        if self.throttle.holds(tenant) {
            return None;
        }
        let cycle = &mut self.tracks.of_mut(track).next;
        let began = cycle.cost;
        while cycle.cost - began < COMMIT_QUANTUM_BYTES && !cycle.is_full() && !member.is_backpressured() {
            let cell_bytes = if member.keeper.quota.is_replicated { member.first_bytes() } else { 0 };
            let is_large = member.begins_with_large_publish();
            let step = member.step(now);
            let step_cost = member.keeper.take_cost();
            cycle.cost += step_cost;
            match step {
                Step::Decided => {
                    cycle.operations += 1;
                    cycle.cell_bytes += cell_bytes;
                    cycle.large_cost += if is_large { step_cost } else { 0 };
                }
                Step::Worked | Step::SetAside => {}
                Step::Idle => break,
                Step::Missing(range) => {
                    member.access = Access::Reading(term, range);
                    self.awaiting_store.insert(tenant);
                    self.actions.push(Action::Read(tenant, member.plan_read(range)));
                    break;
                }
            }
        }
        let cost = cycle.cost - began;
        member.changes_cost += cost;
        Some(TurnCost { weight: member.weight, cost })
    }

    /// Returns the latest end of a tenant's [rest](cycle), or `None` if it does not rest.
    fn rests_until(&self, tenant: TenantKey, now: Time) -> Option<Time> {
        let end = self.tracks.rest_end(tenant)?;
        if end > now && self.members.get(&tenant)?.has_short_queue() { Some(end) } else { None }
    }

    /// Emits a tenant's results, and schedules its next turn, commit or visit.
    fn visit(&mut self, tenant: TenantKey, track: Track, now: Time) {
        let running = self.tracks.running(tenant);
        let is_running = running.is_some();
        let is_slow = self.tracks.is_slow(now);
        let rests_until = self.rests_until(tenant, now);
        let Some(member) = self.members.get_mut(&tenant) else { return };
        refuse_overdue(&mut self.actions, tenant, member, is_slow, now);
        member.reserve_memory();
        emit_uncommitted_output(&mut self.actions, &mut self.faults, tenant, member, now);

        let deferred_until = member.review_deferral(self.is_leaving || self.is_full, now);
        member.changed_at = member.keeper.needs_commit().then(|| member.changed_at.unwrap_or(now));
        if member.changed_at.is_none() {
            member.changes_cost = 0;
        }
        if may_respond(member, running, self.is_leaving, now) {
            member.decided = Vec::new();
            member.unsent.remove(&member.keeper.output.answers);
            send(&mut self.actions, tenant, std::mem::take(&mut member.keeper.output.answers));
        }
        join_next_commit(&mut self.tracks, tenant, track, member, now);

        let stalls_at = member.stalls_at(now).filter(|time| *time > now);
        let reports_lost_at = member.reports_lost_at();
        let work_at = self.schedule_work(tenant, is_running, rests_until, now);
        self.timers.set(tenant, [work_at, stalls_at, reports_lost_at, deferred_until].into_iter().flatten().min());
    }

    /// Requests a term or a turn for a tenant, if one is due. Otherwise returns the time at which to check again,
    /// or `None` if an event will cause the next visit.
    fn schedule_work(
        &mut self,
        tenant: TenantKey,
        is_running: bool,
        rests_until: Option<Time>,
        now: Time,
    ) -> Option<Time> {
        let member = self.members.get_mut(&tenant)?;
        let mut next = None;
        match member.access {
            // A new term would depose the tenant's running commit, and an old result could be mistaken for the new one.
            Access::Wanted(_) if is_running || self.awaiting_store.contains(&tenant) => {}
            Access::Wanted(from) if from > now => next = Some(from),
            Access::Wanted(_) => {
                member.access = Access::Asked;
                self.awaiting_store.insert(tenant);
                self.actions.push(Action::Own(tenant));
            }
            Access::Owned(_) if rests_until.is_some() => next = rests_until,
            Access::Owned(_) if !member.awaits_turn && !self.throttle.holds(tenant) && !member.is_backpressured() => {
                match member.wakes_at() {
                    Some(time) if time <= now => {
                        member.awaits_turn = true;
                        self.turns.wait(Some(tenant), tenant);
                    }
                    later => next = later,
                }
            }
            // The turn, the end of throttling or of the hold, or the result from the store leads to the next visit.
            Access::Owned(_) | Access::Asked | Access::Reading(..) => {}
        }
        next
    }

    /// Returns the time at which the next commit of a track is ready. Returns `None` if nothing has changed, or while a
    /// running commit or the throttle stops it.
    fn ready_at(&self, track: Track) -> Option<Time> {
        if !self.tracks.is_free(track) || self.throttle.stops(track) {
            return None;
        }
        let next = &self.tracks.of(track).next;
        let due = next.due?;
        Some(if next.is_full() { Time::IMMEDIATELY } else { due.max(self.tracks.pace_of(next).next()) })
    }

    /// Same as [`Self::ready_at`], but includes the time for which the commit yields to the other track.
    fn commit_at(&self, track: Track) -> Option<Time> {
        Some(self.ready_at(track)?.max(self.tracks.yields_until(track)))
    }

    fn begin_commit(&mut self, track: Track, now: Time) {
        let mut commit = Vec::new();
        let commits = self.tracks.of_mut(track);
        let cycle = std::mem::take(&mut commits.next);
        for &tenant in &cycle.tenants {
            let Some(member) = self.members.get_mut(&tenant) else { continue };
            if !member.keeper.needs_commit() {
                continue;
            }
            let (Access::Owned(term) | Access::Reading(term, _)) = member.access else { continue };

            let is_awaited = member.keeper.has_awaited_changes();
            let (deleted, written) = member.keeper.changes();
            if let Some(audited) = &mut member.audited {
                audited.check(&member.keeper, &deleted, &written);
            }
            self.turns.charge(Usage { payer: Some(tenant), weight: member.weight, nanos: member.keeper.take_cost() });
            let answers = std::mem::take(&mut member.keeper.output.answers);
            let operations = std::mem::take(&mut member.decided);
            // Later responses must not overtake those that wait for this commit.
            let is_awaited = is_awaited || !answers.is_empty();
            let changed_at = member.changed_at.take().unwrap_or(now);
            let is_small = member.has_few_changes(now);
            member.changes_cost = 0;
            commits.running.insert(tenant, Unconfirmed { operations, answers, is_awaited, is_small, changed_at });
            let changes = Changes { tenant, term, deleted, written };
            self.throttle.charge(track, &changes);
            commit.push(changes);
        }
        if commit.is_empty() {
            return;
        }
        commits.began = now;
        self.tracks.advance_pace(&cycle, now);
        if track == Track::Sparse && !self.tracks.backlog.is_idle() {
            self.shared_until = now.plus_millis(SHARING_MS);
            self.tracks.note_sharing(now);
        }
        self.actions.push(Action::Commit(track, commit));
    }
}

/// Refuses the queued operations that the tenant cannot serve in time: all if its rows are unreadable or it has
/// stalled, and its publishes if the disk is slow.
fn refuse_overdue(actions: &mut Vec<Action>, tenant: TenantKey, member: &mut Member, is_disk_slow: bool, now: Time) {
    if member.refusal.is_some() {
        send(actions, tenant, member.shed(Operation::can_be_refused));
    } else if member.stalls_at(now).is_some_and(|time| time <= now) {
        send(actions, tenant, member.refuse(|_| true));
    } else if is_disk_slow {
        send(actions, tenant, member.refuse(Operation::is_publish));
    }
}

/// Adds a tenant to the next commit, if it has changes, or responses or operations that wait for a commit.
fn join_next_commit(tracks: &mut Tracks, tenant: TenantKey, track: Track, member: &Member, now: Time) {
    let keeper = &member.keeper;
    if keeper.needs_commit() {
        // Changes without a waiting response can share a later commit.
        let due = if keeper.output.answers.is_empty() { now.plus_millis(COMMIT_DELAY_MS_MAX) } else { now };
        let cycle = tracks.join(tenant, track);
        cycle.due = earliest(cycle.due, Some(due));
    } else if !keeper.output.answers.is_empty() || !member.decided.is_empty() {
        // These responses and operations wait for the running commit. The size of the next cycle limits their memory.
        tracks.join(tenant, track).due.get_or_insert(now.plus_millis(COMMIT_DELAY_MS_MAX));
    }
}

/// Returns true if a tenant's responses can be sent without a further commit. `running` is the tenant's share of a
/// running commit.
fn may_respond(member: &Member, running: Option<&Unconfirmed>, is_leaving: bool, now: Time) -> bool {
    if member.keeper.has_awaited_changes() || running.is_some_and(|share| share.is_awaited) {
        return false;
    }
    let Some(unstored_since) = running.map(|share| share.changed_at).or(member.changed_at) else { return true };
    // Only exempt changes are not stored yet.
    !is_leaving && now < unstored_since.plus_millis(UNSYNCED_MS_MAX)
}

/// Emits the results of a tenant that do not depend on a commit.
fn emit_uncommitted_output(
    actions: &mut Vec<Action>,
    faults: &mut Faults,
    tenant: TenantKey,
    member: &mut Member,
    now: Time,
) {
    if let Some(line) = member.report_lost(now) {
        actions.push(Action::Report(Some(tenant), line));
    }
    for key in member.take_damaged() {
        faults.damaged += 1;
        actions.push(Action::Report(Some(tenant), ReadError::Damaged(key).to_string()));
    }

    let keeper = &mut member.keeper;
    send(actions, tenant, std::mem::take(&mut keeper.output.heartbeats));
    if let Some(line) = keeper.output.clock_jump.take() {
        actions.push(Action::Report(Some(tenant), line));
    }
    if keeper.output.filters_changed {
        keeper.output.filters_changed = false;
        actions.push(Action::Subscribe(tenant, keeper.filters(), keeper.bucket_origins()));
    }
    let subjects = keeper.take_deliver_subjects();
    if !subjects.is_empty() {
        actions.push(Action::Announce(tenant, subjects));
    }
}

fn send(actions: &mut Vec<Action>, tenant: TenantKey, answers: Vec<Answer>) {
    if !answers.is_empty() {
        actions.push(Action::Send(tenant, answers));
    }
}
