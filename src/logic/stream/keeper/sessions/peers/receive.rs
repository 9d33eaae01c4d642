//! Reads the queue of MQTT messages that another store of the tenant keeps for this one. It requests batches,
//! reassembles their parts, and detects losses.

use std::collections::VecDeque;

use bytes::Bytes;
use glocal_core::backoff::Backoff;
use glocal_core::limits::{COPY_WINDOW_BYTES_MAX, METERED_REST_MS};
use glocal_core::mqtt::RETAINED_STREAM;
use glocal_core::name::SiteName;
use glocal_core::time::Time;

use super::super::entry::Item;
use super::super::transit::Transit;
use super::super::{Number, Sessions};
use super::PEER_KEY;
use super::wire::{Entry, Part, PeerBatch, Request};
use crate::keeper::{Answer, Keeper, MissingRows, Progress, Target};
use crate::limits::{COPY_IDLE_MS, COPY_PAUSE_MS_MIN, MQTT_PEER_IDLE_MS_MAX};
use crate::protocol::Packed;

/// Run in which this store reads the queue of a peer.
#[derive(Debug, Default)]
pub(super) struct Receiving {
    run: u64,
    /// True if the requests of this run allow packed batches.
    takes_packed: bool,
    /// Position after the last batch that has arrived.
    expected: u64,
    /// Parts of the next batch, and their number.
    joined: Vec<u8>,
    parts: u64,
    /// Complete batches, each with its compressed entries until a step of its own unpacks them, in the tenant's turn,
    /// and with the time at which the peer has made it.
    batches: VecDeque<(PeerBatch, Option<Packed>, Time)>,
    transit: Transit,
    /// Unpacked size of these batches, and size of the parts, in bytes.
    pub(super) bytes: u64,
    /// True if something was lost. The batches before it are still taken.
    has_gap: bool,
    /// True if the last batch was empty.
    has_all: bool,
    /// True if the peer must be told that this store has taken a retained message.
    pub(super) owes_receipt: bool,
    /// Time at which the request is repeated, or `None` without a run.
    pub(super) asks_at: Option<Time>,
    pause_ms: u64,
    /// True if an empty batch has answered the last request over a metered edge.
    is_resting: bool,
}

impl Receiving {
    /// Ends the run. The next one has a higher number.
    pub(super) fn stop(&mut self) {
        *self = Self { run: self.run, ..Self::default() };
    }

    /// Returns true if this store has taken all that the peer had at its last batch.
    pub(super) fn is_drained(&self) -> bool {
        self.has_all && self.batches.is_empty() && self.parts == 0
    }

    /// Returns the time since the run has begun, in milliseconds.
    pub(super) const fn age_ms(&self, keeper: &Keeper) -> u64 {
        (keeper.clock.ns / 1000).saturating_sub(self.run) / 1000
    }

    /// Adds a part. Returns `None` if one before it was lost, or if the peer has exceeded its window.
    fn add(&mut self, part: &Part, bytes_max: u64, now: Time) -> Option<()> {
        self.bytes += part.bytes.len() as u64;
        if part.index != self.parts || self.bytes > bytes_max {
            return None;
        }
        self.joined.extend_from_slice(&part.bytes);
        self.parts += 1;
        if !part.is_last {
            return Some(());
        }
        self.parts = 0;
        let whole = Bytes::from(std::mem::take(&mut self.joined));
        let batch = PeerBatch::decode(&whole).filter(|batch| batch.after == self.expected)?;
        let packed =
            if part.is_packed { Some(Packed::parse(&batch.entries).filter(|_| self.takes_packed)?) } else { None };
        let entries_bytes = packed.as_ref().map_or(batch.entries.len() as u64, Packed::bytes);
        let bytes = self.bytes - whole.len() as u64 + entries_bytes;
        if bytes > bytes_max {
            return None;
        }
        self.bytes = bytes;
        self.expected = batch.until;
        self.has_all = batch.entries.is_empty();
        let delay_ms = part.sent_ms.map_or(0, |sent_ms| self.transit.delay_ms(sent_ms, now));
        if !batch.entries.is_empty() {
            self.batches.push_back((batch, packed, Time(now.0.saturating_sub(delay_ms.saturating_mul(1000)))));
        }
        Some(())
    }

    /// Unpacks the first batch, and returns the cost. Returns `None` if it is not packed.
    fn unpack_first(&mut self) -> Option<u64> {
        let (batch, packed, _) = self.batches.front_mut()?;
        let packed = packed.take()?;
        if let Some(entries) = packed.unpack() {
            batch.entries = entries;
        } else {
            // The position stays, so the next run brings the entries again.
            self.batches.clear();
            self.has_gap = true;
        }
        Some(packed.cost())
    }
}

impl Sessions {
    /// Asks a peer for its entries from the stored position on.
    pub(super) fn begin_run(&mut self, keeper: &mut Keeper, number: Number) {
        let Some(peer) = self.peers.get_mut(&number).filter(|peer| !peer.has_ended) else { return };
        let run = (peer.receiving.run + 1).max(keeper.clock.ns / 1000);
        let expected = self.queues.get(number).map_or(0, |queue| queue.received);
        let takes_packed = keeper.quota.compresses;
        peer.receiving = Receiving { run, takes_packed, expected, pause_ms: COPY_PAUSE_MS_MIN, ..Receiving::default() };
        self.inbound.remove(&number);
        self.ask_for_values(keeper, number);
        self.ask(keeper, number);
    }

