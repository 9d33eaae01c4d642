//! The run-time state of this broker's tenants, such as the routing table and the counters of each.
//!
//! A session holds only its own tenant's handle, so ordinary code cannot match subjects of another tenant. [`Tenants`]
//! is immutable and is replaced as a whole when the bundle changes. A tenant keeps its number and its handle until the
//! node stops. The number of a removed tenant is not reused.
//!
//! A tenant has a second handle for granted messages ([`Tenant::granted`]). Both share the same [`TenantState`].

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::atomic::{AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::{ArcSwap, Guard};

use crate::access::bundle::{Sealing, Section};
use crate::access::identity::Principal;
use crate::count::{Counters, Drop as DropReason};
use crate::delivery::loss_report::LossReports;
use crate::delivery::replies::{ReplyRoute, ReplyRoutes};
use crate::deny::{Deny, Escaped};
use crate::keys::TenantKey;
use crate::limits::TENANT_KEYS_MAX;
use crate::mqtt::stored::StoreState;
use crate::name::{Class, NodeId, RawName, TenantId};
use crate::queue::claims::Claims;
use crate::quota::memory::{Account, MemoryLimits, Pool};
use crate::quota::places::ConnectionLimits;
use crate::quota::rate::{Ingress, RateCeilings, TenantCommands, TenantLines, WaitingLines};
use crate::seal::{Seal, TenantSecret};
use crate::table::{Table, Withholding};
use crate::time::{Time, UnixTime};
use crate::usage::Tally;

/// One tenant on this node: the handle for its own messages, or the one for granted messages.
#[derive(Debug)]
pub struct Tenant {
    key: TenantKey,
    state: Arc<TenantState>,
    loss_reports: LossReports,
    /// Created with the first granted message, since few tenants have any.
    granted: OnceLock<Arc<Self>>,
}

/// State that both handles of a tenant share.
#[derive(Debug)]
pub struct TenantState {
    id: TenantId,
    section: ArcSwap<Section>,
    seal: Seal,
    table: ArcSwap<Table>,
    /// Generation of the table. It is set after the table.
    generation: AtomicU64,
    counters: Counters,
    usage: Tally,
    replies: ReplyRoutes,
    sessions: AtomicU32,
    readditions: AtomicU32,
    /// Number of a [`StoreState`].
    session_store: AtomicU8,
    ingress: Arc<Ingress>,
    commands: TenantCommands,
    memory: Arc<Account>,
    claims: Arc<Claims>,
    /// Created with the first log line, since most tenants are idle.
    lines: OnceLock<Box<TenantLines>>,
    sweeps: Arc<Sweeps>,
}

/// Periodic sweeps over all tenants. A broker with only idle tenants skips them.
#[derive(Debug, Default)]
pub struct Sweeps {
    /// Sweep that reports suppressed log lines.
    pub lines: Sweep,
    /// Sweep that removes expired reply routes.
    pub replies: Sweep,
    /// Log lines that the node has not written yet: about withheld messages, frames with a missing or wrong seal, and
    /// confined brokers.
    pub pending_lines: WaitingLines,
}

/// Number of times that a periodic sweep must still run.
#[derive(Debug, Default)]
pub struct Sweep(AtomicU32);

impl Sweep {
    /// Number of sweeps after a request. There are two, because the first one may run before the caller has made its
    /// change.
    const RUNS_PER_REQUEST: u32 = 2;

    /// Requests the sweep.
    #[inline]
    pub fn request(&self) {
        if self.0.load(Ordering::Relaxed) != Self::RUNS_PER_REQUEST {
            self.0.store(Self::RUNS_PER_REQUEST, Ordering::Relaxed);
        }
    }

    /// Returns true if the sweep must run now, and counts it as run.
    pub fn take(&self) -> bool {
        self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok()
    }
}

impl Tenant {
    /// Returns a tenant with an empty table. Its memory comes from `pool`.
    #[must_use]
    pub fn new(key: TenantKey, section: Arc<Section>, pool: &Arc<Pool>, sweeps: &Arc<Sweeps>) -> Self {
        let memory = pool.open(key);
        memory.set_own_max(section.memory_bytes);
        let replies = ReplyRoutes::charged_to(Arc::clone(&memory));
        let state = TenantState {
            id: section.tenant.clone(),
            ingress: Arc::new(Ingress::new(section.limits)),
            commands: TenantCommands::default(),
            memory,
            claims: Arc::default(),
            seal: Seal::new(&section),
            section: ArcSwap::new(section),
            table: ArcSwap::from_pointee(Table::default()),
            generation: AtomicU64::new(Table::default().generation()),
            counters: Counters::default(),
            usage: Tally::default(),
            replies,
            sessions: AtomicU32::new(0),
            readditions: AtomicU32::new(0),
            session_store: AtomicU8::new(StoreState::Off as u8),
            lines: OnceLock::new(),
            sweeps: Arc::clone(sweeps),
        };
        Self::with_state(key, Arc::new(state))
    }

    fn with_state(key: TenantKey, state: Arc<TenantState>) -> Self {
        Self { key, state, loss_reports: LossReports::default(), granted: OnceLock::new() }
    }

    /// The node-local number.
    pub const fn key(&self) -> TenantKey {
        self.key
    }

    /// Returns the handle for granted messages. Its key gives them separate lanes on every edge.
    ///
    /// The handle has the same table, counters and memory. All state that is indexed by key is separate: queues of an
    /// edge, lanes on the wire, acknowledged flows and loss reports. The origin chooses the handle by the permit, and
    /// later brokers by the flag of the lane.
    #[must_use]
    pub fn granted(self: &Arc<Self>) -> &Arc<Self> {
        if self.key.is_granted() {
            return self;
        }
        self.granted.get_or_init(|| Arc::new(Self::with_state(self.key.granted(), Arc::clone(&self.state))))
    }

    /// Returns this handle, and the one for granted messages if there were any.
    pub fn handles(self: &Arc<Self>) -> impl Iterator<Item = &Arc<Self>> {
        std::iter::once(self).chain(self.granted.get())
    }

    /// Returns the reports about copies without acknowledgement.
    pub const fn loss_reports(&self) -> &LossReports {
        &self.loss_reports
    }
}

impl Deref for Tenant {
    type Target = TenantState;

    fn deref(&self) -> &TenantState {
        &self.state
    }
}

impl TenantState {
    /// The tenant's id.
    pub const fn id(&self) -> &TenantId {
        &self.id
    }

    /// Returns the tenant's section in the bundle in force, or its last one if it has left the bundle.
    pub fn section(&self) -> Guard<Arc<Section>> {
        self.section.load()
    }

    /// Returns the counts for the tenant's bill.
    #[inline]
    pub const fn usage(&self) -> &Tally {
        &self.usage
    }

    /// Returns the state of the tenant's sealing on this broker.
    #[inline]
    pub const fn seal(&self) -> &Seal {
        &self.seal
    }

    /// Returns the current routing table.
    pub fn table(&self) -> Guard<Arc<Table>> {
        self.table.load()
    }

    /// Publishes a new table. Only the control task calls this.
    pub(crate) fn publish(&self, table: Table) {
        let generation = table.generation();
        self.table.store(Arc::new(table));
        self.generation.store(generation, Ordering::Release);
    }

    /// Returns the generation of the current table. Cached matches are valid for one generation.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Returns how often the tenant was removed from the bundle and added again. It has lost its subscriptions each
    /// time.
    pub fn readditions(&self) -> u32 {
        self.readditions.load(Ordering::Acquire)
    }

    /// Returns the state of the tenant's store of MQTT sessions on this node.
    #[inline]
    pub fn session_store(&self) -> StoreState {
        let number = self.session_store.load(Ordering::Acquire);
        StoreState::ALL.get(usize::from(number)).copied().unwrap_or_default()
    }

    /// Sets [`Self::session_store`]. Only the task of the home calls this.
    pub fn set_session_store(&self, state: StoreState) {
        self.session_store.store(state as u8, Ordering::Release);
    }

    /// The tenant's counters on this node.
    pub const fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Remembers a client that a limit has refused, for the list of problems.
    pub fn note_refused(&self, client: &Principal, reason: Deny, is_within_share: bool, now: Time) {
        self.lines().note_client((reason, is_within_share), client.owner_hash(), || client.short_name(), now);
    }

    /// Counts one more session. Returns false and counts nothing if the tenant has reached the limit of its section, or
    /// if the remaining slots are reserved for other `tenants`. `limits` has the number of the node's slots, of which
    /// `open` are taken.
    #[must_use]
    pub fn enter(&self, limits: ConnectionLimits, open: usize, tenants: &Tenants) -> bool {
        let max = self.section.load().sessions_max;
        let is_unlimited = max == 0;
        let increment = |held: u32| {
            let is_within_limit = is_unlimited || held < max;
            let counts = tenants.by_id.values().map(|tenant| tenant.session_count() as usize);
            if is_within_limit && limits.admits(held as usize, open, counts) { held.checked_add(1) } else { None }
        };
        self.sessions.fetch_update(Ordering::Relaxed, Ordering::Relaxed, increment).is_ok()
    }

    /// Counts one session less, after [`Self::enter`].
    pub fn leave(&self) {
        self.sessions.fetch_sub(1, Ordering::Relaxed);
    }

    /// Returns the number of the tenant's sessions on this node.
    pub fn session_count(&self) -> u32 {
        self.sessions.load(Ordering::Relaxed)
    }

    /// Returns the rate limiter for publishing.
    pub const fn ingress(&self) -> &Arc<Ingress> {
        &self.ingress
    }

    /// Returns the rate limiter for subscriptions and pings.
    pub const fn commands(&self) -> &TenantCommands {
        &self.commands
    }

    /// Returns the memory account. It covers sessions, queues of edges, and messages that await acknowledgement.
    pub const fn memory(&self) -> &Arc<Account> {
        &self.memory
    }

    /// Returns the queue in which publishes of its sessions wait when the tenant has no memory for their lists of
    /// subscribers.
    pub const fn claims(&self) -> &Arc<Claims> {
        &self.claims
    }

    /// Returns the rate limiters for log lines of its sessions.
    pub fn lines(&self) -> &TenantLines {
        self.sweeps.lines.request();
        self.lines.get_or_init(Box::default)
    }

    /// Like [`Self::lines`], but returns `None` if there was no log line yet.
    pub fn lines_so_far(&self) -> Option<&TenantLines> {
        self.lines.get().map(|lines| &**lines)
    }

    /// Counts the withheld copies of one message, and logs a few that the tenant's rules withhold. Inboxes and replies
    /// of other agents are not logged, because every wide filter matches them.
    #[cold]
    pub fn note_withheld<'w>(&self, name: RawName<'_>, copies: impl IntoIterator<Item = &'w Withholding>, now: Time) {
        for Withholding { reason, subscriber, copies } in copies {
            self.counters.withhold(*reason, *copies);
            if matches!(reason, Deny::DenyList | Deny::NotInAllowList) && self.lines().withheld.allow(now) {
                let name = Escaped(name.as_str().as_bytes());
                let text = reason.template();
                self.sweeps.pending_lines.push(format!("withheld '{name}' from {subscriber} : {text} ({reason})"));
            }
        }
    }

    /// Counts a frame with a missing or wrong seal that arrived from the neighbour `peer`, and logs it at a limited
    /// rate.
    #[cold]
    pub fn note_seal_failure(&self, class: Class, reason: DropReason, peer: &NodeId, now: Time) {
        self.counters.class(class).dropped(reason, 1);
        let cause = match reason {
            DropReason::NoKey | DropReason::Unsealed => "brokers on its way have different bundles",
            DropReason::BadSeal | DropReason::Replayed => "a broker on its way may be hostile",
            _ => return,
        };
        if self.lines().seals.allow(now) {
            let line = format!("dropped a message of '{}' that came over {peer} ({}): {cause}", self.id, reason.code());
            self.sweeps.pending_lines.push(line);
        }
    }

    /// Logs, at a limited rate, that a confined broker has sent `what` without permission.
    #[cold]
    pub fn note_confined(&self, origin: &NodeId, what: &str, now: Time) {
        if self.lines().seals.allow(now) {
            let what = Escaped(what.as_bytes());
            self.sweeps
                .pending_lines
                .push(format!("dropped '{what}' from {origin}: its region of '{}' is confined", self.id));
        }
    }

    /// Returns the routes of replies to remote requesters.
    pub const fn replies(&self) -> &ReplyRoutes {
        &self.replies
    }

    /// Remembers the route of a reply, see [`ReplyRoutes::remember`].
    pub fn remember_reply(&self, subject: &str, route: ReplyRoute, lifetime_ms: u64, now: Time) {
        self.sweeps.replies.request();
        self.replies.remember(subject, route, lifetime_ms, now);
    }
}

