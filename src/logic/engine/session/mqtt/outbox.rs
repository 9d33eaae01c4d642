//! Encodes the messages for an MQTT client as packets. It tracks the deliveries that the client has not acknowledged,
//! and those that wait to be sent.
//!
//! No packet is sent after its message has expired, not even a retransmission, because it is unknown whether the
//! earlier connection has written the packet. An abandoned retransmission of QoS 2 becomes a `PUBREL`, because the
//! client may hold its packet id.

use std::collections::VecDeque;

use bytes::BytesMut;
use glocal_core::count::Drop as DropReason;
use glocal_core::limits::QUEUED_FRAME_OVERHEAD_BYTES;
use glocal_core::mqtt::expiry::has_expired;
use glocal_core::mqtt::stored::{Acknowledgement, STORED_PACKET_IDS, packet_id};
use glocal_core::name::Class;
use glocal_core::quota::work::Work;
use glocal_core::time::Time;
use glocal_wire::mqtt::headers::{Facts, properties_into};
use glocal_wire::mqtt::names::topic_into;
use glocal_wire::mqtt::{Code, PropertyWriter, Qos, Step, Version, encode, id};

use super::terms::ConnectOptions;
use crate::limits::MEMBERS_PER_WORK;
use crate::message::record::{Record, Retain};

/// Size of a persistent session's unacknowledged deliveries at which it gets no further delivery, in bytes. These
/// deliveries stay in memory.
const MQTT_UNANSWERED_BYTES_MAX: usize = 1024 * 1024;

/// Number of entries for which an empty queue keeps memory.
const KEEP_ENTRIES: usize = 4;

/// Class and age of a message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrival {
    pub(super) class: Class,
    /// Time at which the message reached the session.
    pub(super) at: Time,
    /// Time that the message had waited elsewhere before.
    pub(super) age_ms: u64,
    /// Present if the message was delivered by the session store.
    pub(super) entry: Option<Entry>,
}

impl Arrival {
    pub(super) const fn age_ms_at(&self, now: Time) -> u64 {
        self.age_ms.saturating_add(now.micros_since(self.at) / 1000)
    }
}

/// Entry of the session's queue in the session store.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    pub(super) seq: u64,
    /// Id in the mark of the message's live copy, or 0.
    pub(super) id: u64,
    /// True if an earlier connection may have received the message.
    pub(super) may_be_duplicate: bool,
    /// True if the packet id is derived from the sequence, and the store keeps the entry until the client has
    /// acknowledged it.
    pub(super) has_packet_id: bool,
    /// True if the message has changed the retained value of its topic.
    pub(super) is_retained: bool,
}

/// State that the session store keeps for a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StoredDelivery {
    /// The store keeps nothing.
    Nothing,
    /// The store keeps the entry with this sequence.
    Entry(u64),
    /// The store must commit the client's `PUBREC` before `PUBREL` may be sent. Otherwise it could send the message
    /// again after a crash.
    Receipt,
    /// The store keeps the packet id, until `PUBCOMP`.
    PacketId,
}

/// Response to a step of QoS 2.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reply {
    /// The response is sent at once, with this reason code.
    Now(Code),
    /// The response follows the commit of the session store.
    AfterCommit,
}

/// Record that owns its bytes.
#[derive(Debug)]
pub(super) struct OwnedRecord {
    bytes: Box<[u8]>,
    pub(super) arrival: Arrival,
}

impl OwnedRecord {
    fn new(record: &Record<'_>, arrival: Arrival) -> Self {
        let mut bytes = Vec::with_capacity(record.bytes());
        record.encode_into(&mut bytes);
        Self { bytes: bytes.into(), arrival }
    }

    pub(super) fn record(&self) -> Option<Record<'_>> {
        Record::take(&mut &*self.bytes, &[])
    }

    fn held_bytes(&self) -> usize {
        self.bytes.len() + QUEUED_FRAME_OVERHEAD_BYTES
    }
}

/// Delivery of QoS 1 or 2 that is not complete.
#[derive(Debug)]
struct Unanswered {
    id: u16,
    /// Packet that the client must send next.
    awaits: Step,
    /// The message, while a persistent session may have to retransmit it, or another member of its shared subscription
    /// may get it.
    held: Option<OwnedRecord>,
    stored: StoredDelivery,
}

