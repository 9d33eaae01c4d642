//! Builds the dashboard's table of each tenant's share of this broker's edges.

use std::sync::Arc;

use glocal_core::mesh::edge::Edge;
use glocal_protocol::edges::Share;
use serde_json::Value;

use super::table::{self, Cell, Column, Query};
use crate::context::Context;
use crate::ops::reports::shares;

struct Row {
    edge: Arc<Edge>,
    limit_bits_per_s: Option<u64>,
    share: Share,
}

/// Returns the busiest shares that match the search and the selected tenant.
pub(super) fn table(context: &Context, query: &Query) -> Result<Value, String> {
    let columns: &[Column<Row>] = &[
        ("edge", |row| Cell::text(row.edge.name().as_str())),
        ("to", |row| Cell::text(row.edge.peer().to_string())),
        ("limit", |row| Cell::count_if_known(row.limit_bits_per_s)),
        ("tenant", |row| Cell::text(&row.share.tenant)),
        ("weight", |row| Cell::count(row.share.weight.into())),
        ("rate", |row| Cell::count(8 * row.share.bytes_per_s)),
        ("messages", |row| Cell::Number(row.share.messages_per_s)),
        ("delay", |row| Cell::count(row.share.delay_ms)),
        ("retransmitted", |row| Cell::count(row.share.retransmitted_bytes)),
    ];
    let selected = context.shared.tenant(&query.tenant).map(|tenant| tenant.key());
    let config = context.config();
    let mut rows = Vec::new();
    for status in context.edges.list() {
        let edge = status.edge();
        let configured = config.edges.iter().find(|configured| configured.name == *edge.name());
        let limit_bits_per_s = configured.and_then(|configured| configured.rate_bits_per_second);
        let row = |share| Row { edge: Arc::clone(edge), limit_bits_per_s, share };
        rows.extend(shares(context, edge, selected).into_iter().map(row));
    }
    // A search for this broker's name matches all its edges, although no column contains that name.
    let is_own_name = query.find == context.shared.node.to_string();
    let find = if is_own_name { String::new() } else { query.find.clone() };
    let busiest = Query { find, sort: "rate".to_owned(), rows: query.rows, ..Query::default() };
    table::select(rows.into_iter(), columns, &busiest, 0)
}
