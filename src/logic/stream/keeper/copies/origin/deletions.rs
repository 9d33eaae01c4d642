//! Records the deletions in a key-value bucket or object store, and reports them to its mirror, which repeats them.
//!
//! The consumer stores a few ranges that contain all deleted sequences, and may contain messages, too. A *report* takes
//! these ranges, and names each gap that the index has in them. It can be sent any number of times. The next report
//! begins when the mirror has confirmed this one.
//!
//! A mirror never gets a message that was deleted before its batch. A restore can bring that message back without the
//! loss of any other one, so the lives of the stream do not show it. The consumer therefore counts its deletions, anew
//! after each start, and a position names the count.

use std::ops::RangeInclusive;

use glocal_core::jetstream::ApiError;
use glocal_core::time::Time;

use super::run::Reporting;
use crate::keeper::consuming::consumer::Consumer;
use crate::keeper::copies::host::Copies;
use crate::keeper::{Cache, ConsumerId, Progress, StepError};
use crate::key::Kind;
use crate::limits::{COPY_BATCH_ITEMS_MAX, RESUMPTIONS_MAX};
use crate::protocol::{Erased, Mode, Position, Report};
use crate::rows::{Deletions, Entry};

/// Number of ranges in which an origin notes the deletions that the mirror of a bucket lacks. Further ones widen a
/// range.
const COPY_DELETION_RANGES_MAX: usize = 32;
/// Pause between two reports of deletions to one mirror, in microseconds for each message that the first one has
/// passed.
const COPY_DELETION_PAUSE_US: u64 = 10;

impl Deletions {
    /// Returns true if the deletions that a mirror at this position lacks are all among the stored ranges, and if none
    /// that it has seen was undone.
    pub(super) fn knows(&self, position: &Position) -> bool {
        let Position { report, erased, .. } = position;
        let covers = |own: &Erased| own.since_ns == erased.since_ns && own.count >= erased.count;
        let is_open = !self.reported.is_empty() && report.id == self.report;
        let is_confirmed = report.id == self.confirmed && !report.is_partial;
        (is_open || is_confirmed) && (erased.count == 0 || self.erased.iter().any(covers))
    }

    /// Counts a deletion. Each start has its own count, which `since_ns` names: the time at which the rows were read.
    fn count(&mut self, since_ns: u64) {
        if let Some(last) = self.erased.last_mut().filter(|last| last.since_ns == since_ns) {
            last.count += 1;
            return;
        }
        // Starts during a cut must not push out the count that the mirror has.
        if !std::mem::take(&mut self.is_served) {
            self.erased.pop();
        }
        self.erased.push(Erased { since_ns, count: 1 });
        self.erased.drain(..self.erased.len().saturating_sub(RESUMPTIONS_MAX));
    }

    /// Adds a range. If there are too many then, the two nearest ones become one.
    fn note(&mut self, range: RangeInclusive<u64>) {
        let (mut from, mut to) = range.into_inner();
        self.noted.retain(|&(other_from, other_to)| {
            let touches = other_from <= to.saturating_add(1) && from <= other_to.saturating_add(1);
            if touches {
                from = from.min(other_from);
                to = to.max(other_to);
            }
            !touches
        });
        self.noted.insert(self.noted.partition_point(|(other, _)| *other < from), (from, to));
        if self.noted.len() <= COPY_DELETION_RANGES_MAX {
            return;
        }
        let pairs = self.noted.iter().zip(self.noted.iter().skip(1));
        if let Some((&(from, _), &(_, to))) = pairs.min_by_key(|((_, end), (next, _))| next.saturating_sub(*end)) {
            self.note(from..=to);
        }
    }
}

impl Consumer {
    /// Notes deleted sequences, if the consumer belongs to the mirror of a bucket. Returns true if it does.
    pub(super) fn note_deletion(&mut self, range: RangeInclusive<u64>, cache: &mut Cache) -> bool {
        let Some(row) = self.row.copy.as_mut().filter(|row| row.mode == Mode::Bucket) else { return false };
        cache.visit(row.deletions.noted.len());
        row.deletions.note(range);
        row.deletions.count(self.loaded_ns);
        self.touch(Kind::Consumer, 0, cache);
        true
    }

