//! `glocal edges`: shows the *edges* of a broker on this machine, its links to other brokers, with their state, queues
//! and losses.

use std::process::ExitCode;

use glocal_core::access::bundle::EdgeTraffic;
use glocal_core::text::BitRate;
use glocal_protocol::edges::{Bridge, Connection, Disabled, Edge, Edges, Lane, Line, Loss, Share, Unreachable, Window};
use glocal_protocol::remote::Query;

use crate::shared::machine::report::{self, millis, next_hop, optional, print_lines};
use crate::shared::terminal::output::{Out, print_further_table};

pub(crate) const EXAMPLES: &str = "\
Examples:
  glocal edges --state-dir state
  glocal edges --state-dir state --tenant acme
  glocal edges --broker north/b1    at the controller: the edges of a site
  glocal edges --state-dir state --json \\
    | jq '.edges[] | select(.state != \"up\") | {name, state, detail}'

A tenant crosses an edge when this side's configuration, the peer's and the bundle allow it.

RATE and MSG/s are what this broker has sent for a tenant in the last seconds, and DELAY is the age
of the tenant's oldest queued message. The peer shows the other direction. GRANTED is true for
messages that travel under a grant between two tenants.

If this broker's edges share a line, whether stated or found, GUARANTEED is a tenant's part of that
line while all tenants send, and ACHIEVED is its recent rate there.

Exit codes: 0 the broker responded, 1 it did not, 2 wrong usage.";

/// Maximum number of tenants in one cell of the table.
const NAMES_PER_CELL_MAX: usize = 4;

/// Runs the command.
pub(crate) fn run(args: report::Args) -> anyhow::Result<ExitCode> {
    report::run(args, Query::Edges, show)
}

/// Shows the edges of a broker, with their queued and dropped messages.
fn show(out: &mut Out, Edges { edges, windows, disabled, unreachable, lines, .. }: &Edges) -> anyhow::Result<()> {
    let rows: Vec<_> = edges.iter().map(edge_row).collect();
    let header = [
        "EDGE",
        "PEER",
        "MODE",
        "STATE",
        "SINCE s",
        "RTT ms",
        "COST",
        "CROSSES",
        "QUEUED B",
        "REFUSED",
        "TRANSPORT",
        "LOSS %",
    ];
    out.table(&header, &rows)?;
    print_lines(out, edges.iter().flat_map(remarks))?;
    print_lines(out, edges.iter().filter_map(cost_line))?;
    print_lines(out, unreachable.iter().map(unreachable_line))?;
    print_lines(out, edges.iter().filter_map(traffic_line))?;
    print_lines(out, disabled.iter().map(disabled_line))?;
    print_lines(out, lines.iter().map(line_summary))?;
    let line_shares: Vec<_> = lines.iter().flat_map(line_rows).collect();
    print_further_table(out, &["LINE", "TENANT", "WEIGHT", "GUARANTEED", "ACHIEVED"], &line_shares)?;
    let shares = rows_of(edges, |edge| &edge.shares, share_cells);
    print_further_table(out, &["EDGE", "TENANT", "WEIGHT", "RATE", "MSG/s", "DELAY ms", "RETRANSMITTED B"], &shares)?;
    let connections = rows_of(edges, |edge| &edge.connections, connection_cells);
    let header = ["EDGE", "TENANT", "STATE", "SINCE s", "RTT ms", "UNDER", "REMOTE", "DETAIL"];
    print_further_table(out, &header, &connections)?;
    let waiting = rows_of(edges, |edge| &edge.lanes, lane_cells);
    print_further_table(out, &["EDGE", "TENANT", "CLASS", "QUEUED B", "GRANTED", "ABOVE ITS CAP"], &waiting)?;
    let windows: Vec<_> = windows.iter().map(window_row).collect();
    let header = ["TENANT", "CLASS", "TO", "OVER", "IN FLIGHT B", "WINDOW B", "UNACKED", "OLDEST ms", "GRANTED"];
    print_further_table(out, &header, &windows)?;
    let lost = rows_of(edges, |edge| &edge.drops, loss_cells);
    print_further_table(out, &["EDGE", "TENANT", "CLASS", "DROPPED", "REASON"], &lost)
}

fn edge_row(edge: &Edge) -> Vec<String> {
    let bridge = &edge.bridge;
    vec![
        bridge.name.clone(),
        bridge.peer.clone(),
        bridge.mode.clone(),
        bridge.state.clone(),
        bridge.since_s.to_string(),
        millis(bridge.rtt_us),
        optional(edge.cost),
        names(&edge.tenants.effective, NAMES_PER_CELL_MAX),
        edge.queued_bytes.to_string(),
        bridge.refused.to_string(),
        report::transport(bridge),
        optional(edge.cost_parts.map(|parts| parts.loss_percent())),
    ]
}

fn remarks(Edge { bridge: Bridge { name, detail, .. }, tenants, .. }: &Edge) -> Vec<String> {
    let mut lines = Vec::new();
    if !detail.is_empty() {
        lines.push(format!("{name}: {detail}"));
    }
    if !tenants.not_by_peer.is_empty() {
        lines.push(format!("{name}: not allowed by the peer: {}", tenants.not_by_peer.join(", ")));
    }
    lines
}

