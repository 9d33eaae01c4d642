//! Loads the state of a tenant's streams and consumers from stored rows, and turns its changes into rows for the next
//! commit.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use glocal_core::jetstream::StatusLine;
use glocal_core::time::Time;

use super::cache::{Deadline, READ_BYTES_PER_COST};
use super::catalog::Stream;
use super::resumption::Revisions;
use crate::Now;
use crate::check::TENANT_KEY;
use crate::clock::{Clock, NANOS_PER_MICRO};
use crate::keeper::Address;
use crate::keeper::consuming::consumer::Consumer;
use crate::keeper::consuming::pull::Pulls;
use crate::keeper::copies::source::Source;
use crate::keeper::{Answer, ConsumerId, Keeper, Owner, STEP_COST, SourceId, StreamId, Target};
use crate::key::{Key, Kind};
use crate::rows::{
    ConsumerRow, OPEN_BLOCK, PositionRow, SourceRow, StateRow, StreamRow, TenantRow, decode_open, encode_open,
};
use crate::store::{KeyRange, ReadError, Row, Rows};

/// Range of the catalog's rows of pending counts, which is not adjacent to its other rows.
const PENDING_ROWS: KeyRange = KeyRange::new(Key::new(Kind::Pending, 0, 0, 0), Key::new(Kind::Summary, 0, 0, 0));

/// Progress of a keeper that reads its catalog and its message ids.
#[derive(Debug)]
pub(in crate::keeper) struct Opening {
    /// Range to read next.
    pub(in crate::keeper) rest: KeyRange,
    /// Pulls that have waited since before a failed commit.
    pulls: BTreeMap<ConsumerId, Pulls>,
    revisions: Revisions,
    /// Rows of states and positions that are expected, but have not been read yet.
    expected: BTreeSet<Key>,
    /// Remaining ranges after damaged session rows, as a stack.
    later: Vec<KeyRange>,
}

impl Opening {
    /// Records a loaded row. Each stream must be followed by its state, and each consumer by its position.
    fn note(&mut self, key: Key) {
        match key.kind {
            Kind::Stream => self.expected.insert(Key { kind: Kind::State, ..key }),
            Kind::Consumer => self.expected.insert(Key { kind: Kind::Position, ..key }),
            _ => self.expected.remove(&key),
        };
    }
}

impl Default for Opening {
    fn default() -> Self {
        let rest = KeyRange::new(TENANT_KEY, Key::new(Kind::Index, 0, 0, 0));
        Self {
            rest,
            pulls: BTreeMap::new(),
            revisions: Revisions::default(),
            expected: BTreeSet::new(),
            later: Vec::new(),
        }
    }
}

impl Keeper {
    /// Returns true if the keeper has read its catalog.
    pub(crate) const fn is_open(&self) -> bool {
        self.opening.is_none()
    }

    fn is_opening_sessions(&self, asked: KeyRange) -> bool {
        !self.is_open() && asked.start.kind == Kind::Session
    }

    /// Skips rows of sessions that cannot be read, so that they do not keep the tenant's streams closed.
    fn skip_damaged_sessions(&mut self, asked: KeyRange, damaged: KeyRange) {
        let Some(opening) = &mut self.opening else { return };
        opening.later.push(KeyRange::new(damaged.end.min(asked.end), asked.end));
        opening.rest = KeyRange::new(asked.start, damaged.start.max(asked.start));
        self.output.damaged.push(damaged.start);
    }

    /// Handles the result of reading the range `asked`. After an error, the caller must call [`Self::reset`].
    pub(crate) fn give(&mut self, asked: KeyRange, result: Result<Rows, ReadError>) -> Result<(), ReadError> {
        let ahead = std::mem::take(&mut self.read_ahead);
        let rows = match result {
            Ok(rows) => rows,
            Err(error) => return self.handle_read_error(asked, error),
        };
        for row in &rows.rows {
            self.cache.cost += STEP_COST + row.value.len() as u64 / READ_BYTES_PER_COST;
        }

        if !self.rebuilds.is_empty() {
            // `step` requests the rows of a rebuild before any others, so these rows belong to the rebuild.
            self.rebuild(Some(rows));
        } else if self.is_open() {
            self.cache_rows(asked, &ahead, rows);
        } else {
            self.continue_opening(asked, rows)?;
        }
        Ok(())
    }

