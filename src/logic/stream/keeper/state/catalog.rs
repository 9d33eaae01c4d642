//! Holds a tenant's streams and consumers, and looks them up by number, name or subject. This *catalog* is always in
//! memory.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use glocal_core::home::subject_captures;
use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::name::{RawFilter, RawName};
use serde::Serialize;
use siphasher::sip128::SipHasher13;

use super::audit::Findings;
use crate::config::{ConsumerConfig, Discard, Mappings, Transform, limit};
use crate::keeper::consuming::consumer::{Consumer, ConsumerCounts};
use crate::keeper::consuming::routes::Routes;
use crate::keeper::copies::aging::Aging;
use crate::keeper::publishing::room::{Shape, Shares};
use crate::keeper::{ConsumerId, StreamId};
use crate::rows::{StateRow, StreamRow, TenantRow};

/// Numbers of transient consumers, which have no rows. Stored streams and consumers have lower numbers.
const TRANSIENT_NUMBERS: RangeInclusive<u32> = 0xff00_0000..=u32::MAX;

/// Keyed hash of a text, with 128 bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::keeper) struct Hash {
    pub(in crate::keeper) high: u64,
    pub(in crate::keeper) low: u64,
}

/// Configuration and state of one stream in memory.
#[derive(Debug)]
pub(in crate::keeper) struct Stream {
    pub(in crate::keeper) row: StreamRow,
    /// See [`crate::config::StreamConfig::filters`].
    pub(in crate::keeper) filters: Box<[RawFilter]>,
    pub(in crate::keeper) state: StateRow,
    pub(in crate::keeper) spared: Spared,
    pub(in crate::keeper) aging: Aging,
    /// True if the stream was read from the store, and has stored nothing since.
    pub(in crate::keeper) is_loaded: bool,
    /// Parsed `subject_transform` and `republish`, if the stream has either. [`Catalog::insert_stream`] sets them.
    pub(in crate::keeper) mappings: Option<Box<Mappings>>,
    /// Sequence from which messages are yet to be republished, or 0. It is not stored, so no message is republished
    /// twice after a restart.
    pub(in crate::keeper) republish_from: u64,
    /// Last publish that was refused for lack of capacity, with the stream's last sequence at that time. It is not
    /// stored.
    pub(in crate::keeper) last_refused: Option<Box<(Shape, u64)>>,
}

/// Schedules at the front of a stream that are exempt from its limits. They were acknowledged and have not run yet, so
/// they are kept, and count only towards the quota. This state is not stored: after a restart, the limits skip these
/// schedules again.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::keeper) struct Spared {
    /// Sequence from which the limits apply.
    pub(in crate::keeper) end: u64,
    pub(in crate::keeper) messages: u64,
    pub(in crate::keeper) bytes: u64,
    /// Sequence after the messages that are exempt only from `max_age`, because they never expire.
    pub(in crate::keeper) ageless_end: u64,
}

impl Spared {
    /// Returns the sequence from which `max_age` applies.
    pub(in crate::keeper) fn aging_from(&self) -> u64 {
        self.end.max(self.ageless_end)
    }
}

impl Stream {
    pub(in crate::keeper) fn new(row: StreamRow, filters: Box<[RawFilter]>, state: StateRow) -> Self {
        Self {
            row,
            filters,
            state,
            spared: Spared::default(),
            aging: Aging::default(),
            is_loaded: false,
            mappings: None,
            republish_from: 0,
            last_refused: None,
        }
    }

    /// Returns the filters of the publishes that the stream stores.
    pub(in crate::keeper) fn subjects(&self) -> &[RawFilter] {
        self.row.config.subjects_in(&self.filters)
    }

    /// Returns the filters that a client must be allowed to read for a consumer of the whole stream.
    ///
    /// A stream that exists at every site collects from the sites without a filter, but the sites store only the
    /// stream's own subjects, so permission for these is enough. Each delivery is checked, too.
    pub(in crate::keeper) fn read_filters(&self) -> &[RawFilter] {
        if self.row.config.collects_only_sites() && !self.subjects().is_empty() {
            self.subjects()
        } else {
            &self.filters
        }
    }

