//! Implements JetStream's scheduled messages, which a stream publishes at a later time, once or repeatedly.
//!
//! A message with the header `Nats-Schedule` is stored like any other, and replaces the earlier messages of its
//! subject. When it is due, a copy is stored under the subject in `Nats-Schedule-Target`. Deleting the message cancels
//! the schedule. The row of a schedule has the name of its publisher, on whose behalf the copies are stored.
//!
//! A second row has the publisher's credential, see [`credential_key`]. A schedule whose publisher is revoked stays in
//! its stream, and publishes nothing. A new certificate for the same name does not resume it.

use bytes::Bytes;
use glocal_core::count::Drop as DropReason;
use glocal_core::jetstream::duration_ns;
use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::name::RawName;
use glocal_core::origin::ORIGIN_HEADER;
use jiff::tz::TimeZone;

use super::directives::{Directives, Header};
use super::room::Allowance;
use crate::clock;
use crate::config::parse_literal_subject;
use crate::cron::{Cron, zone_named};
use crate::keeper::bounds::budget::{Amount, Work};
use crate::keeper::bounds::expiry::Ttl;
use crate::keeper::gate::{Admission, Locked, Publish, name_of};
use crate::keeper::requests::answers::rewrite_headers;
use crate::keeper::{Keeper, Permissions, Progress, StepError, StreamId, done};
use crate::key::{Key, Kind};
use crate::limits::STREAM_RETRY_MS;
use crate::rows::{Entry, Stored};

/// Shortest period of a repeating schedule, in nanoseconds: one publish must not cause a flood.
const SCHEDULE_PERIOD_NS_MIN: u64 = 1_000_000_000;

/// Shortest time between two checks of a revoked author's schedule, in nanoseconds. Revocations are permanent, and such
/// schedules must not use up the rate of the tenant's other schedules.
const REVOKED_CHECK_NS: u64 = 3_600 * clock::NANOS_PER_SECOND;

/// Prefixes of the headers that are removed from the published copy.
const DROPPED_PREFIXES: [&str; 6] =
    ["Nats-Schedule", "Nats-Batch-", "Nats-Expected-", "Nats-Msg-Id", "Nats-Rollup", ORIGIN_HEADER];

/// First byte of the row of a schedule. The name of its publisher follows, except in old rows.
const SCHEDULE_TAG: u8 = 0;

/// Value of `Nats-Schedule`. Times are in nanoseconds.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::keeper) enum Pattern {
    At(u64),
    Every(u64),
    Cron(Cron, TimeZone),
}

impl Keeper {
    /// Checks the schedule of a publish. Returns its first time, or 0 if the publish has no schedule.
    pub(in crate::keeper) fn check_schedule(&mut self, publish: &Publish<'_>) -> Result<u64, StepError> {
        let stream = publish.stream();
        let directives = publish.directives();
        let schedule_headers = [Header::Schedule, Header::ScheduleTarget, Header::ScheduleTtl, Header::ScheduleZone];
        if schedule_headers.into_iter().all(|header| directives.text(header).is_none()) {
            return Ok(0);
        }
        let config = &self.catalog.stream(stream)?.row.config;
        if !config.accepts_schedules() {
            return Err(ApiError::no_schedules().into());
        }
        // An index entry has only one due time, so a message cannot have both a schedule and a TTL.
        if directives.text(Header::Ttl).is_some() {
            return Err(ApiError::expiring_schedule().into());
        }
        let as_schedule_error =
            |error: ApiError| if error.is(ErrorKind::InvalidTtl) { ApiError::schedule_ttl() } else { error };
        Ttl::read(directives, Header::ScheduleTtl, config).map_err(as_schedule_error)?;
        let pattern = Pattern::of(directives)?;
        let target = directives
            .text(Header::ScheduleTarget)
            .and_then(parse_literal_subject)
            .ok_or_else(ApiError::schedule_target)?;
        // A copy under the schedule's own subject would hide the schedule. The copy is stored in the same stream.
        if *target.as_str() == **publish.subject() || self.stream_for(target.as_str()) != Some(stream) {
            return Err(ApiError::schedule_target().into());
        }
        if directives.text(Header::Rollup) == Some("all") {
            return Err(ApiError::schedule_rollup().into());
        }

        // Refuse a copy that can never be stored now, while the publisher still gets the error. `u64::MAX` gives the
        // longest timestamp in the headers.
        let next_ns = if pattern.repeats() { Some(u64::MAX) } else { None };
        let message = publish.message(self.clock.ns);
        let headers = headers_of_copy(&message.headers, &message.subject, directives, next_ns);
        let copy = Stored { subject: target.as_str().into(), headers, ..message };
        self.check_capacity(stream, &copy, Allowance::credit(u64::MAX))?;

        Ok(self.due_ns(&pattern, self.clock.ns, self.clock.ns).ok_or_else(ApiError::schedule_pattern)?)
    }

