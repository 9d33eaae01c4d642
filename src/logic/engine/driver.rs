//! Runs the broker's control plane (the *control half*). It applies commands such as subscribe, publishes the resulting
//! routing tables, and queues frames for clients and other brokers.
//!
//! One task owns the driver. It applies a batch of commands, publishes the tables once, and only then queues the
//! responses in the sessions' lanes. So a subscription is in force when its client reads the confirmation. Records for
//! other brokers are queued in the tenant's `ctrl` lane, in order. If that lane is full, they wait in the driver and
//! are sent before newer ones.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use glocal_core::control::{Control, Outgoing, RecordError};
use glocal_core::count::Drop as DropReason;
use glocal_core::deny::{Access, Deny};
use glocal_core::keys::TenantKey;
use glocal_core::mesh::cost::PathReport;
use glocal_core::mesh::edge::{EdgeKey, TenantSet};
use glocal_core::mesh::inboxes::InboxWait;
use glocal_core::mesh::interest::presence::Record;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::mesh::topology::{LinkError, LinkMessage};
use glocal_core::name::{Class, QueueGroup};
use glocal_core::policy::{Permit, Read};
use glocal_core::queue::sched::{Placement, Pushed, QueuedFrame};
use glocal_core::queue::session::{SessionHandle, Subscription};
use glocal_core::time::Time;
use glocal_wire::control as wire;
use parking_lot::Mutex;

use crate::deliver::batch::Batch;
use crate::deliver::routed::{self, RoutedControl};
use crate::deliver::{loss_report, reclaim, reliable};
use crate::limits::PRESENCE_PENDING_MAX;
use crate::message::encoder;
use crate::shared::Shared;
use crate::shared::link_state::Outbox;

mod change;
pub(crate) mod interest;
mod sweep;

pub use change::{Change, NewIncarnation, Renewal};

/// Interval in milliseconds at which [`Driver::fast_tick`] must be called.
pub const FAST_TICK_MS: u64 = 100;

/// Interval in milliseconds at which edges drop messages of tenants above their memory limit. Sessions use the same
/// interval.
const SHED_MS: u64 = 1_000;

/// Command for the control half.
#[derive(Debug)]
pub enum Command {
    /// Add a permitted subscription.
    Subscribe {
        /// Session.
        session: Arc<SessionHandle>,
        /// Client's subscription number.
        sid: u32,
        /// Client's text for the subscription, if the client does not use numbers.
        tag: Box<[u8]>,
        /// Permit.
        permit: Permit<Read>,
        /// Queue group.
        queue: Option<QueueGroup>,
        /// True if the subscription is hidden from other brokers, unless it is a reply inbox.
        local_only: bool,
    },
    /// Remove a subscription, now or after some deliveries.
    Unsubscribe {
        /// Session.
        session: u64,
        /// Client's subscription number.
        sid: u32,
        /// Total number of deliveries after which the subscription is removed.
        max: Option<u64>,
    },
    /// The client of a session may pass a reply inbox on in a payload, so its inboxes are announced without delay.
    AnnounceInboxes {
        /// Session.
        session: u64,
    },
    /// Add the session's subscriptions in queue groups to `members`, because the broker stops.
    ListMembers {
        /// Session.
        session: u64,
        /// List for the result.
        members: Members,
    },
    /// The session has closed.
    CloseSession {
        /// Session.
        session: u64,
    },
    /// The transport of the next bridge of an edge is known.
    Transport {
        /// Edge.
        edge: EdgeKey,
        /// True if the bridge is in a tunnel.
        is_tunnelled: bool,
    },
    /// A bridge is up.
    EdgeUp {
        /// Edge.
        edge: EdgeKey,
        /// Tenants that the bridge may carry.
        effective: TenantSet,
        /// Incarnation of the peer.
        peer_incarnation: u64,
    },
    /// The peer has announced the number of full tenant lists that it sends.
    EdgeReady {
        /// Edge.
        edge: EdgeKey,
        /// Number of lists.
        lists: u32,
    },
    /// The bridge has closed.
    EdgeDown {
        /// Edge.
        edge: EdgeKey,
    },
    /// A presence record, which states where a tenant has subscribers, has arrived over an edge.
    Record {
        /// Edge.
        edge: EdgeKey,
        /// Tenant in whose lane the record arrived.
        tenant: TenantKey,
        /// Broker that the record is about.
        origin: BrokerIndex,
        /// Incarnation of that broker.
        incarnation: u64,
        /// Record.
        record: Record,
    },
    /// A link-state message has arrived over the control stream of an edge.
    LinkState {
        /// Edge.
        edge: EdgeKey,
        /// Message.
        message: LinkMessage,
    },
    /// The round trip and the loss of an edge were measured.
    Measured {
        /// Edge.
        edge: EdgeKey,
        /// Measurements.
        report: PathReport,
    },
    /// The network has broken the bridge of an edge. [`Self::EdgeDown`] follows.
    Broken {
        /// Edge.
        edge: EdgeKey,
    },
    /// The peer of a bridge that is up has stopped responding, or responds again.
    Silence {
        /// Edge.
        edge: EdgeKey,
        /// True if the peer does not respond.
        is_silent: bool,
    },
    /// A session is about to publish for a tenant for the first time. It must wait until [`Control::is_ready`] returns
    /// true.
    PublishFrom {
        /// Session.
        session: u64,
        /// Tenant.
        tenant: TenantKey,
    },
    /// A publisher is about to send its first reply to another broker. It must wait until
    /// [`Control::are_inboxes_ready`] returns true.
    ReplyFrom {
        /// Tenant.
        tenant: TenantKey,
        /// Limits of the wait.
        wait: InboxWait,
    },
    /// The local home waits until [`Control::is_home_known`] returns true.
    AwaitInterest {
        /// Tenant.
        tenant: TenantKey,
        /// End of the wait.
        until: Time,
    },
    /// The local home has streams of a tenant whose subjects it has not loaded yet, or has now loaded them.
    SetUnopened {
        /// Tenant.
        tenant: TenantKey,
        /// True while the subjects are unknown.
        is_unopened: bool,
    },
    /// The local store has lost the streams of a tenant, or the operator has resolved the loss.
    SetLostStreams {
        /// Tenant.
        tenant: TenantKey,
        /// True until the operator has resolved the loss.
        are_lost: bool,
    },
    /// This broker is active in its cell in this term. Term 0 means that it is a standby.
    Term(u64),
    /// A control message for this broker has arrived from another broker of the tenant's mesh.
    RoutedControl(RoutedControl),
    /// The bundle, the configuration or the tenants of an edge have changed.
    Change(Change),
    /// The startup grace period for edges to come up is over.
    EndStartup,
}

