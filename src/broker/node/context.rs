//! [`Context`]: the handles that every task of one node gets. The state behind each handle has a module of its own.
//!
//! These modules hold only state. The tasks that act on the state are in the folders `session`, `bridge`, `home`,
//! `reload` and `ops`, which depend on this module.

pub mod clients;
pub mod controller;
pub mod counters;
pub mod edges;
pub mod home;
pub mod page_keys;
pub mod problems;
pub mod reloader;

use std::sync::Arc;

use glocal_config::Config;
use glocal_core::access::identity::Principal;
use glocal_core::quota::places::ConnectionLimits;
use glocal_engine::driver::{Command, Outcome};
use glocal_engine::session::advisory::Advisor;
use glocal_engine::shared::Shared;
use glocal_net::arrivals::Arrivals;
use glocal_os::clock::Clock;
use glocal_os::descriptors::OwnDescriptors;
use glocal_os::live::Live;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::clients::connections::Connections;
use self::clients::parking::Parking;
use self::clients::polling::BusyPolls;
use self::clients::relapses::RepeatedErrors;
use self::controller::brokers::Brokers;
use self::controller::enroll_proxy::EnrollProxy;
use self::controller::enrolment::Enrolment;
use self::controller::questions::Questions;
use self::counters::NodeCounters;
use self::edges::dial_requests::DialRequests;
use self::edges::duplicates::Duplicates;
use self::edges::later_incarnation::LaterIncarnation;
use self::edges::link_state_window::LinkStateWindow;
use self::edges::status::EdgeStatuses;
use self::edges::tunnels::Tunnels;
use self::home::Streams;
use self::page_keys::PageKeys;
use self::problems::ProblemHistory;
use self::reloader::Reloader;
use crate::audit::Removals;
use crate::control_queue::ControlHandle;
use crate::trust::{ServerCertificates, Trust};
use crate::turns::Turns;

/// Handles of one running node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Context {
    /// Current configuration.
    pub config: Live<Config>,
    /// Current trust epoch.
    pub trust: Live<Trust>,
    /// Shared state of the engine.
    pub shared: Arc<Shared>,
    /// Clock of the node.
    pub clock: Clock,
    /// Queue to the control task.
    pub control: ControlHandle,
    /// Queues of advisories and republished messages.
    pub advisor: Arc<Advisor>,
    /// Home of streams.
    pub streams: Arc<Streams>,
    /// State of the edges.
    pub edges: Arc<EdgeStatuses>,
    /// Reloader of bundle and configuration.
    pub reloader: Arc<Reloader>,
    /// Notified after every change, and when the shutdown begins. Tasks with a connection then check it again.
    pub changes: Changes,
    /// Counters of the node.
    pub counters: Arc<NodeCounters>,
    /// Scheduler of turns for clients' connections.
    pub turns: Turns,
    /// Handles for the loops that accept connections.
    pub ports: PortHandles,
    /// Handles for the sessions of clients.
    pub clients: ClientHandles,
    /// Handles for the connections to other brokers.
    pub bridges: BridgeHandles,
    /// Handles for the controller, and for a broker's calls to it.
    pub controller: ControllerHandles,
    /// Handles for the dashboard, the reports and the audit log.
    pub ops: OpsHandles,
    /// Cancelled when the shutdown begins. No new sessions are accepted then.
    pub lame_duck: CancellationToken,
    /// Cancelled when every task must end.
    pub stop: CancellationToken,
    /// Tasks of sessions and bridges.
    pub tasks: TaskTracker,
}

/// Part of the [`Context`] for the loops that accept connections.
#[derive(Clone, Debug)]
pub struct PortHandles {
    /// Connections from the ports that choose by ALPN.
    pub arrivals: Arc<Arrivals>,
    /// File descriptors that are available to clients.
    pub descriptors: OwnDescriptors,
}

/// Part of the [`Context`] for the sessions of clients.
#[derive(Clone, Debug, Default)]
pub struct ClientHandles {
    /// MQTT sessions without a connection.
    pub parking: Arc<Parking>,
    /// Number of connections of each client identity.
    pub(crate) connections: Arc<Connections>,
    /// Clients that are repeatedly disconnected by an error.
    pub repeated_errors: Arc<RepeatedErrors>,
    /// Busy polling of sessions.
    pub busy_polls: Arc<BusyPolls>,
}

