//! State of the simulation: brokers, bridges and clients with one clock and one random number generator.
//!
//! Everything runs in one thread. The seed decides the order in which the tasks of a node run.

pub(crate) mod calls;
pub(crate) mod fault;
mod reports;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use glocal_core::deny::Deny;
use glocal_core::mesh::topology::{LinkError, LinkMessage};
use glocal_core::name::{Class, RawName};
use glocal_core::queue::sched::Drops;
use glocal_core::tenant::Tenants;
use glocal_core::time::Time;
use glocal_engine::bridge::lane_reader::{Arrivals, BridgeFault};
use glocal_engine::deliver::batch::Batch;
use glocal_engine::deliver::reliable;
use glocal_engine::driver::{Command, FAST_TICK_MS, Outcome};
use glocal_engine::session::machine::Machine as _;
use glocal_engine::session::native::take_replies;

use crate::bandwidth::{Bandwidth, Lines};
use crate::bridge::{Bridge, Stage};
use crate::broker::{Broker, QueuedCommand, incoming};
use crate::client::{Client, Publish, ReceivedFrame};
use crate::oracle::{Delivered, Entered, Message, MessageId, Oracle, Violation, ensure};
use crate::plan::Plan;
use crate::random::{Random, Trace};
use crate::stats::Stats;
use crate::tap::Counts;
use crate::world::calls::Calls;
use crate::world::fault::ActiveFaults;

/// Complete state of one run.
#[derive(Debug)]
pub(crate) struct World {
    /// Brokers, edges and tenants of this run.
    pub(crate) plan: Plan,
    /// Random number generator.
    pub(crate) random: Random,
    /// Current time.
    pub(crate) now: Time,
    /// Hash of all events.
    pub(crate) trace: Trace,
    /// Model of the correct behaviour, which checks every delivery.
    pub(crate) oracle: Oracle,
    /// Requests under grants.
    pub(crate) calls: Calls,
    /// Brokers by number; `None` after a crash.
    pub(crate) brokers: Vec<Option<Broker>>,
    /// Incarnations of the brokers.
    pub(crate) incarnations: Vec<u64>,
    /// Bridges by edge; `None` if the edge has none.
    pub(crate) bridges: Vec<Option<Bridge>>,
    /// For each edge, the bandwidth from its first and from its second end; `None` if it has no limit.
    pub(crate) bandwidths: Vec<[Option<Bandwidth>; 2]>,
    /// For each edge, the percentage of its packets that are lost and retransmitted.
    pub(crate) loss_percents: Vec<usize>,
    /// True if bridges report round trips and loss. Otherwise only flapping changes a cost.
    pub(crate) is_measured: bool,
    /// Lines that the edges of a broker share.
    pub(crate) lines: Lines,
    /// Connected clients.
    pub(crate) clients: BTreeMap<u32, Client>,
    /// Counters of every incarnation of every broker.
    pub(crate) counters: Vec<Arc<Tenants>>,
    /// Links of the same incarnations, in the same order.
    pub(crate) links: Vec<Vec<Arc<glocal_engine::shared::link::Link>>>,
    /// Messages that were lost with a broker, a bridge or a client.
    pub(crate) lost: Counts,
    /// Messages that clients received.
    pub(crate) received: Counts,
    /// Recorded link state for malicious peers to replay.
    pub(crate) recorded: Vec<LinkMessage>,
    /// Current faults.
    pub(crate) active_faults: ActiveFaults,
    /// True if there was any fault.
    pub(crate) faulted: bool,
    /// True if new clients request notices about publishes that do not reach a broker.
    pub(crate) wants_outage_notices: bool,
    pub(crate) stats: Stats,
    /// Log of events, if requested.
    pub(crate) event_log: Option<Vec<String>>,
    pub(crate) next_client: u32,
    pub(crate) next_bridge: u64,
    pub(crate) next_tick: Time,
}

impl World {
    /// Returns the simulation for a seed, with all bridges down and no clients.
    pub(crate) fn new(seed: u64) -> Result<Self, Violation> {
        let mut random = Random::new(seed);
        let plan = Plan::draw(&mut random);
        Self::of(plan, random)
    }

