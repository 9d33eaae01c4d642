//! Commit cycles of a home: the broker that stores the streams of some tenants (`STREAMS.md`, section 5).
//!
//! [`Home`] passes operations to the keepers of their tenants, reads missing rows, and collects changes for one commit at a time. It
//! does no I/O: the caller carries out its [`Action`]s and reports the results.
//!
//! - No answer leaves before its own commit and all earlier ones have succeeded.
//! - Tenants share the cycles by weight: deficit round robin, as on edges. A tenant that waits for rows delays no other.
//! - If a commit fails, everything that was decided since is decided again from the stored rows.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use glocal_core::keys::TenantKey;
use glocal_core::limits::{
    COMMIT_BYTES_MAX, COMMIT_DELAY_MS_MAX, COMMIT_OPERATIONS_MAX, COMMIT_PAUSE_MS, COMMIT_QUANTUM_BYTES, COMMIT_SLOW_MS,
};
use glocal_core::name::RawFilter;
use glocal_core::time::Time;

use crate::Now;
use crate::keeper::{Answer, Decided, Failure, Keeper, Lease, Missing, Operation, Progress, Quota};
use crate::store::{CommitError, KeyRange, OwnError, ReadError, Row, Rows, Term};

/// Work for the caller of [`Home::poll`].
#[derive(Debug)]
pub enum Action {
    /// Call [`crate::store::Store::own`], and then [`Home::owned`].
    Own(TenantKey),
    /// Read rows, and call [`Home::read`].
    Read(TenantKey, Vec<KeyRange>),
    /// Store all changes in one transaction, and call [`Home::stored`].
    Commit(Vec<Changes>),
    /// Subscribe to exactly these subjects, besides the requests of the API.
    Subscribe(TenantKey, Vec<RawFilter>),
    /// Send these messages, in order.
    Send(TenantKey, Vec<Answer>),
    /// Log that a tenant's streams are not available, and why.
    Report(TenantKey, String),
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

/// Access to the stored rows of a tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Access {
    /// The home must become the writer, not before this time.
    Wanted(Time),
    Asked,
    Owned(Term),
    /// Rows are being read.
    Reading(Term),
}

#[derive(Debug)]
struct Member {
    keeper: Keeper,
    weight: u32,
    access: Access,
    /// Operations that are not decided yet.
    queue: VecDeque<Operation>,
    deficit: u64,
    /// Operations that were decided since the last commit began, and their results.
    decided: (Vec<Operation>, Decided),
    /// Operations and answers of the running commit.
    flying: (Vec<Operation>, Vec<Answer>),
    is_flying: bool,
    /// Number of commits. Rows that were read before the last one may be old.
    commits: u64,
    /// Number of commits when the current read began.
    read_at: u64,
    /// True if the next step of an operation must wait for a commit to begin.
    rests: bool,
    filters: Option<Vec<RawFilter>>,
    wakes_at: Option<Time>,
}

/// Streams of all tenants of one home.
#[derive(Debug, Default)]
pub struct Home {
    members: BTreeMap<TenantKey, Member>,
    /// Tenants with operations, in the order of their turns.
    ring: VecDeque<TenantKey>,
    /// Tenants to look at in the next call of [`Self::poll`].
    woken: BTreeSet<TenantKey>,
    timers: BTreeSet<(Time, TenantKey)>,
    /// Operations and bytes that were taken for the next commit.
    taken: (usize, u64),
    /// Start of the last commit, and true while it runs.
    commit: (Time, bool),
    /// Time of the oldest change that waits for a commit.
    waits_since: Option<Time>,
    is_urgent: bool,
    is_full: bool,
    actions: Vec<Action>,
}

impl Home {
    /// Adds a tenant, or changes its quota and weight. `secret` is a random number for a tenant without rows.
    pub fn set(&mut self, tenant: TenantKey, quota: Quota, weight: u32, secret: u128) {
        let member = self.members.entry(tenant).or_insert_with(|| Member {
            keeper: Keeper::new(quota, secret),
            weight,
            access: Access::Wanted(Time::default()),
            queue: VecDeque::new(),
            deficit: 0,
            decided: Default::default(),
            flying: Default::default(),
            is_flying: false,
            commits: 0,
            read_at: 0,
            rests: false,
            filters: None,
            wakes_at: None,
        });
        member.keeper.set_quota(quota);
        member.weight = weight.max(1);
        self.woken.insert(tenant);
    }

