//! The header `Glocal-Sender`, which names the verified publisher of a message. Only brokers write it.
//!
//! Clients differ in how they parse a header block. They ignore case, trim names, end a line at a lone carriage return,
//! or join a line that begins with a space to the one before it. A *claim* is any line that some client could interpret
//! as this header. Every claim in a client's publish is removed.

use crate::access::bundle::Region;
use crate::access::identity::Principal;
use crate::guard::{Guard, off};
use crate::limits::HEADERS_BYTES_MAX;

/// Name of the header. Its value is `<tenant>/<region>/<agent>`, or only the tenant.
pub const SENDER_HEADER: &str = "Glocal-Sender";

/// Prefix of a filter whose subscriber wants the header on every message. The filter itself follows.
pub const SENDER_PREFIX: &str = "$SENDER.";

/// Key in the metadata of a stream that stores the header.
pub const SENDER_KEY: &str = "glocal.sender";

/// First line of a header block without a status.
const VERSION: &[u8] = b"NATS/1.0";
/// Letters of the header's name.
const LETTERS: &[u8] = b"glocalsender";

/// Returns the value of the header for a publisher.
#[must_use]
pub fn value_of(principal: &Principal) -> String {
    let tenant = principal.tenant();
    match principal.named() {
        Some((region, agent)) => format!("{tenant}/{region}/{agent}"),
        None => tenant.to_string(),
    }
}

/// Returns the sender that a broker has written into a block.
#[must_use]
pub fn read(block: &[u8]) -> Option<&str> {
    let mut later = memchr::memchr_iter(b'\n', block).filter_map(|end| block.get(end + 1..));
    let rest = later.find_map(|text| text.strip_prefix(SENDER_HEADER.as_bytes())?.strip_prefix(b":"))?;
    std::str::from_utf8(lines(rest).next()?.trim_ascii()).ok()
}

/// Returns true if a client could find the header in a block.
#[inline]
#[must_use]
pub fn is_claimed(block: &[u8]) -> bool {
    !block.is_empty() && has_claim(block)
}

/// Returns true if a block has a claim. Every message with headers takes this path, so it examines only the beginnings
/// of lines.
#[inline(never)]
fn has_claim(block: &[u8]) -> bool {
    let is_hidden = !block.starts_with(b"NATS/1.0\r\n") && lines(block).next().is_some_and(hides_claim);
    let is_claimed = is_hidden || any_line_is_claim(block);
    is_claimed && !off(Guard::Sender)
}

/// Returns true if each claim in a block has the form that brokers write, and names a client of a confined region.
#[must_use]
pub fn claims_only_region(region: Region<'_>, block: &[u8]) -> bool {
    claims_only(block, |sender| region.has_sender(sender))
}

/// Returns true if each claim in a block has the form that brokers write, and names a sender that `is_allowed` accepts.
#[must_use]
pub fn claims_only(block: &[u8], is_allowed: impl Fn(&str) -> bool) -> bool {
    if !is_claimed(block) {
        return true;
    }
    let is_allowed_claim = |line: &[u8]| {
        let value = line.strip_prefix(SENDER_HEADER.as_bytes()).and_then(|rest| rest.strip_prefix(b": "));
        let value = value.and_then(|value| std::str::from_utf8(value.strip_suffix(b"\r\n")?).ok());
        value.is_some_and(&is_allowed)
    };
    let others: Vec<u8> = lines(block).filter(|line| !is_allowed_claim(line)).flatten().copied().collect();
    !is_claimed(&others)
}

/// Returns a block without the header, or `None` if it has none. All other lines stay as they are.
#[inline]
#[must_use]
pub fn without(block: &[u8]) -> Option<Vec<u8>> {
    if is_claimed(block) { Some(remove_claims(block)) } else { None }
}

#[cold]
fn remove_claims(block: &[u8]) -> Vec<u8> {
    let mut out = match lines(block).next() {
        Some(first) if !hides_claim(first) && !any_line_is_claim(first) => first.to_vec(),
        _ => [VERSION, b"\r\n"].concat(),
    };
    for line in lines(block).skip(1).filter(|line| !any_line_is_claim(line)) {
        out.extend_from_slice(line);
    }
    if out.trim_ascii_end() == VERSION {
        return Vec::new();
    }
    // If the removed last line had no line break, the block now lacks its final empty line.
    if out.ends_with(b"\r\n") && !out.ends_with(b"\r\n\r\n") {
        out.extend_from_slice(b"\r\n");
    }
    out
}

/// Returns a block whose first header names `sender`. Returns `None` if it would be larger than [`HEADERS_BYTES_MAX`].
///
/// Lines that are not valid headers are omitted. They could hide the sender, or become a part of its value.
#[must_use]
pub fn with(block: &[u8], sender: &str) -> Option<Vec<u8>> {
    // The first line stays only if it has a status that no client could mistake for a header.
    let first = match lines(block).next().map(<[u8]>::trim_ascii_end) {
        Some(first) if is_plain_status_line(first) => first,
        _ => VERSION,
    };
    let mut out = [first, b"\r\n", SENDER_HEADER.as_bytes(), b": ", sender.as_bytes(), b"\r\n"].concat();
    for line in lines(block).skip(1).filter(|line| is_header_line(line) && !any_line_is_claim(line)) {
        out.extend_from_slice(line);
    }
    out.extend_from_slice(b"\r\n");
    if out.len() <= HEADERS_BYTES_MAX { Some(out) } else { None }
}

