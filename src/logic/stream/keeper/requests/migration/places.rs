//! Exports and restores the exact *place* of a consumer: its position and its open messages.
//!
//! Leases are not migrated, because a worker cannot acknowledge at another store. A leased message is due for
//! redelivery after the import.

use glocal_core::jetstream::ApiError;
use glocal_core::limits::{ACK_PENDING_MAX, MIGRATION_UNFINISHED_MAX};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Request, parse_optional_time};
use crate::clock::format_rfc3339;
use crate::keeper::{ConsumerId, Keeper, Progress, StepError, StreamId};
use crate::limits::DEAD_MESSAGES_MAX;
use crate::rows::{Open, Phase};

/// Upper bound for the JSON of one open message, in bytes.
const UNFINISHED_BYTES: usize = 128;

/// Largest delivery number that an import restores. The limit keeps later increments from overflowing.
const IMPORTED_DELIVERY_MAX: u64 = u64::MAX / 2;
/// Position of a consumer in JSON. [`crate::rows::PositionRow`] describes the fields.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) looked: u64,
    delivered: u64,
    delivery: u64,
}

/// Open message of a consumer.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Unfinished {
    seq: u64,
    deliveries: u32,
    /// True if the consumer has given up delivering the message.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    dead: bool,
    /// End of the redelivery delay that the worker has requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    until: Option<String>,
}

/// Progress of a request that restores the open messages of a migrated consumer.
#[derive(Debug, Default)]
pub(in crate::keeper) struct Reopening {
    /// Number of the request's messages that have been processed.
    done: usize,
}

impl Keeper {
    /// Returns the position of a consumer, and one page of its open messages from a sequence on.
    pub(in crate::keeper) fn place_of(&mut self, id: ConsumerId, from_seq: u64) -> Result<Value, ApiError> {
        let consumer = self.catalog.consumer(id)?;
        let describe = |(&seq, open): (&u64, &Open)| Unfinished {
            seq,
            deliveries: open.deliveries,
            dead: open.phase == Phase::Dead,
            until: if let Phase::Delayed(end) = open.phase {
                Some(format_rfc3339(self.clock.ns_at(end)))
            } else {
                None
            },
        };
        let mut open = consumer.open().range(from_seq..);
        let page_length = (self.page_bytes() / UNFINISHED_BYTES).clamp(1, MIGRATION_UNFINISHED_MAX);
        let unfinished: Vec<_> = open.by_ref().take(page_length).map(describe).collect();
        let next_seq = open.next().map(|(seq, _)| *seq);
        let row = consumer.position;
        let position = Position { looked: row.looked, delivered: row.delivered, delivery: row.delivery };
        let next_new = consumer.next_new();
        self.cache.visit(unfinished.len());
        Ok(json!({ "position": position, "next_new": next_new, "unfinished": unfinished, "next_seq": next_seq }))
    }

    /// Restores the delivery counters of a new consumer, which must have been created to start after `position.looked`.
    pub(super) fn continue_from(&mut self, id: ConsumerId, position: Position) -> Result<(), ApiError> {
        // A consumer with acknowledgements uses this store's delivery numbers, not the exported ones.
        let own_delivery = self.catalog.tenant.delivery;
        let consumer = self.catalog.consumer_mut(id)?;
        let keeps_number = !consumer.expects_acks() || position.delivery == 0;
        let row = consumer.position_mut(&mut self.cache);
        row.delivered = position.delivered.min(row.looked);
        row.delivery = if keeps_number { position.delivery.min(IMPORTED_DELIVERY_MAX) } else { own_delivery.max(1) };
        consumer.forget_chosen();
        Ok(())
    }

    /// Restores open messages of a migrated consumer. Skips messages that the stream lacks or that are already open, so
    /// the request is idempotent.
    pub(super) fn add_unfinished(&mut self, stream: StreamId, request: &Request) -> Result<Progress<Value>, StepError> {
        let consumer = self.catalog.consumers_of(stream).find(|consumer| consumer.row.config.name == request.name);
        let consumer = consumer.filter(|consumer| consumer.expects_acks()).ok_or_else(ApiError::bad_request)?;
        let (id, looked) = (consumer.id, consumer.position.looked);
        // Upper limit for the active, held and dead messages of one consumer.
        let open_max = 2 * usize::try_from(ACK_PENDING_MAX).unwrap_or_default() + DEAD_MESSAGES_MAX;
        let is_within_limits =
            request.unfinished.len() <= MIGRATION_UNFINISHED_MAX && consumer.open().len() <= open_max;
        if !is_within_limits || request.unfinished.iter().any(|one| one.seq > looked) {
            return Err(ApiError::bad_request().into());
        }

        // Each step restores one message.
        let index = self.job().state::<Reopening>().done;
        let Some(unfinished) = request.unfinished.get(index) else { return Ok(Progress::Done(json!({}))) };
        self.open_unfinished(id, unfinished)?;
        self.job().state::<Reopening>().done += 1;
        Ok(Progress::More)
    }

    fn open_unfinished(&mut self, id: ConsumerId, unfinished: &Unfinished) -> Result<(), StepError> {
        let Some(entry) = self.entry(id.stream, unfinished.seq)?.cloned() else { return Ok(()) };
        self.check_open_memory(1)?;
        let consumer = self.catalog.consumer(id)?;
        if consumer.open().contains_key(&entry.seq) {
            return Ok(());
        }
        let undelivered = consumer.undelivered_state(self.catalog.order(&consumer.row.config, &entry.subject));
        let delayed_until_ns = parse_optional_time(unfinished.until.as_deref())?;
        let phase = if unfinished.dead {
            Phase::Dead
        } else if unfinished.deliveries == 0 {
            undelivered.phase
        } else if let Some(ns) = delayed_until_ns
            && ns > self.clock.ns
        {
            Phase::Delayed(self.clock.time_at(ns))
        } else {
            Phase::Due
        };
        self.consumers().set_open(
            id,
            entry.seq,
            Some(Open { deliveries: unfinished.deliveries, phase, ..undelivered }),
        )?;
        self.catalog.recount(id);
        Ok(())
    }
}
