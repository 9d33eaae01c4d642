//! Deletion of messages by limit, age, acknowledgement and request, and of the rows that they leave behind.

use glocal_core::time::Time;
use serde::Deserialize;
use serde_json::{Value, json};

use super::catalog::{Spared, matches};
use super::messages::lower;
use super::search::optional_filter;
use super::{Keeper, Operation, Place, Stop};
use crate::config::{Retention, limit, read_json};
use crate::error::ApiError;
use crate::key::{Key, Kind};
use crate::rows::Entry;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Deletion {
    filter: String,
    /// Message to delete. A purge deletes the messages before it.
    seq: u64,
    /// Number of newest messages that stay.
    keep: u64,
}

impl Keeper {
    /// Makes one step of a stream's work and returns [`Stop::More`]. Without work, returns the time of the next work.
    pub(super) fn maintain_stream(&mut self, number: u32) -> Result<Option<Time>, Stop> {
        match self.settle(number) {
            Err(Stop::More) => {
                self.agenda.note_settling(number);
                return Err(Stop::More);
            }
            Err(missing @ Stop::Missing(_)) => return Err(missing),
            result => {
                self.agenda.note_settled(number);
                result?;
            }
        }
        self.reschedule_next(number)?;
        let stream = self.catalog.stream(number)?;
        let state = stream.state;
        let config = &stream.row.config;
        let is_deleted = stream.row.is_deleted;
        let age_ns = self.expires_ns(number)?;
        let window_ns = if is_deleted { 0 } else { config.duplicate_window };
        let ids = self.ids.oldest(number).map(|(block, ns)| (block, self.clock.past(ns).saturating_add(window_ns)));
        let schedule_ns = Some(state.schedule_ns).filter(|ns| *ns != 0 && !is_deleted && !config.sealed);
        if age_ns.is_some_and(|ns| ns <= self.clock.ns) {
            self.trim(number)?;
        } else if let Some((block, _)) = ids.filter(|(_, ns)| *ns <= self.clock.ns) {
            self.ids.remove(number, block, &mut self.cache);
        } else if state.unswept != 0 {
            self.sweep(number)?;
        } else if schedule_ns.is_some_and(|ns| ns <= self.clock.ns) {
            self.run_schedule(number)?;
        } else if is_deleted {
            return self.sweep_deleted(number).map(|()| None);
        } else {
            let next_ns = [age_ns, ids.map(|(_, ns)| ns), schedule_ns].into_iter().flatten().min();
            return Ok(next_ns.map(|ns| self.clock.time_at(ns)));
        }
        Err(Stop::More)
    }

    /// Returns the time at which the next message of a stream reaches the maximum age.
    fn expires_ns(&self, number: u32) -> Result<Option<u64>, Stop> {
        let stream = self.catalog.stream(number)?;
        let max_age = stream.row.config.max_age;
        if max_age == 0 || stream.limited_messages() == 0 {
            return Ok(None);
        }
        let oldest_ns =
            if stream.spared.messages == 0 { stream.state.first_ns } else { self.oldest_limited(number)?.ns };
        Ok(Some(self.clock.past(oldest_ns).saturating_add(max_age)))
    }

    /// Returns [`Stop::More`] until a stream keeps all its rules, except the maximum age.
    pub(super) fn settle(&mut self, number: u32) -> Result<(), Stop> {
        let stream = self.catalog.stream(number)?;
        let state = stream.state;
        let config = &stream.row.config;
        let is_over = stream.is_over(0, 0);
        if state.unrecorded != 0 || config.max_msgs_per_subject > 0 {
            self.record_next(number)?;
        }
        if state.unchecked != 0 {
            self.check_next(number, state.unchecked)?;
        } else if state.first < state.rollup {
            self.remove(number, state.first)?.then_some(()).ok_or_else(ApiError::damaged)?;
        } else if is_over {
            self.trim(number)?;
        } else {
            return Ok(());
        }
        Err(Stop::More)
    }

    /// Returns the oldest message that counts for the limits of its stream.
    fn oldest_limited(&self, stream: u32) -> Result<&Entry, Stop> {
        let from = self.catalog.stream(stream)?.spared.end;
        Ok(self.entries(stream, from)?.first().ok_or_else(ApiError::damaged)?)
    }

    /// Deletes the oldest message for a limit of its stream. A schedule is spared instead.
    fn trim(&mut self, stream: u32) -> Result<(), Stop> {
        let Entry { seq, bytes, due_ns, .. } = *self.oldest_limited(stream)?;
        if due_ns == 0 {
            return self.remove(stream, seq).map(drop);
        }
        let spared = &mut self.catalog.stream_mut(stream)?.spared;
        *spared = Spared { end: seq + 1, messages: spared.messages + 1, bytes: spared.bytes + bytes };
        Ok(())
    }

    /// Makes later steps check if the messages from a sequence on may stay.
    pub(super) fn check_from(&mut self, stream: u32, seq: u64) -> Result<(), ApiError> {
        lower(&mut self.state_mut(stream)?.unchecked, seq);
        self.agenda.unsettle(stream, 0);
        Ok(())
    }

