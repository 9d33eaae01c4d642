//! Messages that were given up, and their second chance.

use std::sync::Arc;

use glocal_core::headers::Headers;
use glocal_core::limits::DEAD_LETTER_RESERVE_BYTES;
use serde_json::{Value, json};

use super::advisory::{Event, reason_text};
use super::answers::rewrite;
use super::messages::READ_AHEAD;
use super::room::Allowance;
use super::search::check_subject;
use super::{Keeper, Operation, Place, Stop};
use crate::config::literal;
use crate::error::ApiError;
use crate::rows::{Open, Phase, Stored};

/// Header with the original subject of a dead letter.
pub(super) const DEAD_SUBJECT: &str = "Glocal-Dead-Subject";

impl Keeper {
    /// Moves a message to the dead letters. If no stream takes it, it stays as a dead message, and an advisory says so.
    pub(super) fn give_up(&mut self, place: Place, seq: u64, open: Open, reason: &[u8]) -> Result<(), Stop> {
        let is_new = open.phase != Phase::Dead;
        match self.move_to_dead_letters(place, seq, open, reason) {
            Err(Stop::Refused(_)) if is_new => {
                self.set_open(place, seq, Some(Open { phase: Phase::Dead, ..open }))?;
                self.advise(Event::GivenUp, place, seq, open)?;
            }
            Err(Stop::Refused(_)) => {}
            result => result?,
        }
        self.catalog.tenant.dead += u64::from(is_new);
        Ok(())
    }

    fn move_to_dead_letters(&mut self, place: Place, seq: u64, open: Open, reason: &[u8]) -> Result<(), Stop> {
        let subject: Arc<str> = self.catalog.consumer(place)?.row.config.dead_letter().unwrap_or_default().into();
        let target = self.route(&subject).filter(|target| *target != place.0).ok_or_else(ApiError::stream_not_found)?;
        let message = self.message(place.0, seq, 1)?;
        let facts = [
            (DEAD_SUBJECT, &*message.subject),
            ("Glocal-Dead-Stream", &self.catalog.stream(place.0)?.row.config.name),
            ("Glocal-Dead-Consumer", &self.catalog.consumer(place)?.row.config.name),
            ("Glocal-Dead-Sequence", &seq.to_string()),
            ("Glocal-Dead-Deliveries", &open.deliveries.to_string()),
            ("Glocal-Dead-Reason", &reason_text(reason)),
        ];
        let headers = rewrite(&message.headers, &facts, &[]);
        let letter = Stored { subject, ns: self.clock.ns, headers, payload: message.payload };
        self.check_room(target, &letter, Allowance::credit(DEAD_LETTER_RESERVE_BYTES))?;
        self.prepare_finish(place, seq)?;
        self.append_copy(target, &letter)?;
        self.finish(place, seq)
    }

    pub(super) fn list_dead(&mut self, place: Place, offset: usize) -> Result<Value, Stop> {
        let consumer = self.catalog.consumer(place)?;
        let item =
            |seq: &u64| json!({ "seq": seq, "deliveries": consumer.open().get(seq).map(|open| open.deliveries) });
        let dead = &consumer.phases.dead;
        self.cache.visit(dead.len());
        Ok(self.page("messages", (dead.len(), offset, 1024), dead.iter().skip(offset).map(item)))
    }

    /// Makes the dead messages of a consumer due, one in each step. Their deliveries are counted from 1 again.
    pub(super) fn redrive_dead(&mut self, place: Place) -> Result<Value, Stop> {
        let consumer = self.catalog.consumer(place)?;
        let first = consumer.phases.dead.first().and_then(|seq| consumer.open().get_key_value(seq));
        let Some((&seq, &Open { lane, .. })) = first else { return Ok(json!({ "redriven": self.job().done })) };
        let phase = if consumer.must_hold(lane) { Phase::Held } else { Phase::Due };
        self.set_open(place, seq, Some(Open { deliveries: 0, delivery: 0, lane, phase }))?;
        self.job().done += 1;
        Err(Stop::More)
    }

    /// Moves the dead letters of a stream back to their subjects, one in each step. Other messages stay.
    pub(super) fn redrive_letters(&mut self, name: &str, operation: &Operation) -> Result<Value, Stop> {
        let (stream, last) = self.scope(name)?;
        let cursor = self.job().cursor;
        self.job().may_step_aside = true;
        if self.catalog.stream(stream)?.row.config.deny_delete {
            return Err(ApiError::cannot_delete().into());
        }
        let Some(seq) = self.entries(stream, cursor)?.first().map(|entry| entry.seq).filter(|seq| *seq <= last) else {
            return Ok(json!({ "redriven": self.job().done }));
        };
        let letter = self.message(stream, seq, READ_AHEAD)?;
        if let Some(subject) = Headers::decode(&letter.headers).value(DEAD_SUBJECT).and_then(literal)
            && let Some(target) = self.route(subject.as_str()).filter(|target| *target != stream)
        {
            check_subject(&*operation.rights, &letter.subject)?;
            if !operation.rights.may_write(subject) {
                return Err(ApiError::not_permitted().into());
            }
            self.settle(target)?;
            let headers = rewrite(&letter.headers, &[], &["Glocal-Dead-"]);
            let message = Stored { subject: Arc::from(subject.as_str()), ns: self.clock.ns, headers, ..letter };
            // The message is smaller than its letter, so the quota does not apply.
            self.check_room(target, &message, Allowance::credit(u64::MAX))?;
            self.prepare_removal(stream, seq)?;
            self.append_copy(target, &message)?;
            self.remove(stream, seq)?;
            self.job().done += 1;
        }
        self.job().cursor = seq + 1;
        Err(Stop::More)
    }
}