impl Command {
    /// Drains the subscriptions that had their last delivery in `batch`, and returns the commands that remove them.
    pub fn end_finished(batch: &mut Batch) -> impl Iterator<Item = Self> {
        batch.finished.drain(..).map(|(session, sid)| Self::Unsubscribe { session, sid, max: None })
    }

    /// Returns true if another broker announces new subscribers with this command.
    pub(crate) fn adds_interest(&self) -> bool {
        match self {
            Self::Record { record, .. } => matches!(record, Record::Presence { present: true, .. }),
            Self::RoutedControl(RoutedControl { control: wire::Control::InterestUpdate(update), .. }) => {
                update.changes.iter().any(|change| change.add)
            }
            _ => false,
        }
    }

    /// Returns the tenant for which another broker has sent this command. Returns `None` for all other commands.
    pub fn sending_tenant(&self) -> Option<TenantKey> {
        match self {
            Self::Record { tenant, .. } => Some(*tenant),
            Self::RoutedControl(routed) => Some(routed.tenant.key()),
            _ => None,
        }
    }
}

/// A session's subscriptions in queue groups. They outlast their removal from the routing table here.
#[derive(Clone, Debug, Default)]
pub struct Members(pub(crate) Arc<Mutex<Vec<Arc<Subscription>>>>);

impl Members {
    /// Returns true if the session is in no queue group.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }
}

/// Result of a command, for its sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The command needs no further action.
    Done,
    /// After [`Command::CloseSession`]: subscriptions of this session are left. The same command must be applied again.
    Closing(u64),
    /// After [`Command::EdgeUp`]: number of full tenant lists that will be sent.
    Lists(u32),
    /// After [`Command::PublishFrom`]: the session must wait until [`Control::is_ready`] returns true.
    Awaits(TenantKey),
    /// After [`Command::ReplyFrom`]: the arguments for [`Control::are_inboxes_ready`].
    AwaitsInboxes(TenantKey, InboxWait),
    /// After [`Command::AwaitInterest`]: the arguments for [`Control::is_home_known`].
    AwaitsInterest(TenantKey, Time),
    /// A record was refused. The peer is out of date or faulty.
    RecordRefused(RecordError),
    /// A link-state message was refused.
    LinkRefused(LinkError),
}

