//! Random events of the simulation: clients connect, publish and leave; bridges break; brokers crash.

use std::sync::Arc;

use glocal_core::access::identity::Role;
use glocal_core::name::Class;
use glocal_core::queue::sched::Drops;
use glocal_core::time::Time;
use glocal_engine::driver::Command;
use glocal_engine::session::machine::Machine as _;
use glocal_engine::session::native::NativeSession;

use crate::bridge::{Bridge, Stage};
use crate::broker::{QueuedCommand, client_principal};
use crate::client::{Client, PAYLOAD_BYTES_MIN, Publish};
use crate::oracle::{ClientView, Subscription, Violation};
use crate::world::World;

/// Maximum number of connected clients that random events create.
const CLIENTS_MAX: usize = 12;
/// Subject tokens. The set is small, so that many filters match.
const TOKENS: [&str; 3] = ["a", "b", "c"];
const GROUPS: [&str; 2] = ["g", "h"];

impl World {
    /// Performs one random event. The width of each range is the event's probability in percent.
    pub(crate) fn act(&mut self) -> Result<(), Violation> {
        match self.random.below(100) {
            0..12 => self.connect(),
            12..15 => self.with_client(|world, number| world.disconnect(number)),
            15..35 => self.with_client(Self::subscribe),
            35..42 => self.with_client(Self::unsubscribe),
            42..46 => self.with_client(Self::try_forbidden),
            46..52 => self.with_client(|world, number| world.publish_random(number, true)),
            52..56 => self.with_client(Self::call),
            56..88 => self.with_client(|world, number| world.publish_random(number, false)),
            88..91 if self.plan.faults => self.cause_random_fault(),
            91..92 if self.plan.faults => {
                let node = self.random.below(self.brokers.len());
                self.kill(node);
            }
            92..94 => {
                let node = self.random.below(self.brokers.len());
                return self.restart(node);
            }
            94..97 => {
                let edge = self.random.below(self.bridges.len());
                self.dial(edge);
            }
            97 => {
                let edge = self.random.below(self.bridges.len());
                self.restore_edge(edge);
            }
            98 => self.end_random_startup(),
            99 if self.plan.liars && self.random.chance(40) => return self.lie(),
            99 if self.plan.liars => return self.forge(),
            _ => {}
        }
        Ok(())
    }

    fn with_client(&mut self, act: impl FnOnce(&mut Self, u32)) {
        let numbers: Vec<u32> = self.clients.keys().copied().collect();
        if let Some(number) = self.random.pick(&numbers).copied() {
            act(self, number);
        }
    }

    /// Connects a random client.
    pub(crate) fn connect(&mut self) {
        if self.clients.len() >= CLIENTS_MAX {
            return;
        }
        let node = self.random.below(self.brokers.len());
        let superuser = self.plan.superusers && self.random.chance(15);
        let tenant = if superuser { self.plan.root() } else { self.random.below(self.plan.root()) };
        self.connect_to(node, tenant, superuser);
    }

    /// Connects a client of `tenant` to one broker.
    pub(crate) fn connect_to(&mut self, node: usize, tenant: usize, superuser: bool) {
        let Some(shared) = self.brokers[node].as_ref().map(|broker| Arc::clone(&broker.shared)) else { return };
        let number = self.next_sender();
        let role = if superuser { Role::Superuser } else { Role::Tenant };
        let (id, name) = (&self.plan.tenants[tenant], &self.plan.nodes[node]);
        let Some(principal) = client_principal(id, name, number, role) else { return };
        let session = NativeSession::new(shared, principal, self.random.bits(), None);
        let echo = self.random.chance(75);
        let sender_name = format!("{}/agent{number}", name.region());
        let view = ClientView {
            tenant,
            node,
            superuser,
            echo,
            alive: true,
            sender_name,
            subs: std::collections::BTreeMap::new(),
        };
        self.oracle.clients.insert(number, view);
        self.clients.insert(number, Client::new(number, node, session, echo, self.wants_outage_notices));
        self.log_event(|| format!("client {number} of tenant {tenant} comes to node {node}"));
    }

