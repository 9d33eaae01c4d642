//! Finds the case in which tenants' weights have no effect on a link that edges share (*line*), although the broker has
//! searched for its rate.

use glocal_core::outcome::ClientNames;
use glocal_core::text::BitRate;
use glocal_protocol::health::Reason;
use glocal_protocol::problems::Problem;

use super::facts::Facts;
use super::mesh::level_of_congestion;

/// Returns a problem if the shares stay wrong. Trials also fail on separate links, where nothing is wrong. So several
/// full edges must lose many packets as well, as they do behind one policer.
pub(super) fn find(facts: &Facts) -> Option<Problem> {
    // The total rate would reveal the traffic of other tenants.
    if facts.is_for_one_tenant || !facts.mesh.is_uplink_unfair {
        return None;
    }
    let full: Vec<_> = facts.mesh.own_edges.iter().filter(|edge| edge.filled_by.is_some() && edge.is_overrun).collect();
    if full.len() < 2 {
        return None;
    }
    let full_ms = full.iter().filter_map(|edge| edge.filled_by.as_ref()).map(|(_, full_ms)| *full_ms).max()?;
    let title = "Weights do not hold on a full line";
    let cause = "Several edges lose many packets, and the broker cannot find the rate of their line. Set uplink_rate on \
                 its [[node]], 5 % below the line's capacity. Set own_line on an edge that shares no line.";
    let level = level_of_congestion(facts, full_ms);
    let mut problem = Problem::new(level, Reason::LineUnfair, title, cause, facts.glocal_command("edges"));
    // The rate changes, so it stays out of the text that the controller gets.
    let total = BitRate::measured(full.iter().map(|edge| edge.sent_bytes_per_s).sum());
    let names: ClientNames = full.iter().map(|edge| edge.name.clone()).collect();
    problem.cause.push_str(&format!(" This broker sends {total} in total on {names}."));
    Some(problem.since(Some(full_ms / 1000)))
}