/// The control half, with its unsent responses and records.
#[derive(Debug)]
pub struct Driver {
    control: Control,
    shared: Arc<Shared>,
    answers: Vec<(Arc<SessionHandle>, wire::Control)>,
    pending: BTreeMap<(EdgeKey, TenantKey), VecDeque<Outgoing>>,
    denials: Vec<(Arc<SessionHandle>, String)>,
    /// Time at which edges next drop messages of tenants above their memory limit.
    shed_at: Time,
    /// Time at which expired reply routes are next removed.
    sweeps_at: Time,
    /// Tables with expired entries, in the order of their turns.
    unswept: VecDeque<sweep::Unswept>,
}

impl Driver {
    /// Returns a driver of `control` for the node of `shared`.
    #[must_use]
    pub const fn new(control: Control, shared: Arc<Shared>) -> Self {
        Self {
            control,
            shared,
            answers: Vec::new(),
            pending: BTreeMap::new(),
            denials: Vec::new(),
            shed_at: Time(0),
            sweeps_at: Time(0),
            unswept: VecDeque::new(),
        }
    }

    /// Returns the control half.
    pub const fn control(&self) -> &Control {
        &self.control
    }

    /// Returns the control half, for the subjects of streams that the node keeps on disk.
    pub const fn control_mut(&mut self) -> &mut Control {
        &mut self.control
    }

    /// Returns the tenants of the fabric that this node knows.
    pub fn tenants(&self) -> Arc<glocal_core::tenant::Tenants> {
        self.shared.tenants()
    }

    /// Returns true if this node has no edges.
    pub fn is_alone(&self) -> bool {
        self.shared.links().is_empty()
    }

    /// Returns true if records or link-state messages wait for queue capacity. The driver must then be called again
    /// soon.
    pub fn is_waiting(&self) -> bool {
        !self.pending.is_empty()
            || self.shared.links().iter().any(|link| self.control.topology().has_messages(link.edge().key()))
    }

    /// Does periodic work. Must be called about once a second, before [`Driver::commit`]. `unix_ms` is the wall clock
    /// in milliseconds since 1970.
    pub fn tick(&mut self, now: Time, unix_ms: u64) {
        self.control.topology_mut().tick(now, unix_ms);
        self.shared.delivered.sweep();
        self.plan_sweeps(now);
        self.sweep(now);
        loss_report::tick(&self.shared, now);
    }

    /// Applies one command. Its effects become visible with [`Driver::commit`].
    pub fn apply(&mut self, command: Command) -> Outcome {
        match command {
            Command::Subscribe { session, sid, tag, permit, queue, local_only } => {
                let filter = permit.object().0.to_string();
                match self.control.subscribe(&session, sid, tag, permit, queue, local_only) {
                    Ok(()) => self.answers.push((session, wire::Subscribed { sid }.into())),
                    Err(reason) => self.refuse_subscription(session, sid, filter, reason),
                }
            }
            Command::Unsubscribe { session, sid, max } => self.control.unsubscribe(session, sid, max),
            Command::AnnounceInboxes { session } => self.control.announce_inboxes_of(session),
            Command::ListMembers { session, members } => {
                let subs = self.control.subscriptions_of(session);
                members.0.lock().extend(subs.filter(|sub| sub.queue().is_some()).cloned());
            }
            Command::CloseSession { session } => {
                if !self.control.close_session(session) {
                    return Outcome::Closing(session);
                }
            }
            Command::EdgeUp { edge, effective, peer_incarnation } => {
                return Outcome::Lists(self.edge_up(edge, effective, peer_incarnation));
            }
            Command::EdgeReady { edge, lists } => self.control.edge_ready(edge, lists),
            Command::EdgeDown { edge } => self.edge_down(edge),
            Command::Record { edge, tenant, origin, incarnation, record } => {
                if let Err(error) = self.control.on_record(edge, tenant, origin, incarnation, record) {
                    return Outcome::RecordRefused(error);
                }
            }
            Command::LinkState { edge, message } => {
                if let Err(error) = self.control.on_link_message(edge, message) {
                    return Outcome::LinkRefused(error);
                }
            }
            Command::Transport { edge, is_tunnelled } => self.control.topology_mut().set_tunnelled(edge, is_tunnelled),
            Command::Measured { edge, report } => self.control.topology_mut().measured(edge, report),
            Command::Broken { edge } => self.control.topology_mut().note_failure(edge),
            Command::Silence { edge, is_silent } => self.set_silent(edge, is_silent),
            Command::Change(change) => self.change(change),
            Command::PublishFrom { session, tenant } => {
                self.control.publish_from(session, tenant);
                return Outcome::Awaits(tenant);
            }
            Command::ReplyFrom { tenant, wait } => {
                self.control.reply_from(tenant);
                return Outcome::AwaitsInboxes(tenant, wait);
            }
            Command::AwaitInterest { tenant, until } => return Outcome::AwaitsInterest(tenant, until),
            Command::SetUnopened { tenant, is_unopened } => self.control.set_unopened(tenant, is_unopened),
            Command::SetLostStreams { tenant, are_lost } => self.control.set_lost_streams(tenant, are_lost),
            Command::Term(term) => self.control.topology_mut().announce_term(term),
            Command::RoutedControl(routed) => self.on_routed_control(&routed),
            Command::EndStartup => self.control.end_startup(),
        }
        Outcome::Done
    }

