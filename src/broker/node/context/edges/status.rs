//! Records the status of each *edge*, a configured link to another broker: whether its QUIC connection (*bridge*) is
//! up, why the last attempt failed, and its counters.
//!
//! Logs, `glocal status` and metrics show this status. Each kind of failure has a stable code that scripts can test.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use glocal_core::access::identity::KeyId;
use glocal_core::count::Counter;
use glocal_core::keys::TenantKey;
use glocal_core::mesh::edge::{Edge, EdgeKey};
use glocal_core::time::Time;
use parking_lot::{Mutex, RwLock};
use tokio_util::sync::CancellationToken;

use super::attach::{AttachPoint, DialId};
use crate::reasons::reasons;
use crate::trust::PeerChain;

/// Interval at which [`EdgeStatus::suspend`] cancels the edge's bridge again.
const SUSPEND_RETRY_INTERVAL: Duration = Duration::from_millis(100);

reasons! {
    /// Reason why an edge has no bridge.
    pub enum Failure {
        /// No address of the peer responds.
        Unreachable = "unreachable",
        /// One end does not trust the CA of the other end's certificate.
        WrongCa = "wrong-ca",
        /// A certificate has expired, or is not valid yet.
        Expired = "expired",
        /// The peer is not the configured node.
        WrongName = "wrong-name",
        /// A certificate was refused for another reason.
        Refused = "refused",
        /// The hellos do not agree.
        Handshake = "handshake",
        /// The peer no longer responds.
        Silent = "silent",
        /// The peer broke the protocol, or sent data that the edge does not allow.
        Fault = "fault",
        /// One of the two ends closed the bridge.
        Closed = "closed",
        /// Another running broker has the same name.
        DuplicateNode = "duplicate-node",
        /// The two ends are configured with different modes for the edge.
        EdgeMode = "edge-mode",
        /// The peer responds, but does not read a stream that carries data.
        HalfDead = "half-dead",
        /// The clocks of the two ends differ by hours.
        Clock = "clock",
        /// The release of one end is too old for the other.
        Version = "version",
        /// The proxy cannot be reached, refuses the tunnel, or cannot reach the peer.
        Proxy = "proxy",
        /// A tunnel's TLS server presented a certificate from outside the fabric, as a device that inspects TLS does.
        Inspected = "inspected",
    }
}

reasons! {
    /// Transport that carries the packets of a bridge.
    pub enum Transport {
        /// Directly in UDP.
        Udp = "udp",
        /// In a tunnel. The accepting side does not know if it leads through a proxy.
        Tcp = "tcp",
        /// In a tunnel that this side has dialled through its proxy.
        TcpProxy = "tcp-proxy",
    }
}

/// State of an edge, or of one tenant's connection on a dedicated edge.
#[derive(Clone, Debug, Default)]
pub struct ConnectionState {
    /// True if the bridge or the connection is up.
    pub up: bool,
    /// True if the bridge is up, but its peer does not respond at the moment.
    pub is_silent: bool,
    /// Reason for the last failure; `None` while it is up or before the first attempt.
    pub failure: Option<Failure>,
    /// Description of the failure, or of the silence.
    pub detail: String,
    /// Time at which the connection came up or went down, or at which the kind of its failure changed.
    pub since: Time,
    /// True if this side dialled the current bridge.
    pub dialled: bool,
    /// Address of the peer.
    pub remote: String,
    /// Transport of the bridge; `None` while it is down, and for the connection of a tenant.
    pub transport: Option<Transport>,
    /// True if the peer uses a certificate of the tenant, and not its own.
    pub under_tenant: bool,
    /// Smoothed round-trip time, in microseconds.
    pub rtt_micros: u64,
    /// Number of times that a tenant's connection came up since the bridge is up.
    pub ups: u64,
}

impl ConnectionState {
    /// Returns the code for scripts: `up`, `connecting`, or the code of the failure.
    pub fn code(&self) -> &'static str {
        match self.failure {
            _ if self.up => "up",
            Some(failure) => failure.code(),
            None => "connecting",
        }
    }

    /// Returns true if the edge is down, and its reason does not show that packets of the peer arrive.
    pub const fn lacks_packets(&self) -> bool {
        // A bridge that is just ending still has its address, and no reason yet.
        let is_down = !self.up && self.remote.is_empty();
        is_down && matches!(self.failure, None | Some(Failure::Unreachable | Failure::Silent | Failure::Closed))
    }

    /// Records a failure. Returns true if its reason differs from the last one, so it should be logged.
    pub(crate) fn fail(&mut self, failure: Failure, detail: &str, now: Time) -> bool {
        let is_new = self.failure != Some(failure);
        let since = if is_new { now } else { self.since };
        *self = Self { failure: Some(failure), detail: detail.to_owned(), since, ups: self.ups, ..Self::default() };
        is_new
    }
}

