//! The state of a broker from which its problems are derived, as plain values. Facts that are gathered for one tenant
//! name no other tenant.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use glocal_core::keys::TenantKey;
use glocal_core::name::SiteName;
use glocal_core::outcome::{ClientNames, FailingPublisher};
use glocal_core::text::shell_word;
use glocal_core::time::UnixTime;
use glocal_protocol::brokers::{BrokerState, BrokerStatus};
use glocal_protocol::health::Reason;
use glocal_protocol::last_backup::LastBackup;
use glocal_protocol::problems::builder::Step;
use glocal_protocol::routes::KnownEdge;
use glocal_protocol::status::{BundleStatus, Cell, Drain, Outlook};
use glocal_stream::home::Survey;

use crate::context::controller::clock::Skew;
use crate::context::edges::status::Failure;
use crate::context::problems::absences::Grace;
use crate::context::problems::incidents::IncidentKind;
use crate::limits::PROBLEM_CONNECTING_MS;
use crate::state_dir::restored_clock::RestoredClock;
use crate::trust::ending::Certificates;

/// State of one broker at one time.
#[derive(Debug, Default)]
pub(crate) struct Facts {
    pub(crate) is_for_one_tenant: bool,
    pub(crate) date: UnixTime,
    pub(crate) uptime_ms: u64,
    /// State directory, as a word for the shell.
    pub(crate) directory: String,
    pub(crate) log: Log,
    pub(crate) controller_relation: ControllerRelation,
    pub(crate) remarks: Vec<Remark>,
    pub(crate) backup: Option<LastBackup>,
    pub(crate) clock_skew: Option<Skew>,
    /// Present until the clock is corrected, or agrees with the controller's.
    pub(crate) restored_clock: Option<RestoredClock>,

    /// The broker's certificate, if it needs attention.
    pub(crate) certificate: Option<OwnCertificate>,
    /// State of the bundle, without its revocations.
    pub(crate) bundle: Option<BundleStatus>,
    pub(crate) clients: Certificates,

    pub(crate) mesh: Mesh,
    pub(crate) grace: Grace,
    /// At a controller, the other brokers.
    pub(crate) brokers: Vec<BrokerStatus>,
    pub(crate) store: Store,
    pub(crate) incidents: Vec<Incident>,
    pub(crate) publishers: Vec<Publishers>,
    pub(crate) load: Load,
}

/// Clients of one tenant whose messages go nowhere.
#[derive(Debug, Default)]
pub(crate) struct Publishers {
    pub(crate) tenant: String,
    /// Clients whose acknowledged messages reach no stream and no subscriber.
    pub(crate) unreceived: Vec<FailingPublisher>,
    /// Clients whose publishes are all refused.
    pub(crate) refused: Vec<FailingPublisher>,
}

/// Destination of the broker's log.
#[derive(Debug, Default)]
pub(crate) enum Log {
    /// A file, as a word for the shell.
    File(String),
    Journal,
    #[default]
    Unknown,
}

/// Relation of the broker to a controller. It decides who watches the other brokers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ControllerRelation {
    /// The broker is the controller.
    Controller,
    /// The broker reports to a controller.
    Follower { reaches_controller: bool },
    /// The fabric has no controller, and the operator distributes the files.
    #[default]
    Alone,
}

/// Problem whose text is supplied by another component of the broker.
#[derive(Debug)]
pub(crate) struct Remark {
    pub(crate) reason: Reason,
    pub(crate) tenant: Option<String>,
    pub(crate) clients: ClientNames,
    pub(crate) text: String,
    /// True if the cause has recently disappeared.
    pub(crate) is_over: bool,
}

#[derive(Debug)]
pub(crate) struct OwnCertificate {
    pub(crate) remark: String,
    pub(crate) ends: UnixTime,
    /// True if the certificate is not valid yet.
    pub(crate) is_ahead: bool,
}

/// State of the edges.
#[derive(Debug, Default)]
pub(crate) struct Mesh {
    pub(crate) bridge_port: u16,
    pub(crate) own_edges: Vec<OwnEdge>,
    pub(crate) has_metered_edge: bool,
    /// True if several trials of a line have left a tenant with too little of this broker's uplink.
    pub(crate) is_uplink_unfair: bool,
    pub(crate) slow_paths: Vec<SlowPath>,
    /// Edges between other brokers that are down, although both brokers are reachable.
    pub(crate) far_edges: Vec<KnownEdge>,
    /// Brokers to which the plan has a path, but none that works.
    pub(crate) lost: BTreeSet<String>,
    pub(crate) routing: Routing,
}

/// State of the routes.
#[derive(Debug, Default)]
pub(crate) struct Routing {
    /// Own edges with a penalty.
    pub(crate) penalised: Vec<KnownEdge>,
    pub(crate) missing_paths: Vec<MissingPath>,
    pub(crate) metered_routes: Vec<MeteredRoute>,
    pub(crate) drain: Option<Drain>,
}

