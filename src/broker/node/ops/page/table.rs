//! Searches, sorts and truncates the tables of the dashboard. The broker does this instead of the browser, so that a
//! response stays small however many rows there are.

use std::borrow::Cow;
use std::cmp::Ordering;

use glocal_core::limits::DASHBOARD_ROWS_MAX;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

/// Parameters of `/page/state`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Query {
    /// `edges`, `tenants`, `sessions`, `queues`, `streams`, `copies`, `devices`, `usage` or `brokers`. Empty for none.
    pub(super) table: String,
    /// Text that a row must contain, ignoring case.
    pub(super) find: String,
    /// Name of the column to sort by. Text is sorted in ascending order, and numbers in descending order.
    pub(super) sort: String,
    pub(super) reverse: bool,
    /// Number of rows, up to [`DASHBOARD_ROWS_MAX`].
    pub(super) rows: usize,
    /// True if the response must include the map.
    pub(super) map: bool,
    /// Id of the tenant that is selected on the map. Empty for none.
    pub(super) tenant: String,
}

/// Name of a column, and the function that reads its cell from a row.
pub(super) type Column<R> = (&'static str, fn(&R) -> Cell<'_>);

#[derive(Debug, Serialize)]
#[serde(untagged)]
pub(super) enum Cell<'r> {
    Text(Cow<'r, str>),
    Number(f64),
    Unknown,
}

impl<'r> Cell<'r> {
    pub(super) fn text(text: impl Into<Cow<'r, str>>) -> Self {
        Self::Text(text.into())
    }

    pub(super) const fn count(count: u64) -> Self {
        Self::Number(count as f64)
    }

    pub(super) fn count_if_known(count: Option<u64>) -> Self {
        count.map_or(Self::Unknown, Self::count)
    }

    fn contains(&self, wanted: &str) -> bool {
        matches!(self, Self::Text(text) if contains(text, wanted))
    }

    /// Compares two cells of a column. Unknown cells sort last in both directions.
    fn order(&self, other: &Self, reverse: bool) -> Ordering {
        let order = match (self, other) {
            (Self::Text(one), Self::Text(other)) => one.cmp(other),
            (Self::Number(one), Self::Number(other)) => other.total_cmp(one),
            _ => return matches!(self, Self::Unknown).cmp(&matches!(other, Self::Unknown)),
        };
        if reverse { order.reverse() } else { order }
    }
}

/// Filters, sorts and truncates rows, and returns `{"total", "found", "omitted", "rows"}`. The first column breaks
/// ties. `omitted` is the number of further rows that the caller does not have.
pub(super) fn select<R>(
    rows: impl Iterator<Item = R>,
    columns: &[Column<R>],
    query: &Query,
    omitted: u64,
) -> Result<Value, String> {
    let sorted_by = columns.iter().find(|(name, _)| *name == query.sort);
    let (Some((_, key)), Some((_, first))) = (sorted_by, columns.first()) else {
        return Err(format!("the table '{}' has no column '{}'", query.table, query.sort));
    };
    let order = |one: &R, other: &R| {
        key(one).order(&key(other), query.reverse).then_with(|| first(one).order(&first(other), false))
    };

    // The rows are counted as they pass, so that the whole table is never in memory.
    let mut total = 0;
    let mut found = 0_u64;
    let is_match = |row: &R| query.find.is_empty() || columns.iter().any(|(_, cell)| cell(row).contains(&query.find));
    let matching = rows.inspect(|_| total += 1).filter(is_match).inspect(|_| found += 1);
    let rows = smallest_by(matching, query.rows.min(DASHBOARD_ROWS_MAX), order);
    let object = |row: &R| columns.iter().map(|(name, cell)| ((*name).to_owned(), json!(cell(row)))).collect();
    let rows: Vec<Map<_, _>> = rows.iter().map(object).collect();
    Ok(json!({ "total": total, "found": found, "omitted": omitted, "rows": rows }))
}

/// Returns true if `text` contains `wanted`, ignoring ASCII case.
pub(super) fn contains(text: &str, wanted: &str) -> bool {
    wanted.is_empty() || text.as_bytes().windows(wanted.len()).any(|part| part.eq_ignore_ascii_case(wanted.as_bytes()))
}

/// Returns the `count` smallest items by `order`, sorted. It takes linear time, and holds about `2 * count` items.
pub(super) fn smallest_by<T>(
    items: impl Iterator<Item = T>,
    count: usize,
    order: impl Fn(&T, &T) -> Ordering,
) -> Vec<T> {
    let mut first = Vec::new();
    for item in items {
        first.push(item);
        if first.len() > 2 * count {
            first.select_nth_unstable_by(count, &order);
            first.truncate(count);
        }
    }
    first.sort_by(&order);
    first.truncate(count);
    first
}

#[cfg(test)]
mod tests {
    use super::*;

    const COLUMNS: &[Column<u64>] = &[
        ("name", |row| Cell::text(format!("Row{row:04}"))),
        ("size", |row| Cell::count_if_known((*row != 7).then_some(row % 500))),
    ];

    fn table(find: &str, sort: &str, reverse: bool, rows: usize) -> Result<Value, String> {
        let query = Query { find: find.to_owned(), sort: sort.to_owned(), reverse, rows, ..Query::default() };
        select(0..1000, COLUMNS, &query, 0)
    }

    fn names(table: &Value) -> Vec<&str> {
        table["rows"].as_array().unwrap().iter().map(|row| row["name"].as_str().unwrap()).collect()
    }

    #[test]
    fn rows_are_searched_and_sorted_before_they_are_cut() {
        assert_eq!(names(&table("", "size", false, 3).unwrap()), ["Row0499", "Row0999", "Row0498"]);
        assert_eq!(names(&table("", "name", true, 1).unwrap()), ["Row0999"]);
        let found = table("row099", "size", true, 2).unwrap();
        assert_eq!(names(&found), ["Row0990", "Row0991"]);
        assert_eq!((&found["found"], &found["total"]), (&json!(10), &json!(1000)));
    }

    #[test]
    fn unknown_cells_are_last_in_both_directions() {
        for reverse in [false, true] {
            assert_eq!(names(&table("row000", "size", reverse, 10).unwrap()).last(), Some(&"Row0007"));
        }
    }

    #[test]
    fn bad_parameters_are_cut_or_refused() {
        assert_eq!(names(&table("", "name", false, usize::MAX).unwrap()).len(), DASHBOARD_ROWS_MAX);
        assert!(names(&table("", "name", false, 0).unwrap()).is_empty());
        assert!(table("", "colour", false, 1).unwrap_err().contains("no column 'colour'"));
    }
}