    /// Resets the edge's queues of records for a new bridge. Returns the number of full tenant lists that will be sent.
    fn edge_up(&mut self, edge: EdgeKey, effective: TenantSet, peer_incarnation: u64) -> u32 {
        if self.shared.link(edge).is_some_and(|link| link.edge().is_up()) {
            // A newer bridge takes over. Announced and queued records belong to the lanes of the old one.
            self.edge_down(edge);
        }
        self.pending.retain(|(pending_edge, _), _| *pending_edge != edge);
        if let Some(link) = self.shared.link(edge) {
            link.outbox().with(Outbox::clear);
            link.set_silent(false);
        }
        self.control.edge_up(edge, effective, peer_incarnation)
    }

    /// Drops everything that is queued for an edge whose bridge has closed.
    fn edge_down(&mut self, edge: EdgeKey) {
        self.control.edge_down(edge);
        self.pending.retain(|(pending_edge, _), _| *pending_edge != edge);
        if let Some(link) = self.shared.link(edge) {
            link.inbox().with(|lanes| lanes.clear(&self.shared.tenants()));
            link.forget_credit(&self.shared);
        }
    }

    /// Returns true if the sender of a command need not wait for other brokers any more.
    pub fn is_ready(&self, outcome: Outcome) -> bool {
        match outcome {
            Outcome::Awaits(tenant) => self.control.is_ready(tenant),
            Outcome::AwaitsInboxes(tenant, wait) => self.control.are_inboxes_ready(tenant, wait),
            Outcome::AwaitsInterest(tenant, until) => self.control.is_home_known(tenant, until),
            _ => true,
        }
    }

    /// Handles a routed control message. An invalid message is the fault of its origin, not of the peer, so it is only
    /// counted.
    fn on_routed_control(&mut self, routed: &RoutedControl) {
        let tenant = routed.tenant.key();
        let origin = routed.origin;
        let incarnation = routed.incarnation;
        match &routed.control {
            wire::Control::InterestPull(body) => {
                // The control half counts a refused pull itself.
                let _ = self.control.pull(tenant, origin, incarnation, interest::decode_pull(body));
                if routed.tenant.table().is_unopened() {
                    self.shared.reliable.home.note_wanted(tenant.own());
                }
            }
            wire::Control::InterestUpdate(body) => match interest::decode_update(body) {
                Some(update) => self.control.update(tenant, origin, incarnation, update),
                None => self.control.count_drop(tenant, Class::Ctrl, DropReason::Malformed),
            },
            // The reader passes on only the notice that a store is closed.
            wire::Control::LossReport(_) => {
                self.shared.reliable.closed_stores.write().insert((tenant, origin), incarnation);
                self.control.note_stop(tenant, origin, incarnation);
            }
            _ => self.control.count_drop(tenant, Class::Ctrl, DropReason::Malformed),
        }
    }

    /// Requests missing interest again, retransmits unacknowledged interest, and sheds queued messages above the memory
    /// limits. Must be called about every [`FAST_TICK_MS`] milliseconds, before [`Self::commit`].
    pub fn fast_tick(&mut self, now: Time) {
        self.control.tick(now);
        if now >= self.shed_at {
            self.shed_at = now.plus_millis(SHED_MS);
            reclaim::tick(&self.shared, now);
            let tenants = self.shared.tenants();
            for link in self.shared.links().iter() {
                let is_queueing = link.inbox().with(|lanes| {
                    lanes.watch_overloads(now);
                    lanes.shed(&tenants);
                    lanes.sample_queue(now)
                });
                if is_queueing {
                    self.control.topology_mut().note_saturation(link.edge().key());
                }
            }
            self.shared.lines.sample(now);
        }
    }

