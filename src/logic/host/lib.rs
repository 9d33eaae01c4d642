//! Hosts the stores of a broker: connects [`Home`], which makes the decisions about stored messages, to the engine,
//! which routes them. It does so for each tenant whose *home* (main store), *site* (further store) or *session store*
//! (only for MQTT) this broker is, according to the tenant's signed rules.
//!
//! [`Host`] does no I/O, so the broker and the simulator run the same code. It waits for neither the database nor the
//! control plane: it starts a [`Job`] in its [`Environment`], and the job's result is further input.
//!
//! A tenant is opened by its first message, so a tenant without streams costs nothing. Tenants with stored rows are
//! also opened in the background, because their streams may have timed work.
//!
//! | file | job |
//! | --- | --- |
//! | `environment` | the interface to the broker |
//! | `placement`, `tenants`, `unopened` | the tenants that this broker serves, and their opening |
//! | `messages`, `permissions`, `retries` | requests, the permissions of their senders, and responses |
//! | `jobs` | the actions of the home |
//! | `sessions` | the notices of MQTT session stores |
//! | `role` | failover in a cell |
//! | `ledger`, `reports` | figures for operators |

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use glocal_core::access::bundle;
use glocal_core::keys::TenantKey;
use glocal_core::limits::COMMIT_DELAY_MS_MAX;
use glocal_core::time::Time;
use glocal_engine::deliver::batch::Batch;
use glocal_engine::session::advisory::Advisor;
use glocal_engine::session::home_port::Port;
use glocal_engine::shared::Shared;
use glocal_stream::home::{Action, Home};
use glocal_stream::store::Role;

mod environment;
mod jobs;
mod ledger;
mod messages;
mod permissions;
pub mod placement;
mod reports;
mod retries;
mod role;
mod sessions;
mod tenants;
mod unopened;

pub use environment::{Authority, Effect, Environment, Job, JobResult, StoreStatus};
use ledger::Ledger;
pub use reports::{Figures, HomeRefusal, SiteBytes};
use retries::Retries;
use tenants::Served;
pub use unopened::HOME_OPENING_MAX;

/// Interval at which a home with withheld responses checks whether its lease is renewed, in milliseconds.
const CELL_LEASE_CHECK_MS: u64 = 10;

/// The stores of one broker.
pub struct Host<E> {
    environment: E,
    authority: Arc<dyn Authority>,
    shared: Arc<Shared>,
    advisor: Arc<Advisor>,
    home: Home,
    /// Role of the store in which the home has read its rows.
    role: Role,
    /// Term (number of the takeover in a cell) that was last announced to the mesh, or 0.
    announced_term: u64,
    is_announcing_term: bool,
    /// True while a job waits until the store has caught up.
    is_behind: bool,
    /// Actions that wait until the lease is renewed.
    withheld: Vec<Action>,
    /// Tenants whose home or site names this broker, but does not fit its store, each with the reason.
    mismatched: Vec<(TenantKey, &'static str)>,
    /// The cell, a list of brokers, that names this one.
    cell: Option<bundle::Home>,
    /// Internal sessions (*ports*) that send the refusals for tenants that are not served here.
    refusing: BTreeMap<TenantKey, Port>,
    ledger: Ledger,
    served: BTreeMap<TenantKey, Box<Served>>,
    /// Tenants with messages in the queues of the mesh.
    backlog: BTreeSet<TenantKey>,
    /// Tenants with pulls from other brokers, or with sources or mirrors. They must be notified when routes change.
    routed: BTreeSet<TenantKey>,
    retries: Retries,
    /// Tenants whose subjects are being read or subscribed to.
    opening: BTreeSet<TenantKey>,
    /// Tenants with stored rows that are opened next.
    unopened: BTreeSet<TenantKey>,
    /// Tenants whose session store has no rows. It opens when its first MQTT client connects.
    dormant: BTreeSet<TenantKey>,
    /// Tenants that have left `unopened`, and whose routing tables are still marked as unopened.
    marked: BTreeSet<TenantKey>,
    /// Number of running listings of the store's tenants, and of markings that are not in force yet.
    listings: usize,
    /// Number of running jobs that remove marks.
    unmarkings: usize,
    batch: Batch,
    settles_at: Time,
}

impl<E> std::fmt::Debug for Host<E> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Host").field("role", &self.role).field("opening", &self.opening).finish_non_exhaustive()
    }
}

impl<E: Environment> Host<E> {
    /// Returns a host without tenants, whose database has `role`. [`Self::follow_bundle`] must follow.
    pub fn new(environment: E, authority: Arc<dyn Authority>, advisor: Arc<Advisor>, role: Role) -> Self {
        Self {
            environment,
            shared: Arc::clone(authority.shared()),
            authority,
            advisor,
            home: Home::default(),
            role,
            announced_term: 0,
            is_announcing_term: false,
            is_behind: false,
            withheld: Vec::new(),
            mismatched: Vec::new(),
            cell: None,
            refusing: BTreeMap::new(),
            ledger: Ledger::default(),
            served: BTreeMap::new(),
            backlog: BTreeSet::new(),
            routed: BTreeSet::new(),
            retries: Retries::default(),
            opening: BTreeSet::new(),
            unopened: BTreeSet::new(),
            dormant: BTreeSet::new(),
            marked: BTreeSet::new(),
            listings: 0,
            unmarkings: 0,
            batch: Batch::default(),
            settles_at: Time::default(),
        }
    }

    /// Returns the environment, which has the running jobs.
    pub const fn environment(&mut self) -> &mut E {
        &mut self.environment
    }

    /// Does the work that is possible now. Returns the time of the next turn, unless input arrives earlier.
    pub fn turn(&mut self) -> Option<Time> {
        let now = self.environment.now();
        if !self.backlog.is_empty() {
            self.settle_from(now.time);
            self.take_messages();
        }
        for tenant in self.retries.take_due(now.time) {
            self.retry(tenant);
        }

        self.act(now);
        self.open_stored();
        self.announce_term();

        // The mesh's queues signal only new messages. Messages that were left for lack of capacity need another turn.
        let can_take_backlog = self.backlog.iter().any(|tenant| self.has_capacity(*tenant));
        let takes_at = if can_take_backlog { Some(now.time) } else { None };
        let is_withholding = !self.withheld.is_empty();
        let acts_at =
            if is_withholding { Some(now.time.plus_millis(CELL_LEASE_CHECK_MS)) } else { self.home.wakes_at() };
        [acts_at, takes_at, self.retries.wakes_at()].into_iter().flatten().min()
    }

    /// Returns true if the subjects of all stored streams have their subscriptions.
    pub fn is_open(&self) -> bool {
        self.opening.is_empty() && self.listings == 0 && self.unmarkings == 0
    }

    /// Returns the time by which the commit of the last operation has begun. A broker must not stop before it.
    pub const fn settles_at(&self) -> Time {
        self.settles_at
    }

    /// Notes new work, which may first wait for its turn, and then for a commit.
    const fn settle_from(&mut self, now: Time) {
        self.settles_at = now.plus_millis(2 * COMMIT_DELAY_MS_MAX);
    }
}
