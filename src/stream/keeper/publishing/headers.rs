//! Reads and edits the header blocks of stored messages as bytes. NATS clients may send values that are not UTF-8.

use bytes::Bytes;
use glocal_core::jetstream::ApiError;
use glocal_core::sender;

use crate::keeper::Rights;

const VERSION: &[u8] = b"NATS/1.0";

/// Returns the first value of a header, without leading spaces. An empty value is no value.
pub(in crate::keeper) fn raw_value<'b>(block: &'b [u8], name: &str) -> Option<&'b [u8]> {
    let mut lines = block.split(|byte| *byte == b'\n').skip(1);
    let rest = lines.find_map(|line| line.strip_prefix(name.as_bytes())?.strip_prefix(b":"))?;
    let value = rest.strip_suffix(b"\r").unwrap_or(rest).trim_ascii_start();
    (!value.is_empty()).then_some(value)
}

/// Removes the status from the first line of a block. Clients would take the message for a status of its consumer.
pub(in crate::keeper) fn without_status(block: &Bytes) -> Bytes {
    let Some(rest) = block.strip_prefix(VERSION) else { return block.clone() };
    match rest.iter().position(|byte| b"\r\n".contains(byte)).map(|end| rest.split_at(end)) {
        Some(([], _)) => block.clone(),
        Some((_, lines)) if !lines.trim_ascii().is_empty() => [VERSION, lines].concat().into(),
        _ => Bytes::new(),
    }
}

/// Removes headers in any spelling: some clients ignore the case of a name, and the spaces around it.
pub(in crate::keeper) fn without(block: &Bytes, names: &[&str]) -> Bytes {
    let is_named = |line: &[u8]| names.iter().any(|name| value_in(line, name).is_some());
    let lines = || block.split_inclusive(|byte| *byte == b'\n');
    if !lines().skip(1).any(is_named) {
        return block.clone();
    }
    let kept: Vec<_> = lines().take(1).chain(lines().skip(1).filter(|line| !is_named(line))).collect();
    if kept.iter().skip(1).all(|line| line.trim_ascii().is_empty()) { Bytes::new() } else { kept.concat().into() }
}

/// Returns the value in a line if that has a header with this name, in any spelling.
pub(in crate::keeper) fn value_in<'l>(line: &'l [u8], name: &str) -> Option<&'l [u8]> {
    let (found, rest) = line.trim_ascii_start().split_at_checked(name.len())?;
    let rest = found.eq_ignore_ascii_case(name.as_bytes()).then_some(rest)?;
    rest.trim_ascii_start().strip_prefix(b":").map(<[u8]>::trim_ascii)
}

/// Removes the header `Glocal-Sender`, whoever has written it.
pub(in crate::keeper) fn without_sender(block: Bytes) -> Bytes {
    sender::without(&block).map_or(block, Bytes::from)
}

/// Returns the headers of a publish with its verified sender.
pub(in crate::keeper) fn with_sender(block: &[u8], rights: &dyn Rights) -> Result<Bytes, ApiError> {
    let name = rights.sender().ok_or_else(ApiError::not_permitted)?;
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
}
