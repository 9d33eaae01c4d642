//! State that all tasks of one node share.

pub mod accept;
pub mod attach;
pub mod brokers;
pub mod control_queue;
pub mod dial_requests;
pub mod dropping;
pub mod duplicates;
pub mod edge_status;
pub(crate) mod effects;
pub mod ending;
pub mod enrolment;
pub(crate) mod growth;
pub mod health;
pub mod later_incarnation;
pub(crate) mod left_streams;
pub mod missing_streams;
pub mod page_keys;
pub mod parking;
pub(crate) mod polling;
pub(crate) mod quic_port;
pub mod record;
pub mod reloader;
pub mod single_port;
pub mod streams;
pub mod tunnels;
pub(crate) mod turns;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use glocal_core::access::identity::Principal;
use glocal_core::count::Counter;
use glocal_core::keys::TenantKey;
use glocal_core::quota::places::Places;
use glocal_engine::driver::{Command, Outcome};
use glocal_engine::session::advisory::Advisor;
use glocal_engine::shared::Shared;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::attach::AttachRefusal;
use self::control_queue::ControlHandle;
use self::dial_requests::DialRequests;
use self::duplicates::Duplicates;
use self::edge_status::EdgeStatuses;
use self::enrolment::Enrolment;
use self::later_incarnation::LaterIncarnation;
use self::page_keys::PageKeys;
use self::polling::BusyPolls;
use self::reloader::Reloader;
use self::single_port::Arrivals;
use self::streams::Streams;
use self::tunnels::Tunnels;
use self::turns::Turns;
use crate::config::Config;
use crate::os::clock::Clock;
use crate::os::descriptors::OwnDescriptors;
use crate::os::live::Live;
use crate::trust::{ServerCertificates, Trust};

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
    /// Edges that need a dialler.
    pub dial_requests: Arc<DialRequests>,
    /// Reloader of bundle and configuration.
    pub reloader: Arc<Reloader>,
    /// Notified after every change, and when the shutdown begins. Tasks with a connection then check it again.
    pub changes: Changes,
    /// QUIC endpoint of bridges.
    pub bridges: quinn::Endpoint,
    /// Open tunnels.
    pub tunnels: Arc<Tunnels>,
    /// Connections from the ports that choose by ALPN.
    pub arrivals: Arc<Arrivals>,
    /// Threads on which bridges run.
    pub bridge_threads: tokio::runtime::Handle,
    /// Certificates that the endpoint of bridges presents.
    pub bridge_certificates: Arc<ServerCertificates>,
    /// Receiver of reports about a later incarnation of this node.
    pub later_incarnation: Arc<LaterIncarnation>,
    /// Names that two running brokers use.
    pub duplicates: Arc<Duplicates>,
    /// State of enrolment and renewal, for reports.
    pub enrolment: Arc<Enrolment>,
    /// The other brokers, if this one is their controller.
    pub brokers: Arc<brokers::Brokers>,
    /// Queues for other stores that have lately dropped messages.
    pub dropping: Arc<dropping::Dropping>,
    /// Deletions and purges of streams, for the log.
    pub removals: Arc<record::Removals>,
    /// Access to the operators' page.
    pub page_keys: Arc<PageKeys>,
    /// Counters of the node.
    pub counters: Arc<NodeCounters>,
    /// MQTT sessions without a connection.
    pub parking: Arc<parking::Parking>,
    /// Clients that have lately connected with a certificate that ends soon.
    pub ending: Arc<ending::Ending>,
    /// File descriptors that are available to clients.
    pub descriptors: OwnDescriptors,
    /// Scheduler of turns for clients' connections.
    pub turns: Turns,
    /// Busy polling of sessions.
    pub busy_polls: Arc<BusyPolls>,
    /// Cancelled when the shutdown begins. No new sessions are accepted then.
    pub lame_duck: CancellationToken,
    /// Cancelled when every task must end.
    pub stop: CancellationToken,
    /// Tasks of sessions and bridges.
    pub tasks: TaskTracker,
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

/// Counters that belong to no tenant.
#[derive(Debug, Default)]
pub struct NodeCounters {
    /// Sessions accepted since the start.
    pub sessions_opened: Counter,
    /// Sessions that are open now.
    pub sessions: Gauge,
    /// Handshakes that failed or timed out.
    pub handshakes_failed: Counter,
    /// Connections refused because of a limit.
    pub connections_refused: Counter,
    /// Sessions closed because they broke the protocol.
    pub protocol_errors: Counter,
    /// Bridges closed because the peer broke the protocol or the edge's set of tenants.
    pub bridge_faults: Counter,
    /// Later incarnations of this node that were reported and exceeded.
    pub incarnations_exceeded: Counter,
    /// Bridges and calls to the controller that have ended because two brokers have one name.
    pub duplicate_nodes: Counter,
    /// Tenants' connections that were not attached to a bridge, by reason.
    pub attaches_refused: [Counter; AttachRefusal::ALL.len()],
}

/// Gauge metric.
#[derive(Debug, Default)]
pub struct Gauge(AtomicUsize);

impl Gauge {
    /// Adds one and returns the new value.
    pub fn add(&self) -> usize {
        self.0.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Subtracts one.
    pub fn subtract(&self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }

    /// Returns the current value.
    pub fn value(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

impl Context {
    /// Returns the current limits for the connections of clients.
    pub(crate) fn places(&self) -> Places {
        let descriptors = self.descriptors.and(self.tunnels.open());
        descriptors.places().within(self.shared.tenants().memory().bounds().node_bytes)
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

    /// Returns the clients whose certificates end soon: those of `one` tenant, or of all.
    pub(crate) fn ending_certificates(&self, one: Option<TenantKey>) -> Vec<ending::EndingCertificates> {
        self.ending.reports(&self.shared, one, self.clock.now(), crate::trust::unix_now())
    }

    /// Returns the current configuration.
    pub fn config(&self) -> Arc<Config> {
        self.config.now()
    }

    /// Returns the current trust epoch.
    pub fn trust(&self) -> Arc<Trust> {
        self.trust.now()
    }

    /// Returns true if a further line about the connections of this principal's tenant may be logged now.
    pub(crate) fn logs_connection(&self, principal: &Principal) -> bool {
        let tenant = self.shared.tenant(principal.tenant().as_str());
        tenant.is_some_and(|tenant| tenant.lines().connections.allow(self.clock.now()))
    }

    /// Returns true if a further line about a connection of an unknown peer may be logged now.
    pub fn logs_unknown_peer(&self) -> bool {
        self.trust().refusals().may_log()
    }
}
