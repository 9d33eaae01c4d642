//! The header `Glocal-Origin`, which records where and when a replicated message was first stored. Only stores write
//! it.
//!
//! Its value is `<time in ns> <sequence> <stream>@<site> <subject>`. The first source that replicates a message builds
//! the header from the fields of the batch, so the header does not cross the link from a site.
//!
//! **The header's position decides whether it is trusted.** An older stored message may have this header from its
//! publisher. But stores have always removed a publisher's `Glocal-Path`, and put their own headers in front. So only a
//! line before `Glocal-Path` was written by a store. A dead letter has additional headers in front of that line. The
//! line then describes the original message, and applies again after a redrive.

use std::fmt;

use crate::home::{DEAD_SUBJECT_HEADER, PATH_HEADER};
use crate::jetstream::is_valid_name;
use crate::name::{RawName, SiteName};

/// Name of the header.
pub const ORIGIN_HEADER: &str = "Glocal-Origin";

/// Value of the header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp<'a> {
    /// Time at which the message was first stored, in nanoseconds since 1970.
    pub ns: u64,
    /// Sequence in the first stream.
    pub seq: u64,
    /// Name of the first stream.
    pub stream: &'a str,
    /// Name of the first stream's site, or `home`.
    pub store: &'a str,
    /// Subject in the first stream.
    pub subject: &'a str,
}

impl<'a> Stamp<'a> {
    /// Returns the stamp that a store has given to the message with these headers.
    pub fn from_headers(headers: impl Iterator<Item = (&'a str, &'a str)>) -> Option<Self> {
        Self::before_path(headers.take_while(|(name, _)| *name != DEAD_SUBJECT_HEADER))
    }

    /// Returns the stamp that a store has given to the message with this header block.
    #[must_use]
    pub fn from_block(block: &'a [u8]) -> Option<Self> {
        Self::from_headers(glocal_headers(block))
    }

    /// Returns true if a block has a store's stamp, either for the message itself or for the original of a dead letter.
    #[must_use]
    pub fn is_in(block: &'a [u8]) -> bool {
        Self::before_path(glocal_headers(block)).is_some()
    }

    /// Returns the stamp in the first `Glocal-Origin` header, if that header precedes `Glocal-Path`.
    fn before_path(mut headers: impl Iterator<Item = (&'a str, &'a str)>) -> Option<Self> {
        let (name, value) = headers.find(|(name, _)| [ORIGIN_HEADER, PATH_HEADER].contains(name))?;
        let is_of_store = name == ORIGIN_HEADER && headers.any(|(name, _)| name == PATH_HEADER);
        if is_of_store { Self::parse(value) } else { None }
    }

    fn parse(value: &'a str) -> Option<Self> {
        let mut words = value.splitn(4, ' ');
        let ns = words.next()?.parse().ok()?;
        let seq = words.next()?.parse().ok()?;
        let (stream, store) = split_stream_at_store(words.next()?)?;
        let subject = RawName::parse(words.next()?.as_bytes()).ok()?.as_str();
        Some(Self { ns, seq, stream, store, subject })
    }
}

impl fmt::Display for Stamp<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { ns, seq, stream, store, subject } = self;
        write!(f, "{ns} {seq} {stream}@{store} {subject}")
    }
}

/// Returns the two names in `<stream>@<site>`, if they are valid.
#[must_use]
pub fn split_stream_at_store(place: &str) -> Option<(&str, &str)> {
    place.rsplit_once('@').filter(|(stream, store)| is_valid_name(stream) && SiteName::is_valid_store_name(store))
}

/// Returns the names and values of the lines that a store may have written.
pub fn glocal_headers(block: &[u8]) -> impl Iterator<Item = (&str, &str)> {
    let lines = block.split(|byte| *byte == b'\n').skip(1).filter(|line| line.starts_with(b"Glocal-"));
    let pairs = lines.filter_map(|line| str::from_utf8(line).ok()?.split_once(':'));
    pairs.map(|(name, value)| (name, value.trim_ascii()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const STAMP: &str = "Glocal-Origin: 9 7 a@b@plant r.x";
    const PATH: &str = "Glocal-Path: R@plant";
    const LETTER: &str = "Glocal-Dead-Subject: r.x";

    fn block(lines: &[&str]) -> Vec<u8> {
        format!("NATS/1.0\r\n{}\r\n\r\n", lines.join("\r\n")).into_bytes()
    }

    #[test]
    fn a_stamp_is_read_as_it_was_written() {
        let block = block(&["Nats-TTL: 5", STAMP, "Nats-Stream-Source: R", PATH, LETTER]);
        let stamp = Stamp::from_block(&block).unwrap();
        assert_eq!(stamp, Stamp { ns: 9, seq: 7, stream: "a@b", store: "plant", subject: "r.x" });
        assert_eq!(format!("{ORIGIN_HEADER}: {stamp}"), STAMP);
    }

    #[test]
    fn only_a_line_before_the_path_counts() {
        for lines in [&[STAMP][..], &[PATH, STAMP], &[PATH, STAMP, PATH], &[STAMP, "glocal-path: R@plant"]] {
            assert!(!Stamp::is_in(&block(lines)), "{lines:?}");
        }
        let letter = block(&[LETTER, STAMP, PATH]);
        assert_eq!((Stamp::from_block(&letter), Stamp::is_in(&letter)), (None, true));
    }

    #[test]
    fn a_malformed_value_is_no_stamp() {
        for value in ["", "9 7 R@plant", "-9 7 R@plant r", "9 7 R r", "9 7 R\0@plant r", "9 7 R@ r", "9 7 R@plant r x"]
        {
            assert_eq!(Stamp::from_block(&block(&[&format!("{ORIGIN_HEADER}: {value}"), PATH])), None, "{value:?}");
        }
    }
}
