//! The interface between the host and its broker, which has the clocks, the database and the control plane.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use glocal_core::access::bundle::{Section, Standing};
use glocal_core::access::identity::{self, Credential};
use glocal_core::keys::TenantKey;
use glocal_core::mqtt::stored::{Attachment, End, Ended, Event};
use glocal_core::name::TenantId;
use glocal_core::time::Time;
use glocal_engine::driver::Command;
use glocal_engine::shared::Shared;
use glocal_stream::Now;
use glocal_stream::home::Track;
use glocal_stream::keeper::{Answer, Removal, SiteBroker};
use glocal_stream::key::Key;
use glocal_stream::store::{CommitError, DiskUse, KeyRange, OwnError, ReadError, Role, Rows, TenantChanges, Term};

/// Services that a broker gives its [`Host`](crate::Host). None of them may block.
pub trait Environment {
    /// Returns the monotonic time.
    fn time(&self) -> Time;

    /// Returns the monotonic time and the wall clock.
    fn now(&self) -> Now;

    /// Returns a random number.
    fn secret(&mut self) -> u128;

    /// Returns the state of the database.
    fn store_status(&self) -> StoreStatus;

    /// Returns true if the database still has `role`, and no other broker can have changed its rows.
    fn may_answer(&self, role: Role) -> bool;

    /// Returns the setting `stream_ignore_replicas`.
    fn ignores_replicas(&self) -> bool;

    /// Returns true if the database should have streams of a tenant, and has lost them.
    fn has_lost_streams(&self, tenant: &TenantId) -> bool;

    /// Returns [`Sites::brokers`](glocal_stream::keeper::Sites::brokers) of a tenant.
    fn site_brokers(&self, section: &Section) -> BTreeMap<String, SiteBroker>;

    /// Returns [`Sites::certified_from`](glocal_stream::keeper::Sites::certified_from).
    fn certified_from(&self) -> Option<i64>;

    /// Starts a job, whose result must be passed to [`Host::on_done`](crate::Host::on_done). Jobs may complete in any
    /// order.
    fn start(&mut self, job: Job);

    /// Carries out an effect at once.
    fn apply(&mut self, effect: Effect);
}

/// Facts for the checks of permissions. Operations keep a reference, so that they are checked by the latest bundle.
pub trait Authority: Send + Sync {
    /// Returns the engine's state.
    fn shared(&self) -> &Arc<Shared>;

    /// Returns the monotonic time.
    fn time(&self) -> Time;

    /// Tells whether a certificate is revoked, and why.
    fn standing(&self, credential: &Credential) -> Standing;

    /// Returns the role of a tenant's clients.
    fn role_of(&self, tenant: &TenantId) -> identity::Role;

    /// Returns true if a tenant's streams are missing, and the operator may still import them.
    fn awaits_import(&self, tenant: &TenantId) -> bool;

    /// Logs a refusal.
    fn log_denial(&self, line: &str);
}

/// State of a broker's database.
#[derive(Clone, Copy, Debug, Default)]
pub struct StoreStatus {
    /// True if the disk has no space for new messages.
    pub is_full: bool,
    /// Space on the disk, if it is known.
    pub disk: Option<DiskUse>,
    /// True if the broker is about to stop, or to hand its database over.
    pub is_leaving: bool,
    /// True if the checkpoints lag behind the commits.
    pub is_behind: bool,
}

/// Work that takes time.
#[derive(Debug)]
pub enum Job {
    /// List the tenants that have rows. The result is [`JobResult::Listed`].
    List,
    /// Begin a term of a tenant. The result is [`JobResult::Owned`].
    Own(TenantKey, TenantId),
    /// Read at most [`STREAM_READ_BYTES`](glocal_core::limits::STREAM_READ_BYTES) of these rows. The result is
    /// [`JobResult::Read`].
    Read(TenantKey, TenantId, Vec<KeyRange>),
    /// Store all changes in one transaction. The result is [`JobResult::Stored`].
    Commit(Track, Vec<TenantChanges>),
    /// Wait until the checkpoints lag no longer. The result is [`JobResult::CaughtUp`].
    CatchUp,
    /// Apply commands in the control plane, and wait until their outcomes are ready.
    Apply {
        /// Tenant in whose turn the commands run, if any.
        tenant: Option<TenantKey>,
        /// The commands, in order.
        commands: Vec<Command>,
        /// Result of the job.
        done: JobResult,
    },
    /// Apply each command in the turn of its tenant. The result is [`JobResult::Nothing`].
    ClosePorts {
        /// The commands.
        closings: Vec<(TenantKey, Command)>,
        /// Time to wait first, in milliseconds.
        linger_ms: u64,
    },
}

/// Result of a job.
#[derive(Debug)]
pub enum JobResult {
    /// These tenants have rows.
    Listed(Result<Vec<TenantId>, OwnError>),
    /// The tables of these tenants are marked as unopened.
    Marked(Vec<TenantKey>),
    /// Such marks are removed.
    Unmarked,
    /// A term has begun. The last field has all rows of the tenant if its commits are audited.
    Owned(TenantKey, Result<Term, OwnError>, Option<BTreeMap<Key, Bytes>>),
    /// Rows were read.
    Read(TenantKey, Result<Rows, ReadError>),
    /// A commit has ended.
    Stored(Track, Result<(), CommitError>),
    /// The store is not behind any more.
    CaughtUp,
    /// The subscriptions that these responses need are in effect on this broker.
    Subscribed(TenantKey, Vec<Answer>),
    /// Other brokers also know the subscriptions that these responses need.
    Announced(TenantKey, Vec<Answer>),
    /// The routing table has the filters of an MQTT session store, so these responses may be sent.
    Interested(TenantKey, Vec<(Attachment, Event)>),
    /// The mesh is told of a term in a cell, or of its end.
    TermAnnounced,
    /// Nothing waits for the job.
    Nothing,
}

/// Change in the broker that has no result.
#[derive(Debug)]
pub enum Effect {
    /// The database must open a tenant's rows only if they have this generation.
    Generation {
        /// Owner of the rows.
        tenant: TenantId,
        /// Generation of its store here.
        generation: u32,
        /// True if a store without rows need not wait for an import, because it has no streams.
        may_start_empty: bool,
    },
    /// True if the database should keep its work short, because tenants with little work share it with a backlog.
    ShouldYield(bool),
    /// True if a cell lists this broker, so that it may take the database over.
    Candidate(bool),
    /// A client has removed stored data.
    Removed(TenantId, Box<Removal>),
    /// A request to delete MQTT sessions is committed.
    Ended(Arc<End>, Ended),
    /// The streams of one tenant, or of all, have a fault.
    Fault(Option<TenantId>, String),
    /// The homes or sites of some tenants do not fit the database.
    Mismatched {
        /// Number of these tenants.
        tenants: usize,
        /// The first of them.
        first: TenantId,
        /// Reason for that tenant.
        reason: &'static str,
    },
}
