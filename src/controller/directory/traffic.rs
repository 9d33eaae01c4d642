//! Finds the brokers whose release would ignore the rates and metrics that the plan sets for their edges.

use glocal_core::access::bundle::{EDGE_TRAFFIC, TrafficByEnd};
use glocal_core::name::NodeId;
use glocal_fabric::Plan;
use glocal_fabric::plan::brokers_with_new_traffic;
use glocal_fabric::words::join;

use super::{ChangeError, Directory, reports};

/// Refuses a change that gives such brokers new settings. Existing settings never delay another change.
pub(super) fn check(directory: &Directory, old: &Plan, new: &Plan) -> Result<(), ChangeError> {
    let brokers = too_old(directory, &old.edge_traffic(), new);
    if brokers.is_empty() { Ok(()) } else { Err(ChangeError::OldEnds(brokers)) }
}

/// Returns a warning if a broker ignores its settings. It has then joined with an earlier release, or gone back to one.
pub(super) fn warning(directory: &Directory, plan: &Plan) -> Option<String> {
    let mut brokers = too_old(directory, &TrafficByEnd::new(), plan);
    // Brokers with copied files never report, and the operator has vouched for them.
    brokers.retain(|broker| reports::read(directory, broker).is_some());
    let names = join(brokers.iter());
    (!brokers.is_empty())
        .then(|| format!("releases before 0.10.0 ignore the rates and metrics of the plan's edges; upgrade {names}"))
}

fn too_old(directory: &Directory, before: &TrafficByEnd, plan: &Plan) -> Vec<NodeId> {
    let after = plan.edge_traffic();
    brokers_with_new_traffic(before, &after)
        .into_iter()
        .filter_map(|broker| plan.node(broker))
        .filter(|node| !node.is_controller())
        .filter(|node| !reports::knows(node, reports::read(directory, &node.id).as_ref(), EDGE_TRAFFIC))
        .map(|node| node.id.clone())
        .collect()
}