    /// Checks a schedule that another server has stored at the time `ns`, and returns its next time.
    pub(in crate::keeper) fn resumed_schedule(
        &mut self,
        stream: StreamId,
        directives: &Directives<'_>,
        ns: u64,
    ) -> Result<u64, ApiError> {
        directives.check_supported("Nats-Schedule-")?;
        let pattern = Pattern::of(directives)?;
        let is_stored = |target: &RawName<'_>| {
            self.catalog.stream(stream).is_ok_and(|stream| stream.subjects().iter().any(|one| one.matches(*target)))
        };
        let target = directives.text(Header::ScheduleTarget).and_then(parse_literal_subject);
        target.filter(is_stored).ok_or_else(ApiError::schedule_target)?;
        Ttl::read(directives, Header::ScheduleTtl, &self.catalog.stream(stream)?.row.config)?;
        self.due_ns(&pattern, ns.min(self.clock.ns), self.clock.ns).ok_or_else(ApiError::schedule_pattern)
    }

    /// Returns the time of a single schedule, or the first time after `from_ns` of a repeating one. Periods count from
    /// `since_ns`.
    pub(in crate::keeper) fn due_ns(&mut self, pattern: &Pattern, since_ns: u64, from_ns: u64) -> Option<u64> {
        match *pattern {
            // 0 would mean that there is no schedule.
            Pattern::At(ns) => Some(ns.max(1)),
            Pattern::Every(period_ns) => Some(from_ns.saturating_add(period_ns - (from_ns - since_ns) % period_ns)),
            Pattern::Cron(cron, ref zone) => {
                let (next_ns, days) = cron.next_after(from_ns, zone);
                self.cache.visit(days);
                next_ns
            }
        }
    }

    /// Checks the headers by which a publish cancels a schedule. Returns the sequence of the schedule if there is one.
    ///
    /// Any other use of these headers is refused: readers treat them as proof that a schedule has published the
    /// message.
    pub(in crate::keeper) fn check_cancellation(
        &mut self,
        publish: &Publish<'_>,
    ) -> Result<Progress<Option<u64>>, StepError> {
        let stream = publish.stream();
        let directives = publish.directives();
        let subject = match (directives.text(Header::ScheduleNext), directives.text(Header::Scheduler)) {
            (None, None) => return Ok(Progress::Done(None)),
            (Some("purge"), Some(subject)) if *subject != **publish.subject() => parse_literal_subject(subject),
            _ => None,
        };
        let subject = subject.ok_or_else(ApiError::scheduler)?;
        if !self.catalog.stream(stream)?.row.config.allow_msg_schedules {
            return Err(ApiError::no_schedules().into());
        }
        let is_frequent = true;
        let Some(seq) = done!(self.last_of(stream, subject.as_str(), is_frequent)?) else {
            return Ok(Progress::Done(None));
        };
        match self.entry(stream, seq)? {
            Some(entry) if self.is_schedule(stream, entry)? => Ok(Progress::Done(Some(seq))),
            _ => Err(ApiError::scheduler().into()),
        }
    }

    /// Handles the earliest timed message if it is due: publishes it if it is a schedule, or deletes it if it has a
    /// TTL. Otherwise records its due time.
    pub(in crate::keeper) fn run_schedule(&mut self, stream: StreamId) -> Result<(), StepError> {
        let state = self.state(stream)?;
        let ns = self.catalog.stream(stream)?.aging_ns(&self.clock);
        // The key of a schedule row holds the due time in `a`, and the sequence in `b`.
        let first = self.cache.first_key(stream.key(Kind::Schedule, state.schedule_ns, 0))?;
        let Some(key) = first.filter(|key| key.a <= ns) else {
            self.state_mut(stream)?.schedule_ns = first.map_or(0, |key| key.a);
            return Ok(());
        };

        let entry = self.prepare_removal(stream, key.b)?.ok_or_else(ApiError::damaged)?;
        if !self.is_schedule(stream, &entry)? {
            return self.expire(stream, &entry);
        }
        match self.message(stream, key.b, 1) {
            Ok(message) => self.publish_scheduled(key, entry, message),
            Err(StepError::Refused(_)) => self.drop_schedule(key, entry),
            Err(missing) => Err(missing),
        }
    }

    /// Stores the copy of a schedule that is due, and plans the next one.
    fn publish_scheduled(&mut self, key: Key, entry: Entry, message: Locked) -> Result<(), StepError> {
        let stream = StreamId::of(key);
        let ns = self.clock.ns;
        let block = message.headers().clone();
        let directives = Directives::parse(&block);
        // The server from which the stream was migrated has already published the periods up to `served_ns`.
        let served_ns = self.catalog.stream(stream)?.row.migration.as_ref().map_or(0, |moved| moved.served_ns);
        if key.a <= served_ns
            && let Some(due_ns) = repeating(&directives).and_then(|pattern| self.due_ns(&pattern, key.a, served_ns))
        {
            return self.move_schedule(key, Entry { due_ns, ..entry });
        }
        if self.is_schedule_revoked(key, &entry)? {
            self.count_dropped(DropReason::Revoked, 1);
            let from_ns = ns.max(key.a).saturating_add(REVOKED_CHECK_NS);
            let next_ns = repeating(&directives).and_then(|pattern| self.due_ns(&pattern, key.a, from_ns));
            return self.move_schedule(key, Entry { due_ns: next_ns.unwrap_or(from_ns), ..entry });
        }
        // Periods are skipped in which the home was down, or in which the tenant's schedules are above its rates.
        let paid_at = self.budget.paid_at(Work::Schedule, None, Amount::message(entry.bytes), self.now);
        let from_ns = self.clock.ns_at(paid_at).max(ns);
        let next_ns = repeating(&directives).and_then(|pattern| self.due_ns(&pattern, key.a, from_ns));
        let Some(target) = directives.text(Header::ScheduleTarget) else { return self.drop_schedule(key, entry) };
        let mut headers = headers_of_copy(&block, &entry.subject, &directives, next_ns);
        let config = &self.catalog.stream(stream)?.row.config;
        let ttl = Ttl::read(&directives, Header::ScheduleTtl, config)?
            .map(|ttl| ttl.raise_to_marker_ttl(config, &mut headers));

        let author = self.author_of(key)?;
        let admitted = self.admit_scheduled(stream, message, author.as_deref(), target, headers, next_ns.is_some());
        let checked = admitted.map_err(StepError::from).and_then(|copy| self.check_scheduled_capacity(copy, next_ns));

        let due_ns = match (checked, next_ns) {
            (Ok(copy), None) => {
                // Read the copy's index block first, because the step must not have a cache miss after the removal.
                self.cache.block(stream, self.state(stream)?.last)?;
                self.remove(stream, entry.seq)?;
                return self.append_expiring(&copy, Entry::default(), ttl).map(drop);
            }
            (Ok(copy), Some(next_ns)) => {
                self.append_expiring(&copy, Entry::default(), ttl)?;
                next_ns
            }
            // Without capacity or permission, a repeating schedule skips this period, and a single one is retried.
            (Err(StepError::Refused(_)), _) => {
                self.budget.charge(Work::Schedule, None, Amount::message(entry.bytes), self.now);
                next_ns.unwrap_or(from_ns.saturating_add(STREAM_RETRY_MS * 1_000_000))
            }
            (Err(missing), _) => return Err(missing),
        };
        self.move_schedule(key, Entry { due_ns, ..entry })
    }

    /// Returns the copy of a schedule if it fits into its stream. `next_ns` is the schedule's next time, if it repeats.
    fn check_scheduled_capacity(&mut self, copy: Admission, next_ns: Option<u64>) -> Result<Admission, StepError> {
        let stream = copy.stream();
        let allowance = match next_ns {
            // The last copy of a schedule replaces the schedule itself, so it needs no capacity.
            None => Allowance { replaces_message: true, ..Allowance::credit(u64::MAX) },
            Some(_) => Allowance::credit(self.check_reserve(stream, copy.writer(), copy.message().size())?),
        };
        self.check_capacity(stream, copy.message(), allowance)?;
        Ok(copy)
    }

    /// Records the name and the credential of a new schedule's publisher. `key` is the row of the schedule.
    pub(in crate::keeper) fn sign_schedule(&mut self, key: Key, publisher: &dyn Permissions) {
        self.set_schedule_author(key, name_of(publisher));
        if !publisher.credential().is_empty() {
            self.cache.put(credential_key(StreamId::of(key), key.b), Some(publisher.credential().to_vec()));
        }
    }

    /// Returns true if the publisher of the schedule in the row `key` is revoked.
    pub(super) fn is_schedule_revoked(&mut self, key: Key, entry: &Entry) -> Result<bool, StepError> {
        let author = self.author_of(key)?;
        let row = credential_key(StreamId::of(key), entry.seq);
        let credential = match self.cache.value(row, row.next()) {
            Ok(credential) => credential.cloned(),
            // A damaged row must not block later schedules. The author's name is still checked.
            Err(StepError::Refused(_)) => None,
            Err(missing) => return Err(missing),
        };
        Ok(self.is_author_revoked(author.as_deref(), credential.as_deref(), entry.ns))
    }

    fn set_schedule_author(&mut self, key: Key, author: &str) {
        self.cache.put(key, Some([&[SCHEDULE_TAG], author.as_bytes()].concat()));
    }

    /// Returns the publisher of a schedule, if its row has one.
    pub(super) fn author_of(&self, key: Key) -> Result<Option<String>, StepError> {
        let name = self.cache.value(key, key.next())?.and_then(|value| value.strip_prefix(&[SCHEDULE_TAG]));
        Ok(name.filter(|name| !name.is_empty()).map(|name| String::from_utf8_lossy(name).into_owned()))
    }

    /// Reschedules the row `key` to the due time in `entry`. The time is part of the key, so the row moves.
    pub(in crate::keeper) fn move_schedule(&mut self, key: Key, entry: Entry) -> Result<(), StepError> {
        let author = self.author_of(key)?;
        let moved = Key { a: entry.due_ns, ..key };
        self.cache.put(key, None);
        self.index(StreamId::of(key), entry)?;
        self.set_schedule_author(moved, author.as_deref().unwrap_or_default());
        Ok(())
    }

    /// Turns a damaged schedule into an ordinary message, so that it does not block later schedules.
    fn drop_schedule(&mut self, key: Key, entry: Entry) -> Result<(), StepError> {
        self.cache.put(key, None);
        self.cache.put(credential_key(StreamId::of(key), entry.seq), None);
        Ok(self.index(StreamId::of(key), Entry { due_ns: 0, ..entry })?)
    }
}

