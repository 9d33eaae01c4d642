//! Message ids of the duplicate window. All are in memory. Their rows are independent of those of their messages.

use std::collections::BTreeMap;

use super::Cache;
use super::catalog::Hash;
use crate::codec::{Read, Write};
use crate::key::{Key, Kind};
use crate::rows::INDEX_BLOCK;

/// Ids of all streams of a tenant. The maps are trees, because a growing hash table would stop the home for a moment.
#[derive(Debug, Default)]
pub(super) struct Ids {
    sequences: BTreeMap<(u32, Hash), u64>,
    /// Ids by stream and block of sequences, as in their rows.
    blocks: BTreeMap<(u32, u64), Vec<Id>>,
    count: usize,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Id {
    pub(super) seq: u64,
    pub(super) ns: u64,
    pub(super) hash: Hash,
}

impl Ids {
    /// Returns the estimated memory in bytes.
    pub(super) fn bytes(&self) -> u64 {
        (88 * self.count + 192 * self.blocks.len()) as u64
    }

    /// Returns the latest use of an id. It can be older than the duplicate window.
    pub(super) fn find(&self, stream: u32, hash: Hash) -> Option<&Id> {
        let seq = *self.sequences.get(&(stream, hash))?;
        self.blocks.get(&(stream, seq / INDEX_BLOCK))?.iter().find(|id| id.seq == seq)
    }

    /// Adds the id of a stream's newest message. Returns the key of its row.
    pub(super) fn add(&mut self, stream: u32, id: Id) -> Key {
        self.sequences.insert((stream, id.hash), id.seq);
        self.blocks.entry((stream, id.seq / INDEX_BLOCK)).or_default().push(id);
        self.count += 1;
        Key::new(Kind::Ids, stream, id.seq / INDEX_BLOCK, 0)
    }

    /// Returns the oldest block of a stream, and the time of its newest id.
    pub(super) fn oldest(&self, stream: u32) -> Option<(u64, u64)> {
        let ((_, block), ids) = self.blocks.range((stream, 0)..=(stream, u64::MAX)).next()?;
        Some((*block, ids.last()?.ns))
    }

    pub(super) fn remove(&mut self, stream: u32, block: u64, cache: &mut Cache) {
        for id in self.blocks.remove(&(stream, block)).unwrap_or_default() {
            if self.sequences.get(&(stream, id.hash)) == Some(&id.seq) {
                self.sequences.remove(&(stream, id.hash));
            }
            self.count -= 1;
            cache.visit(4);
        }
        cache.touch(Key::new(Kind::Ids, stream, block, 0));
    }

    pub(super) fn encode(&self, key: Key) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        let mut ns = 0;
        for id in self.blocks.get(&(key.stream, key.a))? {
            out.number(id.seq % INDEX_BLOCK).number(id.ns.wrapping_sub(ns)).number(id.hash.0).number(id.hash.1);
            ns = id.ns;
        }
        Some(out)
    }

    /// Adds the ids of a stored row. Returns `None` if it is damaged.
    pub(super) fn load(&mut self, key: Key, value: &[u8]) -> Option<()> {
        let mut read = Read(value);
        let mut ns = 0_u64;
        while !read.is_over() {
            let seq = key.a.checked_mul(INDEX_BLOCK)?.checked_add(read.number()?)?;
            ns = ns.wrapping_add(read.number()?);
            self.add(key.stream, Id { seq, ns, hash: (read.number()?, read.number()?) });
        }
        Some(())
    }
}