    /// Deletes the next unchecked message if no consumer needs it, or if its subject has too many.
    fn check_next(&mut self, stream: u32, from: u64) -> Result<(), Stop> {
        let entry = self.entries(stream, from)?.first().cloned();
        if let Some(entry) = &entry {
            let config = &self.catalog.stream(stream)?.row.config;
            let retention = config.retention;
            let max = limit(config.max_msgs_per_subject);
            let is_surplus = max.is_some() && Some(self.subject(stream, &entry.subject)?.messages) > max;
            if is_surplus || (retention == Retention::Interest && !self.is_needed((stream, 0), entry)) {
                self.remove(stream, entry.seq)?;
            }
        }
        self.state_mut(stream)?.unchecked = entry.map_or(0, |entry| entry.seq + 1);
        Ok(())
    }

    /// Returns true if a message has a schedule, or if a consumer other than `place` has not finished it.
    fn is_needed(&mut self, place: Place, entry: &Entry) -> bool {
        let mut others = self.catalog.consumers_of(place.0).filter(|other| other.place != place);
        entry.due_ns != 0
            || others.any(|other| {
                self.cache.visit(1 + other.filters.len());
                other.open().contains_key(&entry.seq)
                    || (entry.seq > other.position.looked && matches(&other.filters, &entry.subject))
            })
    }

    /// Returns true if the stream deletes a message when this consumer finishes it. Reads the rows for the deletion.
    pub(super) fn prepare_finish(&mut self, place: Place, seq: u64) -> Result<bool, Stop> {
        let retention = self.catalog.stream(place.0)?.row.config.retention;
        if retention == Retention::Limits {
            return Ok(false);
        }
        let entry = self.prepare_removal(place.0, seq)?;
        Ok(entry.is_some_and(|entry| retention == Retention::WorkQueue || !self.is_needed(place, &entry)))
    }

    /// Closes a message at a consumer, and deletes it if the stream's retention says so.
    pub(super) fn finish(&mut self, place: Place, seq: u64) -> Result<(), Stop> {
        if self.prepare_finish(place, seq)? {
            return self.remove(place.0, seq).map(drop);
        }
        self.set_open(place, seq, None)
    }

    /// Deletes the rows of one purged message.
    fn sweep(&mut self, stream: u32) -> Result<(), Stop> {
        let state = self.state(stream)?;
        let entry = self.cache.entries(stream, state.unswept, state.first - 1)?.first();
        let entry = entry.filter(|entry| entry.seq < state.first).cloned().inspect(|entry| self.erase(stream, entry));
        self.state_mut(stream)?.unswept = entry.map_or(0, |entry| entry.seq + 1);
        Ok(())
    }

    /// Deletes the rows of subjects of a deleted stream, one in each step, and then its last rows.
    fn sweep_deleted(&mut self, stream: u32) -> Result<(), Stop> {
        if let Some(key) = self.cache.first_key(Key::new(Kind::Subject, stream, 0, 0))? {
            self.cache.put(key, None);
            return Err(Stop::More);
        }
        self.catalog.remove_stream(stream)?;
        self.cache.touch(Key::new(Kind::Stream, stream, 0, 0));
        self.cache.touch(Key::new(Kind::State, stream, 0, 0));
        Ok(())
    }

    pub(super) fn delete_message(&mut self, name: &str, operation: &Operation) -> Result<Value, Stop> {
        let Deletion { seq, .. } = read_json(&operation.payload)?;
        let stream = self.catalog.number(name)?;
        let config = &self.catalog.stream(stream)?.row.config;
        if config.deny_delete {
            return Err(if config.sealed { ApiError::sealed() } else { ApiError::cannot_delete() }.into());
        }
        if self.remove(stream, seq)? {
            Ok(json!({ "success": true }))
        } else {
            Err(ApiError::sequence_not_found(seq).into())
        }
    }

    /// Deletes one message in each step. Messages that are stored after the first step stay.
    pub(super) fn purge(&mut self, name: &str, operation: &Operation) -> Result<Value, Stop> {
        let request: Deletion = read_json(&operation.payload)?;
        let (stream, mut last) = self.scope(name)?;
        let filters = optional_filter(&request.filter)?;
        let state = self.state(stream)?;
        let config = &self.catalog.stream(stream)?.row.config;
        if config.deny_purge {
            return Err(if config.sealed { ApiError::sealed() } else { ApiError::cannot_purge() }.into());
        }
        self.job().may_step_aside = true;
        match (request.seq, request.keep) {
            (0, 0) if filters.is_empty() && state.subjects == 0 && state.last == last => {
                self.remove_all(stream)?;
                return Ok(json!({ "success": true, "purged": self.job().done as u64 + state.messages }));
            }
            (0, 0) => {}
            (seq, 0) => last = last.min(seq - 1),
            // The deletions have begun, so the scope ends before the kept messages.
            (0, _) if self.job().cursor > 0 => {}
            (0, keep) => {
                last = self.last_not_kept(stream, &filters, last, keep)?;
                let job = self.job();
                job.scope = Some((stream, last));
                job.count = None;
                job.cursor = 1;
            }
            _ => return Err(ApiError::bad_request().into()),
        }
        let cursor = self.job().cursor;
        let done = self.job().done;
        let entries = self.entries(stream, cursor)?;
        let found = entries.iter().find(|entry| matches(&filters, &entry.subject));
        let is_match = found.is_some();
        let Some(seq) = found.or(entries.last()).map(|entry| entry.seq).filter(|seq| *seq <= last) else {
            return Ok(json!({ "success": true, "purged": done }));
        };
        self.cache.visit(entries.partition_point(|entry| entry.seq < seq));
        self.job().done += usize::from(is_match && self.remove(stream, seq)?);
        self.job().cursor = seq + 1;
        Err(Stop::More)
    }
}
