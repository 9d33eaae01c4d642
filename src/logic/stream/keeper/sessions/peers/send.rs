//! Sends the MQTT messages that are queued for another store of the tenant. It responds to that store's requests with
//! batches, within a flow control window.

use std::collections::VecDeque;

use glocal_core::count::Drop as DropReason;
use glocal_core::jetstream::ApiError;
use glocal_core::limits::{METERED_LINGER_MS, METERED_LINGER_SLACK_MS, REPLICATION_WINDOW_BYTES_MAX};
use glocal_core::name::{Class, SiteName};
use glocal_core::time::Time;

use super::super::entry::{ForPeer, Item, Loss};
use super::super::queues::ReadEntry;
use super::super::{Number, Sessions};
use super::is_peer;
use super::wire::{Entry, PeerBatch, Request};
use crate::clock::NANOS_PER_MILLI;
use crate::keeper::state::cache::READ_BYTES_PER_COST;
use crate::keeper::{Address, Answer, Keeper, MissingRows, Operation, Progress, StepError, done};
use crate::limits::{
    COPY_BATCH_BYTES, COPY_BATCH_ITEMS_MAX, COPY_IDLE_MS, COPY_LINGER_MS, COPY_PART_BYTES, MQTT_PEER_IDLE_MS_MAX,
    MQTT_PEER_LOSSY_MS_MAX,
};
use crate::protocol::Packer;

/// Smallest window of a peer session, in bytes: half a second of a link with 256 kbit/s.
const MQTT_PEER_WINDOW_BYTES_MIN: u64 = 16 * 1024;
/// Growth of the round-trip time at which the window of a peer session shrinks, in milliseconds.
const MQTT_PEER_DELAY_MS_MAX: u64 = 500;
/// Age at which a congested peer session drops messages with [`Loss::Plain`], in milliseconds.
const MQTT_PEER_PLAIN_MS_MAX: u64 = 10_000;

/// Window of a new run, in bytes.
const INITIAL_WINDOW_BYTES: u64 = 2 * MQTT_PEER_WINDOW_BYTES_MIN;
/// Round-trip time before the first measurement, in milliseconds. It exceeds any real one, but cannot overflow a sum.
const UNMEASURED_MS: u64 = u32::MAX as u64;
/// Work of adding one entry to a batch, in visits (see `Cache::visit`).
const ENTRY_VISITS: usize = 4;
const MICROS_PER_MILLI: u64 = 1000;
/// Batch that the peer has not confirmed.
#[derive(Clone, Copy, Debug)]
struct Unconfirmed {
    /// Position after the batch.
    until: u64,
    sent_at: Time,
}

/// Bytes appended to a queue and confirmed from it, in the current period of [`MQTT_PEER_LOSSY_MS_MAX`].
#[derive(Clone, Copy, Debug, Default)]
struct Trend {
    since: Time,
    appended_bytes: u64,
    confirmed_bytes: u64,
    /// True if more bytes were appended than confirmed in the previous period.
    is_growing: bool,
}

/// Run in which a peer reads the queue.
#[derive(Debug)]
pub(super) struct Sending {
    run: u64,
    to: Address,
    began: Time,
    /// The peer has all entries before this sequence.
    pub(super) confirmed: u64,
    /// See [`Request::lost_until`].
    pub(super) lost_until: u64,
    /// Position of the peer after the last batch.
    position: u64,
    unconfirmed: VecDeque<Unconfirmed>,
    /// Maximum number of unconfirmed bytes.
    pub(super) window: u64,
    /// Shortest time from a batch to its confirmation, in milliseconds.
    fastest_ms: u64,
    /// Time before which the window does not shrink again.
    shrinks_at: Time,
    /// Time before which only a full batch is sent.
    lingers_until: Time,
    /// Longest time for which a site on a metered edge gathers messages after a batch, in milliseconds; otherwise 0.
    gather_ms: u64,
    /// End of the current gathering period.
    gathers_until: Time,
    /// Time of the last batch, even if it was empty.
    sent_at: Time,
    /// True if the peer waits for a batch, even an empty one.
    owes_batch: bool,
    trend: Trend,
    /// Compressor, or `None` if the peer does not accept packed batches.
    packer: Option<Packer>,
}