    /// Works around damaged rows if possible. Returns the error otherwise.
    fn handle_read_error(&mut self, asked: KeyRange, error: ReadError) -> Result<(), ReadError> {
        match error {
            ReadError::Damaged(_) | ReadError::Lost(_) if !self.rebuilds.is_empty() => self.rebuild(None),
            ReadError::Damaged(key) if self.is_open() => {
                if !self.cache.give_damaged(key) {
                    return Err(error);
                }
                self.note_damaged(key);
            }
            ReadError::Lost(lost) if self.is_open() => self.note_lost(asked, lost),
            ReadError::Damaged(key) if self.is_opening_sessions(asked) && asked.contains(&key) => {
                self.skip_damaged_sessions(asked, KeyRange::new(key, key.next()));
            }
            ReadError::Lost(lost) if self.is_opening_sessions(asked) => self.skip_damaged_sessions(asked, lost),
            _ => return Err(error),
        }
        Ok(())
    }

    /// Loads rows of the catalog. Then chooses the next range to read, or opens the keeper if none is left.
    fn continue_opening(&mut self, asked: KeyRange, Rows { rows, rest }: Rows) -> Result<(), ReadError> {
        for row in &rows {
            self.load(row).ok_or(ReadError::Damaged(row.key))?;
        }

        if let Some(opening) = &mut self.opening {
            for row in &rows {
                opening.note(row.key);
            }
            // Without its state a stream would use its sequences again, and without its position a consumer would start
            // over.
            if rest.is_empty()
                && let Some(missing) = opening.expected.first()
            {
                return Err(ReadError::Damaged(*missing));
            }
        }

        let next = rest.first().copied().or_else(|| self.opening.as_mut()?.later.pop());
        let next = next.or_else(|| self.catalog_after(asked));
        match (&mut self.opening, next) {
            (Some(opening), Some(next)) => opening.rest = next,
            _ => self.open(),
        }
        Ok(())
    }

    /// Returns the next range of the catalog that can have rows.
    fn catalog_after(&self, read: KeyRange) -> Option<KeyRange> {
        if read.end < PENDING_ROWS.end && !self.catalog.consumers.is_empty() {
            return Some(PENDING_ROWS);
        }
        // A stream without sources may still have the position of a former one.
        if read.end < KeyRange::SOURCES.end && !self.catalog.streams.is_empty() {
            return Some(KeyRange::SOURCES);
        }
        if read.end.kind < Kind::Session && self.sessions.is_some() {
            return Some(KeyRange::SESSIONS);
        }
        None
    }

    /// Loads one row of the catalog. Returns `None` if the row is damaged, or if its owner is missing.
    fn load(&mut self, row: &Row) -> Option<()> {
        let Row { key, value } = row;
        // Rows come in the order of their keys, so a stream or consumer is loaded before the rows that belong to it.
        let stream = StreamId::of(*key);
        match key.kind {
            Kind::Tenant => {
                self.catalog.tenant = TenantRow::decode(value)?;
                let ns = self.catalog.tenant.clock_ns;
                // The wall clock may have gone back while the home was down. Stored times must not lie in the future.
                if ns > self.clock.ns {
                    self.clock = Clock::restore(ns, Now { time: self.now, unix_ns: ns });
                }
            }
            // Without the row of the tenant, numbers would be used twice.
            Kind::Stream if key.stream <= self.catalog.tenant.number => {
                let row: StreamRow = serde_json::from_slice(value).ok()?;
                // Vectors that grew during parsing have spare capacity and fragment the heap. Clones have the exact
                // size.
                let filters = row.config.filters()?.as_slice().into();
                let row = row.clone();
                self.catalog.insert_stream(
                    stream,
                    Stream { is_loaded: true, ..Stream::new(row, filters, StateRow::default()) },
                );
                // The state may have unfinished work, and the stream has no entry in the agenda yet.
                self.agenda.unsettle(stream, 0);
            }
            Kind::Consumer if self.catalog.streams.contains_key(&stream) => {
                let row: ConsumerRow = serde_json::from_slice(value).ok()?;
                let filters = row.config.filters().ok()?;
                let id = ConsumerId::of(*key)?;
                self.catalog.insert_consumer(Consumer::new(id, row, filters, self.now));
                self.agenda.wake(Owner::Consumer(id), self.now);
            }
            Kind::State => self.catalog.streams.get_mut(&stream)?.state = StateRow::decode(value)?,
            Kind::Position => {
                let consumer = self.catalog.consumers.get_mut(&ConsumerId::of(*key)?)?;
                consumer.position = PositionRow::decode(value)?;
            }
            Kind::Open => {
                let consumer = self.catalog.consumers.get_mut(&ConsumerId::of(*key)?)?;
                for (seq, open) in decode_open(value, &self.clock, |count| consumer.lease_end(count, self.now))? {
                    consumer.replace(seq, Some(open));
                }
            }
            Kind::Ids => self.ids.load(*key, value)?,
            Kind::Pending => self.catalog.load_pending(*key, value)?,
            Kind::Source if self.catalog.streams.contains_key(&stream) => {
                let source = Source::new(SourceRow::decode(value)?, self.now);
                self.sources.all.insert(SourceId::of(*key)?, Box::new(source));
            }
            Kind::Session => self.load_session_row(row),
            _ => return None,
        }
        Some(())
    }

