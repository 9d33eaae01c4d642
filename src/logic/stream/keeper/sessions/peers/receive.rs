//! Reads the queue of MQTT messages that another store of the tenant keeps for this one. It requests batches,
//! reassembles their parts, and detects losses.

use std::collections::VecDeque;

use bytes::Bytes;
use glocal_core::backoff::Backoff;
use glocal_core::limits::{METERED_REFRESH_MS, REPLICATION_WINDOW_BYTES_MAX};
use glocal_core::mqtt::message::Message;
use glocal_core::mqtt::{EXPIRY_HEADER, RETAINED_STREAM};
use glocal_core::name::SiteName;
use glocal_core::time::Time;

use super::super::entry::{ForPeer, Item};
use super::super::transit::Transit;
use super::super::{Number, Sessions};
use super::PEER_KEY;
use super::wire::{Entry, Part, PeerBatch, Request};
use crate::clock::NANOS_PER_MICRO;
use crate::keeper::publishing::headers::raw_value;
use crate::keeper::state::cache::READ_BYTES_PER_COST;
use crate::keeper::{Answer, Keeper, MissingRows, Progress, Target};
use crate::limits::{COPY_IDLE_MS, COPY_PAUSE_MS_MIN, MQTT_PEER_IDLE_MS_MAX};
use crate::protocol::{Packed, parse_refusal};

const MICROS_PER_MILLI: u64 = 1000;

/// Batch whose parts have all arrived.
#[derive(Debug)]
struct CompleteBatch {
    batch: PeerBatch,
    /// Compressed entries. A separate step unpacks them, so that the work counts towards the tenant's turn.
    packed: Option<Packed>,
    /// See [`Part::sent_ms`].
    sent_ms: u64,
}
/// State of the series of batches (the *run*) in which this store reads the queue of a peer.
#[derive(Debug, Default)]
pub(super) struct Receiving {
    /// Number of the run. It is at least the wall-clock time of the run's start, in microseconds.
    run: u64,
    /// True if the requests of this run allow packed batches.
    accepts_packed: bool,
    /// Position after the last batch that has arrived.
    expected: u64,
    /// Concatenated parts of the next batch. `parts` is their number.
    joined: Vec<u8>,
    parts: u64,
    /// Batches that have yet to be applied, oldest first.
    batches: VecDeque<CompleteBatch>,
    transit: Transit,
    /// Unpacked size of `batches`, plus the size of the parts, in bytes.
    pub(super) bytes: u64,
    /// True if a part was lost. The complete batches before the gap are still applied.
    has_gap: bool,
    /// True if the last batch was empty.
    was_last_empty: bool,
    /// True if the peer must be notified that this store has applied a retained message.
    pub(super) owes_receipt: bool,
    /// Time at which the request is retransmitted, or `None` without a run.
    pub(super) asks_at: Option<Time>,
    /// Time from the next request to its retransmission.
    retransmit_ms: u64,
    /// True if the last request over a metered edge got an empty batch, so that this store polls only rarely.
    polls_rarely: bool,
}

impl Receiving {
    /// Stops the run. Its number is kept, so that the next run gets a higher number.
    pub(super) fn stop(&mut self) {
        *self = Self { run: self.run, ..Self::default() };
    }

    /// Returns true if this store has applied everything that the peer had queued at its last batch.
    pub(super) fn is_drained(&self) -> bool {
        self.was_last_empty && self.batches.is_empty() && self.parts == 0
    }

    /// Returns the time since the run has begun, in milliseconds.
    pub(super) const fn age_ms(&self, keeper: &Keeper) -> u64 {
        (keeper.clock.ns / NANOS_PER_MICRO).saturating_sub(self.run) / MICROS_PER_MILLI
    }

    /// Adds a part. Returns `None` if an earlier part was lost, or if the peer has exceeded its window.
    fn add(&mut self, part: &Part, bytes_max: u64, now: Time) -> Option<()> {
        self.bytes += part.bytes.len() as u64;
        if part.index != self.parts || self.bytes > bytes_max {
            return None;
        }
        self.joined.extend_from_slice(&part.bytes);
        self.parts += 1;
        if part.is_last { self.complete_batch(part, bytes_max, now) } else { Some(()) }
    }

