//! Holds the rows of the write-back cache by their keys, and tracks the changes that commits have yet to store.
//!
//! Rows are looked up in a hash table. Only the rows that are searched in order are also in a tree. Messages are not,
//! because their index is searched instead, and a tree would cost more per message than its encryption.

use std::collections::BTreeSet;

use bytes::Bytes;
use hashbrown::HashMap;

use crate::key::{Key, Kind};
use crate::rows::Entry;

/// Commit number of a row that was only read. Real commits are numbered from 1.
const NO_COMMIT: u64 = 0;

/// Cached form of a row.
#[derive(Debug)]
pub(super) enum Value {
    /// Entries of the index, in order. A block without entries has no row.
    Block(Vec<Entry>),
    Encoded(Bytes),
    /// The stored value does not decrypt or decode. Its readers get an error.
    Damaged,
}

#[derive(Debug, Default)]
struct Slot {
    /// `None` if the row was deleted here.
    value: Option<Value>,
    /// Number of the commit with the last change, or [`NO_COMMIT`].
    commit: u64,
}

#[derive(Debug, Default)]
pub(super) struct Table {
    slots: HashMap<Key, Slot>,
    /// Keys of the rows that exist, except messages.
    order: BTreeSet<Key>,
}

impl Table {
    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Returns true if a row is cached, or if its deletion is cached.
    pub(super) fn contains(&self, key: Key) -> bool {
        self.slots.contains_key(&key)
    }

    pub(super) fn value(&self, key: Key) -> Option<&Value> {
        self.slots.get(&key)?.value.as_ref()
    }

    /// Returns the first key in `start..end` that has a row. A range of messages is probed sequence by sequence, so it
    /// must be short.
    pub(super) fn first(&self, start: Key, end: Key) -> Option<Key> {
        if start.kind == Kind::Message {
            let keys = (start.first_possible().a..=end.a).map(|a| Key { a, b: 0, ..start });
            return keys.take_while(|key| *key < end).find(|key| self.value(*key).is_some());
        }
        if start < end && self.value(start).is_some() {
            return Some(start);
        }
        self.order.range(start..end).next().copied()
    }

    /// Adds a row that was read from the store, and that is not cached yet.
    pub(super) fn insert_stored(&mut self, key: Key, value: Value) {
        self.change(key, NO_COMMIT, |slot| *slot = Some(value));
    }

    /// Changes a row for a commit. Returns true for the row's first change in this commit.
    pub(super) fn change(&mut self, key: Key, commit: u64, change: impl FnOnce(&mut Option<Value>)) -> bool {
        let slot = self.slots.entry(key).or_default();
        let has_existed = slot.value.is_some();
        change(&mut slot.value);
        if key.kind != Kind::Message && slot.value.is_some() != has_existed {
            if has_existed {
                self.order.remove(&key);
            } else {
                self.order.insert(key);
            }
        }
        std::mem::replace(&mut slot.commit, commit) != commit
    }

    /// Evicts all rows except those that were changed after the commit `stored`. The table keeps its capacity, because
    /// a busy tenant fills it again.
    pub(super) fn evict(&mut self, stored: u64) {
        // Removing the rows one by one would leave tombstones, which make the table grow.
        let unstored: Vec<_> = self.slots.drain().filter(|(_, slot)| slot.commit > stored).collect();
        let ordered = unstored.iter().filter(|(key, slot)| key.kind != Kind::Message && slot.value.is_some());
        self.order = ordered.map(|(key, _)| *key).collect();
        self.slots.extend(unstored);
    }

    pub(super) fn shrink(&mut self) {
        self.slots.shrink_to_fit();
    }
}
