//! Helpers for text input and output: decoding of text files, hexadecimal digits, and quoting for shells and terminals.

mod decode;
mod hex;
mod quote;
mod rate;

pub use decode::{DecodeError, Decoded, INVALID_TEXT, ascii_only, decode, decode_lossy, decode_strict};
pub use hex::{hex, parse_hex};
pub use quote::{is_unprintable, printable, printable_json, printable_lines, shell_word};
pub use rate::BitRate;

/// Joins the first `count_max` items with commas, and counts the rest.
pub fn first_few<T: std::fmt::Display>(mut items: impl Iterator<Item = T>, count_max: usize) -> String {
    let named: Vec<_> = items.by_ref().take(count_max).map(|item| item.to_string()).collect();
    let named = named.join(", ");
    match items.count() {
        0 => named,
        rest => format!("{named} and {rest} more"),
    }
}
