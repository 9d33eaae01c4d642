//! Formatting helpers for messages and generated files: lists, counts, and quoting for TOML and the shell.

use std::fmt::Display;
use std::path::Path;

/// Joins the texts of items with commas.
#[must_use]
pub fn join<T: Display>(items: impl Iterator<Item = T>) -> String {
    items.map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

/// Joins the texts of the first items with commas, and counts the rest.
pub fn join_first_few<T: Display>(items: impl Iterator<Item = T>) -> String {
    const NAMED: usize = 5;
    glocal_core::text::first_few(items, NAMED)
}

/// Formats a TOML string. Most values have a checked grammar; hosts may need escapes.
#[must_use]
pub fn quoted(text: &str) -> String {
    toml::Value::String(text.to_owned()).to_string()
}

/// Quotes a path as a single shell argument, if it needs quoting.
#[must_use]
pub fn quoted_path(path: &Path) -> String {
    let text = path.display().to_string();
    let is_plain = text.chars().all(|c| c.is_alphanumeric() || "/._-+@".contains(c));
    if is_plain { text } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// Returns a number and a noun in the matching form, such as `2 messages`.
pub fn counted(count: impl Display, noun: &str) -> String {
    let count = count.to_string();
    format!("{count} {noun}{}", if count == "1" { "" } else { "s" })
}
