//! Takeovers in a cell, in random meshes. The active broker dies, stands still or hands over while requests are on
//! their way.
//!
//! The database is a model: one broker holds it, and only this one stores. All others refuse what they get.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use glocal_core::access::bundle::{Home, StreamTerms};
use glocal_core::name::{Class, RawFilter};
use glocal_core::time::Time;
use glocal_engine::driver::Command;
use glocal_engine::session::home_port::Port;
use glocal_engine::shared::home_queues::Arrival;

use crate::broker::QueuedCommand;
use crate::client::Publish;
use crate::graph;
use crate::oracle::{Violation, ensure};
use crate::plan::Plan;
use crate::random::Random;
use crate::world::World;

const TENANT: usize = 0;
/// Time after a fault at which a standby takes the database.
const TAKEOVER_MS: u64 = 3_000;
/// Time after a fault from which every request must be stored.
const RECOVERED_MS: u64 = 5_000;
/// Time after a fault at which a frozen broker continues. It still says that it is active.
const THAWED_MS: u64 = 5_500;
const ROUND_MS: u64 = 7_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Death,
    Standstill,
    Handover,
}

/// Numbers of requests in all seeds.
#[derive(Debug, Default)]
struct Statistics {
    takeovers: usize,
    stored: usize,
    refused: usize,
}

struct Cell {
    world: World,
    brokers: Vec<usize>,
    holder: Option<usize>,
    term: u64,
    /// Ports of the brokers that were active since they started.
    ports: BTreeMap<usize, Port>,
    /// Subjects of the requests that a broker has stored (true) or refused.
    arrived: BTreeMap<String, bool>,
    requests: usize,
}

impl Cell {
    /// Returns a mesh with a cell of up to three brokers, or `None` if the tenant has only one.
    fn new(seed: u64) -> Result<Option<Self>, Violation> {
        let mut random = Random::new(seed);
        let mut plan = Plan::draw(&mut random);
        (plan.faults, plan.liars, plan.superusers) = (false, false, false);
        plan.lane_bytes_max = 1 << 20;
        let first = random.below(plan.nodes.len());
        let mut others: Vec<_> = reached(&plan, first, None).into_iter().filter(|node| *node != first).collect();
        let mut brokers = vec![first];
        while brokers.len() < 3 && !others.is_empty() {
            brokers.push(others.swap_remove(random.below(others.len())));
        }
        if brokers.len() < 2 {
            return Ok(None);
        }
        let (ports, arrived) = Default::default();
        let mut cell =
            Self { world: World::of(plan, random)?, brokers, holder: None, term: 0, ports, arrived, requests: 0 };
        cell.take_over(first);
        Ok(Some(cell))
    }

    /// Starts dead brokers, and waits until the mesh is quiet.
    fn rest(&mut self) -> Result<(), Violation> {
        let nodes = &self.world.plan.nodes;
        let home = Home::cell(self.brokers.iter().map(|node| nodes[*node].clone()).collect()).unwrap();
        let mut sections = self.world.plan.sections();
        Arc::make_mut(&mut sections[TENANT]).set_streams(Some(StreamTerms::new(home)));
        for node in 0..self.world.brokers.len() {
            self.world.restart(node)?;
            let broker = self.world.brokers[node].as_ref().unwrap();
            ensure!(broker.tenants.renew(sections.clone()).is_ok(), "node {node} refuses the bundle");
        }
        self.world.rest()?;
        self.serve()
    }

    fn command(&mut self, node: usize, commands: impl IntoIterator<Item = Command>) {
        self.world.brokers[node].as_mut().unwrap().commands.extend(commands.into_iter().map(QueuedCommand::Reader));
    }

    /// Lets a broker take the database. It subscribes to the subjects of the stream, and announces its term.
    fn take_over(&mut self, node: usize) {
        let shared = &self.world.brokers[node].as_ref().unwrap().shared;
        let tenant = shared.tenant(self.world.plan.tenants[TENANT].as_str()).unwrap();
        let mut port = Port::open(shared, tenant);
        let subscriptions = port.subscribe(shared, Some(&[RawFilter::parse(b"job.>").unwrap()]));
        self.ports.insert(node, port);
        self.holder = Some(node);
        self.term += 1;
        self.command(node, subscriptions.into_iter().chain([Command::Term(self.term)]));
    }

    /// Stores or refuses the requests that have reached brokers.
    fn serve(&mut self) -> Result<(), Violation> {
        for (node, broker) in self.world.brokers.iter().enumerate() {
            let Some(broker) = broker else { continue };
            let tenant = broker.shared.tenant(self.world.plan.tenants[TENANT].as_str()).unwrap();
            for arrival in broker.shared.reliable.home.take(tenant.key()).arrivals {
                let Arrival::Request(request) = arrival else { continue };
                let subject = request.subject;
                ensure!(self.brokers.contains(&node), "{subject} has reached node {node} outside the cell");
                let earlier = self.arrived.insert(subject.to_string(), self.holder == Some(node));
                ensure!(earlier.is_none(), "{subject} has arrived twice");
            }
        }
        Ok(())
    }