    /// Returns the rule of `subject_transform`.
    pub(in crate::keeper) fn subject_transform(&self) -> Option<&Transform> {
        self.mappings.as_ref()?.input.as_ref()
    }

    /// Returns the maximum number of messages of one subject. No limit applies while a migration fills the stream.
    pub(in crate::keeper) fn subject_limit(&self) -> Option<u64> {
        if self.row.is_closed() { None } else { limit(self.row.config.max_msgs_per_subject) }
    }

    /// Returns the number of messages that count for the limits.
    pub(in crate::keeper) const fn limited_messages(&self) -> u64 {
        self.state.messages - self.spared.messages
    }

    /// Returns the size of the messages that count for the limits.
    pub(in crate::keeper) const fn limited_bytes(&self) -> u64 {
        self.state.bytes - self.spared.bytes
    }

    /// Returns true if the stream would have to delete its oldest message after growing by these amounts. A stream with
    /// `discard: new` never does, even if an update has lowered a limit.
    pub(in crate::keeper) fn exceeds_limits(&self, more_messages: u64, more_bytes: u64) -> bool {
        let config = &self.row.config;
        if config.discard == Discard::New {
            return false;
        }
        limit(config.max_msgs).is_some_and(|max| self.limited_messages() + more_messages > max)
            || limit(config.max_bytes).is_some_and(|max| self.limited_bytes() + more_bytes > max)
    }
}

/// Filter of a stream.
#[derive(Debug)]
pub(in crate::keeper) struct StreamFilter {
    pub(in crate::keeper) filter: RawFilter,
    pub(in crate::keeper) stream: StreamId,
    /// Length of the tokens before the first wildcard, in bytes.
    prefix_bytes: usize,
}

impl StreamFilter {
    fn new(filter: RawFilter, stream: StreamId) -> Self {
        let literals = filter.tokens().take_while(|token| !["*", ">"].contains(token));
        // Each token but the last is followed by a dot.
        let prefix_bytes = literals.map(|token| token.len() + 1).sum::<usize>().saturating_sub(1);
        Self { filter, stream, prefix_bytes }
    }

    fn prefix(&self) -> &str {
        self.filter.as_str().get(..self.prefix_bytes).unwrap_or_default()
    }
}

/// Result of [`Catalog::look_up`].
#[derive(Clone, Copy, Debug)]
pub(in crate::keeper) struct Lookup {
    pub(in crate::keeper) stream: Option<StreamId>,
    /// Number of filters that were compared.
    pub(in crate::keeper) compared: usize,
}

/// All streams and consumers of one tenant, with their indexes and totals.
#[derive(Debug, Default)]
pub(in crate::keeper) struct Catalog {
    pub(in crate::keeper) tenant: TenantRow,
    /// Streams by number, including deleted ones that still have rows.
    pub(in crate::keeper) streams: BTreeMap<StreamId, Box<Stream>>,
    pub(in crate::keeper) consumers: BTreeMap<ConsumerId, Box<Consumer>>,
    /// Consumers by their filters.
    pub(in crate::keeper) routes: Routes,
    stream_names: BTreeMap<Hash, StreamId>,
    /// Names of the streams that a migration is filling. These streams are hidden from clients.
    closed_names: BTreeMap<Hash, StreamId>,
    consumer_names: BTreeMap<(StreamId, Hash), u32>,
    /// Open streams that exist at every site.
    pub(in crate::keeper) marked: BTreeSet<StreamId>,
    /// Hidden streams that are quarantines. They cannot be looked up by name.
    pub(in crate::keeper) quarantined: BTreeSet<StreamId>,
    /// Filters of all streams, sorted by their prefix.
    pub(in crate::keeper) filters: Vec<StreamFilter>,
    /// Estimated memory of all configurations, in bytes.
    pub(in crate::keeper) config_bytes: u64,
    /// Number of open messages of all consumers, see [`Self::recount`].
    pub(in crate::keeper) open: usize,
    /// Number of waiting pulls of all consumers, see [`Self::recount`].
    pub(in crate::keeper) pulls: usize,
    /// Number of chosen sequences of all consumers, see [`Self::recount`].
    pub(in crate::keeper) chosen: usize,
    /// Memory of the replication runs of all sources and mirrors that read from this store, in bytes, see
    /// [`Self::recount`].
    pub(in crate::keeper) run_bytes: usize,
    /// Number of times that a consumer was added or replaced.
    pub(in crate::keeper) consumer_changes: u64,
    /// Number of times that a stream was added or replaced.
    pub(in crate::keeper) stream_changes: u64,
    /// Division of a site's quota, or `None` if it must be computed again.
    pub(in crate::keeper) shares: Option<Shares>,
    /// Number of the latest consumer without rows, or 0.
    pub(in crate::keeper) transient_number: u32,
    /// Number of invalid acknowledgements since the catalog was read.
    pub(in crate::keeper) stale_acknowledgements: u64,
}

