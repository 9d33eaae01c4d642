//! Builds the dashboard's table of the stream consumers on this broker, with their backlogs.

use glocal_core::tenant::Tenants;
use glocal_stream::home::Survey;
use glocal_stream::keeper::Queue;
use serde_json::Value;

use super::table::{self, Cell, Column, Query};
use super::tenants::name;

struct Row<'s> {
    tenant: &'s str,
    queue: &'s Queue,
    /// Position in the survey, which begins with the most urgent consumer.
    rank: usize,
}

/// Returns the table of the consumers that the survey lists.
pub(super) fn table(tenants: &Tenants, survey: &Survey, query: &Query) -> Result<Value, String> {
    let columns: &[Column<Row<'_>>] = &[
        ("urgency", |row| Cell::Number(-(row.rank as f64))),
        ("tenant", |row| Cell::text(row.tenant)),
        ("stream", |row| Cell::text(&row.queue.stream)),
        ("consumer", |row| Cell::text(&row.queue.consumer)),
        ("state", |row| Cell::text(row.queue.backlog.state.code())),
        ("pending", |row| Cell::count(row.queue.backlog.pending)),
        ("unacknowledged", |row| Cell::count(row.queue.backlog.unacknowledged)),
        ("dead", |row| Cell::count(row.queue.backlog.dead)),
        ("pulls", |row| Cell::count(row.queue.backlog.pulls)),
        ("waiting", |row| Cell::count(row.queue.backlog.waiting_ms / 1000)),
    ];
    let rows = survey.queues.iter().enumerate();
    let rows = rows.map(|(rank, (tenant, queue))| Row { tenant: name(tenants, *tenant), queue, rank });
    let consumers: u64 = survey.tenants.iter().map(|(_, storage)| storage.consumers).sum();
    table::select(rows, columns, query, consumers.saturating_sub(survey.queues.len() as u64))
}
