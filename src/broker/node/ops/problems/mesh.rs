//! Finds problems in the links between brokers (*edges*).
//!
//! A lost broker is critical only at the broker that monitors it: the controller, or every broker of a fabric without a
//! controller. Otherwise one disconnected site would raise an alarm at all others.

use glocal_core::limits::{PROBLEM_ONGOING_MS, RELIABLE_WAIT_MS_MAX};
use glocal_core::outcome::ClientNames;
use glocal_protocol::brokers::BrokerState;
use glocal_protocol::health::Reason;
use glocal_protocol::problems::builder::{Step, counted};
use glocal_protocol::problems::{Level, Problem};
use glocal_protocol::routes::KnownEdge;

use super::facts::{ControllerRelation, Facts, Outage, OwnEdge, SlowPath};
use crate::context::edges::status::Failure;
use crate::limits::PROBLEM_CONNECTING_MS;

pub(super) fn find(facts: &Facts) -> Vec<Problem> {
    let mut found = Vec::new();
    for edge in &facts.mesh.own_edges {
        found.extend(edge.outage.as_ref().and_then(|outage| edge_down(facts, edge, outage)));
        found.extend(edge.failed.iter().map(|(tenant, outage)| connection_down(facts, edge, tenant, outage)));
        found.extend(edge.filled_by.as_ref().map(|(tenant, full_ms)| edge_full(facts, edge, tenant, *full_ms)));
    }
    found.extend(facts.mesh.slow_paths.iter().filter_map(|path| slow_path(facts, path)));
    found.extend(far_brokers(facts));
    found.extend(facts.mesh.far_edges.iter().map(|edge| far_edge(facts, edge)));
    found
}

/// Returns the problem of an edge of this broker that is down. Returns `None` if the loss of its peer is already
/// reported.
fn edge_down(facts: &Facts, edge: &OwnEdge, outage: &Outage) -> Option<Problem> {
    let OwnEdge { name, peer, .. } = edge;
    let is_lost = facts.mesh.lost.contains(peer);
    let has_failed = outage.failure.is_some();
    let level = level_of_outage(facts, peer, outage)?;
    let title = if is_lost {
        format!("Edge {name} is down, and {peer} cannot be reached")
    } else {
        format!("Edge {name} to {peer} is down")
    };
    let state = outage.failure.map_or("connecting", Failure::code);
    let problem = Problem::new(level, Reason::EdgeDown, title, explain(facts, outage), facts.glocal_command("edges"));
    let problem = problem.text(format!("edge {name} to {peer} is down ({state})"));
    let since_s = if has_failed { Some(outage.since_ms / 1000) } else { None };
    Some(problem.since(since_s))
}

/// Returns the level of an edge's outage, or `None` if the entry of its lost peer already covers it.
fn level_of_outage(facts: &Facts, peer: &str, outage: &Outage) -> Option<Level> {
    let is_lost = facts.mesh.lost.contains(peer);
    if is_lost && facts.reports_loss_of(peer) {
        return None;
    }

    let has_failed = outage.failure.is_some();
    let is_new = !has_failed && outage.since_ms < PROBLEM_CONNECTING_MS;
    if is_new || (is_lost && facts.grace.covers(peer)) {
        return Some(Level::Note);
    }
    if !is_lost {
        // Another path still reaches the peer.
        return Some(Level::Warning);
    }

    Some(match facts.controller_relation {
        ControllerRelation::Alone | ControllerRelation::Follower { reaches_controller: false } => Level::Critical,
        ControllerRelation::Controller if is_expected(facts, peer) => Level::critical_if(has_failed),
        // An edge that was never tried may wait for a broker that has not joined.
        ControllerRelation::Follower { .. } if has_failed => Level::Warning,
        ControllerRelation::Controller | ControllerRelation::Follower { .. } => Level::Note,
    })
}

/// Returns false if this controller knows that a broker cannot connect.
fn is_expected(facts: &Facts, broker: &str) -> bool {
    !matches!(facts.state_of(broker), Some(BrokerState::NotJoined | BrokerState::Revoked))
}

fn connection_down(facts: &Facts, edge: &OwnEdge, tenant: &str, outage: &Outage) -> Problem {
    let title = format!("The connection of {tenant} on edge {} is down", edge.name);
    let step = facts.glocal_command(&format!("edges --tenant {tenant}"));
    let is_in_grace = outage.since_ms < facts.grace.fabric_ms || facts.grace.covers(&edge.peer);
    let problem =
        Problem::new(Level::critical_if(!is_in_grace), Reason::ConnectionDown, title, explain(facts, outage), step);
    problem.tenant(tenant).since(Some(outage.since_ms / 1000))
}

fn edge_full(facts: &Facts, edge: &OwnEdge, tenant: &str, full_ms: u64) -> Problem {
    let level = level_of_congestion(facts, full_ms);
    let title = format!("Edge {} to {} is full", edge.name, edge.peer);
    let mut cause = format!("Most of the queued bytes belong to {tenant}. The link is congested, or a cap is too low.");
    if !edge.lines.is_empty() {
        cause.push_str(&format!(" The edge shares {}.", edge.lines.join(" and ")));
    }
    if edge.ignores_weights {
        cause.push_str(" The edge is dedicated, so weights hold only if it has a rate, or if its line has one.");
    }
    let step = facts.glocal_command(&format!("edges --tenant {tenant}"));
    Problem::new(level, Reason::EdgeFull, title, cause, step).tenant(tenant).since(Some(full_ms / 1000))
}

