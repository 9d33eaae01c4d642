//! Messages under other subjects: `subject_transform` before a message is stored, and `republish` after that.
//!
//! Both act with the rights of the agent that has set them, and end when that agent loses them. A republished message leaves with
//! the rights of the store. So a stream that takes it obeys none of its headers, as with a source.

use std::sync::Arc;

use bytes::Bytes;
use glocal_core::home::{ACKS_HEADER, PATH_HEADER};
use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::name::RawFilter;

use super::answers::rewrite;
use super::headers::raw_value;
use super::path::{Passage, Path, without_requests};
use super::room::Allowance;
use super::search::check_subject;
use super::source::ttl_of;
use super::{Answer, Author, Keeper, Operation, Progress, Rights, StepError, StreamId, Target, done};
use crate::clock::text_of;
use crate::config::{Mappings, StreamConfig, literal};
use crate::rows::{Entry, Stored, StreamRow};

/// Beginnings of the headers that a stream does not store with a republished message.
const INERT: [&str; 5] = ["Nats-Expected-", "Nats-Rollup", "Nats-Schedule", "Nats-Batch-", ACKS_HEADER];

impl Operation {
    /// Returns true for a message that a stream has republished.
    pub(super) fn is_republished(&self) -> bool {
        raw_value(&self.headers, PATH_HEADER).is_some() && self.rights.comes_from_store()
    }
}

/// Returns the agent with whose rights the mappings of a configuration will apply. `old` is the stream before an update.
///
/// Unchanged mappings keep their agent while it has the rights, so that an update by a short-lived agent does not end them later.
pub(super) fn mapping_agent(
    config: &StreamConfig,
    filters: &[RawFilter],
    old: Option<&StreamRow>,
    rights: &dyn Rights,
) -> Result<Option<Box<str>>, ApiError> {
    let mappings = config.mappings()?;
    if mappings.iter().next().is_none() {
        return Ok(None);
    }
    let is_unchanged = |old: &&StreamRow| old.config.mappings().is_ok_and(|old| old == mappings);
    let former = old.filter(is_unchanged).and_then(|old| old.mapped_by.clone());
    let former_rights = former.as_deref().and_then(|name| rights.of_agent(name));
    if former_rights.is_some_and(|rights| check_agent(&mappings, filters, &*rights).is_ok()) {
        return Ok(former);
    }
    match (check_agent(&mappings, filters, rights), rights.author()) {
        (Ok(()), Author::Agent(name)) => Ok(Some(name.into())),
        (Err(error), _) if former.is_none() => Err(error),
        _ => Ok(former),
    }
}

/// Checks that an agent could move the messages itself.
fn check_agent(mappings: &Mappings, filters: &[RawFilter], rights: &dyn Rights) -> Result<(), ApiError> {
    let refusal = |lack: String| {
        let reason = format!("permission denied: 'subject_transform' or 'republish' needs the right to {lack}");
        Err(ApiError::new(ErrorKind::NotPermitted, reason))
    };
    for transform in mappings.iter() {
        if let Some(filter) = filters.iter().find(|filter| filter.overlaps(&transform.from) && !rights.may_read(filter))
        {
            return refusal(format!("read '{filter}'"));
        }
        if !rights.writes_all(&transform.to) {
            return refusal(format!("write '{}'", transform.to));
        }
    }
    Ok(())
}

impl Keeper {
    /// Returns a publish under the subject that `subject_transform` gives it, or `None` if the subject stays.
    pub(super) fn renamed(&self, stream: StreamId, operation: &Operation) -> Result<Option<Operation>, ApiError> {
        let stream = self.catalog.stream(stream)?;
        let transform = stream.mappings.as_ref().and_then(|mappings| mappings.input.as_ref());
        let Some(transform) = transform.filter(|transform| transform.matches(&operation.subject)) else {
            return Ok(None);
        };
        let unusable =
            || ApiError::new(ErrorKind::BadRequest, "'subject_transform' gives no subject that can be stored");
        let subject = transform.apply(&operation.subject).ok_or_else(unusable)?;
        let agent = stream.row.mapped_by.as_deref().and_then(|name| operation.rights.of_agent(name));
        let may_move = agent.is_some_and(|agent| {
            check_subject(&*agent, &operation.subject).is_ok()
                && literal(&subject).is_some_and(|name| agent.may_write(name))
        });
        if !may_move {
            let reason = "permission denied: the agent that has set 'subject_transform' has lost a right; \
                          update the stream as an agent that has it";
            return Err(ApiError::new(ErrorKind::NotPermitted, reason));
        }
        Ok(Some(Operation { subject, ..operation.clone() }))
    }