    /// Decodes and queues the batch that `last_part` completes. Returns `None` if the batch is invalid, does not
    /// follow the previous one, or exceeds the window.
    fn complete_batch(&mut self, last_part: &Part, bytes_max: u64, now: Time) -> Option<()> {
        self.parts = 0;
        let whole = Bytes::from(std::mem::take(&mut self.joined));
        let batch = PeerBatch::decode(&whole).filter(|batch| batch.after == self.expected)?;
        if last_part.is_packed && !self.accepts_packed {
            return None;
        }
        let packed = if last_part.is_packed { Some(Packed::parse(&batch.entries)?) } else { None };

        // From now on, the batch counts with its unpacked size.
        let entries_bytes = packed.as_ref().map_or(batch.entries.len() as u64, Packed::bytes);
        let bytes = self.bytes - whole.len() as u64 + entries_bytes;
        if bytes > bytes_max {
            return None;
        }
        self.bytes = bytes;
        self.expected = batch.until;
        self.was_last_empty = batch.entries.is_empty();
        self.transit.record(last_part.sent_ms, now);
        if !batch.entries.is_empty() {
            self.batches.push_back(CompleteBatch { batch, packed, sent_ms: last_part.sent_ms });
        }
        Some(())
    }

    /// Unpacks the first batch, and returns the cost. Returns `None` if it is not packed.
    fn unpack_first(&mut self) -> Option<u64> {
        let CompleteBatch { batch, packed, .. } = self.batches.front_mut()?;
        let packed = packed.take()?;
        if let Some(entries) = packed.unpack() {
            batch.entries = entries;
        } else {
            // The position does not advance, so the next run fetches the entries again.
            self.batches.clear();
            self.has_gap = true;
        }
        Some(packed.cost())
    }
}

impl Sessions {
    /// Starts a new run, which requests a peer's entries from the stored position on.
    pub(super) fn begin_run(&mut self, keeper: &mut Keeper, number: Number) {
        let Some(peer) = self.peers.get_mut(&number).filter(|peer| !peer.has_ended) else { return };
        let run = (peer.receiving.run + 1).max(keeper.clock.ns / NANOS_PER_MICRO);
        let expected = self.queues.get(number).map_or(0, |queue| queue.received);
        peer.receiving = Receiving {
            run,
            accepts_packed: keeper.quota.compresses,
            expected,
            transit: Transit::new(keeper.now),
            retransmit_ms: COPY_PAUSE_MS_MIN,
            ..Receiving::default()
        };
        self.inbound.remove(&number);
        self.ask_for_values(keeper, number);
        self.request_batches(keeper, number);
    }

    /// Sends the request of the current run, once its position is committed, and schedules a retransmission.
    pub(super) fn request_batches(&mut self, keeper: &mut Keeper, number: Number) {
        let Some(peer) = self.peers.get_mut(&number) else { return };
        let position = self.queues.get(number).map_or(0, |queue| queue.received);
        let receiving = &mut peer.receiving;
        let request = Request {
            store: keeper.store_name(),
            run: receiving.run,
            position,
            needs_request: peer.sending.is_none(),
            takes_packed: receiving.accepts_packed,
            lost_until: peer.sending.as_ref().map_or(0, |sending| sending.lost_until),
            sessions: if keeper.site().is_some() { self.clients.len() as u64 } else { 0 },
        };
        let target = Target::Store { site: peer.site.clone(), stream: RETAINED_STREAM.to_owned() };
        let answer = Answer { reply: PEER_KEY.to_owned(), ..Answer::new(target, request.encode()) };
        keeper.output.answers.push(answer);

        let asks_at = keeper.now.plus_millis(receiving.retransmit_ms);
        receiving.asks_at = Some(asks_at);
        receiving.polls_rarely = false;
        receiving.retransmit_ms =
            Backoff { first: COPY_PAUSE_MS_MIN, longest: MQTT_PEER_IDLE_MS_MAX }.after(receiving.retransmit_ms);
        self.timers.set_if_earlier(number, asks_at);
    }

    /// Handles a response that is no part of a batch.
    fn note_refusal(&mut self, number: Number, payload: &[u8]) {
        let Some(peer) = self.peers.get_mut(&number) else { return };
        if !peer.has_answered && parse_refusal(payload).is_some() {
            // The peer may lack the bundle with this store for a moment, and learns of the store only from a request.
            peer.receiving.retransmit_ms = peer.receiving.retransmit_ms.min(COPY_IDLE_MS);
        }
    }

