//! Checks a consumer against the other consumers of its stream: their number, and in a work queue their filters.

use glocal_core::jetstream::ApiError;
use glocal_core::name::RawFilter;

use crate::config::{Retention, limit};
use crate::keeper::requests::draft::Draft;
use crate::keeper::{ConsumerId, Keeper, Progress, StepError, StreamId, done};
use crate::limits::CONSUMER_FILTERS_MAX;

impl Keeper {
    /// Checks the filters of a consumer against those of the stream's other consumers. `own` is `None` for a new
    /// consumer.
    pub(in crate::keeper) fn check_siblings(
        &mut self,
        stream: StreamId,
        own: Option<ConsumerId>,
        filters: &[RawFilter],
    ) -> Result<Progress, StepError> {
        let stream = self.catalog.stream(stream)?.row.config.name.clone();
        let own = match own {
            Some(id) => Some(self.catalog.consumer(id)?.row.config.name.clone()),
            None => None,
        };
        self.check_drafted_siblings(&Draft::default(), &stream, own.as_deref(), own.is_none(), filters)
    }

    /// Same as [`Self::check_siblings`] for the consumer `name`, but includes the consumers of a draft.
    pub(super) fn check_drafted_siblings(
        &mut self,
        draft: &Draft,
        stream: &str,
        name: Option<&str>,
        is_new: bool,
        filters: &[RawFilter],
    ) -> Result<Progress, StepError> {
        let others = draft.siblings(&self.catalog, stream, name);
        // A consumer without filters counts as one filter.
        let count: usize = others.iter().map(|other| other.len().max(1)).sum();
        let config = &draft.stream(&self.catalog, stream)?.row.config;
        let is_crowded = is_new && limit(config.max_consumers).is_some_and(|max| others.len() as u64 >= max);
        self.cache.visit(count);
        if is_crowded || count + filters.len().max(1) > CONSUMER_FILTERS_MAX {
            return Err(ApiError::too_many_consumers().into());
        }
        if config.retention != Retention::WorkQueue || count == 0 {
            return Ok(Progress::Done(()));
        }

        // In a work queue, each job belongs to at most one consumer.
        if filters.is_empty() {
            return Err(ApiError::queue_not_unique().into());
        }
        let taken: Vec<_> = others.into_iter().flatten().collect();
        let has_unfiltered = taken.len() < count;
        let comparison = &mut self.job.get_or_insert_default().comparison;
        // Restart the comparison if another consumer's filters have changed while this request was set aside.
        comparison.restart_if_changed(self.catalog.consumer_changes);
        if has_unfiltered || done!(comparison.overlap(filters, &taken, &mut self.cache)) {
            return Err(ApiError::queue_filter_not_unique().into());
        }
        Ok(Progress::Done(()))
    }
}
