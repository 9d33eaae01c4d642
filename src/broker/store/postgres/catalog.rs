//! Keeps the store's metadata in PostgreSQL: each tenant's record (its *head*), and the list of key ranges (*spaces*)
//! that are to be deleted. They are rows in space 0, and the active broker has them all in memory.
//!
//! ```text
//! 0 u64 · 'g' · space u64   →   complement of the space u64
//! 0 u64 · 'h' · tenant      →   checksum u64 · space u64 · generation u32 · is closed u8 · is rotating u8 · data keys
//! ```

use std::collections::BTreeMap;

use bytes::{Buf, Bytes};
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};

use crate::address::address;
use crate::edit::Edits;
use crate::heads::{Entry, TenantHead};

/// Prefix of the keys of garbage spaces.
const GARBAGE_PREFIX: &[u8] = b"\0\0\0\0\0\0\0\0g";
/// Prefix of the keys of heads.
const HEAD_PREFIX: &[u8] = b"\0\0\0\0\0\0\0\0h";
/// First key after the catalog.
pub(super) const END: [u8; 8] = 1_u64.to_be_bytes();

/// Changes of the table of rows. Ranges are deleted before rows are written.
#[derive(Debug, Default)]
pub(super) struct RowChanges {
    /// First keys of the deleted ranges.
    pub(super) starts: Vec<Vec<u8>>,
    /// Exclusive ends of the deleted ranges, in the order of `starts`.
    pub(super) ends: Vec<Vec<u8>>,
    pub(super) written: BTreeMap<Vec<u8>, Bytes>,
}

impl RowChanges {
    /// Converts the edits of a memtable, whose order does not matter.
    pub(super) fn of(edits: Edits) -> Self {
        let mut batch = Self::default();
        for (space, edit) in edits {
            for range in edit.deleted {
                batch.starts.push(address(space, range.start).to_vec());
                batch.ends.push(address(space, range.end).to_vec());
            }
            batch.written.extend(edit.written.into_iter().map(|row| (address(space, row.key).to_vec(), row.value)));
        }
        batch
    }

    fn delete(&mut self, key: Vec<u8>) {
        self.written.remove(&key);
        self.ends.push(after(&key));
        self.starts.push(key);
    }
}

/// Returns the smallest key that is greater than `key`.
pub(super) fn after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// Heads and garbage in memory. Its collections are persistent, so a clone costs the same for any number of tenants.
#[derive(Clone, Debug, Default)]
pub(crate) struct Catalog {
    pub(crate) heads: RedBlackTreeMapSync<String, Entry>,
    /// Spaces whose rows must be deleted.
    pub(crate) garbage: RedBlackTreeSetSync<u64>,
}

impl Catalog {
    /// Adds a stored row.
    pub(super) fn load(&mut self, key: &[u8], value: &Bytes) {
        if let Some(name) = key.strip_prefix(HEAD_PREFIX) {
            let name = String::from_utf8_lossy(name).into_owned();
            let entry = decode(&name, value.clone()).map_or(Entry::Damaged, Entry::Sound);
            self.heads.insert_mut(name, entry);
        } else if let Some(Ok(space)) = key.strip_prefix(GARBAGE_PREFIX).map(<[u8; 8]>::try_from) {
            let space = u64::from_be_bytes(space);
            // A damaged number could name a space that is in use.
            if **value == (!space).to_be_bytes() {
                self.garbage.insert_mut(space);
            }
        }
    }

    /// Stores a head. If it replaces a sound one with another space, that space becomes garbage.
    pub(super) fn put(&mut self, tenant: &str, head: &TenantHead, batch: &mut RowChanges) {
        if let Some(Entry::Sound(old)) = self.heads.get(tenant)
            && old.space != head.space
            && old.has_rows()
        {
            self.mark(old.space, true, batch);
        }
        self.mark(head.space, false, batch);
        batch.written.insert([HEAD_PREFIX, tenant.as_bytes()].concat(), encode(tenant, head));
        self.heads.insert_mut(tenant.to_owned(), Entry::Sound(head.clone()));
    }

    pub(super) fn mark(&mut self, space: u64, is_garbage: bool, batch: &mut RowChanges) {
        let key = [GARBAGE_PREFIX, &space.to_be_bytes()].concat();
        if is_garbage {
            self.garbage.insert_mut(space);
            batch.written.insert(key, Bytes::copy_from_slice(&(!space).to_be_bytes()));
        } else if self.garbage.remove_mut(&space) {
            batch.delete(key);
        }
    }
}

fn encode(tenant: &str, head: &TenantHead) -> Bytes {
    let checksum = head.checksum(tenant).to_be_bytes();
    let flags = [u8::from(head.is_closed), u8::from(head.is_rotating)];
    [&checksum[..], &head.space.to_be_bytes(), &head.generation.to_be_bytes(), &flags, &head.keys].concat().into()
}

fn decode(tenant: &str, mut value: Bytes) -> Option<TenantHead> {
    let checksum = value.try_get_u64().ok()?;
    let head = TenantHead {
        space: value.try_get_u64().ok()?,
        generation: value.try_get_u32().ok()?,
        is_closed: value.try_get_u8().ok()? != 0,
        is_rotating: value.try_get_u8().ok()? != 0,
        keys: value,
    };
    if head.checksum(tenant) == checksum { Some(head) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_changed_or_shortened_head_is_sound() {
        let head = TenantHead { space: 7, generation: 2, is_closed: true, is_rotating: false, keys: "keys".into() };
        let stored = encode("acme", &head);
        assert_eq!(decode("acme", stored.clone()), Some(head));
        assert_eq!(decode("other", stored.clone()), None);
        for position in 0..stored.len() {
            let mut changed = stored.to_vec();
            changed[position] ^= 1;
            assert_eq!(decode("acme", changed.into()), None);
            assert_eq!(decode("acme", stored.slice(..position)), None);
        }
    }
}
