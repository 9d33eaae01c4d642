//! Attributes a site's *backlog* to its writers. The backlog consists of the messages in the site's marked logs that
//! the home has not collected yet. The goal is that one device that floods during an outage cannot block the other
//! devices.
//!
//! Each writer has a *reserve*, equal to the amount that it wrote in the last day. A writer is *greedy* if its backlog
//! is above the average of all writers. A greedy writer is refused before the site is full, so that the reserves of
//! writers with a far smaller backlog stay free. These reserves take at most a quarter of the site. If all writers are
//! equal, or there is only one, nothing is reserved.
//!
//! Among many small writers, a large one such as a camera is immediately above the average. It may still use the
//! reserve that a flood has left for it, up to the amount that the home has collected from it in the last day.
//!
//! Stored messages do not record their writers. Each log therefore divides its backlog into a few *parts*, each with a
//! byte count for each writer, and credits a part when the home has collected all of it. The log's row saves the counts
//! for the next start. The row is rewritten when an eighth of a writer's bytes is unsaved. A reserve is a seventh
//! larger than its count, which compensates for that loss after a crash.

use std::collections::{BTreeMap, VecDeque};

use glocal_core::jetstream::ApiError;
use glocal_core::time::Time;

use super::ledger::{AccountId, Ledger, Resource};
use crate::config::{Discard, limit};
use crate::keeper::{ConsumerId, Keeper, StreamId};
use crate::key::Kind;
use crate::limits::{BACKLOG_EXCESS_FACTOR, RESERVE_PERIOD_NS, RESERVE_PERIODS};
use crate::rows::Written;

/// Maximum number of writers that a site tracks for one tenant. Further writers have no reserve, and share one account.
const BACKLOG_WRITERS_MAX: usize = 16_384;
/// Maximum number of parts into which a site divides the uncollected messages of one stream. It credits a part when the
/// home has all of it.
const BACKLOG_PARTS_MAX: usize = 16;
/// Time for which a site waits before it stores the counts of a stream's writers again, in milliseconds for each
/// writer. A thousand writers then cost about 4 kB/s while their counts grow quickly.
const RESERVE_SAVE_MS_PER_WRITER: u64 = 10;
/// Number of writers of a stream up to which a site stores the counts without that delay.
const RESERVE_SAVED_AT_ONCE_MAX: usize = 64;

/// Estimated memory of one writer of one log, with its account and its entries in the parts, in bytes.
const WRITER_BYTES: u64 = 640;
/// The row is also written whenever a log has grown by the site's capacity divided by this number.
const SAVES_PER_CAPACITY: u64 = 64;
/// The row is written when a writer's unsaved bytes exceed its daily bytes divided by this number.
const UNSAVED_DIVISOR: u64 = 8;
/// Reserves take at most the tightest limit of a stream divided by this number.
const RESERVES_DIVISOR: u64 = 4;
/// Cost of updating one log, in visited items.
const UPDATE_VISITS: usize = 4;

/// Backlogs of a site's marked logs.
#[derive(Debug, Default)]
pub(in crate::keeper) struct Backlogs {
    logs: BTreeMap<StreamId, Log>,
}

#[derive(Debug, Default)]
struct Log {
    writers: BTreeMap<AccountId, Writer>,
    /// The oldest part comes first.
    parts: VecDeque<Part>,
    /// Consumer through which the home collects the log. It is cached, because a search would visit all consumers of
    /// the log for each message.
    collector: Option<ConsumerId>,
    /// Number of the current period since 1970.
    period: u64,
    /// Bytes appended to the log since its row was written.
    unsaved_bytes: u64,
    /// True if the row should be written, at [`Self::next_save`] or later.
    is_outdated: bool,
    next_save: Time,
}

#[derive(Clone, Copy, Debug, Default)]
struct Writer {
    /// Bytes written in each period, starting with the current one.
    periods: [u64; RESERVE_PERIODS],
    /// Bytes that are not saved in the log's row yet.
    unsaved_bytes: u64,
}