/// Bridge that holds an edge now.
#[derive(Clone, Debug)]
pub struct Holder {
    /// Dial that made the bridge.
    pub dial: DialId,
    /// True if this side dialled.
    pub dialled: bool,
    /// Token that ends the bridge.
    pub cancel: CancellationToken,
    /// Time at which the bridge took the edge.
    pub since: Time,
    /// Number that distinguishes the bridges of one edge.
    pub number: u64,
    /// Key in the peer's certificate.
    pub key: Option<KeyId>,
    /// Incarnation in the peer's hello.
    pub peer_incarnation: u64,
    /// Connection of the bridge.
    pub connection: quinn::Connection,
    /// Number of acknowledgements that the connection had received when an earlier incarnation of the peer first
    /// dialled.
    pub acks_when_contested: Option<u64>,
}

/// State and counters of one edge.
#[derive(Debug)]
pub struct EdgeStatus {
    edge: Arc<Edge>,
    state: Mutex<ConnectionState>,
    /// Bridge that holds the edge.
    pub holder: Mutex<Option<Holder>>,
    /// Lock that a bridge of this edge holds until it has ended. The next bridge waits for it.
    pub turn: tokio::sync::Mutex<()>,
    /// Explanation to show if the peer is known to run, although none of its packets arrive.
    blocked: Mutex<Option<String>>,
    /// Time at which a dial of the peer last ended for a reason that shows that its packets arrive.
    pub(crate) peer_failed_at: Mutex<Option<Time>>,
    /// Certificates with which the peer has last certified its link key. They are not verified.
    pub(crate) announced_chain: Mutex<Option<PeerChain>>,
    /// Number of the most recently started dialler. Earlier diallers stop.
    pub(crate) dialler: AtomicU64,
    /// Notified at the controller when the peer should call it.
    pub(crate) wake_peer: tokio::sync::Notify,
    /// Attempts to dial.
    pub dials: Counter,
    /// Bridges that came up.
    pub ups: Counter,
    /// Times that the peer of a bridge fell silent.
    pub silences: Counter,
    /// Bytes of UDP payload that the edge's connections have sent.
    pub sent_bytes: Counter,
    /// Bytes of UDP payload that the edge's connections have received.
    pub received_bytes: Counter,
    failures: [Counter; Failure::ALL.len()],
    bridge_numbers: Counter,
    /// Tenants' connections of a dedicated edge while its bridge is up.
    tenants: Mutex<BTreeMap<TenantKey, ConnectionState>>,
    /// Tenants' connections that came up.
    pub tenant_ups: Counter,
    /// Tenants' connections that ended or did not come up.
    pub tenant_failures: Counter,
    /// Bridge for tenants' connections that the peer dials, while it is up.
    pub(crate) attach: Mutex<Option<AttachPoint>>,
}

impl EdgeStatus {
    /// Returns the edge.
    pub const fn edge(&self) -> &Arc<Edge> {
        &self.edge
    }

    /// Returns the current state.
    pub fn state(&self) -> ConnectionState {
        let mut state = ConnectionState { up: self.edge.is_up(), ..self.state.lock().clone() };
        if !state.up {
            state.transport = None;
        }
        match self.blocked.lock().clone() {
            Some(detail) if state.lacks_packets() => {
                ConnectionState { failure: Some(Failure::Unreachable), detail, ..state }
            }
            _ => state,
        }
    }

    /// Sets or clears the explanation for a peer that is known to run. The state shows it while no packets arrive. Logs
    /// it if none was set before.
    pub fn set_blocked(&self, detail: Option<String>) {
        let earlier = std::mem::replace(&mut *self.blocked.lock(), detail.clone());
        if let (None, Some(detail)) = (earlier, detail) {
            tracing::warn!(edge = %self.edge.name(), peer = %self.edge.peer(), "{detail}");
        }
    }

    /// Records that a bridge is up.
    pub fn note_up(&self, state: ConnectionState) {
        self.ups.add(1);
        *self.state.lock() = state;
    }

    /// Records that the peer has fallen silent, or responds again.
    pub(crate) fn set_silent(&self, is_silent: bool) {
        self.silences.add(u64::from(is_silent));
        let mut state = self.state.lock();
        state.is_silent = is_silent;
        state.detail = if is_silent { "the peer does not answer at the moment".to_owned() } else { String::new() };
    }