/// Unacknowledged and waiting deliveries of one session.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    /// Messages that have left the lanes, and wait for a packet id or for a connection.
    backlog: VecDeque<OwnedRecord>,
    backlog_bytes: usize,
    /// Deliveries in the order of their packet ids.
    unanswered: VecDeque<Unanswered>,
    unanswered_bytes: usize,
    /// Number of entries at the end of `unanswered` that have not been sent on the current connection.
    unsent: usize,
    /// Memory that the tenant grants one holder, as of the last `set_capacity`; `None` before that. `usize::MAX` if
    /// there is no shortage.
    capacity_bytes: Option<usize>,
    last_id: u16,
    /// Number of the lowest packet ids that belong to the session store.
    stored_ids: u16,
    /// Acknowledgements that have not been reported to the session store yet.
    acknowledgements: Vec<Acknowledgement>,
    /// Buffer for the topic of the current packet.
    topic: Vec<u8>,
}

impl Outbox {
    pub(super) const fn set_capacity(&mut self, bytes: usize) {
        self.capacity_bytes = Some(bytes);
    }

    /// Returns true if a new delivery of QoS 1 or 2 may be sent.
    #[inline]
    pub(super) fn has_capacity(&self, terms: &ConnectOptions) -> bool {
        let Some(oldest) = self.unanswered.front() else { return true };
        self.unsent == 0
            && self.unanswered.len() < terms.unanswered_max
            && self.unanswered_bytes < self.capacity_bytes.unwrap_or(usize::MAX).min(MQTT_UNANSWERED_BYTES_MAX)
            && oldest.id != self.next_id()
    }

    fn next_id(&self) -> u16 {
        self.last_id.wrapping_add(1).max(self.stored_ids + 1)
    }

    /// Appends the packet of a record. For QoS 1 and 2, [`Self::has_capacity`] must be true.
    ///
    /// # Errors
    /// The reason why the client does not get the message.
    #[inline]
    pub(super) fn send(
        &mut self,
        record: &Record<'_>,
        arrival: Arrival,
        terms: &ConnectOptions,
        now: Time,
        out: &mut BytesMut,
    ) -> Result<(), DropReason> {
        if let Some(entry) = arrival.entry {
            return self.send_entry(record, arrival, entry, terms, now, out);
        }
        let id = self.next_id();
        let packet = Packet { record, arrival, id, is_duplicate: false };
        packet.write(terms, now, &mut self.topic, out)?;
        if record.qos != Qos::Zero {
            let held = if terms.is_persistent() || record.share.is_some() {
                let held = OwnedRecord::new(record, arrival);
                self.unanswered_bytes += held.held_bytes();
                Some(held)
            } else {
                None
            };
            let awaits = if record.qos == Qos::One { Step::Ack } else { Step::Received };
            self.unanswered.push_back(Unanswered { id, awaits, held, stored: StoredDelivery::Nothing });
            self.last_id = id;
        }
        Ok(())
    }

    /// Appends the packet of a record that comes from the session store.
    fn send_entry(
        &mut self,
        record: &Record<'_>,
        arrival: Arrival,
        entry: Entry,
        terms: &ConnectOptions,
        now: Time,
        out: &mut BytesMut,
    ) -> Result<(), DropReason> {
        if !entry.has_packet_id {
            self.acknowledgements.push(Acknowledgement::Done(entry.seq));
            return self.send(record, Arrival { entry: None, ..arrival }, terms, now, out);
        }
        let id = packet_id(entry.seq);
        let packet = Packet { record, arrival, id, is_duplicate: entry.may_be_duplicate };
        if let Err(reason) = packet.write(terms, now, &mut self.topic, out) {
            self.give_up(entry, record.qos);
            return Err(reason);
        }
        let awaits = if record.qos == Qos::One { Step::Ack } else { Step::Received };
        self.unanswered.push_back(Unanswered { id, awaits, held: None, stored: StoredDelivery::Entry(entry.seq) });
        Ok(())
    }