    fn request(&mut self, client: u32) -> String {
        self.requests += 1;
        let name = format!("job.{}", self.requests);
        let reply = format!("{}r", self.world.clients[&client].inbox);
        let publish = Publish { name: &name, class: Class::Live, reply: &reply, payload_bytes: 30, numbered: false };
        self.world.publish(client, &publish, TENANT, &name, false);
        name
    }

    /// Connects a publisher to each broker that reaches the successor without the victim.
    fn connect(&mut self, successor: usize, victim: usize) -> Result<Vec<u32>, Violation> {
        let first = self.world.next_client;
        for node in reached(&self.world.plan, successor, Some(victim)) {
            self.world.connect_to(node, TENANT, false);
        }
        let clients: Vec<_> = (first..self.world.next_client).collect();
        self.rest()?;
        let names: Vec<_> = clients.iter().map(|client| self.request(*client)).collect();
        self.rest()?;
        ensure!(names.iter().all(|name| self.arrived.get(name) == Some(&true)), "node {victim} stores nothing");
        Ok(clients)
    }

    fn strike(&mut self, victim: usize, fault: Fault) {
        self.holder = None;
        match fault {
            Fault::Death => {
                self.world.kill(victim);
                self.ports.remove(&victim);
            }
            Fault::Standstill => self.world.freeze(victim, self.world.now.plus_millis(THAWED_MS)),
            Fault::Handover => self.command(victim, [Command::Term(0)]),
        }
    }

    fn fail_over(&mut self) -> Result<(), Violation> {
        let victim = self.holder.unwrap();
        let standbys: Vec<_> = self.brokers.iter().copied().filter(|node| *node != victim).collect();
        let successor = *self.world.random.pick(&standbys).unwrap();
        let fault = *self.world.random.pick(&[Fault::Death, Fault::Standstill, Fault::Handover]).unwrap();
        let clients = self.connect(successor, victim)?;

        self.world.active_faults.pace_micros = 20_000;
        let began = self.world.now;
        self.strike(victim, fault);
        let mut sent: Vec<(Time, String)> = Vec::new();
        while self.world.now < began.plus_millis(ROUND_MS) {
            if self.holder.is_none() && self.world.now >= began.plus_millis(TAKEOVER_MS) {
                self.take_over(successor);
            }
            let client = *self.world.random.pick(&clients).unwrap();
            sent.push((self.world.now, self.request(client)));
            self.world.pump(true)?;
            self.serve()?;
        }
        if let Some(port) = self.ports.remove(&victim) {
            self.command(victim, [Command::Term(0), port.close().0]);
        }
        self.rest()?;

        let case = format!("{fault:?} of node {victim}, successor {successor}");
        for (time, name) in sent {
            let is_stored = self.arrived.get(&name).copied();
            ensure!(is_stored == Some(true) || time < began.plus_millis(RECOVERED_MS), "{name} is not stored: {case}");
            ensure!(is_stored.is_some() || fault != Fault::Handover, "{name} is lost without a refusal: {case}");
        }
        for client in clients {
            ensure!(self.world.clients[&client].unanswered.is_empty(), "client {client} has no responders: {case}");
            self.world.disconnect(client);
        }
        Ok(())
    }
}

/// Returns the brokers that the tenant's edges connect with one broker, without passing another one.
pub(super) fn reached(plan: &Plan, from: usize, without: Option<usize>) -> BTreeSet<usize> {
    let avoids = |ends: &[usize; 2]| without.is_none_or(|node| !ends.contains(&node));
    let edges = plan.edges.iter().filter(|edge| edge.effective().contains(&TENANT) && avoids(&edge.ends));
    let ways = graph::path_costs(plan.nodes.len(), from, edges.map(|edge| (edge.ends, edge.cost())));
    ways.iter().enumerate().filter(|(node, way)| way.is_some() || *node == from).map(|(node, _)| node).collect()
}

fn run(seed: u64, statistics: &mut Statistics) -> Result<(), Violation> {
    let Some(mut cell) = Cell::new(seed)? else { return Ok(()) };
    cell.rest()?;
    for _ in 0..2 {
        cell.fail_over()?;
        statistics.takeovers += 1;
    }
    statistics.stored += cell.arrived.values().filter(|is_stored| **is_stored).count();
    statistics.refused += cell.arrived.values().filter(|is_stored| !**is_stored).count();
    Ok(())
}

#[test]
fn a_cell_stores_again_within_five_seconds_and_never_lacks_responders() {
    let mut statistics = Statistics::default();
    for seed in super::shifted(0..super::seeds() / 3) {
        run(seed, &mut statistics).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
    }
    println!("{statistics:?}");
    assert!(statistics.takeovers > 0 && statistics.stored > 0 && statistics.refused > 0);
}
