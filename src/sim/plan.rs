//! Generates the setup (*plan*) of a simulation from its seed: the brokers, the connections (*edges*) between them, and
//! the tenants.

use std::collections::BTreeSet;
use std::sync::Arc;

use glocal_core::access::bundle::{Grant, GrantAccess, Head, Section, SessionStore, Site, StreamTerms};
use glocal_core::limits::EDGE_LANE_BYTES_MAX;
use glocal_core::name::{Label, NodeId, RawFilter, SiteName, TenantId};
use glocal_core::queue::sched::{ClassConfig, HdwrrConfig};

use crate::fabric;
use crate::graph;
use crate::random::Random;

/// Set of tenants by number.
pub(crate) type Tenants = BTreeSet<usize>;

/// Maximum delay of an edge in one direction, in microseconds. It is small, because a first publish waits at most a
/// second for the interest of other brokers, and that takes a round trip over several edges.
const DELAY_MICROS_MAX: usize = 60_000;

/// Edge between two brokers, with the tenants that each side and the bundle allow.
#[derive(Clone, Debug)]
pub(crate) struct PlannedEdge {
    /// Name.
    pub(crate) name: String,
    /// Ends, the smaller number first.
    pub(crate) ends: [usize; 2],
    /// Tenants that the bundle allows.
    pub(crate) bundle: Tenants,
    /// Tenants that each end's configuration allows.
    pub(crate) configured: [Tenants; 2],
    /// Metric in each end's configuration, which is added to the cost.
    pub(crate) metrics: [u32; 2],
    /// Rate that the plan states. It affects only the edge's cost.
    pub(crate) stated_bits_per_s: Option<u64>,
    /// Minimum delay in one direction, in microseconds.
    pub(crate) delay_micros: u64,
}

impl PlannedEdge {
    /// Returns the tenants that may cross the edge. All checks compare with this set.
    pub(crate) fn effective(&self) -> Tenants {
        let [a, b] = &self.configured;
        self.bundle.iter().filter(|t| a.contains(t) && b.contains(t)).copied().collect()
    }

    /// Returns the least cost of the edge: one for the hop, plus the larger metric.
    pub(crate) const fn cost(&self) -> u32 {
        let [a, b] = self.metrics;
        1 + if a > b { a } else { b }
    }
}

/// Plan of one simulation.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// Brokers by number.
    pub(crate) nodes: Vec<NodeId>,
    /// Edges by number.
    pub(crate) edges: Vec<PlannedEdge>,
    /// Tenants by number. The last one belongs to the superusers.
    pub(crate) tenants: Vec<TenantId>,
    /// Weights of the first tenants. The others have the default weight.
    pub(crate) weights: Vec<u32>,
    /// Home of the first tenant, if it has no sites.
    pub(crate) home: Option<usize>,
    /// Brokers with a site of the first tenant, whose home is then the first broker.
    pub(crate) sites: Vec<usize>,
    /// Brokers with a session store of the first tenant, whose home is then the first broker, too.
    pub(crate) session_stores: Vec<usize>,
    /// True if these sites are confined.
    pub(crate) confines_sites: bool,
    payload_bytes_max: u32,
    /// Maximum size of a lane of an edge in bytes. Small lanes overflow.
    pub(crate) lane_bytes_max: usize,
    /// True if there are superusers.
    pub(crate) superusers: bool,
    /// True if bridges break and brokers crash.
    pub(crate) faults: bool,
    /// True if there are malicious peers.
    pub(crate) liars: bool,
    /// For each tenant and broker, the cost to every broker.
    path_costs: Vec<Vec<Vec<Option<u32>>>>,
}