    /// Records that an entry is not delivered. If an earlier connection has received it, the client may still hold its
    /// packet id, which must then be released.
    pub(super) fn give_up(&mut self, entry: Entry, qos: Qos) {
        let needs_release = entry.may_be_duplicate && entry.has_packet_id && qos == Qos::Two;
        let acknowledgement = if needs_release { Acknowledgement::Received } else { Acknowledgement::Done };
        self.acknowledgements.push(acknowledgement(entry.seq));
    }

    /// Handles `PUBREC`. If the response must follow a commit, [`Self::release`] sends it.
    pub(super) fn receive(&mut self, id: u16, work: &mut Work) -> Reply {
        let found = self.position(id, work).and_then(|position| self.unanswered.get_mut(position));
        let Some(delivery) = found.filter(|delivery| delivery.awaits != Step::Ack) else {
            return Reply::Now(Code::PacketIdNotFound);
        };
        delivery.awaits = Step::Complete;
        if let Some(held) = delivery.held.take() {
            self.unanswered_bytes -= held.held_bytes();
        }
        if let StoredDelivery::Entry(seq) = delivery.stored {
            delivery.stored = StoredDelivery::Receipt;
            self.acknowledgements.push(Acknowledgement::Received(seq));
        }
        if delivery.stored == StoredDelivery::Receipt { Reply::AfterCommit } else { Reply::Now(Code::Success) }
    }

    /// Appends the `PUBREL` of a delivery that the session store will not retransmit.
    pub(super) fn release(&mut self, id: u16, terms: &ConnectOptions, out: &mut BytesMut) {
        match self
            .unanswered
            .iter_mut()
            .find(|delivery| (delivery.id, delivery.stored) == (id, StoredDelivery::Receipt))
        {
            Some(delivery) => {
                delivery.stored = StoredDelivery::PacketId;
                encode::step(out, terms.version, Step::Release, id, Code::Success, &[]);
            }
            None => self.resume_release(id),
        }
    }

    /// Schedules the `PUBREL` for a delivery of an earlier connection.
    pub(super) fn resume_release(&mut self, id: u16) {
        self.unanswered.push_back(Unanswered {
            id,
            awaits: Step::Complete,
            held: None,
            stored: StoredDelivery::PacketId,
        });
        self.unsent += 1;
    }

    /// Reserves the lower packet ids for the session store. The other ids start at a `random` offset: the session
    /// outlives this outbox, so the client may still hold ids of an earlier outbox.
    pub(super) fn leave_ids_to_store(&mut self, random: u32) {
        if self.stored_ids == 0 && self.unanswered.is_empty() {
            self.last_id = STORED_PACKET_IDS + packet_id(random.into()) - 1;
        }
        self.stored_ids = STORED_PACKET_IDS;
    }

    pub(super) fn take_acknowledgements(&mut self) -> Vec<Acknowledgement> {
        std::mem::take(&mut self.acknowledgements)
    }

    /// Forgets the deliveries that the session store will retransmit. The store's other entries become plain messages.
    pub(super) fn forget_entries(&mut self) {
        self.acknowledgements = Vec::new();
        self.unanswered.retain(|delivery| delivery.stored == StoredDelivery::Nothing);
        self.unsent = self.unsent.min(self.unanswered.len());
        // Entries with a packet id leave the backlog. The others stay, without their link to the store.
        self.backlog.retain(|held| held.arrival.entry.is_none_or(|entry| !entry.has_packet_id));
        for held in &mut self.backlog {
            held.arrival.entry = None;
        }
        self.backlog_bytes = self.backlog.iter().map(OwnedRecord::held_bytes).sum();
    }

    /// Returns the arrival time of the first waiting message, if it is an entry of the session store.
    pub(super) fn entries_since(&self) -> Option<Time> {
        self.backlog.front().filter(|held| held.arrival.entry.is_some()).map(|held| held.arrival.at)
    }

    /// Handles a packet that completes a delivery. Ignores a packet that no delivery waits for.
    #[inline]
    pub(super) fn finish(&mut self, id: u16, step: Step, work: &mut Work) {
        if let Some(position) = self.position(id, work)
            && self.unanswered.get(position).is_some_and(|delivery| delivery.awaits == step)
        {
            self.remove(position);
        }
    }

