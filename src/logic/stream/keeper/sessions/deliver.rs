//! Queues messages for an MQTT client, and sends them to its connection as far as its window allows.

use bytes::Bytes;
use glocal_core::count::Drop as DropReason;
use glocal_core::hash::fnv1a;
use glocal_core::limits::MQTT_STORE_RETRY_MS;
use glocal_core::mqtt::message::Message;
use glocal_core::mqtt::stored::{Acknowledgement, Attachment, Delivery, Event, Notice, STORED_PACKET_IDS, packet_id};
use glocal_core::mqtt::{EXPIRY_HEADER, RETAIN_HEADER, class_of, expiry};

use super::clients::{PACKET_ID_BYTES, PacketId, UNCHECKED_PACKET_IDS_MAX};
use super::entry::{Audience, ForClient};
use super::queues::Slot;
use super::{Number, Sessions};
use crate::clock::NANOS_PER_MILLI;
use crate::keeper::bounds::ledger::{AccountId, Resource};
use crate::keeper::publishing::headers::raw_value;
use crate::keeper::{Keeper, MissingRows, Progress};
use crate::limits::MQTT_STEP_ITEMS_MAX;

/// Maximum number of entries of a queue that a connection holds in memory.
const MQTT_WINDOW_MESSAGES_MAX: usize = 1024;
/// Size of the entries in flight at which a connection gets no further entry, in bytes.
const MQTT_WINDOW_BYTES_MAX: u64 = 256 * 1024;
/// Minimum number of packet ids that a queue skips before its first new QoS 2 delivery after a restart. The queue skips
/// less than twice this number, so half of the id space remains before the ids wrap around.
const MQTT_SKIPPED_IDS_MIN: u64 = 8192;

/// MQTT 5 Retain Handling option that asks for no retained messages at subscription.
const RETAIN_HANDLING_NEVER: u8 = 2;
/// Work of sending one delivery, in visits (see `Cache::visit`).
const DELIVERY_VISITS: usize = 8;
/// Message for one client.
#[derive(Clone, Copy, Debug)]
pub(super) struct Offer<'m> {
    pub(super) message: &'m Message<'m>,
    pub(super) encoded: &'m Bytes,
    pub(super) ns: u64,
    pub(super) audience: Audience,
    /// True if this client has published the message.
    pub(super) is_own: bool,
}

impl Sessions {
    /// Queues a message once for a client. `ids` are the client's matching subscriptions.
    pub(super) fn offer(&mut self, keeper: &mut Keeper, number: Number, ids: &[u64], offer: Offer<'_>) {
        let Some(entry) = self.entry_for(keeper, number, ids, offer) else { return };
        if entry.qos == 2 {
            self.skip_packet_ids(keeper, number);
        }
        let Some(client) = self.clients.get(&number) else { return };
        let (attachment, account) = (client.attachment, client.account);
        let next = self.queues.get(number).map_or(0, |queue| queue.next);
        let is_caught_up = self.queues.get(number).is_none_or(|queue| queue.cursor == next);
        let can_send = attachment.is_some() && is_caught_up && self.may_send(keeper, number, next);
        let slot = self.queues.append(keeper, number, account, entry.encode());
        match attachment {
            Some(attachment) if can_send && self.admit_delivery(keeper, number, account) => {
                self.send(keeper, (number, attachment), slot, entry);
            }
            _ => self.limit_backlog(number, slot.bytes),
        }
    }

    /// Makes a queue skip a range of packet ids, once after each restart.
    ///
    /// The rows may come from a backup. The client can then still hold the id of a later QoS 2 delivery, and would
    /// discard a new message with that id as a duplicate. The distance varies, because one backup can be restored
    /// twice.
    pub(super) fn skip_packet_ids(&mut self, keeper: &mut Keeper, number: Number) {
        if self.clients.get_mut(&number).is_some_and(|client| std::mem::take(&mut client.is_loaded)) {
            let count = MQTT_SKIPPED_IDS_MIN + fnv1a(keeper.clock.ns.to_le_bytes()) % MQTT_SKIPPED_IDS_MIN;
            self.queues.skip(&mut keeper.cache, number, count);
        }
    }