    /// Removes a tenant that has another home now. Operations without answer stay without one.
    pub fn remove(&mut self, tenant: TenantKey) {
        if let Some(member) = self.members.remove(&tenant) {
            member.wakes_at.into_iter().for_each(|time| _ = self.timers.remove(&(time, tenant)));
        }
    }

    /// Says if the disk is full. Then new messages are refused, and messages can still be acknowledged and deleted.
    pub const fn set_full(&mut self, is_full: bool) {
        self.is_full = is_full;
    }

    /// Adds an operation to the queue of its tenant.
    pub fn offer(&mut self, tenant: TenantKey, operation: Operation) {
        let Some(member) = self.members.get_mut(&tenant) else { return };
        if member.queue.is_empty() && !self.ring.contains(&tenant) {
            self.ring.push_back(tenant);
        }
        member.queue.push_back(operation);
    }

    /// Returns true if a tenant's queue is short, so that the caller should pass on more operations.
    #[must_use]
    pub fn has_room(&self, tenant: TenantKey) -> bool {
        self.members.get(&tenant).is_some_and(|member| member.queue.len() < COMMIT_OPERATIONS_MAX)
    }

    /// Takes the result of [`Action::Own`].
    pub fn owned(&mut self, tenant: TenantKey, result: Result<Term, OwnError>, now: Now) {
        let Some(member) = self.members.get_mut(&tenant) else { return };
        match result {
            Ok(term) => member.access = Access::Owned(term),
            Err(error) => {
                member.access = Access::Wanted(now.time.plus_millis(COMMIT_SLOW_MS));
                member.refuse_all(Failure::Unavailable, &mut self.actions, tenant);
                self.actions.push(Action::Report(tenant, error.to_string()));
            }
        }
        self.woken.insert(tenant);
    }

    /// Takes the result of [`Action::Read`].
    pub fn read(&mut self, tenant: TenantKey, asked: &[KeyRange], result: Result<Rows, ReadError>) {
        let Some(member) = self.members.get_mut(&tenant) else { return };
        let Access::Reading(term) = member.access else { return };
        member.access = Access::Owned(term);
        self.woken.insert(tenant);
        // Rows in memory were forgotten after a commit. The rows that were read before it can be older.
        if member.read_at != member.commits {
            return;
        }
        let error = match result {
            Ok(rows) => member.keeper.give(asked, rows).err().map(|error| error.to_string()),
            Err(error) => Some(error.to_string()),
        };
        if let Some(error) = error {
            if let Some(operation) = member.queue.pop_front() {
                member.keeper.fail(&operation, Failure::Unavailable, &mut member.decided.1);
            }
            member.keeper.rest();
            self.actions.push(Action::Report(tenant, error));
        }
    }

    /// Takes the result of [`Action::Commit`].
    pub fn stored(&mut self, result: &Result<(), CommitError>, now: Now) {
        self.commit.1 = false;
        for (tenant, member) in self.members.iter_mut().filter(|(_, member)| member.is_flying) {
            member.is_flying = false;
            member.commits += 1;
            self.woken.insert(*tenant);
            let (operations, answers) = std::mem::take(&mut member.flying);
            let failure = match result {
                Ok(()) => {
                    member.keeper.committed();
                    if !answers.is_empty() {
                        self.actions.push(Action::Send(*tenant, answers));
                    }
                    continue;
                }
                Err(CommitError::Unknown(_)) => None,
                Err(CommitError::Full) => Some(Failure::DiskFull),
                Err(CommitError::Deposed(_) | CommitError::Refused(_)) => Some(Failure::Unavailable),
            };
            let mut refused = Decided::default();
            for operation in operations.iter().filter(|_| failure.is_some()) {
                member.keeper.fail(operation, failure.unwrap_or(Failure::Unavailable), &mut refused);
            }
            if !refused.answers.is_empty() {
                self.actions.push(Action::Send(*tenant, refused.answers));
            }
            member.restart(now);
            if !self.ring.contains(tenant) {
                self.ring.push_back(*tenant);
            }
        }
        if let Err(error) = result {
            self.actions.extend(self.members.keys().next().map(|tenant| Action::Report(*tenant, error.to_string())));
        }
    }

