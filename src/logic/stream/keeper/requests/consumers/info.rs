//! Describes one consumer, or lists the consumers of a stream.

use std::num::NonZero;

use glocal_core::jetstream::ApiError;
use serde_json::{Value, json};

use super::response::{ConsumerInfo, SequencePair};
use crate::clock::format_rfc3339;
use crate::keeper::consuming::consumer::Consumer;
use crate::keeper::requests::answers::Page;
use crate::keeper::{ConsumerId, Keeper, Operation, Progress, StepError, done};

/// Maximum number of names on one page of `CONSUMER.NAMES`.
const NAMES_PAGE_MAX: usize = 1024;
/// Maximum number of descriptions on one page of `CONSUMER.LIST`.
const LIST_PAGE_MAX: usize = 256;

/// Work of listing one consumer, in visits (see `Cache::visit`).
const CONSUMER_VISITS: usize = 4;
/// Number of dead messages that are skipped for the cost of one visit.
const DEAD_MESSAGES_PER_VISIT: usize = 8;
impl Keeper {
    /// Serves an info request. The position and the open messages are included only for a reader of the consumer.
    pub(super) fn inspect_consumer(
        &mut self,
        id: ConsumerId,
        place_from: Option<u64>,
        operation: &Operation,
    ) -> Result<Progress<Value>, StepError> {
        done!(self.await_chosen(id)?);
        // Charge for the search for the first unacknowledged message, which skips the dead messages.
        self.cache.visit(self.catalog.consumer(id)?.phases.dead.len() / DEAD_MESSAGES_PER_VISIT);
        if place_from.is_some() {
            self.consumers().check_reader(id, operation)?;
        }
        let glocal_place = place_from.map(|seq| self.place_of(id, seq)).transpose()?;
        Ok(Progress::Done(ConsumerInfo { glocal_place, ..self.describe_consumer(id)? }.to_json()))
    }

    /// Returns one page of a stream's consumers, sorted by name. Waits until their counters are exact.
    pub(in crate::keeper) fn list_consumers(
        &mut self,
        stream: &str,
        names_only: bool,
        offset: usize,
    ) -> Result<Progress<Value>, StepError> {
        let stream = self.catalog.stream_id(stream)?;
        let inexact = self.catalog.consumers_of(stream).find(|consumer| consumer.chosen.is_unknown);
        if let Some(id) = inexact.map(|consumer| consumer.id) {
            self.cache.visit(self.catalog.consumers.len());
            done!(self.await_chosen(id)?);
        }
        let mut consumers: Vec<_> = self.catalog.consumers_of(stream).collect();
        consumers.sort_unstable_by_key(|consumer| &consumer.row.config.name);
        self.cache.visit(
            consumers
                .iter()
                .map(|consumer| CONSUMER_VISITS + consumer.phases.dead.len() / DEAD_MESSAGES_PER_VISIT)
                .sum(),
        );
        let items = consumers.iter().skip(offset).filter_map(|consumer| {
            if names_only { Some(json!(consumer.row.config.name)) } else { self.consumer_info(consumer.id).ok() }
        });
        let limit = if names_only { NAMES_PAGE_MAX } else { LIST_PAGE_MAX };
        let page = Page { total: consumers.len(), offset, limit };
        Ok(Progress::Done(self.page("consumers", page, items)))
    }

    pub(in crate::keeper) fn consumer_info(&self, id: ConsumerId) -> Result<Value, ApiError> {
        Ok(self.describe_consumer(id)?.to_json())
    }

    pub(super) fn describe_consumer(&self, id: ConsumerId) -> Result<ConsumerInfo<'_>, ApiError> {
        let consumer = self.catalog.consumer(id)?;
        let config = &consumer.row.config;
        let position = &consumer.position;
        let pause_remaining = NonZero::new(config.pause_ns().saturating_sub(self.clock.ns));
        Ok(ConsumerInfo {
            stream_name: &self.catalog.stream(id.stream)?.row.config.name,
            name: &config.name,
            created: format_rfc3339(consumer.row.created_ns),
            config,
            ignored: config.ignored().filter(|name| !(self.quota.is_replicated && *name == "num_replicas")).collect(),
            delivered: SequencePair { consumer_seq: position.delivery, stream_seq: position.delivered },
            ack_floor: ack_floor(consumer),
            num_ack_pending: consumer.unacknowledged(),
            num_redelivered: consumer.phases.redelivered,
            num_waiting: if config.is_push() { 0 } else { consumer.waiting() },
            num_pending: consumer.pending(),
            ts: format_rfc3339(self.clock.ns),
            num_dead: NonZero::new(consumer.phases.dead.len()),
            glocal_forward: consumer.forward_info(),
            priority_groups: consumer.groups_info(),
            paused: pause_remaining.is_some(),
            pause_remaining,
            push_bound: config.is_push() && !consumer.pulls.queue.is_empty(),
            glocal_place: None,
            reset_seq: None,
        })
    }
}

/// Returns the point up to which all deliveries are acknowledged.
fn ack_floor(consumer: &Consumer) -> SequencePair {
    let position = &consumer.position;
    match consumer.first_live() {
        // Nothing has been delivered yet, or the stream's very first message is unacknowledged.
        _ if position.delivery == 0 => SequencePair::default(),
        Some((1, _)) => SequencePair::default(),
        Some((seq, open)) => SequencePair {
            // A message that was never delivered has no delivery number.
            consumer_seq: open.delivery.checked_sub(1).unwrap_or(position.delivery),
            stream_seq: seq - 1,
        },
        None => SequencePair { consumer_seq: position.delivery, stream_seq: position.delivered },
    }
}
