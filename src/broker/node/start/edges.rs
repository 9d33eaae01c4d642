//! Completes the configured *edges*, this broker's links to other brokers, from the bundle.

use std::collections::BTreeMap;

use glocal_config::{Config, EdgeConfig, EdgeMode, Location, Note, Problem, TenantSet};
use glocal_core::access::bundle::{Bundle, EdgeEntry, EdgeTraffic};
use glocal_core::limits::{EDGE_BYTES_DEFAULT, EDGE_LANE_BYTES_MAX};
use glocal_core::mesh::stated_path::{StatedEnd, StatedPath};
use glocal_core::name::{Label, NodeId};

/// Line number of an item that is not in the configuration file.
const NO_LINE: usize = 0;

/// Completes the edges of the configuration from the bundle. Moves edges that the bundle does not contain for this node
/// to [`Config::unknown_edges`], until the bundle contains them or the configuration removes them.
///
/// A configuration without `[[edges]]` gets all edges of the node, with `global_controller_host` as their address. The
/// bundle does not record which edge leads to a global. If there are several edges, all use this address, and the
/// certificate of the responding broker selects one.
pub(crate) fn with_known_edges(mut config: Config, bundle: &Bundle) -> Config {
    let own = config.node.clone();
    let peer = |edge: &EdgeEntry| if edge.a == own { edge.b.clone() } else { edge.a.clone() };
    if config.uses_edges_of_bundle {
        config.edges = bundle.edges_of(&own).map(|edge| edge_of_bundle(edge.name.clone(), peer(edge))).collect();
    }
    let is_known =
        |edge: &EdgeConfig| bundle.edges_of(&own).any(|entry| entry.name == edge.name && peer(entry) == edge.peer);
    let (known, unknown) = std::mem::take(&mut config.edges).into_iter().partition(is_known);
    config.edges = known;
    config.unknown_edges = unknown;

    let complete = |edge: &EdgeConfig| EdgeConfig {
        addresses: config.addresses_of(edge),
        tunnels: config.tunnels_of(edge),
        ..edge.clone()
    };
    config.edges = config.edges.iter().map(complete).collect();

    let omitted = bundle.edges_of(&own).filter(|edge| config.edges.iter().all(|listed| listed.name != edge.name));
    config.disabled_edges = omitted.map(|edge| edge_of_bundle(edge.name.clone(), peer(edge))).collect();

    apply_plan(&mut config, bundle);
    config
}

/// Adds the plan's rates, lines and metrics to the configuration and its edges.
fn apply_plan(config: &mut Config, bundle: &Bundle) {
    let own = config.node.clone();
    let traffic = bundle.edge_traffic();
    let lines = bundle.lines();
    let counts = edge_counts(bundle);
    config.line = lines.rates.get(&own).copied().unwrap_or_default();
    for edge in &mut config.edges {
        let planned = |broker: &NodeId| traffic.get(&(edge.name.clone(), broker.clone())).copied().unwrap_or_default();
        let [own_traffic, peer_traffic] = [&own, &edge.peer].map(planned);
        add_planned_traffic(edge, own_traffic);
        let unknown = edge.tenants.exact().filter(|id| !id.is_shared() && bundle.section(id.as_str()).is_none());
        edge.unknown_tenants = unknown.cloned().collect();
        edge.has_own_line = lines.own_edges.contains(&edge.name);
        let end = |broker: &NodeId, rate_bits_per_s| StatedEnd {
            rate_bits_per_s,
            line: lines.of_end(&edge.name, broker),
            edges: counts.get(broker).copied().unwrap_or(0),
        };
        edge.path = StatedPath {
            own: end(&own, edge.rate_bits_per_second),
            peer: end(&edge.peer, peer_traffic.rate_bits_per_s),
        };
    }
}

/// Returns the number of edges of each broker that has any.
fn edge_counts(bundle: &Bundle) -> BTreeMap<&NodeId, usize> {
    let mut counts = BTreeMap::new();
    for end in bundle.head().edges.iter().flat_map(|edge| [&edge.a, &edge.b]) {
        *counts.entry(end).or_default() += 1;
    }
    counts
}

