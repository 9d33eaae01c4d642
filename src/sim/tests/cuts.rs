//! Cuts of five minutes in random meshes. Every copy is delivered or counted, and no acknowledgement hides a missed
//! stream.
//!
//! Each broker has a subscriber to `a.>`, and one broker stores `a.job.>`. Some brokers have no publisher before the
//! cut, so they know the subscribers of others only by their presence.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use glocal_core::access::bundle::StreamTerms;
use glocal_core::count::Drop;
use glocal_core::limits::{PUBLISHER_IDLE_MS, RELIABLE_GIVE_UP_MS};
use glocal_core::name::{Class, RawFilter};
use glocal_core::time::Time;
use glocal_engine::session::home_port::Port;
use glocal_engine::shared::home_queues::Arrival;

use super::cell::reached;
use crate::act::subscription;
use crate::broker::QueuedCommand;
use crate::client::Publish;
use crate::oracle::{MessageId, Violation, ensure};
use crate::plan::Plan;
use crate::random::Random;
use crate::world::World;

const TENANT: usize = 0;
const CUT_MS: u64 = 300_000;
/// Time from the cut in which a message may be in flight, or is kept for a broker that may return.
const UNSETTLED_MS: u64 = RELIABLE_GIVE_UP_MS + 3_000;
/// Time from the cut after which all such messages are counted.
const SETTLED_MS: u64 = UNSETTLED_MS + RELIABLE_GIVE_UP_MS + 12_000;

struct Sent {
    client: u32,
    seq: u64,
    id: MessageId,
    name: String,
    is_job: bool,
}

struct Books {
    world: World,
    home: usize,
    _port: Port,
    /// The client of each broker of the tenant.
    clients: BTreeMap<usize, u32>,
    /// Brokers on one side of the cut.
    apart: BTreeSet<usize>,
    stored: BTreeSet<String>,
    sent: Vec<Sent>,
}

impl Books {
    /// Returns a mesh at rest, or `None` if the tenant has only one broker.
    fn new(seed: u64) -> Result<Option<Self>, Violation> {
        let mut random = Random::new(seed);
        let mut plan = Plan::draw(&mut random);
        (plan.faults, plan.liars, plan.superusers) = (false, false, false);
        plan.lane_bytes_max = 1 << 20;
        let home = random.below(plan.nodes.len());
        let nodes = reached(&plan, home, None);
        let Some(far) = nodes.iter().copied().find(|node| *node != home) else { return Ok(None) };
        let apart = nodes.iter().copied().filter(|node| *node == far || (*node != home && random.chance(40))).collect();

        let mut world = World::of(plan, random)?;
        world.wants_outage_notices = true;
        let mut sections = world.plan.sections();
        Arc::make_mut(&mut sections[TENANT]).set_streams(Some(StreamTerms::new(world.plan.nodes[home].clone())));
        for broker in world.brokers.iter().flatten() {
            ensure!(broker.tenants.renew(sections.clone()).is_ok(), "a broker refuses the bundle");
        }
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
        let broker = world.brokers[home].as_mut().unwrap();
        let mut port = Port::open(&broker.shared, broker.shared.tenant(world.plan.tenants[TENANT].as_str()).unwrap());
        let commands = port.subscribe(&broker.shared, Some(&[RawFilter::parse(b"a.job.>").unwrap()]));
        broker.commands.extend(commands.into_iter().map(QueuedCommand::Reader));
        world.rest()?;
        world.sleep(world.now.plus_millis(2 * PUBLISHER_IDLE_MS));
        world.rest()?;
        Ok(Some(Self { world, home, _port: port, clients, apart, stored: BTreeSet::new(), sent: Vec::new() }))
    }

    fn publish(&mut self, client: u32) {
        let is_job = self.world.random.chance(50);
        let name = format!("a.{}.{}", if is_job { "job" } else { "news" }, self.world.stats.published);
        let class = *self.world.random.pick(&Class::ALL).unwrap();
        let publish = Publish { name: &name, class, reply: "", payload_bytes: 30, numbered: true };
        let id = self.world.publish(client, &publish, TENANT, &name, false).unwrap();
        let seq = *self.world.clients[&client].acks.last().unwrap();
        self.sent.push(Sent { client, seq, id, name, is_job });
    }

    /// Lets time pass until `end`, in which `publishers` publish now and then.
    fn pass(&mut self, end: Time, publishers: &[u32]) -> Result<(), Violation> {
        while self.world.now < end {
            if let Some(client) = self.world.random.pick(publishers).copied()
                && self.world.random.chance(15)
            {
                self.publish(client);
            }
            self.world.pump(true)?;
            self.store();
        }
        Ok(())
    }

