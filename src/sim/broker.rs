//! Simulates one broker, with the engine's real control plane, its queues towards its neighbours (*links*), and a queue
//! of commands.

use std::collections::VecDeque;
use std::sync::Arc;

use glocal_core::access::identity::{Fingerprint, KeyId, LeafName, Principal, Role};
use glocal_core::limits::CONTROL_BYTES_MAX;
use glocal_core::mesh::cost::StatedCost;
use glocal_core::mesh::edge::EdgeKey;
use glocal_core::mesh::topology::LinkMessage;
use glocal_core::name::{Label, NodeId, TenantId};
use glocal_core::tenant::Tenants;
use glocal_core::time::{Time, UnixTime};
use glocal_engine::bridge::lane_reader::{Arrivals, Carries, Incoming};
use glocal_engine::deliver::batch::Batch;
use glocal_engine::driver::{Command, Driver, Outcome};
use glocal_engine::shared::link::Link;
use glocal_engine::shared::{Shared, link_state};
use glocal_wire::control::Control;
use glocal_wire::frame::CONTROL_HEAD_BYTES;

use crate::fabric;
use crate::oracle::Violation;
use crate::plan::Plan;

/// Command that is queued for the control plane, with its sender.
#[derive(Debug)]
pub(crate) enum QueuedCommand {
    /// Command of a client. The client continues after the command has taken effect.
    Client(u32, Command),
    /// Command of a bridge's reader.
    Reader(Command),
    /// Handshake completed: (edge, end, connection).
    Up(usize, usize, u64, Command),
    /// Bridge lost: (edge, end, connection).
    Down(usize, usize, u64, Command),
}

/// One incarnation of a broker.
#[derive(Debug)]
pub(crate) struct Broker {
    /// State that the control plane and the data plane share.
    pub(crate) shared: Arc<Shared>,
    /// Control plane.
    pub(crate) driver: Driver,
    /// Tenants, with counters.
    pub(crate) tenants: Arc<Tenants>,
    /// Commands that the control plane has not processed.
    pub(crate) commands: VecDeque<QueuedCommand>,
    /// Clients that wait until the interest of other brokers is known.
    pub(crate) waiting_clients: Vec<(u32, Outcome)>,
    /// Time of the next check of requests to other brokers.
    pub(crate) next_follow_at: Time,
    /// Indexes of its edges in the plan, in the order of their keys.
    pub(crate) edges: Vec<usize>,
}

impl Broker {
    /// Starts broker `node` of the plan as `incarnation`, with all bridges down.
    pub(crate) fn start(plan: &Plan, node: usize, incarnation: u64) -> Result<Self, Violation> {
        Self::build(plan, node, incarnation).ok_or_else(|| Violation(format!("the plan has no broker {node}")))
    }

    fn build(plan: &Plan, node: usize, incarnation: u64) -> Option<Self> {
        let name = plan.nodes.get(node)?;
        let head = plan.head()?;
        let tenants = Arc::new(Tenants::new(plan.sections()));
        let (edges, own) = fabric::edges_of(&head, name);
        for (number, edge) in edges.iter().zip(&own) {
            let planned = plan.edges.get(*number)?;
            let metric = *planned.metrics.get(planned.ends.iter().position(|end| *end == node)?)?;
            edge.set_stated_cost(StatedCost { bits_per_s: planned.stated_bits_per_s, ..StatedCost::of_metric(metric) });
        }
        let (shared, driver) = fabric::start(&head, name, incarnation, &tenants, own, &plan.lanes())?;
        for link in shared.links().iter() {
            link.inbox().with(|lanes| lanes.apply_terms(&tenants, Time::default()));
        }
        Some(Self {
            shared,
            driver,
            tenants,
            commands: VecDeque::new(),
            waiting_clients: Vec::new(),
            next_follow_at: Time::default(),
            edges,
        })
    }

