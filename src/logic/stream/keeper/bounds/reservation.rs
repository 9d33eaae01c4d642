//! Keeps the sum of a store's size limits within its quota.
//!
//! A full quota refuses messages, and never deletes any. A log therefore runs unattended only if it reaches its own
//! `max_bytes` first. As in nats-server, each `max_bytes` *reserves* its size, and a request is refused if the
//! reservations would exceed the quota. The shares of MQTT queues and retained messages are reserved, too.
//!
//! The sum can still exceed the quota: after the quota was lowered, after a share has grown, or after an import, a
//! restore or a migration, which keep the limits that they find. The store is then *overbooked*, and reports this to
//! its operator. A stream without `max_bytes` reserves nothing, and can fill the quota.

use std::cmp::Reverse;

use glocal_core::jetstream::ApiError;
use glocal_core::mqtt::RETAINED_STREAM;

use crate::config::{StreamConfig, limit};
use crate::keeper::Keeper;
use crate::keeper::requests::draft::Draft;
use crate::keeper::writers::percent_of;

/// Maximum number of streams that an [`Overbooking`] names.
const NAMED_STREAMS_MAX: usize = 3;

/// Size limits that exceed a quota together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Overbooking {
    /// Sum of the `max_bytes` of all streams and buckets.
    pub streams_bytes: u64,
    /// Sum of the shares of MQTT queues and retained messages.
    pub mqtt_bytes: u64,
    /// Name and `max_bytes` of the streams with the largest limits, the largest first.
    pub largest: Vec<(String, u64)>,
}

impl StreamConfig {
    /// Returns the part of the quota that the stream reserves, in bytes.
    pub(in crate::keeper) fn reserved_bytes(&self) -> u64 {
        limit(self.max_bytes).unwrap_or(0)
    }
}

impl Keeper {
    /// Refuses a new or raised `max_bytes` that does not fit beside the other reservations. `old_bytes` is the stream's
    /// present reservation. An unchanged or lower limit always passes, so an overbooked store can be repaired in steps.
    pub(in crate::keeper) fn check_reservation(
        &mut self,
        draft: &Draft,
        config: &StreamConfig,
        old_bytes: u64,
    ) -> Result<(), ApiError> {
        if config.reserved_bytes() <= old_bytes {
            return Ok(());
        }
        self.cache.visit(self.catalog.streams.len());
        let streams_bytes = self.reserved_by_streams().saturating_sub(draft.released_bytes);
        let reserved_bytes = streams_bytes.saturating_add(draft.reserved_bytes).saturating_add(self.reserved_by_mqtt());
        let allowed_bytes = old_bytes + self.quota.bytes.saturating_sub(reserved_bytes);
        if config.reserved_bytes() > allowed_bytes { Err(ApiError::overbooked(allowed_bytes)) } else { Ok(()) }
    }

    /// Returns the limits if they exceed the quota together, so that a stream may stop below its `max_bytes`.
    pub(in crate::keeper) fn overbooking(&self) -> Option<Overbooking> {
        let streams_bytes = self.reserved_by_streams();
        let mqtt_bytes = self.reserved_by_mqtt();
        if streams_bytes == 0 || streams_bytes.saturating_add(mqtt_bytes) <= self.quota.bytes {
            return None;
        }
        let mut limited: Vec<_> = self.limited_streams().collect();
        limited.sort_by_key(|config| Reverse(config.reserved_bytes()));
        let named = limited.into_iter().take(NAMED_STREAMS_MAX);
        let largest = named.map(|config| (config.name.clone(), config.reserved_bytes())).collect();
        Some(Overbooking { streams_bytes, mqtt_bytes, largest })
    }

    /// Returns the share of the quota for the queues of MQTT sessions, in bytes. A tenant without MQTT has none.
    pub(super) fn reserved_by_queues(&self) -> u64 {
        if self.writers.expects_mqtt { percent_of(self.quota.bytes, self.writers.terms.queues_percent) } else { 0 }
    }

    /// Returns the share of the quota for retained messages, in bytes. A tenant without MQTT has none.
    pub(super) fn reserved_by_retained(&self) -> u64 {
        let uses_mqtt = self.writers.expects_mqtt || self.catalog.stream_id(RETAINED_STREAM).is_ok();
        if uses_mqtt { self.retained_limits().all } else { 0 }
    }

    fn reserved_by_mqtt(&self) -> u64 {
        self.reserved_by_queues().saturating_add(self.reserved_by_retained())
    }

    fn reserved_by_streams(&self) -> u64 {
        self.limited_streams().map(StreamConfig::reserved_bytes).fold(0, u64::saturating_add)
    }

    fn limited_streams(&self) -> impl Iterator<Item = &StreamConfig> {
        let visible = self.catalog.streams.values().filter(|stream| stream.row.is_visible());
        visible.map(|stream| &stream.row.config).filter(|config| config.reserved_bytes() > 0)
    }
}
