//! Stores the retained MQTT message of each topic in the stream [`RETAINED_STREAM`] (*the table*), and searches it.
//!
//! The header [`WRITER_HEADER`] of each message names its client (*agent*) and its connection. The module `writers`
//! limits the retained messages of each agent.
//!
//! A value that does not fit is refused, if its publisher can still learn of that. Any other value may exceed its
//! agent's share. If it still does not fit, it deletes the previous value of its topic: new subscribers must not take an
//! outdated value for the current one.

use std::sync::Arc;

use bytes::Bytes;
use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::limits::HEADERS_BYTES_MAX;
use glocal_core::mqtt::message::{Message, Writer};
use glocal_core::mqtt::{EXPIRY_HEADER, QOS_HEADER, RESPONSE_HEADER, RETAINED_PREFIX, RETAINED_STREAM, name_for_rules};
use glocal_core::name::RawFilter;

use super::filters::is_hidden;
use super::ignore_refusal;
use super::stale::is_stale;
use crate::clock::{NANOS_PER_MILLI, NANOS_PER_SECOND};
use crate::config::parse_literal_subject;
use crate::keeper::bounds::expiry::Ttl;
use crate::keeper::bounds::ledger::AccountId;
use crate::keeper::publishing::directives::Header;
use crate::keeper::publishing::headers::{raw_value, without};
use crate::keeper::publishing::messages::READ_AHEAD;
use crate::keeper::publishing::room::{Allowance, Shape};
use crate::keeper::reading::walk::Walk;
use crate::keeper::requests::answers::rewrite_headers;
use crate::keeper::writers::WRITER_HEADER;
use crate::keeper::{Keeper, MissingRows, Progress, StepError, StreamId, done};
use crate::rows::{Entry, Stored};

/// Space reserved for the headers that the table adds, excluding the response topic, in bytes.
const ADDED_HEADER_BYTES: usize = 256;

/// QoS of a value that has no valid QoS header, and of a deletion.
const DEFAULT_QOS: u8 = 1;
/// Highest QoS of MQTT.
const QOS_MAX: u8 = 2;
/// Request to write a retained message to the table.
#[derive(Clone, Copy, Debug)]
pub(super) struct Write<'m> {
    pub(super) message: &'m Message<'m>,
    /// Time at which the message was published.
    pub(super) ns: u64,
    /// Name of the publishing agent. It is `None` for a value from another store's table, which keeps its writer.
    pub(super) agent: Option<&'m str>,
    pub(super) source: Source,
}

/// Source of a [`Write`], which decides whether the write can be refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// A client that waits for the result.
    Acknowledged,
    /// A will, or a message with QoS 0.
    Unacknowledged,
    /// Another store, which has already accepted the message.
    Peer,
}

impl Source {
    /// Returns the source of a message that no other store has accepted.
    pub(super) const fn of_client(message: &Message<'_>) -> Self {
        if message.is_will || message.qos == 0 { Self::Unacknowledged } else { Self::Acknowledged }
    }
}

/// Result of a [`Write`].
#[derive(Clone, Debug)]
pub(super) enum Outcome {
    Changed,
    /// Nothing has changed: the table already has this value from another store, or has no value to delete.
    Same,
    /// A later connection of the message's client has retained the current value, see [`super::stale`].
    Stale,
    /// The value does not fit and cannot be refused, so its topic has no value at this store any more.
    Cleared,
    Refused(ApiError),
}

/// Value of the table as a message.
#[derive(Clone, Debug)]
pub(super) struct Value {
    pub(super) name: Arc<str>,
    pub(super) ns: u64,
    /// An encoded [`Message`]. Its payload is empty if the name has no value.
    pub(super) message: Bytes,
}

/// Search for the values of some filters.
#[derive(Clone, Debug)]
pub(super) struct Search {
    /// The filters with [`RETAINED_PREFIX`].
    filters: Vec<RawFilter>,
    /// The last filter, without the prefix. If it begins with a wildcard, the search hides the topics that begin with
    /// `$`.
    last_filter: Option<RawFilter>,
    /// Next sequence to examine.
    pub(super) cursor: u64,
    /// Last sequence of the search. Later values reach the subscriber as new messages.
    pub(super) last: u64,
}

impl Value {
    pub(super) fn of(keeper: &Keeper, stored: &Stored) -> Self {
        let name = name_for_rules(&stored.subject);
        let message = Message {
            qos: number_in(&stored.headers, QOS_HEADER)
                .and_then(|qos| qos.try_into().ok())
                .unwrap_or(DEFAULT_QOS)
                .min(QOS_MAX),
            writer: Some(Writer::default()),
            name,
            reply: raw_value(&stored.headers, RESPONSE_HEADER).unwrap_or_default(),
            headers: &stored.headers,
            payload: &stored.payload,
            ..Message::default()
        };
        Self { name: name.into(), ns: keeper.clock.age_start_ns(stored.ns), message: message.encode().into() }
    }

