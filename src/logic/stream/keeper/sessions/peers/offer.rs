//! Appends MQTT messages to the queue for another store of the tenant, and slows their publishers while that queue is
//! long.

use std::collections::VecDeque;

use glocal_core::count::Drop as DropReason;
use glocal_core::limits::MQTT_BACKLOG_BYTES_UNLIMITED;
use glocal_core::mqtt::message::Message;
use glocal_core::name::Class;
use glocal_core::time::Time;

use super::super::authors::author_of;
use super::super::entry::{Audience, DemandLevel, Item, Loss};
use super::super::fan_out::FanOut;
use super::super::queues::Amount;
use super::super::table::Value;
use super::super::{Number, Sessions};
use super::last_values::LastValue;
use crate::keeper::{Answer, Keeper};

/// Longest time for which a long queue between stores delays the acknowledgement to a publisher, in milliseconds.
const MQTT_PEER_HOLD_MS_MAX: u64 = 20_000;

/// Nominal size of a peer's queue if the plan sets no `backlog_bytes`, in bytes. It does not grow with the quota,
/// because the queue's length is the delay of every message on a slow link.
const MQTT_PEER_QUEUE_BYTES: u64 = 64 * 1024 * 1024;

/// A publish is acknowledged once the peer has confirmed this multiple of its size. Publishers thus get half of the
/// link, and the backlog the other half.
const CONFIRMED_PER_PUBLISHED: u64 = 2;

/// Acknowledgement to a publisher that waits for a peer.
#[derive(Debug)]
struct DelayedAck {
    /// Value of [`DelayedAcks::confirmed_bytes`] that releases the acknowledgement.
    due_bytes: u64,
    deadline: Time,
    answer: Answer,
}

/// Delayed acknowledgements to publishers, oldest first. Each waits until the peer has confirmed enough bytes, or until
/// a deadline.
#[derive(Debug, Default)]
pub(super) struct DelayedAcks {
    waiting: VecDeque<DelayedAck>,
    /// Total size of the entries that the peer has confirmed.
    pub(super) confirmed_bytes: u64,
}

impl DelayedAcks {
    pub(super) fn wakes_at(&self) -> Option<Time> {
        self.waiting.front().map(|ack| ack.deadline)
    }

    /// Sends the acknowledgements that are due.
    pub(super) fn release(&mut self, keeper: &mut Keeper) {
        let due =
            self.waiting.iter().take_while(|ack| ack.due_bytes <= self.confirmed_bytes || ack.deadline <= keeper.now);
        let count = due.count();
        keeper.output.answers.extend(self.waiting.drain(..count).map(|ack| ack.answer));
    }

    pub(super) fn release_all(&mut self, keeper: &mut Keeper) {
        keeper.output.answers.extend(std::mem::take(&mut self.waiting).into_iter().map(|ack| ack.answer));
    }
}

impl Sessions {
    /// Queues a message for a peer, if its demand includes the message.
    pub(in crate::keeper::sessions) fn offer_to_peer(
        &mut self,
        keeper: &mut Keeper,
        number: Number,
        want: DemandLevel,
        fan_out: &FanOut,
        message: &Message<'_>,
    ) {
        let audience = fan_out.elsewhere;
        let is_retained = message.writer.is_some();
        let is_wanted = match audience {
            Audience::Persistent => want == DemandLevel::Persistent,
            Audience::All => want >= DemandLevel::Lossy,
            Audience::Nobody | Audience::Value | Audience::Silent => false,
        };
        if (!is_wanted && !is_retained) || !self.may_send_to_peer(keeper, number, message.name) {
            return;
        }
        // The site may have a newer value. It requests all values after it has returned its own to the restored home.
        if audience == Audience::Value && self.owes_values(number) {
            return;
        }
        let loss = if message.is_will || message.is_greeting {
            Loss::Never
        } else if message.qos == 0 {
            Loss::Plain
        } else if want <= DemandLevel::Lossy {
            Loss::Lossy
        } else {
            Loss::Never
        };
        if self.is_crowded_by(keeper, number, message) {
            // During an outage, messages that may be lost would otherwise evict the acknowledged ones.
            if loss != Loss::Never && !is_retained {
                return self.count_loss(keeper, number, Class::Live, DropReason::Congested);
            }
            // An uncounted author may be small, and its acknowledgement would wait behind those of the large ones.
            if loss == Loss::Never && is_wanted && !self.trimming.uncounted.contains(&number) {
                self.maintenance.slowing_peer = Some(number);
            }
        }
        let may_drop = (fan_out.may_drop || loss != Loss::Never || message.qos == 0) && !is_retained;
        if may_drop
            && self.is_full_for(keeper, number, fan_out.message.len(), || author_of(message, keeper.tenant_name()))
        {
            return self.count_loss(keeper, number, loss.class(message.qos), DropReason::ParkedFull);
        }
        let with_shares = if is_wanted { self.with_known_shares(keeper, number, message) } else { None };
        let item = Item::Message(audience, loss, with_shares.unwrap_or_else(|| fan_out.message.clone()));
        if let Some(slot) = self.append_entry(keeper, number, item, fan_out.ns)
            && is_retained
        {
            let value = LastValue { is_unwanted: !is_wanted, ..last_value(keeper, message, slot.bytes) };
            self.note_last_value(keeper, number, slot.seq, value);
        }
    }

