//! Group commit: collects the changes of many tenants for one write to the store.
//!
//! A home has two *tracks*, each with one running commit and one cycle that collects the next commit. A tenant with
//! little work takes the sparse track, as a new flow does in fq_codel (RFC 8290). It therefore does not wait while the
//! store encrypts and writes another tenant's flood.
//!
//! A tenant is on one track at a time, so it leaves the backlog track only when all its changes are stored. A tenant
//! with a steady trickle would never leave, because each operation would join the next cycle. A tenant with a small
//! share of the running commit therefore *rests*: it makes no step until that commit has completed.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::keys::TenantKey;
use glocal_core::limits::COMMIT_DELAY_MS_MAX;
use glocal_core::time::Time;

use super::pace::{CommitCost, CommitPace};
use crate::keeper::{Answer, Operation};
use crate::limits::{
    CELL_COMMIT_BYTES_MAX, CELL_COMMIT_FACTOR, CELL_SHARED_COMMIT_BYTES_MAX, COMMIT_BYTES_MAX, COMMIT_OPERATIONS_MAX,
    COMMIT_SLOW_MS, GIVE_WAY_TIMEOUT_US, GIVE_WAY_US_MAX,
};

/// Multiple of the usual size that a [long](Cycle::is_long) cycle of large messages may have: about 4 MiB.
const LONG_CYCLE_FACTOR: u64 = 4;
/// Commit duration at or above which long cycles are disabled, in microseconds. The commit of a long cycle must stay
/// far below [`COMMIT_SLOW_MS`].
const LONG_COMMIT_US_MAX: u64 = 50_000;
/// Time for which long cycles are disabled after a sparse commit has overlapped a backlog, in milliseconds.
const LONG_CYCLE_COOLDOWN_MS: u64 = 10_000;

/// One of the two commits that can run at once. They have no tenant in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Track {
    /// Track for the tenants with little work.
    Sparse,
    /// Track for the tenants that have queued for a turn.
    Backlog,
}

/// State of one track.
#[derive(Debug, Default)]
pub(super) struct Commits {
    pub(super) next: Cycle,
    /// Operations and responses of the running commit. Empty if no commit is running.
    pub(super) running: BTreeMap<TenantKey, Unconfirmed>,
    /// Start of the last commit.
    pub(super) began: Time,
}

impl Commits {
    pub(super) fn contains(&self, tenant: TenantKey) -> bool {
        self.next.tenants.contains(&tenant) || self.running.contains_key(&tenant)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.next.tenants.is_empty() && self.running.is_empty()
    }

    pub(super) fn is_slow(&self, now: Time) -> bool {
        !self.running.is_empty() && self.began.plus_millis(COMMIT_SLOW_MS) <= now
    }
}

/// State of both tracks.
#[derive(Debug, Default)]
pub(super) struct Tracks {
    pub(super) sparse: Commits,
    pub(super) backlog: Commits,
    /// Pace of both tracks, except for [short](Cycle::is_short) cycles.
    pace: CommitPace,
    /// Pace of short cycles. With a common pace, small tenants would wait for the longest pause after each commit of a
    /// flood.
    short_pace: CommitPace,
    cost: CommitCost,
    /// True if the last commit of a backlog took less than [`LONG_COMMIT_US_MAX`].
    is_disk_fast: bool,
    /// Time before which no cycle is long.
    long_from: Time,
}

impl Tracks {
    pub(super) const fn of(&self, track: Track) -> &Commits {
        match track {
            Track::Sparse => &self.sparse,
            Track::Backlog => &self.backlog,
        }
    }

    pub(super) const fn of_mut(&mut self, track: Track) -> &mut Commits {
        match track {
            Track::Sparse => &mut self.sparse,
            Track::Backlog => &mut self.backlog,
        }
    }

    /// Returns a tenant's share of a running commit.
    pub(super) fn running(&self, tenant: TenantKey) -> Option<&Unconfirmed> {
        self.sparse.running.get(&tenant).or_else(|| self.backlog.running.get(&tenant))
    }

    pub(super) fn is_slow(&self, now: Time) -> bool {
        self.sparse.is_slow(now) || self.backlog.is_slow(now)
    }

    /// Returns the time until which a tenant may rest, if it has only a small share of the running backlog commit and
    /// none of the next. The rest is limited in time, so that heartbeats continue while the disk stalls.
    pub(super) fn rest_end(&self, tenant: TenantKey) -> Option<Time> {
        let Commits { next, running, began } = &self.backlog;
        let may_leave = running.get(&tenant)?.is_small && !next.tenants.contains(&tenant);
        if may_leave { Some(began.plus_millis(COMMIT_DELAY_MS_MAX)) } else { None }
    }

    /// Adds a tenant to the next commit of a track.
    pub(super) fn join(&mut self, tenant: TenantKey, track: Track) -> &mut Cycle {
        let cycle = if track == Track::Backlog || self.backlog.contains(tenant) {
            self.sparse.next.tenants.remove(&tenant);
            &mut self.backlog.next
        } else {
            &mut self.sparse.next
        };
        cycle.tenants.insert(tenant);
        cycle
    }

    /// Returns the pace that a cycle follows unless it is full.
    pub(super) const fn pace_of(&self, cycle: &Cycle) -> CommitPace {
        if cycle.is_short { self.short_pace } else { self.pace }
    }

