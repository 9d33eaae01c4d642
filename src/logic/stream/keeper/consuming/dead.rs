//! Handles dead letters, the messages that a consumer has given up delivering, and the redrive that delivers them
//! again.

use glocal_core::jetstream::ApiError;
use serde_json::{Value, json};

use super::host::Consumers;
use crate::keeper::gate::Stop;
use crate::keeper::publishing::directives::Header;
use crate::keeper::publishing::messages::READ_AHEAD;
use crate::keeper::publishing::room::Allowance;
use crate::keeper::requests::advisory::{Event, reason_text};
use crate::keeper::requests::answers::Page;
use crate::keeper::steps::job::Scope;
use crate::keeper::{ConsumerId, Operation, Permissions, Progress, StepError, StreamId, done};
use crate::limits::DEAD_LETTER_RESERVE_BYTES;
use crate::rows::{Entry, Open, Phase};

/// Progress of a redrive of dead messages or dead letters.
#[derive(Debug, Default)]
pub(in crate::keeper) struct Redrive {
    /// Number of messages that were redriven.
    redriven: usize,
    /// Sequence of the next letter.
    next_seq: u64,
    /// First refusal of a dead letter. The remaining dead letters are still tried.
    refusal: Option<ApiError>,
}

impl Consumers<'_> {
    /// Moves a message to the stream for dead letters. If no stream accepts it, it stays as a dead message, and an
    /// advisory is published.
    pub(super) fn give_up(&mut self, id: ConsumerId, seq: u64, open: Open, reason: &[u8]) -> Result<(), StepError> {
        let is_new = open.phase != Phase::Dead;
        match self.move_to_dead_letters(id, seq, open, reason) {
            Err(StepError::Refused(_)) if is_new => {
                self.set_open(id, seq, Some(Open { phase: Phase::Dead, ..open }))?;
                self.advise(Event::GivenUp, id, seq, open)?;
            }
            Err(StepError::Refused(_)) => {}
            Err(error) => return Err(error),
            Ok(()) => self.catalog_mut().consumer_mut(id)?.letters += 1,
        }
        if is_new {
            self.catalog_mut().consumer_mut(id)?.gave_up_at = Some(self.now());
            self.catalog_mut().tenant.dead += 1;
        }
        Ok(())
    }

    fn move_to_dead_letters(&mut self, id: ConsumerId, seq: u64, open: Open, reason: &[u8]) -> Result<(), StepError> {
        let config = &self.catalog().consumer(id)?.row.config;
        config.dead_letter().ok_or_else(ApiError::stream_not_found)?;
        let consumer = config.name.clone();
        let stream = self.catalog().stream(id.stream)?.row.config.name.clone();
        let message = self.message(id.stream, seq, 1)?;
        let subject = message.subject().clone();
        let headers = [
            (Header::DeadSubject.name(), &*subject),
            (Header::DeadStream.name(), &stream),
            ("Glocal-Dead-Consumer", &consumer),
            ("Glocal-Dead-Sequence", &seq.to_string()),
            ("Glocal-Dead-Deliveries", &open.deliveries.to_string()),
            ("Glocal-Dead-Reason", &reason_text(reason)),
        ];
        // Load all rows first. A step that stopped for a missing row after the append would be retried, and store the
        // dead letter twice.
        let is_deleted = self.prepare_finish(id, seq)?;
        let letter = self.admit_letter(id, message, &headers, !is_deleted)?;

        // Dead letters may exceed the quota a little, so that a full tenant can still move failed messages out of the
        // way.
        self.check_capacity_of_moved(letter.stream(), letter.message(), Allowance::credit(DEAD_LETTER_RESERVE_BYTES))?;
        self.append(&letter, Entry::default())?;
        self.note_moved(letter.stream());
        self.finish(id, seq)
    }

    /// Returns one page of a consumer's dead messages.
    pub(in crate::keeper) fn list_dead(&mut self, id: ConsumerId, offset: usize) -> Result<Value, StepError> {
        /// Maximum number of dead messages in one response.
        const DEAD_PAGE_MAX: usize = 1024;
        self.visit(self.catalog().consumer(id)?.phases.dead.len());
        let consumer = self.catalog().consumer(id)?;
        let dead = &consumer.phases.dead;
        let items = dead
            .iter()
            .skip(offset)
            .map(|seq| json!({ "seq": seq, "deliveries": consumer.open().get(seq).map(|open| open.deliveries) }));
        Ok(self.page("messages", Page { total: dead.len(), offset, limit: DEAD_PAGE_MAX }, items))
    }

    /// Makes the dead messages of a consumer due, one in each step. Their deliveries are counted from 1 again.
    pub(in crate::keeper) fn redrive_dead(&mut self, id: ConsumerId) -> Result<Progress<Value>, StepError> {
        let consumer = self.catalog().consumer(id)?;
        let first = consumer.phases.dead.first().and_then(|seq| consumer.open().get_key_value(seq));
        let Some((&seq, dead)) = first else {
            return Ok(Progress::Done(json!({ "redriven": self.redrive_state().redriven })));
        };
        let revived = consumer.undelivered_state(dead.order);
        self.set_open(id, seq, Some(revived))?;
        self.catalog_mut().consumer_mut(id)?.replay_to(seq);
        self.redrive_state().redriven += 1;
        Ok(Progress::More)
    }

    /// Moves the dead letters of a stream back to their subjects, one in each step. Other messages stay.
    ///
    /// A dead letter that is refused also stays, and does not block later ones. The response is then the first refusal.
    pub(in crate::keeper) fn redrive_letters(
        &mut self,
        name: &str,
        operation: &Operation,
    ) -> Result<Progress<Value>, StepError> {
        // Messages that fail again during the redrive are outside its scope, so the redrive terminates.
        let Scope { stream, last } = self.scope(name)?;
        let cursor = self.redrive_state().next_seq;
        self.job().may_step_aside = true;
        if self.catalog().stream(stream)?.row.config.deny_delete {
            return Err(ApiError::cannot_delete().into());
        }
        let seq = match self.entries(stream, cursor)?.first() {
            Some(entry) if entry.seq <= last => entry.seq,
            _ => return self.end_redrive().map(Progress::Done),
        };

        match self.redrive_letter(stream, seq, &*operation.permissions) {
            Ok(progress) => done!(progress),
            Err(StepError::Refused(error)) => _ = self.redrive_state().refusal.get_or_insert(error),
            Err(missing) => return Err(missing),
        }
        self.redrive_state().next_seq = seq + 1;
        Ok(Progress::More)
    }

    fn redrive_letter(
        &mut self,
        stream: StreamId,
        seq: u64,
        permissions: &dyn Permissions,
    ) -> Result<Progress, StepError> {
        let letter = self.message(stream, seq, READ_AHEAD)?;
        let admission = match self.admit_redriven(stream, seq, letter, permissions) {
            Ok(Some(admission)) => admission,
            Ok(None) => return Ok(Progress::Done(())),
            Err(Stop::Refused(error)) => return Err(error.into()),
            Err(Stop::Waits(until)) => return self.pause_until(until),
        };
        let target = admission.stream();
        // The target's limits must reflect the previous redriven message.
        done!(self.settle(target)?);
        // The message is smaller than its letter, so the quota does not apply.
        self.check_capacity_of_moved(target, admission.message(), Allowance::credit(u64::MAX))?;
        self.prepare_removal(stream, seq)?;
        self.append(&admission, Entry::default())?;
        self.note_moved(target);
        self.remove(stream, seq)?;
        self.redrive_state().redriven += 1;
        Ok(Progress::Done(()))
    }

    fn end_redrive(&mut self) -> Result<Value, StepError> {
        let redrive = self.redrive_state();
        match redrive.refusal.take() {
            None => Ok(json!({ "redriven": redrive.redriven })),
            Some(error) if redrive.redriven == 0 => Err(error.into()),
            Some(error) => {
                let description = format!("{} (other letters were redriven: {})", error.description, redrive.redriven);
                Err(ApiError { description, ..error }.into())
            }
        }
    }

    fn redrive_state(&mut self) -> &mut Redrive {
        self.job().state()
    }
}