impl Trend {
    fn advance(&mut self, now: Time) {
        if now >= self.since.plus_millis(MQTT_PEER_LOSSY_MS_MAX) {
            *self = Self { since: now, is_growing: self.appended_bytes > self.confirmed_bytes, ..Self::default() };
        }
    }
}

impl Sending {
    /// Starts the run that a request names. `confirmed` is the position that the request confirms, and
    /// `confirmed_before` the highest one that the peer had confirmed earlier.
    fn new(keeper: &Keeper, request: &Request<'_>, to: Address, confirmed: u64, confirmed_before: u64) -> Self {
        let now = keeper.now;
        // Only a site gathers messages, so that commands from the home to a site's devices never wait.
        let gathers = keeper.site().is_some() && keeper.sources.is_metered(None);
        Self {
            run: request.run,
            to,
            began: now,
            confirmed,
            lost_until: if request.position < confirmed_before { confirmed_before } else { 0 },
            position: request.position,
            unconfirmed: VecDeque::new(),
            window: INITIAL_WINDOW_BYTES,
            fastest_ms: UNMEASURED_MS,
            shrinks_at: now,
            lingers_until: now,
            gather_ms: if gathers { METERED_LINGER_MS + METERED_LINGER_SLACK_MS } else { 0 },
            gathers_until: now,
            sent_at: now,
            owes_batch: true,
            trend: Trend { since: now, ..Trend::default() },
            packer: if request.takes_packed { Some(Packer::default()) } else { None },
        }
    }

    /// Records a new entry of the queue, and ends the gathering period if the entry must not wait.
    pub(super) fn note_appended(&mut self, bytes: u64, is_message: bool, now: Time) {
        // The live copy of a message is sent now, and a batch that is nearly due can share its packet.
        let is_nearly_due = now.plus_millis(2 * METERED_LINGER_SLACK_MS) >= self.gathers_until;
        // Control entries are never delayed, because a new subscription waits for the response to its filter.
        if is_nearly_due || !is_message {
            self.gathers_until = now;
        }
        self.trend.advance(now);
        self.trend.appended_bytes += bytes;
    }

    /// Returns the time for which the oldest batch has waited for its confirmation, in milliseconds.
    pub(super) fn waited_ms(&self, now: Time) -> u64 {
        self.unconfirmed.front().map_or(0, |batch| now.micros_since(batch.sent_at) / MICROS_PER_MILLI)
    }

    /// Returns the time of the next probe: a batch, possibly empty, that follows an unconfirmed one. Without it, a peer
    /// that rests behind a metered edge would not notice the loss of a batch or of its own confirmation. The pause
    /// between probes doubles.
    pub(super) fn probes_at(&self) -> Option<Time> {
        let pause_ms = self.waited_ms(self.sent_at).clamp(2 * COPY_IDLE_MS, MQTT_PEER_IDLE_MS_MAX);
        if self.unconfirmed.is_empty() { None } else { Some(self.sent_at.plus_millis(pause_ms)) }
    }

    /// Adapts the window after a confirmation of `bytes`. The window grows if it was well used, and halves when the
    /// round-trip time shows that batches are queueing on the link.
    fn confirm(&mut self, bytes: u64, was_full: bool, now: Time) {
        self.trend.confirmed_bytes += bytes;
        let count = self.unconfirmed.partition_point(|batch| batch.until <= self.confirmed);
        let Some(last) = self.unconfirmed.drain(..count).next_back() else { return };
        let took_ms = now.micros_since(last.sent_at) / MICROS_PER_MILLI;
        self.fastest_ms = self.fastest_ms.min(took_ms);
        if took_ms <= self.fastest_ms + MQTT_PEER_DELAY_MS_MAX {
            self.window = (self.window + if was_full { bytes } else { 0 }).min(REPLICATION_WINDOW_BYTES_MAX as u64);
        } else if now >= self.shrinks_at {
            self.window = (self.window / 2).max(MQTT_PEER_WINDOW_BYTES_MIN);
            self.shrinks_at = now.plus_millis(took_ms);
        }
    }

