//! State that all client sessions and peer connections of one broker share: the access policy, the known brokers, the
//! links to them, and counters.

pub mod caller;
pub(crate) mod calls;
pub(crate) mod commits;
pub(crate) mod devices;
pub mod far_topics;
pub mod flows;
pub mod home_queues;
pub mod inquiries;
pub mod lines;
pub mod link;
pub mod link_state;
pub mod numbers;
pub(crate) mod pullers;
mod recent_wills;
pub(crate) mod repeats;
pub mod session_registry;
pub(crate) mod transit;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::{ArcSwap, Guard};
use glocal_core::access::bundle::TenantIdForm;
use glocal_core::delivery::replies::Address;
use glocal_core::keys::TenantKey;
use glocal_core::mesh::edge::EdgeKey;
use glocal_core::mesh::routes::{BrokerIndex, Brokers};
use glocal_core::mqtt::stored::{Attachment, Enqueued, Event};
use glocal_core::name::{Label, NodeId, TenantId};
use glocal_core::policy::Policy;
use glocal_core::tenant::{Tenant, Tenants};
use parking_lot::Mutex;

use crate::message::sender::DeliveredSenders;
use crate::shared::calls::Calls;
use crate::shared::devices::Devices;
use crate::shared::far_topics::FarTopics;
use crate::shared::flows::Reliable;
use crate::shared::inquiries::Inquiries;
use crate::shared::lines::Lines;
use crate::shared::link::Link;
use crate::shared::numbers::Numbers;
use crate::shared::repeats::UnackedPublishes;
use crate::shared::session_registry::SessionRegistry;
use crate::shared::transit::Transit;

/// Shared state of one node.
#[derive(Debug)]
pub struct Shared {
    /// Name of this node.
    pub node: NodeId,
    /// Index of this node.
    pub own: BrokerIndex,
    incarnation: AtomicU64,
    /// Name of the fabric.
    pub fabric: Label,
    /// Largest payload, in bytes.
    pub max_payload_bytes: u32,
    /// Relation between tenant ids and the `O=` field of certificates.
    pub tenant_id_form: TenantIdForm,
    /// Epoch and version of the bundle in force.
    bundle: ArcSwap<(u64, u64)>,
    policy: CurrentPolicy,
    brokers: ArcSwap<Brokers>,
    links: ArcSwap<Vec<Arc<Link>>>,
    /// Lines that this node's edges share.
    pub lines: Lines,
    log_allow: AtomicBool,
    /// Delivered sequence numbers of remote senders.
    pub(crate) delivered: DeliveredSenders,
    /// Numbers for sessions and senders.
    pub numbers: Numbers,
    /// Messages that wait for acknowledgements or for their turn.
    pub reliable: Reliable,
    /// Sessions of clients, for reports.
    pub session_registry: SessionRegistry,
    /// Requests to other tenants that await their responses.
    pub(crate) calls: Calls,
    /// MQTT sessions.
    pub(crate) devices: Devices,
    pub(crate) repeats: UnackedPublishes,
    /// Brokers to and from which messages are delayed.
    pub(crate) transit: Transit,
    /// Topics that devices of a site publish for streams of the home.
    pub far_topics: FarTopics,
    /// Requests that this broker serves itself.
    pub inquiries: Inquiries,
    /// Tenants with forwarded messages whose arrival or loss is not confirmed yet.
    pub(crate) open_loss_reports: Mutex<BTreeSet<TenantKey>>,
    /// Time in microseconds before which no tenant searches the others for memory to reclaim.
    pub(crate) reclaim_paused_until: AtomicU64,
}

impl Shared {
    /// Creates the shared state of a node from the head of its first bundle.
    #[must_use]
    #[expect(clippy::too_many_arguments, reason = "one call per node, each argument a fact of its own type")]
    pub fn new(
        node: NodeId,
        own: BrokerIndex,
        incarnation: u64,
        head: &glocal_core::access::bundle::Head,
        policy: Arc<Policy>,
        brokers: Arc<Brokers>,
        links: Vec<Arc<Link>>,
        log_allow: bool,
    ) -> Self {
        Self {
            node,
            own,
            incarnation: AtomicU64::new(incarnation),
            fabric: head.fabric.clone(),
            max_payload_bytes: head.max_payload_bytes,
            tenant_id_form: head.tenant_id_form,
            bundle: ArcSwap::from_pointee((head.epoch, head.version)),
            reliable: Reliable::new(Arc::clone(policy.tenants().memory())),
            policy: CurrentPolicy { epoch: AtomicU64::new(policy.epoch()), policy: ArcSwap::new(policy) },
            brokers: ArcSwap::new(brokers),
            links: ArcSwap::from_pointee(links),
            lines: Lines::default(),
            log_allow: AtomicBool::new(log_allow),
            delivered: DeliveredSenders::default(),
            numbers: Numbers::default(),
            session_registry: SessionRegistry::default(),
            calls: Calls::default(),
            devices: Devices::default(),
            repeats: UnackedPublishes::default(),
            transit: Transit::default(),
            far_topics: FarTopics::default(),
            inquiries: Inquiries::default(),
            open_loss_reports: Mutex::default(),
            reclaim_paused_until: AtomicU64::new(0),
        }
    }