    /// Returns the message that deletes a topic's value.
    pub(super) fn deleted(keeper: &Keeper, name: &str) -> Self {
        let message = Message { qos: DEFAULT_QOS, writer: Some(Writer::default()), name, ..Message::default() };
        Self { name: name.into(), ns: keeper.clock.ns, message: message.encode().into() }
    }

    /// Returns the current value of a topic.
    pub(super) fn read(keeper: &mut Keeper, name: &str) -> Result<Progress<Self>, StepError> {
        let Some(stream) = table_stream(keeper) else { return Ok(Progress::Done(Self::deleted(keeper, name))) };
        let Some(entry) = done!(entry_of(keeper, stream, &format!("{RETAINED_PREFIX}{name}"))?) else {
            return Ok(Progress::Done(Self::deleted(keeper, name)));
        };
        let stored = keeper.read_for_sessions(stream, entry.seq, 1)?;
        Ok(Progress::Done(Self::of(keeper, &stored)))
    }
}

impl Search {
    /// Begins a search among the values that the table has now.
    pub(super) fn new(keeper: &Keeper, filters: &[RawFilter]) -> Self {
        // A filter that is too long with the prefix matches no stored name.
        let prefixed = |filter| RawFilter::parse(format!("{RETAINED_PREFIX}{filter}").as_bytes()).ok();
        let last = table_stream(keeper).and_then(|stream| keeper.state(stream).ok()).map_or(0, |state| state.last);
        Self {
            filters: filters.iter().filter_map(prefixed).collect(),
            last_filter: filters.last().cloned(),
            cursor: 1,
            last,
        }
    }

    /// Returns the next value without advancing, or `None` at the end. A damaged index ends the search.
    pub(super) fn peek(&mut self, keeper: &mut Keeper) -> Result<Progress<Option<Entry>>, MissingRows> {
        Ok(ignore_refusal(self.find(keeper))?.unwrap_or(Progress::Done(None)))
    }

    /// Advances past the value that [`Self::peek`] has returned.
    pub(super) const fn advance_past(&mut self, entry: &Entry) {
        self.cursor = entry.seq + 1;
    }

    /// Returns the next value and advances, or returns `None` at the end. Damaged values are skipped.
    pub(super) fn next(&mut self, keeper: &mut Keeper) -> Result<Progress<Option<Stored>>, MissingRows> {
        let (Some(entry), Some(stream)) = (done!(self.peek(keeper)?), table_stream(keeper)) else {
            return Ok(Progress::Done(None));
        };
        let ahead = if self.only_subject().is_some() { 1 } else { READ_AHEAD.min(self.last - entry.seq + 1) };
        let stored = ignore_refusal(keeper.read_for_sessions(stream, entry.seq, ahead))?;
        self.advance_past(&entry);
        match stored {
            Some(stored) if !stored.payload.is_empty() => Ok(Progress::Done(Some(stored))),
            // Skip a damaged value, or an empty one, which other protocols can store.
            _ => Ok(Progress::More),
        }
    }

    /// Returns the subject of a search with one literal filter.
    fn only_subject(&self) -> Option<&str> {
        let [only] = self.filters.as_slice() else { return None };
        if parse_literal_subject(only.as_str()).is_some() { Some(only.as_str()) } else { None }
    }

    fn find(&mut self, keeper: &mut Keeper) -> Result<Progress<Option<Entry>>, StepError> {
        if self.filters.is_empty() || self.cursor > self.last {
            return Ok(Progress::Done(None));
        }
        let Some(stream) = table_stream(keeper) else { return Ok(Progress::Done(None)) };
        if let Some(subject) = self.only_subject() {
            let entry = done!(entry_of(keeper, stream, subject)?);
            return Ok(Progress::Done(entry.filter(|entry| (self.cursor..=self.last).contains(&entry.seq))));
        }
        // Until the stream is settled, a subject may still have its replaced message.
        done!(keeper.settle(stream)?);
        let walk = Walk::new(keeper.spans(stream)?, &self.filters, self.last.min(keeper.state(stream)?.last));
        let found = done!(walk.find(&mut keeper.cache, &mut self.cursor)?);
        if let Some(entry) = &found
            && let Some(filter) = &self.last_filter
            && is_hidden(filter, name_for_rules(&entry.subject))
        {
            self.advance_past(entry);
            return Ok(Progress::More);
        }
        Ok(Progress::Done(found))
    }
}

