//! Tracks the last retained MQTT message of each topic in the queue for another store. At a *site* (a tenant's further store), these
//! are also the writes that the main store has yet to take.

use std::collections::BTreeMap;
use std::sync::Arc;

use glocal_core::count::Drop as DropReason;
use glocal_core::name::Class;

use super::super::{Number, Sessions};
use crate::keeper::Keeper;

/// Estimated memory of one value without its name, in bytes.
const VALUE_BYTES: u64 = 160;

#[derive(Clone, Debug)]
pub(in crate::keeper::sessions) struct LastValue {
    pub(in crate::keeper::sessions) name: Arc<str>,
    /// Size of its entry.
    pub(in crate::keeper::sessions) bytes: u64,
    /// True if no subscriber waits for it, so that the next value of its topic may replace it.
    pub(in crate::keeper::sessions) is_unwanted: bool,
    /// True if subscribers at this site have got an older value after it.
    pub(in crate::keeper::sessions) needs_repeat: bool,
    /// Class in which its loss is counted. It is not stored, so after a start that of the topic's next value counts.
    pub(in crate::keeper::sessions) class: Option<Class>,
}

#[derive(Debug, Default)]
pub(in crate::keeper::sessions) struct LastValues {
    by_seq: BTreeMap<u64, LastValue>,
    by_name: BTreeMap<Arc<str>, u64>,
}

impl LastValue {
    fn memory_bytes(&self) -> u64 {
        VALUE_BYTES + self.name.len() as u64
    }
}

impl LastValues {
    pub(in crate::keeper::sessions) fn has(&self, seq: u64) -> bool {
        self.by_seq.contains_key(&seq)
    }

    pub(super) fn seq_of(&self, name: &str) -> Option<u64> {
        self.by_name.get(name).copied()
    }

    pub(super) fn first(&self) -> Option<(u64, &LastValue)> {
        self.by_seq.first_key_value().map(|(seq, value)| (*seq, value))
    }
}

impl Sessions {
    pub(in crate::keeper::sessions) fn load_last_value(&mut self, number: Number, seq: u64, value: LastValue) {
        self.memory_bytes += value.memory_bytes();
        let values = &mut self.peer_of_row(number).last_values;
        values.by_name.insert(Arc::clone(&value.name), seq);
        values.by_seq.insert(seq, value);
    }

    /// Notes a new entry as the last value of its topic. The previous one leaves the queue if it is unsent, and was kept only because
    /// it was the last value.
    pub(super) fn note_last_value(&mut self, keeper: &mut Keeper, number: Number, seq: u64, value: LastValue) {
        let old_seq = self.peers.get(&number).and_then(|peer| peer.last_values.seq_of(&value.name));
        if let Some(old_seq) = old_seq
            && let Some(old) = self.forget_last_value(keeper, number, old_seq)
            && let Some(queue) = self.queues.get(number).filter(|queue| old_seq >= queue.sent)
        {
            let is_spared = queue.is_spared(old_seq);
            if old.is_unwanted || is_spared {
                self.queues.remove(&mut keeper.cache, number, old_seq, old.bytes);
            }
            if is_spared && !old.is_unwanted {
                self.count_loss(
                    keeper,
                    number,
                    old.class.or(value.class).unwrap_or(Class::Ctrl),
                    DropReason::ParkedFull,
                );
            }
        }
        // Without memory, the entry is like any other message.
        if self.has_memory(keeper, value.memory_bytes()) {
            keeper.store_last_value(number, seq, Some(&value));
            self.load_last_value(number, seq, value);
        }
    }

    pub(super) fn forget_last_value(&mut self, keeper: &mut Keeper, number: Number, seq: u64) -> Option<LastValue> {
        let values = &mut self.peers.get_mut(&number)?.last_values;
        let value = values.by_seq.remove(&seq)?;
        values.by_name.remove(&value.name);
        self.memory_bytes -= value.memory_bytes();
        keeper.store_last_value(number, seq, None);
        Some(value)
    }

    /// Notes that subscribers have got an older value after a pending one.
    pub(super) fn plan_repeat(&mut self, keeper: &mut Keeper, number: Number, seq: u64) {
        if let Some(value) = self.peers.get_mut(&number).and_then(|peer| peer.last_values.by_seq.get_mut(&seq)) {
            value.needs_repeat = true;
            keeper.store_last_value(number, seq, Some(value));
        }
    }
}