/// Applies the plan's traffic settings to an edge. Where the configuration also has a value, the stricter one wins.
fn add_planned_traffic(edge: &mut EdgeConfig, planned: EdgeTraffic) {
    let traffic = planned.stricter(EdgeTraffic {
        rate_bits_per_s: edge.rate_bits_per_second,
        tenant_rate_bits_per_s: edge.tenant_rate_bits_per_second,
        metric: edge.metric,
        is_drained: false,
    });
    edge.rate_bits_per_second = traffic.rate_bits_per_s;
    edge.tenant_rate_bits_per_second = traffic.tenant_rate_bits_per_s;
    edge.metric = traffic.metric;
    edge.is_drained = traffic.is_drained;
}

/// Returns the default configuration of an edge that only the bundle defines.
fn edge_of_bundle(name: Label, peer: NodeId) -> EdgeConfig {
    EdgeConfig {
        name,
        peer,
        addresses: Vec::new(),
        tunnels: Vec::new(),
        tenants: TenantSet::all(),
        mode: EdgeMode::Shared,
        rate_bits_per_second: None,
        tenant_rate_bits_per_second: None,
        metric: 0,
        path: StatedPath::default(),
        has_own_line: false,
        is_drained: false,
        unknown_tenants: Vec::new(),
        lane_bytes_max: EDGE_LANE_BYTES_MAX,
        queue_bytes_max: EDGE_BYTES_DEFAULT,
        certificates: Vec::new(),
        line: NO_LINE,
    }
}

/// Returns remarks about the edges of a completed configuration.
pub(crate) fn remarks(config: &Config) -> Vec<Note> {
    let mut notes = Vec::new();
    for edge in &config.unknown_edges {
        let message =
            format!("'{}' with peer {} is not an edge of this broker in the bundle: ignored", edge.name, edge.peer);
        notes.push(Note { is_warning: true, problem: problem_at(config, edge.line, "edges", message) });
    }

    if !config.disabled_edges.is_empty() {
        let message = format!(
            "the list disables the edges that it omits: {}. Add an [[edges]] table for each, or remove the list and set \
             rates in the plan",
            names(&config.disabled_edges)
        );
        let line = config.edges.first().map_or(NO_LINE, |edge| edge.line);
        notes.push(Note { is_warning: true, problem: problem_at(config, line, "edges", message) });
    }

    for edge in &config.edges {
        for tenant in &edge.unknown_tenants {
            let message = format!(
                "'{}' allows the tenant '{tenant}', which this broker does not serve. Correct the name, or add the tenant \
                 to the edge in the plan",
                edge.name
            );
            notes.push(Note { is_warning: true, problem: problem_at(config, edge.line, "edges.tenants", message) });
        }
    }

    for edge in config.edges.iter().filter(|edge| edge.ignores_weights()) {
        let message = format!(
            "'{}' is dedicated and has no rate, so the network decides the tenants' shares. Weights need a rate on the \
             edge, or an uplink_rate",
            edge.name
        );
        notes.push(Note { is_warning: false, problem: problem_at(config, edge.line, "edges", message) });
    }

    if config.uses_edges_of_bundle && !config.edges.is_empty() {
        notes.extend(default_edge_remarks(config));
    }
    notes
}

/// Returns the remarks for a configuration without `[[edges]]`, which uses the edges of the bundle.
fn default_edge_remarks(config: &Config) -> Vec<Note> {
    let names = names(&config.edges);
    let dialled = match &config.uplink {
        Some(address) => format!("this broker accepts them and dials {address}"),
        None if config.edges.iter().any(EdgeConfig::has_address) => {
            "this broker accepts them and dials the addresses from its controller".to_owned()
        }
        None => "this broker accepts them and dials none".to_owned(),
    };
    let message = format!("none in the file, so those of the bundle are used: {names}; {dialled}");
    let mut notes = vec![Note { is_warning: false, problem: problem_at(config, NO_LINE, "edges", message) }];

    if config.uplink.is_some() && config.edges.len() > 1 {
        let message = format!(
            "the bundle has several edges of this broker, and does not say which one leads to the global: {names}. \
                 This address is tried for each; set the addresses of [[edges]] in a TOML file instead"
        );
        notes.push(Note { is_warning: true, problem: problem_at(config, NO_LINE, "global_controller_host", message) });
    }
    notes
}

