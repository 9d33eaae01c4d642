//! Formats the results of `glocal backup` and `glocal restore`, as lines of text and as JSON.

use std::path::{Path, PathBuf};

use glocal_backup::{List, PIPE};
use glocal_core::text::shell_word;
use glocal_core::time::UnixTime;
use glocal_fabric::words::join_first_few;
use glocal_settings::human::show_size;
use serde_json::{Map, Value, json};

use crate::shared::machine::installation::quoted;

/// Returns the fields that all results have.
pub(super) fn document(path: &Path, list: &List, database: Option<&str>) -> Map<String, Value> {
    let fields = [
        ("backup", json!(path.display().to_string())),
        ("broker", json!(list.broker)),
        ("fabric", json!(list.fabric)),
        ("created", json!(list.created)),
        ("bytes", json!(list.bytes())),
        ("tenants", json!(list.tenants())),
        ("lacking", json!(list.lacking)),
        ("flaws", json!(list.flaws)),
        ("database", json!(database)),
    ];
    fields.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
}

/// Returns the lines about a new backup.
pub(super) fn saved(path: &Path, list: &List, database: Option<&str>, deleted: &[PathBuf]) -> Vec<String> {
    let place = if path == Path::new(PIPE) { "standard output".to_owned() } else { quoted(path) };
    let mut lines = vec![format!("saved {} to {place}: {}", list.broker, summary(list))];
    lines.extend(deleted.iter().map(|path| format!("deleted {}", quoted(path))));
    lines.extend(database.map(|url| {
        format!(
            "The streams are in the cell's database. Add them with: pg_dump --format=custom --file=cell.dump {}",
            shell_word(url)
        )
    }));
    lines
}

/// Returns "the backup of BROKER in the fabric 'NAME' from TIME".
pub(super) fn title(list: &List) -> String {
    format!("the backup of {} in the fabric '{}' from {}", list.broker, list.fabric, UnixTime(list.created))
}

/// Returns the size of a backup, and its tenants.
pub(super) fn summary(list: &List) -> String {
    let tenants = list.tenants();
    let streams = if tenants.is_empty() {
        "no streams".to_owned()
    } else {
        format!("the streams of {}", join_first_few(tenants.iter()))
    };
    format!("{}, with {streams}", show_size(list.bytes()))
}