    /// Replaces the state that depends on the bundle or the configuration. Only the driver may call this.
    pub(crate) fn renew(&self, bundle: (u64, u64), policy: Arc<Policy>, brokers: Arc<Brokers>, links: Vec<Arc<Link>>) {
        // Brokers and links first: a thread that sees an index from the new policy must be able to resolve it.
        self.brokers.store(brokers);
        self.links.store(Arc::new(links));
        let epoch = policy.epoch();
        self.policy.policy.store(policy);
        self.policy.epoch.store(epoch, Ordering::Release);
        self.bundle.store(Arc::new(bundle));
    }

    /// Notifies the MQTT sessions of the matching tenants that their session store has opened. Idle and parked sessions
    /// would not notice otherwise.
    pub fn wake_devices(&self, is_of_tenants: impl Fn(&TenantId) -> bool) {
        self.devices.wake(is_of_tenants);
    }

    /// Passes an event of a session store to its MQTT session.
    pub fn notify_device(&self, attachment: Attachment, event: Event) {
        self.devices.notify(attachment, event);
    }

    /// Notifies a session of any protocol that the session store has committed its publish.
    pub fn notify_publisher(&self, to: &Address, queued: Enqueued) {
        self.devices.notify_queued(home_queues::token(to.token, self.incarnation()), &to.inbox, queued);
    }

    /// Returns the current incarnation of this node.
    pub fn incarnation(&self) -> u64 {
        self.incarnation.load(Ordering::Acquire)
    }

    /// Sets a new incarnation. Only the driver may call this.
    pub(crate) fn set_incarnation(&self, incarnation: u64) {
        self.incarnation.store(incarnation, Ordering::Release);
    }

    /// Returns epoch and version of the current bundle.
    pub fn bundle(&self) -> (u64, u64) {
        **self.bundle.load()
    }

    /// Returns the current policy.
    pub fn policy(&self) -> Guard<Arc<Policy>> {
        self.policy.policy.load()
    }

    /// Returns the epoch of the current policy. A cached decision is valid only in the epoch in which it was made.
    pub(crate) fn policy_epoch(&self) -> u64 {
        self.policy.epoch.load(Ordering::Acquire)
    }

    /// Returns the tenants of the current policy.
    pub fn tenants(&self) -> Arc<Tenants> {
        Arc::clone(self.policy().tenants())
    }

    /// Returns the tenant with this id.
    #[must_use]
    pub fn tenant(&self, id: &str) -> Option<Arc<Tenant>> {
        self.policy().tenants().by_id(id).cloned()
    }

    /// Returns the brokers of the fabric.
    pub fn brokers(&self) -> Guard<Arc<Brokers>> {
        self.brokers.load()
    }

    /// Returns this node's links, indexed by the keys of their edges.
    pub fn links(&self) -> Guard<Arc<Vec<Arc<Link>>>> {
        self.links.load()
    }

    /// Returns the link of an edge.
    #[must_use]
    pub fn link(&self, edge: EdgeKey) -> Option<Arc<Link>> {
        self.links.load().get(usize::try_from(edge.0).ok()?).cloned()
    }

    /// Returns true if allowed operations are logged.
    pub(crate) fn log_allow(&self) -> bool {
        self.log_allow.load(Ordering::Relaxed)
    }

    /// Turns the log of allowed operations on or off.
    pub fn set_log_allow(&self, log_allow: bool) {
        self.log_allow.store(log_allow, Ordering::Relaxed);
    }
}

#[derive(Debug)]
struct CurrentPolicy {
    policy: ArcSwap<Policy>,
    /// Epoch of the policy. It is set after the policy itself.
    epoch: AtomicU64,
}