fn problem_at(config: &Config, line: usize, key: &str, message: String) -> Problem {
    Problem::new(Location::line(&config.file, line), key, message)
}

fn names(edges: &[EdgeConfig]) -> String {
    let names: Vec<_> = edges.iter().map(|edge| format!("'{}' with peer {}", edge.name, edge.peer)).collect();
    names.join(", ")
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use glocal_core::access::bundle::{Head, Section};
    use glocal_core::access::identity::KeyId;

    use super::*;
    use crate::fixtures;
    use glocal_config::compile;

    const REGION: &str = "regionname=ra\nagentname=n\nis_region=true\n";

    /// Completes a `key=value` file with the edges of a bundle. Broker 1 is `ra/n`.
    fn completed(file: &str, text: &str, edges: &[(&str, usize, usize)]) -> (Config, Vec<String>) {
        let mut head = Head { roots: vec![KeyId([1; 32])], ..fixtures::head(&["g/n", "ra/n", "rb/n"], edges) };
        head.nodes.iter_mut().for_each(|node| node.issuers.push(KeyId([2; 32])));
        let bundle = Bundle::assemble(head, Vec::<(_, Section)>::new()).unwrap();
        let config = compile(text, Path::new(file), &[], []).unwrap().config;
        let config = with_known_edges(config, &bundle);
        let remarks = remarks(&config).iter().map(|note| format!("{} {}", note.is_warning, note.problem)).collect();
        (config, remarks)
    }

    #[test]
    fn a_file_without_edges_uses_those_of_the_bundle() {
        let edges = [("g-ra", 0, 1), ("g-rb", 0, 2)];
        let (config, remarks) = completed("node.ini", REGION, &edges);
        let [edge] = config.edges.as_slice() else { panic!("{:?}", config.edges) };
        assert_eq!((edge.name.as_str(), edge.peer.to_string().as_str()), ("g-ra", "g/n"));
        assert!(edge.addresses.is_empty() && edge.tenants.matches(&fixtures::tenant("acme")));
        assert_eq!(
            remarks,
            [
                "false node.ini: edges: none in the file, so those of the bundle are used: 'g-ra' with peer g/n; this broker \
                 accepts them and dials none"
            ]
        );
        let text = format!("{REGION}global_controller_host=g.example\nglobal_controller_port=32010\n");
        let (config, remarks) = completed("node.ini", &text, &edges);
        assert_eq!(config.edges[0].addresses[0].to_string(), "g.example:32010");
        assert!(remarks.len() == 1 && remarks[0].ends_with("accepts them and dials g.example:32010"), "{remarks:?}");
    }

    #[test]
    fn several_edges_to_one_address_are_named() {
        let text = format!("{REGION}global_controller_host=g.example\nglobal_controller_port=32010\n");
        let (config, remarks) = completed("node.ini", &text, &[("g-ra", 0, 1), ("ra-rb", 1, 2)]);
        assert!(config.edges.iter().all(|edge| edge.addresses.len() == 1));
        assert_eq!(
            remarks[1],
            "true node.ini: global_controller_host: the bundle has several edges of this broker, and does not say which one \
             leads to the global: 'g-ra' with peer g/n, 'ra-rb' with peer rb/n. This address is tried for each; set the \
             addresses of [[edges]] in a TOML file instead"
        );
    }

    #[test]
    fn an_empty_list_of_edges_means_none() {
        let text = "regionname = \"ra\"\nagentname = \"n\"\nis_region = true\nedges = []\n";
        let (config, remarks) = completed("node.toml", text, &[("g-ra", 0, 1)]);
        assert!(config.edges.is_empty());
        assert!(remarks[0].contains("disables the edges that it omits: 'g-ra' with peer g/n."), "{remarks:?}");
    }
}