#[derive(Debug, Default)]
struct Part {
    last_seq: u64,
    bytes: u64,
    writers: BTreeMap<AccountId, u64>,
}

impl Writer {
    fn day_bytes(&self) -> u64 {
        self.periods.iter().sum()
    }

    fn reserve_bytes(&self) -> u64 {
        reserve_for(self.day_bytes())
    }
}

impl Backlogs {
    /// Returns the estimated memory in bytes.
    pub(in crate::keeper) fn bytes(&self) -> u64 {
        self.writer_count() as u64 * WRITER_BYTES
    }

    fn writer_count(&self) -> usize {
        self.logs.values().map(|log| log.writers.len()).sum()
    }

    /// Charges all backlogs and reserves to a ledger that does not contain them yet.
    pub(in crate::keeper) fn charge_all(&self, ledger: &mut Ledger) {
        for (account, resource, bytes) in self.logs.values().flat_map(Log::charges) {
            ledger.charge(account, resource, bytes);
        }
    }
}

impl Log {
    /// Restores a log from the counts in its row. Each count is capped at `bytes_max`, so that an imported row cannot
    /// make a sum overflow.
    fn load(row: &Written, bytes_max: u64) -> Self {
        let mut log = Self { period: row.period, ..Self::default() };
        let mut part = Part { last_seq: row.seq, ..Part::default() };
        for &(account, backlog_bytes, periods) in row.writers.iter().take(BACKLOG_WRITERS_MAX) {
            let periods = periods.map(|bytes| bytes.min(bytes_max));
            log.writers.insert(AccountId(account), Writer { periods, unsaved_bytes: 0 });
            part.writers.insert(AccountId(account), backlog_bytes.min(bytes_max));
        }
        part.bytes = part.writers.values().sum();
        log.parts.push_back(part);
        log
    }

    fn charges(&self) -> impl Iterator<Item = (AccountId, Resource, u64)> {
        let reserves = self.writers.iter().map(|(id, writer)| (*id, Resource::Reserve, writer.reserve_bytes()));
        let backlogs = self.parts.iter().flat_map(|part| &part.writers);
        reserves.chain(backlogs.map(|(id, bytes)| (*id, Resource::Backlog, *bytes)))
    }

    fn backlog_of(&self, account: AccountId) -> u64 {
        self.parts.iter().filter_map(|part| part.writers.get(&account)).sum()
    }

    /// Credits the parts that end at a sequence or before it.
    fn credit_until(&mut self, seq: u64, ledger: &mut Ledger) {
        let count = self.parts.iter().take_while(|part| part.last_seq <= seq).count();
        for (account, bytes) in self.parts.drain(..count).flat_map(|part| part.writers) {
            ledger.credit(account, Resource::Backlog, bytes);
        }
    }

    /// Advances to `period`, and removes the writers that then have neither a reserve nor a backlog.
    fn age(&mut self, period: u64, ledger: &mut Ledger) {
        let passed = usize::try_from(period.saturating_sub(self.period)).unwrap_or(usize::MAX).min(RESERVE_PERIODS);
        // If the clock was ahead and has been corrected, counting continues from the corrected period.
        self.period = period;
        if passed == 0 {
            return;
        }
        let Self { writers, parts, .. } = self;
        writers.retain(|account, writer| {
            let old_bytes = writer.reserve_bytes();
            writer.periods.rotate_right(passed);
            writer.periods.iter_mut().take(passed).for_each(|bytes| *bytes = 0);
            ledger.transfer(Resource::Reserve, (*account, old_bytes), (*account, writer.reserve_bytes()));
            writer.day_bytes() > 0 || parts.iter().any(|part| part.writers.contains_key(account))
        });
    }

