//! Checks that the *controller* in a fabric's plan, the broker that enrols machines, also signs the rules, and that
//! brokers marked `join` can join through it.

use glocal_settings::Reader;

use super::Plan;

/// Reports a controller that is not the re-signer, and brokers that cannot join.
pub(super) fn check_controller(root: &Reader<'_>, plan: &Plan) {
    let tables = root.tables("node");
    // Tables and nodes have the same order only if every table was valid.
    if tables.len() != plan.nodes.len() {
        return;
    }
    for (table, node) in tables.iter().zip(&plan.nodes) {
        let is_controller = node.is_controller();
        if is_controller && (plan.resigner_is_default || plan.resigner.as_ref() != Some(&node.id)) {
            let text = format!("only the re-signer can be the controller; set resigner = \"{}\"", node.id);
            table.at_key("enroll_port").report(text);
        }
        if node.join && is_controller {
            table.at_key("join").report("the controller has its keys in the fabric's directory; remove the key");
        } else if node.join && plan.controller().is_none() {
            table.at_key("join").report("needs a controller; 'glocal fabric adopt' gives a fabric one");
        }
    }
}
