//! `glocal routes`: shows the routes of a broker on this machine to all other brokers.

use serde_json::Value;

use super::output::Out;
use super::status::{list, next_hop, text};

pub(crate) const EXAMPLES: &str = "\
Examples:
  glocal routes --state-dir state
  glocal routes --state-dir state --tenant acme
  glocal routes --state-dir state --json | jq '.edges[] | select(.cost == null) | .name'

Every tenant has routes of its own, over the edges that are up and allow it. So it has no route to brokers outside its part of the fabric.

Exit codes: 0 the broker answered, 1 it did not, 2 wrong usage.";

/// Shows the edges of the fabric and the routes of each tenant.
pub(crate) fn show(out: &mut Out, answer: &Value) -> anyhow::Result<()> {
    out.line(&format!("edges of the fabric as {} sees them", text(answer, "node")))?;
    let edges: Vec<_> = list(answer, "edges").iter().map(edge_row).collect();
    out.table(&["EDGE", "FROM", "TO", "STATE", "COST"], &edges)?;
    out.line("")?;
    let routes: Vec<_> = list(answer, "tenants").iter().flat_map(route_rows).collect();
    out.table(&["TENANT", "TO", "OVER", "COST"], &routes)?;
    let behind: Vec<_> =
        list(answer, "tenants").iter().filter(|t| t.get("in_sync") == Some(&Value::Bool(false))).collect();
    if !behind.is_empty() {
        let names: Vec<_> = behind.iter().map(|tenant| text(tenant, "tenant")).collect();
        out.line(&format!("not in sync yet: {}", names.join(", ")))?;
        out.line("  this is normal for a tenant without publishers here, whose subscribers the broker need not know")?;
    }
    Ok(())
}

fn edge_row(edge: &Value) -> Vec<String> {
    let end = |n: usize| list(edge, "ends").get(n).and_then(Value::as_str).unwrap_or_default().to_owned();
    let state = if edge.get("cost").is_some_and(Value::is_u64) { "up" } else { "down" };
    vec![text(edge, "name"), end(0), end(1), state.to_owned(), text(edge, "cost")]
}

fn route_rows(tenant: &Value) -> Vec<Vec<String>> {
    let name = text(tenant, "tenant");
    let row = |route| vec![name.clone(), text(route, "broker"), next_hop(route), text(route, "cost")];
    list(tenant, "brokers").iter().map(row).collect()
}