impl Catalog {
    pub(in crate::keeper) fn new(secret: u128) -> Self {
        #[expect(clippy::cast_possible_truncation, reason = "halves of a number")]
        let tenant =
            TenantRow { secret_high: (secret >> 64) as u64, secret_low: secret as u64, ..TenantRow::default() };
        Self { tenant, ..Self::default() }
    }

    pub(in crate::keeper) fn secret(&self) -> u128 {
        u128::from(self.tenant.secret_high) << 64 | u128::from(self.tenant.secret_low)
    }

    /// Returns the hash of a text. Clients do not know the key, so they cannot search for collisions.
    pub(in crate::keeper) fn hash(&self, text: impl AsRef<[u8]>) -> Hash {
        let (high, low) = self.hasher().hash(text.as_ref()).as_u64();
        Hash { high, low }
    }

    pub(in crate::keeper) fn hasher(&self) -> SipHasher13 {
        SipHasher13::new_with_keys(self.tenant.secret_high, self.tenant.secret_low)
    }

    /// Returns the ordering key of a subject at a consumer, see [`crate::rows::Open::order`].
    #[expect(clippy::cast_possible_truncation, reason = "two subjects with one hash only wait for each other")]
    pub(in crate::keeper) fn order(&self, config: &ConsumerConfig, subject: &str) -> u32 {
        if config.pending_per_subject_max().is_some() { self.hash(subject).high as u32 } else { 0 }
    }

    /// Returns a number that no stream or consumer has had.
    pub(in crate::keeper) fn next_number(&mut self) -> Result<u32, ApiError> {
        if self.tenant.number >= *TRANSIENT_NUMBERS.start() - 1 {
            return Err(ApiError::resource_limits());
        }
        self.tenant.number += 1;
        Ok(self.tenant.number)
    }

    /// Returns a number for a transient consumer. Clients create one for each read of an object, so these numbers wrap
    /// around.
    pub(in crate::keeper) fn next_transient_number(&mut self, stream: StreamId) -> u32 {
        loop {
            let next = self.transient_number.checked_add(1).filter(|number| TRANSIENT_NUMBERS.contains(number));
            self.transient_number = next.unwrap_or(*TRANSIENT_NUMBERS.start());
            // The loop ends, because a stream has far fewer consumers than there are transient numbers.
            if !self.consumers.contains_key(&ConsumerId { stream, number: self.transient_number }) {
                return self.transient_number;
            }
        }
    }

    pub(in crate::keeper) fn stream_id(&self, stream: &str) -> Result<StreamId, ApiError> {
        let hash = self.hash(stream);
        match self.stream_names.get(&hash) {
            Some(id) => Ok(*id),
            None if self.closed_names.contains_key(&hash) => {
                let reason = "stream is offline: 'glocal migrate' or 'import' has not finished it; run that again, or delete the stream";
                Err(ApiError::new(ErrorKind::StreamClosed, reason))
            }
            None => Err(ApiError::stream_not_found()),
        }
    }

