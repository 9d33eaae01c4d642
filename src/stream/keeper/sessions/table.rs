//! Stores the retained MQTT message of each topic in the stream [`RETAINED_STREAM`] (*the table*), and limits the bytes that each
//! client (*agent*) may have there.
//!
//! The header [`WRITER_HEADER`] of each message names its agent and its connection. The sizes of the agents are not stored. They
//! grow with each write, and a count of the whole table corrects them when one is near its limit.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use glocal_core::access::bundle::MqttTerms;
use glocal_core::hash::fnv1a;
use glocal_core::jetstream::ApiError;
use glocal_core::limits::{HEADERS_BYTES_MAX, MQTT_RECOUNT_PAUSE_MS};
use glocal_core::mqtt::message::{Message, Writer};
use glocal_core::mqtt::{EXPIRY_HEADER, QOS_HEADER, RESPONSE_HEADER, RETAINED_PREFIX, RETAINED_STREAM, ruled_name};
use glocal_core::name::RawFilter;
use glocal_core::time::Time;

use super::filters::is_hidden;
use super::{percent_of, tolerate};
use crate::config::literal;
use crate::keeper::answers::rewrite;
use crate::keeper::directives::Header;
use crate::keeper::expiry::Ttl;
use crate::keeper::headers::{raw_value, without};
use crate::keeper::messages::READ_AHEAD;
use crate::keeper::room::Allowance;
use crate::keeper::walk::Walk;
use crate::keeper::{Keeper, MissingRows, Progress, StepError, StreamId, done};
use crate::rows::{Entry, Stored};

/// Header with four hexadecimal numbers: hashes of the agent and of the client, the connection, and its beginning in milliseconds.
const WRITER_HEADER: &str = "Glocal-Mqtt-Writer";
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
    /// The message is the will of a connection, and a later connection of its client has retained the present value.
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
    /// The last filter, without the prefix. If it begins with a wildcard, the search hides the topics that begin with `$`.
    shown: Option<RawFilter>,
    cursor: u64,
    /// Last sequence of the search. Later values reach the subscriber as news.
    last: u64,
}

#[derive(Debug, Default)]
pub(super) struct Table {
    /// Estimated size of the messages of each agent, by the hash of its name.
    agents: BTreeMap<u64, u64>,
    /// Running count: its search, and the sizes so far.
    recount: Option<(Search, BTreeMap<u64, u64>)>,
    /// Earliest time for the next count.
    counts_at: Time,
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

impl Table {
    /// Stores a retained message, or deletes the value of its name. The table changes only in the step that returns the outcome.
    pub(super) fn write(
        &mut self,
        keeper: &mut Keeper,
        terms: &MqttTerms,
        write: Write<'_>,
    ) -> Result<Progress<Outcome>, MissingRows> {
        match self.try_write(keeper, terms, write) {
            Ok(progress) => Ok(progress),
            Err(StepError::Refused(error)) => Ok(Progress::Done(Outcome::Refused(error))),
            Err(StepError::Missing(range)) => Err(MissingRows(range)),
        }
    }

    fn try_write(
        &mut self,
        keeper: &mut Keeper,
        terms: &MqttTerms,
        write: Write<'_>,
    ) -> Result<Progress<Outcome>, StepError> {
        let (new, ttl) = stored_form(keeper, write)?;
        let is_deletion = new.payload.is_empty() || ttl == Some(Ttl::Seconds(0));
        let stream = match stream_of(keeper) {
            Some(stream) => stream,
            None if is_deletion => return Ok(Progress::Done(Outcome::Same)),
            None => keeper.create_retained_stream().inspect(|_| _ = keeper.follow_retained(true))?,
        };
        let old = done!(entry_of(keeper, stream, &new.subject)?);
        let is_judged_will = write.message.is_will && keeper.site().is_none();
        if let Some(old) = old.as_ref().filter(|_| is_judged_will || write.agent.is_none())
            && let Some(old) = tolerate(keeper.read_for_sessions(stream, old.seq, 1))?
        {
            if is_judged_will && is_of_later_connection(&old, &new) {
                return Ok(Progress::Done(Outcome::Stale));
            }
            if write.agent.is_none() && is_same(&old, &new) {
                return Ok(Progress::Done(Outcome::Same));
            }
        }

        let [agent, ..] = writer_of(&new).unwrap_or_default();
        let old_bytes = old.as_ref().map_or(0, |old| old.bytes);
        if is_deletion {
            let Some(old) = old else { return Ok(Progress::Done(Outcome::Same)) };
            keeper.remove(stream, old.seq)?;
            self.charge(agent, old_bytes, 0);
            return Ok(Progress::Done(Outcome::Changed));
        }
        let new_bytes = new.size();
        if new_bytes > old_bytes {
            self.check_limits(keeper, terms, keeper.state(stream)?.bytes, agent, new_bytes - old_bytes)?;
        }
        keeper.check_room(stream, &new, Allowance::default())?;
        let admission = Keeper::admit_retained(stream, new)?;
        keeper.append_expiring(&admission, Entry::default(), ttl)?;
        self.charge(agent, old_bytes, new_bytes);
        Ok(Progress::Done(Outcome::Changed))
    }

    /// Deletes a value that a search has found.
    pub(super) fn remove(keeper: &mut Keeper, entry: &Entry) -> Result<(), MissingRows> {
        let Some(stream) = stream_of(keeper) else { return Ok(()) };
        tolerate(keeper.remove(stream, entry.seq)).map(drop)
    }

