//! Records the deletions in a key-value bucket or object store, and reports them to its mirror, which applies them.
//!
//! The consumer stores a few ranges that cover all deleted sequences, and may also cover existing messages. A *report*
//! takes these ranges, and lists each gap that the index has in them. A report is idempotent, so it can be
//! retransmitted. The next report begins when the mirror has confirmed the current one.
//!
//! A mirror never receives a message that was deleted before its batch was sent. A restore can bring that message back
//! without losing any other message, so the stream's epochs (see [`super::history`]) do not reveal the restore. The
//! consumer therefore counts its deletions, with a new count after each start, and a mirror's position includes the
//! count ([`Erased`]).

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

/// Maximum number of ranges in which an origin records the deletions that a bucket's mirror lacks. Further deletions
/// widen a range.
const COPY_DELETION_RANGES_MAX: usize = 32;
/// Pause after a report of deletions to a mirror, in microseconds for each message that the report has scanned.
const COPY_DELETION_PAUSE_US: u64 = 10;

impl Deletions {
    /// Returns true if the stored ranges cover all deletions that a mirror at this position lacks, and no deletion that
    /// the mirror has seen was undone.
    pub(super) fn can_continue_from(&self, position: &Position) -> bool {
        let Position { report, erased, .. } = position;
        let covers = |own: &Erased| own.since_ns == erased.since_ns && own.count >= erased.count;
        let is_open = !self.reported.is_empty() && report.id == self.report;
        let is_confirmed = report.id == self.confirmed && !report.is_partial;
        (is_open || is_confirmed) && (erased.count == 0 || self.erased.iter().any(covers))
    }

    /// Counts a deletion. Each start has its own count, identified by `since_ns`, the time at which the rows were
    /// loaded.
    fn count_deletion(&mut self, since_ns: u64) {
        if let Some(last) = self.erased.last_mut()
            && last.since_ns == since_ns
        {
            last.count += 1;
            return;
        }
        // Replace a count that was never sent, so that restarts during an outage do not evict the mirror's count.
        if !std::mem::take(&mut self.is_served) {
            self.erased.pop();
        }
        self.erased.push(Erased { since_ns, count: 1 });
        self.erased.drain(..self.erased.len().saturating_sub(RESUMPTIONS_MAX));
    }

    /// Adds a range. If there are then too many ranges, the two nearest are merged.
    fn add_range(&mut self, range: RangeInclusive<u64>) {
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
            self.add_range(from..=to);
        }
    }
}

impl Consumer {
    /// Records deleted sequences, if the consumer belongs to the mirror of a bucket. Returns true if it does.
    pub(super) fn note_deletion(&mut self, range: RangeInclusive<u64>, cache: &mut Cache) -> bool {
        let Some(row) = &mut self.row.copy else { return false };
        if row.mode != Mode::Bucket {
            return false;
        }
        cache.visit(row.deletions.noted.len());
        row.deletions.add_range(range);
        row.deletions.count_deletion(self.loaded_ns);
        self.touch(Kind::Consumer, 0, cache);
        true
    }

    /// Returns the latest count of deletions for a position, and marks it as sent. That mark is committed before the
    /// batch is sent.
    pub(super) fn take_deletion_count(&mut self, cache: &mut Cache) -> Erased {
        let Some(deletions) = self.row.copy.as_mut().map(|row| &mut row.deletions) else { return Erased::default() };
        let Some(&erased) = deletions.erased.last() else { return Erased::default() };
        if !std::mem::replace(&mut deletions.is_served, true) {
            self.touch(Kind::Consumer, 0, cache);
        }
        erased
    }

    /// Closes the open report, if the mirror has received all of it.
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
        // No report is open, so open one if there are deletions and the pause is over.
        if deletions.reported.is_empty() {
            if deletions.noted.is_empty() {
                return Ok(Progress::Done(None));
            }
            if self.now() < reporting.paused_until {
                return Ok(Progress::Done(Some(reporting.paused_until)));
            }
            self.open_report(id)?;
            return Ok(Progress::More);
        }
        // This run has not begun the open report yet.
        if reporting.id != deletions.report {
            reporting = Reporting { id: deletions.report, next: Some(0), scanned: 0, ..reporting };
        }
        let Some(next) = reporting.next else { return Ok(Progress::Done(None)) };

        let mut gaps = Vec::new();
        reporting.next = None;
        if let Some(&(from, to)) = deletions.reported.iter().find(|(_, to)| *to >= next) {
            let entries = self.entries(id.stream, from.max(next))?;
            let scanned = entries.len();
            reporting.next = Some(find_gaps(entries, from.max(next)..=to, &mut gaps));
            reporting.scanned += scanned as u64;
            self.visit(scanned);
        } else {
            // Widened ranges can make every report scan the whole stream, so the pause is proportional to the work.
            reporting.paused_until = self.now().plus_micros(reporting.scanned * COPY_DELETION_PAUSE_US);
        }
        let run = self.run_mut(id)?;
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

/// Collects the gaps in `range` before and between `entries`, which are the next index entries from the start of the
/// range. Returns the first sequence that has not been examined.
fn find_gaps(entries: &[Entry], range: RangeInclusive<u64>, gaps: &mut Vec<RangeInclusive<u64>>) -> u64 {
    let (mut next, to) = range.into_inner();
    let end = to.saturating_add(1);
    // Without entries, the stream has no later message, so the rest of the range is one gap.
    let sentinel = if entries.is_empty() { Some(end) } else { None };
    for seq in entries.iter().map(|entry| entry.seq).chain(sentinel) {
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
