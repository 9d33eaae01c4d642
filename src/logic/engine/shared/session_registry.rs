//! Sessions of this broker's clients, by tenant, and samples of their counters.
//!
//! Counters are read only on request. A rate is the difference between two readings, so the first request must wait for
//! the second reading. All requests within [`USAGE_READING_MS`] share one sample. A tenant without sessions has no
//! entry.

use std::collections::BTreeMap;
use std::ops::AddAssign;
use std::sync::Arc;

use glocal_core::access::identity::Principal;
use glocal_core::keys::TenantKey;
use glocal_core::limits::USAGE_READING_MS;
use glocal_core::queue::session::SessionHandle;
use glocal_core::time::Time;
use hashbrown::HashMap;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::limits::{USAGE_ENDED_MAX, USAGE_STALE_MS};

/// Counters of a session, or their sums or rates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Counts {
    /// Accepted publishes.
    pub messages: u64,
    /// Bytes of their payloads.
    pub bytes: u64,
    /// Publishes that policy or a rate limit has refused.
    pub refused: u64,
    /// Messages that were sent to the client.
    pub received: u64,
    /// Bytes of their frames.
    pub received_bytes: u64,
    /// Messages for the client that were dropped.
    pub dropped: u64,
    /// Processor time in microseconds.
    pub cpu_us: u64,
}

impl Counts {
    fn zip(self, other: Self, combine: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            messages: combine(self.messages, other.messages),
            bytes: combine(self.bytes, other.bytes),
            refused: combine(self.refused, other.refused),
            received: combine(self.received, other.received),
            received_bytes: combine(self.received_bytes, other.received_bytes),
            dropped: combine(self.dropped, other.dropped),
            cpu_us: combine(self.cpu_us, other.cpu_us),
        }
    }

    /// Converts counts over `millis` to rates per second. Rates are rounded up, so that low activity is not shown as
    /// zero.
    fn per_second(self, millis: u64) -> Self {
        self.zip(self, |count, _| count.saturating_mul(1_000).div_ceil(millis.max(1)))
    }
}

/// Usage of one session, or the sum of several.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Figures {
    /// Open sessions.
    pub sessions: u64,
    /// Their subscriptions.
    pub subscriptions: u64,
    /// Memory of their connections, subscriptions and backlog.
    pub memory_bytes: u64,
    /// Bytes that wait for the clients.
    pub backlog_bytes: u64,
    /// Rates between the last two readings. They include sessions that have ended between them.
    pub per_s: Counts,
    /// Counts since the open sessions began.
    pub total: Counts,
}

impl AddAssign<&Self> for Figures {
    fn add_assign(&mut self, other: &Self) {
        self.sessions = self.sessions.saturating_add(other.sessions);
        self.subscriptions = self.subscriptions.saturating_add(other.subscriptions);
        self.memory_bytes = self.memory_bytes.saturating_add(other.memory_bytes);
        self.backlog_bytes = self.backlog_bytes.saturating_add(other.backlog_bytes);
        self.per_s = self.per_s.zip(other.per_s, u64::saturating_add);
        self.total = self.total.zip(other.total, u64::saturating_add);
    }
}

/// Usage of a session, an agent or a tenant.
#[derive(Clone, Debug)]
pub(crate) struct UsageRow {
    /// Principal of the session, or of one of the sessions.
    pub(crate) principal: Arc<Principal>,
    /// Number of the session; zero for a sum.
    pub(crate) session: u64,
    pub(crate) figures: Figures,
}

/// Usage of one tenant at one reading.
#[derive(Debug)]
pub struct Sample {
    pub(crate) key: TenantKey,
    pub(crate) tenant: UsageRow,
    pub(crate) agents: Vec<UsageRow>,
    pub(crate) sessions: Vec<UsageRow>,
}

/// Samples of tenants.
#[derive(Debug, Default)]
pub struct Samples {
    /// Samples of the tenants that have current rates.
    pub ready: Vec<Arc<Sample>>,
    /// Time at which the remaining tenants will have rates, or `None` if all tenants are ready.
    pub complete_at: Option<Time>,
}

