//! Stores the retained MQTT message of each topic in the stream [`RETAINED_STREAM`] (*the table*), and searches it.
//!
//! The header [`WRITER_HEADER`] of each message names its client (*agent*) and its connection. `writers` limits what
//! each agent has.

use std::sync::Arc;

use bytes::Bytes;
use glocal_core::jetstream::ApiError;
use glocal_core::limits::HEADERS_BYTES_MAX;
use glocal_core::mqtt::message::{Message, Writer};
use glocal_core::mqtt::{EXPIRY_HEADER, QOS_HEADER, RESPONSE_HEADER, RETAINED_PREFIX, RETAINED_STREAM, ruled_name};
use glocal_core::name::RawFilter;

use super::filters::is_hidden;
use super::stale::is_stale;
use super::tolerate;
use crate::config::literal;
use crate::keeper::bounds::expiry::Ttl;
use crate::keeper::bounds::ledger::AccountId;
use crate::keeper::publishing::directives::Header;
use crate::keeper::publishing::headers::{raw_value, without};
use crate::keeper::publishing::messages::READ_AHEAD;
use crate::keeper::publishing::room::{Allowance, Shape};
use crate::keeper::reading::walk::Walk;
use crate::keeper::requests::answers::rewrite;
use crate::keeper::writers::WRITER_HEADER;
use crate::keeper::{Keeper, MissingRows, Progress, StepError, StreamId, done};
use crate::rows::{Entry, Stored};

/// Room for the headers that the table adds, without the response topic.
const ADDED_HEADER_BYTES: usize = 256;

/// Retained message on its way into the table.
#[derive(Clone, Copy, Debug)]
pub(super) struct Write<'m> {
    pub(super) message: &'m Message<'m>,
    /// Time of its publish.
    pub(super) ns: u64,
    /// Name of its agent. `None` for a value of another table, which keeps its writer.
    pub(super) agent: Option<&'m str>,
}

/// Result of a [`Write`].
#[derive(Clone, Debug)]
pub(super) enum Outcome {
    Changed,
    /// Nothing has changed: the table already has this value from another store, or has no value to delete.
    Same,
    /// A later connection of the message's client has retained the present value, see [`super::stale`].
    Stale,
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
    shown: Option<RawFilter>,
    pub(super) cursor: u64,
    /// Last sequence of the search. Later values reach the subscriber as news.
    pub(super) last: u64,
}

impl Value {
    pub(super) fn of(keeper: &Keeper, stored: &Stored) -> Self {
        let name = ruled_name(&stored.subject);
        let message = Message {
            qos: number_in(&stored.headers, QOS_HEADER).and_then(|qos| qos.try_into().ok()).unwrap_or(1).min(2),
            writer: Some(Writer::default()),
            name,
            reply: raw_value(&stored.headers, RESPONSE_HEADER).unwrap_or_default(),
            headers: &stored.headers,
            payload: &stored.payload,
            ..Message::default()
        };
        Self { name: name.into(), ns: keeper.clock.past(stored.ns), message: message.encode().into() }
    }

    pub(super) fn deleted(keeper: &Keeper, name: &str) -> Self {
        let message = Message { qos: 1, writer: Some(Writer::default()), name, ..Message::default() };
        Self { name: name.into(), ns: keeper.clock.ns, message: message.encode().into() }
    }

    /// Returns the present value of a name.
    pub(super) fn read(keeper: &mut Keeper, name: &str) -> Result<Progress<Self>, StepError> {
        let Some(stream) = stream_of(keeper) else { return Ok(Progress::Done(Self::deleted(keeper, name))) };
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
        let last = stream_of(keeper).and_then(|stream| keeper.state(stream).ok()).map_or(0, |state| state.last);
        Self { filters: filters.iter().filter_map(prefixed).collect(), shown: filters.last().cloned(), cursor: 1, last }
    }

    /// Returns the next value without passing it, or `None` at the end. A damaged index ends the search.
    pub(super) fn peek(&mut self, keeper: &mut Keeper) -> Result<Progress<Option<Entry>>, MissingRows> {
        Ok(tolerate(self.find(keeper))?.unwrap_or(Progress::Done(None)))
    }

    /// Passes the value that [`Self::peek`] has returned.
    pub(super) const fn pass(&mut self, entry: &Entry) {
        self.cursor = entry.seq + 1;
    }