    /// Records that the edge's new address does not work. Returns true the first time, so that the caller logs it once.
    pub(crate) fn note_failed_move(&self, cause: &str) -> bool {
        let detail = format!("the bridge stays at its old address, because the new one fails: {cause}");
        if !self.edge.is_up() {
            return false;
        }
        let earlier = std::mem::replace(&mut self.state.lock().detail, detail);
        earlier.is_empty()
    }

    /// Changes the state of the live bridge.
    pub(crate) fn update(&self, change: impl FnOnce(&mut ConnectionState)) {
        change(&mut self.state.lock());
    }

    /// Records a failure. Returns true if its reason differs from the last one, so it should be logged.
    pub fn note_down(&self, failure: Failure, detail: &str, now: Time) -> bool {
        if let Some(counter) = self.failures.get(failure as usize) {
            counter.add(1);
        }
        self.state.lock().fail(failure, detail, now)
    }

    /// Returns the number of failures with this reason.
    #[must_use]
    pub fn failures(&self, failure: Failure) -> u64 {
        self.failures.get(failure as usize).map_or(0, Counter::value)
    }

    /// Returns the tenants' connections, if the bridge of a dedicated edge is up.
    pub fn tenants(&self) -> BTreeMap<TenantKey, ConnectionState> {
        self.tenants.lock().clone()
    }

    /// Changes the state of one tenant's connection.
    pub(crate) fn update_tenant<R>(&self, tenant: TenantKey, change: impl FnOnce(&mut ConnectionState) -> R) -> R {
        change(self.tenants.lock().entry(tenant).or_default())
    }

    /// Removes the connections of tenants for which `keep` returns false.
    pub(crate) fn retain_tenants(&self, keep: impl Fn(TenantKey) -> bool) {
        self.tenants.lock().retain(|tenant, _| keep(*tenant));
    }

    /// Ends the bridge that holds the edge, if there is one.
    pub(crate) fn end_bridge(&self) {
        if let Some(holder) = self.holder.lock().as_ref() {
            holder.cancel.cancel();
        }
    }

    /// Ends the edge's bridge, and keeps later ones waiting until the guard is dropped.
    pub(crate) async fn suspend(&self) -> tokio::sync::MutexGuard<'_, ()> {
        let mut turn = pin!(self.turn.lock());
        loop {
            // Cancel repeatedly: a new bridge can take the lock before this task queues for it, and would keep it while
            // it is up.
            self.end_bridge();
            if let Ok(turn) = tokio::time::timeout(SUSPEND_RETRY_INTERVAL, &mut turn).await {
                return turn;
            }
        }
    }

    /// Returns a number that no other bridge of this edge has.
    pub fn next_number(&self) -> u64 {
        self.bridge_numbers.add(1);
        self.bridge_numbers.value()
    }
}

/// All edges of the node, including removed ones.
#[derive(Debug, Default)]
pub struct EdgeStatuses(RwLock<Vec<Arc<EdgeStatus>>>);

impl EdgeStatuses {
    /// Creates the states of these edges, in the order of their keys.
    #[must_use]
    pub fn new(edges: impl IntoIterator<Item = Arc<Edge>>) -> Self {
        let statuses = Self::default();
        statuses.add(edges);
        statuses
    }

    /// Adds edges. Their keys must follow the existing ones.
    pub(crate) fn add(&self, edges: impl IntoIterator<Item = Arc<Edge>>) {
        let status = |edge| EdgeStatus {
            edge,
            state: Mutex::default(),
            holder: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
            blocked: Mutex::default(),
            peer_failed_at: Mutex::default(),
            announced_chain: Mutex::default(),
            dialler: AtomicU64::default(),
            wake_peer: tokio::sync::Notify::new(),
            dials: Counter::default(),
            ups: Counter::default(),
            silences: Counter::default(),
            sent_bytes: Counter::default(),
            received_bytes: Counter::default(),
            failures: std::array::from_fn(|_| Counter::default()),
            bridge_numbers: Counter::default(),
            tenants: Mutex::default(),
            tenant_ups: Counter::default(),
            tenant_failures: Counter::default(),
            attach: Mutex::default(),
        };
        self.0.write().extend(edges.into_iter().map(|edge| Arc::new(status(edge))));
    }

    /// Returns one edge.
    #[must_use]
    pub fn get(&self, edge: EdgeKey) -> Option<Arc<EdgeStatus>> {
        self.0.read().get(usize::try_from(edge.0).ok()?).cloned()
    }

    /// Returns all edges since the node's start, including removed ones.
    pub(crate) fn list_with_removed(&self) -> Vec<Arc<EdgeStatus>> {
        self.0.read().clone()
    }

    /// Returns the current edges of the node.
    pub fn list(&self) -> Vec<Arc<EdgeStatus>> {
        self.0.read().iter().filter(|status| !status.edge.is_retired()).cloned().collect()
    }
}
