//! Pauses a consumer, moves it to another sequence, or deletes it.

use std::num::NonZero;
use std::sync::Arc;

use glocal_core::jetstream::{ApiError, ErrorKind, StatusLine};
use serde_json::{Value, json};

use super::response::{ConsumerInfo, Paused};
use crate::clock::{self, format_rfc3339};
use crate::config::DeliverPolicy;
use crate::keeper::requests::advisory::Action;
use crate::keeper::{ConsumerId, Keeper, Owner, Progress, StepError, done};
use crate::key::Kind;
use crate::rows::Pending;

/// Work of cancelling one waiting pull, in visits (see `Cache::visit`).
const CANCELLED_PULL_VISITS: usize = 8;
impl Keeper {
    /// Pauses a consumer until a time in RFC 3339 format. `None` resumes the consumer.
    pub(super) fn pause(&mut self, id: ConsumerId, until: Option<String>) -> Result<Paused, StepError> {
        let until_ns = match until {
            Some(text) => clock::parse(&text).ok_or_else(ApiError::bad_request)?,
            None => 0,
        };
        // A time in the past resumes the consumer.
        let remaining = NonZero::new(until_ns.saturating_sub(self.clock.ns));
        let mut consumer = self.catalog.remove_consumer(id)?;
        consumer.row.config.pause_until = remaining.map(|_| format_rfc3339(until_ns));
        consumer.used_at = self.now;
        self.put_consumer(consumer);
        let paused =
            Paused { paused: remaining.is_some(), pause_until: format_rfc3339(until_ns), pause_remaining: None };
        self.advise_about_consumer(id, "PAUSE", "consumer_pause", json!(paused))?;
        Ok(Paused { pause_remaining: remaining, ..paused })
    }

    /// Refuses a sequence that could lie before the messages that a consumer's deliver policy has chosen, as
    /// nats-server does.
    pub(super) fn check_reset(&mut self, id: ConsumerId, seq: u64) -> Result<Progress, StepError> {
        let config = &self.catalog.consumer(id)?.row.config;
        let reason = match config.deliver_policy {
            // The sequence 0 stands for the first unacknowledged message, which is always allowed.
            _ if seq == 0 => None,
            DeliverPolicy::All | DeliverPolicy::ByStartSequence => None,
            DeliverPolicy::ByStartTime => {
                let start_ns = config.start_ns().unwrap_or(0);
                self.job().may_step_aside = true;
                let first = done!(self.find_first(id.stream, 0, &[], start_ns)?);
                let first = first.unwrap_or(self.state(id.stream)?.last + 1);
                if seq < first { Some("below start time") } else { None }
            }
            DeliverPolicy::New | DeliverPolicy::Last | DeliverPolicy::LastPerSubject => Some("not allowed"),
        };
        let Some(reason) = reason else { return Ok(Progress::Done(())) };
        Err(ApiError::new(ErrorKind::BadReset, format!("invalid reset sequence: {reason}")).into())
    }

    /// Moves a consumer to a sequence. The sequence 0 means its first unacknowledged message.
    pub(super) fn seek(&mut self, id: ConsumerId, seq: u64) -> Result<Progress<Value>, StepError> {
        self.job().may_step_aside = true;
        let state = self.state(id.stream)?;
        let consumer = self.catalog.consumer(id)?;
        if seq > state.last + 1 {
            return Err(ApiError::bad_reset().into());
        }
        let start = consumer.row.config.opt_start_seq;
        if (1..start).contains(&seq) {
            let reason = format!("invalid reset sequence: below start seq {start} of the consumer");
            return Err(ApiError::new(ErrorKind::BadReset, reason).into());
        }
        let next = if seq == 0 { consumer.first_unfinished() } else { seq };
        let filters = Arc::clone(&consumer.filters);
        let pending = done!(self.count_after(id.stream, next - 1, &filters)?);

        // Check before the position changes: the messages that the consumer skips may not be needed any more.
        self.schedule_interest_check(id)?;
        let late_floor = self.catalog.tenant.delivery;
        let consumer = self.catalog.consumer_mut(id)?;
        consumer.replay_to(consumer.position.looked);
        consumer.restart(next - 1, pending, &mut self.cache);
        consumer.late_floor = late_floor;
        self.agenda.wake(Owner::Consumer(id), self.now);
        Ok(Progress::Done(ConsumerInfo { reset_seq: Some(next), ..self.describe_consumer(id)? }.to_json()))
    }

    /// Deletes a consumer, and cancels its pulls.
    pub(in crate::keeper) fn delete_consumer(&mut self, id: ConsumerId) -> Result<(), StepError> {
        self.schedule_interest_check(id)?;
        self.consumers().close_push(id);
        self.advise_consumer(id, Action::Deleted)?;
        let mut consumer = self.catalog.remove_consumer(id)?;
        self.cache.visit(CANCELLED_PULL_VISITS * consumer.pulls.queue.len());
        for pull in &consumer.pulls.queue {
            self.output.answers.push(pull.end(StatusLine::ConsumerDeleted));
        }
        if let Some(run) = &consumer.run {
            self.output.answers.extend(run.interruption());
        }

        // The commit deletes each touched row for which the catalog has no consumer.
        consumer.restart(0, Pending::default(), &mut self.cache);
        consumer.touch(Kind::Consumer, 0, &mut self.cache);
        self.agenda.set(Owner::Consumer(id), None);
        self.agenda.blocked.remove(&id);
        Ok(())
    }
}