    /// Returns the latest count of deletions for a position, and marks it as sent. That mark is committed before the
    /// batch leaves.
    pub(super) fn serve_erased(&mut self, cache: &mut Cache) -> Erased {
        let Some(deletions) = self.row.copy.as_mut().map(|row| &mut row.deletions) else { return Erased::default() };
        let Some(&erased) = deletions.erased.last() else { return Erased::default() };
        if !std::mem::replace(&mut deletions.is_served, true) {
            self.touch(Kind::Consumer, 0, cache);
        }
        erased
    }

    /// Closes the open report, if the mirror has all of it.
    pub(super) fn confirm_report(&mut self, report: Report, cache: &mut Cache) {
        let Some(deletions) = self.row.copy.as_mut().map(|row| &mut row.deletions) else { return };
        if !deletions.reported.is_empty() && report == (Report { id: deletions.report, is_partial: false }) {
            deletions.confirmed = report.id;
            deletions.reported = Vec::new();
            self.touch(Kind::Consumer, 0, cache);
        }
    }
}

impl Copies<'_> {
    /// Adds the gaps of one block of the index to the draft. If there is nothing to add, returns the time of the next
    /// report.
    pub(super) fn add_deletions(&mut self, id: ConsumerId) -> Result<Progress<Option<Time>>, StepError> {
        let consumer = self.catalog().consumer(id)?;
        let (Some(row), Some(run)) = (&consumer.row.copy, &consumer.run) else { return Ok(Progress::Done(None)) };
        let deletions = &row.deletions;
        let mut reporting = run.reporting;
        if deletions.reported.is_empty() {
            if deletions.noted.is_empty() {
                return Ok(Progress::Done(None));
            }
            if self.now() < reporting.rests_until {
                return Ok(Progress::Done(Some(reporting.rests_until)));
            }
            self.open_report(id)?;
            return Ok(Progress::More);
        }
        if reporting.id != deletions.report {
            reporting = Reporting { id: deletions.report, next: Some(0), passed: 0, ..reporting };
        }
        let Some(next) = reporting.next else { return Ok(Progress::Done(None)) };

        let mut gaps = Vec::new();
        reporting.next = None;
        if let Some(&(from, to)) = deletions.reported.iter().find(|(_, to)| *to >= next) {
            let entries = self.entries(id.stream, from.max(next))?;
            let passed = entries.len();
            reporting.next = Some(find_gaps(entries, from.max(next)..=to, &mut gaps));
            reporting.passed += passed as u64;
            self.visit(passed);
        } else {
            // Ranges that were widened can cover the whole stream, again and again.
            reporting.rests_until = self.now().plus_micros(reporting.passed * COPY_DELETION_PAUSE_US);
        }
        let run = self.served_run(id)?;
        run.reporting = reporting;
        run.draft.deleted.extend(gaps);
        run.draft.ends_report = reporting.next.is_none();
        // One block has far fewer gaps than half a batch.
        run.draft.is_full = run.draft.ends_report || run.draft.deleted.len() >= COPY_BATCH_ITEMS_MAX / 2;
        Ok(Progress::More)
    }

    fn open_report(&mut self, id: ConsumerId) -> Result<(), ApiError> {
        let confirmed = self.catalog().consumer(id)?.row.copy.as_ref().map_or(0, |row| row.deletions.confirmed);
        let report = self.fresh_id(id, confirmed);
        let Some(row) = &mut self.catalog_mut().consumer_mut(id)?.row.copy else { return Ok(()) };
        row.deletions.report = report;
        row.deletions.reported = std::mem::take(&mut row.deletions.noted);
        self.touch(id.key(Kind::Consumer, 0));
        Ok(())
    }
}

/// Collects the gaps that a range has before and between `entries`, which are its next ones. Returns the first sequence
/// that is left.
fn find_gaps(entries: &[Entry], range: RangeInclusive<u64>, gaps: &mut Vec<RangeInclusive<u64>>) -> u64 {
    let (mut next, to) = range.into_inner();
    let end = to.saturating_add(1);
    // Without entries, the stream has no later message.
    for seq in entries.iter().map(|entry| entry.seq).chain(entries.is_empty().then_some(end)) {
        if next < seq.min(end) {
            gaps.push(next..=seq.min(end) - 1);
        }
        if seq >= end {
            return end;
        }
        next = seq + 1;
    }
    next
}
