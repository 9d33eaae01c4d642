//! Searches a stream's index for the first, the last or all messages that match subject filters. A search runs in short
//! steps and keeps its position between them, so that other work can run meanwhile.
//!
//! This module also parses the filter in a request, and checks that a client may read the messages of a filter.

use std::collections::BTreeMap;
use std::sync::Arc;

use glocal_core::jetstream::ApiError;
use glocal_core::name::RawFilter;

use super::walk::{Matched, Walk};
use crate::keeper::{Cache, Keeper, Permissions, Progress, StepError, StreamId, done};
use crate::rows::{Entry, INDEX_BLOCK};

/// Number of comparisons in one step of a search.
pub(in crate::keeper) const STEP_COMPARISONS: usize = 1024;
/// Number of sequences at the end of a stream that [`Keeper::find_last`] searches first.
const FIRST_PART_SEQUENCES: u64 = 16;

/// Factor by which [`Keeper::find_last`] enlarges the searched part after a part without a match.
const PART_GROWTH: u64 = 16;
/// Position and results of one search.
#[derive(Debug, Default)]
pub(in crate::keeper) struct Search {
    /// Next sequence to visit.
    next: u64,
    /// Last sequence of the stream when the search began. Later messages are ignored.
    pub(in crate::keeper) last: u64,
    is_finished: bool,
    /// First sequence of the part that [`Keeper::find_last`] searches now.
    part_from: u64,
    /// Result of a search for one message. The fields below collect the results of the callers' visitors.
    pub(in crate::keeper) found: Option<u64>,
    pub(in crate::keeper) subjects: BTreeMap<Arc<str>, u64>,
    /// Estimated memory of `subjects`.
    pub(in crate::keeper) subjects_bytes: u64,
    /// Number of visited messages, if the visitor counts them.
    pub(in crate::keeper) visited: usize,
    pub(in crate::keeper) sequences: Vec<u64>,
    pub(in crate::keeper) entries: Vec<Entry>,
}

impl Keeper {
    /// Visits the messages from a sequence on that match the filters, until `visit` returns false.
    pub(in crate::keeper) fn search(
        &mut self,
        stream: StreamId,
        from: u64,
        filters: &[RawFilter],
        visit: impl FnMut(&mut Search, &Entry) -> bool,
    ) -> Result<Progress<&mut Search>, StepError> {
        self.search_since(stream, from, filters, 0, visit)
    }

    /// Like [`Self::search`], but skips the messages that were stored before `from_ns`.
    fn search_since(
        &mut self,
        stream: StreamId,
        from: u64,
        filters: &[RawFilter],
        from_ns: u64,
        visit: impl FnMut(&mut Search, &Entry) -> bool,
    ) -> Result<Progress<&mut Search>, StepError> {
        let last = self.state(stream)?.last;
        let spans = self.spans(stream)?;
        let job = self.job.get_or_insert_default();
        let search = job.next_search(|| Search { next: from, last, ..Search::default() })?;
        if !search.is_finished {
            done!(search.follow(Walk::new(spans, filters, search.last).since(from_ns), &mut self.cache, visit)?);
            search.is_finished = true;
        }
        Ok(Progress::Done(search))
    }

    /// Returns the first matching message that was stored at `from_ns` or later.
    pub(in crate::keeper) fn find_first(
        &mut self,
        stream: StreamId,
        from: u64,
        filters: &[RawFilter],
        from_ns: u64,
    ) -> Result<Progress<Option<u64>>, StepError> {
        let search = self.search_since(stream, from, filters, from_ns, |search, entry| {
            search.found = Some(entry.seq);
            false
        })?;
        Ok(search.map(|search| search.found))
    }

    /// Returns the last matching message.
    ///
    /// Rows can only be read forwards, so this is an exponential search. It scans ever longer parts, starting at the
    /// end of the stream, until one has a match. It then bisects the range after the latest match. No part is scanned
    /// twice, and the scan of a long part stops at its first match.
    pub(in crate::keeper) fn find_last(
        &mut self,
        stream: StreamId,
        filters: &[RawFilter],
    ) -> Result<Progress<Option<u64>>, StepError> {
        let state = self.state(stream)?;
        let spans = self.spans(stream)?;
        let job = self.job.get_or_insert_default();
        let from = state.last.saturating_sub(FIRST_PART_SEQUENCES);
        let search =
            job.next_search(|| Search { next: from, part_from: from, last: state.last, ..Search::default() })?;
        if search.is_finished {
            return Ok(Progress::Done(search.found));
        }

        let length = search.last + 1 - search.part_from;
        let keep_latest = |search: &mut Search, entry: &Entry| {
            search.found = Some(entry.seq);
            // A short part is scanned to its end. A long one is bisected after its first match.
            length <= INDEX_BLOCK
        };
        done!(search.follow(Walk::new(spans, filters, search.last), &mut self.cache, keep_latest)?);
        // The part was scanned to its end, so it has no match after `found`. Exclude it from the search.
        if search.next > search.last {
            search.last = search.part_from.saturating_sub(1);
        }
        let floor = search.found.map_or(state.first, |found| found + 1);
        if floor > search.last {
            search.is_finished = true;
            return Ok(Progress::Done(search.found));
        }

        let rest = search.last + 1 - floor;
        let length = match search.found {
            Some(_) if rest > INDEX_BLOCK => rest / 2,
            Some(_) => rest,
            None => rest.min(length.saturating_mul(PART_GROWTH)),
        };
        search.part_from = search.last + 1 - length;
        search.next = search.part_from;
        Ok(Progress::More)
    }
}

impl Search {
    /// Continues a walk at the search's position.
    fn follow(
        &mut self,
        walk: Walk<'_>,
        cache: &mut Cache,
        mut visit: impl FnMut(&mut Self, &Entry) -> bool,
    ) -> Result<Progress, StepError> {
        let mut next = self.next;
        let progress = walk.run(cache, &mut next, |matched| match matched {
            Matched::Message(entry) => visit(self, entry),
            Matched::Span(_) => false,
        });
        self.next = next;
        progress
    }
}

/// Parses the filter in a request. An empty text gives no filter, which matches everything.
pub(in crate::keeper) fn optional_filter(text: &str) -> Result<Vec<RawFilter>, ApiError> {
    if text.is_empty() {
        return Ok(Vec::new());
    }
    let filter = RawFilter::parse(text.as_bytes()).map_err(|_| ApiError::bad_request())?;
    Ok(vec![filter])
}

/// Checks that an agent may read all messages that the filters match.
pub(in crate::keeper) fn check_filters(permissions: &dyn Permissions, filters: &[RawFilter]) -> Result<(), ApiError> {
    if filters.iter().all(|filter| permissions.may_read(filter)) { Ok(()) } else { Err(ApiError::not_permitted()) }
}

/// Checks that an agent may read the messages of a subject.
pub(in crate::keeper) fn check_subject(permissions: &dyn Permissions, subject: &str) -> Result<(), ApiError> {
    let filter = RawFilter::parse(subject.as_bytes()).map_err(|_| ApiError::not_permitted())?;
    check_filters(permissions, &[filter])
}