    /// Queues a value of the home's table for a site.
    pub(in crate::keeper::sessions) fn append_value(&mut self, keeper: &mut Keeper, number: Number, value: &Value) {
        let item = Item::Message(Audience::Value, Loss::Never, value.message.clone());
        if let Some((slot, message)) =
            self.append_entry(keeper, number, item, value.ns).zip(Message::decode(&value.message))
        {
            // A site that returns a pending write must still deliver it to its subscribers again.
            let needs_repeat =
                self.peers.get(&number).is_some_and(|peer| peer.last_values.needs_redelivery(&value.name));
            // The value is not marked as unwanted: if a later value replaced it, the site would delete the topic
            // meanwhile.
            let value = LastValue { needs_repeat, ..last_value(keeper, &message, slot.bytes) };
            self.note_last_value(keeper, number, slot.seq, value);
        }
    }

    /// Returns the nominal size of a peer's queue, from which the thresholds of backpressure are derived. The queue
    /// drops nothing at this size.
    pub(super) fn peer_queue_bytes(&self, keeper: &Keeper) -> u64 {
        let bytes = match self.terms.backlog_bytes {
            MQTT_BACKLOG_BYTES_UNLIMITED => MQTT_PEER_QUEUE_BYTES,
            bytes => bytes,
        };
        bytes.min(self.queues_bytes_max(keeper))
    }

    /// Returns true if a peer's queue is long, and a message's author holds a large share of it. Until the queue's
    /// authors are counted, every author counts as large, and this function schedules the counting.
    fn is_crowded_by(&mut self, keeper: &Keeper, number: Number, message: &Message<'_>) -> bool {
        // A queue is long at half of its nominal size. Its authors are counted from a quarter on, to be ready by then.
        let long_bytes = self.peer_queue_bytes(keeper) / 2;
        let Some(queue) = self.queues.get(number).filter(|queue| queue.size.bytes > long_bytes / 2) else {
            return false;
        };

        let is_long = queue.size.bytes > long_bytes;
        let Some(authors) = queue.authors.as_ref().filter(|authors| authors.uncounted.is_empty()) else {
            self.trimming.uncounted.insert(number);
            return is_long;
        };
        let limit = Amount { bytes: long_bytes, ..Amount::UNLIMITED };
        is_long && authors.is_large(author_of(message, keeper.tenant_name()), limit)
    }

    /// Acknowledges a publish of `bytes` bytes, or delays the acknowledgement while a connected peer is far behind.
    pub(in crate::keeper::sessions) fn answer_publisher(&mut self, keeper: &mut Keeper, answer: Answer, bytes: u64) {
        let number = self.maintenance.slowing_peer.take();
        let peer = number.and_then(|number| self.peers.get_mut(&number)).filter(|peer| peer.is_connected());
        let (Some(number), Some(peer)) = (number, peer) else { return keeper.output.answers.push(answer) };
        let acks = &mut peer.delayed_acks;
        let previous_bytes = acks.waiting.back().map_or(acks.confirmed_bytes, |ack| ack.due_bytes);
        let deadline = keeper.now.plus_millis(MQTT_PEER_HOLD_MS_MAX);
        acks.waiting.push_back(DelayedAck {
            due_bytes: previous_bytes + CONFIRMED_PER_PUBLISHED * bytes,
            deadline,
            answer,
        });
        self.timers.set_if_earlier(number, deadline);
    }
}

/// Returns the record for a retained message whose queue entry has `bytes` bytes.
fn last_value(keeper: &Keeper, message: &Message<'_>, bytes: u64) -> LastValue {
    let writer = Some(author_of(message, keeper.tenant_name()));
    LastValue { name: message.name.into(), bytes, writer, is_unwanted: false, needs_repeat: false }
}
