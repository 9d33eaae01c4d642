//! Message headers: a NATS header block. It has the line `NATS/1.0`, `Name: value` lines and an empty line.
//!
//! Brokers forward the block unchanged, except for the header of its [sender](crate::sender).

use std::fmt::Write as _;

use crate::limits::HEADERS_BYTES_MAX;

const FIRST_LINE: &str = "NATS/1.0";

/// Size of the line break after the first line, and of the empty line that ends the block.
const BLOCK_OVERHEAD_BYTES: usize = 4;

/// Size of the colon, the space and the line break of one header.
const HEADER_OVERHEAD_BYTES: usize = 4;

/// Headers in the order of their addition. A name may occur more than once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Headers(Vec<(String, String)>);

/// Reason to refuse a header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HeaderError {
    /// The name is empty or contains a colon, a space or a control character.
    #[error("a header's name is printable ASCII without colon and space")]
    Name,
    /// The value contains a line break or another control character.
    #[error("a header's value has no line breaks or control characters")]
    Value,
    /// All headers together exceed [`HEADERS_BYTES_MAX`].
    #[error("headers are larger than {HEADERS_BYTES_MAX} bytes")]
    TooLarge,
}

impl Headers {
    /// Returns an empty list.
    #[must_use]
    pub const fn new() -> Self {
        Self(Vec::new())
    }

    /// Adds one header. Removes white space around the value.
    ///
    /// # Errors
    /// [`HeaderError`]; the headers are unchanged then.
    pub fn add(&mut self, name: &str, value: &str) -> Result<(), HeaderError> {
        if name.is_empty() || !name.bytes().all(|b| b.is_ascii_graphic() && b != b':') {
            return Err(HeaderError::Name);
        }
        if value.chars().any(|c| c.is_control() && c != '\t') {
            return Err(HeaderError::Value);
        }
        let headers_bytes: usize =
            self.iter().map(|(name, value)| name.len() + value.len() + HEADER_OVERHEAD_BYTES).sum();
        let block_bytes = FIRST_LINE.len() + BLOCK_OVERHEAD_BYTES + headers_bytes;
        if block_bytes + name.len() + value.len() + HEADER_OVERHEAD_BYTES > HEADERS_BYTES_MAX {
            return Err(HeaderError::TooLarge);
        }
        self.0.push((name.to_owned(), value.trim().to_owned()));
        Ok(())
    }

    /// Returns the first value of `name`. Names are case-sensitive.
    #[must_use]
    pub fn value(&self, name: &str) -> Option<&str> {
        self.iter().find(|(known, _)| *known == name).map(|(_, value)| value)
    }

    /// Iterates over names and values in order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// Returns true if there are no headers.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the encoded block; it is empty if there are no headers.
    pub fn encode(&self) -> String {
        if self.0.is_empty() {
            return String::new();
        }
        let mut block = format!("{FIRST_LINE}\r\n");
        for (name, value) in self.iter() {
            let _ = write!(block, "{name}: {value}\r\n");
        }
        block.push_str("\r\n");
        block
    }

    /// Decodes the block of another client. Skips malformed lines, so that the message is not lost.
    #[must_use]
    pub fn decode(block: &[u8]) -> Self {
        if block.is_empty() {
            return Self::new();
        }
        let text = String::from_utf8_lossy(block);
        // The first line is `NATS/1.0`, possibly with a status.
        let lines = text.lines().skip(1).filter_map(|line| line.split_once(':'));
        Self(lines.map(|(name, value)| (name.to_owned(), value.trim().to_owned())).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_survive_the_wire() {
        let mut headers = Headers::new();
        assert_eq!(headers.encode(), "");
        headers.add("A", "1").unwrap();
        headers.add("A", " zwei: ü ").unwrap();
        assert_eq!(headers.encode(), "NATS/1.0\r\nA: 1\r\nA: zwei: ü\r\n\r\n");
        assert_eq!(Headers::decode(headers.encode().as_bytes()), headers);
        assert_eq!(headers.value("A"), Some("1"));
        assert_eq!(headers.value("a"), None);
    }

    #[test]
    fn a_header_cannot_forge_another() {
        let mut headers = Headers::new();
        assert_eq!(headers.add("A", "x\r\nB: y"), Err(HeaderError::Value));
        for name in ["", "a b", "a:b", "a\n", "ä"] {
            assert_eq!(headers.add(name, "x"), Err(HeaderError::Name));
        }
        assert_eq!(headers.add("A", &"x".repeat(HEADERS_BYTES_MAX)), Err(HeaderError::TooLarge));
        assert!(headers.is_empty());
    }

    #[test]
    fn foreign_blocks_are_read_as_far_as_they_go() {
        assert!(Headers::decode(b"").is_empty());
        assert_eq!(Headers::decode(b"NATS/1.0 503\r\nX:y\nrubbish\r\n\xff: \xfe\r\n\r\n").value("X"), Some("y"));
    }
}
