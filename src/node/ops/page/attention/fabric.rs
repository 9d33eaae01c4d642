//! Finds problems for the operators' web page in the links between brokers (*edges*), and lists unreachable brokers.

use std::collections::BTreeSet;

use super::{Attention, Inputs, Level, Problem, counted};
use crate::edges::status::{ConnectionState, Failure};
use crate::ops::page::tenants::name;

/// Number of unreachable brokers that a problem names.
const NAMED: usize = 6;

pub(super) fn find(inputs: &Inputs<'_>, reached: &BTreeSet<&str>, attention: &mut Attention) {
    attention.add_first(inputs.context.bridges.duplicates.texts(inputs.now), |text| {
        Problem::new(Level::Critical, "Two brokers have one name", text, inputs.command("status"))
    });
    find_own(inputs, reached, attention);

    let samples = inputs.samples;
    let ends = samples.edges.iter().flat_map(|edge| &edge.ends).map(String::as_str);
    let mut lost: BTreeSet<_> = ends.filter(|broker| !reached.contains(broker)).collect();
    // Leave out neighbours, because the problem of their edge already says that they cannot be reached.
    lost.retain(|broker| samples.own_edges.values().all(|own| own.peer != *broker));
    if !lost.is_empty() {
        let names: Vec<_> = lost.iter().copied().take(NAMED).collect();
        let title = format!("{} cannot be reached", counted(lost.len() as u64, "broker"));
        let more = if lost.len() > NAMED { " and others" } else { "" };
        let cause = format!(
            "No path of working edges leads to {}{more}. The map shows where it ends. A broker with a token may not have joined yet.",
            names.join(", ")
        );
        attention.add(Problem::new(Level::Critical, title, cause, inputs.command("routes")));
    }

    let down = samples.edges.iter().filter(|edge| edge.cost.is_none() && !samples.own_edges.contains_key(&edge.name));
    attention.add_first(down.filter(|edge| edge.ends.iter().all(|end| reached.contains(end.as_str()))), |edge| {
        let [one, other] = &edge.ends;
        let cause = format!(
            "Other paths lead to {one} and {other}, perhaps not for all tenants. Only these two know the cause."
        );
        Problem::new(Level::Warning, format!("Edge {} is down", edge.name), cause, "glocal edges")
            .place(format!("at {one}"))
    });
}

fn find_own(inputs: &Inputs<'_>, reached: &BTreeSet<&str>, attention: &mut Attention) {
    let edges = &inputs.samples.own_edges;
    let down = edges.iter().filter(|(_, own)| !own.state.up);
    attention.add_largest(down.map(|edge| (!reached.contains(edge.1.peer.as_str()), edge)), |(edge, own)| {
        let (level, title) = if reached.contains(own.peer.as_str()) {
            (Level::Warning, format!("Edge {edge} to {} is down", own.peer))
        } else {
            (Level::Critical, format!("Edge {edge} is down, and {} cannot be reached", own.peer))
        };
        // An edge that was never up may be a new one.
        let since_s = own.state.failure.map(|_| inputs.seconds_since(own.state.since));
        Problem { since_s, ..Problem::new(level, title, explain(inputs, &own.state), inputs.command("edges")) }
    });

    let failed = edges.iter().flat_map(|(edge, own)| own.failed.iter().map(move |failed| (edge, failed)));
    attention.add_first(failed, |(edge, (tenant, state))| {
        let tenant = name(inputs.tenants, *tenant);
        let title = format!("The connection of {tenant} on edge {edge} is down");
        let command = inputs.command(&format!("edges --tenant {tenant}"));
        Problem::new(Level::Critical, title, explain(inputs, state), command).since(inputs.seconds_since(state.since))
    });

    attention.add_first(edges.iter().filter_map(|(edge, own)| Some((edge, own, own.filled_by?))), |(edge, own, tenant)| {
        let tenant = name(inputs.tenants, tenant);
        let title = format!("Edge {edge} to {} is full", own.peer);
        let cause = format!("Most of the waiting bytes are of {tenant}. The link or a cap is too slow. Other tenants keep their shares.");
        Problem::new(Level::Warning, title, cause, inputs.command(&format!("edges --tenant {tenant}")))
    });
}

/// Returns the cause of a connection that is down, with its repair.
fn explain(inputs: &Inputs<'_>, state: &ConnectionState) -> String {
    let Some(failure) = state.failure else {
        let port = inputs.context.bridges.endpoint.local_addr().map_or(0, |address| address.port());
        return format!(
            "The peer has not connected yet. Has it joined, and does it run? Do firewalls let it reach UDP port {port} here? Its status has the reason."
        );
    };
    let cause = match failure {
        Failure::Unreachable => "No packets of the peer arrive. Does it run? Do firewalls let UDP or a tunnel pass?",
        Failure::WrongCa => "The certificates belong to different fabrics.",
        Failure::Expired => "A certificate is not valid at this time. Renew it, or compare the clocks.",
        Failure::WrongName => "Another broker answers at the peer's address.",
        Failure::Refused => "One end refuses the other's certificate. Is it valid, and do both have the newest bundle?",
        Failure::Handshake => "The two ends disagree. Do both have the newest bundle?",
        Failure::Silent => "The peer has stopped answering. Does it run? Is the path overloaded?",
        Failure::Fault => {
            "The peer broke the protocol. If both have the same bundle, treat this as a security incident."
        }
        Failure::Closed => "The connection was closed. Does the peer run? Its log has the reason.",
        Failure::DuplicateNode => "Two running brokers have one name. Stop the wrong one.",
        Failure::EdgeMode => "The two ends have different modes for this edge.",
        Failure::HalfDead => "The peer answers, but does not read. If this repeats, look at its load.",
        Failure::Clock => "The clocks of the two ends differ by hours.",
        Failure::Version => "The two releases have no protocol in common. Upgrade the older broker.",
        Failure::Proxy => "The proxy does not open the tunnel.",
        Failure::Inspected => "Something other than a broker answers the tunnel. Does a device inspect TLS?",
    };
    format!("{cause} ({})", state.detail)
}