impl Plan {
    /// Draws a plan.
    pub(crate) fn draw(random: &mut Random) -> Self {
        let node_count = random.between(2, 7);
        let tenants = tenant_ids(random.between(2, 4));
        let ends = graph::draw(random, node_count);
        let has_delays = random.chance(20);
        let has_narrow_configurations = random.chance(50);
        let edges = ends
            .into_iter()
            .enumerate()
            .map(|(number, ends)| {
                let mut metric = || if random.chance(30) { u32::try_from(random.below(50)).unwrap_or(0) } else { 0 };
                let metrics = [metric(), metric()];
                let delay_micros = if has_delays { random.below(DELAY_MICROS_MAX) as u64 } else { 0 };
                let mut subset = |percent| (0..tenants.len()).filter(|_| random.chance(percent)).collect::<Tenants>();
                let bundle = subset(75);
                let configured =
                    if has_narrow_configurations { [subset(90), subset(90)] } else { [subset(100), subset(100)] };
                PlannedEdge {
                    name: format!("e{number}"),
                    ends,
                    bundle,
                    configured,
                    metrics,
                    stated_bits_per_s: None,
                    delay_micros,
                }
            })
            .collect();
        let nodes = node_ids(node_count);
        let has_small_lanes = random.chance(25);
        let mut plan = Self {
            nodes,
            edges,
            tenants,
            weights: Vec::new(),
            home: None,
            sites: Vec::new(),
            session_stores: Vec::new(),
            confines_sites: false,
            payload_bytes_max: 256 * 1024,
            lane_bytes_max: if has_small_lanes { random.between(2_000, 30_000) } else { EDGE_LANE_BYTES_MAX },
            superusers: random.chance(40),
            faults: random.chance(60),
            liars: random.chance(40),
            path_costs: Vec::new(),
        };
        plan.compute_path_costs();
        plan
    }

    /// Returns a plan without faults, with one tenant for each weight. All edges carry these tenants.
    #[cfg(test)]
    pub(crate) fn fixed(edges: &[graph::Ends], weights: &[u32]) -> Self {
        let all = || (0..weights.len()).collect::<Tenants>();
        let edge = |(number, ends): (usize, &graph::Ends)| PlannedEdge {
            name: format!("e{number}"),
            ends: *ends,
            bundle: all(),
            configured: [all(), all()],
            metrics: [0; 2],
            stated_bits_per_s: None,
            delay_micros: 0,
        };
        let last_node = edges.iter().flatten().copied().max().unwrap_or(0);
        let mut plan = Self {
            nodes: node_ids(last_node + 1),
            edges: edges.iter().enumerate().map(edge).collect(),
            tenants: tenant_ids(weights.len()),
            weights: weights.to_vec(),
            home: None,
            sites: Vec::new(),
            session_stores: Vec::new(),
            confines_sites: false,
            payload_bytes_max: glocal_core::limits::MAX_PAYLOAD_BYTES_DEFAULT,
            lane_bytes_max: EDGE_LANE_BYTES_MAX,
            superusers: false,
            faults: false,
            liars: false,
            path_costs: Vec::new(),
        };
        plan.compute_path_costs();
        plan
    }

    /// Computes the costs of all paths. Must be called after each change of the edges.
    pub(crate) fn compute_path_costs(&mut self) {
        let costs: Vec<u32> = self.edges.iter().map(PlannedEdge::cost).collect();
        self.compute_path_costs_with(&costs);
    }

    /// Computes the costs of all paths from the given cost of each edge.
    pub(crate) fn compute_path_costs_with(&mut self, costs: &[u32]) {
        let ways_of = |tenant| (0..self.nodes.len()).map(|from| self.path_costs_from(from, tenant, costs)).collect();
        self.path_costs = (0..self.tenants.len()).map(ways_of).collect();
    }

    /// Returns true if lanes are so large that they never overflow.
    pub(crate) const fn has_large_lanes(&self) -> bool {
        self.lane_bytes_max == EDGE_LANE_BYTES_MAX
    }

    /// Returns the tenant that may publish to `c.>` of `tenant`: the next one.
    fn grantee(&self, tenant: usize) -> Option<&TenantId> {
        let next = self.tenants.get((tenant + 1) % self.root());
        if tenant < self.root() { next } else { None }
    }

    /// Returns the tenant that lets the agents of `tenant` publish to `c.>`.
    pub(crate) const fn grantor(&self, tenant: usize) -> usize {
        (tenant + self.root() - 1) % self.root()
    }

    /// Returns the number of the superusers' tenant.
    pub(crate) const fn root(&self) -> usize {
        self.tenants.len() - 1
    }

