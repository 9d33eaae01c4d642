//! Warns about loopback addresses in a plan for several machines. Such addresses can be correct behind tunnels and
//! proxies, so they are not errors.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::name::HostPort;
use glocal_settings::Reader;

use super::shared_port::TUNNEL_SCHEME;
use super::{NodePlan, Plan};
use crate::plan::values::loopback;

/// Warns of brokers that other machines cannot reach, and of edges that dial their own machine instead of the peer's.
pub(super) fn warn_of_loopback(root: &Reader<'_>, plan: &Plan) {
    let tables = root.tables("node");
    let nodes: BTreeMap<_, _> = plan.nodes.iter().zip(&tables).map(|(node, table)| (&node.id, (node, table))).collect();

    // First, the brokers that have a public host but listen only on loopback.
    let mut warned = BTreeSet::new();
    for (node, table) in nodes.values().filter(|(node, _)| node.listen.is_loopback()) {
        let Some(host) = public_hosts(node).next() else { continue };
        if plan.nodes.iter().any(|other| are_on_different_machines(node, other)) {
            table.at_key("listen").warn(format!(
                "{} is a loopback address, so other machines cannot reach '{}' at {host}, and edges to it dial their own \
                 machine; remove the key to listen on all addresses",
node.listen, node.id
));
            warned.insert(&node.id);
        }
    }

    // Then the edges that dial a loopback address. A default address is reported at the accepting broker, unless that
    // broker already has a warning.
    for (edge, table) in plan.edges.iter().zip(root.tables("edge")) {
        let (Some((dial, _)), Some((accept, of_accept))) = (nodes.get(&edge.dial), nodes.get(&edge.accept)) else {
            continue;
        };
        let address = HostPort::parse(edge.address.trim_start_matches(TUNNEL_SCHEME));
        let is_loopback = address.is_ok_and(|address| loopback(address.host()).is_some());
        if !is_loopback || !are_on_different_machines(dial, accept) {
            continue;
        }
        let effect = format!("edge '{}' dials {}, which is the machine of '{}'", edge.name, edge.address, dial.id);
        if table.value("address").is_some() {
            table.at_key("address").warn(format!("{effect}; set an address of '{}', or remove the key", accept.id));
        } else if !warned.contains(&accept.id) {
            let has_listen = of_accept.value("listen").is_some() && accept.listen.is_loopback();
            let (key, more) = if has_listen { ("listen", "remove the key, and ") } else { ("hosts", "") };
            of_accept
                .at_key(key)
                .warn(format!("{effect}; if '{}' runs elsewhere, {more}list its name in hosts", accept.id));
        }
    }
}

/// Returns the hosts of a broker that other machines can dial.
fn public_hosts(node: &NodePlan) -> impl Iterator<Item = &String> {
    node.hosts.iter().filter(|host| loopback(host).is_none())
}

/// Returns true if the hosts of two brokers suggest different machines.
fn are_on_different_machines(one: &NodePlan, other: &NodePlan) -> bool {
    let has_public = public_hosts(one).chain(public_hosts(other)).next().is_some();
    let shares = public_hosts(one).any(|host| public_hosts(other).any(|theirs| theirs.eq_ignore_ascii_case(host)));
    has_public && !shares
}