    /// Compresses a batch if possible, and sends it in parts.
    fn transmit(&mut self, keeper: &mut Keeper, mut batch: PeerBatch) {
        keeper.cache.cost += batch.entries.len() as u64 / READ_BYTES_PER_COST;
        let mut is_packed = false;
        if keeper.quota.compresses
            && let Some(packer) = &mut self.packer
        {
            if let Some(packed) = packer.pack(&batch.entries) {
                batch.entries = packed.into();
                is_packed = true;
            }
            keeper.cache.cost += packer.take_cost();
        }
        // The window is small on a slow link, where a large message must not be sent in one piece.
        let part_bytes = usize::try_from(self.window / 2).unwrap_or(usize::MAX).max(COPY_PART_BYTES);
        let sent_ms = keeper.now.as_millis();
        for part in batch.split(self.run, is_packed, sent_ms, part_bytes.min(keeper.quota.payload_bytes as usize)) {
            keeper.output.answers.push(Answer { is_delivery: true, ..Answer::plain(self.to.clone(), part) });
        }
    }

    /// Returns true if a message of this age is dropped because the link is too slow. Only a growing queue drops
    /// messages, so a short burst loses nothing.
    fn is_too_late(&self, loss: Loss, age_ms: u64, now: Time) -> bool {
        let age_ms_max = match loss {
            Loss::Never => return false,
            Loss::Plain => MQTT_PEER_PLAIN_MS_MAX,
            Loss::Lossy => MQTT_PEER_LOSSY_MS_MAX,
        };
        // The time before the run does not count, because an outage says nothing about the link's speed.
        let run_ms = now.micros_since(self.began) / MICROS_PER_MILLI;
        self.trend.is_growing && age_ms.min(run_ms) > age_ms_max + self.gather_ms
    }
}

impl Sessions {
    /// Runs one step of a peer's request. The caller has checked that a store of the tenant has sent it.
    pub(in crate::keeper::sessions) fn serve_peer(
        &mut self,
        keeper: &mut Keeper,
        operation: &Operation,
    ) -> Result<Progress, StepError> {
        done!(self.catch_up(keeper)?);
        let request = Request::decode(&operation.payload).ok_or_else(ApiError::bad_request)?;
        // A store must neither read nor confirm the queue of another one.
        if operation.permissions.site().is_some_and(|site| site.as_str() != request.store) {
            return Err(ApiError::not_permitted().into());
        }
        let site = SiteName::parse_store(request.store).ok().filter(|site| is_peer(keeper, site.as_ref()));
        let (Some(site), Some(to)) = (site, &operation.reply) else {
            return Err(ApiError::unknown_site(request.store).into());
        };
        if self.peer_number(site.as_ref()).is_none() {
            self.rename_peers(keeper);
        }
        let number = self.peer_number(site.as_ref()).unwrap_or_else(|| self.add_peer(keeper, site));
        self.note_answer(keeper, number);
        self.check_restored(keeper, number, &request);

        // A position beyond the end of the queue dates from before this store was reset or restored.
        let is_known = self.queues.get(number).is_some_and(|queue| request.position <= queue.next);
        let confirmed = if is_known { request.position } else { 0 };
        let confirmed_before = self.queues.get(number).map_or(0, |queue| queue.confirmed);
        if confirmed > confirmed_before {
            self.queues.change(&mut keeper.cache, number).confirmed = confirmed;
        }
        let has_progress = self.confirm_entries(keeper, number, confirmed);
        let Some(peer) = self.peers.get_mut(&number) else { return Ok(Progress::Done(())) };
        peer.is_unreachable = false;
        peer.sessions = request.sessions;
        self.ready.insert(number);
        if let Some(sending) = peer.sending.as_mut().filter(|sending| sending.run == request.run && sending.to == *to) {
            // A request without progress gets a batch, even an empty one, from which the peer detects a lost batch.
            sending.owes_batch |= !has_progress;
            return Ok(Progress::Done(()));
        }

        // The request begins a new run, so everything in flight is sent again.
        peer.sending = Some(Sending::new(keeper, &request, to.clone(), confirmed, confirmed_before));
        peer.needs_check = true;
        let is_receiving = peer.receiving.asks_at.is_some();
        if request.needs_request {
            // A site that has restarted no longer remembers that it must return its values.
            peer.recovery.asks_at = keeper.now;
        }
        self.queues.rewind(&mut keeper.ledger, number);
        if request.needs_request || !is_receiving {
            self.begin_run(keeper, number);
        }
        self.ask_for_return(keeper, number);
        Ok(Progress::Done(()))
    }