/// Returns true for a version and a status in printable ASCII without a colon.
fn is_plain_status_line(line: &[u8]) -> bool {
    line.starts_with(b"NATS/1.0 ") && line.iter().all(|byte| (b' '..=b'~').contains(byte) && *byte != b':')
}

/// Returns true for a complete line with a colon that does not continue the previous line.
fn is_header_line(line: &[u8]) -> bool {
    line.first().is_some_and(|first| *first > b' ') && line.contains(&b':') && line.ends_with(b"\n")
}

fn lines(block: &[u8]) -> impl Iterator<Item = &[u8]> {
    block.split_inclusive(|byte| *byte == b'\n')
}

/// Returns true if any line of `text` is a claim. A lone carriage return begins a line, too.
fn any_line_is_claim(text: &[u8]) -> bool {
    let mut later = memchr::memchr2_iter(b'\r', b'\n', text).filter_map(|end| text.get(end + 1..));
    begins_with_claim(text) || later.any(begins_with_claim)
}

/// Returns true if the letters before the first colon of a line are those of the header.
fn begins_with_claim(text: &[u8]) -> bool {
    let mut letters = text.iter().filter_map(|byte| match byte {
        b':' | b'\r' | b'\n' => Some(*byte),
        _ => letter(*byte),
    });
    // A client that trims the name also removes carriage returns before the colon.
    LETTERS.iter().all(|wanted| letters.next() == Some(*wanted)) && letters.find(|byte| *byte != b'\r') == Some(b':')
}

/// Returns true if a name in the first line ends like the header. Some clients skip a fixed number of bytes instead of
/// that line.
fn hides_claim(first: &[u8]) -> bool {
    let mut names = first.split(|byte| *byte == b':').rev().skip(1);
    names.any(|name| {
        let mut letters = name.iter().rev().filter_map(|byte| letter(*byte));
        LETTERS.iter().rev().all(|wanted| letters.next() == Some(*wanted))
    })
}

/// Returns a letter in lower case, or `None` for any other byte.
const fn letter(byte: u8) -> Option<u8> {
    /// First byte of `ſ`, which Unicode folds to `s`.
    const LONG_S: u8 = 0xc5;
    match byte {
        LONG_S => Some(b's'),
        _ if byte.is_ascii_alphabetic() => Some(byte.to_ascii_lowercase()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn text(block: Option<Vec<u8>>) -> Option<String> {
        block.map(|block| String::from_utf8(block).unwrap())
    }

    #[test]
    fn every_spelling_is_removed() {
        for name in [
            "Glocal-Sender",
            "GLOCAL-SENDER\r",
            " glocal_sender\t",
            "\u{feff}Glocal-ſender\u{a0}",
            "A: b\rGlocal-Sender",
        ] {
            let block = format!("NATS/1.0\r\nA: 1\r\n{name}: x\r\nB: 2\r\n\r\n");
            assert_eq!(text(without(block.as_bytes())).unwrap(), "NATS/1.0\r\nA: 1\r\nB: 2\r\n\r\n", "{name:?}");
        }
        for block in ["NATS/1.0xxGlocal-Sender: x\r\n\r\n", "Glocal-Sender: x", "NATS/1.0\r\nGlocal-Sender:x\r\n\r\n"] {
            assert_eq!(text(without(block.as_bytes())).unwrap(), "", "{block:?}");
        }
    }

    #[test]
    fn other_headers_stay() {
        let block = b"NATS/1.0 409 a: b\r\nX-Glocal-Sender: 1\r\nGlocal-Senders: 2\r\nA: Glocal-Sender: 3\r\n\r\n";
        assert_eq!((without(block), read(block)), (None, None));
    }

    #[test]
    fn no_line_hides_or_extends_the_sender() {
        let block = b"NATS/1.0\r\n /more: x\r\n\r\nrubbish\r\nglocal-sender: x\r\nA: 1\r\n\r\n";
        assert_eq!(text(with(block, "a/b/c")).unwrap(), "NATS/1.0\r\nGlocal-Sender: a/b/c\r\nA: 1\r\n\r\n");
        assert_eq!(text(with(b"NATS/1.0 503\r\n\r\n", "a")).unwrap(), "NATS/1.0 503\r\nGlocal-Sender: a\r\n\r\n");
        assert_eq!(
            with(format!("NATS/1.0\r\nA: {}\r\n\r\n", "x".repeat(HEADERS_BYTES_MAX - 20)).as_bytes(), "a"),
            None
        );
    }

    proptest! {
        #[test]
        fn a_block_has_only_the_sender_of_its_broker(block in "(NATS/1\\.0|Glocal-Sender|glocal|sender|[:\r\n x]|\r\n){0,12}") {
            let cleaned = without(block.as_bytes()).unwrap_or_else(|| block.clone().into_bytes());
            prop_assert!(!is_claimed(&cleaned) && read(&cleaned).is_none());
            let stamped = with(block.as_bytes(), "a/b/c").unwrap();
            prop_assert_eq!(read(&stamped), Some("a/b/c"));
            prop_assert_eq!(lines(&stamped).filter(|line| any_line_is_claim(line)).count(), 1);
        }
    }
}