    fn position(&self, id: u16, work: &mut Work) -> Option<usize> {
        let position = self.unanswered.iter().position(|delivery| delivery.id == id);
        work.add_many(position.unwrap_or(self.unanswered.len()) / MEMBERS_PER_WORK, 1);
        position
    }

    fn remove(&mut self, position: usize) {
        let is_unsent = position + self.unsent >= self.unanswered.len();
        if is_unsent {
            self.unsent -= 1;
        }
        let Some(Unanswered { id, held, stored, .. }) = self.unanswered.remove(position) else { return };
        if let Some(held) = &held {
            self.unanswered_bytes -= held.held_bytes();
        }
        match stored {
            StoredDelivery::Nothing => {}
            StoredDelivery::Entry(seq) => self.acknowledgements.push(Acknowledgement::Done(seq)),
            StoredDelivery::Receipt | StoredDelivery::PacketId => {
                self.acknowledgements.push(Acknowledgement::Complete(id));
            }
        }
        if self.unanswered.is_empty() {
            self.unanswered.shrink_to(KEEP_ENTRIES);
        }
    }

    /// Records that the connection has closed. All unacknowledged deliveries are retransmitted on the next connection.
    pub(super) fn rewind(&mut self) {
        self.unsent = self.unanswered.len();
    }

    pub(super) fn may_resend(&self, terms: &ConnectOptions) -> bool {
        self.unsent > 0 && self.unanswered.len() - self.unsent < terms.unanswered_max
    }

    /// Retransmits the next packet that an earlier connection has left unacknowledged. Requires [`Self::may_resend`].
    /// Abandons the delivery if `may_read` refuses its subject, or if the packet cannot be written. In the second case,
    /// returns the class and the reason for the drop.
    pub(super) fn resend(
        &mut self,
        terms: &ConnectOptions,
        now: Time,
        out: &mut BytesMut,
        may_read: impl FnOnce(&[u8]) -> bool,
    ) -> Option<(Class, DropReason)> {
        let position = self.unanswered.len() - self.unsent;
        let Unanswered { id, held, .. } = self.unanswered.get(position)?;
        let Some((record, arrival)) = held.as_ref().and_then(|held| Some((held.record()?, held.arrival))) else {
            // The client has the message, so only the `PUBREL` is due.
            encode::step(out, terms.version, Step::Release, *id, Code::Success, &[]);
            self.unsent -= 1;
            return None;
        };
        if !may_read(record.name) {
            self.abandon_retransmission(position);
            return None;
        }

        let packet = Packet { record: &record, arrival, id: *id, is_duplicate: true };
        if let Err(reason) = packet.write(terms, now, &mut self.topic, out) {
            self.abandon_retransmission(position);
            return Some((arrival.class, reason));
        }
        self.unsent -= 1;
        None
    }

    /// Drops the message of a delivery. A delivery of QoS 2 stays until its `PUBREL` is complete.
    fn abandon_retransmission(&mut self, position: usize) {
        let Some(delivery) = self.unanswered.get_mut(position).filter(|found| found.awaits == Step::Received) else {
            self.remove(position);
            return;
        };
        delivery.awaits = Step::Complete;
        if let Some(held) = delivery.held.take() {
            self.unanswered_bytes -= held.held_bytes();
        }
    }

    pub(super) fn has_backlog(&self) -> bool {
        !self.backlog.is_empty()
    }

    /// Appends a message to the backlog.
    pub(super) fn hold(&mut self, record: &Record<'_>, arrival: Arrival) {
        self.hold_at(self.backlog.len(), record, arrival);
    }

    /// Inserts a message into the backlog at a position.
    pub(super) fn hold_at(&mut self, position: usize, record: &Record<'_>, arrival: Arrival) {
        let held = OwnedRecord::new(record, arrival);
        self.backlog_bytes += held.held_bytes();
        self.backlog.insert(position, held);
    }

