//! Reads and edits the header blocks of stored messages as bytes. NATS clients may send values that are not UTF-8.

use bytes::Bytes;
use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::sender;

use crate::keeper::Permissions;

const VERSION: &[u8] = b"NATS/1.0";

/// Returns the first value of a header, without leading spaces. Returns `None` if the header is missing or empty.
pub(in crate::keeper) fn raw_value<'b>(block: &'b [u8], name: &str) -> Option<&'b [u8]> {
    let mut lines = block.split(|byte| *byte == b'\n').skip(1);
    let rest = lines.find_map(|line| line.strip_prefix(name.as_bytes())?.strip_prefix(b":"))?;
    let value = rest.strip_suffix(b"\r").unwrap_or(rest).trim_ascii_start();
    if value.is_empty() { None } else { Some(value) }
}

/// Removes the status from the first line of a block. Otherwise, clients would mistake the stored message for a status
/// message of their consumer.
pub(in crate::keeper) fn without_status(block: &Bytes) -> Bytes {
    let Some(rest) = block.strip_prefix(VERSION) else { return block.clone() };
    match rest.iter().position(|byte| b"\r\n".contains(byte)).map(|end| rest.split_at(end)) {
        Some(([], _)) => block.clone(),
        Some((_, lines)) if !lines.trim_ascii().is_empty() => [VERSION, lines].concat().into(),
        _ => Bytes::new(),
    }
}

/// Refuses a block in which a client could find a header that the store has not seen or checked. Some clients end a
/// line at a lone carriage return, or skip a fixed number of bytes instead of the first line.
pub(in crate::keeper) fn check_lines(block: &[u8]) -> Result<(), ApiError> {
    let mut lines = block.split(|byte| *byte == b'\n');
    let is_first_line_a_header =
        lines.clone().next().is_some_and(|first| !first.starts_with(VERSION) && first.contains(&b':'));
    let hides_header = |line: &[u8]| line.split(|byte| *byte == b'\r').skip(1).any(|rest| rest.contains(&b':'));
    if is_first_line_a_header || lines.any(hides_header) {
        let reason =
            "malformed headers: the first line must be 'NATS/1.0', and no header may follow a lone carriage return";
        return Err(ApiError::new(ErrorKind::BadRequest, reason));
    }
    Ok(())
}

/// Removes headers in any spelling: some clients ignore the case of a name and the spaces around it, or end a line at a
/// lone carriage return.
pub(in crate::keeper) fn without(block: &Bytes, names: &[&str]) -> Bytes {
    let has_name = |text: &[u8]| names.iter().any(|name| value_in(text, name).is_some());
    let is_named = |line: &[u8]| has_name(line) || line.split(|byte| *byte == b'\r').skip(1).any(has_name);
    let lines = || block.split_inclusive(|byte| *byte == b'\n');
    // The first line holds the version, and is always kept. A block without any other line becomes empty.
    if !lines().skip(1).any(is_named) {
        return block.clone();
    }
    let kept: Vec<_> = lines().take(1).chain(lines().skip(1).filter(|line| !is_named(line))).collect();
    if kept.iter().skip(1).all(|line| line.trim_ascii().is_empty()) { Bytes::new() } else { kept.concat().into() }
}

/// Returns the value of a line if the line is the header `name`, ignoring case and surrounding white space.
pub(in crate::keeper) fn value_in<'l>(line: &'l [u8], name: &str) -> Option<&'l [u8]> {
    let (found, rest) = without_blanks(line).split_at_checked(name.len())?;
    if !found.eq_ignore_ascii_case(name.as_bytes()) {
        return None;
    }
    without_blanks(rest).strip_prefix(b":").map(<[u8]>::trim_ascii)
}

/// Skips all leading bytes that a client may treat as white space, which includes Unicode white space.
fn without_blanks(text: &[u8]) -> &[u8] {
    text.iter().position(u8::is_ascii_graphic).and_then(|at| text.get(at..)).unwrap_or_default()
}

/// Removes the header `Glocal-Sender`, whether a client or a broker has set it.
pub(in crate::keeper) fn without_sender(block: Bytes) -> Bytes {
    sender::without(&block).map_or(block, Bytes::from)
}

/// Returns the headers of a publish with its verified sender.
pub(in crate::keeper) fn with_sender(block: &[u8], permissions: &dyn Permissions) -> Result<Bytes, ApiError> {
    let name = permissions.sender().ok_or_else(ApiError::not_permitted)?;
    sender::with(block, &name).map(Bytes::from).ok_or_else(ApiError::message_too_large)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_keep_all_their_bytes() {
        let block = b"NATS/1.0\r\nId-2: no\r\nId:  M\xfcller \r\nId: second\r\nEmpty: \r\n\r\n";
        assert_eq!(raw_value(block, "Id"), Some(&b"M\xfcller "[..]));
        assert_eq!(raw_value(block, "Empty"), None);
        assert_eq!(raw_value(block, "id"), None);
    }

    #[test]
    fn only_the_status_is_removed() {
        for (block, expected) in [
            ("", ""),
            ("NATS/1.0\r\n\r\n", "NATS/1.0\r\n\r\n"),
            ("NATS/1.0 503\r\n\r\n", ""),
            ("NATS/1.0 503", ""),
            ("NATS/1.0 100 Idle Heartbeat\r\nA: 503\r\n\r\n", "NATS/1.0\r\nA: 503\r\n\r\n"),
        ] {
            assert_eq!(without_status(&Bytes::from(block)), expected);
        }
    }

    #[test]
    fn no_reader_finds_a_header_that_the_store_has_not_seen() {
        for block in ["NATS/1.0\r\nA: b\rGlocal-Path: x\r\n\r\n", "NATS/1.0\rxB: c\r\n\r\n", "0123456789B: c\r\n\r\n"] {
            assert!(check_lines(block.as_bytes()).is_err(), "{block:?}");
        }
        for block in ["", "NATS/1.0 409 a: b\r\nA: b\rc\r\nB: 1:2\n\r\n"] {
            assert!(check_lines(block.as_bytes()).is_ok(), "{block:?}");
        }
        for name in ["A: b\rGlocal-Path", "\u{feff}glocal-path\u{a0}", "\x1cGlocal-Path\r"] {
            let block = Bytes::from(format!("NATS/1.0\r\n{name}: x\r\nB: 2\r\n\r\n"));
            assert_eq!(without(&block, &["Glocal-Path"]), "NATS/1.0\r\nB: 2\r\n\r\n", "{name:?}");
        }
    }
}