    /// Handles a peer's response. Anything other than a part of the current run is a refusal or is outdated. It is
    /// ignored, and the request is retransmitted later.
    pub(in crate::keeper::sessions) fn receive_part(
        &mut self,
        keeper: &mut Keeper,
        from: Option<&SiteName>,
        payload: &Bytes,
    ) {
        let Some(number) = self.peer_number(from) else { return };
        let Some(part) = Part::decode(payload) else { return self.note_refusal(number, payload) };
        self.note_answer(keeper, number);
        let Some(receiving) = self.peers.get_mut(&number).map(|peer| &mut peer.receiving) else { return };
        if part.run != receiving.run || receiving.asks_at.is_none() || receiving.has_gap {
            return;
        }
        keeper.cache.cost += payload.len() as u64 / READ_BYTES_PER_COST;
        // A peer can exceed its window by one message. The limit allows twice that much.
        let bytes_max = 2 * (REPLICATION_WINDOW_BYTES_MAX as u64 + u64::from(keeper.quota.payload_bytes));
        receiving.has_gap = receiving.add(&part, bytes_max, keeper.now).is_none();
        receiving.retransmit_ms = receiving.retransmit_ms.max(COPY_IDLE_MS);
        if receiving.has_gap || !receiving.batches.is_empty() {
            self.inbound.insert(number);
        } else if part.is_last && receiving.polls_rarely {
            // This empty batch was not requested: it is a probe, so the peer has missed a confirmation.
            self.request_batches(keeper, number);
        } else if part.is_last && keeper.sources.is_metered(from) {
            // An empty batch proves that no earlier batch was lost. If a confirmation was lost, the peer sends a probe.
            receiving.polls_rarely = true;
            let asks_at = keeper.now.plus_millis(METERED_REFRESH_MS);
            receiving.asks_at = Some(asks_at);
            receiving.retransmit_ms = COPY_IDLE_MS;
            self.timers.set_if_earlier(number, asks_at);
        }
    }

    /// Runs one step of applying the next entry that a peer has sent.
    pub(in crate::keeper::sessions) fn apply_next_entry(
        &mut self,
        keeper: &mut Keeper,
        number: Number,
    ) -> Result<(), MissingRows> {
        // Until the site's first request, the home cannot detect whether a restore has lost the filters for these
        // entries.
        let may_take = keeper.site().is_some() || !self.awaits_request(number);
        let peer = if may_take { self.peers.get_mut(&number) } else { None };
        let Some(receiving) = peer.map(|peer| &mut peer.receiving) else {
            self.inbound.remove(&number);
            return Ok(());
        };
        if let Some(cost) = receiving.unpack_first() {
            keeper.cache.cost += cost;
            return Ok(());
        }
        let Some(CompleteBatch { batch, sent_ms, .. }) = receiving.batches.front() else {
            self.inbound.remove(&number);
            if receiving.has_gap {
                self.begin_run(keeper, number);
            }
            return Ok(());
        };

        let waited_ms = receiving.transit.age_ms(*sent_ms, keeper.now);
        let rest = match Entry::first_of(&batch.entries) {
            // An expired message could seem fresh. The peer states its age again in a new run.
            Some((entry, _)) if receiving.transit.is_doubtful() && may_expire(&entry) => {
                let transit = receiving.transit.repeated(keeper.now);
                self.begin_run(keeper, number);
                self.peers.entry(number).and_modify(|peer| peer.receiving.transit = transit);
                return Ok(());
            }
            Some((entry, rest)) => {
                let entry = Entry { age_ms: entry.age_ms.saturating_add(waited_ms), ..entry };
                if self.apply(keeper, number, &entry)? == Progress::More {
                    return Ok(());
                }
                rest
            }
            // The rest of a damaged batch is skipped.
            None => Bytes::new(),
        };
        self.advance_batch(keeper, number, rest);
        Ok(())
    }

    /// Replaces the entries of the first batch with those that remain. If none remain, confirms the batch to the
    /// peer.
    fn advance_batch(&mut self, keeper: &mut Keeper, number: Number, rest: Bytes) {
        let Some(receiving) = self.peers.get_mut(&number).map(|peer| &mut peer.receiving) else { return };
        let Some(CompleteBatch { batch, .. }) = receiving.batches.front_mut() else { return };
        receiving.bytes -= (batch.entries.len() - rest.len()) as u64;
        batch.entries = rest;
        if !batch.entries.is_empty() {
            return;
        }

        self.queues.change(&mut keeper.cache, number).received = batch.until;
        receiving.batches.pop_front();
        receiving.retransmit_ms = COPY_IDLE_MS;
        let owes_receipt = std::mem::take(&mut receiving.owes_receipt);
        let has_compression_changed = receiving.accepts_packed != keeper.quota.compresses;
        if owes_receipt {
            self.append_item(keeper, number, Item::Nothing);
        }

        // Compression is agreed at the start of a run.
        if has_compression_changed {
            self.begin_run(keeper, number);
        } else {
            self.request_batches(keeper, number);
        }
    }
}

/// Returns true for a message with a Message Expiry Interval.
fn may_expire(entry: &Entry) -> bool {
    let Some(ForPeer { item: Item::Message(.., encoded), .. }) = ForPeer::decode(&entry.body) else { return false };
    Message::decode(&encoded).is_some_and(|message| raw_value(message.headers, EXPIRY_HEADER).is_some())
}