    /// Returns the head of the bundle.
    pub(crate) fn head(&self) -> Option<Head> {
        let edge = |edge: &PlannedEdge| Some((Label::parse(&edge.name).ok()?, edge.ends));
        let mut head = fabric::head("sim", &self.nodes, self.edges.iter().filter_map(edge))?;
        head.max_payload_bytes = self.payload_bytes_max;
        Some(head)
    }

    /// Returns the sections of the bundle.
    pub(crate) fn sections(&self) -> Vec<Arc<Section>> {
        let section = |(number, id): (usize, &TenantId)| {
            let mut section = Section::new(id.clone(), [0; 32]);
            section.weight = self.weights.get(number).copied().unwrap_or(section.weight);
            let carrying = self.edges.iter().filter(|e| e.bundle.contains(&number));
            section.edges = carrying.filter_map(|e| Label::parse(&e.name).ok()).collect();
            section.grants.extend(self.grantee(number).and_then(grants).into_iter().flatten());
            if let Some(home) = self.home.filter(|_| number == 0) {
                section.set_streams(Some(StreamTerms::new(self.nodes[home].clone())));
            }
            if number == 0 && !(self.sites.is_empty() && self.session_stores.is_empty()) {
                self.add_sites(&mut section);
            }
            Arc::new(section)
        };
        self.tenants.iter().enumerate().map(section).collect()
    }

    fn add_sites(&self, section: &mut Section) {
        let site =
            |node: &usize| Some(Site::new(SiteName::parse(&format!("s{node}")).ok()?, self.nodes[*node].clone()));
        section.set_streams(Some(StreamTerms::new(self.nodes[0].clone())));
        section.set_sites(self.sites.iter().filter_map(site).collect());
        let session_store = |node: &usize| {
            let broker = &self.nodes[*node];
            SessionStore { site: Site::new(SiteName::of_broker(broker), broker.clone()), is_isolated: false }
        };
        section.set_session_stores(self.session_stores.iter().map(session_store).collect());
        if self.confines_sites {
            section.confine_sites();
        }
    }

    /// Returns the scheduler's configuration for every edge.
    pub(crate) fn lanes(&self) -> HdwrrConfig {
        HdwrrConfig { classes: ClassConfig::new(self.lane_bytes_max).with_bursts(), ..HdwrrConfig::default() }
    }

    /// Returns the cost from one broker to every broker over edges that carry `tenant`; `None` if there is no path.
    pub(crate) fn distances(&self, from: usize, tenant: usize) -> &[Option<u32>] {
        self.path_costs.get(tenant).and_then(|ways| ways.get(from)).map_or(&[], Vec::as_slice)
    }

    fn path_costs_from(&self, from: usize, tenant: usize, costs: &[u32]) -> Vec<Option<u32>> {
        let carrying = self.edges.iter().zip(costs).filter(|(edge, _)| edge.effective().contains(&tenant));
        graph::path_costs(self.nodes.len(), from, carrying.map(|(edge, cost)| (edge.ends, *cost)))
    }
}

fn node_ids(count: usize) -> Vec<NodeId> {
    (0..count).filter_map(|i| NodeId::parse(&format!("r{i}/n{i}")).ok()).collect()
}

/// Returns the ids of `count` tenants, followed by that of the superusers' tenant.
fn tenant_ids(count: usize) -> Vec<TenantId> {
    let names = (0..count).map(|i| format!("tenant{i}")).chain(["root".to_owned()]);
    names.filter_map(|id| TenantId::parse(&id).ok()).collect()
}

/// Returns the grants for `tenant` to publish to `c.>`, and to send requests to `b.>`.
fn grants(tenant: &TenantId) -> Option<[Grant; 2]> {
    let name = Label::parse("intake").ok()?;
    let filter = RawFilter::parse(b"c.>").ok()?;
    let intake = Grant { name, tenant: tenant.clone(), access: GrantAccess::Write, filter, expires: None };
    let name = Label::parse("service").ok()?;
    let filter = RawFilter::parse(b"b.>").ok()?;
    let service = Grant { name, access: GrantAccess::Request, filter, ..intake.clone() };
    Some([intake, service])
}
