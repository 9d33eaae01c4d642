//! A random mesh with the books of one tenant: what its clients have published, what has arrived, and what the brokers
//! have counted as lost.
//!
//! Each broker has a subscriber to `a.>`, and one broker stores `a.job.>`.

use std::collections::BTreeMap;
use std::sync::Arc;

use glocal_core::access::bundle::Sealing;
use glocal_core::count::Drop;
use glocal_core::limits::PUBLISHER_IDLE_MS;
use glocal_core::name::{Class, RawFilter};
use glocal_engine::session::home_port::Port;
use glocal_engine::shared::home_queues::Arrival;

use super::cell::reached;
use crate::act::subscription;
use crate::broker::{Broker, QueuedCommand};
use crate::client::Publish;
use crate::oracle::{MessageId, Subscription, Violation};
use crate::plan::Plan;
use crate::random::Random;
use crate::test_leaves::Leaves;
use crate::world::World;

pub(super) const TENANT: usize = 0;

pub(super) struct Sent {
    pub(super) client: u32,
    pub(super) seq: u64,
    pub(super) id: MessageId,
    pub(super) name: String,
    is_job: bool,
}

pub(super) struct Books {
    pub(super) world: World,
    pub(super) home: usize,
    port: Option<Port>,
    /// The client of each broker of the tenant.
    pub(super) clients: BTreeMap<usize, u32>,
    /// Number of times that the store has got each name.
    pub(super) stored: BTreeMap<String, usize>,
    pub(super) sent: Vec<Sent>,
    /// Clients that have left.
    pub(super) left: Vec<u32>,
    /// Keys of all brokers and of the tenant, if it is sealed.
    sealing: Option<(Leaves, Sealing)>,
}

impl Books {
    /// Returns a mesh at rest, or `None` if the tenant has only one broker.
    pub(super) fn new(seed: u64) -> Result<Option<Self>, Violation> {
        let mut random = Random::new(seed);
        let mut plan = Plan::draw(&mut random);
        (plan.faults, plan.liars, plan.superusers) = (false, false, false);
        plan.lane_bytes_max = 1 << 20;
        let home = random.below(plan.nodes.len());
        let nodes = reached(&plan, home, None);
        if nodes.len() < 2 {
            return Ok(None);
        }

        plan.home = Some(home);
        let mut world = World::of(plan, random)?;
        world.wants_outage_notices = true;
        let mut clients = BTreeMap::new();
        for node in nodes {
            let client = world.next_client;
            world.connect_to(node, TENANT, false);
            world.subscribe_to(client, "a.>", subscription("a.>".to_owned(), Some(TENANT)));
            clients.insert(node, client);
        }
        world.rest()?;

        // The stream is created long after the home has announced its subscriber.
        world.sleep(world.now.plus_millis(2 * PUBLISHER_IDLE_MS));
        world.rest()?;
        let (stored, sent, left) = Default::default();
        let mut books = Self { world, home, port: None, clients, stored, sent, left, sealing: None };
        books.open_store();
        books.world.rest()?;
        books.world.sleep(books.world.now.plus_millis(2 * PUBLISHER_IDLE_MS));
        books.world.rest()?;
        Ok(Some(books))
    }

    /// Seals the tenant edge to edge, with all brokers as members.
    pub(super) fn seal(&mut self) {
        let plan = &self.world.plan;
        let leaves = Leaves::new(plan.nodes.iter().cloned());
        let sealing = leaves.seal(&plan.tenants[TENANT], |_| true);
        self.sealing = Some((leaves, sealing));
        (0..plan.nodes.len()).for_each(|node| self.unlock(node));
    }

    fn unlock(&self, node: usize) {
        let (Some((leaves, sealing)), Some(broker)) = (&self.sealing, &self.world.brokers[node]) else { return };
        let name = &self.world.plan.nodes[node];
        let mut sections = self.world.plan.sections();
        Arc::make_mut(&mut sections[TENANT]).set_sealing(sealing);
        broker.tenants.renew(sections).unwrap();
        broker.tenants.unlock(name, self.world.now, |id, sealing| leaves.unwrap(name, id, sealing));
    }

    /// Starts a broker again, with its keys and its store.
    pub(super) fn restart(&mut self, node: usize) -> Result<(), Violation> {
        self.world.restart(node)?;
        self.unlock(node);
        if node == self.home {
            self.open_store();
        }
        Ok(())
    }

