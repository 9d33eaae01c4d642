//! Enforces the memory limit of a tenant's streams, and reports their usage to the tenant and the operator.

use glocal_core::jetstream::{API_LEVEL, ApiError};
use glocal_core::mqtt::RETAINED_STREAM;
use glocal_core::mqtt::stored::Request;
use glocal_core::outcome::StoreResource;
use serde::Serialize;
use serde_json::{Value, json};

use super::ledger::{AccountId, Resource};
use crate::keeper::copies::source::SOURCE_BYTES;
use crate::keeper::publishing::atomic::Commit;
use crate::keeper::requests::answers::{Page, merged};
use crate::keeper::state::catalog::{Stream, config_bytes};
use crate::keeper::{ConsumerId, Keeper, Operation, Owner, Progress, Quota, StepError, StreamId, done};

/// Estimated memory of one open message, in bytes.
const OPEN_BYTES: u64 = 128;
/// Estimated memory of one chosen sequence of a consumer, in bytes.
const CHOSEN_BYTES: u64 = 24;
/// Estimated memory of one finished delivery, in bytes.
const FINISHED_BYTES: u64 = 48;
/// Estimated memory of one waiting pull, in bytes.
const PULL_BYTES: u64 = 512;
/// Estimated memory of the window of one session, in bytes.
const WINDOW_BYTES: u64 = 64;
/// Number of streams and consumers on a page of metrics.
const METRICS_PAGE_ITEMS: usize = 256;

/// Progress of a request for metrics.
#[derive(Debug, Default)]
pub(in crate::keeper) struct MetricsPage {
    items: Vec<Value>,
}

/// Usage of some tenants together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Totals {
    /// Number of streams.
    pub streams: u64,
    /// Number of consumers.
    pub consumers: u64,
    /// Number of stored messages.
    pub messages: u64,
    /// Size of the stored messages in bytes.
    pub bytes: u64,
    /// Number of publishes that were ever stored.
    pub published: u64,
    /// Number of deliveries ever.
    pub delivered: u64,
    /// Total number of acknowledged messages.
    pub acknowledged: u64,
    /// Total number of dead letters.
    pub dead: u64,
    /// Number of invalid acknowledgements. It is not stored.
    pub stale_acknowledgements: u64,
    /// Number of publishes and acknowledgements that were dropped without a response. It is not stored.
    pub lost: u64,
    /// Estimated memory of configurations, message ids, open messages, open batches and waiting pulls, in bytes.
    pub memory_bytes: u64,
}

/// Numbers of publishes and acknowledgements that were dropped without a response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DropCounts {
    /// Refused publishes without a reply subject, messages of abandoned batches, and refused messages of the store
    /// itself, such as advisories.
    pub refused: u64,
    /// Operations that were dropped because the store was unusable or full.
    pub unavailable: u64,
    /// Copies with QoS 0 for MQTT sessions, and requests to retain a message. The total excludes them.
    pub not_owed: u64,
}

impl DropCounts {
    pub(crate) const fn total(self) -> u64 {
        self.refused + self.unavailable
    }

    pub(in crate::keeper) fn count_refused(&mut self, operation: &Operation) {
        let count = if is_owed(operation) { &mut self.refused } else { &mut self.not_owed };
        *count += 1;
    }

    pub(crate) fn count_unavailable(&mut self, operation: &Operation) {
        let count = if is_owed(operation) { &mut self.unavailable } else { &mut self.not_owed };
        *count += 1;
    }
}

/// Returns true if the store has promised to keep the operation's message, so that dropping it counts as a loss.
fn is_owed(operation: &Operation) -> bool {
    !operation.mqtt.as_deref().is_some_and(Request::is_qos0_publish)
}

impl Keeper {
    /// Adds the tenant's usage to a sum.
    pub(crate) fn add_to(&self, sum: Totals) -> Totals {
        let catalog = &self.catalog;
        let tenant = &self.catalog.tenant;
        Totals {
            streams: sum.streams + catalog.stream_count() as u64,
            consumers: sum.consumers + catalog.consumers.len() as u64,
            messages: sum.messages + tenant.messages,
            bytes: sum.bytes + tenant.bytes,
            published: sum.published + tenant.published,
            delivered: sum.delivered + tenant.delivered,
            acknowledged: sum.acknowledged + tenant.acknowledged,
            dead: sum.dead + tenant.dead,
            stale_acknowledgements: sum.stale_acknowledgements + catalog.stale_acknowledgements,
            lost: sum.lost + self.lost.total(),
            memory_bytes: sum.memory_bytes + self.memory_bytes(),
        }
    }

