//! `glocal routes`: shows the routes of a broker on this machine to all other brokers.

use std::process::ExitCode;

use glocal_protocol::remote::Query;
use glocal_protocol::routes::{KnownEdge, Route, Routes, TenantRoutes};

use crate::shared::machine::report::{self, next_hop, optional, print_lines};
use crate::shared::terminal::output::Out;

pub(crate) const EXAMPLES: &str = "\
Examples:
  glocal routes --state-dir state
  glocal routes --state-dir state --tenant acme
  glocal routes --broker north/b1    at the controller: the routes of a site
  glocal routes --state-dir state --json | jq '.edges[] | select(.cost == null) | .name'

Every tenant has routes of its own, over the edges that are up and allow it. So it has no route to
brokers outside its part of the fabric. A route is the path with the least sum of costs. Only the
ends of an edge know its loss and the parts of its cost.

Exit codes: 0 the broker responded, 1 it did not, 2 wrong usage.";

/// Runs the command.
pub(crate) fn run(args: report::Args) -> anyhow::Result<ExitCode> {
    report::run(args, Query::Routes, show)
}

/// Shows the edges of the fabric and the routes of each tenant.
fn show(out: &mut Out, Routes { node, edges, tenants }: &Routes) -> anyhow::Result<()> {
    print_lines(out, [format!("edges of the fabric as {node} sees them")])?;
    let edges: Vec<_> = edges.iter().map(edge_row).collect();
    out.table(&["EDGE", "FROM", "TO", "STATE", "COST", "LOSS %", "PARTS OF THE COST"], &edges)?;
    out.line("")?;
    let routes: Vec<_> = tenants.iter().flat_map(route_rows).collect();
    out.table(&["TENANT", "TO", "OVER", "COST"], &routes)?;
    let behind: Vec<_> = tenants.iter().filter(|routes| !routes.in_sync).map(|routes| routes.tenant.as_str()).collect();
    if !behind.is_empty() {
        print_lines(out, [format!("not in sync yet: {}", behind.join(", "))])?;
        out.line("  this is normal for a tenant without publishers here, whose subscribers the broker need not know")?;
    }
    Ok(())
}

fn edge_row(KnownEdge { name, ends: [from, to], cost, cost_parts }: &KnownEdge) -> Vec<String> {
    let state = if cost.is_some() { "up" } else { "down" };
    let parts = if cost.is_some() { *cost_parts } else { None };
    let loss = optional(parts.map(|parts| parts.loss_percent()));
    vec![name.clone(), from.clone(), to.clone(), state.to_owned(), optional(*cost), loss, optional(parts)]
}

fn route_rows(TenantRoutes { tenant, brokers, .. }: &TenantRoutes) -> Vec<Vec<String>> {
    let row = |route: &Route| {
        vec![tenant.clone(), route.broker.clone(), next_hop(route.edge.as_deref()), optional(route.cost)]
    };
    brokers.iter().map(row).collect()
}
