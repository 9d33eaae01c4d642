//! Implements JetStream counters: streams in which the last message of a subject is the sum of all its increments.
//!
//! A publish has the header `Nats-Incr` and no payload, and the home stores `{"val":"<sum>"}`. A stream with sources
//! adds up the counters of its origins. It keeps their last values in a header, so a lost or duplicate message does no
//! harm.
//!
//! No increment is refused because of the sum or its size. A refusal would reveal the sum to a client that has
//! permission to increment the counter, but not to read it.

use std::collections::BTreeMap;

use glocal_core::home::PATH_HEADER;
use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::limits::HEADERS_BYTES_MAX;
use num_bigint::BigInt;
use serde::Deserialize;

use super::directives::{Directives, Header};
use super::headers::raw_value;
use crate::keeper::gate::Publish;
use crate::keeper::requests::answers::rewrite_headers;
use crate::keeper::{Keeper, Progress, StepError, StreamId, done};
use crate::limits::{COPIED_COUNTER_CHARS_MAX, COUNTER_CHARS_MAX};
use crate::rows::Stored;

/// Header with [`Counter::sources`] as JSON.
const SOURCES_HEADER: &str = "Nats-Counter-Sources";
/// Header space that is reserved for the sender and for the line of [`SOURCES_HEADER`], excluding its value, in bytes.
const SPARE_BYTES: usize = 512;

/// Value of one subject.
#[derive(Clone, Debug, Default)]
pub(in crate::keeper) struct Counter {
    total: BigInt,
    /// Last value of each origin, by its stream and its subject.
    sources: BTreeMap<String, BTreeMap<String, String>>,
}

impl Counter {
    pub(in crate::keeper) fn of(message: &Stored) -> Option<Self> {
        let sources = raw_value(&message.headers, SOURCES_HEADER).map(serde_json::from_slice).transpose().ok()?;
        Some(Self { total: total_in(&message.payload)?, sources: sources.unwrap_or_default() })
    }

    pub(in crate::keeper) fn total(&self) -> String {
        self.total.to_string()
    }

    /// Writes this value into a message's payload and headers. Drops the message's other headers if the block would be
    /// too large.
    pub(in crate::keeper) fn write_to(&self, message: &mut Stored) {
        message.payload = format!(r#"{{"val":"{}"}}"#, self.total).into();
        // A header that the publisher has set must never be mistaken for the values of origins.
        message.headers = rewrite_headers(&message.headers, &[], &[SOURCES_HEADER]);
        if !self.sources.is_empty() {
            let sources = serde_json::to_string(&self.sources).unwrap_or_default();
            let fits = message.headers.len() + sources.len() + SPARE_BYTES <= HEADERS_BYTES_MAX;
            message.headers =
                rewrite_headers(if fits { &message.headers } else { &[] }, &[(SOURCES_HEADER, &sources)], &[]);
        }
    }

    /// Updates one origin's share of the sum, and rewrites the origin's message to hold the new sum. Returns `None` if
    /// the message is not a counter, or is too large.
    fn add_origin_value(mut self, message: &mut Stored, origin: &str, subject: &str) -> Option<()> {
        let name = Header::Increment.name();
        raw_value(&message.headers, name)?;
        let new = total_in(&message.payload)?;
        let old = self.sources.entry(origin.to_owned()).or_default().insert(subject.to_owned(), new.to_string());
        let previous = match old {
            Some(text) => parse(&text)?,
            None => BigInt::ZERO,
        };
        let increment = new - previous;
        self.total += &increment;
        message.headers = rewrite_headers(&message.headers, &[(name, &increment.to_string())], &[]);
        self.write_to(message);
        // `write_to` drops large headers, and a message without its path header could be replicated in a loop for ever.
        raw_value(&message.headers, PATH_HEADER)?;
        if self.total().len() <= COPIED_COUNTER_CHARS_MAX { Some(()) } else { None }
    }
}

impl Keeper {
    /// Returns the counter's value after a publish, or `None` in a stream without counters. `known` is the current
    /// value, if an earlier message of the batch has changed it.
    pub(in crate::keeper) fn incremented(
        &mut self,
        publish: &Publish<'_>,
        known: Option<&Counter>,
    ) -> Result<Progress<Option<Box<Counter>>>, StepError> {
        let stream = publish.stream();
        let has_counters = self.catalog.stream(stream)?.row.config.allow_msg_counter;
        let Some(increment) =
            read_increment(has_counters, publish.directives(), publish.has_payload()).map_err(ApiError::from)?
        else {
            return Ok(Progress::Done(None));
        };
        let mut counter = match known {
            Some(counter) => counter.clone(),
            None => done!(self.counter(stream, publish.subject())?).ok_or(ApiError::from(ErrorKind::BrokenCounter))?,
        };
        counter.total += increment;
        Ok(Progress::Done(Some(Box::new(counter))))
    }

    /// Rewrites a replicated message to hold the new sum. Returns false if its value cannot be added.
    pub(in crate::keeper) fn add_copied_counter(
        &mut self,
        stream: StreamId,
        message: &mut Stored,
        origin: &str,
        subject_at_origin: &str,
    ) -> Result<Progress<bool>, StepError> {
        let counter = done!(self.counter(stream, &message.subject)?);
        Ok(Progress::Done(
            counter.and_then(|counter| counter.add_origin_value(message, origin, subject_at_origin)).is_some(),
        ))
    }

    /// Returns the stored value of a subject, or `None` if its last message is not a counter.
    fn counter(&mut self, stream: StreamId, subject: &str) -> Result<Progress<Option<Counter>>, StepError> {
        done!(self.record_next(stream)?);
        let row = self.subject(stream, subject)?;
        let counter = match row.newest.last() {
            Some(&seq) => {
                let message = self.message(stream, seq, 1)?;
                self.cache.cost += message.size();
                message.counter()
            }
            None if row.messages == 0 => Some(Counter::default()),
            None => None,
        };
        Ok(Progress::Done(counter))
    }
}

/// Returns the increment of a publish, or `None` for a plain publish to a stream without counters.
fn read_increment(
    has_counters: bool,
    directives: &Directives<'_>,
    has_payload: bool,
) -> Result<Option<i128>, ErrorKind> {
    let Some(text) = directives.text(Header::Increment) else {
        return if has_counters { Err(ErrorKind::IncrementMissing) } else { Ok(None) };
    };
    let increment = text.parse().map_err(|_| ErrorKind::InvalidIncrement)?;
    let is_condition = |header: &Header| header.name().starts_with("Nats-Expected-") || *header == Header::Rollup;
    if !has_counters {
        Err(ErrorKind::NoCounters)
    } else if has_payload {
        Err(ErrorKind::IncrementWithPayload)
    } else if directives.present().filter(is_condition).any(|header| directives.text(header).is_some()) {
        Err(ErrorKind::InvalidIncrement)
    } else {
        Ok(Some(increment))
    }
}

fn total_in(payload: &[u8]) -> Option<BigInt> {
    #[derive(Deserialize)]
    struct Payload<'p> {
        val: &'p str,
    }
    parse(serde_json::from_slice::<Payload<'_>>(payload).ok()?.val)
}

fn parse(text: &str) -> Option<BigInt> {
    if text.len() <= COUNTER_CHARS_MAX { text.parse().ok() } else { None }
}