/// Tenants of the bundle, and the numbers of those that have left it.
#[derive(Debug, Default)]
pub struct Tenants {
    by_id: BTreeMap<TenantId, Arc<Tenant>>,
    /// Every tenant since the node's start, in the order of their numbers.
    by_key: Vec<Arc<Tenant>>,
    /// Tenants that have left the bundle.
    removed: BTreeMap<TenantId, TenantKey>,
    /// Limits of this broker for the rate of every tenant.
    rate_ceilings: RateCeilings,
    /// Memory of all sessions together.
    pool: Arc<Pool>,
    /// Sweeps that any of the tenants has requested.
    pub sweeps: Arc<Sweeps>,
}

/// Error: there are no more numbers for new tenants until the node restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("more than {TENANT_KEYS_MAX} tenants were added since the start: restart the broker")]
pub struct TooManyTenants;

impl Tenants {
    /// Creates a handle for each section, numbered in the given order.
    #[must_use]
    pub fn new(sections: impl IntoIterator<Item = Arc<Section>>) -> Self {
        let pool = Arc::default();
        let sweeps = Arc::default();
        let by_key: Vec<_> = sections
            .into_iter()
            .zip(0u32..)
            .map(|(section, key)| Arc::new(Tenant::new(TenantKey(key), section, &pool, &sweeps)))
            .collect();
        let by_id = by_key.iter().map(|tenant| (tenant.id().clone(), Arc::clone(tenant))).collect();
        Self { by_id, by_key, removed: BTreeMap::new(), rate_ceilings: RateCeilings::default(), pool, sweeps }
    }

