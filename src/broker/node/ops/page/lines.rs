//! Builds the dashboard's table of each tenant's share of this broker's line.

use glocal_protocol::edges::LineShare;
use serde_json::Value;

use super::table::{self, Cell, Column, Query};
use crate::context::Context;
use crate::ops::reports::lines;

struct Row {
    direction: String,
    rate_bits_per_s: u64,
    is_found: bool,
    used_bits_per_s: Option<u64>,
    share: LineShare,
}

/// Returns the busiest shares of the selected tenant, or of all tenants. Returns `None` if there is none.
pub(super) fn table(context: &Context, query: &Query) -> Result<Option<Value>, String> {
    let columns: &[Column<Row>] = &[
        ("direction", |row| Cell::text(&row.direction)),
        ("limit", |row| Cell::count(row.rate_bits_per_s)),
        ("source", |row| Cell::text(if row.is_found { "found" } else { "stated" })),
        ("used", |row| Cell::count_if_known(row.used_bits_per_s)),
        ("tenant", |row| Cell::text(&row.share.tenant)),
        ("weight", |row| Cell::count(row.share.weight.into())),
        ("guaranteed", |row| Cell::count(row.share.guaranteed_bits_per_s)),
        ("achieved", |row| Cell::count(row.share.achieved_bits_per_s)),
    ];
    let selected = context.shared.tenant(&query.tenant).map(|tenant| tenant.key());
    let mut rows = Vec::new();
    for line in lines(context, selected) {
        rows.extend(line.shares.into_iter().map(|share| Row {
            direction: line.direction.clone(),
            rate_bits_per_s: line.rate_bits_per_s,
            is_found: line.is_found,
            used_bits_per_s: line.used_bits_per_s,
            share,
        }));
    }
    if rows.is_empty() {
        return Ok(None);
    }
    let busiest = Query { sort: "achieved".to_owned(), rows: query.rows, ..Query::default() };
    table::select(rows.into_iter(), columns, &busiest, 0).map(Some)
}
