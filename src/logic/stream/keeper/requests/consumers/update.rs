//! Checks and applies a new configuration of an existing consumer.

use glocal_core::jetstream::ApiError;
use glocal_core::limits::ACK_PENDING_MAX;
use glocal_core::name::RawFilter;

use crate::config::{ConsumerConfig, PriorityPolicy, Retention};
use crate::keeper::consuming::consumer::Consumer;
use crate::keeper::reading::search::Search;
use crate::keeper::requests::draft::Draft;
use crate::keeper::state::catalog::config_bytes;
use crate::keeper::{ConsumerId, Keeper, Progress, StepError, done};
use crate::rows::Entry;

impl Keeper {
    pub(super) fn update_consumer(
        &mut self,
        draft: &Draft,
        id: ConsumerId,
        config: ConsumerConfig,
        filters: Vec<RawFilter>,
    ) -> Result<Progress, StepError> {
        let mut skipped_jobs = done!(self.check_consumer_update(draft, id, &config, &filters)?);
        let old = self.catalog.consumer(id)?;
        let mut position = old.position;
        let mut pending = old.backlog();
        if *old.filters != *filters {
            // Without open messages, rewinding delivers nothing twice: a work queue has deleted the finished jobs.
            if let Some(first) = skipped_jobs.first()
                && self.catalog.consumer(id)?.is_idle()
            {
                position.looked = first.seq - 1;
                skipped_jobs.clear();
            }
            pending = done!(self.count_after(id.stream, position.looked, &filters)?);
            self.schedule_interest_check(id)?;
        }

        let is_redirected = self.consumers().redirect(id, &config)?;
        // The catalog counts the memory of a configuration when its consumer is removed and inserted.
        let mut consumer = self.catalog.remove_consumer(id)?;
        consumer.pin.take_if(|_| config.priority_policy != PriorityPolicy::PinnedClient);
        consumer.row.config = config;
        if *consumer.filters != *filters {
            consumer.filters = filters.into();
            consumer.forget_chosen();
        }
        *consumer.position_mut(&mut self.cache) = position;
        consumer.set_backlog(pending);
        // A busy consumer cannot rewind, so it opens the skipped jobs as undelivered messages.
        for entry in skipped_jobs {
            let order = self.catalog.order(&consumer.row.config, &entry.subject);
            consumer.update_open(entry.seq, Some(consumer.undelivered_state(order)), &mut self.cache);
        }
        self.put_consumer(consumer);
        if is_redirected {
            self.consumers().open_push(id);
        }
        Ok(Progress::Done(()))
    }

    /// Checks that a consumer may get a new configuration. Returns the jobs that it has skipped, see
    /// [`Self::skipped_jobs`].
    pub(in crate::keeper::requests) fn check_consumer_update(
        &mut self,
        draft: &Draft,
        id: ConsumerId,
        config: &ConsumerConfig,
        filters: &[RawFilter],
    ) -> Result<Progress<Vec<Entry>>, StepError> {
        let old = self.catalog.consumer(id)?;
        if let Some(reason) = fixed_setting(old, config) {
            return Err(ApiError::fixed_setting(reason).into());
        }
        self.check_config(config, config_bytes(&old.row.config))?;
        old.check_redirection(config, &self.listeners)?;
        if *old.filters == *filters {
            return Ok(Progress::Done(Vec::new()));
        }
        let stream = self.catalog.stream(id.stream)?.row.config.name.clone();
        done!(self.check_drafted_siblings(draft, &stream, Some(&config.name), false, filters)?);
        self.skipped_jobs(id, filters)
    }

    /// Returns the jobs of a work queue that match the new filters, but lie before the consumer's position. No other
    /// consumer can take these jobs.
    ///
    /// An idle consumer rewinds to the first of them, so only that job is returned. A busy consumer must open them all.
    fn skipped_jobs(&mut self, id: ConsumerId, filters: &[RawFilter]) -> Result<Progress<Vec<Entry>>, StepError> {
        if self.catalog.stream(id.stream)?.row.config.retention != Retention::WorkQueue {
            self.job().may_step_aside = true;
            return Ok(Progress::Done(Vec::new()));
        }
        // Other operations would invalidate the search, so the request must not yield. It may already yield only if it
        // began as a creation, and another request has created the consumer meanwhile.
        if self.job().may_step_aside {
            return Err(ApiError::consumer_exists().into());
        }

        let consumer = self.catalog.consumer(id)?;
        let looked = consumer.position.looked;
        let jobs_max = usize::try_from(ACK_PENDING_MAX).unwrap_or(usize::MAX);
        // The search also finds the open jobs. One more than the maximum shows that there are too many.
        let wanted = if consumer.is_idle() { 1 } else { consumer.open().len() + jobs_max + 1 };
        let collect = |search: &mut Search, entry: &Entry| {
            if entry.seq <= looked {
                search.entries.push(entry.clone());
            }
            entry.seq < looked && search.entries.len() < wanted
        };
        let mut skipped = done!(self.search(id.stream, 0, filters, collect)?).entries.clone();
        let open = self.catalog.consumer(id)?.open();
        skipped.retain(|entry| !open.contains_key(&entry.seq));
        self.cache.visit(open.len() + skipped.len());

        let lacks_memory = !open.is_empty() && self.check_open_memory(skipped.len()).is_err();
        if skipped.len() > jobs_max || lacks_memory {
            return Err(ApiError::too_many_passed_jobs().into());
        }
        Ok(Progress::Done(skipped))
    }
}

/// Returns the reason why a consumer cannot get a new configuration, if there is one.
fn fixed_setting(consumer: &Consumer, new: &ConsumerConfig) -> Option<&'static str> {
    let old = &consumer.row.config;
    if old.deliver_policy != new.deliver_policy {
        Some("deliver policy can not be updated")
    } else if old.opt_start_seq != new.opt_start_seq {
        Some("start sequence can not be updated")
    } else if old.start_ns() != new.start_ns() {
        Some("start time can not be updated")
    } else if old.ack_policy != new.ack_policy {
        Some("ack policy can not be updated")
    } else if old.pending_per_subject_max() != new.pending_per_subject_max() && !consumer.is_idle() {
        // The ordering keys and phases of the open messages depend on the old value.
        Some("max_ack_pending_per_subject can only be updated while no message is open")
    } else {
        old.push_update_error(new)
    }
}