    /// Cancels leases whose messages could not be sent.
    pub fn cancel(&mut self, tenant: TenantKey, leases: impl Iterator<Item = Lease>) {
        let Some(member) = self.members.get_mut(&tenant) else { return };
        leases.for_each(|lease| member.keeper.cancel(lease));
        self.woken.insert(tenant);
    }

    /// Decides what is possible now, and returns the work for the caller.
    pub fn poll(&mut self, now: Now) -> Vec<Action> {
        while let Some((time, tenant)) = self.timers.first().copied().filter(|(time, _)| *time <= now.time) {
            self.timers.remove(&(time, tenant));
            if let Some(member) = self.members.get_mut(&tenant) {
                member.wakes_at = None;
            }
            self.woken.insert(tenant);
        }
        let is_slow = self.commit.1 && now.time >= self.commit.0.plus_millis(COMMIT_SLOW_MS);
        self.take_operations(now, is_slow);
        for tenant in std::mem::take(&mut self.woken) {
            self.work(tenant, now);
        }
        if self.may_commit(now) {
            self.begin_commit(now);
        }
        std::mem::take(&mut self.actions)
    }

    /// Gives each tenant its turns until the next commit is full.
    fn take_operations(&mut self, now: Now, is_slow: bool) {
        for _ in 0..self.ring.len() {
            if self.is_cycle_full() && !is_slow {
                break;
            }
            let Some(tenant) = self.ring.pop_front() else { break };
            let Some(member) = self.members.get_mut(&tenant) else { continue };
            if is_slow {
                member.refuse_all(Failure::Unavailable, &mut self.actions, tenant);
                continue;
            }
            member.deficit += u64::from(member.weight) * COMMIT_QUANTUM_BYTES;
            let taken = member.decide(now, self.is_full, &mut self.actions, tenant);
            self.taken = (self.taken.0 + taken.0, self.taken.1 + taken.1);
            if member.queue.is_empty() {
                member.deficit = 0;
            } else {
                self.ring.push_back(tenant);
            }
            self.woken.insert(tenant);
        }
    }

    const fn is_cycle_full(&self) -> bool {
        self.taken.0 >= COMMIT_OPERATIONS_MAX || self.taken.1 >= COMMIT_BYTES_MAX
    }

    /// Does the work of one tenant that is due, and sets its next time.
    fn work(&mut self, tenant: TenantKey, now: Now) {
        let Some(member) = self.members.get_mut(&tenant) else { return };
        match member.access {
            Access::Wanted(from) if from <= now.time => {
                member.access = Access::Asked;
                self.actions.push(Action::Own(tenant));
            }
            Access::Owned(_) if !member.rests => member.turn(now, &mut self.actions, tenant),
            _ => {}
        }
        if !member.is_flying && !member.keeper.has_changes() && !member.decided.1.answers.is_empty() {
            let answers = std::mem::take(&mut member.decided).1.answers;
            self.actions.push(Action::Send(tenant, answers));
        }
        if member.keeper.has_changes() {
            self.waits_since.get_or_insert(now.time);
            self.is_urgent |= member.decided.1.is_urgent || !member.decided.1.answers.is_empty() || member.rests;
        }
        let next = match member.access {
            Access::Wanted(from) => Some(from),
            Access::Owned(_) if !member.rests => member.keeper.wakes_at(),
            _ => None,
        };
        if member.wakes_at != next {
            member.wakes_at.into_iter().for_each(|time| _ = self.timers.remove(&(time, tenant)));
            next.into_iter().for_each(|time| _ = self.timers.insert((time, tenant)));
            member.wakes_at = next;
        }
    }

    fn may_commit(&self, now: Now) -> bool {
        !self.commit.1 && self.commit_at().is_some_and(|time| time <= now.time)
    }

    /// Returns the time at which the next commit may begin.
    fn commit_at(&self) -> Option<Time> {
        let since = self.waits_since?;
        let soon = self.commit.0.plus_millis(COMMIT_PAUSE_MS);
        Some(match (self.is_cycle_full(), self.is_urgent) {
            (true, _) => since,
            (false, true) => soon,
            (false, false) => soon.max(since.plus_millis(COMMIT_DELAY_MS_MAX)),
        })
    }

