//! Evaluates the HTTP headers `Range` and `If-Range` (RFC 9110, 14). A server may ignore a range, and this one supports
//! only a single range of bytes.

use std::ops::Range;

use hyper::HeaderMap;
use hyper::header::{IF_RANGE, RANGE};

/// Bytes that a read returns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ByteSelection {
    All,
    Part(Range<u64>),
    /// The range begins after the last byte.
    Beyond,
}

/// Returns the requested bytes of a representation with this size and entity tag.
pub(crate) fn select_bytes(headers: &HeaderMap, size: u64, tag: &str) -> ByteSelection {
    // A date or a weak tag never matches, so the client gets the whole new representation.
    let is_same =
        headers.get_all(IF_RANGE).iter().all(|known| known.to_str().is_ok_and(|known| known.trim_matches('"') == tag));
    let mut lines = headers.get_all(RANGE).iter();
    match (lines.next(), lines.next()) {
        (Some(line), None) if is_same => {
            line.to_str().ok().and_then(|text| parse(text, size)).unwrap_or(ByteSelection::All)
        }
        _ => ByteSelection::All,
    }
}

/// Parses `bytes=FIRST-LAST`, `bytes=FIRST-` or `bytes=-LENGTH`. Returns `None` if the header must be ignored.
fn parse(text: &str, size: u64) -> Option<ByteSelection> {
    let (_, range) = text.split_once('=').filter(|(unit, _)| unit.eq_ignore_ascii_case("bytes"))?;
    let range = match range.trim().split_once('-')? {
        // `Content-Range` cannot describe the end of an empty representation.
        ("", length) if size == 0 && number(length)? > 0 => return None,
        ("", length) => size.saturating_sub(number(length)?)..size,
        (first, "") => number(first)?..size,
        (first, last) if number(last)? < number(first)? => return None,
        (first, last) => number(first)?..number(last)?.saturating_add(1).min(size),
    };
    Some(if range.is_empty() { ByteSelection::Beyond } else { ByteSelection::Part(range) })
}

/// Parses a decimal number of any length. The result saturates at `u64::MAX`.
fn number(text: &str) -> Option<u64> {
    let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    if !is_number {
        return None;
    }
    Some(text.parse().unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::head::tests::headers;

    #[test]
    fn one_range_of_bytes_is_served() {
        for (text, expected) in [
            ("bytes=2-4", ByteSelection::Part(2..5)),
            ("Bytes=9-", ByteSelection::Part(9..10)),
            ("bytes=-3", ByteSelection::Part(7..10)),
            ("bytes=-30", ByteSelection::Part(0..10)),
            ("bytes=0-99999999999999999999999", ByteSelection::Part(0..10)),
            ("bytes=10-", ByteSelection::Beyond),
            ("bytes=11-12", ByteSelection::Beyond),
            ("bytes=-0", ByteSelection::Beyond),
            ("bytes=4-2", ByteSelection::All),
            ("bytes=0-1,4-5", ByteSelection::All),
            ("bytes=-", ByteSelection::All),
            ("bytes=+1-2", ByteSelection::All),
            ("lines=1-2", ByteSelection::All),
        ] {
            assert_eq!(select_bytes(&headers(&[("Range", text)]), 10, "7"), expected, "{text}");
        }
        assert_eq!((parse("bytes=-1", 0), parse("bytes=0-", 0)), (None, Some(ByteSelection::Beyond)));
    }

    #[test]
    fn a_part_of_another_version_is_never_served() {
        let with = |known| select_bytes(&headers(&[("Range", "bytes=1-"), ("If-Range", known)]), 10, "7");
        assert_eq!(with("\"7\""), ByteSelection::Part(1..10));
        for known in ["\"6\"", "W/\"7\"", "Sun, 06 Nov 1994 08:49:37 GMT"] {
            assert_eq!(with(known), ByteSelection::All, "{known}");
        }
    }
}