/// Sessions of all tenants.
#[derive(Debug, Default)]
pub struct SessionRegistry {
    /// Locked before the members of a tenant, and never while waiting for them.
    tenants: Mutex<BTreeMap<TenantKey, Arc<Mutex<Members>>>>,
    /// Time of the last request for the samples of one tenant, or of all tenants (`None`).
    requested_at: Mutex<BTreeMap<Option<TenantKey>, Time>>,
}

#[derive(Debug)]
struct Members {
    open: BTreeMap<u64, Entry>,
    /// Sessions that have ended since the last reading, with their counts since then. A flood may consist of short
    /// sessions.
    ended: Vec<(Arc<Principal>, Counts)>,
    /// Time of the last reading. At first, it is the time at which all counters were zero.
    read_at: Time,
    sample: Option<Arc<Sample>>,
}

#[derive(Debug)]
struct Entry {
    handle: Arc<SessionHandle>,
    since: Time,
    /// Counts at the last reading.
    last: Counts,
    /// Number of tasks that have added the session. A resumed MQTT session has two for a moment.
    holders: u32,
}

impl SessionRegistry {
    /// Adds a session.
    pub fn register(&self, tenant: TenantKey, handle: &Arc<SessionHandle>, now: Time) {
        // A new tenant's first interval begins at the last request for samples, so that the tenant is in the next
        // report.
        let read_at = self.last_request_at(Some(tenant), now).unwrap_or(now);
        let members = Arc::clone(self.tenants.lock().entry(tenant).or_insert_with(|| {
            Arc::new(Mutex::new(Members { open: BTreeMap::new(), ended: Vec::new(), read_at, sample: None }))
        }));
        let entry = Entry { handle: Arc::clone(handle), since: now, last: Counts::default(), holders: 0 };
        members.lock().open.entry(handle.id()).or_insert(entry).holders += 1;
    }

    /// Releases one registration of a session. The session is removed when each [`Self::register`] has been released.
    pub fn unregister(&self, tenant: TenantKey, session: u64, now: Time) {
        if let Some(members) = self.members(tenant) {
            let is_watched = self.last_request_at(Some(tenant), now).is_some();
            members.lock().remove(session, is_watched);
        }
        self.forget_if_idle(tenant, now);
    }

    /// Returns an open session of a tenant, and the time at which it began.
    #[must_use]
    pub fn find(&self, tenant: TenantKey, session: u64) -> Option<(Arc<SessionHandle>, Time)> {
        let members = self.members(tenant)?;
        members.lock().open.get(&session).map(|entry| (Arc::clone(&entry.handle), entry.since))
    }

    /// Returns true if a tenant has an open session whose principal is wanted.
    pub(crate) fn has_session(&self, tenant: TenantKey, is_wanted: impl Fn(&Principal) -> bool) -> bool {
        self.members(tenant)
            .is_some_and(|members| members.lock().open.values().any(|entry| is_wanted(entry.handle.principal())))
    }

    /// Returns the wanted open sessions of a tenant.
    pub(crate) fn handles(
        &self,
        tenant: TenantKey,
        is_wanted: impl Fn(&SessionHandle) -> bool,
    ) -> Vec<Arc<SessionHandle>> {
        let Some(members) = self.members(tenant) else { return Vec::new() };
        members.lock().open.values().map(|entry| &entry.handle).filter(|handle| is_wanted(handle)).cloned().collect()
    }

    /// Returns the wanted principals of a tenant's connections, one for each. A parked session has no connection.
    #[must_use]
    pub fn connected(&self, tenant: TenantKey, is_wanted: impl Fn(&Principal) -> bool) -> Vec<Arc<Principal>> {
        let Some(members) = self.members(tenant) else { return Vec::new() };
        let members = members.lock();
        let handles = members.open.values().map(|entry| &entry.handle);
        let principals = handles.filter(|handle| handle.remote().is_some()).map(|handle| handle.latest_principal());
        principals.filter(|principal| is_wanted(principal)).collect()
    }

    /// Returns the principals of a tenant's sessions that have lost messages because their queues were full.
    #[must_use]
    pub fn principals_with_losses(&self, tenant: TenantKey) -> Vec<Arc<Principal>> {
        let Some(members) = self.members(tenant) else { return Vec::new() };
        let members = members.lock();
        let losing = members.open.values().map(|entry| &entry.handle).filter(|handle| handle.lost.value() > 0);
        losing.map(|handle| Arc::clone(handle.principal())).collect()
    }

