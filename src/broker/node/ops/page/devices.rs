//! Builds the dashboard's tables of the MQTT sessions that this broker stores, and of the *holders*, the clients that
//! use most of the store.

use glocal_core::tenant::Tenants;
use glocal_engine::inquiry::usage::{Holder, Stored};
use glocal_stream::home::Survey;
use serde_json::Value;

use super::table::{self, Cell, Column, Query};
use super::tenants::name;
use crate::ops::inquiry::stored::{holder, row};

/// Number of holders that the dashboard shows above the sessions. A search finds the others.
const HOLDER_ROWS: usize = 10;

/// Returns the table of the sessions that the survey lists. Its field `holders` has the table of the holders.
pub(super) fn table(tenants: &Tenants, survey: &Survey, query: &Query) -> Result<Value, String> {
    let columns: &[Column<Stored>] = &[
        ("tenant", |row| Cell::text(row.tenant.clone())),
        ("agent", |row| {
            let store = row.peer.as_ref().map(|peer| format!("@{peer}"));
            Cell::text(row.agent.clone().or(store).unwrap_or_default())
        }),
        ("client", |row| Cell::text(row.client_id.clone().unwrap_or_default())),
        ("peer", |row| Cell::text(row.peer.clone().unwrap_or_default())),
        ("devices", |row| Cell::count_if_known(row.peer_sessions)),
        ("state", |row| Cell::text(state(row))),
        ("absent", |row| Cell::count_if_known(row.absent_s)),
        ("waiting", |row| Cell::count(row.backlog)),
        ("backlog", |row| Cell::count(row.backlog_bytes)),
        ("dropped", |row| Cell::count(row.dropped)),
    ];
    let rows = survey.mqtt.iter().flat_map(|(tenant, report)| {
        report.peers.iter().chain(&report.clients).map(|session| row(name(tenants, *tenant), session))
    });
    let omitted = survey.mqtt.iter().map(|(_, report)| report.persistent - report.clients.len() as u64).sum();
    let mut table = table::select(rows, columns, query, omitted)?;
    if let Some(fields) = table.as_object_mut() {
        fields.insert("holders".to_owned(), holders(tenants, survey, &query.find)?);
    }
    Ok(table)
}

fn holders(tenants: &Tenants, survey: &Survey, find: &str) -> Result<Value, String> {
    let columns: &[Column<Holder>] = &[
        ("tenant", |row| Cell::text(row.tenant.clone())),
        ("name", |row| Cell::text(row.name.clone())),
        ("percent", |row| Cell::count(row.percent.into())),
        ("sessions", |row| Cell::count(row.sessions)),
        ("filters", |row| Cell::count(row.filters)),
        ("memory", |row| Cell::count(row.memory_bytes)),
        ("queued", |row| Cell::count(row.queued_bytes)),
        ("retained", |row| Cell::count(row.retained_bytes)),
        ("dropped", |row| Cell::count(row.dropped)),
        ("refused", |row| Cell::count(row.refused)),
        // The size breaks ties between equal percentages. It is mapped to a fraction below 1.
        ("rank", |row| {
            let bytes = (row.memory_bytes + row.queued_bytes + row.retained_bytes) as f64;
            Cell::Number(f64::from(row.percent) + bytes / (bytes + 1e9))
        }),
    ];
    let rows = survey
        .mqtt
        .iter()
        .flat_map(|(tenant, store)| store.holders.iter().map(|report| holder(name(tenants, *tenant), report)));
    let query = Query { find: find.to_owned(), sort: "rank".to_owned(), rows: HOLDER_ROWS, ..Query::default() };
    table::select(rows, columns, &query, 0)
}

const fn state(row: &Stored) -> &'static str {
    match (row.connected, &row.peer) {
        (true, _) => "connected",
        (false, None) => "absent",
        (false, Some(_)) => "unreachable",
    }
}