    /// Subscribes the store to its subjects, as the home does at each start.
    fn open_store(&mut self) {
        let tenant = self.world.plan.tenants[TENANT].as_str();
        let broker = self.world.brokers[self.home].as_mut().unwrap();
        let port = self.port.insert(Port::open(&broker.shared, broker.shared.tenant(tenant).unwrap()));
        let commands = port.subscribe(&broker.shared, Some(&[RawFilter::parse(b"a.job.>").unwrap()]));
        broker.commands.extend(commands.into_iter().map(QueuedCommand::Reader));
    }

    /// Connects a member of a queue group for `a.>` to a broker, and returns that client.
    pub(super) fn add_worker(&mut self, node: usize) -> u32 {
        let client = self.world.next_client;
        self.world.connect_to(node, TENANT, false);
        let member = Subscription { queue: Some("workers".to_owned()), ..subscription("a.>".to_owned(), Some(TENANT)) };
        self.world.subscribe_to(client, "a.>", member);
        client
    }

    pub(super) fn has_got(&self, client: u32, sent: &Sent) -> bool {
        self.world.oracle.messages[&sent.id].deliveries.iter().any(|(receiver, _)| *receiver == client)
    }

    pub(super) fn publish(&mut self, client: u32) {
        let is_job = self.world.random.chance(50);
        let name = format!("a.{}.{}", if is_job { "job" } else { "news" }, self.world.stats.published);
        let class = *self.world.random.pick(&Class::ALL).unwrap();
        let publish = Publish { name: &name, class, reply: "", payload_bytes: 30, numbered: true };
        let id = self.world.publish(client, &publish, TENANT, &name, false).unwrap();
        let seq = *self.world.clients[&client].acks.last().unwrap();
        self.sent.push(Sent { client, seq, id, name, is_job });
    }

    /// Lets a moment pass, in which one of `publishers` may publish.
    pub(super) fn step(&mut self, publishers: &[u32]) -> Result<(), Violation> {
        if let Some(client) = self.world.random.pick(publishers).copied()
            && self.world.random.chance(15)
        {
            self.publish(client);
        }
        self.world.pump(true)?;
        self.store();
        Ok(())
    }

    /// Repairs all faults, and waits until all messages have arrived.
    pub(super) fn rest(&mut self) -> Result<(), Violation> {
        self.world.rest()?;
        self.store();
        Ok(())
    }

    /// Disconnects the clients of a broker, and forgets their messages that have no acknowledgement.
    pub(super) fn leave(&mut self, node: usize) {
        let Some(client) = self.clients.remove(&node) else { return };
        let unacknowledged = &self.world.clients[&client].acks;
        self.sent.retain(|sent| sent.client != client || !unacknowledged.contains(&sent.seq));
        let here = self.world.clients.values().filter(|client| client.node == node).map(|client| client.number);
        let here: Vec<_> = here.collect();
        here.iter().for_each(|client| self.world.disconnect(*client));
        self.left.extend(here);
    }

    pub(super) fn store(&mut self) {
        let Some(Broker { shared, .. }) = &self.world.brokers[self.home] else { return };
        let tenant = shared.tenant(self.world.plan.tenants[TENANT].as_str()).unwrap();
        for arrival in shared.reliable.home.take(tenant.key()).arrivals {
            if let Arrival::Request(request) = arrival {
                *self.stored.entry(request.subject.to_string()).or_default() += 1;
            }
        }
    }

    /// Returns the number of copies that all incarnations of all brokers have counted as lost.
    pub(super) fn counted(&self) -> u64 {
        self.counted_in(&Class::ALL)
    }

    pub(super) fn counted_in(&self, classes: &[Class]) -> u64 {
        let id = self.world.plan.tenants[TENANT].as_str();
        let all = self.world.counters.iter().flat_map(|tenants| tenants.iter());
        let tenants = all.filter(|tenant| tenant.id().as_str() == id);
        let of_class = |tenant: &glocal_core::tenant::Tenant, class| {
            let counters = tenant.counters().class(class);
            counters.lost.value() + counters.drops(Drop::NoRoute) + counters.drops(Drop::TargetGone)
        };
        tenants.map(|tenant| classes.iter().map(|class| of_class(tenant, *class)).sum::<u64>()).sum()
    }

    /// Returns the number of other brokers whose subscriber has not got a message, and true if it has missed its
    /// stream.
    pub(super) fn missing(&self, sent: &Sent) -> (usize, bool) {
        let others = self.clients.values().filter(|client| **client != sent.client);
        let subscribers = others.filter(|client| !self.has_got(**client, sent)).count();
        (subscribers, sent.is_job && !self.stored.contains_key(&sent.name))
    }
}
