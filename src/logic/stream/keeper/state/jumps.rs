//! Corrects the stored times of a tenant's streams and consumers after the wall clock has jumped.
//!
//! After a backward jump, stored times lie in the future. [`crate::clock::Clock::past`] corrects the ages of messages.
//! Redelivery delays are rewritten at once. Repeating schedules and TTLs are corrected by the maintenance of their
//! streams. [`crate::keeper::copies::aging`] has the rules for mirrors.

use std::collections::BTreeMap;

use crate::Now;
use crate::clock::format_rfc3339;
use crate::keeper::publishing::directives::Directives;
use crate::keeper::publishing::schedule::repeating;
use crate::keeper::{Keeper, Owner, Progress, StepError, StreamId};
use crate::key::{Key, Kind};
use crate::limits::CLOCK_AHEAD_NS_MAX;
use crate::rows::Entry;

/// Smallest jump of the wall clock after which all timers are recomputed, in nanoseconds.
const TIMER_JUMP_NS_MIN: u64 = 1_000_000_000;

/// Progress of the search for repeating schedules that were set before a jump back.
#[derive(Debug, Default)]
pub(in crate::keeper) struct Rescheduling {
    /// Next row of a schedule, for each stream whose search is not over.
    next: BTreeMap<StreamId, Key>,
    /// Time of the clock before the jump.
    before_ns: u64,
}

impl Rescheduling {
    /// Returns the clock value to store. It stays at the time before the jump until all searches are complete, so that
    /// a restart detects the jump again.
    pub(in crate::keeper) fn stored_ns(&self, clock_ns: u64) -> u64 {
        if self.next.is_empty() { clock_ns } else { clock_ns.max(self.before_ns) }
    }
}

impl Keeper {
    /// Moves the tenant's clock to the present.
    pub(in crate::keeper) fn follow_clock(&mut self, now: Now) {
        let expected_ns = self.clock.advance(now);
        // Stored delays are relative to the stored clock, so the clock may go back only after they are loaded.
        if !self.is_open() {
            return;
        }
        if self.clock.rewind_if_ahead(now) {
            self.rewrite_times(expected_ns);
            self.copies().distrust_expiry();
        }

        let jump_ns = self.clock.ns.abs_diff(expected_ns);
        // The agenda has monotonic times, which were computed from the clock before the jump.
        if jump_ns >= TIMER_JUMP_NS_MIN {
            self.agenda.wake_all(now.time);
        }
        if jump_ns > CLOCK_AHEAD_NS_MAX {
            let effect =
                if self.clock.ns > expected_ns { "messages expire and schedules run early" } else { "it was ahead" };
            self.output.clock_jump = Some(format!(
                "their clock has jumped from {} to {}: {effect}; check the time service of this machine",
                format_rfc3339(expected_ns),
                format_rfc3339(self.clock.ns)
            ));
        }
    }

    /// Stores all redelivery delays again after a backward jump, and starts the search for schedules to correct.
    fn rewrite_times(&mut self, before_ns: u64) {
        for consumer in self.catalog.consumers.values() {
            consumer.store_delays(&mut self.cache);
        }
        self.rescheduling.before_ns = before_ns;
        for (&id, stream) in &self.catalog.streams {
            if stream.state.schedule_ns != 0 {
                self.rescheduling.next.insert(id, id.key(Kind::Schedule, self.clock.ns, 0));
                self.agenda.wake(Owner::Stream(id), self.now);
            }
        }
    }

    /// Corrects one schedule per step after a backward jump, so that a repeating schedule waits at most one period.
    pub(in crate::keeper) fn reschedule_next(&mut self, stream: StreamId) -> Result<Progress, StepError> {
        let Some(&next) = self.rescheduling.next.get(&stream) else { return Ok(Progress::Done(())) };
        let Some(key) = self.cache.first_key(next)? else {
            self.rescheduling.next.remove(&stream);
            return Ok(Progress::Done(()));
        };
        match self.reschedule(key) {
            Err(missing @ StepError::Missing(_)) => return Err(missing),
            // A damaged schedule fails when it runs, and must not block the correction of the others.
            Ok(()) | Err(StepError::Refused(_)) => {}
        }
        self.rescheduling.next.insert(stream, key.next());
        Ok(Progress::More)
    }

    /// Corrects the schedule or TTL in the row `key`, whose `b` is the sequence of its message.
    fn reschedule(&mut self, key: Key) -> Result<(), StepError> {
        let stream = StreamId::of(key);
        let Some(entry) = self.entry(stream, key.b)?.cloned() else { return Ok(()) };
        let message = self.message(stream, entry.seq, 1)?;
        let directives = Directives::parse(message.headers());
        if !self.is_schedule(stream, &entry)? {
            return self.restart_ttl(key, entry, &directives);
        }
        // A schedule with a fixed time needs no correction.
        let due_ns = repeating(&directives).and_then(|pattern| self.due_ns(&pattern, self.clock.ns, self.clock.ns));
        if let Some(due_ns) = due_ns.filter(|ns| *ns < entry.due_ns) {
            self.move_schedule(key, Entry { due_ns, ..entry })?;
        }
        Ok(())
    }
}