    /// Disconnects a client. All messages in transit to the client are lost.
    pub(crate) fn disconnect(&mut self, number: u32) {
        let Some(mut client) = self.clients.remove(&number) else { return };
        self.retire_client(&mut client);
        self.log_event(|| format!("client {number} goes"));
        if let Some(broker) = self.brokers[client.node].as_mut() {
            broker
                .commands
                .push_back(QueuedCommand::Client(number, Command::CloseSession { session: client.session.id() }));
        }
    }

    /// Marks a client as dead in the oracle, and counts the messages in its lanes as lost.
    fn retire_client(&mut self, client: &mut Client) {
        if client.has_unflushed_batch
            && let Some(broker) = self.brokers[client.node].as_ref()
        {
            client.effects.flush(&broker.shared, self.now);
        }
        let mut tenant = 0;
        if let Some(view) = self.oracle.clients.get_mut(&client.number) {
            view.alive = false;
            tenant = view.tenant;
        }
        if let Some(handle) = client.session.handle() {
            handle.inbox().close();
            let mut drops = Drops::new();
            handle.inbox().with(|lanes| lanes.clear_classes(&mut drops));
            // Small messages leave a lane in batches, so the client may already have read some of the dropped ones.
            self.faulted |= !drops.is_empty();
            self.count_dropped(client.node, tenant, &drops);
        }
    }

    /// Subscribes a client to its reply subjects, after the welcome.
    pub(crate) fn subscribe_inbox(&mut self, number: u32) -> Result<(), Violation> {
        let Some(client) = self.clients.get_mut(&number) else { return Ok(()) };
        let Some(view) = self.oracle.clients.get_mut(&number).filter(|v| !v.superuser) else { return Ok(()) };
        let filter = format!("{}*", client.inbox);
        let sub = subscription(filter.clone(), Some(view.tenant));
        let sub = Subscription { local_only: true, ..sub };
        let is_refused = false;
        let sid = client.subscribe(&filter, &sub, is_refused);
        view.subs.insert(sid, sub);
        Ok(())
    }

    fn subscribe(&mut self, number: u32) {
        let mut tokens: Vec<&str> = (0..self.random.between(1, 3))
            .map(|_| if self.random.chance(25) { "*" } else { self.random.pick(&TOKENS).copied().unwrap_or("a") })
            .collect();
        if self.random.chance(20) {
            tokens.pop();
            tokens.push(">");
        }
        let filter = tokens.join(".");
        let Some(view) = self.oracle.clients.get(&number) else { return };
        let own = view.tenant;
        let superuser = view.superuser;
        let mut sub = subscription(filter.clone(), Some(own));
        if self.random.chance(30) {
            sub.queue = Some((*self.random.pick(&GROUPS).unwrap_or(&"g")).to_owned());
        }
        let mut text = filter.clone();
        if superuser || self.random.chance(25) {
            let tenant = if superuser { self.random.below(self.plan.tenants.len()) } else { own };
            let class = if self.random.chance(50) { Some(self.random_class()) } else { None };
            sub.class = class;
            sub.qualified = true;
            let is_for_all_tenants = superuser && self.random.chance(40);
            sub.tenant = if is_for_all_tenants { None } else { Some(tenant) };
            let id = sub.tenant.and_then(|t| self.plan.tenants.get(t)).map_or("*", |t| t.as_str());
            text = format!("T.{id}.{}.{filter}", class.map_or("*", Class::as_str));
        }
        // A superuser is an ordinary agent in its own tenant. In other tenants, and over all tenants, it observes.
        sub.observer = superuser && sub.tenant != Some(own);
        self.subscribe_to(number, &text, sub);
    }

    /// Subscribes a client to the filter `text`. `sub` is the same subscription for the oracle.
    pub(crate) fn subscribe_to(&mut self, number: u32, text: &str, sub: Subscription) {
        let Some(client) = self.clients.get_mut(&number) else { return };
        let is_refused = false;
        let sid = client.subscribe(text, &sub, is_refused);
        if let Some(view) = self.oracle.clients.get_mut(&number) {
            view.subs.insert(sid, sub);
        }
        self.log_event(|| format!("client {number} subscribes {sid} '{text}'"));
    }

