//! Warns when a broker's own `node.toml` no longer matches its settings in the *plan*, the file that describes the
//! fabric.
//!
//! Only a first join or `glocal init` copies them. A broker never fetches configuration, so each later change needs a
//! step at its site.

use std::collections::BTreeMap;
use std::net::IpAddr;

use glocal_config::Config;
use glocal_core::listener::Ports;
use glocal_enroll::api::NodeSettings;
use glocal_fabric::Plan;
use glocal_fabric::plan::NodePlan;
use glocal_fabric::words::join;

/// Values in the form of TOML, by their keys in a configuration.
type Values = BTreeMap<String, String>;

/// Returns a warning for each broker whose configuration must follow a change of the plan. `has_own_file` selects the
/// brokers.
pub(super) fn warnings(old: &Plan, new: &Plan, has_own_file: impl Fn(&NodePlan) -> bool) -> Vec<String> {
    let of_node = |node: &NodePlan| values(node.role.as_str(), node.listen, node.ports, &node.ops_listen);
    let warning = |node: &NodePlan| {
        let before = old.node(&node.id)?;
        let edits = edits(&of_node(before), &of_node(node)).filter(|_| has_own_file(before))?;
        Some(format!(
            "the plan does not change the node.toml with which {} runs; unless that is done, {edits} there, and restart that broker",
            node.id
        ))
    };
    new.nodes.iter().filter_map(warning).collect()
}

/// Returns the edits that give a configuration the settings of the plan, or `None` if it has them.
#[must_use]
pub fn missing_edits(config: &Config, planned: &NodeSettings) -> Option<String> {
    let ops_listen = config.ops_listen.map_or_else(|| "off".to_owned(), |address| address.to_string());
    let present = values(config.role.as_str(), config.listen_address, config.ports, &ops_listen);
    edits(&present, &values(&planned.role, planned.listen, planned.ports, &planned.ops_listen))
}

fn values(role: &str, listen: IpAddr, ports: Ports, ops_listen: &str) -> Values {
    let mut values: Values =
        ports.iter().map(|(listener, port)| (listener.key().to_owned(), port.to_string())).collect();
    for one in ["global", "region", "agent"] {
        values.insert(format!("is_{one}"), (one == role).to_string());
    }
    values.insert("listen_address".to_owned(), format!("\"{listen}\""));
    values.insert("ops_listen".to_owned(), format!("\"{ops_listen}\""));
    values
}

fn edits(old: &Values, new: &Values) -> Option<String> {
    let changed = new.iter().filter(|(key, value)| old.get(*key) != Some(value));
    let set = changed.map(|(key, value)| format!("set {key} = {value}"));
    let removed = old.keys().filter(|key| !new.contains_key(*key)).map(|key| format!("remove {key}"));
    Some(join(set.chain(removed))).filter(|edits| !edits.is_empty())
}
