//! Scheduled messages.
//!
//! A message with the header `Nats-Schedule` is stored like any other, and replaces the earlier messages of its subject. When it
//! is due, a copy is stored under the subject in `Nats-Schedule-Target`. Deleting the message cancels the schedule.

use std::sync::Arc;

use glocal_core::headers::Headers;
use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::limits::{SCHEDULE_PERIOD_NS_MIN, STREAM_RETRY_MS};
use glocal_core::name::RawName;

use super::answers::rewrite;
use super::budget::{Amount, Work};
use super::expiry::{TTL, Ttl};
use super::publish::{check_requests, value};
use super::room::Allowance;
use super::{Keeper, Operation, Progress, Rights, StepError, StreamId, done};
use crate::clock::{self, duration_ns};
use crate::config::literal;
use crate::cron::Cron;
use crate::key::{Key, Kind};
use crate::rows::{Entry, Stored};

/// Beginnings of the headers that the copy does not get.
const DROPPED: [&str; 5] = ["Nats-Schedule", "Nats-Batch-", "Nats-Expected-", "Nats-Msg-Id", "Nats-Rollup"];

/// Header with the time to live of the copies.
const COPY_TTL: &str = "Nats-Schedule-TTL";

/// Value of `Nats-Schedule`. Times are in nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pattern {
    At(u64),
    Every(u64),
    Cron(Cron),
}

impl Keeper {
    /// Checks the schedule of a publish. Returns its first time, or 0 if the publish has no schedule.
    pub(super) fn check_schedule(
        &mut self,
        stream: StreamId,
        headers: &Headers,
        operation: &Operation,
    ) -> Result<u64, StepError> {
        let pattern = value(headers, "Nats-Schedule");
        let target = value(headers, "Nats-Schedule-Target");
        if pattern.is_none() && target.is_none() && value(headers, COPY_TTL).is_none() {
            return Ok(0);
        }
        let config = &self.catalog.stream(stream)?.row.config;
        if !config.allow_msg_schedules {
            return Err(ApiError::no_schedules().into());
        }
        // The index has one time for each message.
        if value(headers, TTL).is_some() {
            return Err(ApiError::expiring_schedule().into());
        }
        let renamed = |error: ApiError| if error.is(ErrorKind::InvalidTtl) { ApiError::schedule_ttl() } else { error };
        Ttl::read(headers, COPY_TTL, config).map_err(renamed)?;
        let pattern = pattern.and_then(Pattern::parse).ok_or_else(ApiError::schedule_pattern)?;
        let target = target.and_then(literal).ok_or_else(ApiError::schedule_target)?;
        // A schedule would outlive the grant of its sender. The rights come first, so that no refusal tells the stream's subjects.
        if !operation.rights.is_own() || !operation.rights.may_write(target) {
            return Err(ApiError::not_permitted().into());
        }
        // A copy under the schedule's own subject would hide the schedule. The copy is stored in the same stream.
        if *target.as_str() == *operation.subject || self.stream_for(target.as_str()) != Some(stream) {
            return Err(ApiError::schedule_target().into());
        }
        if value(headers, "Nats-Rollup") == Some("all") {
            return Err(ApiError::schedule_rollup().into());
        }

        // A copy that can never be stored is refused now, while its publisher listens. The largest time has the longest text.
        let next_ns = pattern.repeats().then_some(u64::MAX);
        let message = Stored {
            subject: Arc::clone(&operation.subject),
            ns: self.clock.ns,
            headers: operation.headers.clone(),
            payload: operation.payload.clone(),
        };
        self.check_room(stream, &copy_of(message, headers, target.as_str(), next_ns), Allowance::credit(u64::MAX))?;

        Ok(self.due_ns(pattern, self.clock.ns, self.clock.ns).ok_or_else(ApiError::schedule_pattern)?)
    }

