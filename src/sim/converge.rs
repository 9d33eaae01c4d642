//! Measures how routing converges at scale. A thousand simulated brokers without clients learn of each other's
//! connections (*edges*), and compute routes for many tenants.
//!
//! Each broker is only the control plane of `core`, without message traffic. Brokers exchange link state over queues
//! with delay. Each broker processes all messages of one millisecond together, as a node does. Once the mesh is idle,
//! every broker must have the correct state.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap, VecDeque};
use std::sync::Arc;

use glocal_core::access::bundle::{NodeEntry, Section};
use glocal_core::control::Control;
use glocal_core::keys::TenantKey;
use glocal_core::limits::SILENT_MS_MIN;
use glocal_core::mesh::edge::{EdgeKey, TenantSet};
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::mesh::topology::{LinkMessage, LinkRecord};
use glocal_core::name::TenantId;
use glocal_core::tenant::Tenants;
use glocal_engine::limits::LINK_RECORDS_AT_ONCE;

use crate::fabric::{self, key_of};
use crate::fake_link_crypto::FakeLinkCrypto;
use crate::graph::{self, Ends};
use crate::oracle::{Violation, ensure};
use crate::random::Random;

/// Number of distinct sets of edges among the tenants. Every broker has one set of routes for each.
const SETS: usize = 8;
/// Probability that a set contains a given edge, in percent.
const SET_PERCENT: usize = 90;
/// Maximum delay of an edge in one direction, in milliseconds.
const DELAY_MS: usize = 20;
/// Number of brokers with checked routes.
const SAMPLES: usize = 20;

/// Cost of one event.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cost {
    /// Time until all brokers were idle, in simulated milliseconds.
    pub millis: u64,
    /// Link states sent.
    pub records: u64,
    /// Number of times that a broker computed its routes.
    pub commits: u64,
}

/// Broker with its edges, in the order of their keys.
#[derive(Debug)]
struct Node {
    control: Control,
    tenants: Arc<Tenants>,
    edges: Vec<usize>,
}

/// Link-state messages in transit over an edge, towards one of its ends.
type Queue = VecDeque<(u64, LinkMessage)>;

/// Scheduled work. Events of the same time are processed in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    /// Messages arrive at one end of an edge.
    Arrival { edge: usize, side: usize },
    /// A broker has noticed a change of one of its edges.
    Wake { node: usize },
}

/// Moment at which brokers compute their routes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Routing {
    /// After each batch of messages, as a node does.
    AfterEachBatch,
    /// Once, when the mesh is idle.
    AtEnd,
}

/// All brokers, and messages in transit.
#[derive(Debug)]
pub struct Mesh {
    edges: Vec<Ends>,
    delays: Vec<u64>,
    up: Vec<bool>,
    sets: Vec<BTreeSet<usize>>,
    nodes: Vec<Option<Node>>,
    queues: Vec<[Queue; 2]>,
    /// Pending events with their times, earliest first.
    due: BinaryHeap<Reverse<(u64, Event)>>,
    now: u64,
    cost: Cost,
}

impl Mesh {
    /// Returns brokers joined by `edges`, all of them down, with `tenants` tenants.
    #[must_use]
    pub fn build(random: &mut Random, nodes: usize, edges: Vec<Ends>, tenants: usize) -> Option<Self> {
        let head = fabric::large_head("scale", nodes, &edges)?;
        let mut set = || (0..edges.len()).filter(|_| random.chance(SET_PERCENT)).collect();
        let sets: Vec<BTreeSet<usize>> = (0..SETS.min(tenants)).map(|_| set()).collect();
        let section = |tenant: usize| {
            let mut section = Section::new(TenantId::parse(&format!("tenant{tenant}")).ok()?, [0; 32]);
            let allowed = sets.get(tenant % SETS)?.iter();
            section.edges = allowed.filter_map(|edge| head.edges.get(*edge)).map(|edge| edge.name.clone()).collect();
            Some(Arc::new(section))
        };
        let sections: Vec<Arc<Section>> = (0..tenants).filter_map(section).collect();
        let node = |entry: &NodeEntry| {
            let (edges, own) = fabric::edges_of(&head, &entry.node);
            let tenants = Arc::new(Tenants::new(sections.clone()));
            let crypto = FakeLinkCrypto::boxed(&entry.node, 1);
            let control = Control::new(&entry.node, 1, &head, Arc::clone(&tenants), own, crypto)?;
            Some(Some(Node { control, tenants, edges }))
        };
        let nodes = head.nodes.iter().map(node).collect::<Option<_>>()?;
        let delays = edges.iter().map(|_| random.between(1, DELAY_MS) as u64).collect();
        Some(Self {
            delays,
            up: vec![false; edges.len()],
            sets,
            nodes,
            queues: edges.iter().map(|_| Default::default()).collect(),
            due: BinaryHeap::new(),
            now: 0,
            cost: Cost::default(),
            edges,
        })
    }