    /// Returns the tenants of a newer bundle. Known tenants keep their number, table and counters, and their new
    /// section is in force at once. New tenants get the next numbers. Missing tenants can no longer be found by id, but
    /// stay otherwise unchanged.
    ///
    /// # Errors
    /// [`TooManyTenants`]. Nothing has changed in that case.
    pub fn renew(&self, sections: impl IntoIterator<Item = Arc<Section>>) -> Result<Self, TooManyTenants> {
        let mut by_key = self.by_key.clone();
        let mut by_id = BTreeMap::new();
        let mut renewed = Vec::new();
        for section in sections {
            let known = self.by_id_with_removed(section.tenant.as_str());
            let tenant = match known {
                Some(tenant) => {
                    renewed.push((Arc::clone(tenant), section));
                    Arc::clone(tenant)
                }
                None => {
                    if by_key.len() >= TENANT_KEYS_MAX {
                        return Err(TooManyTenants);
                    }
                    let key = TenantKey(u32::try_from(by_key.len()).map_err(|_| TooManyTenants)?);
                    let tenant = Arc::new(Tenant::new(key, section, &self.pool, &self.sweeps));
                    by_key.push(Arc::clone(&tenant));
                    tenant
                }
            };
            by_id.insert(tenant.id().clone(), tenant);
        }

        // Known tenants are shared with the old set, so they change only after the last step that can fail.
        for (tenant, section) in renewed {
            if self.removed.contains_key(tenant.id()) {
                tenant.readditions.fetch_add(1, Ordering::Release);
            }
            tenant.memory.set_own_max(section.memory_bytes);
            tenant.seal.renew(&section);
            tenant.section.store(section);
        }

        let gone = by_key.iter().filter(|tenant| !by_id.contains_key(tenant.id()));
        let removed = gone.map(|tenant| (tenant.id().clone(), tenant.key())).collect();
        let tenants = Self {
            by_id,
            by_key,
            removed,
            rate_ceilings: self.rate_ceilings,
            pool: Arc::clone(&self.pool),
            sweeps: Arc::clone(&self.sweeps),
        };
        // This also applies the rate limits of the new sections.
        Ok(tenants.with_rate_ceilings(self.rate_ceilings))
    }

