//! Counters: streams in which the last message of a subject is the sum of all its increments.
//!
//! A publish has the header `Nats-Incr` and no payload, and the home stores `{"val":"<sum>"}`. A stream with sources adds up the
//! counters of its origins. It keeps their last values in a header, so a message that is missed or repeated does no harm.

use std::collections::BTreeMap;

use glocal_core::access::bundle::Extent;
use glocal_core::headers::Headers;
use glocal_core::home::PATH_HEADER;
use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::limits::HEADERS_BYTES_MAX;
use glocal_core::name::RawFilter;
use serde::Deserialize;

use super::answers::rewrite;
use super::headers::raw_value;
use super::publish::value;
use super::{Keeper, Operation, Progress, Rights, StepError, StreamId, done};
use crate::rows::Stored;

/// Header with the number to add.
pub(super) const INCREMENT: &str = "Nats-Incr";
/// Header with [`Counter::sources`] as JSON.
const SOURCES: &str = "Nats-Counter-Sources";

/// Value of one subject.
#[derive(Clone, Debug, Default)]
pub(super) struct Counter {
    total: i128,
    /// Last value of each origin, by its stream and its subject.
    sources: BTreeMap<String, BTreeMap<String, String>>,
}

impl Counter {
    fn of(message: &Stored) -> Option<Self> {
        let sources = raw_value(&message.headers, SOURCES).map(serde_json::from_slice).transpose().ok()?;
        Some(Self { total: total_in(&message.payload)?, sources: sources.unwrap_or_default() })
    }

    /// Gives a message the payload and the header of this value.
    pub(super) fn write_to(&self, message: &mut Stored) -> Result<(), ApiError> {
        const LINE_BYTES: usize = SOURCES.len() + 16;
        message.payload = format!(r#"{{"val":"{}"}}"#, self.total).into();
        // The header of a publisher must never count as the values of origins.
        message.headers = rewrite(&message.headers, &[], &[SOURCES]);
        if self.sources.is_empty() {
            return Ok(());
        }
        let sources = serde_json::to_string(&self.sources).unwrap_or_default();
        if message.headers.len() + sources.len() + LINE_BYTES > HEADERS_BYTES_MAX {
            return Err(ApiError::message_too_large());
        }
        message.headers = rewrite(&message.headers, &[(SOURCES, &sources)], &[]);
        Ok(())
    }

    /// Returns the sum for the answer to a publisher. The right to add to a counter is no right to read it.
    pub(super) fn total_for(&self, rights: &dyn Rights, subject: &str) -> Option<i128> {
        let filter = RawFilter::parse(subject.as_bytes()).ok()?;
        (rights.readable(&filter) == Extent::All).then_some(self.total)
    }

    /// Replaces the share of one origin, and the contents of its message. Returns `None` if that is no counter, or too large.
    fn take_over(mut self, message: &mut Stored, origin: &str, subject: &str) -> Option<()> {
        raw_value(&message.headers, INCREMENT)?;
        let new = total_in(&message.payload)?;
        let old = self.sources.entry(origin.to_owned()).or_default().insert(subject.to_owned(), new.to_string());
        let increment = new.checked_sub(old.map_or(Some(0), |text| text.parse().ok())?)?;
        self.total = self.total.checked_add(increment)?;
        let headers = rewrite(&message.headers, &[(INCREMENT, &increment.to_string())], &[]);
        // `rewrite` drops the other headers if they do not fit, and a message without its path could go round for ever.
        message.headers = Some(headers).filter(|headers| raw_value(headers, PATH_HEADER).is_some())?;
        self.write_to(message).ok()
    }
}

impl Keeper {
    /// Returns the value that a publish gives its counter, or `None` in a stream without counters. `known` is the present value,
    /// if that is not stored yet.
    pub(super) fn incremented(
        &mut self,
        stream: StreamId,
        headers: &Headers,
        operation: &Operation,
        known: Option<&Counter>,
    ) -> Result<Progress<Option<Box<Counter>>>, StepError> {
        let has_counters = self.catalog.stream(stream)?.row.config.allow_msg_counter;
        let Some(increment) = read_increment(has_counters, headers, operation).map_err(ApiError::from)? else {
            return Ok(Progress::Done(None));
        };
        let mut counter = match known {
            Some(counter) => counter.clone(),
            None => done!(self.counter(stream, &operation.subject)?).ok_or(ApiError::from(ErrorKind::BrokenCounter))?,
        };
        counter.total = counter.total.checked_add(increment).ok_or_else(|| {
            ApiError::new(ErrorKind::InvalidIncrement, "message counter increment is invalid: the sum exceeds 128 bits")
        })?;
        Ok(Progress::Done(Some(Box::new(counter))))
    }

    /// Turns a copied message into the new sum. Returns false if it cannot be added.
    pub(super) fn add_copied_counter(
        &mut self,
        stream: StreamId,
        message: &mut Stored,
        origin: &str,
        subject_at_origin: &str,
    ) -> Result<Progress<bool>, StepError> {
        let counter = done!(self.counter(stream, &message.subject)?);
        Ok(Progress::Done(counter.and_then(|counter| counter.take_over(message, origin, subject_at_origin)).is_some()))
    }

    /// Returns the stored value of a subject, or `None` if its last message is none.
    fn counter(&mut self, stream: StreamId, subject: &str) -> Result<Progress<Option<Counter>>, StepError> {
        done!(self.record_next(stream)?);
        let row = self.subject(stream, subject)?;
        let counter = match row.newest.last() {
            Some(&seq) => {
                let message = self.message(stream, seq, 1)?;
                self.cache.cost += message.size();
                Counter::of(&message)
            }
            None => (row.messages == 0).then(Counter::default),
        };
        Ok(Progress::Done(counter))
    }
}

fn read_increment(has_counters: bool, headers: &Headers, operation: &Operation) -> Result<Option<i128>, ErrorKind> {
    let Some(text) = value(headers, INCREMENT) else {
        return if has_counters { Err(ErrorKind::IncrementMissing) } else { Ok(None) };
    };
    let increment = text.parse().map_err(|_| ErrorKind::InvalidIncrement)?;
    let is_condition = |(name, value): (&str, &str)| {
        !value.is_empty() && (name.starts_with("Nats-Expected-") || name == "Nats-Rollup")
    };
    if !has_counters {
        Err(ErrorKind::NoCounters)
    } else if !operation.payload.is_empty() {
        Err(ErrorKind::IncrementWithPayload)
    } else if headers.iter().any(is_condition) {
        Err(ErrorKind::InvalidIncrement)
    } else {
        Ok(Some(increment))
    }
}

fn total_in(payload: &[u8]) -> Option<i128> {
    #[derive(Deserialize)]
    struct Payload<'p> {
        val: &'p str,
    }
    serde_json::from_slice::<Payload<'_>>(payload).ok()?.val.parse().ok()
}