    fn unsubscribe(&mut self, number: u32) {
        let Some(view) = self.oracle.clients.get(&number) else { return };
        let live: Vec<u32> = view.subs.iter().filter(|(_, s)| !s.ended && !s.local_only).map(|(sid, _)| *sid).collect();
        let Some(sid) = self.random.pick(&live).copied() else { return };
        let max = if self.random.chance(30) { Some(self.random.between(1, 6) as u64) } else { None };
        self.end_subscription(number, sid, max);
    }

    /// Unsubscribes at once, or after `max` deliveries.
    fn end_subscription(&mut self, number: u32, sid: u32, max: Option<u64>) {
        let Some(view) = self.oracle.clients.get_mut(&number) else { return };
        let Some((client, sub)) = self.clients.get_mut(&number).zip(view.subs.get_mut(&sid)) else { return };
        client.unsubscribe(sid, max);
        match max {
            Some(_) => sub.has_delivery_limit = true,
            None => sub.ended = true,
        }
        self.log_event(|| format!("client {number} ends subscription {sid}, after {max:?}"));
    }

    /// Unsubscribes all subscriptions that have a delivery limit.
    pub(crate) fn end_limited_subscriptions(&mut self) {
        let limited: Vec<(u32, u32)> = self
            .oracle
            .clients
            .iter()
            .flat_map(|(n, v)| {
                v.subs.iter().filter(|(_, s)| s.has_delivery_limit && !s.ended).map(|(sid, _)| (*n, *sid))
            })
            .collect();
        for (number, sid) in limited {
            self.end_subscription(number, sid, None);
        }
    }

    fn random_class(&mut self) -> Class {
        self.random.pick(&Class::ALL).copied().unwrap_or(Class::Live)
    }

    fn random_subject(&mut self) -> String {
        let tokens: Vec<&str> =
            (0..self.random.between(1, 3)).map(|_| self.random.pick(&TOKENS).copied().unwrap_or("a")).collect();
        tokens.join(".")
    }

    /// Publishes a random message, with a reply subject if `request`.
    pub(crate) fn publish_random(&mut self, number: u32, request: bool) {
        let mut raw = self.random_subject();
        let class = self.random_class();
        let Some(view) = self.oracle.clients.get(&number) else { return };
        let own = view.tenant;
        let superuser = view.superuser;
        let mut tenant = if superuser { self.random.below(self.plan.tenants.len()) } else { own };
        // Some messages are published under a grant, to the tenant that has given it.
        if !superuser && !request && self.random.chance(20) {
            tenant = self.plan.grantor(own);
            raw = format!("c.{raw}");
        }
        let qualified = tenant != own || self.random.chance(20);
        let name = match self.plan.tenants.get(tenant) {
            Some(id) if qualified => format!("T.{id}.{}.{raw}", class.as_str()),
            _ => raw.clone(),
        };
        let inbox = self.clients.get(&number).map_or("", |c| c.inbox.as_str());
        let reply = if request && !superuser && !inbox.is_empty() {
            format!("{inbox}{:x}", self.random.bits())
        } else {
            String::new()
        };
        // Most payloads are small. Of twenty, three are medium and one is large.
        let payload_bytes = match self.random.below(20) {
            0 => self.random.between(4_000, 60_000),
            1..4 => self.random.between(200, 4_000),
            _ => self.random.between(PAYLOAD_BYTES_MIN, 200),
        };
        let numbered = self.random.chance(50);
        let publish = Publish { name: &name, class, reply: &reply, payload_bytes, numbered };
        let is_refused = false;
        self.publish(number, &publish, tenant, &raw, is_refused);
    }