    /// Returns a stream that a migration is filling.
    pub(in crate::keeper) fn closed_id(&self, stream: &str) -> Result<StreamId, ApiError> {
        let hash = self.hash(stream);
        match self.closed_names.get(&hash) {
            Some(id) => Ok(*id),
            None if self.stream_names.contains_key(&hash) => {
                Err(ApiError::new(ErrorKind::StreamExists, "the stream is open to clients, so no migration changes it"))
            }
            None => Err(ApiError::stream_not_found()),
        }
    }

    /// Returns a stream that is open or closed.
    pub(in crate::keeper) fn any_id(&self, stream: &str) -> Option<StreamId> {
        let hash = self.hash(stream);
        self.stream_names.get(&hash).or_else(|| self.closed_names.get(&hash)).copied()
    }

    pub(in crate::keeper) fn consumer_id(&self, stream: &str, consumer: &str) -> Result<ConsumerId, ApiError> {
        let stream = self.stream_id(stream)?;
        let number =
            self.consumer_names.get(&(stream, self.hash(consumer))).ok_or_else(ApiError::consumer_not_found)?;
        Ok(ConsumerId { stream, number: *number })
    }

    pub(in crate::keeper) fn stream(&self, id: StreamId) -> Result<&Stream, ApiError> {
        self.streams.get(&id).map(Box::as_ref).ok_or_else(ApiError::stream_not_found)
    }

    pub(in crate::keeper) fn stream_mut(&mut self, id: StreamId) -> Result<&mut Stream, ApiError> {
        self.streams.get_mut(&id).map(Box::as_mut).ok_or_else(ApiError::stream_not_found)
    }

    pub(in crate::keeper) fn consumer(&self, id: ConsumerId) -> Result<&Consumer, ApiError> {
        self.consumers.get(&id).map(Box::as_ref).ok_or_else(ApiError::consumer_not_found)
    }

    pub(in crate::keeper) fn consumer_mut(&mut self, id: ConsumerId) -> Result<&mut Consumer, ApiError> {
        self.consumers.get_mut(&id).map(Box::as_mut).ok_or_else(ApiError::consumer_not_found)
    }

    pub(in crate::keeper) fn consumers_of(&self, stream: StreamId) -> impl Iterator<Item = &Consumer> {
        self.consumers.range(consumer_ids(stream)).map(|(_, consumer)| &**consumer)
    }

    pub(in crate::keeper) fn consumers_of_mut(&mut self, stream: StreamId) -> impl Iterator<Item = &mut Consumer> {
        self.consumers.range_mut(consumer_ids(stream)).map(|(_, consumer)| &mut **consumer)
    }

    /// Returns the number of streams that are not deleted.
    pub(in crate::keeper) fn stream_count(&self) -> usize {
        self.stream_names.len() + self.closed_names.len()
    }

    /// Finds the stream that stores a subject.
    pub(in crate::keeper) fn look_up(&self, name: RawName<'_>) -> Lookup {
        let text = name.as_str();
        let mut compared = 0;
        // A filter can match only if its prefix consists of the first tokens of the subject. A filter with a leading
        // wildcard has an empty prefix.
        let dots = text.bytes().enumerate().filter(|(_, byte)| *byte == b'.');
        let prefixes = dots.filter_map(|(end, _)| text.get(..end)).chain([text, ""]);
        for prefix in prefixes {
            let (_, rest) = self.filters.split_at(self.filters.partition_point(|stored| stored.prefix() < prefix));
            for candidate in rest.iter().take_while(|stored| stored.prefix() == prefix) {
                compared += 1;
                // Filters do not overlap, so the first match is the only one.
                if subject_captures(&candidate.filter, name) {
                    return Lookup { stream: Some(candidate.stream), compared };
                }
            }
        }
        Lookup { stream: None, compared }
    }