    /// Completes the opening after the last row is loaded, and gives the waiting pulls back to their consumers.
    fn open(&mut self) {
        self.ids.charge_all(&mut self.ledger);
        self.open_backlogs();
        // Delivery numbers never repeat, even if the rows come from a backup.
        self.catalog.tenant.delivery = self.catalog.tenant.delivery.max(self.clock.ns / NANOS_PER_MICRO);
        for consumer in self.catalog.consumers.values_mut() {
            consumer.late_floor = self.catalog.tenant.delivery;
            consumer.loaded_ns = self.clock.ns;
            self.catalog.routes.inherit(consumer);
            consumer.forget_chosen();
        }
        self.output.filters_changed = true;

        let Opening { pulls, revisions, .. } = *self.opening.take().unwrap_or_default();
        self.skip_revisions(&revisions);
        for (id, pulls) in pulls {
            match self.catalog.consumer_mut(id) {
                Ok(consumer) => consumer.pulls = pulls,
                // The consumer was created by the commit that has failed, or the rows were replaced.
                Err(_) => {
                    self.output.answers.extend(pulls.queue.iter().map(|pull| pull.end(StatusLine::LeadershipChange)));
                }
            }
        }
        for id in self.catalog.consumers.keys().copied().collect::<Vec<_>>() {
            self.consumers().open_push(id);
        }
        for stream in self.catalog.replicating_streams() {
            // The sites may have changed. After a failure, timed work tries again.
            if self.copies().plan_sources(stream, None).is_err() {
                self.agenda.wake(Owner::Source(SourceId::planner(stream)), self.now);
            }
        }
        self.copies().plan_definitions();
        self.open_sessions();
    }

    pub(crate) fn has_changes(&self) -> bool {
        self.cache.has_changes()
    }

    /// Returns the deadline for the commit of the changes, or `None` without any.
    pub(crate) fn deadline(&self) -> Option<Deadline> {
        if self.has_changes() { Some(self.cache.deadline) } else { None }
    }

    /// Returns true if the changes need a commit of their own.
    pub(crate) fn needs_commit(&self) -> bool {
        self.deadline() > Some(Deadline::NextCommit)
    }

    /// Returns true if no response may be sent before the changes are stored.
    pub(crate) fn has_awaited_changes(&self) -> bool {
        self.cache.deadline == Deadline::BeforeAnswers
    }

    /// Ends the deferral of changes, so that they are committed soon.
    pub(crate) fn end_deferral(&mut self) {
        self.cache.deadline = self.cache.deadline.max(Deadline::Soon);
    }

    /// Returns the ranges to delete and the rows to write. [`Self::committed`] or [`Self::reset`] must precede the next
    /// call.
    pub(crate) fn changes(&mut self) -> (Vec<KeyRange>, Vec<Row>) {
        self.catalog.tenant.clock_ns = self.rescheduling.stored_ns(self.clock.ns);
        self.cache.touch(TENANT_KEY);

        let mut deleted = self.cache.take_cleared();
        let keys = self.cache.begin_commit();
        let mut written = Vec::with_capacity(keys.len());
        for key in keys {
            if let Some(value) = self.value(key) {
                // The step that stored a message was charged for it. The size of other rows is known only now.
                if key.kind != Kind::Message {
                    self.cache.cost += value.len() as u64;
                }
                written.push(Row { key, value });
                continue;
            }
            // No key lies between two messages in sequence, so their deletions join into one range.
            let end = if key.kind.is_sequenced() { Key { a: key.a + 1, ..key } } else { key.next() };
            match deleted.last_mut() {
                Some(last) if last.end == key => last.end = end,
                _ => deleted.push(KeyRange::new(key, end)),
            }
        }
        (deleted, written)
    }