    /// Sends the request of the run. It leaves after the commit of its position.
    pub(super) fn ask(&mut self, keeper: &mut Keeper, number: Number) {
        let Some(peer) = self.peers.get_mut(&number) else { return };
        let position = self.queues.get(number).map_or(0, |queue| queue.received);
        let receiving = &mut peer.receiving;
        let request = Request {
            store: keeper.store_name(),
            run: receiving.run,
            position,
            needs_request: peer.sending.is_none(),
            takes_packed: receiving.takes_packed,
            takes_stamps: true,
            lost_until: peer.sending.as_ref().map_or(0, |sending| sending.lost_until),
            sessions: if keeper.site().is_some() { self.clients.len() as u64 } else { 0 },
        };
        let target = Target::Store { site: peer.site.clone(), stream: RETAINED_STREAM.to_owned() };
        let answer = Answer { reply: PEER_KEY.to_owned(), ..Answer::new(target, request.encode()) };
        keeper.output.answers.push(answer);

        let asks_at = keeper.now.plus_millis(receiving.pause_ms);
        receiving.asks_at = Some(asks_at);
        receiving.is_resting = false;
        receiving.pause_ms =
            Backoff { first: COPY_PAUSE_MS_MIN, longest: MQTT_PEER_IDLE_MS_MAX }.after(receiving.pause_ms);
        self.timers.wake(number, asks_at);
    }

    /// Takes an answer of a peer. Anything but a part of the present run is a refusal or outdated, and the request is
    /// repeated later.
    pub(in crate::keeper::sessions) fn take_part(
        &mut self,
        keeper: &mut Keeper,
        from: Option<&SiteName>,
        payload: &Bytes,
    ) {
        let Some(number) = self.peer_number(from) else { return };
        let Some(part) = Part::decode(payload) else {
            // A status of the mesh has no payload.
            self.peers.entry(number).and_modify(|peer| peer.has_refused |= !payload.is_empty());
            return;
        };
        self.note_answer(keeper, number);
        let Some(receiving) = self.peers.get_mut(&number).map(|peer| &mut peer.receiving) else { return };
        if part.run != receiving.run || receiving.asks_at.is_none() || receiving.has_gap {
            return;
        }
        keeper.cache.cost += payload.len() as u64 / 8;
        let bytes_max = 2 * (COPY_WINDOW_BYTES_MAX as u64 + u64::from(keeper.quota.payload_bytes));
        receiving.has_gap = receiving.add(&part, bytes_max, keeper.now).is_none();
        receiving.pause_ms = receiving.pause_ms.max(COPY_IDLE_MS);
        if receiving.has_gap || !receiving.batches.is_empty() {
            self.inbound.insert(number);
        } else if part.is_last && receiving.is_resting {
            // Nobody has asked for this empty batch, so the peer lacks a confirmation.
            self.ask(keeper, number);
        } else if part.is_last && keeper.sources.is_metered(from) {
            // An empty batch shows that no earlier one was lost. If a confirmation was lost, the peer sends another.
            receiving.is_resting = true;
            let asks_at = keeper.now.plus_millis(METERED_REST_MS);
            receiving.asks_at = Some(asks_at);
            receiving.pause_ms = COPY_IDLE_MS;
            self.timers.wake(number, asks_at);
        }
    }

    /// Makes one step of the next entry that a peer has sent.
    pub(in crate::keeper::sessions) fn take_entry(
        &mut self,
        keeper: &mut Keeper,
        number: Number,
    ) -> Result<(), MissingRows> {
        // Until the site's first request, a home cannot know if it lacks the filters for these entries.
        let may_take = keeper.site().is_some() || !self.awaits_request(number);
        let Some(receiving) = self.peers.get_mut(&number).filter(|_| may_take).map(|peer| &mut peer.receiving) else {
            self.inbound.remove(&number);
            return Ok(());
        };
        if let Some(cost) = receiving.unpack_first() {
            keeper.cache.cost += cost;
            return Ok(());
        }
        let Some((batch, _, made_at)) = receiving.batches.front() else {
            self.inbound.remove(&number);
            if receiving.has_gap {
                self.begin_run(keeper, number);
            }
            return Ok(());
        };
        let until = batch.until;
        let waited_ms = keeper.now.micros_since(*made_at) / 1000;
        let aged = |entry: Entry| Entry { age_ms: entry.age_ms.saturating_add(waited_ms), ..entry };
        let rest = match Entry::first_of(&batch.entries) {
            Some((entry, rest)) => match self.apply(keeper, number, &aged(entry))? {
                Progress::Done(()) => rest,
                Progress::More => return Ok(()),
            },
            None => Bytes::new(),
        };

        let Some(receiving) = self.peers.get_mut(&number).map(|peer| &mut peer.receiving) else { return Ok(()) };
        let Some((batch, ..)) = receiving.batches.front_mut() else { return Ok(()) };
        receiving.bytes -= (batch.entries.len() - rest.len()) as u64;
        batch.entries = rest;
        if !batch.entries.is_empty() {
            return Ok(());
        }
        receiving.batches.pop_front();
        receiving.pause_ms = COPY_IDLE_MS;
        let owes_receipt = std::mem::take(&mut receiving.owes_receipt);
        let is_switched = receiving.takes_packed != keeper.quota.compresses;
        self.queues.change(&mut keeper.cache, number).received = until;
        if owes_receipt {
            self.append_item(keeper, number, Item::Nothing);
        }
        if is_switched {
            self.begin_run(keeper, number);
        } else {
            self.ask(keeper, number);
        }
        Ok(())
    }
}