    /// Adds a stream, and enters it into the indexes that its state calls for.
    pub(in crate::keeper) fn insert_stream(&mut self, id: StreamId, mut stream: Stream) {
        self.stream_changes += 1;
        self.shares = None;
        let mappings = stream.row.config.mappings().ok();
        stream.mappings = mappings.filter(|mappings| mappings.iter().next().is_some()).map(Box::new);
        // A deleted stream stays until its rows are swept, but its name and its subjects are free at once.
        if stream.row.is_closed() {
            self.closed_names.insert(self.hash(&stream.row.config.name), id);
        } else if stream.row.quarantine.is_some() && !stream.row.is_deleted {
            self.quarantined.insert(id);
        } else if !stream.row.is_deleted {
            self.stream_names.insert(self.hash(&stream.row.config.name), id);
            if stream.row.config.is_at_sites() {
                self.marked.insert(id);
            }
            for filter in stream.subjects() {
                let stored = StreamFilter::new(filter.clone(), id);
                let index = self.filters.partition_point(|other| other.prefix() <= stored.prefix());
                self.filters.insert(index, stored);
            }
        }
        self.config_bytes += config_bytes(&stream.row.config);
        self.streams.insert(id, Box::new(stream));
    }

    pub(in crate::keeper) fn remove_stream(&mut self, id: StreamId) -> Result<Stream, ApiError> {
        let stream = self.streams.remove(&id).ok_or_else(ApiError::stream_not_found)?;
        self.shares = None;
        if !stream.row.is_deleted {
            let hash = self.hash(&stream.row.config.name);
            self.stream_names.remove(&hash);
            self.closed_names.remove(&hash);
            self.marked.remove(&id);
            self.quarantined.remove(&id);
            self.filters.retain(|stored| stored.stream != id);
        }
        self.config_bytes -= config_bytes(&stream.row.config);
        Ok(*stream)
    }

    pub(in crate::keeper) fn insert_consumer(&mut self, mut consumer: Consumer) {
        let id = consumer.id;
        self.routes.insert(&mut consumer, self.hasher());
        self.consumer_changes += 1;
        self.consumer_names.insert((id.stream, self.hash(&consumer.row.config.name)), id.number);
        self.config_bytes += config_bytes(&consumer.row.config);
        self.consumers.insert(id, Box::new(consumer));
        self.recount(id);
    }

    pub(in crate::keeper) fn remove_consumer(&mut self, id: ConsumerId) -> Result<Consumer, ApiError> {
        let mut consumer = self.consumers.remove(&id).ok_or_else(ApiError::consumer_not_found)?;
        self.routes.remove(&consumer, self.hasher());
        self.consumer_names.remove(&(id.stream, self.hash(&consumer.row.config.name)));
        self.config_bytes -= config_bytes(&consumer.row.config);
        // The consumer may be inserted again after a change, and is then counted anew.
        let counted = std::mem::take(&mut consumer.counted);
        self.open -= counted.open;
        self.pulls -= counted.pulls;
        self.chosen -= counted.chosen;
        self.run_bytes -= counted.run_bytes;
        Ok(*consumer)
    }

    /// Updates the tenant's numbers of open messages and pulls after a consumer has changed.
    pub(in crate::keeper) fn recount(&mut self, id: ConsumerId) {
        let Some(consumer) = self.consumers.get_mut(&id) else { return };
        let new = consumer.count();
        let old = std::mem::replace(&mut consumer.counted, new);
        self.chosen = self.chosen + new.chosen - old.chosen;
        self.run_bytes = self.run_bytes + new.run_bytes - old.run_bytes;
        self.open = self.open + new.open - old.open;
        self.pulls = self.pulls + new.pulls - old.pulls;
    }

    /// Recounts the indexes and totals. With `is_at_rest`, the totals must include the latest changes of the consumers.
    pub(in crate::keeper) fn audit(&self, is_at_rest: bool, findings: &mut Findings) {
        self.audit_stream_indexes(findings);
        self.audit_consumer_indexes(findings);
        self.audit_shares(findings);
        self.audit_totals(findings);
        if is_at_rest {
            for consumer in self.consumers.values() {
                findings.compare(
                    format_args!("counted memory of {:?}", consumer.id),
                    consumer.counted,
                    consumer.count(),
                );
            }
        }
    }

