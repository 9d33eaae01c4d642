//! Implements the header `Glocal-Acks`, with which a worker publishes a result and atomically acknowledges the
//! deliveries (*jobs*) that it came from.
//!
//! One step stores the result and finishes its jobs, so one commit has all of it or nothing. These acknowledgements are
//! always fenced: of two workers with the same job, only the one with the latest delivery stores a result.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::home::ACKS_HEADER;
use glocal_core::jetstream::{ApiError, ErrorKind};

use super::room::{Allowance, BatchPrefix};
use crate::config::{AckPolicy, limit};
use crate::keeper::gate::Acknowledgements;
use crate::keeper::{ConsumerId, Keeper, StepError, StreamId};
use crate::rows::Stored;
use crate::store::KeyRange;

/// Jobs that a publish finishes.
#[derive(Debug, Default)]
pub(in crate::keeper) struct AcknowledgedJobs {
    /// Number of the latest delivery, by consumer and sequence.
    jobs: BTreeMap<(ConsumerId, u64), u64>,
    /// Subject of the first acknowledgement that is stale.
    stale: Option<String>,
    /// Messages that are deleted with these jobs, by stream.
    freed: BTreeMap<StreamId, Freed>,
    /// Number of acknowledgements, including stale and duplicate ones.
    pub(in crate::keeper) named: usize,
}

#[derive(Clone, Copy, Debug, Default)]
struct Freed {
    messages: u64,
    bytes: u64,
}

impl AcknowledgedJobs {
    /// Returns true if the publish finishes no job.
    pub(in crate::keeper) fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    fn messages(&self) -> BTreeSet<(StreamId, u64)> {
        self.jobs.keys().map(|(id, seq)| (id.stream, *seq)).collect()
    }
}

impl Keeper {
    /// Returns the jobs of a publish, and reads all rows that [`Self::finish_jobs`] needs. It changes nothing.
    pub(in crate::keeper) fn read_results(
        &mut self,
        acknowledgements: Acknowledgements,
    ) -> Result<AcknowledgedJobs, StepError> {
        let mut results = AcknowledgedJobs::default();
        self.add_results(&mut results, acknowledgements)?;
        self.read_jobs(&mut results)?;
        Ok(results)
    }

    /// Adds the jobs of a publish. [`Self::read_jobs`] must follow.
    pub(in crate::keeper) fn add_results(
        &self,
        results: &mut AcknowledgedJobs,
        acknowledgements: Acknowledgements,
    ) -> Result<(), StepError> {
        for subject in acknowledgements.into_subjects() {
            results.named += 1;
            if !self.is_own_form(&subject) {
                return Err(other_store(self.store_name()).into());
            }
            self.add_result(results, subject)?;
        }
        Ok(())
    }

    fn add_result(&self, results: &mut AcknowledgedJobs, subject: String) -> Result<(), StepError> {
        let delivery = self.catalog.delivery(&subject, &self.sites);
        // With the policy `all`, an acknowledgement can take any number of steps.
        if let Some(delivery) = delivery
            && self.catalog.consumer(delivery.consumer)?.row.config.ack_policy != AckPolicy::Explicit
        {
            return Err(ApiError::acks_not_explicit().into());
        }
        let Some(delivery) = delivery.filter(|delivery| delivery.latest.is_some()) else {
            results.stale.get_or_insert(subject);
            return Ok(());
        };
        results.jobs.insert((delivery.consumer, delivery.seq), delivery.number);
        Ok(())
    }

    /// Reads the rows of all jobs, and records their sizes. The rows are scattered, so all missing rows are requested
    /// in one read.
    pub(in crate::keeper) fn read_jobs(&mut self, results: &mut AcknowledgedJobs) -> Result<(), StepError> {
        if results.is_empty() {
            return Ok(());
        }
        results.freed.clear();
        let messages = results.messages();
        let streams: BTreeSet<_> = messages.iter().map(|(stream, _)| *stream).collect();
        let mut missing = Vec::new();
        for stream in streams {
            note_missing(self.read_front(stream, &messages), &mut missing)?;
        }
        // Read the range at the front first. Single cached rows would split it into many reads.
        self.request_rows(&missing)?;

        for &(id, seq) in results.jobs.keys() {
            if note_missing(self.prepare_finish(id, seq), &mut missing)? == Some(true) {
                let bytes = self.entry(id.stream, seq)?.map_or(0, |entry| entry.bytes);
                let freed = results.freed.entry(id.stream).or_default();
                freed.messages += 1;
                freed.bytes += bytes;
            }
        }
        self.request_rows(&missing)
    }