    /// Returns the entry for a client, or `None` if it does not get the message from its queue.
    fn entry_for(&self, keeper: &mut Keeper, number: Number, ids: &[u64], offer: Offer<'_>) -> Option<ForClient> {
        let Offer { message, encoded, ns, audience, is_own } = offer;
        let client = self.clients.get(&number).filter(|client| !client.has_ended)?;
        let is_value = audience.is_value();

        // Combine the options of all matching subscriptions, because the client gets the message only once.
        let mut granted = None;
        let mut is_retained = is_value;
        let mut wants_sender = false;
        let mut identifiers = Vec::new();
        for (id, subscription) in ids.iter().filter_map(|id| client.subscriptions.get_key_value(id)) {
            // A new subscription has never received the retained value, so it does not need the deletion.
            let is_needless = || message.payload.is_empty() && self.awaits_scan(number, *id);
            let skips_value = is_value && (subscription.retain_handling() == RETAIN_HANDLING_NEVER || is_needless());
            if skips_value || (is_own && subscription.skips_own()) {
                continue;
            }
            granted = granted.max(Some(subscription.qos()));
            is_retained |= subscription.keeps_retain_flag() && raw_value(message.headers, RETAIN_HEADER).is_some();
            wants_sender |= subscription.wants_sender;
            // The identifier 0 means that the subscription has none.
            if subscription.id != 0 {
                identifiers.extend(subscription.id.to_be_bytes());
            }
        }

        let granted = granted?;
        if audience == Audience::Persistent && (granted == 0 || !client.is_persistent) {
            return None;
        }
        // Check the permission now. An entry that the client never gets would show as a gap between its packet ids.
        if !keeper.may_receive(&client.credential, message.name) {
            return None;
        }

        let qos = granted.min(message.qos);
        if qos == 0 && client.attachment.is_none() {
            keeper.count_dropped_in(class_of(qos), DropReason::Parked, 1);
            return None;
        }
        if has_expired(keeper, message, ns) {
            keeper.count_dropped_in(class_of(qos), DropReason::Aged, 1);
            return None;
        }
        Some(ForClient { ns, qos, is_retained, wants_sender, ids: identifiers.into(), message: encoded.clone() })
    }

    /// Returns true if the window has capacity for an entry, and the entry's packet id is free.
    fn may_send(&self, keeper: &Keeper, number: Number, seq: u64) -> bool {
        let Some(client) = self.clients.get(&number) else { return false };
        // A client that completes no delivery of QoS 2 would make the store hold ever more ids.
        let lacks_memory = client.packet_ids.len() >= UNCHECKED_PACKET_IDS_MAX
            && matches!(client.packet_ids.last(), Some(PacketId::Releasing(_)))
            && !keeper.has_memory_for(client.account, PACKET_ID_BYTES);
        if lacks_memory || client.packet_ids.contains(&PacketId::Releasing(packet_id(seq))) {
            return false;
        }
        self.queues.get(number).is_none_or(|queue| {
            let oldest = queue.in_flight.first_key_value().map_or(seq, |(oldest, _)| *oldest);
            queue.in_flight.len() < MQTT_WINDOW_MESSAGES_MAX
                && queue.in_flight_bytes < MQTT_WINDOW_BYTES_MAX
                && seq - oldest < STORED_PACKET_IDS.into()
        })
    }

    /// Returns true if an account may have one more entry in flight. Otherwise, the session is added to the waiting
    /// sessions.
    ///
    /// Entries in flight cannot be dropped. An account may therefore hold no more than remains free for the other
    /// accounts, but always at least one entry.
    fn admit_delivery(&mut self, keeper: &Keeper, number: Number, account: AccountId) -> bool {
        let bytes_max = self.queues_bytes_max(keeper);
        let is_admitted = keeper.ledger.admits(account, Resource::InFlight, 0, bytes_max)
            || keeper.ledger.held(account, Resource::InFlight) == 0;
        if !is_admitted {
            self.waiting.insert((account, number));
            // Retry on a timer, because no session is woken when another account frees capacity.
            self.timers.set_if_earlier(number, keeper.now.plus_millis(MQTT_STORE_RETRY_MS));
        }
        is_admitted
    }

    /// Wakes the next waiting session of the same account, in round-robin order.
    pub(super) fn wake_waiting(&mut self, number: Number) {
        if self.waiting.is_empty() {
            return;
        }
        let account = self.account_of(number);
        let later = self.waiting.range((account, number)..=(account, Number::MAX));
        let earlier = self.waiting.range((account, 0)..(account, number));
        if let Some(&next) = later.chain(earlier).find(|(_, other)| *other != number) {
            self.waiting.remove(&next);
            self.ready.insert(next.1);
        }
    }

    fn send(&mut self, keeper: &mut Keeper, (number, attachment): (Number, Attachment), slot: Slot, entry: ForClient) {
        let seq = slot.seq;
        let is_duplicate = self.queues.send(keeper, number, slot);
        let ForClient { ns, qos, is_retained, wants_sender, ids, message } = entry;
        let (made_at, age_ms) = (keeper.now, age_ms(keeper, ns));
        let delivery = Delivery { seq, qos, is_retained, wants_sender, is_duplicate, made_at, age_ms, ids, message };
        keeper.cache.visit(DELIVERY_VISITS);
        keeper.notify(Notice::Event(attachment, Event::Delivery(Box::new(delivery))));
    }