    /// Returns the number of edges.
    pub const fn edges(&self) -> usize {
        self.edges.len()
    }

    /// Returns the number of edges of a broker.
    #[must_use]
    pub fn degree(&self, node: usize) -> usize {
        self.edges.iter().filter(|ends| ends.contains(&node)).count()
    }

    /// Brings all edges up at once.
    ///
    /// # Errors
    /// Fails if brokers do not learn the correct state.
    pub fn bring_up(&mut self) -> Result<Cost, Violation> {
        // Routes are computed once, at the end: this step measures only the exchange of link state.
        let up = true;
        self.change(0..self.edges.len(), up, Routing::AtEnd)
    }

    /// Takes one edge down or brings it up again. Both ends notice it at once.
    ///
    /// # Errors
    /// Fails if brokers do not learn the correct state.
    pub fn switch(&mut self, edge: usize, up: bool) -> Result<Cost, Violation> {
        self.change([edge], up, Routing::AfterEachBatch)
    }

    /// Brings edges up or down, runs the brokers until they are idle, and checks the result.
    fn change(
        &mut self,
        edges: impl IntoIterator<Item = usize>,
        up: bool,
        routing: Routing,
    ) -> Result<Cost, Violation> {
        for edge in edges {
            self.set_edge_state(edge, up);
        }
        self.run_until_idle(routing)?;
        if routing == Routing::AtEnd {
            for node in self.nodes.iter_mut().flatten() {
                drop(node.control.commit());
            }
        }
        self.check()?;
        Ok(std::mem::take(&mut self.cost))
    }

    /// Crashes a broker. Its neighbours notice it by its silence.
    ///
    /// # Errors
    /// Fails if brokers do not learn the correct state.
    pub fn kill(&mut self, node: usize) -> Result<Cost, Violation> {
        self.nodes[node] = None;
        self.now += SILENT_MS_MIN;
        let edges: Vec<usize> = (0..self.edges.len()).filter(|edge| self.edges[*edge].contains(&node)).collect();
        let up = false;
        let cost = self.change(edges, up, Routing::AfterEachBatch)?;
        Ok(Cost { millis: cost.millis + SILENT_MS_MIN, ..cost })
    }

    fn set_edge_state(&mut self, edge: usize, up: bool) {
        self.up[edge] = up;
        self.queues[edge] = Default::default();
        for node in self.edges[edge] {
            let Some(broker) = &mut self.nodes[node] else { continue };
            let Some(key) = key_of(&broker.edges, edge) else { continue };
            if up {
                let carries = |tenant: &u32| {
                    let set = usize::try_from(*tenant).ok().and_then(|tenant| self.sets.get(tenant % SETS));
                    set.is_some_and(|set| set.contains(&edge))
                };
                let all = 0..u32::try_from(broker.tenants.iter().count()).unwrap_or(0);
                let effective: TenantSet = all.filter(carries).map(TenantKey).collect();
                broker.control.edge_up(key, effective, 1);
            } else {
                broker.control.edge_down(key);
            }
            self.due.push(Reverse((self.now, Event::Wake { node })));
        }
    }

