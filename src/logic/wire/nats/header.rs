//! Looks up headers in a NATS header block: `NATS/1.0[ <status>[ <text>]]`, then `Name: value` lines, then an empty
//! line.

/// First line of every header block, without a status and its end.
pub const HEADER_VERSION: &[u8] = b"NATS/1.0";

/// Header with the class of a publish.
pub const CLASS_HEADER: &[u8] = b"Glocal-Class";

/// Returns the first value of a header, by the rules of NATS: the name is case-sensitive, starts a line other than the
/// first, and is directly followed by a colon. Spaces before the value are removed, those after it are kept.
#[must_use]
pub fn header_value<'a>(block: &'a [u8], name: &[u8]) -> Option<&'a [u8]> {
    // The first line holds the version and the status, and is not a header.
    let (_, mut rest) = split_line(block)?;
    while !rest.is_empty() {
        let (line, after) = split_line(rest).unwrap_or((rest, &[]));
        if let Some(mut value) = line.strip_prefix(name).and_then(|line| line.strip_prefix(b":")) {
            while let Some(trimmed) = value.strip_prefix(b" ") {
                value = trimmed;
            }
            return Some(value);
        }
        rest = after;
    }
    None
}

/// Returns the first line without CR LF, and the rest of the block.
fn split_line(block: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut from = 0;
    loop {
        let end = from + memchr::memchr(b'\r', block.get(from..)?)?;
        if let Some(after) = block.get(end..).and_then(|rest| rest.strip_prefix(b"\r\n")) {
            return block.get(..end).map(|line| (line, after));
        }
        // A CR without LF is part of the line.
        from = end + 1;
    }
}