    /// Returns the next value, or `None` at the end. It leaves out damaged ones.
    pub(super) fn next(&mut self, keeper: &mut Keeper) -> Result<Progress<Option<Stored>>, MissingRows> {
        let (Some(entry), Some(stream)) = (done!(self.peek(keeper)?), stream_of(keeper)) else {
            return Ok(Progress::Done(None));
        };
        let ahead = if self.only_subject().is_some() { 1 } else { READ_AHEAD.min(self.last - entry.seq + 1) };
        let stored = tolerate(keeper.read_for_sessions(stream, entry.seq, ahead))?;
        self.pass(&entry);
        // Other protocols can store an empty message.
        let stored = stored.filter(|stored| !stored.payload.is_empty());
        Ok(stored.map_or(Progress::More, |stored| Progress::Done(Some(stored))))
    }

    fn only_subject(&self) -> Option<&str> {
        let [only] = self.filters.as_slice() else { return None };
        literal(only.as_str()).map(|_| only.as_str())
    }

    fn find(&mut self, keeper: &mut Keeper) -> Result<Progress<Option<Entry>>, StepError> {
        let Some(stream) = stream_of(keeper).filter(|_| !self.filters.is_empty() && self.cursor <= self.last) else {
            return Ok(Progress::Done(None));
        };
        if let Some(subject) = self.only_subject() {
            let entry = done!(entry_of(keeper, stream, subject)?);
            return Ok(Progress::Done(entry.filter(|entry| (self.cursor..=self.last).contains(&entry.seq))));
        }
        // Until then, a subject may still have its older message.
        done!(keeper.settle(stream)?);
        let walk = Walk::new(keeper.spans(stream)?, &self.filters, self.last.min(keeper.state(stream)?.last));
        let found = done!(walk.find(&mut keeper.cache, &mut self.cursor)?);
        let hides =
            |entry: &&Entry| self.shown.as_ref().is_some_and(|shown| is_hidden(shown, ruled_name(&entry.subject)));
        if let Some(hidden) = found.as_ref().filter(hides) {
            self.pass(hidden);
            return Ok(Progress::More);
        }
        Ok(Progress::Done(found))
    }
}

/// Stores a retained message, or deletes the value of its name. The table changes only in the step that returns the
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
    if write.agent.is_some() {
        keeper.check_pending(&new)?;
    }
    if is_deletion && stream_of(keeper).is_none() {
        return Ok(Progress::Done(Outcome::Same));
    }
    let stream = keeper.ensure_retained_stream()?;
    let old = done!(entry_of(keeper, stream, &new.subject)?);
    let is_judged = write.message.writer != Some(Writer::default()) && keeper.site().is_none();
    if let Some(old) = old.as_ref().filter(|_| is_judged || write.agent.is_none())
        && let Some(old) = tolerate(keeper.read_for_sessions(stream, old.seq, 1))?
    {
        if is_judged && is_stale(keeper, write, &new, &old) {
            return Ok(Progress::Done(Outcome::Stale));
        }
        if write.agent.is_none() && is_same(&old, &new) {
            return Ok(Progress::Done(Outcome::Same));
        }
    }

    if is_deletion {
        let Some(old) = old else { return Ok(Progress::Done(Outcome::Same)) };
        keeper.remove(stream, old.seq)?;
        return Ok(Progress::Done(Outcome::Changed));
    }
    let new = keeper.fit_value(stream, new)?;
    let credit_bytes =
        keeper.check_reserve(stream, write.agent.map_or(AccountId::NOBODY, AccountId::of), new.size())?;
    keeper.check_shape(stream, &Shape::of(&new), Allowance::credit(credit_bytes))?;
    let admission = Keeper::admit_retained(stream, new)?;
    keeper.append_expiring(&admission, Entry::default(), ttl)?;
    write.agent.into_iter().for_each(|agent| keeper.ledger.introduce(agent));
    Ok(Progress::Done(Outcome::Changed))
}

/// Stores an exported value with its time and its writer, unless its name has one that is as new.
pub(super) fn import(keeper: &mut Keeper, exported: &Stored) -> Result<Progress, StepError> {
    let stream = keeper.ensure_retained_stream()?;
    let value = Value::of(keeper, exported);
    if done!(entry_of(keeper, stream, &exported.subject)?).is_some_and(|old| old.ns >= value.ns) {
        return Ok(Progress::Done(()));
    }
    let message = Message::decode(&value.message).ok_or_else(ApiError::bad_request)?;
    done!(try_write(keeper, Write { message: &message, ns: value.ns, agent: None })?);
    Ok(Progress::Done(()))
}