    /// Checks a schedule that another server has stored at the time `ns`, and returns its next time.
    pub(super) fn resumed_schedule(
        &mut self,
        stream: StreamId,
        headers: &Headers,
        ns: u64,
        rights: &dyn Rights,
    ) -> Result<u64, ApiError> {
        check_requests(headers, |name| name.starts_with("Nats-Schedule-"))?;
        let pattern =
            value(headers, "Nats-Schedule").and_then(Pattern::parse).ok_or_else(ApiError::schedule_pattern)?;
        let is_stored = |target: &RawName<'_>| {
            self.catalog.stream(stream).is_ok_and(|stream| stream.subjects().iter().any(|one| one.matches(*target)))
        };
        let target = value(headers, "Nats-Schedule-Target").and_then(literal).filter(is_stored);
        if !rights.may_write(target.ok_or_else(ApiError::schedule_target)?) {
            return Err(ApiError::not_permitted());
        }
        Ttl::read(headers, COPY_TTL, &self.catalog.stream(stream)?.row.config)?;
        self.due_ns(pattern, ns.min(self.clock.ns), self.clock.ns).ok_or_else(ApiError::schedule_pattern)
    }

    /// Returns the time of a single schedule, or the first time after `from_ns` of a repeating one. Periods count from `since_ns`.
    pub(super) fn due_ns(&mut self, pattern: Pattern, since_ns: u64, from_ns: u64) -> Option<u64> {
        match pattern {
            // 0 would mean that there is no schedule.
            Pattern::At(ns) => Some(ns.max(1)),
            Pattern::Every(period_ns) => Some(from_ns.saturating_add(period_ns - (from_ns - since_ns) % period_ns)),
            Pattern::Cron(cron) => {
                let (next_ns, days) = cron.next_after(from_ns);
                self.cache.visit(days);
                next_ns
            }
        }
    }

    /// Checks the headers by which a publish cancels a schedule. Returns the sequence of the schedule if there is one.
    ///
    /// Any other use of these headers is refused: readers take them as proof that a schedule has published the message.
    pub(super) fn check_cancellation(
        &mut self,
        stream: StreamId,
        headers: &Headers,
        operation: &Operation,
    ) -> Result<Progress<Option<u64>>, StepError> {
        let subject = match (value(headers, "Nats-Schedule-Next"), value(headers, "Nats-Scheduler")) {
            (None, None) => return Ok(Progress::Done(None)),
            (Some("purge"), Some(subject)) if *subject != *operation.subject => literal(subject),
            _ => None,
        };
        let subject = subject.ok_or_else(ApiError::scheduler)?;
        if !self.catalog.stream(stream)?.row.config.allow_msg_schedules {
            return Err(ApiError::no_schedules().into());
        }
        if !operation.rights.is_own() || !operation.rights.may_write(subject) {
            return Err(ApiError::not_permitted().into());
        }
        let Some(seq) = done!(self.last_of(stream, subject.as_str(), true)?) else { return Ok(Progress::Done(None)) };
        match self.entry(stream, seq)? {
            Some(entry) if self.is_schedule(stream, entry)? => Ok(Progress::Done(Some(seq))),
            _ => Err(ApiError::scheduler().into()),
        }
    }

    /// Publishes the first scheduled message, or deletes the first one with a time to live, if it is due. Otherwise notes its time.
    pub(super) fn run_schedule(&mut self, stream: StreamId) -> Result<(), StepError> {
        let state = self.state(stream)?;
        let ns = self.clock.ns;
        let first = self.cache.first_key(stream.key(Kind::Schedule, state.schedule_ns, 0))?;
        let Some(key) = first.filter(|key| key.a <= ns) else {
            self.state_mut(stream)?.schedule_ns = first.map_or(0, |key| key.a);
            return Ok(());
        };

        let entry = self.prepare_removal(stream, key.b)?.ok_or_else(ApiError::damaged)?;
        if !self.is_schedule(stream, &entry)? {
            return self.expire(stream, &entry);
        }
        let message = match self.message(stream, key.b, 1) {
            Err(StepError::Refused(_)) => return self.drop_schedule(key, entry),
            result => Stored { ns, ..result? },
        };

        let headers = Headers::decode(&message.headers);
        let served_ns = self.catalog.stream(stream)?.row.migration.as_ref().map_or(0, |moved| moved.served_ns);
        if key.a <= served_ns
            && let Some(due_ns) = repeating(&headers).and_then(|pattern| self.due_ns(pattern, key.a, served_ns))
        {
            self.cache.put(key, None);
            return Ok(self.index(stream, Entry { due_ns, ..entry })?);
        }
        // Periods are skipped in which the home was down, or in which the tenant's schedules are above its rates.
        let paid_at = self.budget.paid_at(Work::Schedule, None, Amount::message(entry.bytes), self.now);
        let from_ns = self.clock.ns_at(paid_at).max(ns);
        let next_ns = repeating(&headers).and_then(|pattern| self.due_ns(pattern, key.a, from_ns));
        let Some(target) = headers.value("Nats-Schedule-Target") else { return self.drop_schedule(key, entry) };
        let mut copy = copy_of(message, &headers, target, next_ns);
        let config = &self.catalog.stream(stream)?.row.config;
        let ttl = Ttl::read(&headers, COPY_TTL, config)?.map(|ttl| ttl.fit(config, &mut copy));
        // The only copy of a message replaces it, so it needs no room.
        let allowance = match next_ns {
            None => Allowance { replaces_message: true, ..Allowance::credit(u64::MAX) },
            Some(_) => Allowance::default(),
        };
        let due_ns = match (self.check_room(stream, &copy, allowance), next_ns) {
            (Ok(()), None) => {
                // The step must not miss the block of the copy after the removal.
                self.cache.block(stream, state.last)?;
                self.remove(stream, entry.seq)?;
                return self.append_copy(stream, &copy, ttl);
            }
            (Ok(()), Some(next_ns)) => {
                self.append_copy(stream, &copy, ttl)?;
                next_ns
            }
            // Without room, a repeating schedule skips this period, and a single one tries again.
            (Err(StepError::Refused(_)), _) => next_ns.unwrap_or(ns + STREAM_RETRY_MS * 1_000_000),
            (Err(missing), _) => return Err(missing),
        };

        self.budget.charge(Work::Schedule, None, Amount::message(entry.bytes), self.now);
        // The time is a part of the schedule's key, so the row moves.
        self.cache.put(key, None);
        Ok(self.index(stream, Entry { due_ns, ..entry })?)
    }

    /// Makes a damaged schedule an ordinary message, so that it does not hold up the later ones.
    fn drop_schedule(&mut self, key: Key, entry: Entry) -> Result<(), StepError> {
        self.cache.put(key, None);
        Ok(self.index(StreamId::of(key), Entry { due_ns: 0, ..entry })?)
    }
}