    fn check_limits(
        &mut self,
        keeper: &Keeper,
        terms: &MqttTerms,
        table_bytes: u64,
        agent: u64,
        more_bytes: u64,
    ) -> Result<(), ApiError> {
        let (table_bytes_max, agent_bytes_max) = limits(keeper, terms);
        let agent_bytes = self.agents.get(&agent).copied().unwrap_or(0) + more_bytes;
        if agent_bytes > agent_bytes_max / 4 * 3 {
            self.begin_recount(keeper);
        }
        let reason = if agent_bytes > agent_bytes_max {
            format!(
                "this client's retained messages may have {agent_bytes_max} bytes: delete some, or raise retained_agent_percent"
            )
        } else if table_bytes + more_bytes > table_bytes_max {
            format!("all retained messages may have {table_bytes_max} bytes: delete some, or raise retained_percent")
        } else {
            return Ok(());
        };
        Err(ApiError { description: reason, ..ApiError::resource_limits() })
    }

    fn charge(&mut self, agent: u64, old_bytes: u64, new_bytes: u64) {
        for sizes in [Some(&mut self.agents), self.recount.as_mut().map(|(_, sizes)| sizes)].into_iter().flatten() {
            let size = sizes.entry(agent).or_default();
            *size = (*size + new_bytes).saturating_sub(old_bytes);
        }
    }

    /// Begins to count the bytes of each agent after a restart. Without the count, every agent would get its whole share again. It is
    /// skipped if the table holds at most an eighth of one share.
    pub(super) fn start(&mut self, keeper: &Keeper, terms: &MqttTerms) {
        let bytes = stream_of(keeper).and_then(|stream| keeper.state(stream).ok()).map_or(0, |state| state.bytes);
        if bytes > limits(keeper, terms).1 / 8 {
            self.begin_recount(keeper);
        }
    }

    fn begin_recount(&mut self, keeper: &Keeper) {
        if self.recount.is_none() && self.counts_at <= keeper.now {
            let all = Vec::from_iter(RawFilter::parse(b">").ok());
            self.recount = Some((Search { shown: None, ..Search::new(keeper, &all) }, BTreeMap::new()));
        }
    }

    pub(super) const fn is_counting(&self) -> bool {
        self.recount.is_some()
    }

    /// Counts one more message.
    pub(super) fn count(&mut self, keeper: &mut Keeper) -> Result<(), MissingRows> {
        let Some((search, sizes)) = &mut self.recount else { return Ok(()) };
        match search.next(keeper)? {
            Progress::More => {}
            Progress::Done(Some(stored)) => {
                let [agent, ..] = writer_of(&stored).unwrap_or_default();
                *sizes.entry(agent).or_default() += stored.size();
            }
            Progress::Done(None) => {
                self.agents = std::mem::take(sizes);
                self.recount = None;
                self.counts_at = keeper.now.plus_millis(MQTT_RECOUNT_PAUSE_MS);
            }
        }
        Ok(())
    }
}

/// Returns the maximum sizes of the table, and of the messages of one agent.
fn limits(keeper: &Keeper, terms: &MqttTerms) -> (u64, u64) {
    let table_bytes = percent_of(keeper.quota.bytes, terms.retained_percent);
    (table_bytes, percent_of(table_bytes, terms.retained_agent_percent))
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

/// Returns a message as the table stores it, and the rest of its life.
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
    let left = life.map(|seconds| seconds.max(1).saturating_sub(age_seconds));
    if let Some(left) = left {
        facts.extend([EXPIRY_HEADER, Header::Ttl.name()].map(|name| (name, left.to_string())));
    }
    if let Some(agent) = agent {
        let Writer { client, connection, age_ms } = message.writer.unwrap_or_default();
        let began_ms = (ns / 1_000_000).saturating_sub(age_ms);
        let agent = fnv1a(agent.bytes());
        // The hashes have a fixed width, so the stored size of a message does not depend on its connection.
        facts.push((WRITER_HEADER, format!("{agent:016x} {client:016x} {connection:016x} {began_ms:x}")));
    }
    let facts: Vec<_> = facts.iter().map(|(name, value)| (*name, value.as_str())).collect();
    let headers = rewrite(message.headers, &facts, &[]);
    let payload = Bytes::copy_from_slice(message.payload);
    Ok((Stored { subject: subject.into(), ns: keeper.clock.ns, headers, payload }, left.map(Ttl::Seconds)))
}

fn number_in(block: &[u8], name: &str) -> Option<u64> {
    std::str::from_utf8(raw_value(block, name)?).ok()?.parse().ok()
}

/// Returns the numbers of [`WRITER_HEADER`].
fn writer_of(message: &Stored) -> Option<[u64; 4]> {
    let text = std::str::from_utf8(raw_value(&message.headers, WRITER_HEADER)?).ok()?;
    let mut numbers = text.split(' ').map(|number| u64::from_str_radix(number, 16).ok());
    Some([numbers.next()??, numbers.next()??, numbers.next()??, numbers.next()??])
}

fn is_of_later_connection(value: &Stored, will: &Stored) -> bool {
    let Some(([_, client, connection, began_ms], [_, will_client, will_connection, will_began_ms])) =
        writer_of(value).zip(writer_of(will))
    else {
        return false;
    };
    client == will_client && connection != will_connection && began_ms > will_began_ms
}

/// Returns true if two values are equal for subscribers. Each store dates the writer by its own clock.
fn is_same(one: &Stored, other: &Stored) -> bool {
    let shown = |stored: &Stored| without(&stored.headers, &[WRITER_HEADER]);
    one.payload == other.payload && shown(one) == shown(other)
}