/// Returns the key of the row with the credential of a schedule's publisher. No schedule is due at the time 0, so the
/// search for due schedules never finds this row, and the row need not move with its schedule.
pub(in crate::keeper) fn credential_key(stream: StreamId, seq: u64) -> Key {
    stream.key(Kind::Schedule, 0, seq)
}

/// Returns the headers of the message that the schedule under `subject` publishes.
fn headers_of_copy(block: &[u8], subject: &str, directives: &Directives<'_>, next_ns: Option<u64>) -> Bytes {
    let next = next_ns.map_or_else(|| "purge".to_owned(), clock::format_rfc3339);
    let mut added = vec![(Header::Scheduler.name(), subject), (Header::ScheduleNext.name(), &next)];
    if let Some(ttl) = directives.text(Header::ScheduleTtl) {
        added.push((Header::Ttl.name(), ttl));
    }
    rewrite_headers(block, &added, &DROPPED_PREFIXES)
}

impl Pattern {
    fn of(directives: &Directives<'_>) -> Result<Self, ApiError> {
        let zone =
            directives.text(Header::ScheduleZone).map(|name| zone_named(name).ok_or_else(ApiError::schedule_time_zone));
        match (zone.transpose()?, directives.text(Header::Schedule).and_then(Self::parse)) {
            (None, Some(pattern)) => Ok(pattern),
            (Some(zone), Some(Self::Cron(cron, _))) => Ok(Self::Cron(cron, zone)),
            _ => Err(ApiError::schedule_pattern()),
        }
    }

    fn parse(text: &str) -> Option<Self> {
        match text.split_once(' ') {
            Some(("@at", time)) => clock::parse(time).map(Self::At),
            Some(("@every", period)) => duration_ns(period).filter(|ns| *ns >= SCHEDULE_PERIOD_NS_MIN).map(Self::Every),
            _ => Cron::parse(text).map(|cron| Self::Cron(cron, TimeZone::UTC)),
        }
    }

    const fn repeats(&self) -> bool {
        !matches!(self, Self::At(_))
    }
}

/// Returns the pattern of a repeating schedule.
pub(in crate::keeper) fn repeating(directives: &Directives<'_>) -> Option<Pattern> {
    Pattern::of(directives).ok().filter(Pattern::repeats)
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