    /// Returns the estimated memory that the tenant must reserve for this keeper, in bytes.
    pub(crate) fn reserved_bytes(&self) -> u64 {
        // The cache is evicted when it exceeds a quarter of the limit.
        let cached_bytes = self.cache.added_bytes.min(self.memory_bytes_max / 4);
        let held_bytes =
            self.aside.held_bytes + self.held_gets.bytes + self.sources.held_bytes + self.sources.purges.bytes();
        let message_bytes = self.held_payload.len() as u64 + self.outbox.bytes();
        let waiting_bytes = held_bytes + message_bytes + self.flow.len() as u64 * WINDOW_BYTES;
        let listeners_bytes = self.listeners.len() as u64 * PULL_BYTES;
        let reader_bytes = listeners_bytes + self.scan_bytes() + self.session_bytes();
        self.memory_bytes()
            + self.finished_bytes()
            + self.backlogs.bytes()
            + cached_bytes
            + waiting_bytes
            + reader_bytes
    }

    pub(in crate::keeper) fn finished_bytes(&self) -> u64 {
        self.finished.len() as u64 * FINISHED_BYTES
    }

    /// Returns the estimated memory that cannot be freed at will, see [`Totals::memory_bytes`].
    fn memory_bytes(&self) -> u64 {
        let catalog = &self.catalog;
        let message_bytes = catalog.open as u64 * OPEN_BYTES + catalog.chosen as u64 * CHOSEN_BYTES;
        let source_bytes = self.sources.all.len() as u64 * SOURCE_BYTES;
        let config_bytes = catalog.config_bytes + source_bytes + self.definitions.bytes(self.sites.all.len());
        let reader_bytes = catalog.pulls as u64 * PULL_BYTES + catalog.run_bytes as u64;
        let batch_bytes = self.atomic_bytes() + self.fast_batches.bytes();
        config_bytes + self.ids.bytes() + message_bytes + reader_bytes + batch_bytes + self.advisories.bytes()
    }

    /// Returns the memory of the atomic batches that are open or being checked.
    pub(crate) fn atomic_bytes(&self) -> u64 {
        let committing = self.job.as_ref().and_then(|job| job.find_state::<Box<Commit>>());
        self.atomic_batches.bytes() + committing.map_or(0, |commit| commit.bytes())
    }

    /// Returns true if there is memory for more pulls and leases.
    pub(in crate::keeper) fn has_memory(&self) -> bool {
        self.memory_bytes() < self.memory_bytes_max
    }

    /// Checks that there is memory for a configuration or a message id. A quarter of the limit is reserved for pulls
    /// and leases.
    pub(in crate::keeper) fn check_memory(&self, bytes: u64) -> Result<(), ApiError> {
        if self.memory_bytes() + bytes < self.memory_bytes_max / 4 * 3 { Ok(()) } else { Err(ApiError::no_memory()) }
    }

    /// Checks that there is memory for a publisher's message id or batch. Publishers with low usage may use an extra
    /// eighth of the memory, so another publisher's flood of ids does not lock them out.
    pub(in crate::keeper) fn check_publisher_memory(
        &mut self,
        publisher: AccountId,
        bytes: u64,
    ) -> Result<(), ApiError> {
        let Err(error) = self.check_memory(bytes) else { return Ok(()) };
        // The general limit is six eighths. Publishers may fill a seventh eighth, and their shares are computed from a
        // quarter of the memory.
        let eighth = self.memory_bytes_max / 8;
        let extended_bytes_max = 7 * eighth;
        let shared_bytes = 2 * eighth;
        if let Some(free) = extended_bytes_max.checked_sub(self.memory_bytes() + bytes)
            && self.ledger.fits_share_or_free(publisher, Resource::Publishes, bytes, free, shared_bytes)
        {
            return Ok(());
        }
        let is_within_share = self.is_within_share(publisher, Resource::Publishes, bytes, shared_bytes);
        self.refuse_account(publisher, StoreResource::StreamMemory, is_within_share);
        Err(error)
    }

    /// Checks that there is memory to open this many messages at once.
    pub(in crate::keeper) fn check_open_memory(&self, messages: usize) -> Result<(), ApiError> {
        if messages == 0 { Ok(()) } else { self.check_memory(messages as u64 * OPEN_BYTES) }
    }

    /// Checks that a configuration that replaces `old_bytes` fits into memory, onto the disk and into a response.
    pub(in crate::keeper) fn check_config(&self, config: &impl Serialize, old_bytes: u64) -> Result<(), ApiError> {
        if serde_json::to_vec(config).is_ok_and(|json| json.len() > self.page_bytes()) {
            return Err(ApiError::message_too_large());
        }
        match config_bytes(config).saturating_sub(old_bytes) {
            0 => Ok(()),
            // The remaining space of a full disk is reserved for acknowledgements and deletions.
            _ if self.is_full => Err(ApiError::no_storage()),
            more => self.check_memory(more),
        }
    }