    /// Returns `only` that tenant, or all tenants that have sessions.
    #[must_use]
    pub fn tenants(&self, only: Option<TenantKey>) -> Vec<TenantKey> {
        match only {
            Some(tenant) => vec![tenant],
            None => self.tenants.lock().keys().copied().collect(),
        }
    }

    /// Returns the samples of `one` tenant, or of all tenants. Reads the counters if a reading is due.
    #[must_use]
    pub fn sample(&self, one: Option<TenantKey>, now: Time) -> Samples {
        // The first request waits even if no session is open, because short-lived sessions may appear in the interval.
        let is_first_request = self.last_request_at(one, now).is_none();
        let complete_at = if is_first_request { Some(now.plus_millis(USAGE_READING_MS)) } else { None };
        let mut samples = Samples { ready: Vec::new(), complete_at };
        let mut asked = self.requested_at.lock();
        asked.retain(|_, time| is_recent(*time, now));
        asked.insert(one, now);
        drop(asked);

        for tenant in self.tenants(one) {
            let Some(members) = self.members(tenant) else { continue };
            let sampled = members.lock().sample(tenant, now);
            // `forget_if_idle` removes only members that nobody else holds.
            drop(members);
            match sampled {
                Sampled::Ready(sample) => samples.ready.push(sample),
                Sampled::NoSessions => self.forget_if_idle(tenant, now),
                Sampled::PendingUntil(ready_at) => samples.complete_at = samples.complete_at.max(Some(ready_at)),
            }
        }
        samples
    }

    /// Returns the time of the last request that covered `one` tenant (or all tenants), unless that request is stale.
    fn last_request_at(&self, one: Option<TenantKey>, now: Time) -> Option<Time> {
        let asked = self.requested_at.lock();
        asked.get(&one).max(asked.get(&None)).copied().filter(|time| is_recent(*time, now))
    }

    fn members(&self, tenant: TenantKey) -> Option<Arc<Mutex<Members>>> {
        self.tenants.lock().get(&tenant).cloned()
    }

    fn forget_if_idle(&self, tenant: TenantKey, now: Time) {
        let mut tenants = self.tenants.lock();
        // Another holder may be about to add a session.
        let unshared = tenants.get_mut(&tenant).and_then(Arc::get_mut);
        if unshared.is_some_and(|members| members.get_mut().is_idle(now)) {
            tenants.remove(&tenant);
        }
    }
}

impl Samples {
    /// Keeps only the agents and sessions for which `keep` returns true. The totals of their tenants are not changed.
    #[must_use]
    pub fn retain_agents(self, keep: impl Fn(&Principal) -> bool) -> Self {
        let kept = |rows: &[UsageRow]| rows.iter().filter(|row| keep(&row.principal)).cloned().collect();
        let narrowed = self.ready.iter().map(|sample| Sample {
            key: sample.key,
            tenant: sample.tenant.clone(),
            agents: kept(&sample.agents),
            sessions: kept(&sample.sessions),
        });
        Self { ready: narrowed.filter(|sample| !sample.agents.is_empty()).map(Arc::new).collect(), ..self }
    }
}

/// Result of a request for one tenant's sample.
enum Sampled {
    Ready(Arc<Sample>),
    NoSessions,
    /// The rates need a second reading, which is due at this time.
    PendingUntil(Time),
}

impl Members {
    fn is_stale(&self, now: Time) -> bool {
        !is_recent(self.read_at, now)
    }

    fn is_idle(&self, now: Time) -> bool {
        self.open.is_empty() && (self.ended.is_empty() || self.is_stale(now))
    }

    /// Releases one registration. `is_watched` is true if samples were requested recently; only then are the counts of
    /// the ended session kept for the next sample.
    fn remove(&mut self, session: u64, is_watched: bool) {
        if let Some(entry) = self.open.get_mut(&session)
            && entry.holders > 1
        {
            entry.holders -= 1;
            return;
        }
        let Some(entry) = self.open.remove(&session) else { return };
        if !is_watched {
            self.ended = Vec::new();
            self.sample = None;
        } else if self.ended.len() < USAGE_ENDED_MAX {
            let counts = read_figures(&entry.handle).total.zip(entry.last, u64::saturating_sub);
            self.ended.push((Arc::clone(entry.handle.principal()), counts));
        }
    }