    /// Returns the simulation for a plan.
    pub(crate) fn of(plan: Plan, random: Random) -> Result<Self, Violation> {
        let mut world = Self {
            random,
            now: Time::from_millis(1),
            trace: Trace::default(),
            oracle: Oracle::default(),
            calls: Calls::default(),
            brokers: Vec::new(),
            incarnations: vec![0; plan.nodes.len()],
            bridges: plan.edges.iter().map(|_| None).collect(),
            bandwidths: vec![[None; 2]; plan.edges.len()],
            loss_percents: vec![0; plan.edges.len()],
            is_measured: false,
            lines: Lines::unlimited(plan.nodes.len(), plan.edges.len()),
            clients: BTreeMap::new(),
            counters: Vec::new(),
            links: Vec::new(),
            lost: Counts::new(),
            received: Counts::new(),
            recorded: Vec::new(),
            active_faults: ActiveFaults::none(&plan),
            faulted: false,
            wants_outage_notices: false,
            stats: Stats::default(),
            event_log: None,
            next_client: 1,
            next_bridge: 1,
            next_tick: Time::from_millis(1),
            plan,
        };
        world.brokers.resize_with(world.plan.nodes.len(), || None);
        for node in 0..world.plan.nodes.len() {
            world.restart(node)?;
        }
        Ok(world)
    }

    /// Adds a line to the log of events, if there is one.
    pub(crate) fn log_event(&mut self, line: impl FnOnce() -> String) {
        if let Some(story) = &mut self.event_log {
            story.push(format!("{:>9.3} ms  {}", self.now.0 as f64 / 1000.0, line()));
        }
    }

    /// Returns a number for a new sender of commands, such as a client.
    pub(crate) const fn next_sender(&mut self) -> u32 {
        self.next_client += 1;
        self.next_client - 1
    }

    /// Restarts a crashed broker with a new incarnation.
    pub(crate) fn restart(&mut self, node: usize) -> Result<(), Violation> {
        if self.brokers[node].is_some() {
            return Ok(());
        }
        self.incarnations[node] += 1;
        let incarnation = self.incarnations[node];
        self.log_event(|| format!("node {node} starts as incarnation {incarnation}"));
        let broker = Broker::start(&self.plan, node, incarnation)?;
        self.counters.push(Arc::clone(&broker.tenants));
        self.links.push(broker.shared.links().to_vec());
        self.brokers[node] = Some(broker);
        Ok(())
    }

    /// Advances all parts by a small step. With `hurry`, each part does all its pending work, otherwise a random
    /// amount.
    pub(crate) fn pump(&mut self, hurry: bool) -> Result<(), Violation> {
        self.now = self.now.plus_micros(self.random.below(self.active_faults.pace_micros) as u64);
        self.tick();
        for number in self.clients.keys().copied().collect::<Vec<_>>() {
            let node = self.clients.get(&number).map_or(0, |client| client.node);
            if (hurry || self.random.chance(60)) && !self.active_faults.is_frozen(node, self.now) {
                self.move_client(number, hurry)?;
            }
        }
        for node in 0..self.brokers.len() {
            if (hurry || self.random.chance(60)) && !self.active_faults.is_frozen(node, self.now) {
                let most = if hurry { usize::MAX } else { self.random.between(1, 6) };
                self.run_control_plane(node, most)?;
                self.retransmit(node);
                self.issue_grants(node);
            }
        }
        for edge in 0..self.bridges.len() {
            if hurry || self.random.chance(70) {
                self.move_bridge(edge, hurry)?;
            }
        }
        Ok(())
    }

    /// Moves a client's bytes to its session, runs the session, and processes the frames that the client receives.
    fn move_client(&mut self, number: u32, hurry: bool) -> Result<(), Violation> {
        let Some(client) = self.clients.get_mut(&number) else { return Ok(()) };
        let most = if hurry { usize::MAX } else { self.random.between(1, 4_000) };
        let arriving = client.written.split_to(client.written.len().min(most));
        client.arrived.extend_from_slice(&arriving);
        self.run_session(number, hurry)?;
        let most = if hurry { usize::MAX } else { self.random.between(1, 20_000) };
        let Some(client) = self.clients.get_mut(&number) else { return Ok(()) };
        let (got, drops) = client.read(most, self.now)?;
        let node = client.node;
        let tenant = self.oracle.clients.get(&number).map_or(0, |view| view.tenant);
        self.count_dropped(node, tenant, &drops);
        got.into_iter().try_for_each(|got| self.receive(number, got))
    }