    /// Deletes the entries in flight before a position. Returns true if there were any.
    fn confirm_entries(&mut self, keeper: &mut Keeper, number: Number, position: u64) -> bool {
        let in_flight_bytes = self.queues.get(number).map_or(0, |queue| queue.in_flight_bytes);
        let mut bytes = 0;
        while let Some(&seq) = self.queues.get(number).and_then(|queue| queue.in_flight.keys().next())
            && seq < position
        {
            bytes += self.queues.confirm(keeper, number, seq).unwrap_or(0);
            self.note_arrived(keeper, number, seq);
        }
        let Some(peer) = self.peers.get_mut(&number) else { return false };
        if let Some(sending) = &mut peer.sending {
            sending.confirmed = sending.confirmed.max(position);
            sending.confirm(bytes, in_flight_bytes >= sending.window / 2, keeper.now);
        }
        peer.delayed_acks.confirmed_bytes += bytes;
        peer.delayed_acks.release(keeper);
        bytes > 0
    }

    /// Records that the peer has received an entry. At a site, the write stays pending until an entry from the home
    /// confirms it.
    fn note_arrived(&mut self, keeper: &mut Keeper, number: Number, seq: u64) {
        if keeper.site().is_none() {
            self.forget_last_value(keeper, number, seq);
        }
    }

    /// Sends the next batch, if the window has capacity.
    pub(in crate::keeper::sessions) fn send_batch(
        &mut self,
        keeper: &mut Keeper,
        number: Number,
    ) -> Result<Progress, MissingRows> {
        let sending = self.peers.get_mut(&number).and_then(|peer| peer.sending.as_mut());
        let (Some(sending), Some(queue)) = (sending, self.queues.get(number)) else { return Ok(Progress::Done(())) };
        let now = keeper.now;
        sending.trend.advance(now);
        sending.owes_batch |= sending.probes_at().is_some_and(|time| now >= time);
        // Wait for more entries, unless a batch is full or the peer expects one. Two batches fit into the window.
        let batch_bytes = (sending.window / 2).min(COPY_BATCH_BYTES as u64);
        let free_bytes = sending.window.saturating_sub(queue.in_flight_bytes).min(batch_bytes);
        let waiting_bytes = queue.size.bytes.saturating_sub(queue.in_flight_bytes);
        let lingers_until = sending.lingers_until.max(sending.gathers_until);
        if !sending.owes_batch && now < lingers_until && waiting_bytes < batch_bytes {
            self.timers.set_if_earlier(number, lingers_until);
            return Ok(Progress::Done(()));
        }

        let mut entries = Vec::new();
        let until = self.fill_batch(keeper, number, free_bytes, &mut entries)?;

        let Some(sending) = self.peers.get_mut(&number).and_then(|peer| peer.sending.as_mut()) else {
            return Ok(Progress::Done(()));
        };
        if !std::mem::take(&mut sending.owes_batch) && until.is_none() {
            return Ok(Progress::Done(()));
        }
        let batch =
            PeerBatch { after: sending.position, until: until.unwrap_or(sending.position), entries: entries.into() };
        sending.position = batch.until;
        sending.lingers_until = now.plus_millis(COPY_LINGER_MS);
        // The rest of a backlog follows at once.
        let gathers = until.is_some() && waiting_bytes <= free_bytes;
        sending.gathers_until = now.plus_millis(if gathers { sending.gather_ms } else { 0 });
        if let Some(until) = until {
            sending.unconfirmed.push_back(Unconfirmed { until, sent_at: now });
        }
        sending.sent_at = now;
        if let Some(time) = sending.probes_at() {
            self.timers.set_if_earlier(number, time);
        }
        sending.transmit(keeper, batch);
        Ok(Progress::More)
    }

