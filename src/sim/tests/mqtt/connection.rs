//! Runs the real session of one MQTT connection, in the order of a broker's task.

use std::sync::Arc;
use std::task::{Context, Waker};

use bytes::BytesMut;
use glocal_core::access::identity::Role;
use glocal_core::limits::RELIABLE_TICK_MS;
use glocal_core::quota::work::Work;
use glocal_core::time::Time;
use glocal_engine::session::client::Effects;
use glocal_engine::session::machine::Machine as _;
use glocal_engine::session::mqtt::{DisconnectKind, MqttSession, ParkedSessions};

use crate::broker::{Broker, client_principal};
use crate::world::World;

/// Number of bytes that a socket takes at once.
const SOCKET_BYTES: usize = 16 * 1024;

pub(super) struct Connection {
    pub(super) node: usize,
    /// Bytes that the session has not consumed.
    input: BytesMut,
    /// Whole packets that the device has not read.
    pub(super) output: BytesMut,
    /// Time at which the session has written these packets.
    pub(super) written_at: Time,
    pub(super) is_open: bool,
    session: MqttSession,
    effects: Effects,
    /// Number under which the control plane knows the session's commands.
    sender: u32,
    /// Time at which the session gets its input again.
    reads_at: Option<Time>,
}

impl Connection {
    pub(super) fn open(world: &mut World, node: usize, device: u32, parked: &Arc<ParkedSessions>) -> Self {
        let principal =
            client_principal(&world.plan.tenants[0], &world.plan.nodes[node], device, Role::Tenant).unwrap();
        let shared = Arc::clone(&world.brokers[node].as_ref().unwrap().shared);
        Self {
            node,
            input: BytesMut::new(),
            output: BytesMut::new(),
            written_at: world.now,
            is_open: true,
            session: MqttSession::new(shared, Arc::clone(parked), principal, world.random.bits(), None),
            effects: Effects::default(),
            sender: world.next_sender(),
            reads_at: None,
        }
    }

    pub(super) fn write(&mut self, bytes: &[u8]) {
        if !bytes.is_empty() {
            self.input.extend_from_slice(bytes);
            self.reads_at.get_or_insert(Time::IMMEDIATELY);
        }
    }

    /// Ends the connection, and loses the bytes in transit. The session goes on until [`Self::is_over`].
    pub(super) fn close(&mut self, now: Time) {
        if std::mem::take(&mut self.is_open) {
            self.session.detach(DisconnectKind::Lost, now);
        }
    }

    pub(super) fn is_over(&mut self) -> bool {
        self.session.is_over() && !self.session.forget(&mut Work::default())
    }

    /// Gives the session one turn, if it has asked for one, and if its commands have taken effect.
    pub(super) fn turn(&mut self, broker: &mut Broker, now: Time) {
        if broker.has_commands_of(self.sender) || self.session.is_over() {
            return;
        }
        let is_woken = self.session.poll_work(&Context::from_waker(Waker::noop()), self.is_open).is_ready();
        let has_work = is_woken || self.session.wakes_at().is_some_and(|at| at <= now);
        if has_work {
            let worked = self.session.work(if self.is_open { SOCKET_BYTES } else { 0 }, now, &mut self.effects);
            self.reads_at = self.reads_at.and(Some(now));
            self.carry_out(broker, worked.is_ok(), now);
        }
        if self.is_open && self.reads_at.is_some_and(|at| at <= now) && !broker.has_commands_of(self.sender) {
            let used = self.session.on_bytes(&self.input, now, &mut self.effects);
            let _ = self.input.split_to(*used.as_ref().unwrap_or(&0));
            let Effects { waits, until, more, commands, .. } = &self.effects;
            self.reads_at = if *waits {
                Some(until.unwrap_or(now.plus_millis(RELIABLE_TICK_MS)))
            } else {
                (*more || !commands.is_empty()).then_some(now)
            };
            self.carry_out(broker, used.is_ok(), now);
        }
    }

    fn carry_out(&mut self, broker: &mut Broker, stays_open: bool, now: Time) {
        self.effects.flush(&broker.shared, now);
        self.output.extend(self.effects.replies.split());
        self.written_at = now;
        broker.queue_commands(self.sender, std::mem::take(&mut self.effects.commands));
        if !stays_open {
            self.close(now);
        }
    }
}
