//! Finds the brokers whose release would ignore the rates and metrics that the plan sets for their edges and lines.

use std::collections::BTreeSet;

use glocal_core::access::bundle::{EDGE_TRAFFIC, LINES, TrafficByEnd};
use glocal_core::name::NodeId;
use glocal_fabric::Plan;
use glocal_fabric::plan::{brokers_with_new_lines, brokers_with_new_traffic};
use glocal_fabric::words::join;

use super::{ChangeError, Directory, reports};

/// Refuses a change that gives such brokers new settings. Existing settings never delay another change.
pub(super) fn check(directory: &Directory, old: &Plan, new: &Plan) -> Result<(), ChangeError> {
    let brokers = ignoring_edge_traffic(directory, &old.edge_traffic(), new);
    if !brokers.is_empty() {
        return Err(ChangeError::OldEnds(brokers));
    }
    // Only the broker behind a line must support lines. Its status names the peers that ignore the line.
    let brokers = without_support(directory, new, brokers_with_new_lines(&old.lines(), &new.lines()), LINES);
    if brokers.is_empty() { Ok(()) } else { Err(ChangeError::OldLines(brokers)) }
}

/// Returns a warning if a broker ignores its traffic settings, because it joined with an earlier release or was
/// downgraded.
pub(super) fn warning(directory: &Directory, plan: &Plan) -> Option<String> {
    let mut brokers = ignoring_edge_traffic(directory, &TrafficByEnd::new(), plan);
    // Brokers with copied files never report, and the operator has vouched for them.
    brokers.retain(|broker| reports::read(directory, broker).is_some());
    if brokers.is_empty() {
        return None;
    }
    let names = join(brokers.iter());
    Some(format!("releases before 0.10.0 ignore the rates and metrics of the plan's edges; upgrade {names}"))
}

/// Returns the brokers that would ignore the traffic settings that `plan` adds to `before`.
fn ignoring_edge_traffic(directory: &Directory, before: &TrafficByEnd, plan: &Plan) -> Vec<NodeId> {
    without_support(directory, plan, brokers_with_new_traffic(before, &plan.edge_traffic()), EDGE_TRAFFIC)
}

/// Returns the `brokers` that have not reported support for an extension.
fn without_support(directory: &Directory, plan: &Plan, brokers: BTreeSet<&NodeId>, extension: u16) -> Vec<NodeId> {
    brokers
        .into_iter()
        .filter_map(|broker| plan.node(broker))
        .filter(|node| !node.is_controller())
        .filter(|node| !reports::supports(node, reports::read(directory, &node.id).as_ref(), extension))
        .map(|node| node.id.clone())
        .collect()
}