/// Brokers that are reachable, but not for a tenant to which the plan gives a path.
#[derive(Debug)]
pub(crate) struct MissingPath {
    pub(crate) tenant: String,
    pub(crate) brokers: Vec<String>,
    /// Edge at which the path ends.
    pub(crate) edge: String,
    pub(crate) cause: String,
    /// True if that edge is down, and false if it does not carry the tenant.
    pub(crate) is_down: bool,
    /// True if this broker's own configuration keeps the tenant off that edge.
    pub(crate) is_excluded_here: bool,
}

/// Own metered edge that a route takes, although an unmetered path is up.
#[derive(Debug)]
pub(crate) struct MeteredRoute {
    pub(crate) tenant: String,
    pub(crate) edge: String,
    /// Edges of the unmetered path.
    pub(crate) unmetered: Vec<String>,
    /// True if a stated rate, a penalty or a drain makes that path the costlier one.
    pub(crate) is_displaced: bool,
    /// True if the edge's metric already keeps it for outages and drains.
    pub(crate) is_for_outages: bool,
}

/// Path to a reachable broker whose acknowledgements are late.
#[derive(Debug)]
pub(crate) struct SlowPath {
    pub(crate) tenant: String,
    pub(crate) target: String,
    pub(crate) first_edge: String,
    /// The edges of other brokers, as far as the link state shows them.
    pub(crate) further_edges: Vec<String>,
    /// Age of the oldest unacknowledged message, in milliseconds.
    pub(crate) waited_ms: u64,
}

#[derive(Debug, Default)]
pub(crate) struct OwnEdge {
    pub(crate) name: String,
    pub(crate) peer: String,
    /// The current outage, or `None` while the edge is up.
    pub(crate) outage: Option<Outage>,
    /// Tenants of a dedicated edge whose connections have failed.
    pub(crate) failed: Vec<(String, Outage)>,
    /// If the edge is full: the tenant with most waiting bytes, and the milliseconds for which it has been full.
    pub(crate) filled_by: Option<(String, u64)>,
    /// Recent rate of the messages that this broker sends on a full edge, in bytes per second.
    pub(crate) sent_bytes_per_s: u64,
    /// True if the edge is congested, and its path loses many packets.
    pub(crate) is_overrun: bool,
    /// True if the edge is dedicated and has no stated rate, so that its tenants' weights have no effect.
    pub(crate) ignores_weights: bool,
    /// Stated lines through which this broker sends on the edge, such as `the uplink of hq/broker (1 Mbit/s)`.
    pub(crate) lines: Vec<String>,
}

#[derive(Debug, Default)]
pub(crate) struct Outage {
    /// `None` before the first attempt.
    pub(crate) failure: Option<Failure>,
    pub(crate) detail: String,
    pub(crate) since_ms: u64,
}

/// State of the store.
#[derive(Debug, Default)]
pub(crate) struct Store {
    /// The latest survey. Only the tenants in `owners` count.
    pub(crate) survey: Arc<Survey>,
    pub(crate) owners: BTreeMap<TenantKey, TenantStore>,
    /// Age of the survey in milliseconds, if the store has not responded this time.
    pub(crate) silent_ms: Option<u64>,
    /// For each source or mirror in the survey, the milliseconds since it last missed a message, if that was recent.
    pub(crate) missed_ms: Vec<Option<u64>>,
    pub(crate) has_failed: bool,
    /// Names of the open files that were deleted or replaced.
    pub(crate) lost_files: Vec<String>,
    pub(crate) is_disk_full: bool,
    pub(crate) damaged_rows: Option<u64>,
    pub(crate) cell: Option<Cell>,
    pub(crate) outlook: Option<Outlook>,
}

/// Tenant that has a store here.
#[derive(Debug, Default)]
pub(crate) struct TenantStore {
    pub(crate) tenant: String,
    /// Name of this store; `None` at the home.
    pub(crate) site: Option<SiteName>,
    /// The tenant's other stores that are unreachable, with their brokers. The key `None` is the home.
    pub(crate) lost_stores: BTreeMap<Option<SiteName>, Vec<String>>,
    /// The tenant's other stores whose outages a grace period covers.
    pub(crate) away_stores: BTreeSet<Option<SiteName>>,
}

/// Recent events of one counter.
#[derive(Debug)]
pub(crate) struct Incident {
    pub(crate) kind: IncidentKind,
    pub(crate) tenant: Option<String>,
    pub(crate) count: u64,
    /// Time since the last event, in milliseconds.
    pub(crate) idle_ms: u64,
    /// Time for which the events have gone on without a long pause, in milliseconds.
    pub(crate) lasted_ms: u64,
    /// True if a grace period covers an outage of the tenant's home.
    pub(crate) is_home_away: bool,
    /// Affected clients, as far as they are known.
    pub(crate) clients: ClientNames,
    /// Clients within their shares that got no connection, and the milliseconds since the last of these refusals.
    pub(crate) locked_out: Option<(ClientNames, u64)>,
    /// Name and client of the last refusal in the log.
    pub(crate) example: Option<String>,
}

/// Use of memory and sessions.
#[derive(Debug, Default)]
pub(crate) struct Load {
    pub(crate) memory: LimitUsage,
    /// True if queues take more of that memory than sessions.
    pub(crate) is_mostly_queued: bool,
    pub(crate) sessions: LimitUsage,
    /// The tenants that use memory or sessions.
    pub(crate) tenants: Vec<TenantLoad>,
}

