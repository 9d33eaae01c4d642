//! Tracks the last retained MQTT message of each topic in the queue for another store. At a *site* (an additional store
//! of a tenant), these messages are also the pending writes that the home has yet to apply.

use std::collections::BTreeMap;
use std::sync::Arc;

use glocal_core::mqtt::message::Message;

use super::super::queues::Slot;
use super::super::{Number, Sessions};
use super::Peer;
use crate::keeper::Keeper;
use crate::keeper::bounds::ledger::{AccountId, Ledger, Resource};
use crate::keeper::writers::pending_memory_bytes;

/// Last retained message of one topic in a peer's queue.
#[derive(Clone, Debug)]
pub(in crate::keeper::sessions) struct LastValue {
    pub(in crate::keeper::sessions) name: Arc<str>,
    /// Size of the queue entry.
    pub(in crate::keeper::sessions) bytes: u64,
    /// Account that is charged for the value. An old row has none.
    pub(in crate::keeper::sessions) writer: Option<AccountId>,
    /// True if no subscriber needs the value, so that the next value of its topic may replace it in the queue.
    pub(in crate::keeper::sessions) is_unwanted: bool,
    /// True if subscribers at this site have since received an older value, so that this value must be delivered again.
    pub(in crate::keeper::sessions) needs_repeat: bool,
}

/// Last values in one peer's queue, by the sequence of their entry and by topic.
#[derive(Debug, Default)]
pub(in crate::keeper::sessions) struct LastValues {
    by_seq: BTreeMap<u64, LastValue>,
    by_name: BTreeMap<Arc<str>, u64>,
}

/// State of a site's retained messages, as seen by the home.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ValuesAtSite {
    /// The site's queue contains every change.
    #[default]
    Complete,
    /// A change is missing, so the site must get all values of its filters again.
    Lost,
    /// The scans that send these values again are running.
    Resending,
}

impl LastValue {
    fn charges(&self) -> [(AccountId, Resource, u64); 2] {
        let writer = self.writer.unwrap_or(AccountId::NOBODY);
        [(writer, Resource::Memory, pending_memory_bytes(&self.name)), (writer, Resource::Pending, self.bytes)]
    }

    pub(in crate::keeper::sessions) fn charge(&self, ledger: &mut Ledger) {
        self.charges().into_iter().for_each(|(writer, resource, bytes)| ledger.charge(writer, resource, bytes));
    }
}

impl Peer {
    pub(in crate::keeper::sessions) fn is_owed_values(&self) -> bool {
        self.values != ValuesAtSite::Complete
    }

    pub(in crate::keeper::sessions) const fn note_lost_values(&mut self) {
        self.values = ValuesAtSite::Lost;
    }
}

impl LastValues {
    pub(in crate::keeper::sessions) fn has(&self, seq: u64) -> bool {
        self.by_seq.contains_key(&seq)
    }

    pub(in crate::keeper::sessions) fn all(&self) -> impl Iterator<Item = (u64, &LastValue)> {
        self.by_seq.iter().map(|(seq, value)| (*seq, value))
    }

    pub(super) fn seq_of(&self, name: &str) -> Option<u64> {
        self.by_name.get(name).copied()
    }

    pub(super) fn needs_redelivery(&self, name: &str) -> bool {
        self.seq_of(name).and_then(|seq| self.by_seq.get(&seq)).is_some_and(|value| value.needs_repeat)
    }

    pub(super) fn first(&self) -> Option<(u64, &LastValue)> {
        self.by_seq.first_key_value().map(|(seq, value)| (*seq, value))
    }
}

impl Sessions {
    pub(in crate::keeper::sessions) fn load_last_value(&mut self, number: Number, seq: u64, value: LastValue) {
        let values = &mut self.peer_of_row(number).last_values;
        values.by_name.insert(Arc::clone(&value.name), seq);
        values.by_seq.insert(seq, value);
    }

    /// Records a new entry as the last value of its topic. The previous value is removed from the queue if it is unsent
    /// and no subscriber needs it.
    pub(super) fn note_last_value(&mut self, keeper: &mut Keeper, number: Number, seq: u64, value: LastValue) {
        let old_seq = self.peers.get(&number).and_then(|peer| peer.last_values.seq_of(&value.name));
        if let Some(old_seq) = old_seq
            && let Some(old) = self.forget_last_value(keeper, number, old_seq)
            && old.is_unwanted
            && let Some(author) = old.writer
            && self.queues.get(number).is_some_and(|queue| old_seq >= queue.sent)
        {
            self.queues.remove(keeper, number, Slot { seq: old_seq, bytes: old.bytes, author });
        }
        // A site has checked its memory before the write. At the home, an entry that cannot be tracked for lack of
        // memory is treated like any other message.
        let writer = value.writer.unwrap_or(AccountId::NOBODY);
        if keeper.site().is_some() || keeper.has_spare_memory(writer, pending_memory_bytes(&value.name)) {
            keeper.store_last_value(number, seq, Some(&value));
            value.charge(&mut keeper.ledger);
            self.load_last_value(number, seq, value);
        }
    }

    /// Notes that a limit has dropped a message. If it was the last value of its topic, the site gets all its values
    /// again later.
    pub(in crate::keeper::sessions) fn note_lost_value(
        &mut self,
        keeper: &mut Keeper,
        number: Number,
        seq: u64,
        encoded: &[u8],
    ) {
        let Some(message) = Message::decode(encoded).filter(|message| message.writer.is_some()) else { return };
        self.forget_last_value(keeper, number, seq);
        if keeper.site().is_none()
            && let Some(peer) = self.peers.get_mut(&number)
            && peer.last_values.seq_of(message.name).is_none()
        {
            peer.note_lost_values();
        }
    }

    pub(super) fn forget_last_value(&mut self, keeper: &mut Keeper, number: Number, seq: u64) -> Option<LastValue> {
        let values = &mut self.peers.get_mut(&number)?.last_values;
        let value = values.by_seq.remove(&seq)?;
        values.by_name.remove(&value.name);
        value.charges().into_iter().for_each(|(writer, resource, bytes)| keeper.ledger.credit(writer, resource, bytes));
        keeper.store_last_value(number, seq, None);
        Some(value)
    }

    /// Records that subscribers have received an older value after a pending one, which must be delivered again.
    pub(super) fn plan_redelivery(&mut self, keeper: &mut Keeper, number: Number, seq: u64) {
        if let Some(value) = self.peers.get_mut(&number).and_then(|peer| peer.last_values.by_seq.get_mut(&seq)) {
            value.needs_repeat = true;
            keeper.store_last_value(number, seq, Some(value));
        }
    }
}