    /// Counts and reports to the client that a subscription is refused, or is no longer permitted.
    fn refuse_subscription(&mut self, session: Arc<SessionHandle>, sid: u32, filter: String, reason: Deny) {
        let tenant = session.principal().tenant().as_str();
        if let Some(tenant) = self.shared.tenant(tenant) {
            tenant.counters().deny(Access::Read, reason);
        }
        let denied = wire::Denied {
            access: Access::Read as u8,
            id: u64::from(sid),
            subject: filter,
            code: reason.code().to_owned(),
            text: reason.text(tenant),
            retry_after_ms: None,
        };
        self.answers.push((session, denied.into()));
    }

    /// Records that a peer has stopped responding, or responds again. Routes without an alternative stay, but the home
    /// must not deliver messages of consumers over them.
    fn set_silent(&mut self, edge: EdgeKey, is_silent: bool) {
        self.control.topology_mut().set_silent(edge, is_silent);
        if self.shared.link(edge).is_some_and(|link| link.set_silent(is_silent)) {
            self.shared.reliable.home.note_rerouted();
        }
    }

    /// Publishes the changes, then sends the records, then the responses.
    pub fn commit(&mut self, now: Time) {
        self.control.advance_clock(now);
        self.control.follow_topology();
        for (broker, incarnation) in self.control.take_incarnations() {
            // These must be updated before any table or record that names the new incarnation is published.
            reliable::set_incarnation(&self.shared, broker, incarnation);
            loss_report::forget_later_incarnations(&self.shared, broker, incarnation);
        }

        let outgoing = self.control.commit();
        let rerouted = self.control.take_rerouted();
        if !rerouted.is_empty() {
            // Both ends of a pull must see the published routes.
            self.shared.reliable.pullers.wake(&rerouted);
            self.shared.reliable.home.note_rerouted();
        }

        self.queue_records(outgoing);
        for routed in self.control.take_routed() {
            let tenants = self.shared.tenants();
            let Some(tenant) = tenants.by_key(routed.tenant) else { continue };
            // A lost message is counted. The broker that misses the response retransmits its request.
            let _sent =
                routed::send(&self.shared, tenant, routed.target, &interest::encode_message(&routed.message), now);
        }
        self.send_pending(now);
        self.send_link_state();

        // Only now may a client read that it is subscribed. Its next message then follows its interest on every edge.
        for (session, answer) in self.answers.drain(..) {
            encoder::answer(&session, &answer);
        }
    }

    /// Appends records to the pending ones, which they must not overtake.
    fn queue_records(&mut self, records: Vec<Outgoing>) {
        for record in records {
            self.pending.entry((record.edge, record.tenant)).or_default().push_back(record);
        }
    }

    /// Passes link-state messages for neighbours to the control streams.
    fn send_link_state(&mut self) {
        let topology = self.control.topology_mut();
        for link in self.shared.links().iter() {
            if !topology.has_messages(link.edge().key()) {
                continue;
            }
            let _ = link.outbox().push_batch(|outbox| {
                for message in topology.take_messages(link.edge().key(), outbox.free_capacity()) {
                    outbox.push(message);
                }
            });
        }
    }

    /// Sends pending records as far as the lanes accept them. Returns true if some are left. The driver must then be
    /// called again soon.
    pub fn send_pending(&mut self, now: Time) -> bool {
        let shared = &self.shared;
        let mut overflowed = Vec::new();
        self.pending.retain(|(edge, tenant), queue| {
            let Some(link) = shared.link(*edge).filter(|link| link.edge().may_send(*tenant)) else { return false };
            let sent = link.inbox().push_batch(|lanes| {
                while let Some(record) = queue.front() {
                    let (frame, handles) = interest::encode_record(record);
                    let frame = QueuedFrame::new(frame.freeze()).pinned_as(Placement::Leading);
                    let pushed = lanes.push(*tenant, Class::Ctrl, frame, &handles, &shared.brokers(), now);
                    if pushed == Pushed::DroppedNewest {
                        break;
                    }
                    queue.pop_front();
                }
            });
            if queue.len() > PRESENCE_PENDING_MAX {
                overflowed.push((*edge, *tenant));
            }
            sent.is_some() && !queue.is_empty()
        });

        for (edge, tenant) in overflowed {
            // Too many records are pending. None of them was sent, so a new full list can replace them all.
            self.pending.remove(&(edge, tenant));
            self.control.resend(edge, tenant);
            let records = self.control.commit();
            self.queue_records(records);
        }
        !self.pending.is_empty()
    }
}