/// Returns the message that a schedule publishes.
fn copy_of(message: Stored, headers: &Headers, target: &str, next_ns: Option<u64>) -> Stored {
    let next = next_ns.map_or_else(|| "purge".to_owned(), clock::text_of);
    let mut facts = vec![("Nats-Scheduler", &*message.subject), ("Nats-Schedule-Next", &next)];
    facts.extend(value(headers, COPY_TTL).map(|ttl| (TTL, ttl)));
    Stored { subject: Arc::from(target), headers: rewrite(&message.headers, &facts, &DROPPED), ..message }
}

impl Pattern {
    fn parse(text: &str) -> Option<Self> {
        match text.split_once(' ') {
            Some(("@at", time)) => clock::parse(time).map(Self::At),
            Some(("@every", period)) => duration_ns(period).filter(|ns| *ns >= SCHEDULE_PERIOD_NS_MIN).map(Self::Every),
            _ => Cron::parse(text).map(Self::Cron),
        }
    }

    const fn repeats(self) -> bool {
        !matches!(self, Self::At(_))
    }
}

/// Returns the pattern of a repeating schedule.
pub(super) fn repeating(headers: &Headers) -> Option<Pattern> {
    Pattern::parse(headers.value("Nats-Schedule")?).filter(|pattern| pattern.repeats())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_are_times_or_periods_of_at_least_a_second() {
        assert_eq!(Pattern::parse("@at 1970-01-01T00:00:02Z"), Some(Pattern::At(2_000_000_000)));
        assert_eq!(Pattern::parse("@every 1h1m1.5s"), Some(Pattern::Every(3_661_500_000_000)));
        for text in ["@every 999ms", "@every 5", "@every -5s", "@every ", "@every 9999999999h", "@at noon", "* * * * *"]
        {
            assert_eq!(Pattern::parse(text), None, "{text}");
        }
    }
}