    /// Counts messages that were dropped from a session's lanes, by the tenant of the message. `own` is the session's
    /// tenant.
    pub(crate) fn count_dropped(&mut self, node: usize, own: usize, drops: &Drops) {
        let tenants = self.brokers[node].as_ref().map(|broker| broker.shared.tenants());
        for drop in drops.iter() {
            let of = drop.tenant.and_then(|key| tenants.as_ref()?.by_key(key));
            let number =
                of.and_then(|tenant| self.plan.tenants.iter().position(|id| id.as_str() == tenant.id().as_str()));
            *self.lost.entry((number.unwrap_or(own), drop.class.code())).or_default() += drop.frames;
        }
    }

    /// Lets the session of a client process its input, unless it must wait.
    fn run_session(&mut self, number: u32, hurry: bool) -> Result<(), Violation> {
        let Some(client) = self.clients.get_mut(&number) else { return Ok(()) };
        let Some(broker) = self.brokers[client.node].as_mut() else { return Ok(()) };
        if std::mem::take(&mut client.has_unflushed_batch) {
            client.effects.flush(&broker.shared, self.now);
        }
        if client.pending_commands > 0 || client.arrived.is_empty() && !client.effects.more {
            return Ok(());
        }
        let used = client
            .session
            .on_bytes(&client.arrived, self.now, &mut client.effects)
            .map_err(|end| Violation(format!("the session of client {number} ended: {end}")))?;
        let _ = client.arrived.split_to(used);
        client.read_bytes += used as u64;
        while client.unread.front().is_some_and(|(end, _)| *end <= client.read_bytes) {
            let Some((_, id)) = client.unread.pop_front() else { break };
            if let Some(message) = self.oracle.messages.get_mut(&id) {
                message.entered = entry_of(&self.plan, broker, message, &self.incarnations);
            }
        }
        self.trace.number(used as u64);
        if let (Some(replies), Some(handle)) = (take_replies(&mut client.effects), client.session.handle()) {
            let _ = handle.inbox().push_batch(|lanes| lanes.push_control(replies));
        }
        client.effects.denials.clear();
        client.effects.allowances.clear();
        client.pending_commands += client.effects.commands.len();
        broker.queue_commands(number, std::mem::take(&mut client.effects.commands));
        // Sometimes delay the flush, so that other tasks run between a turn and its flush.
        if !hurry && self.random.chance(10) {
            client.has_unflushed_batch = true;
        } else {
            client.effects.flush(&broker.shared, self.now);
        }
        Ok(())
    }

    /// Processes one frame that a client received. Fails if a response matches no request.
    fn receive(&mut self, number: u32, got: ReceivedFrame) -> Result<(), Violation> {
        use glocal_wire::control::Control;
        let Some(client) = self.clients.get_mut(&number) else { return Ok(()) };
        let known = match &got {
            ReceivedFrame::Control(Control::Welcome(welcome)) => {
                client.inbox.clone_from(&welcome.inbox);
                return self.subscribe_inbox(number);
            }
            ReceivedFrame::Control(Control::Subscribed(body)) => client.unconfirmed.remove(&body.sid),
            ReceivedFrame::Control(Control::Ack(body)) => client.acks.remove(&body.seq),
            // A tiny lane can stay full for the whole wait of a publisher.
            ReceivedFrame::Control(Control::Denied(body))
                if body.code == Deny::Congested.code()
                    && !self.plan.has_large_lanes()
                    && client.congested.is_none() =>
            {
                client.acks.remove(&body.id)
            }
            ReceivedFrame::Control(Control::Denied(body)) if body.code == Deny::Congested.code() => {
                client.acks.remove(&body.id) && client.congested.as_mut().is_some_and(|refused| refused.insert(body.id))
            }
            ReceivedFrame::Control(Control::Denied(body)) => client.refusals.remove(&(body.access, body.id)),
            ReceivedFrame::Control(Control::NoResponders(body)) => client.unanswered.insert(body.seq),
            ReceivedFrame::Control(Control::Unreached(body)) => {
                if client.acks.contains(&body.seq)
                    && let Some(notices) = client.unreached.as_mut()
                {
                    notices.entry(body.seq).or_default().push(body.clone());
                    true
                } else {
                    false
                }
            }
            ReceivedFrame::Control(_) => false,
            ReceivedFrame::Message(delivered) => return self.receive_message(number, delivered),
        };
        ensure!(known, "client {number} got an answer to nothing: {got:?}");
        Ok(())
    }