    fn audit_stream_indexes(&self, findings: &mut Findings) {
        let hidden = self.streams.iter().filter(|(_, stream)| !stream.row.is_deleted && !stream.row.is_visible());
        findings.compare("quarantines", &self.quarantined, &hidden.map(|(id, _)| *id).collect());

        let visible = self.streams.iter().filter(|(_, stream)| stream.row.is_visible());
        let (closed, open): (Vec<_>, Vec<_>) = visible.partition(|(_, stream)| stream.row.is_closed());
        for (kept, streams) in [(&self.stream_names, &open), (&self.closed_names, &closed)] {
            let names = streams.iter().map(|(id, stream)| (self.hash(&stream.row.config.name), **id));
            findings.compare("names of streams", kept, &names.collect());
        }
        findings.compare("number of streams", self.stream_count(), open.len() + closed.len());

        let mut filters: Vec<_> =
            open.iter().flat_map(|(id, stream)| stream.subjects().iter().map(|filter| (**id, filter))).collect();
        let mut kept: Vec<_> = self.filters.iter().map(|stored| (stored.stream, &stored.filter)).collect();
        filters.sort();
        kept.sort();
        findings.compare("filters of streams", kept, filters);
        findings.require("the filters of streams are sorted", self.filters.is_sorted_by_key(StreamFilter::prefix));
    }

    fn audit_consumer_indexes(&self, findings: &mut Findings) {
        let names = self
            .consumers
            .values()
            .map(|consumer| ((consumer.id.stream, self.hash(&consumer.row.config.name)), consumer.id.number));
        findings.compare("names of consumers", &self.consumer_names, &names.collect());
        findings.compare("number of consumers", self.consumer_names.len(), self.consumers.len());
        self.routes.audit(&self.consumers, self.hasher(), findings);
    }

    fn audit_totals(&self, findings: &mut Findings) {
        let of_streams = self.streams.values().map(|stream| config_bytes(&stream.row.config));
        let of_consumers = self.consumers.values().map(|consumer| config_bytes(&consumer.row.config));
        findings.compare("memory of configurations", self.config_bytes, of_streams.chain(of_consumers).sum());

        let sum =
            |count: fn(ConsumerCounts) -> usize| self.consumers.values().map(|consumer| count(consumer.counted)).sum();
        findings.compare("open messages of the tenant", self.open, sum(|counted| counted.open));
        findings.compare("pulls of the tenant", self.pulls, sum(|counted| counted.pulls));
        findings.compare("chosen sequences of the tenant", self.chosen, sum(|counted| counted.chosen));
        findings.compare("memory of the tenant's runs", self.run_bytes, sum(|counted| counted.run_bytes));
    }
}

const fn consumer_ids(stream: StreamId) -> RangeInclusive<ConsumerId> {
    ConsumerId { stream, number: 0 }..=ConsumerId { stream, number: u32::MAX }
}

/// Estimates the memory of a stream or consumer in bytes. Lists of short texts take many times the size of their JSON.
pub(in crate::keeper) fn config_bytes(config: &impl Serialize) -> u64 {
    // A typical configuration has up to this much JSON, and takes `BASE_BYTES` of memory.
    const PLAIN_JSON_BYTES: usize = 512;
    const BASE_BYTES: usize = 768;
    // Memory for each further byte of JSON.
    const BYTES_PER_JSON_BYTE: usize = 16;
    let json_bytes = serde_json::to_vec(config).map_or(0, |json| json.len());
    (BASE_BYTES + BYTES_PER_JSON_BYTE * json_bytes.saturating_sub(PLAIN_JSON_BYTES)) as u64
}

/// Returns true if a subject matches one of the filters, or if there are none.
pub(in crate::keeper) fn matches(filters: &[RawFilter], subject: &str) -> bool {
    if filters.is_empty() {
        return true;
    }
    RawName::parse(subject.as_bytes()).is_ok_and(|name| filters.iter().any(|filter| filter.matches(name)))
}