    fn add(&mut self, account: AccountId, seq: u64, bytes: u64, capacity_bytes: u64, ledger: &mut Ledger) {
        // A part that keeps growing is never fully collected, so the oldest part must not receive new messages.
        let is_large = self.parts.back().is_some_and(|part| part.bytes >= capacity_bytes / BACKLOG_PARTS_MAX as u64);
        if self.parts.len() < 2 || (is_large && self.parts.len() < BACKLOG_PARTS_MAX) {
            self.parts.push_back(Part::default());
        }
        if let Some(part) = self.parts.back_mut() {
            part.last_seq = seq;
            part.bytes += bytes;
            *part.writers.entry(account).or_default() += bytes;
            ledger.charge(account, Resource::Backlog, bytes);
        }

        let writer = self.writers.entry(account).or_default();
        let old_bytes = writer.reserve_bytes();
        let [running, ..] = &mut writer.periods;
        *running += bytes;
        writer.unsaved_bytes += bytes;
        ledger.charge(account, Resource::Reserve, writer.reserve_bytes() - old_bytes);

        self.unsaved_bytes += bytes;
        self.is_outdated |= writer.unsaved_bytes > writer.day_bytes() / UNSAVED_DIVISOR;
        self.is_outdated |= self.unsaved_bytes > capacity_bytes / SAVES_PER_CAPACITY;
    }

    /// Returns the counts for the row, if it is time to write them.
    fn save(&mut self, seq: u64, now: Time) -> Option<Written> {
        if !self.is_outdated || now < self.next_save {
            return None;
        }
        self.is_outdated = false;
        self.unsaved_bytes = 0;
        self.writers.values_mut().for_each(|writer| writer.unsaved_bytes = 0);
        if self.writers.len() > RESERVE_SAVED_AT_ONCE_MAX {
            self.next_save = now.plus_millis(self.writers.len() as u64 * RESERVE_SAVE_MS_PER_WRITER);
        }
        let writers = self.writers.iter().map(|(id, writer)| (id.0, self.backlog_of(*id), writer.periods));
        Some(Written { seq, period: self.period, writers: writers.collect() })
    }
}

impl Keeper {
    /// Reads the counts of the marked logs from their rows.
    pub(in crate::keeper) fn open_backlogs(&mut self) {
        /// Cap for a stored count. It is far more than a site holds, and small enough to sum over all writers.
        const COUNT_BYTES_MAX: u64 = 1 << 40;
        let mut writers_left = BACKLOG_WRITERS_MAX;
        for (id, stream) in self.catalog.streams.iter().filter(|(id, _)| self.catalog.marked.contains(id)) {
            if writers_left == 0 {
                break;
            }
            let Some(row) = &stream.row.written else { continue };
            let log = Log::load(row, COUNT_BYTES_MAX);
            writers_left = writers_left.saturating_sub(log.writers.len());
            self.backlogs.logs.insert(*id, log);
        }
        self.backlogs.charge_all(&mut self.ledger);
    }

    /// Charges an appended message to its writer, if the home has yet to collect it.
    #[inline]
    pub(in crate::keeper) fn charge_backlog(&mut self, id: StreamId, writer: AccountId, seq: u64, bytes: u64) {
        if writer != AccountId::NOBODY && self.site().is_some() && self.catalog.marked.contains(&id) {
            self.charge_marked(id, writer, seq, bytes);
        }
    }

    fn charge_marked(&mut self, id: StreamId, writer: AccountId, seq: u64, bytes: u64) {
        self.update_backlog(id);
        let is_known = self.backlogs.logs.get(&id).is_some_and(|log| log.writers.contains_key(&writer));
        if !is_known {
            self.update_backlogs();
        }
        let has_capacity = is_known || self.backlogs.writer_count() < BACKLOG_WRITERS_MAX;
        let account = if has_capacity { writer } else { AccountId::NOBODY };
        let capacity_bytes = self.capacity_bytes();
        let period = self.clock.ns / RESERVE_PERIOD_NS;
        let log = self.backlogs.logs.entry(id).or_insert_with(|| Log { period, ..Log::default() });
        log.add(account, seq, bytes, capacity_bytes, &mut self.ledger);

        let Some(written) = log.save(seq, self.now) else { return };
        let Some(stream) = self.catalog.streams.get_mut(&id) else { return };
        stream.row.written = Some(Box::new(written));
        self.cache.touch(id.key(Kind::Stream, 0, 0));
    }

