//! Builds the dashboard's table of the other brokers. It has rows only at the *controller*, to which they report.

use glocal_protocol::brokers::{BrokerState, BrokerStatus};
use serde_json::Value;

use super::table::{self, Cell, Column, Query};
use crate::context::Context;

/// Returns the rows that `query` selects, with one row for each broker.
pub(super) fn table(context: &Context, query: &Query) -> Result<Value, String> {
    let columns: &[Column<BrokerStatus>] = &[
        ("broker", |row| Cell::text(row.broker.as_str())),
        ("state", |row| Cell::text(row.state_text())),
        ("release", |row| row.release_text().map_or(Cell::Unknown, Cell::text)),
        ("called", |row| Cell::count_if_known(row.last_call_s)),
        ("backup", |row| Cell::count_if_known(row.backup_age_s)),
        ("problems", |row| Cell::count_if_known(row.release.map(|_| row.problem_count()))),
        ("first", |row| Cell::text(row.problems.first().map_or("", |problem| &problem.text))),
        ("urgency", |row| Cell::count(urgency(row))),
    ];
    table::select(context.controller.brokers.list(context.clock.now()).into_iter(), columns, query, 0)
}

/// Returns the sort key of a broker, from 0 (no problem) to 3 (unreachable beyond its grace period).
fn urgency(row: &BrokerStatus) -> u64 {
    if matches!(row.state, BrokerState::Silent | BrokerState::CutOff) && !row.is_away() {
        return 3;
    }
    match row.problems.first() {
        Some(problem) if problem.critical => 2,
        Some(_) => 1,
        None => 0,
    }
}
