//! Reads and writes the JSON of an export. Parsed JSON can take eighty times its size, so its memory is estimated
//! first.

use std::io::Write as _;
use std::time::SystemTime;

use glocal_core::text::decode_strict;
use serde::Serialize;
use serde::de::DeserializeOwned;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::error::{ArchiveError, Result};
use crate::folder::Folder;
use crate::limits::{EXPORT_JSON_BYTES_MAX, EXPORT_JSON_MEMORY_BYTES_MAX};

/// Estimated memory of a parsed JSON object, in bytes.
const OBJECT_BYTES: usize = 700;
/// Estimated memory of a parsed JSON array, in bytes.
const LIST_BYTES: usize = 160;
/// Estimated memory of each further member or element, in bytes.
const ITEM_BYTES: usize = 100;
/// Maximum length of a parser's error message, in characters. The message may quote a long value.
const ERROR_CHARS_MAX: usize = 300;
/// Number of hexadecimal digits in a `\u` escape.
const ESCAPE_DIGITS: usize = 4;

/// Parses JSON, unless the parsed values would take more than `memory_bytes_max`.
pub(crate) fn parse<T: DeserializeOwned>(text: &[u8], memory_bytes_max: usize) -> std::result::Result<T, String> {
    // A short text cannot exceed the limit even if every byte opens an object, so it needs no scan.
    if text.len().saturating_mul(OBJECT_BYTES) > memory_bytes_max && exceeds(text, memory_bytes_max) {
        return Err("it has more contents than an export writes".to_owned());
    }
    serde_json::from_slice(text).map_err(|error| error.to_string().chars().take(ERROR_CHARS_MAX).collect())
}

/// Returns true if the estimated memory of the parsed text exceeds the limit.
fn exceeds(text: &[u8], memory_bytes_max: usize) -> bool {
    let (mut memory_bytes, mut is_in_string) = (0, false);
    let mut bytes = text.iter();
    while let Some(byte) = bytes.next() {
        memory_bytes += match (byte, is_in_string) {
            (b'"', _) => {
                is_in_string = !is_in_string;
                0
            }
            (b'\\', true) => {
                // An escape counts as one byte, because an export escapes only single-byte characters. In other files,
                // a `\u` escape can decode to three bytes.
                if bytes.next() == Some(&b'u') {
                    bytes.nth(ESCAPE_DIGITS - 1);
                }
                1
            }
            (_, true) => 1,
            (b'{', false) => OBJECT_BYTES,
            (b'[', false) => LIST_BYTES,
            (b',', false) => ITEM_BYTES,
            (_, false) => 0,
        };
        if memory_bytes > memory_bytes_max {
            return true;
        }
    }
    false
}

/// Reads a file. Returns `None` if it is missing.
pub(crate) fn read<T: DeserializeOwned>(folder: &Folder, name: &str) -> Result<Option<T>> {
    let Some(opened) = folder.read(name)? else { return Ok(None) };
    if opened.bytes > EXPORT_JSON_BYTES_MAX {
        return Err(ArchiveError::damaged(&opened.path, format!("it is larger than {EXPORT_JSON_BYTES_MAX} bytes")));
    }
    let bytes = glocal_files::read_start(&mut &opened.file, EXPORT_JSON_BYTES_MAX);
    let bytes = bytes.map_err(ArchiveError::reading(&opened.path))?;
    let text = decode_strict(&bytes).map_err(|error| ArchiveError::damaged(&opened.path, error))?;
    drop(bytes);
    parse(text.as_bytes(), EXPORT_JSON_MEMORY_BYTES_MAX)
        .map(Some)
        .map_err(|flaw| ArchiveError::damaged(&opened.path, flaw))
}

/// Replaces a file, durably.
pub(crate) fn write(folder: &Folder, name: &str, value: &impl Serialize) -> Result<()> {
    let mut draft = folder.draft(name)?;
    let text = serde_json::to_string_pretty(value).map_err(std::io::Error::from);
    text.and_then(|text| draft.file.write_all((text + "\n").as_bytes())).map_err(ArchiveError::writing(&draft.path))?;
    folder.finish(&draft, name)
}

/// Formats a time according to RFC 3339.
pub(crate) fn time_text(time: SystemTime) -> String {
    OffsetDateTime::from(time).format(&Rfc3339).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn structure_counts_outside_of_strings_only() {
        let fits = |text: String| parse::<Value>(text.as_bytes(), 10_000).is_ok();
        assert!(fits(format!(r#""{}""#, r#"{\",\u0000"#.repeat(2000))));
        assert!(!fits(format!("[{}0]", r#"{"":0},"#.repeat(20))));
        assert!(!fits(format!(r#""{}""#, "x".repeat(10_001))));
    }
}
