//! Finds the last message of each subject in a stream, for `deliver_policy: last_per_subject` and for gets with
//! `multi_last`.
//!
//! A `last_per_subject` consumer is positioned after the last message of its stream, and first delivers the sequences
//! that a scan has *chosen*. The chosen sequences are not stored. The undelivered ones lie between `delivered` and
//! `looked` of the consumer's position, so a new scan finds them again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use glocal_core::name::RawFilter;

use super::spans::Spans;
use super::walk::{Matched, Walk};
use crate::config::{DeliverPolicy, parse_literal_subject};
use crate::keeper::consuming::consumer::Consumer;
use crate::keeper::publishing::subjects::{subject_key, subject_row};
use crate::keeper::state::catalog::Hash;
use crate::keeper::{Cache, Catalog, ConsumerId, Keeper, Progress, StepError, StreamId, done};
use crate::limits::{CONFIG_FILTERS_MAX, ROWS_AHEAD_MAX};
use crate::rows::Entry;

/// Estimated memory of one subject during a scan, in bytes.
const SUBJECT_BYTES: u64 = 80;
/// Number of subject rows that one step decodes.
const STEP_ROWS: usize = 64;

/// Work of recording one candidate, in visits (see `Cache::visit`).
const CANDIDATE_VISITS: usize = 4;
/// Number of sequences in a subject row that are decoded for the cost of one visit.
const SEQUENCES_PER_VISIT: usize = 4;
/// Scan for the last message of each matching subject. The stream may change between its steps.
#[derive(Debug)]
pub(in crate::keeper) struct Latest {
    stream: StreamId,
    filters: Arc<[RawFilter]>,
    /// Lowest sequence that can be chosen.
    from: u64,
    /// Number of filters whose subject rows are still unread. The rows are read from the last filter to the first. They
    /// replace a scan of the index before `next`.
    unread: usize,
    /// Next sequence to read from the index.
    next: u64,
    by_subject: BTreeMap<Hash, u64>,
    pub(in crate::keeper) sequences: BTreeSet<u64>,
}

/// Scan for a consumer that has lost its chosen sequences. Only one rescan runs at a time, which limits the memory that
/// a restart needs.
#[derive(Debug)]
pub(in crate::keeper) struct Rescan {
    consumer: ConsumerId,
    latest: Latest,
}

/// Messages before a consumer's position that it has yet to deliver.
#[derive(Debug, Default)]
pub(in crate::keeper) struct Chosen {
    pub(in crate::keeper) sequences: BTreeSet<u64>,
    /// True if a scan must find the sequences again. Nothing is delivered until then.
    pub(in crate::keeper) is_unknown: bool,
}

impl Latest {
    /// Begins a scan of the messages from the sequence `from` on. Subject rows cover the messages before the sequence
    /// `unrecorded`. If there are more than [`CONFIG_FILTERS_MAX`] filters, they must be literal and sorted.
    pub(in crate::keeper) fn new(stream: StreamId, filters: Arc<[RawFilter]>, from: u64, unrecorded: u64) -> Self {
        let uses_rows = unrecorded > from && are_literal(&filters);
        let unread = if uses_rows { filters.len() } else { 0 };
        let next = if uses_rows { unrecorded } else { from };
        Self { stream, filters, from, unread, next, by_subject: BTreeMap::new(), sequences: BTreeSet::new() }
    }

    /// Extends the scan to the messages up to the sequence `last`, which may grow from step to step.
    pub(in crate::keeper) fn extend(
        &mut self,
        catalog: &Catalog,
        cache: &mut Cache,
        spans: Spans,
        last: u64,
    ) -> Result<Progress, StepError> {
        done!(self.read_rows(catalog, cache, last)?);
        // A long list of filters is searched by bisection, because a linear comparison would make the steps too long.
        let filters = Arc::clone(&self.filters);
        let is_long = filters.len() > CONFIG_FILTERS_MAX;
        let walk = Walk::new(spans, if is_long { &[] } else { &filters }, last);
        let mut cursor = self.next;
        let mut visited = 0;
        let result = walk.run(cache, &mut cursor, |matched| {
            let Matched::Message(entry) = matched else { return false };
            if !is_long || filters.binary_search_by_key(&&*entry.subject, RawFilter::as_str).is_ok() {
                self.choose(catalog.hash(&*entry.subject), entry.seq);
            }
            visited += 1;
            true
        });
        self.next = cursor;
        cache.visit(CANDIDATE_VISITS * visited);
        result
    }