    fn store(&mut self) {
        let shared = &self.world.brokers[self.home].as_ref().unwrap().shared;
        let tenant = shared.tenant(self.world.plan.tenants[TENANT].as_str()).unwrap();
        for arrival in shared.reliable.home.take(tenant.key()).arrivals {
            if let Arrival::Request(request) = arrival {
                self.stored.insert(request.subject.to_string());
            }
        }
    }

    fn cut(&mut self) {
        for edge in 0..self.world.plan.edges.len() {
            let [a, b] = self.world.plan.edges[edge].ends;
            if self.apart.contains(&a) != self.apart.contains(&b) {
                self.world.silence_edge(edge, [true, true]);
            }
        }
    }

    /// Returns the number of copies that all brokers have counted as lost.
    fn counted(&self) -> u64 {
        let id = self.world.plan.tenants[TENANT].as_str();
        let tenants = self.world.brokers.iter().flatten().map(|broker| broker.shared.tenant(id).unwrap());
        let of_class = |tenant: &glocal_core::tenant::Tenant, class| {
            let counters = tenant.counters().class(class);
            counters.lost.value() + counters.drops(Drop::NoRoute) + counters.drops(Drop::TargetGone)
        };
        tenants.map(|tenant| Class::ALL.map(|class| of_class(&tenant, class)).iter().sum::<u64>()).sum()
    }

    /// Returns the number of other brokers whose subscriber has not got a message, and true if it has missed its
    /// stream.
    fn missing(&self, sent: &Sent) -> (usize, bool) {
        let got = &self.world.oracle.messages[&sent.id].deliveries;
        let others = self.clients.values().filter(|client| **client != sent.client);
        let subscribers = others.filter(|client| !got.iter().any(|(has, _)| has == *client)).count();
        (subscribers, sent.is_job && !self.stored.contains(&sent.name))
    }

    /// Checks the answers to the messages so far, and forgets them. Returns the number of their missing copies.
    fn close(&mut self, is_exact: bool) -> Result<u64, Violation> {
        let mut copies = 0;
        for sent in std::mem::take(&mut self.sent) {
            let (subscribers, misses_stream) = self.missing(&sent);
            copies += subscribers as u64 + u64::from(misses_stream);
            let client = &self.world.clients[&sent.client];
            let notices =
                client.unreached.as_ref().and_then(|notices| notices.get(&sent.seq)).cloned().unwrap_or_default();
            let name = &sent.name;
            ensure!(!client.acks.contains(&sent.seq), "{name} has no acknowledgement");
            ensure!(
                !misses_stream || notices.iter().any(|notice| notice.stream),
                "{name} has missed its stream in silence"
            );
            if is_exact {
                let told: Vec<_> = notices.iter().map(|notice| (notice.brokers as usize, notice.stream)).collect();
                ensure!(told == [(subscribers, misses_stream)], "{name} has missed {subscribers} brokers: {notices:?}");
                ensure!(notices.iter().all(|notice| !notice.edge.is_empty()), "no edge is named: {notices:?}");
            }
        }
        Ok(copies)
    }
}

/// Returns the number of copies that were lost in the cut.
fn run(seed: u64) -> Result<u64, Violation> {
    let Some(mut books) = Books::new(seed)? else { return Ok(0) };
    let all: Vec<u32> = books.clients.values().copied().collect();
    let early: Vec<u32> = all.iter().copied().filter(|_| books.world.random.chance(60)).collect();
    early.iter().for_each(|client| books.publish(*client));
    books.world.rest()?;
    books.store();
    ensure!(books.close(false)? == 0 && books.counted() == 0, "a copy is lost before the cut");

    books.world.active_faults.pace_micros = 150_000;
    let began = books.world.now;
    books.cut();
    books.pass(began.plus_millis(UNSETTLED_MS), &early)?;
    books.pass(began.plus_millis(SETTLED_MS), &[])?;
    let unsettled = books.close(false)?;
    let before = books.counted();
    ensure!(before >= unsettled, "{unsettled} copies are missing at the beginning, and {before} are counted");

    books.pass(began.plus_millis(CUT_MS - 1_000), &all)?;
    books.pass(began.plus_millis(CUT_MS), &[])?;
    let missing = books.close(true)?;
    let counted = books.counted() - before;
    ensure!(counted == missing, "{missing} copies are missing, and {counted} are counted");

    books.world.rest()?;
    all.iter().for_each(|client| books.publish(*client));
    books.world.rest()?;
    books.store();
    ensure!(books.close(false)? == 0, "a copy is lost after the cut");
    Ok(missing)
}

#[test]
fn in_a_cut_of_five_minutes_the_books_balance() {
    let lost =
        (0..super::seeds() / 6).map(|seed| run(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation}")));
    let lost: u64 = lost.sum();
    println!("{lost} copies were lost and counted");
    assert!(lost > 0);
}
