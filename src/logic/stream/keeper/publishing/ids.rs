//! Remembers the message ids in each stream's duplicate window, for the deduplication of publishes. All ids are in
//! memory. Their rows are independent of those of their messages.

use std::collections::BTreeMap;
use std::num::NonZero;

use crate::codec::{Read, Write};
use crate::keeper::bounds::ledger::{AccountId, Ledger, Resource};
use crate::keeper::state::audit::Findings;
use crate::keeper::state::catalog::Hash;
use crate::keeper::{Cache, StreamId};
use crate::key::{Key, Kind};
use crate::rows::INDEX_BLOCK;

/// Estimated memory of one id, in bytes.
pub(in crate::keeper) const ID_BYTES: u64 = 96;

/// Estimated memory of one block besides its ids, in bytes.
const BLOCK_BYTES: u64 = 192;
/// Cost of removing one id, in visited items.
const REMOVAL_VISITS: usize = 4;
/// Hash of a marker entry that divides a row: the ids before the marker are shared, and those after it are not.
const SEPARATOR: Hash = Hash { high: 0, low: 0 };

/// Ids of all streams of a tenant. The maps are trees, because resizing a hash table would pause the home.
#[derive(Debug, Default)]
pub(in crate::keeper) struct Ids {
    sequences: BTreeMap<(StreamId, Hash), u64>,
    /// Ids by stream and block of sequences, as in their rows.
    blocks: BTreeMap<(StreamId, u64), Vec<Id>>,
    count: usize,
}

#[derive(Clone, Copy, Debug)]
pub(in crate::keeper) struct Id {
    pub(in crate::keeper) seq: u64,
    pub(in crate::keeper) ns: u64,
    pub(in crate::keeper) hash: Hash,
    /// True if the id comes from an old row without its sender, so that it counts for all senders.
    pub(in crate::keeper) is_shared: bool,
    /// Short hash that recognises the subject of the message after its deletion. It is not stored.
    pub(in crate::keeper) subject_tag: Option<NonZero<u32>>,
    /// Account of the publisher. It is not stored, so no account is charged for ids from before a restart.
    pub(in crate::keeper) payer: AccountId,
}

/// Ids of one row. They leave the duplicate window together.
#[derive(Clone, Copy, Debug)]
pub(in crate::keeper) struct Block {
    pub(in crate::keeper) number: u64,
    /// Time of the newest id.
    pub(in crate::keeper) newest_ns: u64,
}

impl Ids {
    /// Returns the estimated memory in bytes.
    pub(in crate::keeper) fn bytes(&self) -> u64 {
        ID_BYTES * self.count as u64 + BLOCK_BYTES * self.blocks.len() as u64
    }

    /// Charges all ids to a ledger that does not include them yet.
    pub(in crate::keeper) fn charge_all(&self, ledger: &mut Ledger) {
        self.blocks.values().flatten().for_each(|id| ledger.charge(id.payer, Resource::Publishes, ID_BYTES));
    }

    /// Returns the latest use of an id. It can be older than the duplicate window.
    pub(in crate::keeper) fn find(&self, stream: StreamId, hash: Hash) -> Option<&Id> {
        let seq = *self.sequences.get(&(stream, hash))?;
        self.blocks.get(&(stream, seq / INDEX_BLOCK))?.iter().find(|id| id.seq == seq && id.hash == hash)
    }

    /// Adds the id of a stream's newest message. Returns the key of its row.
    pub(in crate::keeper) fn add(&mut self, stream: StreamId, id: Id) -> Key {
        self.sequences.insert((stream, id.hash), id.seq);
        self.blocks.entry((stream, id.seq / INDEX_BLOCK)).or_default().push(id);
        self.count += 1;
        stream.key(Kind::Ids, id.seq / INDEX_BLOCK, 0)
    }

    /// Returns the oldest block of a stream.
    pub(in crate::keeper) fn oldest(&self, stream: StreamId) -> Option<Block> {
        let ((_, number), ids) = self.blocks.range((stream, 0)..=(stream, u64::MAX)).next()?;
        Some(Block { number: *number, newest_ns: ids.last()?.ns })
    }

    /// Forgets the ids of one block, and deletes its row.
    pub(in crate::keeper) fn remove(&mut self, stream: StreamId, block: u64, cache: &mut Cache, ledger: &mut Ledger) {
        for id in self.blocks.remove(&(stream, block)).unwrap_or_default() {
            // A later message may have used the id again after the window.
            if self.sequences.get(&(stream, id.hash)) == Some(&id.seq) {
                self.sequences.remove(&(stream, id.hash));
            }
            self.count -= 1;
            ledger.credit(id.payer, Resource::Publishes, ID_BYTES);
            cache.visit(REMOVAL_VISITS);
        }
        cache.touch(stream.key(Kind::Ids, block, 0));
    }

    /// Returns the value of a row of ids, or `None` if its block is gone. Each time is stored as the difference from
    /// the previous one.
    pub(in crate::keeper) fn encode(&self, key: Key) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        let mut ns = 0;
        let ids = self.blocks.get(&(StreamId::of(key), key.a))?;
        let (shared, separate) = ids.split_at(ids.partition_point(|id| id.is_shared));
        let separator = separate.first().map(|first| Id { hash: SEPARATOR, ..*first });
        for id in shared.iter().chain(&separator).chain(separate) {
            out.number(id.seq % INDEX_BLOCK).number(id.ns.wrapping_sub(ns));
            out.number(id.hash.high).number(id.hash.low);
            ns = id.ns;
        }
        Some(out)
    }

    /// Adds the ids of a stored row. Returns `None` if it is damaged.
    pub(in crate::keeper) fn load(&mut self, key: Key, value: &[u8]) -> Option<()> {
        let mut read = Read(value);
        let mut ns = 0_u64;
        let mut is_shared = true;
        while !read.is_empty() {
            let seq = key.a.checked_mul(INDEX_BLOCK)?.checked_add(read.number()?)?;
            ns = ns.wrapping_add(read.number()?);
            let hash = Hash { high: read.number()?, low: read.number()? };
            if hash == SEPARATOR {
                is_shared = false;
            } else {
                self.add(
                    StreamId::of(key),
                    Id { seq, ns, hash, is_shared, subject_tag: None, payer: AccountId::NOBODY },
                );
            }
        }
        Some(())
    }

    /// Recounts the index and the number of ids from the blocks.
    pub(in crate::keeper) fn audit(&self, findings: &mut Findings) {
        let ids = || self.blocks.iter().flat_map(|((stream, _), ids)| ids.iter().map(|id| (*stream, id)));
        findings.compare("number of message ids", self.count, ids().count());
        let mut sequences = BTreeMap::new();
        sequences.extend(ids().map(|(stream, id)| ((stream, id.hash), id.seq)));
        findings.compare("sequences of message ids", &self.sequences, &sequences);
    }
}