    /// Takes the last messages of literal filters from the rows of their subjects.
    fn read_rows(&mut self, catalog: &Catalog, cache: &mut Cache, last: u64) -> Result<Progress, StepError> {
        let filters = Arc::clone(&self.filters);
        let mut unread = filters.iter().take(self.unread).rev();
        for _ in 0..STEP_ROWS {
            let Some(filter) = unread.next() else { return Ok(Progress::Done(())) };
            let row = subject_row(catalog, cache, self.stream, filter.as_str()).inspect_err(|_| {
                // Request the next rows together with the missing one, to save round trips to the store.
                let later = unread.clone().take(ROWS_AHEAD_MAX);
                cache.prefetch(later.map(|filter| subject_key(catalog, self.stream, filter.as_str())));
            })?;
            cache.visit(CANDIDATE_VISITS + row.newest.len() / SEQUENCES_PER_VISIT);
            self.unread -= 1;
            match row.newest.iter().rfind(|seq| **seq <= last) {
                Some(&seq) if seq >= self.from => self.choose(catalog.hash(filter.as_str()), seq),
                // Only the index has the older messages of this subject.
                None if row.messages > row.newest.len() as u64 => {
                    self.unread = 0;
                    self.next = self.from;
                    break;
                }
                _ => {}
            }
        }
        Ok(Progress::More)
    }

    /// Records `seq` as the last message of a subject, unless a later one is known.
    fn choose(&mut self, subject: Hash, seq: u64) {
        let chosen = self.by_subject.entry(subject).or_default();
        if seq > *chosen {
            self.sequences.remove(chosen);
            self.sequences.insert(seq);
            *chosen = seq;
        }
    }

    fn bytes(&self) -> u64 {
        self.sequences.len() as u64 * SUBJECT_BYTES
    }
}

/// Returns true if there are filters, and none has a wildcard.
pub(in crate::keeper) fn are_literal(filters: &[RawFilter]) -> bool {
    !filters.is_empty() && filters.iter().all(|filter| parse_literal_subject(filter.as_str()).is_some())
}

impl Consumer {
    /// Makes a new consumer begin with the result of a scan.
    pub(in crate::keeper) fn begin_with(&mut self, latest: Latest) {
        if let Some(first) = latest.sequences.first() {
            self.position.delivered = first - 1;
        }
        self.chosen.sequences = latest.sequences;
    }

    /// Discards the chosen sequences so that a scan finds them again. This is needed after a restart or a change of
    /// filters.
    pub(in crate::keeper) fn forget_chosen(&mut self) {
        let chooses = self.row.config.deliver_policy == DeliverPolicy::LastPerSubject;
        let is_unknown = chooses && self.position.delivered < self.position.looked;
        self.chosen = Chosen { sequences: BTreeSet::new(), is_unknown };
    }

    pub(in crate::keeper) fn has_chosen(&self, seq: u64) -> bool {
        self.chosen.sequences.contains(&seq)
    }

    /// Returns true if a matching message is pending or chosen, or if a scan may still choose it. The caller must
    /// handle open messages, which the consumer has already taken and which await an acknowledgement.
    pub(in crate::keeper) fn may_deliver(&self, seq: u64) -> bool {
        let passed = if self.chosen.is_unknown { self.position.delivered } else { self.position.looked };
        seq > passed || self.has_chosen(seq)
    }

    /// Returns a lower bound for the next message that is not open and was not delivered.
    pub(in crate::keeper) fn next_new(&self) -> u64 {
        match self.chosen.sequences.first() {
            Some(seq) => *seq,
            None if self.chosen.is_unknown => self.position.delivered + 1,
            None => self.position.looked + 1,
        }
    }
}

impl Keeper {
    /// Returns the first sequence of a new consumer, or `None` if it begins with the sequences in the job's scan.
    pub(in crate::keeper) fn start_of_latest(
        &mut self,
        stream: StreamId,
        filters: &[RawFilter],
    ) -> Result<Progress<Option<u64>>, StepError> {
        let state = self.state(stream)?;
        let spans = self.spans(stream)?;
        self.check_memory(self.scan_bytes())?;
        let job = self.job.get_or_insert_default();
        // In a bucket without history, every message is the last one of its subject.
        let are_all_last = state.unrecorded > state.last && state.subjects == state.messages;
        if are_all_last && job.latest.is_none() && !are_literal(filters) {
            return Ok(Progress::Done(Some(state.first)));
        }
        let latest = job.latest.get_or_insert_with(|| Latest::new(stream, filters.into(), 1, state.unrecorded));
        done!(latest.extend(&self.catalog, &mut self.cache, spans, state.last)?);
        Ok(Progress::Done(None))
    }

