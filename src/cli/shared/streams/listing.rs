//! Prints lists of streams, buckets and their contents.

use std::process::ExitCode;

use serde_json::{Value, json};

use super::home::{Home, at};
use crate::shared::terminal::output::{Out, complain, escape, note};

/// Warns about the streams that lists omit because they are closed for a migration or an import.
pub(crate) async fn warn_of_closed(home: &Home) -> anyhow::Result<()> {
    if let Some(line) = closed_line(home).await? {
        complain("warning", &format!("left out, and {line}"));
    }
    Ok(())
}

/// Returns the line that names the closed streams, if there are any.
pub(crate) async fn closed_line(home: &Home) -> anyhow::Result<Option<String>> {
    // Every page lists the closed streams, so request an empty page beyond the end.
    let page = home.ask("streams", "STREAM.LIST", json!({ "offset": u32::MAX })).await?;
    let Some(names) = at(&page, "/missing").as_array() else { return Ok(None) };
    let names = escape(Vec::from_iter(names.iter().filter_map(Value::as_str)).join(", ").as_bytes());
    let more =
        at(&page, "/glocal_missing_omitted").as_u64().map(|more| format!(" and {more} more")).unwrap_or_default();
    Ok(Some(format!("closed until 'glocal migrate' or 'import' has ended: {names}{more}")))
}

/// Prints items as JSON lines or as a table. The text `none` goes to standard error instead of an empty table.
pub(crate) fn print_list(
    home: &Home,
    items: &[Value],
    header: &[&str],
    row: impl Fn(&Value) -> Vec<String>,
    none: &str,
) -> anyhow::Result<ExitCode> {
    print_rows(home, items, header, items.iter().map(row), none)
}

pub(crate) fn print_rows<'v>(
    home: &Home,
    items: impl IntoIterator<Item = &'v Value>,
    header: &[&str],
    rows: impl ExactSizeIterator<Item = Vec<String>>,
    none: &str,
) -> anyhow::Result<ExitCode> {
    let mut out = Out::new();
    if home.json {
        for item in items {
            out.json(item)?;
        }
    } else if rows.len() == 0 {
        note(&escape(none.as_bytes()));
    } else {
        out.table(header, &rows.collect::<Vec<_>>())?;
    }
    out.finish()
}