/// Returns a line that explains an edge's cost, if the cost has parts other than the hop and the distance.
fn cost_line(edge: &Edge) -> Option<String> {
    let parts = edge.cost_parts?;
    if parts.named().iter().all(|(name, addition)| *name == "distance" || *addition == 0) {
        return None;
    }
    let penalty =
        parts.penalty_left_s.map(|left_s| format!("; the penalty ends in {left_s} s without a further fault"));
    Some(format!("{}: costs {parts}{}", edge.bridge.name, penalty.unwrap_or_default()))
}

fn traffic_line(edge: &Edge) -> Option<String> {
    let Edge { rate_bits_per_s, tenant_rate_bits_per_s, metric, .. } = *edge;
    let traffic = EdgeTraffic { rate_bits_per_s, tenant_rate_bits_per_s, metric, is_drained: false };
    let is_limited = rate_bits_per_s.is_some() || tenant_rate_bits_per_s.is_some();
    if is_limited { Some(format!("{}: {traffic}", edge.bridge.name)) } else { None }
}

fn line_summary(Line { direction, rate_bits_per_s, is_found, used_bits_per_s, edges, .. }: &Line) -> String {
    let edges = if edges.is_empty() {
        "no edge, because all have own_line".to_owned()
    } else {
        names(edges, NAMES_PER_CELL_MAX)
    };
    let rate = if *is_found {
        format!("{} (found)", measured_rate(*rate_bits_per_s))
    } else {
        BitRate(*rate_bits_per_s).to_string()
    };
    let mut parts = vec![format!("{direction}: {rate} for {edges}")];
    parts.extend(used_bits_per_s.map(|bits| format!("{} used", measured_rate(bits))));
    parts.join("; ")
}

fn line_rows(line: &Line) -> impl Iterator<Item = Vec<String>> {
    line.shares.iter().map(|share| {
        let guaranteed = measured_rate(share.guaranteed_bits_per_s).to_string();
        let achieved = measured_rate(share.achieved_bits_per_s).to_string();
        vec![line.direction.clone(), share.tenant.clone(), share.weight.to_string(), guaranteed, achieved]
    })
}

/// Converts a rate in bits per second for [`BitRate::measured`], which takes bytes.
fn measured_rate(bits_per_s: u64) -> BitRate {
    BitRate::measured(bits_per_s / u64::from(u8::BITS))
}

fn disabled_line(Disabled { name, peer }: &Disabled) -> String {
    format!(
        "{name}: disabled, because this broker's [[edges]] omit it; add it there with the peer {peer}, or remove all [[edges]]"
    )
}

fn unreachable_line(Unreachable { tenant, brokers, cause }: &Unreachable) -> String {
    format!("{tenant} has no path to {}: {cause}", names(brokers, NAMES_PER_CELL_MAX))
}

/// Returns a row for each item in a list of each edge. The row begins with the name of the edge.
fn rows_of<T>(edges: &[Edge], list: fn(&Edge) -> &Vec<T>, cells: fn(&T) -> Vec<String>) -> Vec<Vec<String>> {
    let mut rows = Vec::new();
    for edge in edges {
        rows.extend(list(edge).iter().map(|item| [vec![edge.bridge.name.clone()], cells(item)].concat()));
    }
    rows
}

fn share_cells(share: &Share) -> Vec<String> {
    vec![
        share.tenant.clone(),
        share.weight.to_string(),
        BitRate::measured(share.bytes_per_s).to_string(),
        format!("{:.1}", share.messages_per_s),
        share.delay_ms.to_string(),
        share.retransmitted_bytes.to_string(),
    ]
}

fn connection_cells(connection: &Connection) -> Vec<String> {
    vec![
        connection.tenant.clone(),
        connection.state.clone(),
        connection.since_s.to_string(),
        millis(connection.rtt_us),
        connection.certificate.clone().unwrap_or_default(),
        connection.remote.clone(),
        connection.detail.clone(),
    ]
}

fn lane_cells(Lane { tenant, class, bytes, granted, above_cap }: &Lane) -> Vec<String> {
    vec![tenant.clone(), class.clone(), bytes.to_string(), granted.to_string(), above_cap.to_string()]
}

fn loss_cells(Loss { tenant, class, reason, frames }: &Loss) -> Vec<String> {
    vec![tenant.clone(), class.clone(), frames.to_string(), reason.clone()]
}

fn window_row(window: &Window) -> Vec<String> {
    vec![
        window.tenant.clone(),
        window.class.clone(),
        window.target.clone(),
        next_hop(window.edge.as_deref()),
        window.in_flight_bytes.to_string(),
        window.window_bytes.to_string(),
        window.unacknowledged.to_string(),
        window.oldest_ms.to_string(),
        window.granted.to_string(),
    ]
}

/// Joins at most `most` names of a list for one cell.
fn names(all: &[String], most: usize) -> String {
    let named = all.get(..most).unwrap_or(all).join(", ");
    match all.len().saturating_sub(most) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_lists_are_shortened_with_a_note() {
        let all = ["a", "b", "c"].map(str::to_owned);
        assert_eq!(names(&all, 4), "a, b, c");
        assert_eq!(names(&all, 1), "a and 2 more");
        assert_eq!(names(&[], 1), "");
    }
}
