//! Creates consumers. A request that names an existing consumer becomes an update.

use glocal_core::jetstream::ApiError;
use glocal_core::name::RawFilter;
use serde_json::Value;

use super::wanted::RequestedConsumer;
use crate::config::{ConsumerConfig, DeliverPolicy, list_ignored};
use crate::keeper::bounds::budget::{Amount, Work};
use crate::keeper::bounds::ledger::AccountId;
use crate::keeper::consuming::consumer::Consumer;
use crate::keeper::requests::advisory::Action;
use crate::keeper::requests::draft::Draft;
use crate::keeper::{ConsumerId, Keeper, Operation, Owner, Progress, StepError, StreamId, done};
use crate::limits::FIRST_SEQUENCE_MAX;
use crate::rows::ConsumerRow;

impl Keeper {
    /// Creates or updates a consumer of the stream `name`. `rest` holds the consumer's name and filter, if the
    /// request's subject includes them.
    pub(in crate::keeper) fn create_consumer(
        &mut self,
        name: &str,
        rest: &[&str],
        operation: &Operation,
    ) -> Result<Progress<Value>, StepError> {
        let (id, ignored) = done!(self.create_or_update_consumer(&Draft::default(), name, rest, operation)?);
        done!(self.await_chosen(id)?);
        Ok(Progress::Done(list_ignored(self.consumer_info(id)?, ignored)))
    }

    /// Executes a request to create or update a consumer. Returns the consumer, and the names of the ignored settings.
    pub(in crate::keeper::requests) fn create_or_update_consumer(
        &mut self,
        draft: &Draft,
        stream: &str,
        rest: &[&str],
        operation: &Operation,
    ) -> Result<Progress<(ConsumerId, Vec<String>)>, StepError> {
        let RequestedConsumer { config, filters, old, is_changed, ignored } =
            self.read_requested_consumer(draft, stream, rest, operation)?;
        let id = match old {
            Some(id) if is_changed => {
                done!(self.update_consumer(draft, id, config, filters)?);
                id
            }
            Some(id) => id,
            None => {
                self.enforce_watcher_share(stream, &config.name, &*operation.permissions)?;
                let id = done!(self.add_consumer(self.catalog.stream_id(stream)?, config, filters, None)?);
                self.catalog.consumer_mut(id)?.creator = Some(AccountId::of_sender(&*operation.permissions));
                id
            }
        };
        self.set_dead_letter_agent(id, &*operation.permissions, is_changed)?;
        Ok(Progress::Done((id, ignored)))
    }

    /// Checks that the quota allows one more consumer, in addition to `added` consumers that are still to be created.
    pub(in crate::keeper::requests) fn check_consumer_count(&self, added: usize) -> Result<(), ApiError> {
        let has_capacity = self.catalog.consumers.len() + added < self.quota.consumers as usize;
        if has_capacity { Ok(()) } else { Err(ApiError::too_many_consumers()) }
    }

    /// Checks a new consumer against the stream's other consumers, and against the tenant's memory limit.
    pub(in crate::keeper::requests) fn check_new_consumer(
        &mut self,
        draft: &Draft,
        stream: &str,
        config: &ConsumerConfig,
        filters: &[RawFilter],
    ) -> Result<Progress, StepError> {
        done!(self.check_drafted_siblings(draft, stream, Some(&config.name), true, filters)?);
        self.check_config(config, 0)?;
        Ok(Progress::Done(self.listeners.check_deliver_subject(config)?))
    }

    /// Adds a consumer. It begins at the sequence `start` if given, and otherwise according to its deliver policy.
    pub(in crate::keeper) fn add_consumer(
        &mut self,
        stream: StreamId,
        config: ConsumerConfig,
        filters: Vec<RawFilter>,
        start: Option<u64>,
    ) -> Result<Progress<ConsumerId>, StepError> {
        self.check_consumer_count(0)?;
        let stream_name = self.catalog.stream(stream)?.row.config.name.clone();
        done!(self.check_new_consumer(&Draft::default(), &stream_name, &config, &filters)?);

        // Each step repeats the checks above, so other operations may run between the steps of the searches.
        let job = self.job();
        job.set_search_owner(Owner::Stream(stream));
        job.may_step_aside = true;
        let state = self.state(stream)?;
        let first = match start {
            Some(seq) => Some(seq),
            None => done!(self.start_by_policy(stream, &config, &filters)?),
        };
        let looked = first.map_or(state.last, |seq| seq - 1);
        let pending = done!(self.count_after(stream, looked, &filters)?);

        let is_transient = config.is_transient(&self.catalog.stream(stream)?.row.config);
        let number =
            if is_transient { self.catalog.next_transient_number(stream) } else { self.catalog.next_number()? };
        let id = ConsumerId { stream, number };
        let row = ConsumerRow { config, created_ns: self.clock.ns, copy: None, letters_by: None, forward: None };
        let mut consumer = Consumer::new(id, row, filters, self.now);
        consumer.is_transient = is_transient;
        consumer.restart(looked, pending, &mut self.cache);
        if let Some(latest) = self.job().latest.take() {
            consumer.begin_with(latest);
        }
        consumer.late_floor = self.catalog.tenant.delivery;
        consumer.replay_to(state.last);
        // Start with the tenant's rate limit debt. Otherwise, each new consumer would get one message for free.
        consumer.repeats_at = self.budget.paid_at(Work::Repeat, None, Amount::message(1), self.now);
        self.put_consumer(consumer);
        self.consumers().open_push(id);
        self.advise_consumer(id, Action::Created)?;
        Ok(Progress::Done(id))
    }

    /// Returns the first sequence that a deliver policy selects, or `None` to begin after the stream's last message.
    fn start_by_policy(
        &mut self,
        stream: StreamId,
        config: &ConsumerConfig,
        filters: &[RawFilter],
    ) -> Result<Progress<Option<u64>>, StepError> {
        let state = self.state(stream)?;
        let first = match config.deliver_policy {
            DeliverPolicy::All => Some(state.first),
            DeliverPolicy::LastPerSubject => done!(self.start_of_latest(stream, filters)?),
            DeliverPolicy::New => None,
            // The upper bound keeps later sums of sequences from overflowing.
            DeliverPolicy::ByStartSequence => Some(config.opt_start_seq.min(2 * FIRST_SEQUENCE_MAX).max(state.first)),
            DeliverPolicy::Last => done!(self.find_last(stream, filters)?),
            DeliverPolicy::ByStartTime => done!(self.find_first(stream, 0, &[], config.start_ns().unwrap_or(0))?),
        };
        Ok(Progress::Done(first))
    }
}