    /// Returns the current sample. Reads the counters if a reading is due.
    fn sample(&mut self, key: TenantKey, now: Time) -> Sampled {
        if self.is_stale(now) {
            // Rates over so long an interval would be meaningless, so this reading is only the baseline.
            self.read(key, now);
            self.sample = None;
        }
        let due = self.read_at.plus_millis(USAGE_READING_MS);
        if now >= due {
            self.sample = self.read(key, now).map(Arc::new);
        }
        match &self.sample {
            Some(sample) => Sampled::Ready(Arc::clone(sample)),
            None if self.is_idle(now) => Sampled::NoSessions,
            None => Sampled::PendingUntil(due),
        }
    }

    /// Reads all counters. The sample has the rates since the last reading.
    fn read(&mut self, key: TenantKey, now: Time) -> Option<Sample> {
        let millis = now.micros_since(self.read_at) / 1_000;
        self.read_at = now;

        // `per_s` holds raw differences until the end of this function, because sums of rounded rates would be too
        // high.
        let mut sessions = Vec::with_capacity(self.open.len() + self.ended.len());
        for (session, entry) in &mut self.open {
            let mut figures = read_figures(&entry.handle);
            figures.per_s = figures.total.zip(entry.last, u64::saturating_sub);
            entry.last = figures.total;
            sessions.push(UsageRow { principal: Arc::clone(entry.handle.principal()), session: *session, figures });
        }
        for (principal, counts) in std::mem::take(&mut self.ended) {
            sessions.push(UsageRow { principal, session: 0, figures: Figures { per_s: counts, ..Figures::default() } });
        }

        let mut agents = by_agent(&sessions);
        let mut tenant = UsageRow::empty(&agents.first()?.principal);
        for agent in &agents {
            tenant.figures += &agent.figures;
        }
        // Ended sessions count in the sums, but get no rows of their own.
        sessions.truncate(self.open.len());
        for row in sessions.iter_mut().chain(&mut agents).chain([&mut tenant]) {
            if row.figures.per_s != Counts::default() {
                row.figures.per_s = row.figures.per_s.per_second(millis);
            }
        }
        Some(Sample { key, tenant, agents, sessions })
    }
}

impl UsageRow {
    fn empty(principal: &Arc<Principal>) -> Self {
        Self { principal: Arc::clone(principal), session: 0, figures: Figures::default() }
    }
}

fn is_recent(time: Time, now: Time) -> bool {
    now < time.plus_millis(USAGE_STALE_MS)
}

/// Returns the figures of a session, without rates.
fn read_figures(handle: &SessionHandle) -> Figures {
    let meter = handle.meter();
    let output = handle.inbox().with(|lanes| lanes.output());
    Figures {
        sessions: 1,
        subscriptions: meter.subscriptions() as u64,
        memory_bytes: (meter.reserved_bytes() + output.held_bytes) as u64,
        backlog_bytes: output.held_bytes as u64,
        per_s: Counts::default(),
        total: Counts {
            messages: meter.published.value(),
            bytes: meter.published_bytes.value(),
            refused: meter.refused.value(),
            received: output.messages,
            received_bytes: output.bytes,
            dropped: handle.dropped(),
            cpu_us: meter.nanos.value() / 1_000,
        },
    }
}

/// Returns the totals for each agent, in the order of their first sessions. All sessions without a client identity
/// count as one agent.
fn by_agent(sessions: &[UsageRow]) -> Vec<UsageRow> {
    let mut agents = Vec::new();
    let mut indexes = HashMap::new();
    for row in sessions {
        let index = *indexes.entry(row.principal.named()).or_insert_with(|| {
            agents.push(UsageRow::empty(&row.principal));
            agents.len() - 1
        });
        if let Some(agent) = agents.get_mut(index) {
            agent.figures += &row.figures;
        }
    }
    agents
}