/// Part of the [`Context`] for the connections to other brokers.
#[derive(Clone, Debug)]
pub struct BridgeHandles {
    /// QUIC endpoint of bridges.
    pub endpoint: quinn::Endpoint,
    /// Threads on which bridges run.
    pub threads: tokio::runtime::Handle,
    /// Certificates that the endpoint presents.
    pub certificates: Arc<ServerCertificates>,
    /// Edges that need a dialler.
    pub dial_requests: Arc<DialRequests>,
    /// Open tunnels.
    pub tunnels: Arc<Tunnels>,
    /// Receiver of reports about a later incarnation of this node.
    pub later_incarnation: Arc<LaterIncarnation>,
    /// Broker names that two running brokers share.
    pub duplicates: Arc<Duplicates>,
    /// Limit of the link state in flight.
    pub link_state_window: Arc<LinkStateWindow>,
}

/// Part of the [`Context`] that the crate `glocal-controller` writes.
#[derive(Clone, Debug, Default)]
pub struct ControllerHandles {
    /// State of enrolment and renewal, for reports.
    pub enrolment: Arc<Enrolment>,
    /// The other brokers, if this one is their controller.
    pub brokers: Arc<Brokers>,
    /// The operator's queries for those brokers.
    pub questions: Arc<Questions>,
    /// State of `enroll_proxy_port`.
    pub enroll_proxy: Arc<EnrollProxy>,
}

/// Part of the [`Context`] for the dashboard, the reports and the audit log.
#[derive(Clone, Debug)]
pub struct OpsHandles {
    /// Access keys of the dashboard.
    pub page_keys: Arc<PageKeys>,
    /// Results of the earlier checks for problems.
    pub(crate) problem_history: Arc<ProblemHistory>,
    /// Deletions and purges of streams, for the log.
    pub removals: Arc<Removals>,
}

/// Notifies tasks that hold a connection of changes.
#[derive(Clone, Debug)]
pub struct Changes(Arc<watch::Sender<u64>>);

impl Default for Changes {
    fn default() -> Self {
        Self(Arc::new(watch::Sender::new(0)))
    }
}

impl Changes {
    /// Announces a change.
    pub fn announce(&self) {
        self.0.send_modify(|count| *count = count.wrapping_add(1));
    }

    /// Returns a receiver of all later changes. Several changes may arrive as one.
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.0.subscribe()
    }
}

impl Context {
    /// Returns the current limits for the connections of clients.
    pub(crate) fn places(&self) -> ConnectionLimits {
        let descriptors = self.ports.descriptors.plus(self.bridges.tunnels.open_count());
        descriptors.places().within(self.shared.tenants().memory().limits().node_bytes)
    }

    /// Applies commands of a session of `principal` when it is its tenant's turn. Returns their outcomes, or an empty
    /// list if the node is ending.
    pub async fn control_for(&self, principal: &Principal, commands: Vec<Command>) -> Vec<Outcome> {
        match self.shared.tenant(principal.tenant().as_str()) {
            Some(tenant) => self.control.apply_for(tenant.key(), commands).await,
            // The tenant has left the bundle, and its sessions are closed.
            None => self.control.apply(commands).await,
        }
    }

    /// Returns the current configuration.
    pub fn config(&self) -> Arc<Config> {
        self.config.now()
    }

    /// Returns the current trust epoch.
    pub fn trust(&self) -> Arc<Trust> {
        self.trust.now()
    }

    /// Returns true if the log's rate limit allows another line about the connections of this principal's tenant.
    pub(crate) fn may_log_connection(&self, principal: &Principal) -> bool {
        let tenant = self.shared.tenant(principal.tenant().as_str());
        tenant.is_some_and(|tenant| tenant.lines().connections.allow(self.clock.now()))
    }

    /// Returns true if the log's rate limit allows another line about a connection of an unknown peer.
    pub fn may_log_unknown_peer(&self) -> bool {
        self.trust().refusals().may_log()
    }
}