    /// Checks and counts a delivery. A client that is not a superuser responds to every request.
    fn receive_message(&mut self, number: u32, got: &Delivered) -> Result<(), Violation> {
        let Some(id) = got.id else { return Err(Violation(format!("client {number} got a payload that nobody sent"))) };
        if self.receive_response(number, id, got)? {
            return Ok(());
        }
        self.oracle.deliver(&self.plan, number, id, got)?;
        self.trace.number(u64::from(number) << 32 | u64::from(id.0));
        self.trace.number(u64::from(id.2) << 8 | u64::from(id.1));
        self.stats.received += 1;
        let tenant = self.oracle.messages.get(&id).map_or(0, |m| m.tenant);
        *self.received.entry((tenant, got.class.code())).or_default() += 1;
        let superuser = self.oracle.clients.get(&number).is_none_or(|v| v.superuser);
        if !got.reply.is_empty() && !superuser && !self.respond_to_call(number, id, got)? {
            let name = got.reply.as_str();
            let class = Class::Live;
            let reply = Publish { name, class, reply: "", payload_bytes: 20, numbered: false };
            self.publish(number, &reply, tenant, name, false);
        }
        Ok(())
    }

    /// Publishes as a client and informs the oracle. `raw` is the name within `tenant`.
    pub(crate) fn publish(
        &mut self,
        number: u32,
        publish: &Publish<'_>,
        tenant: usize,
        raw: &str,
        is_forbidden: bool,
    ) -> Option<MessageId> {
        let client = self.clients.get_mut(&number)?;
        let (id, seq) = client.publish(publish, is_forbidden);
        if !publish.reply.is_empty() {
            client.requests.push((seq, id));
        }
        let message = Message {
            tenant,
            class: publish.class,
            name: raw.to_owned(),
            node: client.node,
            is_forbidden,
            payload_bytes: publish.payload_bytes.max(crate::client::PAYLOAD_BYTES_MIN),
            deliveries: std::collections::BTreeSet::new(),
            groups: BTreeMap::new(),
            entered: None,
        };
        self.oracle.messages.insert(id, message);
        self.stats.published += 1;
        Some(id)
    }