    /// Runs one step of the rescan that restores a consumer's chosen sequences. If another consumer's rescan is
    /// running, that rescan is completed first.
    pub(in crate::keeper) fn rescan_chosen(&mut self, id: ConsumerId) -> Result<Progress, StepError> {
        if !self.catalog.consumer(id)?.chosen.is_unknown {
            return Ok(Progress::Done(()));
        }
        self.cancel_stale_rescan();
        let consumer = self.catalog.consumer(id)?;
        let unrecorded = self.state(id.stream)?.unrecorded;
        let mut rescan = self.rescan.take().unwrap_or_else(|| {
            let from = consumer.position.delivered + 1;
            let latest = Latest::new(id.stream, Arc::clone(&consumer.filters), from, unrecorded);
            Box::new(Rescan { consumer: id, latest })
        });

        let looked = self.catalog.consumer(rescan.consumer)?.position.looked;
        let spans = self.spans(rescan.consumer.stream)?;
        let result = rescan.latest.extend(&self.catalog, &mut self.cache, spans, looked);
        match result {
            Ok(Progress::Done(())) => {}
            // A damaged stream must not block the consumers of other streams.
            Err(StepError::Refused(_)) if rescan.consumer != id => return Ok(Progress::More),
            Err(StepError::Refused(_)) => return result,
            Ok(Progress::More) | Err(StepError::Missing(_)) => {
                self.rescan = Some(rescan);
                return result;
            }
        }

        let consumer = self.catalog.consumer_mut(rescan.consumer)?;
        let mut sequences = rescan.latest.sequences;
        // A message that waits for an earlier one of its subject is open before its delivery.
        for seq in consumer.open().keys() {
            sequences.remove(seq);
        }
        self.cache.visit(consumer.open().len());
        consumer.chosen = Chosen { sequences, is_unknown: false };
        self.catalog.recount(rescan.consumer);
        Ok(Progress::More)
    }

    /// Delays a request until the consumer's chosen sequences are known, so that its counters are exact.
    pub(in crate::keeper) fn await_chosen(&mut self, id: ConsumerId) -> Result<Progress, StepError> {
        if self.catalog.consumer(id)?.chosen.is_unknown {
            self.job().may_step_aside = true;
        }
        self.rescan_chosen(id)
    }

    /// Cancels the rescan if its consumer was deleted, was repositioned or has new filters.
    pub(in crate::keeper) fn cancel_stale_rescan(&mut self) {
        self.rescan.take_if(|rescan| {
            let Ok(consumer) = self.catalog.consumer(rescan.consumer) else { return true };
            !consumer.chosen.is_unknown || !Arc::ptr_eq(&consumer.filters, &rescan.latest.filters)
        });
    }

    /// Removes a deleted message from the scans of its stream. `None` stands for all messages.
    pub(in crate::keeper) fn remove_from_scans(&mut self, stream: StreamId, deleted: Option<&Entry>) {
        let of_requests = self.aside.jobs_mut().filter_map(|job| job.latest.as_mut());
        let of_consumer = self.rescan.as_mut().map(|rescan| &mut rescan.latest);
        for latest in of_requests.chain(of_consumer).filter(|latest| latest.stream == stream) {
            self.cache.visit(1);
            match deleted {
                Some(entry) if latest.sequences.remove(&entry.seq) => {
                    latest.by_subject.remove(&self.catalog.hash(&*entry.subject));
                }
                Some(_) => {}
                None => {
                    latest.sequences.clear();
                    latest.by_subject.clear();
                }
            }
        }
    }

    /// Returns the estimated memory of all scans, in bytes.
    pub(in crate::keeper) fn scan_bytes(&self) -> u64 {
        let of_requests = self.aside.jobs().chain(self.job.as_deref()).filter_map(|job| job.latest.as_ref());
        let of_consumer = self.rescan.as_ref().map(|rescan| &rescan.latest);
        of_requests.chain(of_consumer).map(Latest::bytes).sum()
    }
}