    /// Sends a publish or a subscription that policy must refuse.
    fn try_forbidden(&mut self, number: u32) {
        let Some(view) = self.oracle.clients.get(&number) else { return };
        if view.superuser {
            return;
        }
        let own = view.tenant;
        let other = (own + 1 + self.random.below(self.plan.tenants.len() - 1)) % self.plan.tenants.len();
        let (own_id, id) = (&self.plan.tenants[own], &self.plan.tenants[other]);
        let raw = "a";
        let is_refused = true;
        // Each attempt names another tenant, hides such a name after a comma, or uses a reserved subject or filter.
        if self.random.chance(50) {
            let name = match self.random.below(3) {
                0 => format!("T.{id}.live.{raw}"),
                1 => format!("T.{own_id}.live.a,T.{id}.live.{raw}"),
                _ => format!("T.{own_id}.ctrl.advisory.x"),
            };
            let publish = Publish { name: &name, class: Class::Live, reply: "", payload_bytes: 30, numbered: true };
            self.publish(number, &publish, other, raw, is_refused);
        } else {
            let text = match self.random.below(3) {
                0 => format!("T.{id}.>"),
                1 => "T.*.>".to_owned(),
                _ => format!("T.{own_id}.live.a,T.{id}.live.a"),
            };
            if let Some(client) = self.clients.get_mut(&number) {
                client.subscribe(&text, &subscription(String::new(), None), is_refused);
            }
        }
    }

    /// Breaks a bridge. Each end notices it after its own delay.
    pub(crate) fn cut(&mut self, edge: usize) {
        let delays = [self.random.between(1, 200), self.random.between(1, 200)];
        let Some(bridge) = self.bridges[edge].as_mut().filter(|b| !b.broken) else { return };
        bridge.broken = true;
        let number = bridge.number;
        self.faulted = true;
        self.stats.cuts += 1;
        for (end, delay) in bridge.ends.iter_mut().zip(delays) {
            end.lose(self.now.plus_millis(delay as u64));
        }
        self.log_event(|| format!("bridge {number} of edge {edge} breaks"));
    }

    /// Crashes a broker, with its sessions and its ends of bridges.
    pub(crate) fn kill(&mut self, node: usize) {
        if self.brokers[node].is_none() {
            return;
        }
        self.faulted = true;
        self.stats.crashes += 1;
        // Half of the crashes are silent, so neighbours can detect them only with probes.
        let silently = self.random.chance(50);
        self.log_event(|| format!("node {node} dies, silently: {silently}"));
        let here: Vec<u32> = self.clients.iter().filter(|(_, c)| c.node == node).map(|(n, _)| *n).collect();
        for number in here {
            if let Some(mut client) = self.clients.remove(&number) {
                self.retire_client(&mut client);
            }
        }
        for edge in 0..self.bridges.len() {
            let Some(side) = self.plan.edges[edge].ends.iter().position(|n| *n == node) else {
                continue;
            };
            if !silently {
                self.cut(edge);
            }
            if let Some(bridge) = self.bridges[edge].as_mut() {
                bridge.broken = true;
                bridge.pair(side).0.lose(Time(0));
                bridge.pair(side).0.stage = Stage::Over;
            }
        }
        if let Some(broker) = self.brokers[node].take() {
            for link in broker.shared.links().iter() {
                link.inbox().with(|lanes| lanes.clear(&broker.tenants));
            }
        }
    }

    /// Opens a new bridge for an edge that has none, or only a broken one.
    pub(crate) fn dial(&mut self, edge: usize) {
        if self.bridges[edge].as_ref().is_some_and(|bridge| !bridge.broken) {
            return;
        }
        let planned = self.plan.edges[edge].clone();
        let is_running = |node: &usize| self.brokers[*node].is_some() && !self.active_faults.is_frozen(*node, self.now);
        let can_connect =
            planned.ends.iter().all(is_running) && !(0..2).any(|side| self.active_faults.is_silenced(edge, side));
        if !can_connect {
            return;
        }
        self.remove_bridge(edge);
        let number = self.next_bridge;
        self.next_bridge += 1;
        let mut handshake_end = || self.now.plus_millis(self.random.between(1, 40) as u64);
        let bridge = Bridge::new(number, &self.plan, &planned, [handshake_end(), handshake_end()]);
        self.bridges[edge] = Some(bridge);
    }

    /// Ends the startup phase of one broker.
    fn end_random_startup(&mut self) {
        let node = self.random.below(self.brokers.len());
        if let Some(broker) = self.brokers[node].as_mut() {
            broker.commands.push_back(QueuedCommand::Client(0, Command::EndStartup));
        }
    }
}

/// Returns a plain subscription.
pub(crate) fn subscription(filter: String, tenant: Option<usize>) -> Subscription {
    Subscription { filter, tenant, ..Subscription::default() }
}