    /// Adds entries to `entries` until it has `bytes_max` bytes. Returns the position after the last added entry.
    fn fill_batch(
        &mut self,
        keeper: &mut Keeper,
        number: Number,
        bytes_max: u64,
        entries: &mut Vec<u8>,
    ) -> Result<Option<u64>, MissingRows> {
        let mut until = None;
        for index in 0..COPY_BATCH_ITEMS_MAX {
            if entries.len() as u64 >= bytes_max {
                break;
            }
            match self.queues.peek(keeper, number) {
                Ok(Some(found)) => until = self.add_to_batch(keeper, number, &found, entries).or(until),
                Ok(None) => break,
                Err(missing) if index == 0 => return Err(missing),
                // The step has already changed the queue, so it must send what it has.
                Err(_) => break,
            }
        }
        Ok(until)
    }
    /// Adds the entry at the cursor to a batch, or deletes it. Returns the position after it if it is sent.
    fn add_to_batch(
        &mut self,
        keeper: &mut Keeper,
        number: Number,
        found: &ReadEntry,
        out: &mut Vec<u8>,
    ) -> Option<u64> {
        let peer = self.peers.get(&number)?;
        let sending = peer.sending.as_ref()?;
        let ReadEntry { slot, value } = found;
        let seq = slot.seq;
        keeper.cache.visit(ENTRY_VISITS);

        // The peer has received the entry in an earlier run.
        if seq < sending.confirmed {
            self.queues.remove(keeper, number, *slot);
            self.note_arrived(keeper, number, seq);
            return None;
        }

        let decoded = ForPeer::split(value).and_then(|(ns, body)| Some((ns, ForPeer::decode(&body)?, body)));
        let Some((ns, ForPeer { seen, item }, body)) = decoded else {
            self.queues.remove(keeper, number, *slot);
            self.count_loss(keeper, number, Class::Ctrl, DropReason::Damaged);
            return None;
        };

        // The rules may have changed while the entry has waited.
        if !self.may_queue(keeper, number, &item) {
            keeper.count_dropped(DropReason::Revoked, u64::from(matches!(item, Item::Message(..))));
            self.queues.remove(keeper, number, *slot);
            self.note_arrived(keeper, number, seq);
            return None;
        }

        // A slow link drops old messages, but never the last value of a topic.
        let age_ms = keeper.clock.ns.saturating_sub(keeper.clock.age_start_ns(ns)) / NANOS_PER_MILLI;
        if let Item::Message(_, loss, message) = &item
            && sending.is_too_late(*loss, age_ms, keeper.now)
            && !peer.last_values.has(seq)
        {
            self.note_lost_value(keeper, number, seq, message);
            self.queues.remove(keeper, number, *slot);
            self.count_loss(keeper, number, Class::Live, DropReason::Congested);
            return None;
        }

        self.queues.send(keeper, number, *slot);
        let body = match self.withhold_withdrawal(number, &item) {
            Some(item) => ForPeer { seen, item }.body(),
            None => body,
        };
        Entry { seq, age_ms, body }.encode_into(out);
        Some(seq + 1)
    }
}
