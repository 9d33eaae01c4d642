//! Warns when a regenerated broker configuration gets another address, to listen on or to dial, only because a default
//! has changed between releases.
//!
//! The first release listened on `127.0.0.1`, and served metrics on any free port. If a configuration still has one of
//! these values and the plan omits the setting, the value changes although the plan has not changed.

use glocal_core::listener::Listener;
use glocal_core::name::HostPort;

use crate::plan::{EdgePlan, NodePlan, Plan};

const FORMER_LISTEN: &str = "127.0.0.1";
const FORMER_OPS_LISTEN: &str = "127.0.0.1:0";

/// Returns a warning for each former default in the configuration `old` that the plan replaces.
pub(crate) fn changes(plan: &Plan, node: &NodePlan, old: &str) -> Vec<String> {
    let old: toml::Table = old.parse().unwrap_or_default();
    let has = |key: &str, value: &str| old.get(key).and_then(toml::Value::as_str) == Some(value);
    let owner = format!("broker '{}'", node.id);
    let mut warnings = Vec::new();
    let listen = node.listen.to_string();
    if plan.omitted.listen.contains(&node.id) && has("listen_address", FORMER_LISTEN) && listen != FORMER_LISTEN {
        let effect = if node.listen.is_unspecified() { ", which opens its ports to other machines" } else { "" };
        warnings.push(warning(&owner, "listen", FORMER_LISTEN, &listen, &format!("{effect} after a restart")));
    }
    if plan.omitted.ops_listen.contains(&node.id)
        && has("ops_listen", FORMER_OPS_LISTEN)
        && node.ops_listen != FORMER_OPS_LISTEN
    {
        warnings.push(warning(&owner, "ops_listen", FORMER_OPS_LISTEN, &node.ops_listen, " after a restart"));
    }
    for edge in plan.edges.iter().filter(|edge| edge.dial == node.id && plan.omitted.address.contains(&edge.name)) {
        let Some(former) = former_address(plan, edge) else { continue };
        if former != edge.address && dialled(&old, edge) == Some(&former) {
            warnings.push(warning(&format!("edge '{}'", edge.name), "address", &former, &edge.address, ""));
        }
    }
    warnings
}

fn warning(owner: &str, key: &str, former: &str, new: &str, effect: &str) -> String {
    format!(
        "{owner}: the default of {key} changes from {former} to {new}{effect}; to keep the old value, set {key} = \
         \"{former}\" in the plan"
    )
}

/// Returns the address that the first release would have chosen for an edge.
fn former_address(plan: &Plan, edge: &EdgePlan) -> Option<String> {
    let accept = plan.nodes.iter().find(|node| node.id == edge.accept)?;
    let host = if plan.omitted.listen.contains(&accept.id) {
        FORMER_LISTEN.to_owned()
    } else if accept.listen.is_unspecified() {
        accept.hosts.first()?.clone()
    } else {
        accept.listen.to_string()
    };
    Some(HostPort::new(&host, accept.ports.port_or_zero(Listener::Bridge)).ok()?.to_string())
}

/// Returns the address that a configuration dials for an edge.
fn dialled<'c>(config: &'c toml::Table, edge: &EdgePlan) -> Option<&'c str> {
    let is_named = |table: &&toml::Value| table.get("name").and_then(toml::Value::as_str) == Some(edge.name.as_str());
    config.get("edges")?.as_array()?.iter().find(is_named)?.get("addresses")?.get(0)?.as_str()
}
