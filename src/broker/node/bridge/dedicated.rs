//! Manages the connections of a *dedicated edge*: a link between two brokers on which each tenant has its own QUIC
//! connection, in addition to the main connection, the *bridge*.
//!
//! The bridge itself carries no *lanes*, the queues of tenants' messages. The broker that dialled the bridge opens one
//! more connection for each tenant that both ends allow. The first frame of a tenant's connection proves that the
//! dialler also holds the bridge. The connection carries only lanes of that tenant, and may close without affecting the
//! others. All tenants' connections close with the bridge.
//!
//! [`TenantConnections`] belongs to the bridge's task, and admits connections. Each connection has its own task, which
//! carries traffic only after the admission.
//!
//! The edge carries the tenants that both ends allow and that have a connection. Messages of other tenants do not wait:
//! they use another path if there is one. The control task treats a connection that opens or closes like a tenant that
//! is added to or removed from a live bridge. Routes are updated before a connection starts, and again after it has
//! closed. Only then may the tenant's next connection start. Lanes are kept for a tenant without a connection only at
//! the start of a bridge.

mod attach;
mod codes;
mod dial;
mod pump;
mod serve;

use std::sync::Arc;

use glocal_core::keys::TenantKey;
use glocal_core::mesh::edge::TenantSet;
use glocal_core::time::Time;
use glocal_engine::bridge::dedicated::Dedicated;
use glocal_engine::shared::link::Link;
use hashbrown::HashMap;
use tokio::sync::{Notify, mpsc};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::serve::Bridge;
use super::Candidate;
use crate::context::Context;
use crate::context::edges::attach::queues::TenantQueues;
use crate::context::edges::attach::{Admission, Attach, AttachPoint, AttachRefusal, DialId, Event};
use crate::context::edges::status::EdgeStatus;
use crate::limits::TENANT_ATTACHES_MAX;

pub(super) use attach::accept;
pub(super) use pump::run as pump;

/// Maximum number of connections of one tenant that a bridge accepts in a minute. It is far above the rate of redials
/// with back-off, and low enough to keep routes from flapping.
const TENANT_ATTACHES_PER_MINUTE_MAX: u32 = 60;

/// One minute, in milliseconds.
const MINUTE_MS: u64 = 60_000;

/// The current connection of one tenant.
#[derive(Debug)]
struct Slot {
    number: u64,
    cancel: CancellationToken,
    /// Connection that replaces this one when it has ended.
    next: Option<Attach>,
}

/// Number of connections that a tenant has opened in the current minute.
#[derive(Clone, Copy, Debug, Default)]
struct ConnectRate {
    minute_start: Time,
    count: u32,
}

/// Tenants' connections of one bridge.
pub(super) struct TenantConnections {
    context: Context,
    status: Arc<EdgeStatus>,
    link: Arc<Link>,
    point: AttachPoint,
    carried: Dedicated,
    slots: HashMap<TenantKey, Slot>,
    connect_rates: HashMap<TenantKey, ConnectRate>,
    /// Admitted connections that start when the routes of the edge are updated.
    starting: Vec<(Attach, CancellationToken)>,
    /// Connections to admit in the next round.
    waiting: Vec<Attach>,
    dials: HashMap<TenantKey, CancellationToken>,
    /// Server names by which the peer requests certificates of tenants.
    names: HashMap<TenantKey, String>,
    events: mpsc::Receiver<Event>,
    tasks: TaskTracker,
    cancel: CancellationToken,
    /// True if the peer has sent that it is ready.
    is_peer_ready: bool,
}

impl TenantConnections {
    /// Creates the state for a bridge that may carry `allowed`. From now on, connections that the peer opens can be
    /// admitted.
    pub(super) fn new(
        context: &Context,
        status: &Arc<EdgeStatus>,
        link: &Arc<Link>,
        allowed: &TenantSet,
        bridge: &Candidate,
        dial: DialId,
    ) -> Self {
        let (sender, events) = mpsc::channel(TENANT_ATTACHES_MAX);
        let point = AttachPoint {
            dial,
            connection: bridge.connection.clone(),
            dialled: bridge.dialled.is_some(),
            tunnel: bridge.carrier.address.clone(),
            key: bridge.chain.leaf_key(),
            peer: Arc::clone(&bridge.principal),
            events: sender,
            wake: Arc::default(),
            queues: Arc::default(),
        };
        // Only the end that dialled the bridge opens tenants' connections, so only the other end accepts them.
        if !point.dialled {
            *status.attach.lock() = Some(point.clone());
        }
        Self {
            context: context.clone(),
            status: Arc::clone(status),
            link: Arc::clone(link),
            point,
            carried: Dedicated::new(allowed, context.clock.now()),
            slots: HashMap::new(),
            connect_rates: HashMap::new(),
            starting: Vec::new(),
            waiting: Vec::new(),
            dials: HashMap::new(),
            names: HashMap::new(),
            events,
            tasks: TaskTracker::new(),
            cancel: CancellationToken::new(),
            is_peer_ready: false,
        }
    }

