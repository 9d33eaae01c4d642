//! Builds the web page's table of the MQTT sessions that this broker stores.

use glocal_core::tenant::Tenants;
use glocal_engine::inquiry::usage::Stored;
use glocal_stream::home::Survey;
use serde_json::Value;

use super::table::{self, Cell, Column, Query};
use super::tenants::name;
use crate::ops::inquiry::stored::row;

/// Returns the table of the sessions that the survey lists.
pub(super) fn table(tenants: &Tenants, survey: &Survey, query: &Query) -> Result<Value, String> {
    let columns: &[Column<Stored>] = &[
        ("tenant", |row| Cell::text(row.tenant.clone())),
        ("agent", |row| Cell::text(row.agent.clone().unwrap_or_default())),
        ("client", |row| Cell::text(row.client_id.clone().unwrap_or_default())),
        ("peer", |row| Cell::text(row.peer.clone().unwrap_or_default())),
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
    table::select(rows, columns, query, omitted)
}

const fn state(row: &Stored) -> &'static str {
    match (row.connected, &row.peer) {
        (true, _) => "connected",
        (false, None) => "absent",
        (false, Some(_)) => "unreachable",
    }
}
