//! Headers that only stores write, and the path of a copied message.
//!
//! A source adds its origin to the header `Glocal-Path`, and skips a message that has passed its own stream. So two streams can
//! copy each other, and each has every message once. A stream that republishes a message adds itself.

use bytes::Bytes;
use glocal_core::home::{ACKS_HEADER, EXPECTED_SITE_HEADER, PATH_HEADER, SOURCE_HEADER};
use glocal_core::jetstream::ApiError;
use glocal_core::limits::{COPY_PATH_MAX, HEADERS_BYTES_MAX};
use glocal_core::sender;

use super::advisory::reason_text;
use super::answers::rewrite;
use super::headers::{raw_value, without_sender};
use super::publish::STALLED;

/// Header of a copied message whose own headers have left no room for the path.
const DROPPED_HEADER: &str = "Glocal-Headers-Dropped";
/// Beginnings of the headers that a source does not store. Readers and mirrors would take them for facts about its own stream.
const OF_ORIGIN: [&str; 4] = ["Nats-Expected-", "Nats-Rollup", ACKS_HEADER, STALLED];
/// Text between two streams of a path. No name has a space.
const SEPARATOR: &str = ", ";

/// Streams that a message has passed, each as `stream@site` and the first one first.
#[derive(Debug)]
pub(super) struct Path(Vec<String>);

/// Decision of a stream about a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Passage {
    Open,
    Loop,
    TooLong,
}

impl Path {
    pub(super) fn of(block: &[u8]) -> Self {
        let Some(value) = raw_value(block, PATH_HEADER) else { return Self(Vec::new()) };
        Self(String::from_utf8_lossy(value).split(SEPARATOR).take(COPY_PATH_MAX).map(str::to_owned).collect())
    }

    /// Adds an origin, after the streams of which it is a mirror. Mirrors change no header.
    pub(super) fn through(mut self, upstream: &[String], origin: String) -> Self {
        self.0.extend(upstream.iter().cloned().chain([origin]));
        self
    }

    pub(super) fn passage(&self, own: &str) -> Passage {
        if self.0.iter().any(|passed| passed == own) {
            Passage::Loop
        } else if self.0.len() > COPY_PATH_MAX {
            Passage::TooLong
        } else {
            Passage::Open
        }
    }

    /// Returns the value of the header.
    pub(super) fn text(&self) -> String {
        // An origin chooses parts of the path, and must not begin a new line with them.
        self.0.join(SEPARATOR).replace(char::is_control, " ")
    }

    /// Returns the headers that a source stores. `place` is the value of `Nats-Stream-Source`.
    pub(super) fn stamp(&self, block: &[u8], place: &str) -> Bytes {
        const FRAME_BYTES: usize = SOURCE_HEADER.len() + PATH_HEADER.len() + 20;
        let path = self.text();
        let facts = [(SOURCE_HEADER, place), (PATH_HEADER, &path), (DROPPED_HEADER, "true")];
        let [stamps @ .., _] = &facts;
        if block.len() + place.len() + path.len() + FRAME_BYTES <= HEADERS_BYTES_MAX {
            return rewrite(block, stamps, &OF_ORIGIN);
        }
        // Stopping the copy instead would let any publisher hold up all later messages.
        let kept = sender::read(block).and_then(|name| sender::with(&[], name)).unwrap_or_default();
        let short = rewrite(&kept, &facts, &[]);
        if short.len() <= HEADERS_BYTES_MAX { short } else { rewrite(&kept, &[(DROPPED_HEADER, "true")], &[]) }
    }
}

/// Returns the headers that a mirror stores: all but the one that would make its readers publish.
pub(super) fn without_requests(block: &Bytes) -> Bytes {
    without(block, &[STALLED])
}

/// Returns the headers of a publish without those that only stores write or read.
pub(super) fn without_reserved(block: Bytes) -> Bytes {
    if block.is_empty() {
        return block;
    }
    without_sender(without(&block, &[SOURCE_HEADER, PATH_HEADER, EXPECTED_SITE_HEADER]))
}

/// Removes headers in any spelling: some clients ignore the case of a name, and the spaces around it.
fn without(block: &Bytes, names: &[&str]) -> Bytes {
    let is_named = |line: &[u8]| names.iter().any(|name| value_in(line, name).is_some());
    let lines = || block.split_inclusive(|byte| *byte == b'\n');
    if !lines().skip(1).any(is_named) {
        return block.clone();
    }
    let kept: Vec<_> = lines().take(1).chain(lines().skip(1).filter(|line| !is_named(line))).collect();
    if kept.iter().skip(1).all(|line| line.trim_ascii().is_empty()) { Bytes::new() } else { kept.concat().into() }
}

/// Returns the value in a line if that has a header with this name, in any spelling.
fn value_in<'l>(line: &'l [u8], name: &str) -> Option<&'l [u8]> {
    let (found, rest) = line.trim_ascii_start().split_at_checked(name.len())?;
    let rest = found.eq_ignore_ascii_case(name.as_bytes()).then_some(rest)?;
    rest.trim_ascii_start().strip_prefix(b":").map(<[u8]>::trim_ascii)
}

/// Refuses a publish that is meant for another store than `own`.
pub(super) fn check_expected_site(block: &[u8], own: &str) -> Result<(), ApiError> {
    let mut expected = block.split(|byte| *byte == b'\n').filter_map(|line| value_in(line, EXPECTED_SITE_HEADER));
    match expected.find(|site| !site.is_empty() && *site != own.as_bytes()) {
        Some(other) => Err(ApiError::wrong_site(&reason_text(other), own)),
        None => Ok(()),
    }
}