    /// Runs up to `most` commands in the control plane of a broker.
    fn run_control_plane(&mut self, node: usize, most: usize) -> Result<(), Violation> {
        let Some(broker) = self.brokers[node].as_mut() else { return Ok(()) };
        let mut done = Vec::new();
        let mut up = Vec::new();
        let mut logged = Vec::new();
        if broker.next_follow_at <= self.now {
            broker.next_follow_at = self.now.plus_millis(FAST_TICK_MS);
            broker.driver.fast_tick(self.now);
        }
        for _ in 0..most {
            let Some(todo) = broker.commands.pop_front() else { break };
            match todo {
                QueuedCommand::Client(number, command) => match broker.driver.apply(command) {
                    outcome @ (Outcome::Awaits(_) | Outcome::AwaitsInboxes(..)) => {
                        broker.waiting_clients.push((number, outcome));
                    }
                    Outcome::Closing(session) => {
                        broker.commands.push_front(QueuedCommand::Client(number, Command::CloseSession { session }));
                    }
                    _ => done.push(number),
                },
                QueuedCommand::Reader(command) => {
                    // Only the log of events needs this text. A failed seed is run again with a log.
                    let text = if self.event_log.is_some() { format!("{command:?}") } else { String::new() };
                    logged.push(text.clone());
                    apply_reader_command(broker, node, command, &text)?;
                }
                QueuedCommand::Up(edge, side, bridge, command) => {
                    if let Outcome::Lists(lists) = broker.driver.apply(command) {
                        up.push((edge, side, bridge, lists));
                    }
                }
                QueuedCommand::Down(edge, side, bridge, command) => {
                    broker.driver.apply(command);
                    if let Some(bridge) = self.bridges[edge].as_mut().filter(|b| b.number == bridge) {
                        bridge.pair(side).0.stage = Stage::Over;
                    }
                }
            }
        }
        broker.driver.commit(self.now);
        let driver = &broker.driver;
        done.extend(
            broker.waiting_clients.extract_if(.., |(_, outcome)| driver.is_ready(*outcome)).map(|(number, _)| number),
        );
        for text in logged {
            self.log_event(|| format!("node {node} is told {text}"));
        }
        self.trace.number(done.len() as u64);
        for number in done {
            if let Some(client) = self.clients.get_mut(&number) {
                client.pending_commands -= 1;
            }
        }
        for (edge, side, bridge, lists) in up {
            self.open_end(node, edge, side, bridge, lists);
        }
        Ok(())
    }

    /// Retransmits messages of a broker that are due.
    fn retransmit(&mut self, node: usize) {
        let Some(broker) = self.brokers[node].as_mut() else { return };
        let mut batch = Batch::default();
        while reliable::tick(&broker.shared, self.now, &mut batch) {}
        reliable::flush(&mut batch, &broker.shared, self.now);
        broker.end_finished_subscriptions(&mut batch);
    }

    /// Opens one end of a bridge, after its control plane has processed the new state.
    fn open_end(&mut self, node: usize, edge: usize, side: usize, number: u64, lists: u32) {
        let ready = self.now.plus_micros(self.delay(edge));
        let Some(broker) = self.brokers[node].as_ref() else { return };
        let Some(bridge) = self.bridges[edge].as_mut().filter(|b| b.number == number) else {
            return;
        };
        let (end, other) = bridge.pair(side);
        if end.stage != Stage::Announced {
            return;
        }
        let Some(link) = broker.link(edge) else { return };
        if let Some(incoming) = incoming(&broker.shared, &link) {
            end.open(&incoming, self.now);
        }
        other.ready = Some((ready, lists));
        self.log_event(|| format!("bridge {number} of edge {edge} is up at node {node}, which sends {lists} lists"));
    }

    /// Advances both ends of a bridge, and removes the bridge when both have closed.
    fn move_bridge(&mut self, edge: usize, hurry: bool) -> Result<(), Violation> {
        for side in 0..2 {
            let node = self.plan.edges[edge].ends[side];
            if self.active_faults.is_frozen(node, self.now) {
                continue;
            }
            self.advance_end(edge, side)?;
            self.check_liveness(edge, side);
            self.report_path(edge, side);
            self.write_lanes(edge, side, hurry)?;
            self.write_control(edge, side);
            if !self.active_faults.is_silenced(edge, side) {
                self.read_lanes(edge, side, hurry)?;
                self.read_control(edge, side)?;
            }
        }
        let over = |bridge: &Bridge| bridge.ends.iter().all(|end| end.stage == Stage::Over);
        if self.bridges[edge].as_ref().is_some_and(over) {
            self.remove_bridge(edge);
        }
        Ok(())
    }

    /// Removes a bridge and counts the messages that it lost.
    pub(crate) fn remove_bridge(&mut self, edge: usize) {
        if let Some(bridge) = self.bridges[edge].take() {
            for (key, count) in bridge.lost() {
                *self.lost.entry(key).or_default() += count;
            }
        }
    }

