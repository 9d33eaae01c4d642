//! Streams and consumers of a tenant, by number, name and subject. The catalog is always in memory.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use glocal_core::name::{RawFilter, RawName};
use serde::Serialize;
use siphasher::sip128::SipHasher13;

use super::consumer::Consumer;
use crate::config::{ConsumerConfig, Discard, limit};
use crate::error::ApiError;
use crate::rows::{StateRow, StreamRow, TenantRow};

/// Numbers of a stream and of one of its consumers. The second number is 0 for the stream itself.
pub(super) type Place = (u32, u32);

/// Keyed hash of a text, with 128 bits.
pub(super) type Hash = (u64, u64);

#[derive(Debug)]
pub(super) struct Stream {
    pub(super) row: StreamRow,
    pub(super) filters: Box<[RawFilter]>,
    pub(super) state: StateRow,
    pub(super) spared: Spared,
}

/// Schedules at the front of a stream that its limits have passed over. They were confirmed and have not run, so they stay,
/// and count only for the quota. This is not stored: after a restart, the limits pass them again.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Spared {
    /// Sequence from which the limits apply.
    pub(super) end: u64,
    pub(super) messages: u64,
    pub(super) bytes: u64,
}

impl Stream {
    pub(super) fn new(row: StreamRow, filters: Box<[RawFilter]>, state: StateRow) -> Self {
        Self { row, filters, state, spared: Spared::default() }
    }

    /// Returns the number of messages that count for the limits.
    pub(super) const fn limited_messages(&self) -> u64 {
        self.state.messages - self.spared.messages
    }

    /// Returns the size of the messages that count for the limits.
    pub(super) const fn limited_bytes(&self) -> u64 {
        self.state.bytes - self.spared.bytes
    }

    /// Returns true if the stream must delete its oldest message when it has this much more. With `discard: new` it never
    /// must, even if an update has lowered a limit.
    pub(super) fn is_over(&self, more_messages: u64, more_bytes: u64) -> bool {
        let config = &self.row.config;
        config.discard == Discard::Old
            && (limit(config.max_msgs).is_some_and(|max| self.limited_messages() + more_messages > max)
                || limit(config.max_bytes).is_some_and(|max| self.limited_bytes() + more_bytes > max))
    }
}

/// Filter of a stream.
#[derive(Debug)]
pub(super) struct Route {
    pub(super) filter: RawFilter,
    pub(super) stream: u32,
    /// Length of the tokens before the first wildcard, in bytes.
    prefix_bytes: usize,
}

impl Route {
    fn prefix(&self) -> &str {
        self.filter.as_str().get(..self.prefix_bytes).unwrap_or_default()
    }
}

#[derive(Debug, Default)]
pub(super) struct Catalog {
    pub(super) tenant: TenantRow,
    /// Streams by number, including deleted ones that still have rows.
    pub(super) streams: BTreeMap<u32, Box<Stream>>,
    pub(super) consumers: BTreeMap<Place, Box<Consumer>>,
    stream_names: BTreeMap<Hash, u32>,
    consumer_names: BTreeMap<(u32, Hash), u32>,
    /// Filters of all streams, sorted by their prefix.
    pub(super) routes: Vec<Route>,
    /// Estimated memory of all configurations, in bytes.
    pub(super) config_bytes: u64,
    /// Number of open messages of all consumers, see [`Self::recount`].
    pub(super) open: usize,
    /// Number of waiting pulls of all consumers, see [`Self::recount`].
    pub(super) pulls: usize,
    /// Number of times that a consumer was added or replaced.
    pub(super) consumer_changes: u64,
    /// Number of invalid acknowledgements since the catalog was read.
    pub(super) stale_acknowledgements: u64,
}

impl Catalog {
    pub(super) fn new(secret: u128) -> Self {
        #[expect(clippy::cast_possible_truncation, reason = "halves of a number")]
        let secret_high = (secret >> 64) as u64;
        let secret_low = secret as u64;
        Self { tenant: TenantRow { secret_high, secret_low, ..TenantRow::default() }, ..Self::default() }
    }

    pub(super) fn secret(&self) -> u128 {
        u128::from(self.tenant.secret_high) << 64 | u128::from(self.tenant.secret_low)
    }

    /// Returns the hash of a text. Clients do not know the key, so they cannot search for collisions.
    pub(super) fn hash(&self, text: impl AsRef<[u8]>) -> Hash {
        SipHasher13::new_with_keys(self.tenant.secret_high, self.tenant.secret_low).hash(text.as_ref()).as_u64()
    }

    /// Returns the lane of a subject at a consumer, see [`crate::rows::Open::lane`].
    #[expect(clippy::cast_possible_truncation, reason = "two subjects with one hash only wait for each other")]
    pub(super) fn lane(&self, config: &ConsumerConfig, subject: &str) -> u32 {
        config.per_subject().map_or(0, |_| self.hash(subject).0 as u32)
    }

    /// Returns a number that no stream or consumer has had.
    pub(super) fn next_number(&mut self) -> Result<u32, ApiError> {
        self.tenant.number = self.tenant.number.checked_add(1).ok_or_else(ApiError::resource_limits)?;
        Ok(self.tenant.number)
    }

    pub(super) fn number(&self, stream: &str) -> Result<u32, ApiError> {
        self.stream_names.get(&self.hash(stream)).copied().ok_or_else(ApiError::stream_not_found)
    }

    pub(super) fn place(&self, stream: &str, consumer: &str) -> Result<Place, ApiError> {
        let stream = self.number(stream)?;
        let consumer = self.consumer_names.get(&(stream, self.hash(consumer)));
        Ok((stream, *consumer.ok_or_else(ApiError::consumer_not_found)?))
    }

