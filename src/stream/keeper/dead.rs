//! Messages that were given up, and their second chance.

use std::sync::Arc;

use glocal_core::headers::Headers;
use glocal_core::jetstream::ApiError;
use glocal_core::limits::DEAD_LETTER_RESERVE_BYTES;
use serde_json::{Value, json};

use super::advisory::{Event, reason_text};
use super::answers::{Page, rewrite};
use super::job::Scope;
use super::messages::READ_AHEAD;
use super::room::Allowance;
use super::search::check_subject;
use super::{ConsumerId, Keeper, Operation, Progress, StepError, StreamId, done};
use crate::config::literal;
use crate::rows::{Open, Phase, Stored};

/// Header with the original subject of a dead letter.
pub(super) const DEAD_SUBJECT: &str = "Glocal-Dead-Subject";
/// Header with the stream that has given the message up.
const DEAD_STREAM: &str = "Glocal-Dead-Stream";

impl Keeper {
    /// Moves a message to the dead letters. If no stream takes it, it stays as a dead message, and an advisory says so.
    pub(super) fn give_up(&mut self, id: ConsumerId, seq: u64, open: Open, reason: &[u8]) -> Result<(), StepError> {
        let is_new = open.phase != Phase::Dead;
        match self.move_to_dead_letters(id, seq, open, reason) {
            Err(StepError::Refused(_)) if is_new => {
                self.set_open(id, seq, Some(Open { phase: Phase::Dead, ..open }))?;
                self.advise(Event::GivenUp, id, seq, open)?;
            }
            Err(StepError::Refused(_)) => {}
            Err(error) => return Err(error),
            Ok(()) => self.catalog.consumer_mut(id)?.letters += 1,
        }
        if is_new {
            self.catalog.consumer_mut(id)?.gave_up_at = Some(self.now);
            self.catalog.tenant.dead += 1;
        }
        Ok(())
    }

    fn move_to_dead_letters(&mut self, id: ConsumerId, seq: u64, open: Open, reason: &[u8]) -> Result<(), StepError> {
        let subject: Arc<str> = self.catalog.consumer(id)?.row.config.dead_letter().unwrap_or_default().into();
        // A letter in its own stream could fail again, without end.
        let target = self.stream_for(&subject).filter(|target| *target != id.stream && self.takes_any_payload(*target));
        let target = target.ok_or_else(ApiError::stream_not_found)?;
        let message = self.message(id.stream, seq, 1)?;
        let facts = [
            (DEAD_SUBJECT, &*message.subject),
            (DEAD_STREAM, &self.catalog.stream(id.stream)?.row.config.name),
            ("Glocal-Dead-Consumer", &self.catalog.consumer(id)?.row.config.name),
            ("Glocal-Dead-Sequence", &seq.to_string()),
            ("Glocal-Dead-Deliveries", &open.deliveries.to_string()),
            ("Glocal-Dead-Reason", &reason_text(reason)),
        ];
        let headers = rewrite(&message.headers, &facts, &[]);
        let letter = Stored { subject, ns: self.clock.ns, headers, payload: message.payload };

        // Letters may exceed the quota a little, so that a full tenant can still get rid of failed messages.
        self.check_room(target, &letter, Allowance::credit(DEAD_LETTER_RESERVE_BYTES))?;
        // A step that misses a row after the copy would be repeated, and store the letter twice.
        self.prepare_finish(id, seq)?;
        self.append_copy(target, &letter, None)?;
        self.note_moved(target);
        self.finish(id, seq)
    }

    pub(super) fn list_dead(&mut self, id: ConsumerId, offset: usize) -> Result<Value, StepError> {
        let consumer = self.catalog.consumer(id)?;
        let item =
            |seq: &u64| json!({ "seq": seq, "deliveries": consumer.open().get(seq).map(|open| open.deliveries) });
        let dead = &consumer.phases.dead;
        self.cache.visit(dead.len());
        Ok(self.page("messages", Page { total: dead.len(), offset, limit: 1024 }, dead.iter().skip(offset).map(item)))
    }

    /// Makes the dead messages of a consumer due, one in each step. Their deliveries are counted from 1 again.
    pub(super) fn redrive_dead(&mut self, id: ConsumerId) -> Result<Progress<Value>, StepError> {
        let consumer = self.catalog.consumer(id)?;
        let first = consumer.phases.dead.first().and_then(|seq| consumer.open().get_key_value(seq));
        let Some((&seq, dead)) = first else { return Ok(Progress::Done(json!({ "redriven": self.job().done }))) };
        let revived = consumer.undelivered(dead.lane);
        self.set_open(id, seq, Some(revived))?;
        self.catalog.consumer_mut(id)?.replay_to(seq);
        self.job().done += 1;
        Ok(Progress::More)
    }

    /// Moves the dead letters of a stream back to their subjects, one in each step. Other messages stay.
    pub(super) fn redrive_letters(&mut self, name: &str, operation: &Operation) -> Result<Progress<Value>, StepError> {
        // Letters that fail again during the redrive lie beyond its scope, so it ends.
        let Scope { stream, last } = self.scope(name)?;
        let cursor = self.job().cursor;
        self.job().may_step_aside = true;
        if self.catalog.stream(stream)?.row.config.deny_delete {
            return Err(ApiError::cannot_delete().into());
        }
        let seq = match self.entries(stream, cursor)?.first() {
            Some(entry) if entry.seq <= last => entry.seq,
            _ => return Ok(Progress::Done(json!({ "redriven": self.job().done }))),
        };

        let letter = self.message(stream, seq, READ_AHEAD)?;
        let facts = Headers::decode(&letter.headers);
        if let Some(subject) = facts.value(DEAD_SUBJECT).and_then(literal)
            && let Some(target) = self.collector_of(&facts).or_else(|| self.stream_for(subject.as_str()))
            && target != stream
            && self.takes_any_payload(target)
        {
            check_subject(&*operation.rights, &letter.subject)?;
            if !operation.rights.may_write(subject) {
                return Err(ApiError::not_permitted().into());
            }
            // The limits of the target must see the effects of the letter before this one.
            done!(self.settle(target)?);
            let headers = rewrite(&letter.headers, &[], &["Glocal-Dead-"]);
            let message = Stored { subject: Arc::from(subject.as_str()), ns: self.clock.ns, headers, ..letter };
            // The message is smaller than its letter, so the quota does not apply.
            self.check_room(target, &message, Allowance::credit(u64::MAX))?;
            self.prepare_removal(stream, seq)?;
            self.append_copy(target, &message, None)?;
            self.note_moved(target);
            self.remove(stream, seq)?;
            self.job().done += 1;
        }
        self.job().cursor = seq + 1;
        Ok(Progress::More)
    }

    /// Returns the stream of a dead letter, if it has sources or renames subjects. The subject of such a message does not lead back to it.
    fn collector_of(&self, letter: &Headers) -> Option<StreamId> {
        let id = self.catalog.stream_id(letter.value(DEAD_STREAM)?).ok()?;
        let stream = self.catalog.stream(id).ok()?;
        let has_sources = stream.row.config.is_copy() && stream.row.config.mirror.is_none();
        (has_sources || stream.mappings.as_ref().is_some_and(|mappings| mappings.input.is_some())).then_some(id)
    }

    /// Returns false for a stream of counters. A message that the home moves there would replace a sum.
    pub(super) fn takes_any_payload(&self, stream: StreamId) -> bool {
        self.catalog.stream(stream).is_ok_and(|stream| !stream.row.config.allow_msg_counter)
    }
}