    /// Returns the queues from the pump to the tenants' connections.
    pub(super) const fn queues(&self) -> &Arc<TenantQueues> {
        &self.point.queues
    }

    /// Returns the notification for events that [`Self::handle_events`] handles.
    pub(super) fn wake(&self) -> Arc<Notify> {
        Arc::clone(&self.point.wake)
    }

    /// Returns the time at which [`Self::handle_events`] must be called even without an event.
    pub(super) fn wake_at(&self) -> Option<Time> {
        self.carried.wake_at()
    }

    /// Returns the tenants of `set` with a connection that is up or awaited.
    pub(super) fn carried(&self, set: &TenantSet) -> TenantSet {
        self.carried.carried(set)
    }

    /// Notes that the peer accepts connections.
    pub(super) const fn peer_is_ready(&mut self) {
        self.is_peer_ready = true;
    }

    /// Handles events of connections. Returns true if the set of carried tenants has changed.
    pub(super) fn handle_events(&mut self, accepts: &TenantSet) -> bool {
        let mut has_changed = self.carried.tick(self.context.clock.now());
        for attach in std::mem::take(&mut self.waiting) {
            has_changed |= self.admit(attach, accepts);
        }
        while let Ok(event) = self.events.try_recv() {
            match event {
                Event::Attach(attach) => has_changed |= self.on_attach(attach, accepts),
                Event::Ended(tenant, number) => has_changed |= self.on_ended(tenant, number),
            }
        }
        has_changed
    }

    /// Starts the admitted connections. Returns true if [`Self::handle_events`] must be called again.
    pub(super) fn start(&mut self) -> bool {
        for (attach, cancel) in self.starting.drain(..) {
            // The send fails if the connection has closed meanwhile. That connection sends its own event.
            let _ = attach.answer.send(Ok(Admission { cancel, _token: self.tasks.token() }));
        }
        !self.waiting.is_empty()
    }

    /// Frees the slot of a connection that has ended. Returns true if the set of carried tenants has changed.
    fn on_ended(&mut self, tenant: TenantKey, number: u64) -> bool {
        let is_current = self.slots.get(&tenant).is_some_and(|slot| slot.number == number);
        if !is_current {
            return false;
        }
        if let Some(next) = self.slots.remove(&tenant).and_then(|slot| slot.next) {
            // The routes must be updated first, so the successor waits for the next round.
            self.waiting.push(next);
        }
        self.carried.down(tenant)
    }

    /// Refuses, defers or admits a new connection. Returns true if the set of carried tenants has changed.
    fn on_attach(&mut self, attach: Attach, accepts: &TenantSet) -> bool {
        let tenant = attach.tenant;
        let refusal = if !accepts.contains(tenant) {
            Some(AttachRefusal::Tenant)
        } else if self.slots.get(&tenant).is_some_and(|slot| slot.number >= attach.number) {
            Some(AttachRefusal::Older)
        } else if self.count_and_check_rate(tenant) {
            Some(AttachRefusal::TooOften)
        } else {
            None
        };
        if let Some(refusal) = refusal {
            let _ = attach.answer.send(Err(refusal));
            return false;
        }
        if let Some(slot) = self.slots.get_mut(&tenant) {
            // The newer connection waits until the older one has ended.
            slot.cancel.cancel();
            if let Some(before) = slot.next.replace(attach) {
                let _ = before.answer.send(Err(AttachRefusal::Older));
            }
            return false;
        }
        self.admit(attach, accepts)
    }