    pub(super) fn stream(&self, number: u32) -> Result<&Stream, ApiError> {
        self.streams.get(&number).map(Box::as_ref).ok_or_else(ApiError::stream_not_found)
    }

    pub(super) fn stream_mut(&mut self, number: u32) -> Result<&mut Stream, ApiError> {
        self.streams.get_mut(&number).map(Box::as_mut).ok_or_else(ApiError::stream_not_found)
    }

    pub(super) fn consumer(&self, place: Place) -> Result<&Consumer, ApiError> {
        self.consumers.get(&place).map(Box::as_ref).ok_or_else(ApiError::consumer_not_found)
    }

    pub(super) fn consumer_mut(&mut self, place: Place) -> Result<&mut Consumer, ApiError> {
        self.consumers.get_mut(&place).map(Box::as_mut).ok_or_else(ApiError::consumer_not_found)
    }

    pub(super) fn consumers_of(&self, stream: u32) -> impl Iterator<Item = &Consumer> {
        self.consumers.range(places(stream)).map(|(_, consumer)| &**consumer)
    }

    pub(super) fn consumers_of_mut(&mut self, stream: u32) -> impl Iterator<Item = &mut Consumer> {
        self.consumers.range_mut(places(stream)).map(|(_, consumer)| &mut **consumer)
    }

    /// Returns the number of streams that are not deleted.
    pub(super) fn stream_count(&self) -> usize {
        self.stream_names.len()
    }

    /// Returns the stream that stores a subject, and the number of filters that were compared.
    pub(super) fn route(&self, name: RawName<'_>) -> (Option<u32>, usize) {
        let text = name.as_str();
        let prefixes = text.match_indices('.').filter_map(|(end, _)| text.get(..end)).chain([text]);
        let candidates = prefixes.flat_map(|prefix| {
            let (_, rest) = self.routes.split_at(self.routes.partition_point(|route| route.prefix() < prefix));
            rest.iter().take_while(move |route| route.prefix() == prefix)
        });
        let mut compared = 0;
        let found = candidates.inspect(|_| compared += 1).find(|route| route.filter.matches(name));
        (found.map(|route| route.stream), compared)
    }

    pub(super) fn insert_stream(&mut self, number: u32, stream: Stream) {
        if !stream.row.is_deleted {
            self.stream_names.insert(self.hash(&stream.row.config.name), number);
            for filter in &stream.filters {
                let literals = filter.tokens().take_while(|token| !["*", ">"].contains(token));
                let prefix_bytes = literals.map(|token| token.len() + 1).sum::<usize>().saturating_sub(1);
                let route = Route { filter: filter.clone(), stream: number, prefix_bytes };
                self.routes.insert(self.routes.partition_point(|other| other.prefix() <= route.prefix()), route);
            }
        }
        self.config_bytes += config_bytes(&stream.row.config);
        self.streams.insert(number, Box::new(stream));
    }

    pub(super) fn remove_stream(&mut self, number: u32) -> Result<Stream, ApiError> {
        let stream = self.streams.remove(&number).ok_or_else(ApiError::stream_not_found)?;
        if !stream.row.is_deleted {
            self.stream_names.remove(&self.hash(&stream.row.config.name));
            self.routes.retain(|route| route.stream != number);
        }
        self.config_bytes -= config_bytes(&stream.row.config);
        Ok(*stream)
    }

    pub(super) fn insert_consumer(&mut self, consumer: Consumer) {
        let place = consumer.place;
        self.consumer_changes += 1;
        self.consumer_names.insert((place.0, self.hash(&consumer.row.config.name)), place.1);
        self.config_bytes += config_bytes(&consumer.row.config);
        self.consumers.insert(place, Box::new(consumer));
        self.recount(place);
    }

    pub(super) fn remove_consumer(&mut self, place: Place) -> Result<Consumer, ApiError> {
        let mut consumer = self.consumers.remove(&place).ok_or_else(ApiError::consumer_not_found)?;
        self.consumer_names.remove(&(place.0, self.hash(&consumer.row.config.name)));
        self.config_bytes -= config_bytes(&consumer.row.config);
        let (open, pulls) = std::mem::take(&mut consumer.counted);
        self.open = self.open - open;
        self.pulls = self.pulls - pulls;
        Ok(*consumer)
    }

    /// Updates the tenant's numbers of open messages and pulls after a consumer has changed.
    pub(super) fn recount(&mut self, place: Place) {
        let Some(consumer) = self.consumers.get_mut(&place) else { return };
        let new = (consumer.open().len(), consumer.pulls.queue.len());
        let old = std::mem::replace(&mut consumer.counted, new);
        self.open = self.open + new.0 - old.0;
        self.pulls = self.pulls + new.1 - old.1;
    }
}

const fn places(stream: u32) -> RangeInclusive<Place> {
    (stream, 0)..=(stream, u32::MAX)
}

/// Estimates the memory of a stream or consumer in bytes. Lists of short texts take many times the size of their JSON.
pub(super) fn config_bytes(config: &impl Serialize) -> u64 {
    const PLAIN_JSON_BYTES: usize = 512;
    let json_bytes = serde_json::to_vec(config).map_or(0, |json| json.len());
    (768 + 16 * json_bytes.saturating_sub(PLAIN_JSON_BYTES)) as u64
}

/// Returns true if a subject matches one of the filters, or if there are none.
pub(super) fn matches(filters: &[RawFilter], subject: &str) -> bool {
    let name = || RawName::parse(subject.as_bytes());
    filters.is_empty() || name().is_ok_and(|name| filters.iter().any(|filter| filter.matches(name)))
}
