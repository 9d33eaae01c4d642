//! Fills the replication batches for a source or mirror, with one message in each step, and sends them.

use std::sync::Arc;

use bytes::Bytes;
use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::time::Time;
use serde_json::json;

use super::run::{Cursor, Draft, Run, answers};
use crate::clock::earliest;
use crate::config::Retention;
use crate::keeper::copies::host::{Copies, Parts};
use crate::keeper::publishing::messages::READ_AHEAD;
use crate::keeper::reading::walk::Walk;
use crate::keeper::requests::answers::error_json;
use crate::keeper::{Address, Answer, ConsumerId, Permissions, Progress, StepError, done};
use crate::limits::{COPY_BATCH_BYTES, COPY_BATCH_ITEMS_MAX};
use crate::protocol::{CopyBatch, HistoryEpoch, MatchCount, Message, Mode, OriginState, Position, Report};
use crate::rows::{Entry, Stored};

/// Cost of the encoding of a batch without contents, see [`crate::keeper::Keeper::take_cost`].
const BATCH_COST: u64 = 256;

impl Copies<'_> {
    /// Performs one step of the work for a copy. When all work is done, returns the time of the next work. An error
    /// ends the run.
    pub(in crate::keeper) fn maintain_copy(&mut self, id: ConsumerId) -> Result<Progress<Option<Time>>, StepError> {
        let result = match self.serve_run(id) {
            Err(StepError::Refused(error)) => {
                if let Some(run) = self.catalog_mut().consumer_mut(id)?.run.take() {
                    let refusal = json!({ "error": error_json(&error) }).to_string();
                    // The refusal must not overtake the batches before it.
                    self.send(Answer { is_delivery: true, ..Answer::plain(run.to, refusal) });
                }
                Ok(Progress::Done(None))
            }
            result => result,
        };
        self.catalog_mut().recount(id);
        result
    }

    /// Performs one step of a run: applies the copy's confirmation, fills the next batch, and sends it when it is due.
    fn serve_run(&mut self, id: ConsumerId) -> Result<Progress<Option<Time>>, StepError> {
        let now = self.now();
        let Some(run) = &self.catalog().consumer(id)?.run else { return Ok(Progress::Done(None)) };
        let Run { confirmed, ends_at, from, cursor, .. } = **run;
        let is_congested = self.is_congested(&run.to);
        done!(self.follow_confirmation(id, confirmed)?);
        if ends_at <= now {
            if let Some(run) = self.catalog_mut().consumer_mut(id)?.run.take()
                && run.may_idle_long()
            {
                self.send_all(run.interruption());
            }
            return Ok(Progress::Done(None));
        }
        if is_congested {
            self.agenda_mut().blocked.insert(id);
            return Ok(Progress::Done(Some(ends_at)));
        }
        // A new run gets its cursor only now, because the consumer has first had to reach the run's start.
        if let (Some(from), None) = (from, cursor) {
            self.run_mut(id)?.cursor = Some(self.first_cursor(id, from)?);
            self.run_mut(id)?.kept = self.initial_kept_bounds(id, from)?;
        }
        done!(self.search_gaps(id)?);
        done!(self.count_kept(id)?);

        let has_capacity = self.run_mut(id)?.window.has_capacity();
        let next_report_at = if has_capacity { done!(self.fill(id)?) } else { None };
        let run = self.run_mut(id)?;
        let sends_at = if has_capacity && run.draft.is_full {
            Some(now)
        } else if has_capacity && !run.draft.messages.is_empty() {
            // A partial batch waits briefly for more messages.
            earliest(Some(run.lingers_until), run.batch_due_at)
        } else {
            run.batch_due_at
        };
        if sends_at.is_none_or(|time| time > now) {
            return Ok(Progress::Done([next_report_at, sends_at, Some(ends_at)].into_iter().flatten().min()));
        }
        if has_capacity {
            self.send_draft(id)?;
        } else {
            self.send_keep_alive(id)?;
        }
        Ok(Progress::More)
    }

    pub(super) fn run_mut(&mut self, id: ConsumerId) -> Result<&mut Run, ApiError> {
        self.catalog_mut().consumer_mut(id)?.run.as_deref_mut().ok_or_else(ApiError::consumer_not_found)
    }

    fn cursor_mut(&mut self, id: ConsumerId) -> Result<&mut Cursor, ApiError> {
        self.catalog_mut().consumer_mut(id)?.cursor_mut().ok_or_else(ApiError::consumer_not_found)
    }

    /// Moves the cursor over the next matching message.
    fn advance_cursor(&mut self, id: ConsumerId, seq: u64) -> Result<(), ApiError> {
        let Parts { catalog, cache, .. } = self.parts();
        let cursor = catalog.consumer_mut(id)?.cursor_mut().ok_or_else(ApiError::consumer_not_found)?;
        cursor.through = seq;
        cursor.unsent = cache.lowered(cursor.unsent, 1);
        Ok(())
    }

    /// Adds to the next batch until it is full, or nothing is left. Returns the next deadline, if any.
    fn fill(&mut self, id: ConsumerId) -> Result<Progress<Option<Time>>, StepError> {
        let has_unsent = self.cursor_mut(id)?.unsent > 0;
        let run = self.run_mut(id)?;
        if run.sends_deletions_first && !run.draft.is_full {
            if let Some(next_report) = done!(self.add_deletions(id)?) {
                return Ok(Progress::Done(Some(next_report)));
            }
            self.run_mut(id)?.sends_deletions_first = false;
        }
        let draft = &mut self.run_mut(id)?.draft;
        // A batch has either messages or deletions.
        draft.is_full |= has_unsent && !draft.deleted.is_empty();
        if draft.is_full {
            return Ok(Progress::Done(None));
        }
        if has_unsent {
            done!(self.add_message(id)?);
            return Ok(Progress::More);
        }
        if draft.messages.is_empty() { self.add_deletions(id) } else { Ok(Progress::Done(None)) }
    }

    /// Adds the next matching message to the draft, or marks the draft as full if the message does not fit.
    fn add_message(&mut self, id: ConsumerId) -> Result<Progress, StepError> {
        let Some(entry) = done!(self.next_unsent(id)?) else { return Err(ApiError::damaged().into()) };
        let seq = entry.seq;
        if self.catalog().consumer(id)?.belongs_to_source() && self.is_schedule(id.stream, &entry)? {
            self.advance_cursor(id, seq)?;
            self.cursor_mut(id)?.schedules += 1;
            return Ok(Progress::Done(()));
        }
        done!(self.expire_before_delivery(id.stream, seq)?);
        let message = match self.message(id.stream, seq, READ_AHEAD) {
            Ok(message) => message,
            Err(StepError::Refused(_)) => return self.skip_damaged(id, seq).map(Progress::Done),
            Err(missing) => return Err(missing),
        };

        let permissions = self.draft_permissions(id)?;
        // `None` if the creator may not read the message.
        let message = Self::unlock_for_replication(message, &*permissions)
            .map(|Stored { subject, ns, headers, payload }| Message { seq, ns, subject, headers, payload });
        let run = self.run_mut(id)?;
        let draft = &mut run.draft;
        // A stream can hold subjects outside its configuration, which the creator may be unable to read. The messages
        // before such a message are sent first.
        let ends_draft = message.as_ref().is_none_or(|message| draft.bytes + message.bytes() > COPY_BATCH_BYTES);
        if ends_draft && !draft.messages.is_empty() {
            draft.is_full = true;
            return Ok(Progress::Done(()));
        }
        let Some(message) = message else {
            return Err(run.creator.forbidden(&format!("read the subject of the message {seq}")).into());
        };
        draft.bytes += message.bytes();
        draft.messages.push(message);
        draft.is_full = draft.bytes >= COPY_BATCH_BYTES || draft.messages.len() >= COPY_BATCH_ITEMS_MAX;
        self.advance_cursor(id, seq)?;
        Ok(Progress::Done(()))
    }

    /// Moves the cursor up to the next matching message, and returns it.
    fn next_unsent(&mut self, id: ConsumerId) -> Result<Progress<Option<Entry>>, StepError> {
        let spans = self.spans(id.stream)?;
        let last = self.state(id.stream)?.last;
        let through = self.cursor_mut(id)?.through;
        let Parts { catalog, cache, .. } = self.parts();
        let consumer = catalog.consumer(id)?;
        let mut next = consumer.next_match.max(through + 1);
        let found = Walk::new(spans, &consumer.filters, last).find(cache, &mut next)?;
        self.cursor_mut(id)?.through = next - 1;
        Ok(found)
    }

    /// Skips a damaged message, so that it counts as missed. If the stream deletes confirmed messages, replication
    /// stops at the message instead, so that damage never causes its deletion.
    fn skip_damaged(&mut self, id: ConsumerId, seq: u64) -> Result<(), StepError> {
        let config = &self.catalog().stream(id.stream)?.row.config;
        if config.retention == Retention::Limits {
            self.advance_cursor(id, seq)?;
            return Ok(());
        }
        let reason = format!("the message {seq} of the stream '{}' is damaged: delete it to go on", config.name);
        let draft = &mut self.run_mut(id)?.draft;
        draft.is_full = true;
        if draft.messages.is_empty() { Err(ApiError::new(ErrorKind::Damaged, reason).into()) } else { Ok(()) }
    }

    /// Returns the permissions of the creator. The first call for each batch checks them against the current rules.
    fn draft_permissions(&mut self, id: ConsumerId) -> Result<Arc<dyn Permissions>, ApiError> {
        let run = self.run_mut(id)?;
        if let Some(permissions) = &run.draft.permissions {
            return Ok(Arc::clone(permissions));
        }
        let creator = Arc::clone(&run.creator);
        let consumer = self.catalog().consumer(id)?;
        let name = consumer.row.config.name.clone();
        let filters = Arc::clone(&consumer.filters);
        let permissions = self.creator_permissions(id.stream, &name, &filters, &creator)?;
        self.run_mut(id)?.draft.permissions = Some(Arc::clone(&permissions));
        Ok(permissions)
    }

    /// Sends the draft as a batch, and starts a new draft.
    fn send_draft(&mut self, id: ConsumerId) -> Result<(), StepError> {
        // This checks the creator's permissions even if the batch has no message.
        self.draft_permissions(id)?;
        let position = self.next_position(id)?;
        let is_bucket = self.catalog().consumer(id)?.belongs_to_bucket_mirror();
        let cursor = self.cursor_mut(id)?;
        let Cursor { unsent, accounted, uncounted, .. } = *cursor;
        *cursor =
            Cursor { through: position.through, accounted: position.match_count.messages, uncounted: 0, ..*cursor };

        let now = self.now();
        let run = self.run_mut(id)?;
        let Draft { messages, deleted, bytes, is_full, .. } = std::mem::take(&mut run.draft);
        // Deletions that free space can lie beyond the position, where the mirror has no messages.
        let deleted = deleted.into_iter().map(|range| *range.start()..=position.through.min(*range.end()));
        let deleted: Vec<_> = deleted.filter(|range| !range.is_empty()).collect();
        let missed = position.match_count.messages.saturating_sub(accounted + messages.len() as u64) + uncounted;
        let previous = Position::checksum(run.position.as_ref());
        let mark = Position::checksum(Some(&position));
        if mark != previous {
            run.window.send(mark, bytes + size_of_val(deleted.as_slice()), now);
        }
        run.note_batch(!messages.is_empty(), is_full, now);
        let batch = CopyBatch {
            number: run.number,
            previous,
            position,
            restart: run.from.take().and_then(|from| from.restart),
            lag: unsent,
            missed: if is_bucket { 0 } else { missed },
            upstream: self.view().upstream(id.stream),
            messages,
            deleted,
            origin_state: OriginState::default(),
        };
        self.send_batch(id, batch)
    }

    /// Returns the position after the draft.
    fn next_position(&mut self, id: ConsumerId) -> Result<Position, ApiError> {
        let Cursor { through, unsent, schedules, .. } = *self.cursor_mut(id)?;
        let through = if unsent == 0 { through.max(self.state(id.stream)?.last) } else { through };
        let lives = self.lives_through(id, through)?;
        let Parts { catalog, cache, .. } = self.parts();
        let erased = catalog.consumer_mut(id)?.take_deletion_count(cache);

        let consumer = self.catalog().consumer(id)?;
        let (Some(row), Some(run)) = (&consumer.row.copy, &consumer.run) else { return Err(ApiError::damaged()) };
        // The position names the report whose deletions this batch carries, or else the last report that the copy has.
        let report = match &run.position {
            _ if run.draft.ends_report || !run.draft.deleted.is_empty() => {
                Report { id: run.reporting.id, is_partial: !run.draft.ends_report }
            }
            Some(position) if row.mode == Mode::Bucket => position.report,
            _ => Report { id: row.deletions.confirmed, is_partial: false },
        };
        let match_count =
            MatchCount { id: row.count_id, messages: consumer.matched().saturating_sub(unsent + schedules) };
        self.with_horizon(
            id,
            Position { through, stream: self.stream_identity(id.stream)?, lives, match_count, report, erased },
        )
    }

    fn with_horizon(&self, id: ConsumerId, mut position: Position) -> Result<Position, ApiError> {
        if let Some(horizon) = self.catalog().consumer(id)?.next_horizon(self.state(id.stream)?.last) {
            position.set_horizon(horizon);
        }
        Ok(position)
    }

    /// Returns the lives for a position that has passed a sequence.
    fn lives_through(&mut self, id: ConsumerId, through: u64) -> Result<Vec<HistoryEpoch>, ApiError> {
        let lives = self.lives(id.stream)?;
        self.record_sent_life(id, lives.last().map_or(0, |life| life.id))?;
        Ok(lives.into_iter().map(|life| HistoryEpoch { end: life.end.min(through), ..life }).collect())
    }

    /// Responds to a request with an empty batch, as a keep-alive while the window is full.
    fn send_keep_alive(&mut self, id: ConsumerId) -> Result<(), StepError> {
        let unsent = self.cursor_mut(id)?.unsent;
        let now = self.now();
        let run = self.run_mut(id)?;
        run.batch_due_at = None;
        let Some(before) = run.position.clone() else { return Ok(()) };
        let previous = Position::checksum(Some(&before));
        // The position must include each life whose messages the lag counts.
        let position = Position { lives: self.lives_through(id, before.through)?, ..before };
        let position = self.with_horizon(id, position)?;
        let mark = Position::checksum(Some(&position));
        let run = self.run_mut(id)?;
        if mark != previous {
            run.window.send(mark, 0, now);
        }
        let lag = unsent + run.draft.messages.len() as u64;
        let batch = CopyBatch {
            number: run.number,
            previous,
            position,
            lag,
            upstream: self.view().upstream(id.stream),
            ..CopyBatch::default()
        };
        self.send_batch(id, batch)
    }

    fn send_batch(&mut self, id: ConsumerId, mut batch: CopyBatch) -> Result<(), StepError> {
        let run = self.run_mut(id)?;
        let to = run.to.clone();
        let before = run.position.replace(batch.position.clone());
        self.add_origin_state(id, before.as_ref(), &mut batch)?;
        let (quota, now) = (self.quota(), self.now());
        let run = self.run_mut(id)?;
        let parts = run.encode(&batch, &quota, now);
        let cost = run.packer.take_cost();
        self.charge(cost);
        self.send_parts(&to, &batch, parts);
        Ok(())
    }

    pub(super) fn send_parts(&mut self, to: &Address, batch: &CopyBatch, parts: Vec<Bytes>) {
        // The cost of the messages was charged when they were read.
        self.charge(BATCH_COST);
        self.visit(batch.origin_state.lives.0.len());
        self.send_all(answers(to, parts));
    }
}
