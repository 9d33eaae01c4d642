//! Builds the dashboard's table of each tenant's usage in the current month.

use std::collections::BTreeSet;

use glocal_core::limits::USAGE_SAMPLE_MS;
use glocal_core::time::Time;
use glocal_core::usage::{Day, GroupBy};
use glocal_os::clock::unix_now;
use parking_lot::Mutex;
use serde_json::Value;

use super::table::{self, Cell, Column, Query};
use crate::context::Context;
use crate::usage::{Question, ReportRow, report};

/// Cache of the last report's rows, with its expiry time. Building a report can take seconds.
#[derive(Debug, Default)]
pub(super) struct Usage(Mutex<Option<(Time, Vec<ReportRow>)>>);

fn figure(row: &ReportRow, name: &str) -> Cell<'static> {
    Cell::count(row.figures.get(name).copied().unwrap_or(0))
}

impl Usage {
    /// Returns the rows that `query` selects. Rebuilds the report if the cache has expired.
    pub(super) fn table(&self, context: &Context, query: &Query) -> Result<Value, String> {
        let columns: &[Column<ReportRow>] = &[
            ("tenant", |row| Cell::text(format!("{}{}", row.tenant, if row.removed { " (removed)" } else { "" }))),
            ("accepted", |row| figure(row, "accepted_messages")),
            ("accepted_bytes", |row| figure(row, "accepted_bytes")),
            ("delivered", |row| figure(row, "delivered_messages")),
            ("delivered_bytes", |row| figure(row, "delivered_bytes")),
            ("fetched", |row| figure(row, "fetched_messages")),
            ("refused", |row| figure(row, "refused")),
            ("edges", |row| figure(row, "edge_bytes")),
            ("stored", |row| figure(row, "peak_stored_bytes")),
        ];
        let mut cache = self.0.lock();
        let now = context.clock.now();
        if cache.as_ref().is_none_or(|(expiry, _)| now >= *expiry) {
            *cache = Some((now.plus_millis(USAGE_SAMPLE_MS), rows(context)?));
        }
        table::select(cache.iter().flat_map(|(_, rows)| rows.iter().cloned()), columns, query, 0)
    }
}

/// Reads the usage records of the current month, with one row for each tenant.
fn rows(context: &Context) -> Result<Vec<ReportRow>, String> {
    let today = Day::of(unix_now());
    let (from, to) = today.month();
    let removals = context.controller.enrolment.records.get().map(|records| records.removals()).unwrap_or_default();
    let question = Question {
        from,
        to,
        today,
        by: GroupBy::Tenant,
        only: None,
        removals,
        expected: BTreeSet::new(),
        planned: None,
    };
    let report = report(&context.config().state_dir, &context.shared.node, question);
    Ok(report.map_err(|error| format!("the usage records cannot be read: {error}"))?.rows)
}
