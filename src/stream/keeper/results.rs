//! Publishes that acknowledge jobs: the header `Glocal-Acks`.
//!
//! One step stores the result and finishes its jobs, so one commit has all of it or nothing. These acknowledgements are always
//! fenced: of two workers with the same job, only the one with the latest delivery stores a result.

use std::collections::BTreeMap;

use bytes::Bytes;
use glocal_core::headers::Headers;
use glocal_core::home::{ACK_PREFIX, ACKS_HEADER};
use glocal_core::limits::PUBLISH_ACKS_MAX;

use super::answers::rewrite;
use super::headers::without_status;
use super::room::Allowance;
use super::{ConsumerId, Keeper, Operation, StepError, StreamId};
use crate::config::{AckPolicy, limit, literal};
use crate::error::ApiError;
use crate::rows::Stored;

/// Jobs that a publish finishes.
#[derive(Debug, Default)]
pub(super) struct Results {
    /// Number of the latest delivery, by consumer and sequence.
    jobs: BTreeMap<(ConsumerId, u64), u64>,
    /// Subject of the first acknowledgement that is stale.
    stale: Option<String>,
    /// Size of the messages that are deleted with these jobs, by stream.
    freed_bytes: BTreeMap<StreamId, u64>,
    has_header: bool,
}

impl Results {
    /// Returns the headers to store. The subjects of acknowledgements mean nothing to later readers.
    pub(super) fn stored_headers(&self, block: &Bytes) -> Bytes {
        if self.has_header { rewrite(block, &[], &[ACKS_HEADER]) } else { without_status(block) }
    }

    /// Returns true if the publish finishes no job.
    pub(super) fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }
}

impl Keeper {
    /// Checks the acknowledgements of a publish, and reads all rows that [`Self::finish_jobs`] needs. It changes nothing.
    pub(super) fn read_results(&mut self, headers: &Headers, operation: &Operation) -> Result<Results, StepError> {
        let subjects = subjects(headers)?;
        let mut results = Results { has_header: headers.value(ACKS_HEADER).is_some(), ..Results::default() };
        if !subjects.is_empty() && !operation.rights.is_own() {
            return Err(ApiError::not_permitted().into());
        }
        for subject in subjects {
            let name = literal(&subject).filter(|_| subject.starts_with(ACK_PREFIX));
            if !operation.rights.may_write(name.ok_or_else(ApiError::no_acknowledgement)?) {
                return Err(ApiError::not_permitted().into());
            }
            self.add_result(&mut results, subject, operation)?;
        }
        Ok(results)
    }

    fn add_result(&mut self, results: &mut Results, subject: String, operation: &Operation) -> Result<(), StepError> {
        let delivery = self.delivery(&subject);
        if let Some(delivery) = delivery {
            self.check_reader(delivery.consumer, operation)?;
            // With the policy `all`, an acknowledgement can take any number of steps.
            if self.catalog.consumer(delivery.consumer)?.row.config.ack_policy != AckPolicy::Explicit {
                return Err(ApiError::acks_not_explicit().into());
            }
        }
        let Some(delivery) = delivery.filter(|delivery| delivery.latest.is_some()) else {
            results.stale.get_or_insert(subject);
            return Ok(());
        };

        let (id, seq) = (delivery.consumer, delivery.seq);
        let is_deleted = self.prepare_finish(id, seq)?;
        // Each removal can make the next of these messages the first one of its stream.
        self.entries(id.stream, seq + 1)?;
        let is_new = results.jobs.insert((id, seq), delivery.number).is_none();
        if is_new && is_deleted {
            let bytes = self.entry(id.stream, seq)?.map_or(0, |entry| entry.bytes);
            *results.freed_bytes.entry(id.stream).or_default() += bytes;
        }
        Ok(())
    }

    /// Refuses the publish if one of its acknowledgements is stale.
    pub(super) fn check_results(&mut self, results: &Results) -> Result<(), ApiError> {
        let Some(subject) = &results.stale else { return Ok(()) };
        self.catalog.stale_acknowledgements += 1;
        Err(ApiError::stale_delivery(subject))
    }

    /// Returns the room that the jobs leave to their result. Without it, workers could never empty a queue that fills its quota.
    pub(super) fn room_of_jobs(
        &self,
        results: &Results,
        stream: StreamId,
        message: &Stored,
    ) -> Result<Allowance, ApiError> {
        let counts_bytes = limit(self.catalog.stream(stream)?.row.config.max_bytes).is_some();
        let replaces_message =
            results.freed_bytes.get(&stream).is_some_and(|freed| !counts_bytes || *freed >= message.size());
        Ok(Allowance { replaces_message, ..Allowance::credit(results.freed_bytes.values().sum()) })
    }

    /// Finishes the jobs whose deliveries are the latest ones.
    pub(super) fn finish_jobs(&mut self, results: &Results) -> Result<(), StepError> {
        for (&(id, seq), &number) in &results.jobs {
            self.catalog.consumer_mut(id)?.used_at = self.now;
            self.count_done(id, seq, number)?;
        }
        Ok(())
    }
}

/// Returns the subjects in all values of the header. Spaces or commas separate them.
fn subjects(headers: &Headers) -> Result<Vec<String>, ApiError> {
    let mut subjects = Vec::new();
    for (_, value) in headers.iter().filter(|(name, _)| *name == ACKS_HEADER) {
        // The name of a consumer may contain a comma, too.
        let spaced = value.replace(&format!(",{ACK_PREFIX}"), &format!(" {ACK_PREFIX}"));
        let words = spaced.split_whitespace().map(|word| word.trim_end_matches(','));
        let named = words.filter(|word| !word.is_empty()).take(PUBLISH_ACKS_MAX + 1);
        subjects.extend(named.map(str::to_owned));
        if subjects.len() > PUBLISH_ACKS_MAX {
            return Err(ApiError::too_many_acks());
        }
    }
    Ok(subjects)
}
