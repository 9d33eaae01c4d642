//! Runs NATS clients in a simulation. Each call that waits lets the brokers work, and returns as soon as its result is
//! there.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;

use bytes::{Buf as _, BytesMut};
use glocal_core::access::identity::Role;
use glocal_core::queue::sched::Drops;
use glocal_engine::deliver::drain::Drain;
use glocal_engine::driver::Command;
use glocal_engine::session::machine::Machine as _;
use glocal_engine::session::native::Effects;
use glocal_engine::session::nats::{Listening, NatsSession, info};
use glocal_wire::nats::client::{ClientLimits, ServerNext, ServerOp, next_server_op};

use super::layout::Layout;
use crate::broker::{QueuedCommand, client_principal};
use crate::oracle::{Violation, ensure};
use crate::plan::Plan;
use crate::random::Random;
use crate::world::World;

/// Time after which a message counts as lost, in milliseconds.
const TIMEOUT_MS: u64 = 20_000;
const CONNECT: &str = r#"CONNECT {"verbose":false,"pedantic":false,"headers":true,"no_responders":true}"#;

/// Number of a connection.
pub(super) type App = u32;

#[derive(Debug)]
pub(super) struct Message {
    pub(super) subject: String,
    pub(super) reply: String,
    /// The payload without its padding, or the status of a message from the broker.
    pub(super) text: String,
}

struct Connection {
    node: usize,
    session: NatsSession,
    effects: Effects,
    written: BytesMut,
    input: BytesMut,
    messages: Vec<Message>,
    pings: usize,
    last_sid: usize,
}

pub(super) struct Apps {
    world: World,
    /// True if all clients connect to the only broker, which never stops.
    is_one_broker: bool,
    connections: BTreeMap<App, Connection>,
    last: App,
}

impl Apps {
    pub(super) fn at_one_broker(seed: u64) -> Result<Self, Violation> {
        Self::start(World::of(Plan::fixed(&[], &[1]), Random::new(seed))?)
    }

    pub(super) fn in_mesh(layout: &Layout, seed: u64) -> Result<Self, Violation> {
        let mut world = World::of(layout.plan(), Random::new(seed))?;
        for (edge, (_, rate)) in layout.links.iter().enumerate() {
            rate.iter().for_each(|kbits| world.set_rates(edge, [*kbits; 2]));
        }
        Self::start(world)
    }

    fn start(mut world: World) -> Result<Self, Violation> {
        world.rest()?;
        Ok(Self { is_one_broker: world.brokers.len() == 1, world, connections: BTreeMap::new(), last: 0 })
    }

    pub(super) fn connect(&mut self, node: usize) -> App {
        let node = if self.is_one_broker { 0 } else { node };
        self.last += 1;
        let shared = &self.world.brokers[node].as_ref().unwrap().shared;
        let principal = client_principal(&self.world.plan.tenants[0], &shared.node, self.last, Role::Tenant).unwrap();
        let info = info(shared, &Listening { host: String::new(), port: 0 }, 0, "");
        let connection = Connection {
            node,
            session: NatsSession::new(Arc::clone(shared), principal, info, false, None),
            effects: Effects::default(),
            written: BytesMut::from(format!("{CONNECT}\r\n").as_bytes()),
            input: BytesMut::new(),
            messages: Vec::new(),
            pings: 0,
            last_sid: 0,
        };
        self.connections.insert(self.last, connection);
        self.last
    }

    /// Ends a connection. Returns the texts of the messages that nobody has asked for.
    pub(super) fn close(&mut self, app: App) -> Vec<String> {
        let connection = self.connections.remove(&app).unwrap();
        if let Some(handle) = connection.session.handle() {
            handle.inbox().close();
        }
        let close = Command::CloseSession { session: connection.session.id() };
        self.world.brokers[connection.node].as_mut().unwrap().commands.push_back(QueuedCommand::Client(app, close));
        connection.messages.into_iter().map(|message| message.text).collect()
    }

    fn connection(&mut self, app: App) -> &mut Connection {
        self.connections.get_mut(&app).unwrap()
    }

    /// Subscribes, in a queue group unless `group` is empty.
    pub(super) fn subscribe(&mut self, app: App, filter: &str, group: &str) {
        let Connection { written, last_sid, .. } = self.connection(app);
        *last_sid += 1;
        write!(written, "SUB {filter} {group} {last_sid}\r\n").unwrap();
    }

    pub(super) fn publish(&mut self, app: App, subject: &str, reply: &str, class: &str, payload: &str) {
        let headers = format!("NATS/1.0\r\nGlocal-Class: {class}\r\n\r\n");
        let sizes = format!("{} {}", headers.len(), headers.len() + payload.len());
        write!(self.connection(app).written, "HPUB {subject} {reply} {sizes}\r\n{headers}{payload}\r\n").unwrap();
    }

    pub(super) fn flush(&mut self, app: App) -> Result<(), Violation> {
        let connection = self.connection(app);
        connection.written.extend_from_slice(b"PING\r\n");
        connection.pings += 1;
        ensure!(self.run_until(|apps| apps.connections[&app].pings == 0)?, "client {app} gets no PONG");
        Ok(())
    }

    /// Waits for the next message with a subject.
    pub(super) fn next(&mut self, app: App, subject: &str) -> Result<Option<Message>, Violation> {
        Ok(self.next_of(&[app], subject)?.map(|(_, message)| message))
    }