    /// Records that the commit of `cycle` begins, which delays the next commit with the same pace.
    pub(super) fn advance_pace(&mut self, cycle: &Cycle, now: Time) {
        if cycle.is_short {
            self.short_pace.begin(cycle.operations, self.cost, now);
        } else if !cycle.is_full() {
            // A full cycle is a flood, which must not delay the first commit of a small tenant.
            self.pace.begin(cycle.operations, self.cost, now);
        }
    }

    /// Measures the running commit of a track, which has succeeded.
    pub(super) fn measure(&mut self, track: Track, now: Time) {
        let micros = now.micros_since(self.of(track).began);
        self.cost.measure(micros, now);
        if track == Track::Backlog {
            self.is_disk_fast = micros < LONG_COMMIT_US_MAX;
        }
    }

    /// Records that a tenant with little work commits concurrently with a backlog.
    pub(super) const fn note_sharing(&mut self, now: Time) {
        self.long_from = now.plus_millis(LONG_CYCLE_COOLDOWN_MS);
    }

    /// Returns true if the next cycle of the backlog track may be long.
    pub(super) fn allows_long_cycle(&self, now: Time) -> bool {
        self.is_disk_fast && now >= self.long_from && self.backlog.running.len() <= 1
    }

    /// Returns the time until which a ready commit of the backlog track yields to a running sparse commit. The two
    /// would compete for the processor and the log. The backlog collects more changes in the meantime, so it needs
    /// fewer commits. The sparse track never waits.
    ///
    /// Sparse commits can follow each other without a gap. To avoid starvation, the backlog does not yield to a new
    /// sparse commit once it has waited for [`GIVE_WAY_TIMEOUT_US`].
    pub(super) fn yields_until(&self, track: Track) -> Time {
        let next = &self.backlog.next;
        let is_within_timeout =
            next.ready_since.is_some_and(|since| self.sparse.began < since.plus_micros(GIVE_WAY_TIMEOUT_US));
        let yields = track == Track::Backlog && next.is_short && is_within_timeout && !self.sparse.running.is_empty();
        if yields { self.sparse.began.plus_micros(GIVE_WAY_US_MAX) } else { Time::IMMEDIATELY }
    }

    /// Returns true if no running commit keeps a track from beginning its next one.
    pub(super) fn is_free(&self, track: Track) -> bool {
        let commits = self.of(track);
        commits.running.is_empty() && !self.sparse.running.keys().any(|tenant| commits.next.tenants.contains(tenant))
    }
}

/// Share of one tenant in a running commit.
#[derive(Debug)]
pub(super) struct Unconfirmed {
    /// Operations that are refused or decided again if the commit fails.
    pub(super) operations: Vec<Operation>,
    /// Responses that are sent if the commit succeeds.
    pub(super) answers: Vec<Answer>,
    /// True if later responses must also wait for this commit.
    pub(super) is_awaited: bool,
    /// True if this share would have fitted the sparse track.
    pub(super) is_small: bool,
    /// Time of the oldest change.
    pub(super) changed_at: Time,
}

/// Work that was done for the next commit.
#[derive(Debug, Default)]
pub(super) struct Cycle {
    /// Tenants with changes, or with operations or responses that wait for a commit.
    pub(super) tenants: BTreeSet<TenantKey>,
    pub(super) operations: usize,
    pub(super) cost: u64,
    /// True if the other track is in use. This cycle then has half the size, so that the other track's responses wait
    /// less for the processor.
    pub(super) is_short: bool,
    /// True if one tenant has the store to itself. More of its large messages then share the two syncs of a commit.
    pub(super) is_long: bool,
    /// Part of `cost` that is due to large messages.
    pub(super) large_cost: u64,
    /// Size of the operations for a cell. It has its own limit, because large messages cost little processor time, but
    /// a cell's database processes one commit at a time.
    pub(super) cell_bytes: u64,
    /// Cost of each tenant, on the sparse track.
    pub(super) costs: BTreeMap<TenantKey, u64>,
    /// Time at which the most urgent change should be stored.
    pub(super) due: Option<Time>,
    /// Time at which the cycle's commit became ready. From then on, it waits only to yield to the other track.
    pub(super) ready_since: Option<Time>,
}

impl Cycle {
    pub(super) const fn is_full(&self) -> bool {
        let (cost_max, operations_max, bytes_max) = if self.is_short {
            (COMMIT_BYTES_MAX / 2, COMMIT_OPERATIONS_MAX as u64, CELL_SHARED_COMMIT_BYTES_MAX)
        } else {
            let factor = if self.cell_bytes > 0 { CELL_COMMIT_FACTOR } else { 1 };
            (factor * COMMIT_BYTES_MAX, factor * COMMIT_OPERATIONS_MAX as u64, CELL_COMMIT_BYTES_MAX)
        };
        // A long cycle counts large messages at a fraction of their cost, so that more of them fit.
        let cost =
            if self.is_long { self.cost - self.large_cost + self.large_cost / LONG_CYCLE_FACTOR } else { self.cost };
        cost >= cost_max || self.operations as u64 >= operations_max || self.cell_bytes >= bytes_max
    }
}