    /// Removes the first waiting message.
    pub(super) fn take_held(&mut self) -> Option<OwnedRecord> {
        let held = self.backlog.pop_front()?;
        self.backlog_bytes -= held.held_bytes();
        if self.backlog.is_empty() {
            self.backlog.shrink_to(KEEP_ENTRIES);
        }
        Some(held)
    }

    /// Returns the number of unacknowledged deliveries and waiting messages. [`Self::movable`] and
    /// [`Self::remove_moved`] count positions in this order.
    pub(super) fn len(&self) -> usize {
        self.unanswered.len() + self.backlog.len()
    }

    /// Returns the message at a position, unless its delivery with QoS 2 has begun.
    pub(super) fn movable(&self, position: usize) -> Option<&OwnedRecord> {
        match self.unanswered.get(position) {
            Some(delivery) if delivery.awaits == Step::Ack => delivery.held.as_ref(),
            Some(_) => None,
            None => self.backlog.get(position - self.unanswered.len()),
        }
    }

    /// Removes the message at a position.
    pub(super) fn remove_moved(&mut self, position: usize) {
        match position.checked_sub(self.unanswered.len()) {
            Some(position) => {
                if let Some(held) = self.backlog.remove(position) {
                    self.backlog_bytes -= held.held_bytes();
                }
            }
            None => self.remove(position),
        }
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.backlog_bytes + self.unanswered_bytes + self.unanswered.capacity() * size_of::<Unanswered>()
    }
}

/// `PUBLISH` for a record.
struct Packet<'p> {
    record: &'p Record<'p>,
    arrival: Arrival,
    id: u16,
    is_duplicate: bool,
}

impl Packet<'_> {
    #[inline]
    fn write(
        &self,
        terms: &ConnectOptions,
        now: Time,
        topic: &mut Vec<u8>,
        out: &mut BytesMut,
    ) -> Result<(), DropReason> {
        let Self { record, id, is_duplicate, .. } = *self;
        let facts = if record.headers.is_empty() { Facts::default() } else { Facts::read(record.headers) };
        let expiry = facts.expiry.map(|seconds| self.seconds_left(seconds, now)).transpose()?;
        let mut properties = PropertyWriter::default();
        if terms.version == Version::V5 {
            self.write_properties(expiry, topic, &mut properties);
        }
        if !topic_into(record.name, topic) {
            return Err(DropReason::NoTopic);
        }
        let retain = record.retain == Retain::Always || (record.retain == Retain::AsPublished && facts.retain);
        let Record { qos, payload, .. } = *record;
        let properties = properties.bytes();
        let delivery =
            encode::Delivery { version: terms.version, topic, qos, retain, is_duplicate, id, properties, payload };
        if delivery.bytes() > terms.packet_bytes_max {
            return Err(DropReason::TooLarge);
        }
        delivery.encode_into(out);
        Ok(())
    }

    /// Returns the remaining part of a Message Expiry Interval.
    fn seconds_left(&self, seconds: u32, now: Time) -> Result<u32, DropReason> {
        let age_ms = self.arrival.age_ms_at(now);
        if has_expired(seconds.into(), age_ms) {
            return Err(DropReason::Aged);
        }
        Ok(seconds.saturating_sub(u32::try_from(age_ms / 1000).unwrap_or(u32::MAX)))
    }

    fn write_properties(&self, expiry: Option<u32>, topic: &mut Vec<u8>, properties: &mut PropertyWriter) {
        let Record { ids, reply, headers, .. } = *self.record;
        if let Some(seconds) = expiry {
            properties.u32(id::MESSAGE_EXPIRY, seconds);
        }
        if !reply.is_empty() && topic_into(reply, topic) {
            properties.binary(id::RESPONSE_TOPIC, topic);
        }
        for id in ids.as_chunks().0 {
            properties.subscription_id(u32::from_be_bytes(*id));
        }
        if !headers.is_empty() {
            properties_into(headers, properties);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ids_beside_those_of_a_store_depend_on_the_connection() {
        let first_id = |random| {
            let mut outbox = Outbox::default();
            outbox.leave_ids_to_store(random);
            outbox.next_id()
        };
        assert_eq!([0, 5, 32_766, u32::MAX].map(first_id), [32_768, 32_773, 65_534, 32_771]);
    }
}