#[derive(Debug, Default)]
pub(crate) struct TenantLoad {
    pub(crate) tenant: String,
    pub(crate) memory: LimitUsage,
    pub(crate) sessions: LimitUsage,
}

/// Usage of a limit from which the operator should act, in percent.
const NEARLY_FULL_PERCENT: u64 = 90;

/// Used part of a limit. A maximum of 0 stands for no limit.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LimitUsage {
    pub(crate) used: u64,
    pub(crate) max: u64,
}

impl Facts {
    /// Returns the texts of the remarks with one of these reasons.
    pub(crate) fn texts(&self, reasons: &[Reason]) -> Vec<String> {
        self.remarks
            .iter()
            .filter(|remark| reasons.contains(&remark.reason))
            .map(|remark| remark.text.clone())
            .collect()
    }

    /// Returns true while the edges of a new broker may still be dialling for the first time.
    pub(super) const fn is_starting(&self) -> bool {
        self.uptime_ms < PROBLEM_CONNECTING_MS
    }

    /// Returns the state of another broker, if this one is its controller.
    pub(super) fn state_of(&self, broker: &str) -> Option<BrokerState> {
        self.brokers.iter().find(|status| status.broker == broker).map(|status| status.state)
    }

    /// Returns true if a lost broker has its own entry, which also covers its edges and the replication from it.
    pub(super) fn reports_loss_of(&self, broker: &str) -> bool {
        matches!(self.state_of(broker), Some(BrokerState::Silent | BrokerState::CutOff | BrokerState::Awaited))
    }

    /// Returns a `glocal` command that queries this broker.
    pub(super) fn glocal_command(&self, words: &str) -> Step {
        let advice = if words == "status" { None } else { Some(format!("glocal {words}")) };
        Step { command: format!("glocal {words} --dir {}", self.directory), place: None, advice }
    }

    /// Returns a command that finds lines in this broker's log.
    pub(super) fn search_log(&self, pattern: &str) -> Step {
        let pattern = shell_word(pattern);
        Step::shell(match &self.log {
            Log::File(file) => format!("grep {pattern} {file}"),
            Log::Journal => format!("journalctl -u glocal --grep {pattern}"),
            Log::Unknown => format!("grep {pattern} BROKER_OUTPUT"),
        })
    }

    pub(super) fn disk_usage_command(&self) -> Step {
        Step::shell(format!("df -h {}", self.directory))
    }
}

impl Remark {
    pub(super) fn new(reason: Reason, tenant: Option<&str>, text: String) -> Self {
        Self { reason, tenant: tenant.map(str::to_owned), clients: ClientNames::default(), text, is_over: false }
    }
}

impl Incident {
    /// Returns an incident without a tenant and without clients.
    pub(super) fn new(kind: IncidentKind, count: u64, idle_ms: u64) -> Self {
        Self {
            kind,
            tenant: None,
            count,
            idle_ms,
            lasted_ms: 0,
            is_home_away: false,
            clients: ClientNames::default(),
            locked_out: None,
            example: None,
        }
    }
}

impl Store {
    /// Returns those items of the survey whose tenants count, with their owners.
    pub(crate) fn owned<'s, T>(
        &'s self,
        items: &'s [(TenantKey, T)],
    ) -> impl Iterator<Item = (&'s TenantStore, &'s T)> {
        items.iter().filter_map(|(key, item)| Some((self.owners.get(key)?, item)))
    }
}

impl TenantStore {
    /// Returns a command for a client of the tenant. The reader must fill in the context, because the current one may
    /// be that of another tenant.
    pub(super) fn command(&self, words: &str, name: Option<&str>) -> Step {
        let separator = if name.is_some_and(|name| name.starts_with('-')) { " --" } else { "" };
        let name = name.map(|name| format!(" {}", shell_word(name))).unwrap_or_default();
        let site = self.site.as_ref().map(|site| format!(" --site {}", shell_word(site.as_str()))).unwrap_or_default();
        let command = format!("glocal {words} --context CONTEXT{site}{separator}{name}");
        let step = Step::at(command, format!("with the context of a client of {}", self.tenant));
        Step { advice: Some(format!("glocal {words}{site}{separator}{name}")), ..step }
    }

    /// Returns the store in words, such as `site plant of acme`.
    pub(super) fn store(&self) -> String {
        let tenant = &self.tenant;
        match &self.site {
            Some(site) => format!("site {site} of {tenant}"),
            None => format!("the home of {tenant}"),
        }
    }
}

impl LimitUsage {
    pub(super) const fn of(used: usize, max: usize) -> Self {
        Self { used: used as u64, max: max as u64 }
    }

    pub(super) fn percent(self) -> u64 {
        self.used.saturating_mul(100).checked_div(self.max).unwrap_or(0)
    }

    /// Returns true if the usage is so high that the operator should act.
    pub(super) fn is_nearly_full(self) -> bool {
        self.percent() >= NEARLY_FULL_PERCENT
    }
}