    /// Processes the output of a bridge's reader.
    pub(crate) fn process_arrivals(&mut self, mut arrivals: Arrivals, now: Time) {
        self.commands.extend(arrivals.commands.drain(..).map(QueuedCommand::Reader));
        arrivals.flush(&self.shared, now);
        self.end_finished_subscriptions(&mut arrivals.batch);
    }

    /// Queues the removal of the subscriptions that reached their delivery limit in a batch.
    pub(crate) fn end_finished_subscriptions(&mut self, batch: &mut Batch) {
        self.commands.extend(Command::end_finished(batch).map(QueuedCommand::Reader));
    }

    /// Queues the commands of a sender that waits for them, see [`Self::has_commands_of`].
    pub(crate) fn queue_commands(&mut self, sender: u32, commands: Vec<Command>) {
        self.commands.extend(commands.into_iter().map(|command| QueuedCommand::Client(sender, command)));
    }

    /// Returns true if a command of this sender has not taken effect yet.
    #[cfg(test)]
    pub(crate) fn has_commands_of(&self, sender: u32) -> bool {
        self.waiting_clients.iter().any(|(number, _)| *number == sender)
            || self
                .commands
                .iter()
                .any(|queued| matches!(queued, QueuedCommand::Client(number, _) if *number == sender))
    }

    /// Returns the link of an edge of the plan.
    pub(crate) fn link(&self, edge: usize) -> Option<Arc<Link>> {
        self.shared.link(self.key(edge)?)
    }

    /// Returns the key of an edge of the plan.
    pub(crate) fn key(&self, edge: usize) -> Option<EdgeKey> {
        fabric::key_of(&self.edges, edge)
    }
}

/// Returns the principal of a client.
pub(crate) fn client_principal(tenant: &TenantId, node: &NodeId, number: u32, role: Role) -> Option<Arc<Principal>> {
    Some(principal(tenant, node, Label::parse(&format!("agent{number}")).ok()?, role, number))
}

/// Returns the principal of a broker, or of a client in its region.
fn principal(tenant: &TenantId, node: &NodeId, agent: Label, role: Role, number: u32) -> Arc<Principal> {
    let leaf = LeafName {
        unusable_name: None,
        tenant: tenant.clone(),
        region: Some(node.region().clone()),
        agent: Some(agent),
        node: if role == Role::Node { Some(node.clone()) } else { None },
        serial: vec![1],
        not_before: UnixTime(0),
        not_after: UnixTime(1),
    };
    // The number makes the certificate's fingerprint unique.
    let mut fingerprint = [0; 32];
    for (slot, byte) in fingerprint.iter_mut().zip(number.to_le_bytes()) {
        *slot = byte;
    }
    Arc::new(Principal::from_leaf(leaf, role, KeyId([0; 32]), Fingerprint(fingerprint)))
}

/// Returns the context that the readers at one end of a bridge share.
pub(crate) fn incoming(shared: &Arc<Shared>, link: &Link) -> Option<Arc<Incoming>> {
    let edge = Arc::clone(link.edge());
    let peer = link.edge().peer();
    let peer = principal(&TenantId::parse("ops").ok()?, peer, peer.agent().clone(), Role::Node, 0);
    Some(Arc::new(Incoming::new(Arc::clone(shared), edge, peer, Carries::All)))
}

/// Decodes a frame of a bridge's control stream.
pub(crate) fn decode_control(frame: &[u8]) -> Option<Control> {
    // The kind byte follows the frame's length.
    let (kind, body) = frame.get(size_of::<u32>()).zip(frame.get(CONTROL_HEAD_BYTES..))?;
    Control::decode(*kind, body, CONTROL_BYTES_MAX).ok()?
}

/// Decodes a frame of a bridge's control stream as a link-state message. Returns `None` for other frames.
pub(crate) fn link_message(frame: &[u8]) -> Option<LinkMessage> {
    link_state::from_wire(decode_control(frame)?).ok()?.ok()
}