/// Deletes a value that a search has found.
pub(super) fn remove(keeper: &mut Keeper, entry: &Entry) -> Result<(), MissingRows> {
    let Some(stream) = stream_of(keeper) else { return Ok(()) };
    tolerate(keeper.remove(stream, entry.seq)).map(drop)
}

/// Returns a value with its agent in the header, so that other stores charge the same account.
pub(super) fn signed(value: &Message<'_>, agent: &str) -> Bytes {
    let headers = rewrite(value.headers, &[(WRITER_HEADER, &writer_header(agent, value.writer, 0))], &[]);
    Message { headers: &headers, ..*value }.encode().into()
}

/// Returns the value of [`WRITER_HEADER`] for a message that was published at the time `ns`.
fn writer_header(agent: &str, writer: Option<Writer>, ns: u64) -> String {
    let Writer { client, connection, age_ms } = writer.unwrap_or_default();
    let began_ms = (ns / 1_000_000).saturating_sub(age_ms);
    let AccountId(agent) = AccountId::of(agent);
    // The hashes have a fixed width, so the stored size of a message does not depend on its connection.
    format!("{agent:016x} {client:016x} {connection:016x} {began_ms:x}")
}

fn stream_of(keeper: &Keeper) -> Option<StreamId> {
    keeper.catalog.stream_id(RETAINED_STREAM).ok()
}

/// Returns the index entry of a subject's message.
fn entry_of(keeper: &mut Keeper, stream: StreamId, subject: &str) -> Result<Progress<Option<Entry>>, StepError> {
    done!(keeper.settle(stream)?);
    let Some(&seq) = keeper.subject(stream, subject)?.newest.last() else { return Ok(Progress::Done(None)) };
    Ok(Progress::Done(keeper.entry(stream, seq)?.cloned()))
}

/// Returns a message as the table stores it, and its life, or 0 if that is over. It keeps the time of its publish,
/// which decides between the values of two stores after a restore.
fn stored_form(keeper: &Keeper, Write { message, ns, agent }: Write<'_>) -> Result<(Stored, Option<Ttl>), ApiError> {
    let subject = format!("{RETAINED_PREFIX}{}", message.name);
    let added_bytes = if agent.is_some() { message.reply.len() + ADDED_HEADER_BYTES } else { 0 };
    if literal(&subject).is_none() || message.headers.len() + added_bytes > HEADERS_BYTES_MAX {
        return Err(ApiError::message_too_large());
    }
    let mut facts = vec![(QOS_HEADER, message.qos.to_string())];
    if !message.reply.is_empty() {
        facts.push((RESPONSE_HEADER, String::from_utf8_lossy(message.reply).into_owned()));
    }
    let age_seconds = keeper.clock.ns.saturating_sub(ns) / 1_000_000_000;
    let life = number_in(message.headers, EXPIRY_HEADER).or_else(|| number_in(message.headers, Header::Ttl.name()));
    let life = life.map(|seconds| if age_seconds < seconds.max(1) { seconds.max(1) } else { 0 });
    if let Some(life) = life {
        facts.extend([EXPIRY_HEADER, Header::Ttl.name()].map(|name| (name, life.to_string())));
    }
    if let Some(agent) = agent {
        facts.push((WRITER_HEADER, writer_header(agent, message.writer, ns)));
    }
    let facts: Vec<_> = facts.iter().map(|(name, value)| (*name, value.as_str())).collect();
    let headers = rewrite(message.headers, &facts, &[]);
    let payload = Bytes::copy_from_slice(message.payload);
    Ok((Stored { subject: subject.into(), ns: ns.max(1), headers, payload }, life.map(Ttl::Seconds)))
}

fn number_in(block: &[u8], name: &str) -> Option<u64> {
    std::str::from_utf8(raw_value(block, name)?).ok()?.parse().ok()
}

/// Returns the numbers of [`WRITER_HEADER`].
pub(super) fn writer_of(message: &Stored) -> Option<[u64; 4]> {
    let text = std::str::from_utf8(raw_value(&message.headers, WRITER_HEADER)?).ok()?;
    let mut numbers = text.split(' ').map(|number| u64::from_str_radix(number, 16).ok());
    Some([numbers.next()??, numbers.next()??, numbers.next()??, numbers.next()??])
}

/// Returns true if two values are equal for subscribers. Each store dates the writer by its own clock.
fn is_same(one: &Stored, other: &Stored) -> bool {
    let shown = |stored: &Stored| without(&stored.headers, &[WRITER_HEADER]);
    one.payload == other.payload && shown(one) == shown(other)
}