    /// Waits for the next message with a subject at any of some clients. Returns it with the position of its client.
    pub(super) fn next_of(&mut self, of: &[App], subject: &str) -> Result<Option<(usize, Message)>, Violation> {
        let find = |apps: &Self| {
            let position = |app| apps.connections[app].messages.iter().position(|message| message.subject == subject);
            of.iter().enumerate().find_map(|(index, app)| Some((index, position(app)?)))
        };
        self.run_until(|apps| find(apps).is_some())?;
        Ok(find(self).map(|(index, position)| (index, self.connection(of[index]).messages.remove(position))))
    }

    /// Waits for up to `count` messages with a subject, and returns their texts.
    pub(super) fn collect(&mut self, app: App, subject: &str, count: usize) -> Result<Vec<String>, Violation> {
        let mut texts = Vec::new();
        while texts.len() < count
            && let Some(message) = self.next(app, subject)?
        {
            texts.push(message.text);
        }
        Ok(texts)
    }

    /// Waits until all brokers know all subscriptions.
    pub(super) fn settle(&mut self) -> Result<(), Violation> {
        self.serve()?;
        self.world.drain()?;
        self.serve()
    }

    pub(super) fn sleep(&mut self, millis: u64) -> Result<(), Violation> {
        self.settle()?;
        self.world.sleep(self.world.now.plus_millis(millis));
        self.settle()
    }

    /// Stops a broker whose clients have left, as SIGTERM does, and starts it again.
    pub(super) fn restart(&mut self, node: usize) -> Result<(), Violation> {
        if self.is_one_broker {
            return Ok(());
        }
        let shared = Arc::clone(&self.world.brokers[node].as_ref().unwrap().shared);
        let mut drain = Drain::begin(&shared, self.world.now, self.world.now.plus_millis(18_000));
        self.run_until(|apps| drain.is_done(&shared, apps.world.now))?;
        for edge in 0..self.world.bridges.len() {
            if self.world.plan.edges[edge].ends.contains(&node) {
                self.world.cut(edge);
            }
        }
        self.world.kill(node);
        let starts_at = self.world.now.plus_millis(300);
        self.run_until(|apps| apps.world.now >= starts_at)?;
        self.world.rest()
    }

    /// Returns the bytes that both ends of an edge have written to its data streams.
    pub(super) fn bytes_written(&self, edge: usize) -> u64 {
        self.world.bridges[edge].as_ref().unwrap().carried_bytes
    }

    /// Returns false if the condition does not hold in time.
    fn run_until(&mut self, mut holds: impl FnMut(&Self) -> bool) -> Result<bool, Violation> {
        let began = self.world.now;
        while !holds(self) {
            let waited_micros = self.world.now.micros_since(began);
            if waited_micros > TIMEOUT_MS * 1_000 {
                return Ok(false);
            }
            // Short rounds at first let the tasks race, and long ones later save time.
            self.world.active_faults.pace_micros = (waited_micros / 4).clamp(1_000, 100_000).try_into().unwrap();
            self.world.pump(waited_micros > 100_000)?;
            self.serve()?;
        }
        self.world.active_faults.pace_micros = 1_000;
        Ok(true)
    }

    fn serve(&mut self) -> Result<(), Violation> {
        let now = self.world.now;
        for (app, connection) in &mut self.connections {
            let broker = self.world.brokers[connection.node].as_mut().unwrap();
            let is_queued =
                broker.commands.iter().any(|todo| matches!(todo, QueuedCommand::Client(of, _) if of == app));
            let Connection { session, effects, written, input, .. } = connection;
            if !is_queued
                && broker.waiting_clients.iter().all(|(of, _)| of != app)
                && (!written.is_empty() || effects.more)
            {
                let used = session.on_bytes(written, now, effects).map_err(|end| Violation(end.to_string()))?;
                written.advance(used);
                input.extend_from_slice(&effects.replies.split());
                effects.flush(&broker.shared, now);
                broker.commands.extend(effects.commands.drain(..).map(|command| QueuedCommand::Client(*app, command)));
            }
            let mut parts = Vec::new();
            if let Some(handle) = session.handle() {
                handle.inbox().with(|lanes| lanes.fill(usize::MAX, now, &mut parts, &mut Drops::new()));
            }
            input.extend(parts);
            connection.parse()?;
        }
        Ok(())
    }
}

impl Connection {
    fn parse(&mut self) -> Result<(), Violation> {
        let limits = ClientLimits { line_bytes_max: 4096, payload_bytes_max: 1 << 20 };
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim_end().to_owned();
        while let ServerNext::Op { op, bytes } = next_server_op(&self.input, &limits).unwrap() {
            match op {
                ServerOp::Pong => self.pings -= 1,
                ServerOp::Msg { subject, reply, headers, payload, .. } => {
                    let shown = if payload.is_empty() { &headers[..b"NATS/1.0 503".len()] } else { payload };
                    self.messages.push(Message { subject: text(subject), reply: text(reply), text: text(shown) });
                }
                ServerOp::Err(error) => return Err(Violation(format!("a client gets the error {}", text(error)))),
                _ => {}
            }
            self.input.advance(bytes);
        }
        Ok(())
    }
}
