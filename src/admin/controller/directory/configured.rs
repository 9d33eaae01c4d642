//! Warns when a broker's own `node.toml` no longer matches its settings in the *plan*, the file that describes the
//! fabric.
//!
//! The settings are copied from the plan only by the first join or by `glocal init`. A broker never fetches its
//! configuration, so each later change needs a manual edit on that broker.

use std::collections::BTreeMap;
use std::net::IpAddr;

use glocal_config::Config;
use glocal_core::listener::Ports;
use glocal_enroll::api::NodeSettings;
use glocal_fabric::Plan;
use glocal_fabric::plan::NodePlan;
use glocal_fabric::words::join;

/// TOML-formatted values, indexed by the name of their setting.
type Values = BTreeMap<String, String>;

/// Returns a warning for each broker whose configuration must be edited to match the new plan. Only brokers for which
/// `has_own_file` returns true are considered.
pub(super) fn warnings(old: &Plan, new: &Plan, has_own_file: impl Fn(&NodePlan) -> bool) -> Vec<String> {
    let of_node = |node: &NodePlan| values(node.role.as_str(), node.listen, node.ports, &node.ops_listen);
    let warning = |node: &NodePlan| {
        let before = old.node(&node.id)?;
        let edits = edits(&of_node(before), &of_node(node))?;
        if !has_own_file(before) {
            return None;
        }
        Some(format!(
            "the plan does not change the node.toml with which {} runs; unless that is done, {edits} there, and restart that broker",
            node.id
        ))
    };
    new.nodes.iter().filter_map(warning).collect()
}

/// Returns the edits that make a configuration match the plan, or `None` if it already matches.
#[must_use]
pub fn missing_edits(config: &Config, planned: &NodeSettings) -> Option<String> {
    let ops_listen = config.ops_listen.map_or_else(|| "off".to_owned(), |address| address.to_string());
    let present = values(config.role.as_str(), config.listen_address, config.ports, &ops_listen);
    edits(&present, &values(&planned.role, planned.listen, planned.ports, &planned.ops_listen))
}

/// Returns a warning if the plan gives a broker ports that its configuration does not open. Tokens, edges and
/// `glocal join` name the plan's ports. Another number is no fault, because a router may forward the port.
#[must_use]
pub fn closed_ports(config: &Config, planned: Ports) -> Option<String> {
    let closed = planned.of_broker().filter(|(listener, _)| config.ports.get(*listener).is_none());
    let settings = join(closed.map(|(listener, port)| format!("{} = {port}", listener.key())));
    if settings.is_empty() {
        return None;
    }
    Some(format!(
        "a port that the plan advertises is closed; add {settings} to this broker's node.toml and restart it, or remove \
         the port from the plan"
    ))
}

fn values(role: &str, listen: IpAddr, ports: Ports, ops_listen: &str) -> Values {
    let mut values: Values =
        ports.iter().map(|(listener, port)| (listener.key().to_owned(), port.to_string())).collect();
    for tier in ["global", "region", "agent"] {
        values.insert(format!("is_{tier}"), (tier == role).to_string());
    }
    values.insert("listen_address".to_owned(), format!("\"{listen}\""));
    values.insert("ops_listen".to_owned(), format!("\"{ops_listen}\""));
    values
}

/// Describes the edits that turn `old` into `new`. Returns `None` if the settings are equal.
fn edits(old: &Values, new: &Values) -> Option<String> {
    let changed = new.iter().filter(|(key, value)| old.get(*key) != Some(value));
    let set = changed.map(|(key, value)| format!("set {key} = {value}"));
    let removed = old.keys().filter(|key| !new.contains_key(*key)).map(|key| format!("remove {key}"));
    let edits = join(set.chain(removed));
    if edits.is_empty() { None } else { Some(edits) }
}