    fn update_backlogs(&mut self) {
        for id in Vec::from_iter(self.backlogs.logs.keys().copied()) {
            self.update_backlog(id);
        }
    }

    /// Credits a log's collected and deleted messages, and removes writes older than a day from the reserves.
    fn update_backlog(&mut self, id: StreamId) {
        self.cache.visit(UPDATE_VISITS);
        let marked_stream = if self.catalog.marked.contains(&id) { self.catalog.streams.get(&id) } else { None };
        let Some(stream) = marked_stream else {
            let removed = self.backlogs.logs.remove(&id);
            for (account, resource, bytes) in removed.iter().flat_map(Log::charges) {
                self.ledger.credit(account, resource, bytes);
            }
            return;
        };
        let known = self.backlogs.logs.get(&id).and_then(|log| self.catalog.consumers.get(&log.collector?));
        let collector = known.map(Box::as_ref).or_else(|| self.catalog.collector_of(id));
        let (collector, confirmed) = match collector {
            Some(consumer) => (Some(consumer.id), consumer.position.looked),
            None => (None, 0),
        };
        let collected_or_deleted = confirmed.max(stream.state.first.saturating_sub(1));
        let Some(log) = self.backlogs.logs.get_mut(&id) else { return };
        log.collector = collector;
        log.credit_until(collected_or_deleted, &mut self.ledger);
        log.age(self.clock.ns / RESERVE_PERIOD_NS, &mut self.ledger);
    }

    /// Refuses a message for any stream of a site if it would use the reserve of other writers.
    ///
    /// Otherwise returns the number of bytes by which the message may exceed the quota. MQTT sessions also queue the
    /// refused messages of a greedy writer, and these queues would use up the reserves. The queues therefore do not
    /// count against a writer with a far smaller backlog.
    #[inline]
    pub(in crate::keeper) fn check_reserve(
        &mut self,
        id: StreamId,
        writer: AccountId,
        bytes: u64,
    ) -> Result<u64, ApiError> {
        if self.backlogs.logs.is_empty() { Ok(0) } else { self.check_backlog(id, writer, bytes) }
    }

    fn check_backlog(&mut self, id: StreamId, writer: AccountId, bytes: u64) -> Result<u64, ApiError> {
        let Headroom { free_bytes, reserve_bytes_max } = self.headroom(id)?;
        if free_bytes >= reserve_bytes_max.saturating_add(bytes) {
            return Ok(0);
        }
        self.update_backlogs();
        self.cache.visit(self.ledger.accounts().len());
        let own_bytes = if writer == AccountId::NOBODY { 0 } else { self.ledger.held(writer, Resource::Backlog) };
        let WriterTotals { writers, largest_bytes, reserve_bytes, unused_bytes } =
            WriterTotals::of(&self.ledger, own_bytes);

        // When a disk is nearly full, the capacity estimate is too coarse to protect a small reserve from a flood.
        let is_limited_by_disk = self.capacity_bytes() < self.quota.bytes && own_bytes > reserve_bytes_max;
        // The reserves may add up to more than their limit. One writer therefore gets at most half of the limit, and
        // its last quarter is kept for small writers.
        let own_reserve_bytes = earned_bytes(self.ledger.held(writer, Resource::Reserve), own_bytes);
        let is_within_reserve = own_bytes + bytes <= own_reserve_bytes.min(reserve_bytes_max / 2);
        let kept_bytes = if is_limited_by_disk {
            reserve_bytes_max
        } else if is_within_reserve && far_exceeds(largest_bytes, own_bytes) {
            unused_bytes.min(reserve_bytes_max / 4)
        } else {
            reserve_bytes.min(reserve_bytes_max)
        };
        let is_greedy = own_bytes > self.ledger.total(Resource::Backlog) / writers.max(1);
        if is_greedy && reserve_bytes > 0 && free_bytes < kept_bytes + bytes {
            self.refuse_greedy(id);
            let description = format!(
                "{own_bytes} bytes of this client wait for the home, and the rest of the site is kept for its other writers: \
                 try again when the home has collected them"
            );
            return Err(ApiError { description, ..ApiError::resource_limits() });
        }
        Ok(if far_exceeds(largest_bytes, own_bytes) { self.queued_bytes() } else { 0 })
    }