    /// Admits a connection if its tenant has no other one. Returns true if the edge did not carry the tenant before.
    fn admit(&mut self, attach: Attach, accepts: &TenantSet) -> bool {
        let tenant = attach.tenant;
        if !accepts.contains(tenant) || self.slots.contains_key(&tenant) {
            let _ = attach.answer.send(Err(AttachRefusal::Tenant));
            return false;
        }
        let was_carried = self.carried.carried(accepts).contains(tenant);
        let cancel = self.cancel.child_token();
        self.slots.insert(tenant, Slot { number: attach.number, cancel: cancel.clone(), next: None });
        self.carried.up(tenant);
        self.starting.push((attach, cancel));
        !was_carried
    }

    /// Counts a new connection, and returns true if the tenant exceeds [`TENANT_ATTACHES_PER_MINUTE_MAX`].
    fn count_and_check_rate(&mut self, tenant: TenantKey) -> bool {
        let now = self.context.clock.now();
        let pace = self.connect_rates.entry(tenant).or_default();
        if now >= pace.minute_start.plus_millis(MINUTE_MS) {
            *pace = ConnectRate { minute_start: now, count: 0 };
        }
        pace.count += 1;
        pace.count > TENANT_ATTACHES_PER_MINUTE_MAX
    }

    /// Adapts connections to the allowed sets. Ends connections of tenants that are not in `accepts`. On the side that
    /// dialled, keeps one connection up for each tenant in `sends`.
    pub(super) fn reconcile(&mut self, sends: &TenantSet, accepts: &TenantSet) {
        for (tenant, slot) in &self.slots {
            if !accepts.contains(*tenant) {
                slot.cancel.cancel();
            }
        }
        self.dials.retain(|tenant, cancel| {
            let keeps = accepts.contains(*tenant);
            if !keeps {
                cancel.cancel();
            }
            keeps
        });
        self.status.retain_tenants(|tenant| accepts.contains(tenant));
        for tenant in accepts.iter() {
            // This creates the state, so that reports list a tenant that has no connection yet.
            self.status.update_tenant(tenant, |_| {});
        }
        if !self.point.dialled {
            self.register_certificates(accepts);
        } else if self.is_peer_ready {
            for tenant in sends.iter() {
                if self.dials.contains_key(&tenant) {
                    continue;
                }
                let cancel = self.cancel.child_token();
                self.dials.insert(tenant, cancel.clone());
                self.tasks.spawn(dial::keep_connected(self.bridge(), tenant, cancel));
            }
        }
    }

    fn bridge(&self) -> Bridge {
        Bridge {
            context: self.context.clone(),
            status: Arc::clone(&self.status),
            link: Arc::clone(&self.link),
            point: self.point.clone(),
        }
    }

    /// Registers the configured certificates of tenants under server names that only the peer can derive.
    fn register_certificates(&mut self, accepts: &TenantSet) {
        let config = self.context.config();
        let tenants = self.context.shared.tenants();
        let certificates = &self.context.bridges.certificates;
        let edge = config.edges.iter().find(|edge| edge.name == *self.link.edge().name());
        let mut names = HashMap::new();
        for key in accepts.iter() {
            let Some(tenant) = tenants.by_key(key) else { continue };
            let Some(certificate) = edge.and_then(|edge| edge.certificate_of(tenant.id())) else { continue };
            let Some(name) = codes::server_name(&self.point, &self.link, tenant.id().as_str()) else { continue };
            certificates.insert(name.clone(), certificate.clone());
            names.insert(key, name);
        }

        for (key, name) in std::mem::replace(&mut self.names, names) {
            if !self.names.contains_key(&key) {
                certificates.remove(&name);
            }
        }
    }

    /// Closes every tenant's connection. Returns when none of them reads data any more.
    pub(super) async fn end(mut self) {
        self.status.attach.lock().take_if(|point| point.dial == self.point.dial);
        self.cancel.cancel();
        self.starting.clear();
        self.waiting.clear();
        self.slots.clear();
        // Drop the queued requests, so that their connections see that the bridge has closed.
        self.events.close();
        while self.events.try_recv().is_ok() {}
        for name in self.names.values() {
            self.context.bridges.certificates.remove(name);
        }
        self.tasks.close();
        self.tasks.wait().await;
        self.status.retain_tenants(|_| false);
        self.link.inbox().with(|lanes| lanes.sched_mut().gate(false));
    }
}