    /// Republishes a new message once. `previous` is the sequence of the message before it with the same subject, or 0.
    pub(super) fn republish(&mut self, id: StreamId, entry: &Entry, previous: u64) -> Result<(), StepError> {
        let stream = self.catalog.stream(id)?;
        if stream.republish_from == 0 || entry.seq < stream.republish_from {
            return Ok(());
        }
        let transform = stream.mappings.as_ref().and_then(|mappings| mappings.output.as_ref());
        if let Some(transform) = transform.filter(|transform| transform.matches(&entry.subject)) {
            let subject = transform.apply(&entry.subject);
            match subject.map(|subject| self.republication(id, entry.seq, subject, previous)) {
                Some(Ok(answer)) => self.output.answers.push(answer),
                Some(Err(StepError::Refused(_))) | None => self.lost.refused += 1,
                Some(Err(missing)) => return Err(missing),
            }
        }
        self.catalog.stream_mut(id)?.republish_from = entry.seq + 1;
        Ok(())
    }

    fn republication(&mut self, id: StreamId, seq: u64, subject: Arc<str>, previous: u64) -> Result<Answer, StepError> {
        let message = self.message(id, seq, 1)?;
        let own = self.full_name(id)?;
        let path = Path::of(&message.headers);
        let has_passed = path.passage(&own) != Passage::Open;
        let path = path.through(&[], own);
        if has_passed || path.passage("") != Passage::Open {
            return Err(ApiError::copy_loop().into());
        }

        let row = &self.catalog.stream(id)?.row;
        let is_bare = row.config.republish.as_ref().is_some_and(|republish| republish.headers_only);
        let size = message.payload.len().to_string();
        let facts = [
            ("Nats-Stream", row.config.name.as_str()),
            ("Nats-Subject", &message.subject),
            ("Nats-Sequence", &seq.to_string()),
            ("Nats-Time-Stamp", &text_of(message.ns)),
            ("Nats-Last-Sequence", &previous.to_string()),
            (PATH_HEADER, &path.text()),
        ];
        let facts: Vec<_> = facts.into_iter().chain(is_bare.then_some(("Nats-Msg-Size", size.as_str()))).collect();
        let headers = rewrite(&message.headers, &facts, &[]);
        let creator = row.mapped_by.clone().unwrap_or_default();
        let target = Target::Republished { subject, stored_as: Arc::clone(&message.subject), creator };
        let payload = if is_bare { Bytes::new() } else { message.payload };
        Ok(Answer { headers, ..Answer::new(target, payload) })
    }

    /// Stores a message that another stream has republished.
    pub(super) fn store_republished(&mut self, stream: StreamId, operation: &Operation) -> Result<Progress, StepError> {
        if Path::of(&operation.headers).passage(&self.full_name(stream)?) != Passage::Open {
            return Err(ApiError::copy_loop().into());
        }
        if self.catalog.stream(stream)?.row.config.allow_msg_counter {
            return Err(ApiError::from(ErrorKind::IncrementWithPayload).into());
        }
        let renamed = self.renamed(stream, operation)?;
        done!(self.settle_for_room(stream)?);
        let mut message = Stored {
            subject: Arc::clone(&renamed.as_ref().unwrap_or(operation).subject),
            ns: self.clock.ns,
            headers: rewrite(&without_requests(&operation.headers), &[], &INERT),
            payload: operation.payload.clone(),
        };
        let config = &self.catalog.stream(stream)?.row.config;
        let ttl = ttl_of(&message, config).map(|ttl| ttl.fit(config, &mut message));
        self.check_room(stream, &message, Allowance::default())?;
        self.append_expiring(stream, &message, Entry::default(), ttl)?;
        // No publisher has paid for its deliveries.
        self.note_moved(stream);
        self.catalog.tenant.published += 1;
        Ok(Progress::Done(()))
    }
}
