//! Finds problems in the routes. Each problem is reported by a broker on the edge that causes it, so the controller
//! shows it only once.

use glocal_core::limits::BACKUP_METRIC;
use glocal_core::outcome::ClientNames;
use glocal_core::time::UnixTime;
use glocal_protocol::health::Reason;
use glocal_protocol::problems::builder::counted;
use glocal_protocol::problems::{Level, Problem};
use glocal_protocol::routes::KnownEdge;
use glocal_protocol::status::Drain;

use super::facts::{ControllerRelation, Facts, MeteredRoute, MissingPath};

pub(super) fn find(facts: &Facts) -> Vec<Problem> {
    let routing = &facts.mesh.routing;
    let mut found = Vec::new();
    found.extend(routing.penalised.iter().filter_map(|edge| penalised_edge(facts, edge)));
    found.extend(routing.missing_paths.iter().map(|path| missing_path(facts, path)));
    found.extend(routing.metered_routes.iter().map(|route| metered_route(facts, route)));
    found.extend(routing.drain.as_ref().and_then(|drain| unfinished_drain(facts, drain)));
    found.extend(unsteady_brokers(facts));
    found
}

/// Returns the problem of a penalised edge, or `None` if the edge is down, which is reported separately.
fn penalised_edge(facts: &Facts, edge: &KnownEdge) -> Option<Problem> {
    let parts = edge.cost_parts?;
    let own = facts.mesh.own_edges.iter().find(|own| own.name == edge.name && own.outage.is_none())?;
    let (state, advice) = if parts.flapping > 0 {
        ("fails repeatedly", format!("Check the link, and whether {} crashes or stalls.", own.peer))
    } else {
        ("loses packets", "Check the link; 'glocal edges' shows its present loss.".to_owned())
    };
    let ends = UnixTime(facts.date.0.saturating_add_unsigned(parts.penalty_left_s?));
    let cause = format!(
        "A penalty raises its cost, so routes prefer other paths. It is tried again at {ends}, or later if the fault \
         goes on. {advice}"
    );
    let title = format!("Edge {} to {} {state}", own.name, own.peer);
    Some(Problem::new(Level::Warning, Reason::EdgePenalised, title, cause, facts.glocal_command("edges")))
}

/// Returns the problem of a tenant that cannot reach some brokers because of one edge.
fn missing_path(facts: &Facts, path: &MissingPath) -> Problem {
    let MissingPath { tenant, brokers, edge, cause, is_excluded_here, .. } = path;
    let outage = facts.mesh.own_edges.iter().find(|own| own.name == *edge).and_then(|own| own.outage.as_ref());
    let level = match outage {
        // This broker's own configuration excludes the tenant, so waiting does not help.
        _ if *is_excluded_here => Level::Critical,
        // An edge of this broker has failed, and gets a grace period to recover.
        Some(outage) if outage.failure.is_some() => Level::critical_if(outage.since_ms >= facts.grace.fabric_ms),
        // Without a controller, no other broker's report arrives here.
        None if facts.controller_relation == ControllerRelation::Alone && !facts.is_starting() => {
            Level::critical_if(!path.is_down)
        }
        _ => Level::Note,
    };
    let title = format!("{tenant} has no path to {}", counted(brokers.len() as u64, "broker"));
    let names: ClientNames = brokers.iter().cloned().collect();
    let advice = if *is_excluded_here {
        " Correct [[edges]] in this broker's configuration, or take the tenant off the edge in the plan."
    } else {
        ""
    };
    let cause = format!("Its messages do not reach {names}, because {cause}.{advice}");
    let step = facts.glocal_command(&format!("edges --tenant {tenant}"));
    Problem::new(level, Reason::PathMissing, title, cause, step).tenant(tenant)
}

fn metered_route(facts: &Facts, route: &MeteredRoute) -> Problem {
    let MeteredRoute { tenant, edge, unmetered, is_displaced, is_for_outages } = route;
    let (level, reason) = if *is_displaced {
        (Level::Warning, "has a low stated rate, a penalty or a drained broker")
    } else {
        (Level::Note, "costs more")
    };
    let title = format!("Routes take the metered edge {edge}");
    let mut cause = format!("The unmetered path over {} is up, but {reason}.", unmetered.join(", "));
    if !is_for_outages {
        cause += &format!(" To use the metered edge only in an outage, give it metric = {BACKUP_METRIC}.");
    }
    Problem::new(level, Reason::RouteMetered, title, cause, facts.glocal_command("routes")).tenant(tenant)
}

fn unfinished_drain(facts: &Facts, drain: &Drain) -> Option<Problem> {
    if drain.may_stop {
        return None;
    }
    let cause = if drain.in_transit.is_empty() {
        "Other brokers learn of its higher costs within 10 s.".to_owned()
    } else {
        let tenants: ClientNames = drain.in_transit.iter().cloned().collect();
        format!("It is still needed by {tenants}, because every other path is missing, down or drained.")
    };
    let title = "This broker is drained, but may not stop yet";
    Some(Problem::new(Level::Warning, Reason::DrainUnfinished, title.to_owned(), cause, facts.glocal_command("routes")))
}

/// Returns the problem of brokers whose repeated short outages add up to more than the grace period.
fn unsteady_brokers(facts: &Facts) -> Option<Problem> {
    let brokers: ClientNames = facts.grace.flapping.iter().cloned().collect();
    if brokers.is_empty() {
        return None;
    }
    let level = if matches!(facts.controller_relation, ControllerRelation::Follower { .. }) {
        Level::Note
    } else {
        Level::Critical
    };
    let title = format!("Contact with {} is lost again and again", counted(brokers.names.len() as u64, "broker"));
    let cause = format!(
        "The outages of {brokers} add up to more than the grace period. Check the link, and whether the broker restarts."
    );
    Some(Problem::new(level, Reason::BrokerUnsteady, title, cause, facts.glocal_command("edges")))
}