    /// Runs the brokers until all are idle.
    fn run_until_idle(&mut self, routing: Routing) -> Result<(), Violation> {
        let begun = self.now;
        while let Some(Reverse((time, ..))) = self.due.peek().copied() {
            self.now = self.now.max(time);
            let mut touched = BTreeSet::new();
            while let Some(Reverse((time, event))) = self.due.peek().copied()
                && time <= self.now
            {
                self.due.pop();
                match event {
                    Event::Arrival { edge, side } => touched.extend(self.arrive(edge, side)?),
                    Event::Wake { node } => {
                        touched.insert(node);
                    }
                }
            }
            for node in touched {
                self.send(node, routing);
            }
        }
        self.cost.millis = self.now - begun;
        Ok(())
    }

    /// Processes messages that have arrived at one end of an edge. Returns the broker at this end.
    fn arrive(&mut self, edge: usize, side: usize) -> Result<Option<usize>, Violation> {
        let node = self.edges[edge][side];
        let queue = &mut self.queues[edge][side];
        let Some(broker) = &mut self.nodes[node] else { return Ok(None) };
        let Some(key) = key_of(&broker.edges, edge) else { return Ok(None) };
        while queue.front().is_some_and(|(time, _)| *time <= self.now) {
            let Some((_, message)) = queue.pop_front() else { break };
            let taken = broker.control.on_link_message(key, message);
            ensure!(taken.is_ok(), "broker {node} refuses link state: {taken:?}");
        }
        Ok(Some(node))
    }

    /// Publishes a broker's routes and sends new link state to its neighbours.
    fn send(&mut self, node: usize, routing: Routing) {
        let Some(broker) = &mut self.nodes[node] else { return };
        if routing == Routing::AfterEachBatch {
            drop(broker.control.commit());
            self.cost.commits += 1;
        }
        for (number, edge) in (0u32..).zip(&broker.edges) {
            let key = EdgeKey(number);
            let Some(side) = self.edges[*edge].iter().position(|end| *end != node) else {
                continue;
            };
            let queue = &mut self.queues[*edge][side];
            let arrival = self.now + self.delays[*edge];
            while broker.control.topology().has_messages(key) {
                for message in broker.control.topology_mut().take_messages(key, LINK_RECORDS_AT_ONCE) {
                    let is_state = matches!(message, LinkMessage::Record(LinkRecord::State { .. }));
                    self.cost.records += u64::from(is_state);
                    queue.push_back((arrival, message));
                    self.due.push(Reverse((arrival, Event::Arrival { edge: *edge, side })));
                }
            }
        }
    }

    /// Checks that every broker has the correct state of every edge, and that a sample of brokers has correct routes.
    fn check(&self) -> Result<(), Violation> {
        for (number, node) in self.nodes.iter().enumerate() {
            let Some(node) = node else { continue };
            for ((name, _, cost), up) in node.control.topology().edges().zip(&self.up) {
                ensure!(cost.is_some() == *up, "broker {number} holds {name} to cost {cost:?}, while up is {up}");
            }
            if number % self.nodes.len().div_ceil(SAMPLES) == 0 {
                self.check_routes(number, node)?;
            }
        }
        Ok(())
    }

    fn check_routes(&self, number: usize, node: &Node) -> Result<(), Violation> {
        for (set, tenant) in self.sets.iter().zip(node.tenants.iter()) {
            let usable = self.edges.iter().enumerate().filter(|(edge, _)| set.contains(edge));
            let usable = usable.filter(|(edge, _)| self.up[*edge]);
            let ways = graph::path_costs(self.nodes.len(), number, usable.map(|(_, ends)| (*ends, 1)));
            let table = tenant.table();
            for (target, cost) in ways.iter().enumerate().filter(|(target, _)| *target != number) {
                let index = BrokerIndex(u32::try_from(target).unwrap_or(u32::MAX));
                let known = table.routes().hop(index).map(|hop| hop.cost);
                ensure!(known == *cost, "broker {number} reaches {target} at {known:?}, not at {cost:?}");
            }
        }
        Ok(())
    }
}