/// Stores a retained message, or deletes the value of its topic. The table changes only in the step that returns the
/// outcome.
pub(super) fn write(keeper: &mut Keeper, write: Write<'_>) -> Result<Progress<Outcome>, MissingRows> {
    match try_write(keeper, write) {
        Ok(progress) => Ok(progress),
        Err(StepError::Refused(error)) => Ok(Progress::Done(Outcome::Refused(error))),
        Err(StepError::Missing(range)) => Err(MissingRows(range)),
    }
}

fn try_write(keeper: &mut Keeper, write: Write<'_>) -> Result<Progress<Outcome>, StepError> {
    let (new, ttl) = stored_form(keeper, write)?;
    let is_deletion = new.payload.is_empty() || ttl == Some(Ttl::Seconds(0));
    if write.agent.is_some() && write.source != Source::Peer {
        keeper.check_pending(&new)?;
    }
    if is_deletion && table_stream(keeper).is_none() {
        return Ok(Progress::Done(Outcome::Same));
    }
    let stream = keeper.ensure_retained_stream()?;
    let old = done!(entry_of(keeper, stream, &new.subject)?);
    if let Some(old) = &old
        && let Some(outcome) = compare_with_old(keeper, stream, write, &new, old.seq)?
    {
        return Ok(Progress::Done(outcome));
    }

    if is_deletion {
        let Some(old) = old else { return Ok(Progress::Done(Outcome::Same)) };
        keeper.remove(stream, old.seq)?;
        return Ok(Progress::Done(Outcome::Changed));
    }
    let new = match check_limits(keeper, stream, write, new) {
        Ok(new) => new,
        Err(StepError::Refused(error)) if write.source != Source::Acknowledged && !error.is(ErrorKind::Damaged) => {
            if let Some(old) = old {
                keeper.remove(stream, old.seq)?;
            }
            return Ok(Progress::Done(Outcome::Cleared));
        }
        Err(error) => return Err(error),
    };
    let admission = Keeper::admit_retained(stream, new)?;
    keeper.append_expiring(&admission, Entry::default(), ttl)?;
    if let Some(agent) = write.agent {
        keeper.ledger.record_name(agent);
    }
    Ok(Progress::Done(Outcome::Changed))
}

/// Checks a new value against the limits of retained messages and of the store. Returns it as it must be stored.
fn check_limits(keeper: &mut Keeper, stream: StreamId, write: Write<'_>, new: Stored) -> Result<Stored, StepError> {
    let may_exceed_share = write.source != Source::Acknowledged;
    let new = keeper.fit_value(stream, new, may_exceed_share)?;
    let credit_bytes =
        keeper.check_reserve(stream, write.agent.map_or(AccountId::NOBODY, AccountId::of), new.size())?;
    keeper.check_shape(stream, &Shape::of(&new), Allowance::credit(credit_bytes))?;
    Ok(new)
}

/// Compares a write with the current value `old_seq` of its topic. Returns the outcome if the table must not change.
fn compare_with_old(
    keeper: &mut Keeper,
    stream: StreamId,
    write: Write<'_>,
    new: &Stored,
    old_seq: u64,
) -> Result<Option<Outcome>, MissingRows> {
    // Only the home checks for stale messages, and only for those that come from a connection.
    let may_be_stale = write.message.writer != Some(Writer::default()) && keeper.site().is_none();
    let is_replicated = write.agent.is_none();
    if !may_be_stale && !is_replicated {
        return Ok(None);
    }

    // A damaged value is simply replaced.
    let Some(old) = ignore_refusal(keeper.read_for_sessions(stream, old_seq, 1))? else { return Ok(None) };
    if may_be_stale && is_stale(keeper, write, new, &old) {
        return Ok(Some(Outcome::Stale));
    }
    Ok(if is_replicated && is_same(&old, new) { Some(Outcome::Same) } else { None })
}
/// Stores an exported value with its time and its writer, unless its topic has a value that is at least as new.
pub(super) fn import(keeper: &mut Keeper, exported: &Stored) -> Result<Progress, StepError> {
    let stream = keeper.ensure_retained_stream()?;
    let value = Value::of(keeper, exported);
    if done!(entry_of(keeper, stream, &exported.subject)?).is_some_and(|old| old.ns >= value.ns) {
        return Ok(Progress::Done(()));
    }
    let message = Message::decode(&value.message).ok_or_else(ApiError::bad_request)?;
    done!(try_write(keeper, Write { message: &message, ns: value.ns, agent: None, source: Source::Acknowledged })?);
    Ok(Progress::Done(()))
}