    /// Gives the broker `own` the keys of the sealed tenants of which it is a member. `unwrap` decrypts its copy of a
    /// new key. This must follow [`Self::new`] and [`Self::renew`].
    pub fn unlock(
        &self,
        own: &NodeId,
        now: Time,
        unwrap: impl Fn(&TenantId, &Sealing) -> Option<Box<dyn TenantSecret>>,
    ) {
        for tenant in self.iter().filter(|tenant| tenant.seal.is_on()) {
            tenant.seal.unlock(&tenant.section(), own, now, &tenant.memory, |sealing| unwrap(tenant.id(), sealing));
        }
    }

    /// Limits the rate of every tenant to this broker's maximums. This affects existing sessions too, and is kept by
    /// [`Self::renew`].
    #[must_use]
    pub fn with_rate_ceilings(self, bounds: RateCeilings) -> Self {
        for tenant in self.by_id.values() {
            tenant.ingress.set(tenant.section.load().limits.within(&bounds));
        }
        Self { rate_ceilings: bounds, ..self }
    }

    /// Returns the memory pool of all sessions.
    pub const fn memory(&self) -> &Arc<Pool> {
        &self.pool
    }

    /// Sets the memory limits, for existing sessions too.
    #[must_use]
    pub fn with_memory_limits(self, bounds: MemoryLimits) -> Self {
        self.pool.set(bounds);
        self
    }

