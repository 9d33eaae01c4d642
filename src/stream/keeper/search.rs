//! Searches in the index that take several steps, and the filters of requests.

use std::collections::BTreeMap;
use std::sync::Arc;

use glocal_core::name::RawFilter;

use super::catalog::matches;
use super::{Keeper, Progress, Rights, StepError, StreamId, done};
use crate::error::ApiError;
use crate::rows::Entry;

/// Number of comparisons in one step of a search.
pub(super) const STEP_COMPARISONS: usize = 1024;

/// Position and results of one search.
#[derive(Debug, Default)]
pub(super) struct Search {
    next: u64,
    /// Last sequence of the stream when the search began. Later messages are ignored.
    pub(super) last: u64,
    is_over: bool,
    pub(super) found: Option<u64>,
    pub(super) subjects: BTreeMap<Arc<str>, u64>,
    /// Estimated memory of `subjects`.
    pub(super) subjects_bytes: u64,
    pub(super) sequences: Vec<u64>,
    pub(super) entries: Vec<Entry>,
}

impl Keeper {
    /// Visits the messages from a sequence on that match the filters, until `visit` returns false.
    pub(super) fn search(
        &mut self,
        stream: StreamId,
        from: u64,
        filters: &[RawFilter],
        mut visit: impl FnMut(&mut Search, &Entry) -> bool,
    ) -> Result<Progress<&mut Search>, StepError> {
        let state = self.state(stream)?;
        let job = self.job.get_or_insert_default();
        let search = job.next_search(|| Search { next: from, last: state.last, ..Search::default() })?;

        let last = search.last;
        let mut compared = 0;
        while !search.is_over {
            let entries = match self.cache.entries(stream, search.next.max(state.first), search.last) {
                Ok(entries) if compared < STEP_COMPARISONS => entries,
                Err(error) if compared == 0 => return Err(error),
                // The cache is emptied only after a step that ends without missing rows.
                _ => return Ok(Progress::More),
            };
            let mut matching = entries.iter().filter(|entry| entry.seq <= last && matches(filters, &entry.subject));
            search.is_over = entries.is_empty() || matching.any(|entry| !visit(search, entry));
            search.next = entries.last().map_or(0, |last| last.seq + 1);
            let count = entries.len() * (1 + filters.len());
            self.cache.visit(count);
            compared += count;
        }
        Ok(Progress::Done(search))
    }

    /// Returns the first matching message that was stored at `from_ns` or later.
    pub(super) fn find_first(
        &mut self,
        stream: StreamId,
        from: u64,
        filters: &[RawFilter],
        from_ns: u64,
    ) -> Result<Progress<Option<u64>>, StepError> {
        let search = self.search(stream, from, filters, |search, entry| {
            search.found = (entry.ns >= from_ns).then_some(entry.seq);
            search.found.is_none()
        })?;
        Ok(search.map(|search| search.found))
    }

    /// Returns the last matching message. Searches ever longer parts at the end of the stream.
    pub(super) fn find_last(
        &mut self,
        stream: StreamId,
        filters: &[RawFilter],
    ) -> Result<Progress<Option<u64>>, StepError> {
        let state = self.state(stream)?;
        let keep_latest = |search: &mut Search, entry: &Entry| {
            search.found = Some(entry.seq);
            true
        };
        // The index is read only forwards. With this growth, the shorter parts cost little beside the last one.
        let mut length = 1_u64;
        loop {
            length = length.saturating_mul(16);
            let from = state.last.saturating_sub(length);
            let found = done!(self.search(stream, from, filters, keep_latest)?).found;
            if found.is_some() || from <= state.first {
                return Ok(Progress::Done(found));
            }
        }
    }
}

/// Parses the filter in a request. An empty text gives no filter, which matches everything.
pub(super) fn optional_filter(text: &str) -> Result<Vec<RawFilter>, ApiError> {
    if text.is_empty() {
        return Ok(Vec::new());
    }
    let filter = RawFilter::parse(text.as_bytes()).map_err(|_| ApiError::bad_request())?;
    Ok(vec![filter])
}

/// Checks that an agent may read all messages that the filters match.
pub(super) fn check_filters(rights: &dyn Rights, filters: &[RawFilter]) -> Result<(), ApiError> {
    if filters.iter().all(|filter| rights.may_read(filter)) { Ok(()) } else { Err(ApiError::not_permitted()) }
}

/// Checks that an agent may read the messages of a subject.
pub(super) fn check_subject(rights: &dyn Rights, subject: &str) -> Result<(), ApiError> {
    let filter = RawFilter::parse(subject.as_bytes()).map_err(|_| ApiError::not_permitted())?;
    check_filters(rights, &[filter])
}