/// Deletes a value that a search has found.
pub(super) fn remove(keeper: &mut Keeper, entry: &Entry) -> Result<(), MissingRows> {
    let Some(stream) = table_stream(keeper) else { return Ok(()) };
    ignore_refusal(keeper.remove(stream, entry.seq)).map(drop)
}

/// Returns the value of [`WRITER_HEADER`] for a message that was published at the time `ns`.
fn writer_header(agent: &str, writer: Option<Writer>, ns: u64) -> String {
    let Writer { client, connection, age_ms } = writer.unwrap_or_default();
    let began_ms = (ns / NANOS_PER_MILLI).saturating_sub(age_ms);
    let AccountId(agent) = AccountId::of(agent);
    // The hashes have a fixed width, so the stored size of a message does not depend on its connection.
    format!("{agent:016x} {client:016x} {connection:016x} {began_ms:x}")
}

fn table_stream(keeper: &Keeper) -> Option<StreamId> {
    keeper.catalog.stream_id(RETAINED_STREAM).ok()
}

/// Returns the index entry of a subject's message.
fn entry_of(keeper: &mut Keeper, stream: StreamId, subject: &str) -> Result<Progress<Option<Entry>>, StepError> {
    done!(keeper.settle(stream)?);
    let Some(&seq) = keeper.subject(stream, subject)?.newest.last() else { return Ok(Progress::Done(None)) };
    Ok(Progress::Done(keeper.entry(stream, seq)?.cloned()))
}

/// Returns a message as the table stores it, and its TTL, which is 0 if the message has expired. The stored message
/// keeps the time of its publish, which resolves conflicts between two stores after a restore.
fn stored_form(
    keeper: &Keeper,
    Write { message, ns, agent, .. }: Write<'_>,
) -> Result<(Stored, Option<Ttl>), ApiError> {
    let subject = format!("{RETAINED_PREFIX}{}", message.name);
    let added_bytes = if agent.is_some() { message.reply.len() + ADDED_HEADER_BYTES } else { 0 };
    if parse_literal_subject(&subject).is_none() || message.headers.len() + added_bytes > HEADERS_BYTES_MAX {
        return Err(ApiError::message_too_large());
    }
    let mut added = vec![(QOS_HEADER, message.qos.to_string())];
    if !message.reply.is_empty() {
        added.push((RESPONSE_HEADER, String::from_utf8_lossy(message.reply).into_owned()));
    }
    // An expiry of 0 counts as one second, because the TTL 0 marks a message that has expired.
    let age_seconds = keeper.clock.ns.saturating_sub(ns) / NANOS_PER_SECOND;
    let expiry = number_in(message.headers, EXPIRY_HEADER).or_else(|| number_in(message.headers, Header::Ttl.name()));
    let ttl_seconds =
        expiry.map(|seconds| seconds.max(1)).map(|seconds| if age_seconds < seconds { seconds } else { 0 });
    if let Some(seconds) = ttl_seconds {
        added.extend([EXPIRY_HEADER, Header::Ttl.name()].map(|name| (name, seconds.to_string())));
    }
    if let Some(agent) = agent {
        added.push((WRITER_HEADER, writer_header(agent, message.writer, ns)));
    }
    let added: Vec<_> = added.iter().map(|(name, value)| (*name, value.as_str())).collect();
    let headers = rewrite_headers(message.headers, &added, &[]);
    let payload = Bytes::copy_from_slice(message.payload);
    Ok((Stored { subject: subject.into(), ns: ns.max(1), headers, payload }, ttl_seconds.map(Ttl::Seconds)))
}

fn number_in(block: &[u8], name: &str) -> Option<u64> {
    std::str::from_utf8(raw_value(block, name)?).ok()?.parse().ok()
}

/// Returns the fields of [`WRITER_HEADER`]: agent, client, connection, and start of the connection in milliseconds.
pub(super) fn writer_of(message: &Stored) -> Option<[u64; 4]> {
    let text = std::str::from_utf8(raw_value(&message.headers, WRITER_HEADER)?).ok()?;
    let mut numbers = text.split(' ').map(|number| u64::from_str_radix(number, 16).ok());
    Some([numbers.next()??, numbers.next()??, numbers.next()??, numbers.next()??])
}

/// Returns true if two values are equal for subscribers. The writer header is ignored, because each store dates the
/// connection by its own clock.
fn is_same(one: &Stored, other: &Stored) -> bool {
    let shown = |stored: &Stored| without(&stored.headers, &[WRITER_HEADER]);
    one.payload == other.payload && shown(one) == shown(other)
}