    /// Sends queued entries to a client until its window is full.
    pub(super) fn send_backlog(&mut self, keeper: &mut Keeper, number: Number) -> Result<Progress, MissingRows> {
        let Some(client) = self.clients.get(&number) else { return Ok(Progress::Done(())) };
        let Some(attachment) = client.attachment else { return Ok(Progress::Done(())) };
        let (attached_from, account) = (client.attached_from, client.account);
        for _ in 0..MQTT_STEP_ITEMS_MAX {
            // A full window needs no read.
            let has_capacity =
                self.queues.get(number).is_some_and(|queue| queue.in_flight_bytes < MQTT_WINDOW_BYTES_MAX);
            let has_entries = self.queues.get(number).is_some_and(|queue| queue.cursor < queue.next);
            if has_capacity && has_entries && !self.admit_delivery(keeper, number, account) {
                return Ok(Progress::Done(()));
            }
            let found = if has_capacity { self.queues.peek(keeper, number)? } else { None };
            let Some(found) = found.filter(|found| self.may_send(keeper, number, found.slot.seq)) else {
                self.wake_waiting(number);
                return Ok(Progress::Done(()));
            };
            let entry = ForClient::decode(&found.value);
            if let Some(reason) = drop_reason(keeper, entry.as_ref(), found.slot.seq, attached_from) {
                // A damaged entry is counted as if it had QoS 1.
                keeper.count_dropped_in(class_of(entry.as_ref().map_or(1, |entry| entry.qos)), reason, 1);
                self.remove_undelivered(keeper, number, found.slot, entry.as_ref());
            } else if let Some(entry) = entry {
                self.send(keeper, (number, attachment), found.slot, entry);
            }
        }
        Ok(Progress::More)
    }

    /// Deletes an entry that is not in flight, and that its client will not get.
    pub(super) fn remove_undelivered(
        &mut self,
        keeper: &mut Keeper,
        number: Number,
        slot: Slot,
        entry: Option<&ForClient>,
    ) {
        let was_sent = self.queues.get(number).is_some_and(|queue| slot.seq < queue.sent);
        self.queues.remove(keeper, number, slot);
        // The client may hold the packet id, and would discard a later message with that id as a duplicate.
        if was_sent && entry.is_some_and(|entry| entry.qos == 2) {
            self.begin_release(keeper, number, slot.seq);
        }
    }

    /// Applies a connection's acknowledgements, and lets its session send again.
    pub(super) fn acknowledge(&mut self, keeper: &mut Keeper, attachment: Attachment, list: &[Acknowledgement]) {
        let Some(&number) = self.attached.get(&attachment) else { return };
        for acknowledgement in list {
            match *acknowledgement {
                Acknowledgement::Done(seq) => _ = self.queues.confirm(keeper, number, seq),
                Acknowledgement::Received(seq) => {
                    if self.queues.confirm(keeper, number, seq).is_some() {
                        self.begin_release(keeper, number, seq);
                    }
                }
                Acknowledgement::Complete(id) => _ = self.set_packet_id(keeper, number, PacketId::Releasing(id), false),
            }
        }
        if self.scans.contains_key(&number) || self.queues.get(number).is_some_and(|queue| queue.cursor < queue.next) {
            self.ready.insert(number);
        }
        self.wake_waiting(number);
    }

    /// Notes that the delivery of an entry needs a `PUBREL`. An absent client gets it when it returns.
    fn begin_release(&mut self, keeper: &mut Keeper, number: Number, seq: u64) {
        let id = packet_id(seq);
        self.set_packet_id(keeper, number, PacketId::Releasing(id), true);
        if let Some(attachment) = self.clients.get(&number).and_then(|client| client.attachment) {
            keeper.notify(Notice::Event(attachment, Event::Received(id)));
        }
    }
}

/// Returns the reason why the queued entry `seq` must be dropped instead of sent. `entry` is `None` if it is damaged.
fn drop_reason(keeper: &Keeper, entry: Option<&ForClient>, seq: u64, attached_from: u64) -> Option<DropReason> {
    let Some(entry) = entry else { return Some(DropReason::Damaged) };
    let Some(message) = Message::decode(&entry.message) else { return Some(DropReason::Damaged) };
    if entry.qos == 0 && seq < attached_from {
        Some(DropReason::Parked)
    } else if has_expired(keeper, &message, entry.ns) {
        Some(DropReason::Aged)
    } else if keeper.is_withdrawn(&message, entry.ns) {
        Some(DropReason::Revoked)
    } else {
        None
    }
}

/// Returns true if the Message Expiry Interval of a message from the time `ns` is over.
fn has_expired(keeper: &Keeper, message: &Message<'_>, ns: u64) -> bool {
    let seconds =
        raw_value(message.headers, EXPIRY_HEADER).and_then(|text| std::str::from_utf8(text).ok()?.parse().ok());
    seconds.is_some_and(|seconds| expiry::has_expired(seconds, age_ms(keeper, ns)))
}

const fn age_ms(keeper: &Keeper, ns: u64) -> u64 {
    keeper.clock.ns.saturating_sub(keeper.clock.age_start_ns(ns)) / NANOS_PER_MILLI
}