    /// Advances the state of one end if a timer is due.
    fn advance_end(&mut self, edge: usize, side: usize) -> Result<(), Violation> {
        let now = self.now;
        let dark = self.active_faults.is_silenced(edge, side);
        let planned = &self.plan.edges[edge];
        let [a, b] = planned.ends;
        let [node, peer] = if side == 0 { [a, b] } else { [b, a] };
        let incarnation = self.incarnations[peer];
        let Some(bridge) = self.bridges[edge].as_mut() else { return Ok(()) };
        let number = bridge.number;
        let end = bridge.pair(side).0;
        let Some(broker) = self.brokers[node].as_mut() else { return Ok(()) };
        let Some(key) = broker.key(edge) else { return Ok(()) };
        match end.stage {
            Stage::Opening(time) if time <= now && !dark => {
                let effective = crate::exchange_hello::exchange_allowed(planned, side, number)?;
                end.stage = Stage::Announced;
                let command = Command::EdgeUp { edge: key, effective, peer_incarnation: incarnation };
                broker.commands.push_back(QueuedCommand::Up(edge, side, number, command));
            }
            Stage::Losing(time) if time <= now => {
                // Report the loss only once. The end closes when the control plane has processed the command.
                end.stage = Stage::Losing(Time(u64::MAX));
                broker.commands.push_back(QueuedCommand::Down(edge, side, number, Command::EdgeDown { edge: key }));
            }
            Stage::Up if !dark => {
                if let Some((_, lists)) = end.ready.take_if(|(time, _)| *time <= now) {
                    broker.commands.push_back(QueuedCommand::Reader(Command::EdgeReady { edge: key, lists }));
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Sends as much from the lanes of one end as its link and its lines allow.
    fn write_lanes(&mut self, edge: usize, side: usize, hurry: bool) -> Result<(), Violation> {
        let mut most = if hurry { 1 << 20 } else { self.random.between(1, 30_000) };
        let mut delay = self.delay(edge);
        most = most.min(self.capacity_on_lines(edge, side));
        let bandwidth = &mut self.bandwidths[edge][side];
        if let Some(bandwidth) = bandwidth {
            most = most.min(bandwidth.begin_round(self.now));
            // In a stall, the send window stays full.
            if most == 0 || self.active_faults.is_silenced(edge, 1 - side) {
                return Ok(());
            }
        }
        let node = self.plan.edges[edge].ends[side];
        let Some(bridge) = self.bridges[edge].as_mut() else { return Ok(()) };
        let Some(broker) = self.brokers[node].as_ref() else { return Ok(()) };
        let Some(link) = broker.link(edge) else { return Ok(()) };
        let end = bridge.pair(side).0;
        if !matches!(end.stage, Stage::Up | Stage::Losing(_)) || end.readers.is_empty() {
            return Ok(());
        }
        let mut writes = link.inbox().with(|lanes| {
            if let Some(bandwidth) = bandwidth {
                lanes.sched_mut().set_rate(bandwidth.bytes_per_s);
            }
            end.writer.fill(&link, lanes, &broker.shared, self.now, most)
        });
        if self.random.chance(5) {
            writes.extend(link.inbox().with(|lanes| end.writer.sweep(lanes, &broker.shared, self.now)));
        }
        if let Some(bandwidth) = bandwidth {
            for write in &mut writes {
                // The parts of a write share packets, so the peer reads them together.
                write.parts = vec![write.parts.concat().into()];
            }
            delay += bandwidth.send(writes.iter().flat_map(|write| &write.parts).map(Bytes::len).sum(), self.now);
        }
        let written = writes.iter().flat_map(|write| &write.parts).map(Bytes::len).sum();
        delay += self.send_on_lines(edge, side, written);
        let Some(bridge) = self.bridges[edge].as_mut() else { return Ok(()) };
        let bytes = bridge.transmit(side, writes, self.now, delay)?;
        self.stats.wire_bytes += bytes;
        self.trace.number(bytes);
        Ok(())
    }

    fn read_lanes(&mut self, edge: usize, side: usize, hurry: bool) -> Result<(), Violation> {
        let node = self.plan.edges[edge].ends[side];
        // As in a real broker, the reader waits for the control plane before it delivers the messages that follow new
        // interest.
        while let Some(mut arrivals) = self.read_until_interest(edge, side, hurry)? {
            let Some(broker) = self.brokers[node].as_mut() else { break };
            broker.commands.extend(arrivals.commands.drain(..).map(QueuedCommand::Reader));
            self.run_control_plane(node, usize::MAX)?;
            let Some(broker) = self.brokers[node].as_mut() else { break };
            broker.process_arrivals(arrivals, self.now);
        }
        Ok(())
    }

    /// Reads the streams of one end. Stops at the first chunk that awaits a commit, and returns its results.
    fn read_until_interest(&mut self, edge: usize, side: usize, hurry: bool) -> Result<Option<Arrivals>, Violation> {
        let node = self.plan.edges[edge].ends[side];
        let Some(bridge) = self.bridges[edge].as_mut() else { return Ok(None) };
        let Some(broker) = self.brokers[node].as_mut() else { return Ok(None) };
        let number = bridge.number;
        let end = bridge.pair(side).0;
        if end.stage != Stage::Up {
            return Ok(None);
        }
        let closed = |fault: BridgeFault| Violation(format!("node {node} closed an honest bridge: {fault}"));
        for (stream, reader) in end.readers.iter_mut().enumerate() {
            let coming = &mut end.in_transit[stream];
            if reader.is_behind() {
                let mut arrivals = Arrivals::default();
                reader.catch_up(self.now, &mut arrivals).map_err(closed)?;
                broker.process_arrivals(arrivals, self.now);
            }
            while coming.front().is_some_and(|(time, _)| *time <= self.now) {
                let Some((_, mut bytes)) = coming.pop_front() else { break };
                let most = if hurry { usize::MAX } else { self.random.between(1, 3_000) };
                let chunk = bytes.split_to(bytes.len().min(most));
                if !bytes.is_empty() {
                    coming.push_front((self.now, bytes));
                }
                end.read_tap
                    .feed(stream, &chunk)
                    .map_err(|fault| Violation(format!("read from bridge {number}: {fault}")))?;
                let mut arrivals = Arrivals::default();
                self.trace.chunk(&chunk);
                // Copy the chunk, as a read from a socket would.
                reader.on_chunk(Bytes::copy_from_slice(&chunk), self.now, &mut arrivals).map_err(closed)?;
                if arrivals.awaits_commit() {
                    return Ok(Some(arrivals));
                }
                broker.process_arrivals(arrivals, self.now);
                if !hurry && self.random.chance(30) {
                    break;
                }
            }
        }
        Ok(None)
    }
}

/// Applies the command of a bridge's reader, which `text` describes. Fails if the broker refuses it, because the peer
/// is honest.
fn apply_reader_command(broker: &mut Broker, node: usize, command: Command, text: &str) -> Result<(), Violation> {
    match broker.driver.apply(command) {
        Outcome::RecordRefused(error) => {
            Err(Violation(format!("node {node} refused an honest record: {error}: {text}")))
        }
        // A signature of an earlier incarnation, whose key was removed, is no violation.
        Outcome::LinkRefused(LinkError::NoKey) => Ok(()),
        Outcome::LinkRefused(error) => {
            Err(Violation(format!("node {node} refused honest link state: {error}: {text}")))
        }
        Outcome::Done
        | Outcome::Lists(_)
        | Outcome::Awaits(_)
        | Outcome::AwaitsInboxes(..)
        | Outcome::AwaitsInterest(..)
        | Outcome::Closing(_) => Ok(()),
    }
}

/// Returns the targets of a message that its broker has just read.
fn entry_of(plan: &Plan, broker: &Broker, message: &Message, incarnations: &[u64]) -> Option<Entered> {
    let tenant = broker.tenants.by_id(plan.tenants.get(message.tenant)?.as_str())?;
    let raw = RawName::parse(message.name.as_bytes()).ok()?;
    let found = tenant.table().find(message.class, raw, &tenant.section());
    let far = found.edges.iter().flat_map(|edge| edge.brokers.iter()).filter_map(|b| usize::try_from(b.0).ok());
    let incarnation = |node: usize| incarnations.get(node).copied();
    let chosen = far.chain([message.node]).filter_map(|node| Some((node, incarnation(node)?))).collect();
    Some(Entered { incarnation: incarnation(message.node)?, chosen })
}
