//! Keeps readers from getting messages that have expired, but that their stream has not deleted yet.
//!
//! A stream deletes one message in each step. After a long stop of the home, or with a lowered `max_age`, that takes a
//! while. A reader must not get such a message meanwhile, so its own steps delete it first.

use glocal_core::time::Time;

use crate::config::Retention;
use crate::keeper::bounds::expiry::NEVER_NS;
use crate::keeper::publishing::directives::{Directives, Header};
use crate::keeper::{Keeper, Progress, StepError, StreamId, done};

/// Longest time that an info request waits for its stream to delete expired messages, in milliseconds.
const EXPIRY_WAIT_MS_MAX: u64 = 1000;

/// Progress of an operation that waits for the deletion of expired messages.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::keeper) enum Expiry {
    #[default]
    Unchecked,
    /// The operation waits for the messages that had expired when it began. Waiting for later expiries too could starve
    /// it.
    Awaited { until_ns: u64, began: Time },
    /// The operation's own work has begun, and further deletions between its steps would disturb that work.
    Passed,
}

impl Keeper {
    /// Runs one step of a stream's maintenance if the message `seq` has expired, so that it is deleted before delivery.
    pub(in crate::keeper) fn expire_before_delivery(
        &mut self,
        stream: StreamId,
        seq: u64,
    ) -> Result<Progress, StepError> {
        let is_expired = self.is_expired(stream, seq);
        self.maintain_if(stream, is_expired)
    }

    /// Delays a request until its stream has deleted the expired messages. `request` is the subject after `$JS.API.`.
    pub(in crate::keeper) fn expire_before_request(&mut self, request: &str) -> Result<Progress, StepError> {
        let mut tokens = request.split('.');
        let tokens: [&str; 4] = std::array::from_fn(|_| tokens.next().unwrap_or_default());
        let (name, wait_ms_max) = match tokens {
            ["DIRECT", "GET", name, _] | ["STREAM", "MSG", "GET", name] => (name, None),
            // A watcher waits for as many messages as the response reports as pending, so that number must be exact.
            // Work queues are excluded, because the update of their consumers cannot yield to other operations.
            ["CONSUMER", "CREATE", name, _] | ["CONSUMER", "DURABLE", "CREATE", name] if !self.is_work_queue(name) => {
                (name, None)
            }
            // Clients send this request before any other, so the wait is limited. The response then counts the messages
            // that are still stored.
            ["STREAM" | "CONSUMER", "INFO", name, _] => (name, Some(EXPIRY_WAIT_MS_MAX)),
            _ => return Ok(Progress::Done(())),
        };
        let Ok(stream) = self.catalog.stream_id(name) else { return Ok(Progress::Done(())) };
        let progress = self.await_expiry(stream, wait_ms_max)?;
        self.job().may_step_aside |= progress == Progress::More;
        Ok(progress)
    }

    fn is_work_queue(&self, name: &str) -> bool {
        let stream = self.catalog.stream_id(name).and_then(|id| self.catalog.stream(id));
        stream.is_ok_and(|stream| stream.row.config.retention == Retention::WorkQueue)
    }

    /// Delays a publish that has a condition about its subject, such as a lock, until expired messages are deleted.
    pub(in crate::keeper) fn expire_before_publish(
        &mut self,
        stream: StreamId,
        directives: &Directives<'_>,
    ) -> Result<Progress, StepError> {
        if directives.raw(Header::ExpectedSubjectSequence).is_none() {
            return Ok(Progress::Done(()));
        }
        self.await_expiry(stream, None)
    }

    fn await_expiry(&mut self, stream: StreamId, wait_ms_max: Option<u64>) -> Result<Progress, StepError> {
        let (until_ns, began) = match self.job().expiry {
            Expiry::Unchecked => (self.clock.ns, self.now),
            Expiry::Awaited { until_ns, began } => (until_ns, began),
            Expiry::Passed => return Ok(Progress::Done(())),
        };
        self.job().expiry = Expiry::Awaited { until_ns, began };
        if wait_ms_max.is_none_or(|millis| self.now < began.plus_millis(millis)) {
            let is_overdue = self.may_have_expired(stream, until_ns);
            done!(self.maintain_if(stream, is_overdue)?);
        }
        self.job().expiry = Expiry::Passed;
        Ok(Progress::Done(()))
    }

    /// Runs one step of a stream's maintenance if `is_needed` is true. Refusals are ignored, so that a damaged row does
    /// not block readers.
    fn maintain_if(&mut self, stream: StreamId, is_needed: Result<bool, StepError>) -> Result<Progress, StepError> {
        let result = match is_needed {
            Ok(true) => self.maintain_stream(stream),
            Ok(false) => return Ok(Progress::Done(())),
            Err(error) => Err(error),
        };
        match result {
            Ok(progress) => Ok(progress.map(drop)),
            Err(StepError::Refused(_)) => Ok(Progress::Done(())),
            Err(missing) => Err(missing),
        }
    }

    /// Returns true if a stream may contain a message that had expired at the time `ns`.
    fn may_have_expired(&self, stream_id: StreamId, ns: u64) -> Result<bool, StepError> {
        let stream = self.catalog.stream(stream_id)?;
        let has_ttls = stream.row.config.allow_msg_ttl && !stream.row.config.sealed;
        // `schedule_ns` is the stream's earliest deadline, or 0 if it has none.
        if has_ttls && (1..=ns.saturating_sub(stream.lead_ns(&self.clock))).contains(&stream.state.schedule_ns) {
            return Ok(true);
        }
        Ok(self.next_expiry_ns(stream_id)?.is_some_and(|expiry_ns| expiry_ns <= ns))
    }

    fn is_expired(&self, stream: StreamId, seq: u64) -> Result<bool, StepError> {
        // Fast path: this check almost never needs a row.
        if !self.may_have_expired(stream, self.clock.ns)? {
            return Ok(false);
        }
        let stored = self.catalog.stream(stream)?;
        let now_ns = stored.aging_ns(&self.clock);
        let Some(entry) = self.entry(stream, seq)? else { return Ok(false) };
        let max_age = stored.row.config.max_age;
        let age_ns = now_ns.saturating_sub(stored.age_start_ns(&self.clock, entry.ns));
        // A `max_age` or `due_ns` of 0 means that there is no such limit.
        let is_too_old = max_age != 0 && entry.due_ns != NEVER_NS && age_ns >= max_age;
        let is_past_ttl = (1..=now_ns).contains(&entry.due_ns);
        Ok((is_too_old || is_past_ttl) && !self.is_schedule(stream, entry)?)
    }
}
