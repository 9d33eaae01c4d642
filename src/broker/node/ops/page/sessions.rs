//! Builds the dashboard's table of this broker's client sessions, and the chart of its busiest clients (*agents*).

use glocal_core::access::identity::Principal;
use glocal_core::limits::DASHBOARD_ROWS_MAX;
use glocal_core::time::Time;
use glocal_engine::inquiry::usage::{self, Report, Row, Sort};
use serde_json::{Value, json};

use super::sampler::Samples;
use super::table::{Query, contains};
use crate::context::Context;
use crate::ops::inquiry;

/// Returns the sessions whose tenant or agent contains the text of the search.
pub(super) async fn fetch_report(context: &Context, query: &Query) -> Result<Report, String> {
    let selection = usage::Query { sort: query.sort.parse()?, limit: query.rows.min(DASHBOARD_ROWS_MAX) };
    if query.find.is_empty() {
        return inquiry::usage(context, selection).await;
    }
    let find = query.find.clone();
    let matches = move |principal: &Principal| {
        let has_name = |(region, agent)| contains(&format!("{region}/{agent}"), &find);
        contains(principal.tenant().as_str(), &find) || principal.named().is_some_and(has_name)
    };
    inquiry::usage_of(context, matches, selection).await
}

/// Returns the table. An unfiltered report that is sorted by messages is also added to the chart of agents.
pub(super) fn table(report: &Report, query: &Query, samples: &mut Samples, sessions: usize, now: Time) -> Value {
    if query.find.is_empty() && query.sort == Sort::Messages.as_str() && samples.charts.agents.is_due(now) {
        let rate = |row: &Row| Sort::Messages.key(&row.figures).0 as f64;
        let name = |row: &Row| format!("{} {}", row.tenant, row.agent.as_deref().unwrap_or("(no name)"));
        let total = report.tenants.iter().map(rate).sum();
        samples.charts.agents.add(now, total, report.agents.iter().map(|row| (row, rate(row))), name);
    }
    let rows: Vec<_> = report.sessions.iter().filter_map(row).collect();
    let found = report.counts.sessions;
    json!({ "total": sessions.max(found), "found": found, "omitted": 0, "rows": rows })
}

/// Returns the cells of a session. A sortable column has the name of its sort key.
fn row(Row { tenant, agent, figures, session, .. }: &Row) -> Option<Value> {
    let session = session.as_ref()?;
    Some(json!({
        "session": session.id,
        "tenant": tenant,
        "agent": agent,
        "remote": session.remote,
        "protocol": session.protocol,
        "client": session.client_id,
        "filters": session.filters.join("  "),
        "messages": Sort::Messages.key(figures).0,
        "bytes": figures.per_s.bytes,
        "received": figures.per_s.received,
        "drops": figures.per_s.dropped,
        "cpu": figures.per_s.cpu_us,
        "memory": figures.memory_bytes,
        "backlog": figures.backlog_bytes,
        "subscriptions": figures.subscriptions,
    }))
}
