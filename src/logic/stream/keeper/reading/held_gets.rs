//! Delays the responses to JetStream's get requests while the tenant exceeds its rate limit.
//!
//! The request was charged for one message of its response, but not for the bytes. A get above the rate limit is
//! delayed like a publish, and is refused if the delay would be too long. Only the response is delayed, so the tenant's
//! other operations continue.

use std::collections::VecDeque;

use glocal_core::jetstream::ApiError;
use glocal_core::limits::RELIABLE_WAIT_MS_MAX;
use glocal_core::time::Time;

use crate::keeper::bounds::budget::{Amount, Work};
use crate::keeper::state::audit::Findings;
use crate::keeper::{Answer, Keeper, Operation};
use crate::limits::HELD_GETS_BYTES_MAX;

/// Delayed responses may use at most this fraction of the keeper's memory limit.
const HELD_MEMORY_DIVISOR: u64 = 4;

/// Responses to one get, which are delayed until the time `until`.
#[derive(Debug)]
struct HeldGet {
    until: Time,
    bytes: u64,
    answers: Vec<Answer>,
}

/// Delayed gets of a tenant, oldest first.
#[derive(Debug, Default)]
pub(in crate::keeper) struct HeldGets {
    gets: VecDeque<HeldGet>,
    pub(in crate::keeper) bytes: u64,
}

impl HeldGets {
    /// Returns the time at which the first response may be sent.
    pub(in crate::keeper) fn wakes_at(&self) -> Option<Time> {
        self.gets.front().map(|get| get.until)
    }

    /// Moves the responses that are due to `out`.
    pub(in crate::keeper) fn release(&mut self, now: Time, out: &mut Vec<Answer>) {
        while self.wakes_at().is_some_and(|time| time <= now)
            && let Some(get) = self.gets.pop_front()
        {
            self.bytes -= get.bytes;
            out.extend(get.answers);
        }
    }

    pub(in crate::keeper) fn audit(&self, findings: &mut Findings) {
        findings.compare("size of the held gets", self.bytes, self.gets.iter().map(|get| get.bytes).sum());
    }
}

impl Keeper {
    /// Charges the responses to a completed get to the rate limit, and delays them if necessary. `first` is the index
    /// of the first response in the output.
    pub(in crate::keeper) fn charge_get(&mut self, operation: &Operation, first: usize) -> Result<(), ApiError> {
        let is_get = self.job.as_ref().is_some_and(|job| job.has_read);
        let Some(to) = operation.reply.as_ref() else { return Ok(()) };
        if !self.budget.is_limited() || !is_get {
            return Ok(());
        }
        let answers = self.output.answers.split_off(first);
        let bytes = answers.iter().map(|answer| (answer.headers.len() + answer.payload.len()) as u64).sum();
        // Two responses are free: the message that the request has paid for, and the status that closes a batch.
        let amount = Amount { messages: answers.len().saturating_sub(2) as u64, bytes };

        let until = self.budget.paid_at(Work::Get, Some(to), amount, self.now);
        let has_capacity = self.held_gets.bytes < HELD_GETS_BYTES_MAX.min(self.memory_bytes_max / HELD_MEMORY_DIVISOR);
        if until > self.now.plus_millis(RELIABLE_WAIT_MS_MAX) || (until > self.now && !has_capacity) {
            return Err(ApiError::above_rate());
        }
        self.charge(Work::Get, to, amount);
        if until > self.now {
            self.held_gets.bytes += bytes;
            self.held_gets.gets.push_back(HeldGet { until, bytes, answers });
        } else {
            self.output.answers.extend(answers);
        }
        Ok(())
    }
}