    /// Returns the current value of a row, or `None` if it is deleted.
    fn value(&self, key: Key) -> Option<Bytes> {
        let stream = || self.catalog.streams.get(&StreamId::of(key));
        let consumer = || self.catalog.consumers.get(&ConsumerId::of(key)?).filter(|consumer| !consumer.is_transient);
        let value = match key.kind {
            Kind::Tenant => self.catalog.tenant.encode(),
            Kind::Stream => serde_json::to_vec(&stream()?.row).ok()?,
            Kind::State => stream()?.state.encode(),
            Kind::Consumer => serde_json::to_vec(&consumer()?.row).ok()?,
            Kind::Position => consumer()?.position.encode(),
            Kind::Open => {
                encode_open(consumer()?.open().range(key.b * OPEN_BLOCK..(key.b + 1) * OPEN_BLOCK), &self.clock)
            }
            Kind::Ids => self.ids.encode(key)?,
            Kind::Pending => self.catalog.encode_pending(key)?,
            Kind::Source => self.sources.all.get(&SourceId::of(key)?)?.row.encode(),
            Kind::Session => return self.session_row(key),
            _ => return self.cache.encoded(key),
        };
        // A block without open messages has no row.
        if value.is_empty() { None } else { Some(value.into()) }
    }

    /// Records that the last commit is stored.
    pub(crate) const fn committed(&mut self) {
        self.cache.committed();
        self.stored_ns = self.catalog.tenant.clock_ns;
    }

    /// Discards all state except waiting pulls and listeners, so that the next steps reload the stored rows.
    ///
    /// `lost` holds the responses of a failed commit. A pull that has lost a response can no longer count its messages,
    /// so it is closed with a status that makes clients pull again. Returns these statuses, and the batches that make
    /// sources and mirrors repeat their requests.
    pub(crate) fn reset(&mut self, lost: Vec<Answer>) -> Vec<Answer> {
        let revisions = match &mut self.opening {
            Some(opening) => std::mem::take(&mut opening.revisions),
            None => self.revisions(),
        };
        let (sessions, notices) = self.restart_sessions();
        // Start with a new keeper, and carry over the state that does not come from rows.
        let old = std::mem::replace(self, Self::new(self.quota, self.catalog.secret()));
        self.opening.get_or_insert_default().revisions = revisions;
        self.sites = old.sites;
        self.sessions = sessions;
        self.writers = old.writers.after_reset();
        self.clock = old.clock;
        self.sources = old.sources.after_reset();
        self.gate = old.gate;
        self.budget = old.budget;
        self.flow = old.flow;
        self.flow.forget_windows();
        self.listeners = old.listeners;
        self.listeners.forget_consumers();
        self.agenda.wake(Owner::Tenant, Time::IMMEDIATELY);
        self.requests = old.requests;
        self.output.damaged = old.output.damaged;
        self.refusals = old.refusals;
        self.lost = old.lost;
        // The outbox is dropped, because its messages may have been in the failed commit.
        self.lost.unavailable += old.outbox.messages();

        // The responses that were waiting for the next commit are lost, too.
        let ended = self.interrupted_pulls(lost.into_iter().chain(old.output.answers));

        let runs = old.catalog.consumers.values().filter_map(|consumer| consumer.run.as_ref());
        let interruptions: Vec<_> = runs.flat_map(|run| run.interruption()).collect();
        // The other pulls wait in the opening until their consumers are loaded again.
        let mut pulls = match old.opening {
            // The keeper has not opened since the last reset, so no consumer has got its pulls back.
            Some(opening) => opening.pulls,
            None => {
                let pulled = old.catalog.consumers.into_iter().filter(|(_, consumer)| !consumer.row.config.is_push());
                pulled.map(|(id, consumer)| (id, consumer.pulls)).collect()
            }
        };
        for pulls in pulls.values_mut() {
            pulls.queue.retain(|pull| !ended.contains(&pull.to));
            pulls.wakes_at = Some(Time::IMMEDIATELY);
        }
        self.opening.get_or_insert_default().pulls = pulls;
        ended
            .into_iter()
            .map(|to| Answer::status(to, StatusLine::LeadershipChange.line()))
            .chain(interruptions)
            .chain(notices)
            .collect()
    }

    /// Returns the reply addresses of the pulls that have lost one of these responses.
    fn interrupted_pulls(&self, lost: impl Iterator<Item = Answer>) -> BTreeSet<Address> {
        let mut addresses = BTreeSet::new();
        for answer in lost {
            if answer.is_delivery
            && let Target::Requester { to, shown } = answer.target
    // An info response to a listener is ordered with deliveries, but is neither a message nor a status.
            && (shown.is_some() || !answer.headers.is_empty())
            && !self.listeners.has_subject(&to)
            {
                addresses.insert(to);
            }
        }
        addresses
    }
    /// Resets the keeper, and closes all pulls. Returns their statuses.
    pub(crate) fn close(&mut self) -> Vec<Answer> {
        let mut statuses = self.reset(Vec::new());
        let pulls = std::mem::take(&mut self.opening.get_or_insert_default().pulls);
        statuses
            .extend(pulls.values().flat_map(|pulls| &pulls.queue).map(|pull| pull.end(StatusLine::LeadershipChange)));
        statuses
    }
}