    /// Returns the response to JetStream's request for account information.
    pub(in crate::keeper) fn account_info(&self) -> Value {
        let usage = self.add_to(Totals::default());
        let quota = &self.quota;
        let info = json!({
            "memory": 0, "storage": self.used_bytes(), "reserved_memory": 0, "reserved_storage": 0,
            "streams": usage.streams, "consumers": usage.consumers,
            "limits": {
                "max_memory": quota.bytes, "max_storage": quota.bytes, "max_streams": quota.streams,
                "max_consumers": quota.consumers, "max_ack_pending": -1, "memory_max_stream_bytes": -1,
                "storage_max_stream_bytes": -1, "max_bytes_required": false,
            },
            "api": { "level": API_LEVEL, "total": self.requests.total, "errors": self.requests.refused },
        });
        let has_sites = self.site().is_some() || !self.sites.all.is_empty();
        let domain = if has_sites { Some(self.store_name()) } else { None };
        merged(info, json!({ "domain": domain }))
    }

    /// Returns the tenant's totals, with the limits and features of its store.
    pub(in crate::keeper) fn usage(&self) -> Value {
        let Quota { bytes, streams, consumers, .. } = self.quota;
        let retained = self.catalog.stream_id(RETAINED_STREAM).and_then(|stream| self.state(stream)).ok();
        let limits = json!({
            "bytes": bytes, "streams": streams, "consumers": consumers,
            "queued_bytes": self.reserved_by_queues(), "retained_bytes": self.reserved_by_retained(),
        });
        let further = json!({
            "used_bytes": self.used_bytes(),
            "queued_bytes": self.queued_bytes(),
            "retained_bytes": retained.map_or(0, |state| state.bytes),
            "quarantined_bytes": self.catalog.quarantined_bytes(),
            "has_confined_sites": self.sites.confinement.is_some(),
            "limits": limits,
            // Commands of 0.11.0 test for these keys.
            "at_sites": true, "changes": true, "schedules_key": true,
        });
        merged(json!(self.add_to(Totals::default())), further)
    }

    /// Returns one page of figures: each stream, followed by its consumers. Each item takes one step or more.
    pub(in crate::keeper) fn metrics(&mut self, offset: usize) -> Result<Progress<Value>, StepError> {
        self.job().may_step_aside = true;
        let listed = self.job().state::<MetricsPage>().items.len();
        let total = self.catalog.stream_count() + self.catalog.consumers.len();
        let index = offset.min(total) + listed;
        let next = if listed < METRICS_PAGE_ITEMS { self.listed_owners().nth(index) } else { None };
        // Skipping to the index costs about half a visit for each item.
        self.cache.visit(index / 2);

        let item = match next {
            Some(Owner::Stream(id)) => self.stream_figures(id)?,
            Some(Owner::Consumer(id)) => done!(self.consumer_figures(id)?),
            _ => {
                let items = std::mem::take(&mut self.job().state::<MetricsPage>().items);
                let page = Page { total, offset, limit: METRICS_PAGE_ITEMS };
                return Ok(Progress::Done(self.page("metrics", page, items.into_iter())));
            }
        };
        let job = self.job();
        job.state::<MetricsPage>().items.push(item);
        // The next item starts its own searches.
        job.forget_searches();
        Ok(Progress::More)
    }

    /// Returns each stream that is not deleted, followed by its consumers.
    fn listed_owners(&self) -> impl Iterator<Item = Owner> {
        let streams = self.catalog.streams.iter().filter(|(_, stream)| stream.row.is_visible());
        streams.flat_map(|(&id, _)| {
            let consumers = self.catalog.consumers_of(id).map(|consumer| Owner::Consumer(consumer.id));
            std::iter::once(Owner::Stream(id)).chain(consumers)
        })
    }

    fn stream_figures(&self, id: StreamId) -> Result<Value, ApiError> {
        let stream = self.catalog.stream(id)?;
        let state = &stream.state;
        Ok(json!({
            "stream": stream.row.config.name,
            "messages": state.messages,
            "bytes": state.bytes,
            "oldest_age": self.age_ns(stream, state.first_ns),
        }))
    }

    fn consumer_figures(&mut self, id: ConsumerId) -> Result<Progress<Value>, StepError> {
        done!(self.rescan_chosen(id)?);
        let oldest_ns = match self.catalog.consumer(id)?.first_live() {
            Some((seq, _)) => self.entry(id.stream, *seq)?.map(|entry| entry.ns),
            None => done!(self.consumers().next_match(id)?).map(|entry| entry.ns),
        };

        let consumer = self.catalog.consumer(id)?;
        Ok(Progress::Done(json!({
            "stream": self.catalog.stream(id.stream)?.row.config.name,
            "consumer": consumer.row.config.name,
            "pending": consumer.pending(),
            "oldest_age": self.age_ns(self.catalog.stream(id.stream)?, oldest_ns.unwrap_or(0)),
            "open": consumer.unacknowledged(),
            "held": consumer.phases.held.len(),
            "redelivered": consumer.phases.redelivered,
            "dead": consumer.phases.dead.len(),
        })))
    }

    /// Returns the age of a message with this timestamp. The timestamp 0 means that there is no message, and gives 0.
    const fn age_ns(&self, stream: &Stream, ns: u64) -> u64 {
        if ns == 0 { 0 } else { self.clock.ns.saturating_sub(stream.age_start_ns(&self.clock, ns)) }
    }
}