/// Returns the problem of a slow path, or `None` if the problem of a full edge of this broker already names the tenant.
fn slow_path(facts: &Facts, path: &SlowPath) -> Option<Problem> {
    let SlowPath { tenant, target, first_edge, further_edges, waited_ms } = path;
    let own_edge = facts.mesh.own_edges.iter().find(|edge| edge.name == *first_edge);
    let suspects = match own_edge.and_then(|edge| edge.filled_by.as_ref()) {
        Some((filler, _)) if filler == tenant => return None,
        // A view of one tenant does not show whether another tenant fills the first edge, so there it stays a suspect.
        None if !further_edges.is_empty() && !facts.is_for_one_tenant => further_edges.join(" or "),
        _ => [std::slice::from_ref(first_edge), further_edges.as_slice()].concat().join(" or "),
    };
    let title = format!("Messages of {tenant} for {target} are delayed");
    let cause = format!("That broker is reachable. Probably edge {suspects} is full, or a receiver there is slow.");
    let step = facts.glocal_command(&format!("edges --tenant {tenant}"));
    Some(Problem::new(level_of_congestion(facts, *waited_ms), Reason::PathSlow, title, cause, step).tenant(tenant))
}

/// Returns the level of congestion that has lasted `lasted_ms`. Congestion is never critical, because any large file
/// fills a slow link for a moment. It becomes a warning once publishers can be refused. A broker with a metered edge
/// waits longer, because each new warning costs a report to the controller.
pub(super) const fn level_of_congestion(facts: &Facts, lasted_ms: u64) -> Level {
    let grace_ms =
        if facts.mesh.has_metered_edge && !matches!(facts.controller_relation, ControllerRelation::Controller) {
            PROBLEM_ONGOING_MS
        } else {
            RELIABLE_WAIT_MS_MAX
        };
    if lasted_ms < grace_ms { Level::Note } else { Level::Warning }
}

/// Returns the problem of the lost brokers that are not neighbours. A lost neighbour is reported with its edge.
fn far_brokers(facts: &Facts) -> Option<Problem> {
    let is_far = |broker: &&String| facts.mesh.own_edges.iter().all(|edge| edge.peer != **broker);
    let is_unreported = |broker: &&String| is_expected(facts, broker) && !facts.reports_loss_of(broker);
    let overdue = facts.mesh.lost.iter().filter(|broker| !facts.grace.covers(broker));
    let lost: ClientNames = overdue.filter(is_far).filter(is_unreported).cloned().collect();
    if lost.is_empty() {
        return None;
    }
    let level = match facts.controller_relation {
        _ if facts.is_starting() => Level::Note,
        ControllerRelation::Alone => Level::Critical,
        ControllerRelation::Controller => Level::Warning,
        ControllerRelation::Follower { .. } => Level::Note,
    };
    let title = format!("{} cannot be reached", counted(lost.names.len() as u64, "broker"));
    let cause = format!(
        "No path of working edges leads to {lost}. The dashboard's map shows where the path breaks. A broker with a \
         token may not have joined yet."
    );
    Some(Problem::new(level, Reason::BrokerCutOff, title, cause, facts.glocal_command("routes")))
}

fn far_edge(facts: &Facts, KnownEdge { name, ends: [one, other], .. }: &KnownEdge) -> Problem {
    // In a fabric with a controller, the edge's two brokers report the outage themselves.
    let level = if facts.controller_relation == ControllerRelation::Alone && !facts.is_starting() {
        Level::Warning
    } else {
        Level::Note
    };
    let cause = format!(
        "Other paths lead to {one} and {other}, perhaps not for all tenants. Only these two brokers know the cause."
    );
    let step = Step::at("glocal edges", format!("at {one}"));
    Problem::new(level, Reason::EdgeDown, format!("Edge {name} is down"), cause, step)
}

/// Returns the cause of a connection's outage, and its remedy.
pub(super) fn explain(facts: &Facts, outage: &Outage) -> String {
    let Some(failure) = outage.failure else {
        let port = facts.mesh.bridge_port;
        return format!(
            "The peer has not connected yet. Check that it has joined, that it runs, and that firewalls let it reach \
             UDP port {port} here. Its status shows the reason."
        );
    };
    let cause = match failure {
        Failure::Unreachable => {
            "No packets arrive from the peer. Check that it runs, and that firewalls pass UDP or a tunnel."
        }
        Failure::WrongCa => "The certificates belong to different fabrics.",
        Failure::Expired => "A certificate is not valid at this time. Renew it, or compare the clocks.",
        Failure::WrongName => "Another broker responds at the peer's address.",
        Failure::Refused => {
            "One end refuses the other's certificate. Check that it is valid, and that both have the newest bundle."
        }
        Failure::Handshake => "The two ends disagree. Check that both have the newest bundle.",
        Failure::Silent => "The peer has stopped responding. Check that it runs, and that the path is not overloaded.",
        Failure::Fault => {
            "The peer broke the protocol. If both have the same bundle, treat this as a security incident."
        }
        Failure::Closed => "The connection was closed. Check that the peer runs. Its log has the reason.",
        Failure::DuplicateNode => "Two running brokers have the same name. Stop the wrong one.",
        Failure::EdgeMode => "The two ends have different modes for this edge.",
        Failure::HalfDead => "The peer responds, but reads no data. If this recurs, check its load.",
        Failure::Clock => "The clocks of the two ends differ by hours.",
        Failure::Version => "The two releases cannot work together. Upgrade the older broker.",
        Failure::Proxy => "The proxy does not open the tunnel.",
        Failure::Inspected => {
            "Something other than a broker responds to the tunnel. Check whether a device on the path inspects TLS."
        }
    };
    format!("{cause} ({})", outage.detail)
}