    /// Returns the headroom under the tightest limit of a stream: the site's capacity, or the `max_bytes` of a marked
    /// log.
    fn headroom(&self, id: StreamId) -> Result<Headroom, ApiError> {
        let of_site = Headroom::new(self.capacity_bytes(), self.used_bytes());
        let stream = self.catalog.stream(id)?;
        let refuses = stream.row.config.discard == Discard::New && self.catalog.marked.contains(&id);
        if refuses && let Some(max_bytes) = limit(stream.row.config.max_bytes) {
            return Ok(Headroom::new(max_bytes, stream.limited_bytes()).min(of_site));
        }
        Ok(of_site)
    }
}

/// Free space under one limit. The order of the fields makes the tightest limit the smallest value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Headroom {
    free_bytes: u64,
    /// Maximum size of all reserves together.
    reserve_bytes_max: u64,
}

impl Headroom {
    const fn new(limit_bytes: u64, used_bytes: u64) -> Self {
        Self { free_bytes: limit_bytes.saturating_sub(used_bytes), reserve_bytes_max: limit_bytes / RESERVES_DIVISOR }
    }
}

/// Totals over a site's writers, from the view of one writer.
#[derive(Debug, Default)]
struct WriterTotals {
    /// Number of writers with a backlog or a reserve.
    writers: u64,
    /// Largest backlog of any writer.
    largest_bytes: u64,
    /// Reserves of the writers whose backlog is far smaller than that of the one writer.
    reserve_bytes: u64,
    /// Earned part of those reserves that their writers do not use yet.
    unused_bytes: u64,
}

impl WriterTotals {
    /// Sums the accounts for a writer with a backlog of `own_bytes`.
    fn of(ledger: &Ledger, own_bytes: u64) -> Self {
        let mut totals = Self::default();
        for (other, account) in ledger.accounts() {
            let backlog = account.held(Resource::Backlog);
            let reserve = account.held(Resource::Reserve);
            totals.writers += u64::from(backlog + reserve > 0);
            totals.largest_bytes = totals.largest_bytes.max(backlog);
            if other != AccountId::NOBODY && far_exceeds(own_bytes, backlog) {
                totals.reserve_bytes += reserve;
                totals.unused_bytes += earned_bytes(reserve, backlog).saturating_sub(backlog);
            }
        }
        totals
    }
}

/// Returns a writer's reserve. The extra seventh compensates for the eighth of its count that a crash can lose.
const fn reserve_for(written_bytes: u64) -> u64 {
    written_bytes + written_bytes / (UNSAVED_DIVISOR - 1)
}

/// Returns the part of a reserve that comes from collected messages. A writer cannot raise it during an outage.
const fn earned_bytes(reserve_bytes: u64, backlog_bytes: u64) -> u64 {
    reserve_bytes.saturating_sub(reserve_for(backlog_bytes))
}

const fn far_exceeds(bytes: u64, other_bytes: u64) -> bool {
    bytes / BACKLOG_EXCESS_FACTOR > other_bytes
}