    fn begin_commit(&mut self, now: Now) {
        let mut commit = Vec::new();
        for (tenant, member) in &mut self.members {
            let (Access::Owned(term) | Access::Reading(term)) = member.access else { continue };
            if member.rests {
                self.woken.insert(*tenant);
            }
            member.rests = false;
            if !member.keeper.has_changes() {
                continue;
            }
            let (deleted, written) = member.keeper.changes();
            let (operations, decided) = std::mem::take(&mut member.decided);
            member.flying = (operations, decided.answers);
            member.is_flying = true;
            commit.push(Changes { tenant: *tenant, term, deleted, written });
        }
        (self.waits_since, self.is_urgent, self.taken) = (None, false, (0, 0));
        if !commit.is_empty() {
            self.commit = (now.time, true);
            self.actions.push(Action::Commit(commit));
        }
    }

    /// Returns the time at which [`Self::poll`] must be called again, even if nothing happens.
    #[must_use]
    pub fn wakes_at(&self) -> Option<Time> {
        let commit = if self.commit.1 {
            (!self.ring.is_empty()).then(|| self.commit.0.plus_millis(COMMIT_SLOW_MS))
        } else {
            self.commit_at()
        };
        let now = (!self.woken.is_empty() || !self.actions.is_empty()).then(Time::default);
        let ring = self.ring.iter().any(|tenant| self.members.get(tenant).is_some_and(Member::is_ready));
        let ring = (ring && !self.is_cycle_full()).then(Time::default);
        self.timers.first().map(|(time, _)| *time).into_iter().chain(commit).chain(now).chain(ring).min()
    }
}

impl Member {
    const fn is_ready(&self) -> bool {
        matches!(self.access, Access::Owned(_)) && !self.rests
    }

    /// Decides operations while the tenant's deficit allows it. Returns their number and size.
    fn decide(&mut self, now: Now, is_full: bool, actions: &mut Vec<Action>, tenant: TenantKey) -> (usize, u64) {
        let mut taken = (0, 0);
        while let Some(operation) = self.queue.front() {
            let bytes = operation.bytes();
            if !self.is_ready() || bytes > self.deficit {
                break;
            }
            if is_full && operation.is_publish() {
                self.keeper.fail(operation, Failure::DiskFull, &mut self.decided.1);
                self.queue.pop_front();
                continue;
            }
            match self.keeper.decide(operation, now, &mut self.decided.1) {
                Ok(Progress::Done) => {
                    self.decided.0.extend(self.queue.pop_front());
                    self.deficit -= bytes;
                    taken = (taken.0 + 1, taken.1 + bytes);
                }
                Ok(Progress::More) => self.rests = true,
                Err(missing) => self.read(missing, actions, tenant),
            }
        }
        taken
    }

    /// Serves waiting pulls and timers.
    fn turn(&mut self, now: Now, actions: &mut Vec<Action>, tenant: TenantKey) {
        match self.keeper.turn(now, &mut self.decided.1) {
            Ok(Progress::Done) => {}
            Ok(Progress::More) => self.rests = self.keeper.has_changes(),
            Err(missing) => self.read(missing, actions, tenant),
        }
        if self.is_ready() && (self.filters.is_none() || std::mem::take(&mut self.decided.1.filters_changed)) {
            let filters = self.keeper.filters();
            if self.filters.as_ref() != Some(&filters) {
                actions.push(Action::Subscribe(tenant, filters.clone()));
                self.filters = Some(filters);
            }
        }
    }

    fn read(&mut self, Missing(ranges): Missing, actions: &mut Vec<Action>, tenant: TenantKey) {
        if let Access::Owned(term) = self.access {
            (self.access, self.read_at) = (Access::Reading(term), self.commits);
            actions.push(Action::Read(tenant, ranges));
        }
    }

    /// Begins again with the stored rows, after a failed commit. Operations without a commit are decided again.
    fn restart(&mut self, now: Now) {
        let (operations, _) = std::mem::take(&mut self.decided);
        operations.into_iter().rev().for_each(|operation| self.queue.push_front(operation));
        self.keeper.reset();
        (self.access, self.rests) = (Access::Wanted(now.time), false);
    }

    /// Refuses all waiting operations.
    fn refuse_all(&mut self, failure: Failure, actions: &mut Vec<Action>, tenant: TenantKey) {
        let mut refused = Decided::default();
        self.queue.drain(..).for_each(|operation| self.keeper.fail(&operation, failure, &mut refused));
        if !refused.answers.is_empty() {
            actions.push(Action::Send(tenant, refused.answers));
        }
    }
}
