//! Builds the web page's table of the other brokers. Only the *controller*, to which they report, has rows.

use glocal_protocol::brokers::{BrokerState, BrokerStatus};
use serde_json::Value;

use super::table::{self, Cell, Column, Query};
use crate::context::Context;

/// Returns the table.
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

fn urgency(row: &BrokerStatus) -> u64 {
    let worst = row.problems.first().map_or(0, |problem| 1 + u64::from(problem.critical));
    if matches!(row.state, BrokerState::Silent | BrokerState::CutOff) && !row.is_away() { 3 } else { worst }
}