    /// The tenant with this id.
    #[must_use]
    pub fn by_id(&self, id: &str) -> Option<&Arc<Tenant>> {
        self.by_id.get(id)
    }

    /// Returns the tenant with this number, even if it has left the bundle.
    #[must_use]
    pub fn by_key(&self, key: TenantKey) -> Option<&Arc<Tenant>> {
        let tenant = self.by_key.get(usize::try_from(key.own().0).ok()?)?;
        Some(if key.is_granted() { tenant.granted() } else { tenant })
    }

    /// Returns the tenant with this id, even if it has left the bundle, for messages that are still in flight.
    #[must_use]
    pub fn by_id_with_removed(&self, id: &str) -> Option<&Arc<Tenant>> {
        self.by_id.get(id).or_else(|| self.by_key(*self.removed.get(id)?))
    }

    /// Returns the time at which the next grant expires; `None` if no grant has an expiry.
    #[must_use]
    pub fn next_grant_expiry(&self) -> Option<UnixTime> {
        self.iter()
            .filter_map(|tenant| tenant.section.load().grants.iter().filter_map(|grant| grant.expires).min())
            .min()
    }

    /// Returns every tenant since the node's start, including those that have left the bundle.
    pub fn iter_with_removed(&self) -> impl Iterator<Item = &Arc<Tenant>> {
        self.by_key.iter()
    }

    /// Returns all tenants of the bundle, by id.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Tenant>> {
        self.by_id.values()
    }
}

#[cfg(test)]
mod tests;
