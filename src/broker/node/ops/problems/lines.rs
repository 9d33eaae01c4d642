//! Finds the cases in which tenants' weights have no effect, because edges share a link (*line*) whose rate the plan
//! does not state.

use glocal_core::outcome::ClientNames;
use glocal_core::text::BitRate;
use glocal_protocol::health::Reason;
use glocal_protocol::problems::Problem;

use super::facts::{Facts, OwnEdge};
use super::mesh::level_of_congestion;

/// Returns a problem if edges seem to share a line that the plan does not state. The signs are several edges that are
/// full at the same time, or heavy packet loss on a full edge, as when many bridges compete for one buffer.
pub(super) fn find(facts: &Facts) -> Option<Problem> {
    // The total rate would reveal the traffic of other tenants.
    if facts.is_for_one_tenant {
        return None;
    }
    let is_suspect = |edge: &&OwnEdge| edge.filled_by.is_some() && !edge.has_known_line && !edge.is_at_own_rate;
    let full: Vec<_> = facts.mesh.own_edges.iter().filter(is_suspect).collect();
    if full.len() < 2 && !full.iter().any(|edge| edge.is_window_capped) {
        return None;
    }
    let full_ms = full.iter().filter_map(|edge| edge.filled_by.as_ref()).map(|(_, full_ms)| *full_ms).max()?;
    let title = "Edges seem to share a full line";
    let cause = "Weights do not hold between edges unless the plan states their line. Set uplink_rate and downlink_rate \
                 on the [[node]] behind it, 5 % below its capacity. Set own_line on an edge that shares no line.";
    let level = level_of_congestion(facts, full_ms);
    let mut problem = Problem::new(level, Reason::LineUnstated, title, cause, facts.glocal_command("edges"));
    // The rate changes, so it stays out of the text that the controller gets.
    let total = BitRate::measured(full.iter().map(|edge| edge.sent_bytes_per_s).sum());
    let names: ClientNames = full.iter().map(|edge| edge.name.clone()).collect();
    problem.cause.push_str(&format!(" This broker sends {total} in total on {names}."));
    Some(problem.since(Some(full_ms / 1000)))
}
