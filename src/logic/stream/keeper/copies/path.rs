//! Prevents loops in replication by recording the streams that a message has passed. It also handles the other headers
//! that only stores write, and checks the header with which a publisher names the store that it expects.
//!
//! A source adds its origin to the header `Glocal-Path`, and skips a message that has already passed its own stream.
//! Two streams can therefore replicate each other, and each has every message once. A stream that republishes a message
//! adds itself.

use bytes::Bytes;
use glocal_core::home::{EXPECTED_SITE_HEADER, PATH_HEADER, SOURCE_HEADER};
use glocal_core::jetstream::ApiError;
use glocal_core::limits::{COPY_PATH_MAX, HEADERS_BYTES_MAX};
use glocal_core::origin::{ORIGIN_HEADER, Stamp, split_stream_at_store};
use glocal_core::sender;

use crate::keeper::Sites;
use crate::keeper::publishing::headers::{raw_value, value_in, without, without_sender};
use crate::keeper::requests::advisory::reason_text;
use crate::keeper::requests::answers::rewrite_headers;

/// Headers that a source adds.
const STAMPS: [&str; 3] = [ORIGIN_HEADER, SOURCE_HEADER, PATH_HEADER];
/// Size of a header's line without its name and value.
const LINE_FRAME_BYTES: usize = ": \r\n".len();
/// Header that marks a replicated message whose own headers were dropped to make space for the path.
const DROPPED_HEADER: &str = "Glocal-Headers-Dropped";
/// Text between two streams of a path. No name has a space.
const SEPARATOR: &str = ", ";

/// Streams that a message has passed, each as `stream@site`, starting with the first.
#[derive(Debug)]
pub(in crate::keeper) struct Path(Vec<String>);

/// Decision of a stream about a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::keeper) enum PathVerdict {
    Open,
    Loop,
    TooLong,
}

impl Path {
    pub(in crate::keeper) fn of(block: &[u8]) -> Self {
        let Some(value) = raw_value(block, PATH_HEADER) else { return Self(Vec::new()) };
        Self(String::from_utf8_lossy(value).split(SEPARATOR).take(COPY_PATH_MAX).map(str::to_owned).collect())
    }

    /// Adds an origin, after the streams of which it is a mirror. Mirrors change no header.
    pub(in crate::keeper) fn with_origin(mut self, upstream: &[String], origin: String) -> Self {
        self.0.extend(upstream.iter().cloned().chain([origin]));
        self
    }

    /// Decides if a message with this path may enter the stream `own`.
    pub(in crate::keeper) fn verdict(&self, own: &str) -> PathVerdict {
        if self.0.iter().any(|passed| passed == own) {
            PathVerdict::Loop
        } else if self.0.len() > COPY_PATH_MAX {
            PathVerdict::TooLong
        } else {
            PathVerdict::Open
        }
    }

    /// Returns the value of the header.
    pub(in crate::keeper) fn text(&self) -> String {
        // An origin controls parts of the path, so control characters are replaced to prevent header injection.
        self.0.join(SEPARATOR).replace(char::is_control, " ")
    }

    /// Returns the stream and the store at which the last `count` entries begin. The search stops at a confined site,
    /// because that site can forge the entries before its own.
    pub(in crate::keeper) fn first_place(&self, count: usize, sites: &Sites) -> Option<(&str, &str)> {
        let mut first = None;
        for (stream, store) in self.0.iter().rev().take(count).map_while(|place| split_stream_at_store(place)) {
            first = Some((stream, store));
            if sites.confined(store).is_some() {
                break;
            }
        }
        first
    }

    /// Adds the path and the origin to the headers of a replicated message. `place` is the value of
    /// `Nats-Stream-Source`.
    pub(in crate::keeper) fn stamp(&self, block: &Bytes, place: &str, origin: Stamp<'_>) -> Bytes {
        let own = without(block, &STAMPS);
        let origin_text = origin.to_string();
        let path_text = self.text();
        let [origin, place, path] =
            [(ORIGIN_HEADER, &*origin_text), (SOURCE_HEADER, place), (PATH_HEADER, &*path_text)];
        // `place` is nearly redundant with the origin, so it is omitted before any of the publisher's headers are.
        for headers in [&[origin, place, path][..], &[origin, path]] {
            let added: usize = headers.iter().map(|(name, value)| name.len() + value.len() + LINE_FRAME_BYTES).sum();
            if own.len() + added <= HEADERS_BYTES_MAX {
                return rewrite_headers(&own, headers, &[]);
            }
        }
        // Drop the publisher's headers. Stopping replication instead would let any publisher block all later messages.
        let dropped = (DROPPED_HEADER, "true");
        let kept = sender::read(block).and_then(|name| sender::with(&[], name)).unwrap_or_default();
        let short = rewrite_headers(&kept, &[origin, place, path, dropped], &[]);
        if short.len() <= HEADERS_BYTES_MAX { short } else { rewrite_headers(&kept, &[dropped], &[]) }
    }
}

/// Returns the headers of a stored message without those that stores have added.
pub(in crate::keeper) fn without_stamps(block: &Bytes) -> Bytes {
    without_sender(without(block, &STAMPS))
}

/// Refuses a publish that is meant for another store than `own`.
pub(in crate::keeper) fn check_expected_site(block: &[u8], own: &str) -> Result<(), ApiError> {
    let mut expected = block.split(|byte| *byte == b'\n').filter_map(|line| value_in(line, EXPECTED_SITE_HEADER));
    match expected.find(|site| !site.is_empty() && *site != own.as_bytes()) {
        Some(other) => Err(ApiError::wrong_site(&reason_text(other), own)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_line_of_a_client_continues_the_path() {
        let block = Bytes::from("NATS/1.0\r\n , R@south: x\r\nA: 1\r\n\r\n");
        let origin = Stamp { ns: 9, seq: 1, stream: "R", store: "plant", subject: "r" };
        let stamped = Path(vec!["R@plant".to_owned()]).stamp(&block, "R 1", origin);
        assert!(stamped.ends_with(b"Nats-Stream-Source: R 1\r\nGlocal-Path: R@plant\r\nA: 1\r\n\r\n"), "{stamped:?}");
    }
}