    /// Reads the rows needed to remove one more message after the jobs have been removed.
    pub(in crate::keeper) fn prepare_extra_removal(
        &mut self,
        results: &AcknowledgedJobs,
        stream: StreamId,
        seq: u64,
    ) -> Result<(), StepError> {
        self.prepare_removal(stream, seq)?;
        let mut removed = results.messages();
        removed.insert((stream, seq));
        self.read_front(stream, &removed)
    }

    /// Reads the index of a stream up to the first message that is not in `removed`. Removing a stream's first message
    /// needs the entry of the next message.
    fn read_front(&self, stream: StreamId, removed: &BTreeSet<(StreamId, u64)>) -> Result<(), StepError> {
        let mut seq = self.state(stream)?.first;
        while removed.contains(&(stream, seq))
            && let Some(next) = self.entries(stream, seq + 1)?.first()
        {
            seq = next.seq;
        }
        Ok(())
    }

    /// Aborts the step if rows are missing. The read fetches the first range, and the first row of every other range.
    fn request_rows(&mut self, missing: &[KeyRange]) -> Result<(), StepError> {
        let Some((first, others)) = missing.split_first() else { return Ok(()) };
        self.cache.prefetch(others.iter().map(|range| range.start));
        Err(StepError::Missing(*first))
    }

    /// Refuses the publish if one of its acknowledgements is stale.
    pub(in crate::keeper) fn check_results(&mut self, results: &AcknowledgedJobs) -> Result<(), ApiError> {
        let Some(subject) = &results.stale else { return Ok(()) };
        self.catalog.stale_acknowledgements += 1;
        Err(ApiError::stale_delivery(subject))
    }

    /// Returns the capacity that finishing the jobs frees for their result. Without this allowance, workers could never
    /// drain a queue that fills its quota.
    pub(in crate::keeper) fn capacity_of_jobs(
        &self,
        results: &AcknowledgedJobs,
        stream: StreamId,
        message: &Stored,
        ahead: BatchPrefix,
    ) -> Result<Allowance, ApiError> {
        let counts_bytes = limit(self.catalog.stream(stream)?.row.config.max_bytes).is_some();
        let frees_enough = |freed: &Freed| {
            freed.messages > ahead.messages && (!counts_bytes || freed.bytes >= ahead.bytes + message.size())
        };
        let replaces_message = results.freed.get(&stream).is_some_and(frees_enough);
        let credit_bytes = results.freed.values().map(|freed| freed.bytes).sum();
        Ok(Allowance { replaces_message, ahead, ..Allowance::credit(credit_bytes) })
    }

    /// Finishes the jobs whose deliveries are the latest ones.
    pub(in crate::keeper) fn finish_jobs(&mut self, results: &AcknowledgedJobs) -> Result<(), StepError> {
        for (&(id, seq), &number) in &results.jobs {
            self.catalog.consumer_mut(id)?.used_at = self.now;
            self.consumers().finish_and_count(id, seq, number)?;
        }
        Ok(())
    }
}

fn other_store(own: &str) -> ApiError {
    let reason = format!(
        "'{ACKS_HEADER}' names a delivery of another store than '{own}', so nothing was stored: \
         publish the result at the store of its job, or acknowledge the job afterwards"
    );
    ApiError::new(ErrorKind::BadRequest, reason)
}

/// Returns the result of a read, or adds its missing rows to a list.
fn note_missing<T>(result: Result<T, StepError>, missing: &mut Vec<KeyRange>) -> Result<Option<T>, ApiError> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(StepError::Missing(range)) => {
            missing.push(range);
            Ok(None)
        }
        Err(StepError::Refused(error)) => Err(error),
    }
}
