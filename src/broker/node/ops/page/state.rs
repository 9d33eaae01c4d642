//! Builds the response to `/page/state`: everything that the dashboard shows at one time.

use glocal_protocol::revision::Revision;
use glocal_protocol::status::Outlook;
use serde_json::{Value, json};

use super::sampler::{Sampler, Samples};
use super::table::Query;
use super::{brokers, devices, edges, lines, queues, sessions, shares, streams, tenants};
use crate::context::Context;
use crate::ops::problems::Findings;
use crate::ops::problems::look::edges::reachable;

/// Maximum number of problems, and of notes, that the dashboard lists. The rest are only counted.
const PAGE_PROBLEMS_MAX: usize = 40;

/// Returns the JSON with the broker's state, its problems, the charts, and the map and table that `query` selects.
///
/// # Errors
/// A text for the operator.
pub(super) async fn report(context: Context, sampler: &Sampler, query: Query) -> Result<Value, String> {
    const FAILED: &str = "the broker has failed to make the report";
    let usage = if query.table == "sessions" { Some(sessions::fetch_report(&context, &query).await?) } else { None };
    let mut samples = sampler.fresh(&context).await.ok_or(FAILED)?;
    let report = tokio::task::spawn_blocking(move || {
        let table = match usage {
            Some(usage) => {
                sessions::table(&usage, &query, &mut samples, context.counters.sessions.value(), context.clock.now())
            }
            None => table(&context, &samples, &query)?,
        };
        Ok(assemble(&context, &samples, table, &query))
    });
    report.await.map_err(|_| FAILED)?
}

fn table(context: &Context, samples: &Samples, query: &Query) -> Result<Value, String> {
    let all = context.shared.tenants();
    match query.table.as_str() {
        "" => Ok(Value::Null),
        "edges" => {
            let node = context.shared.node.to_string();
            let reached = reachable(&node, &samples.inspection.edges);
            let mut table = edges::table(context, &samples.inspection.edges, &samples.own_edges, &reached, query)?;
            if let Some(table) = table.as_object_mut() {
                table.insert("shares".into(), shares::table(context, query)?);
                if let Some(lines) = lines::table(context, query)? {
                    table.insert("lines".into(), lines);
                }
            }
            Ok(table)
        }
        "tenants" => tenants::table(&all, &samples.traffics, samples.survey(), query),
        "queues" => queues::table(&all, samples.survey(), query),
        "streams" => streams::table(&all, &context.shared.node, samples.survey(), query),
        "copies" => streams::copies(&all, samples.survey(), query),
        "devices" => devices::table(&all, samples.survey(), query),
        "usage" => samples.usage.table(context, query),
        "brokers" => brokers::table(context, query),
        _ => {
            Err("the tables are edges, tenants, sessions, queues, streams, copies, devices, usage and brokers"
                .to_owned())
        }
    }
}

fn assemble(context: &Context, samples: &Samples, table: Value, query: &Query) -> Value {
    let now = context.clock.now();
    let node = context.shared.node.to_string();
    let reached = reachable(&node, &samples.inspection.edges);
    let trust = context.trust();
    let head = trust.bundle().head();
    let all = context.shared.tenants();
    let charts = &samples.charts;
    let facts = &samples.inspection.facts;
    // The link state of an unreachable part of the mesh is out of date, so its edges do not count as up.
    let edges_up = samples
        .inspection
        .edges
        .iter()
        .filter(|edge| edge.cost.is_some() && reached.contains(edge.ends[0].as_str()))
        .count();
    let mut report = json!({
        "refresh_ms": samples.interval_ms,
        "broker": {
            "node": node,
            "fabric": head.fabric.as_str(),
            "version": env!("CARGO_PKG_VERSION"),
            "uptime_s": now.as_millis() / 1000,
            "is_leaving": context.lame_duck.is_cancelled(),
            "is_controller": context.config().controller.is_some(),
            "backup_age_s": facts.backup.as_ref().and_then(|backup| backup.age_s),
            "cell": facts.store.cell,
            "bundle_version": head.version,
            "bundle_revision": Revision(head.version).in_epoch(head.epoch),
            // Seconds since 1970.
            "bundle_ends": head.expires.0,
            "certificate_ends": trust.identity_ends().0,
            "brokers": head.nodes.len(),
            "reachable": reached.len(),
            "edges": samples.inspection.edges.len(),
            "edges_up": edges_up,
            "tenants": samples.tenant_count,
            "sessions": context.counters.sessions.value(),
            "memory_bytes": all.memory().taken(),
            "memory_bytes_max": all.memory().limits().node_bytes,
            "stored_bytes": samples.survey().tenants.iter().map(|(_, storage)| storage.bytes).sum::<u64>(),
            "outlook": facts.store.outlook.as_ref().map(with_first_site),
        },
        "attention": problems_and_notes(&samples.inspection.findings),
    });
    // `json!` would copy these large values.
    if let Some(report) = report.as_object_mut() {
        let charts = [
            ("tenants", &charts.tenants),
            ("drops", &charts.drops),
            ("sessions", &charts.sessions),
            ("agents", &charts.agents),
            ("queues", &charts.queues),
        ];
        let map = if query.map {
            edges::map(context, &samples.inspection, &samples.own_edges, &reached, query)
        } else {
            Value::Null
        };
        report.insert("charts".into(), charts.into_iter().map(|(name, chart)| (name, chart.report(now))).collect());
        report.insert("map".into(), map);
        report.insert("table".into(), table);
    }
    report
}

/// Returns the first problems and notes, with the numbers of omitted ones.
fn problems_and_notes(Findings { problems, notes, summary }: &Findings) -> Value {
    json!({
        "summary": summary.map(|summary| summary.to_string()),
        "problems": Vec::from_iter(problems.iter().take(PAGE_PROBLEMS_MAX)),
        "omitted": problems.len().saturating_sub(PAGE_PROBLEMS_MAX),
        "notes": Vec::from_iter(notes.iter().take(PAGE_PROBLEMS_MAX)),
        "notes_omitted": notes.len().saturating_sub(PAGE_PROBLEMS_MAX),
    })
}

/// Returns a forecast with only the site whose quota will be used up first.
fn with_first_site(outlook: &Outlook) -> Outlook {
    let sites = outlook.sites.iter().take(1).cloned().collect();
    Outlook { sites, limited_by: outlook.limited_by.clone(), ..*outlook }
}
