//! Appends MQTT messages to the queue for another store of the tenant, and slows their publishers while that queue is
//! long.

use std::collections::VecDeque;

use glocal_core::count::Drop as DropReason;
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

/// Delayed acknowledgements to publishers. Each waits until the peer has confirmed twice the size of its message, or
/// until a deadline.
#[derive(Debug, Default)]
pub(super) struct DelayedAcks {
    /// Each acknowledgement, with the value of `confirmed_bytes` that releases it and with its deadline.
    answers: VecDeque<(u64, Time, Answer)>,
    pub(super) confirmed_bytes: u64,
}

impl DelayedAcks {
    pub(super) fn wakes_at(&self) -> Option<Time> {
        self.answers.front().map(|(_, time, _)| *time)
    }

    /// Sends the acknowledgements that are due.
    pub(super) fn release(&mut self, keeper: &mut Keeper) {
        let due =
            self.answers.iter().take_while(|(bytes, time, _)| *bytes <= self.confirmed_bytes || *time <= keeper.now);
        let count = due.count();
        keeper.output.answers.extend(self.answers.drain(..count).map(|(.., answer)| answer));
    }

    pub(super) fn release_all(&mut self, keeper: &mut Keeper) {
        keeper.output.answers.extend(std::mem::take(&mut self.answers).into_iter().map(|(.., answer)| answer));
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
        if (!is_wanted && !is_retained) || !self.may_get(keeper, number, message.name) {
            return;
        }
        // The site may have a newer value. It requests all values after it has returned its own to the restored home.
        if audience == Audience::Value && self.owes_values(number) {
            return;
        }
        let loss = match message.qos {
            _ if message.is_will || message.is_greeting => Loss::Never,
            _ if want <= DemandLevel::Lossy && message.qos > 0 => Loss::Lossy,
            0 => Loss::Plain,
            _ => Loss::Never,
        };
        if self.is_crowded_by(keeper, number, message) {
            // During an outage, messages that may be lost would otherwise evict the acknowledged ones.
            if loss != Loss::Never && !is_retained {
                return self.count_loss(keeper, number, Class::Live, DropReason::Congested);
            }
            if loss == Loss::Never && is_wanted {
                self.maintenance.slowing_peer = Some(number);
            }
        }
        let item = Item::Message(audience, loss, fan_out.message.clone());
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
            let needs_repeat = self.peers.get(&number).is_some_and(|peer| peer.last_values.needs_repeat(&value.name));
            // The value is not marked as unwanted: if a later value replaced it, the site would delete the topic
            // meanwhile.
            let value = LastValue { needs_repeat, ..last_value(keeper, &message, slot.bytes) };
            self.note_last_value(keeper, number, slot.seq, value);
        }
    }

    /// Returns true if a peer's queue is long, and a message's author holds a large share of it. Until the queue's
    /// authors are counted, every author counts as large.
    fn is_crowded_by(&mut self, keeper: &Keeper, number: Number, message: &Message<'_>) -> bool {
        let bytes_max = self.queues_bytes_max(keeper).min(self.terms.backlog_bytes) / 2;
        let Some(queue) = self.queues.get(number).filter(|queue| queue.size.bytes > bytes_max / 2) else {
            return false;
        };
        let is_long = queue.size.bytes > bytes_max;
        let Some(authors) = queue.authors.as_ref().filter(|authors| authors.uncounted.is_empty()) else {
            self.trimming.uncounted.insert(number);
            return is_long;
        };
        let limit = Amount { bytes: bytes_max, ..Amount::UNLIMITED };
        is_long && authors.is_large(author_of(message, keeper.tenant_name()), limit)
    }

    /// Acknowledges a publish of `bytes` bytes, or delays the acknowledgement while a connected peer is far behind.
    pub(in crate::keeper::sessions) fn answer_publisher(&mut self, keeper: &mut Keeper, answer: Answer, bytes: u64) {
        let number = self.maintenance.slowing_peer.take();
        let peer = number.and_then(|number| self.peers.get_mut(&number)).filter(|peer| peer.is_connected());
        let (Some(number), Some(peer)) = (number, peer) else { return keeper.output.answers.push(answer) };
        let held = &mut peer.held;
        // Publishers get half of the link, and the backlog the other half.
        let due_bytes = held.answers.back().map_or(held.confirmed_bytes, |(bytes, ..)| *bytes) + 2 * bytes;
        let due = keeper.now.plus_millis(MQTT_PEER_HOLD_MS_MAX);
        held.answers.push_back((due_bytes, due, answer));
        self.timers.wake(number, due);
    }
}

/// Returns the record for a retained message whose queue entry has `bytes` bytes.
fn last_value(keeper: &Keeper, message: &Message<'_>, bytes: u64) -> LastValue {
    let writer = Some(author_of(message, keeper.tenant_name()));
    LastValue { name: message.name.into(), bytes, writer, is_unwanted: false, needs_repeat: false }
}
