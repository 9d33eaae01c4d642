//! Detects missing rows of a tenant's stored streams, by comparing the rows that list or count each other.
//!
//! Decryption cannot reveal a missing row, but the rows of a stream refer to each other: the index lists the messages,
//! and the state counts messages and subjects. The tenant's row counts the messages of all its streams. The broker
//! keeps running during the scan, so a mismatch is only a [`Discrepancy`]. The caller confirms it by rereading the few
//! affected rows in one snapshot.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::outline::{TENANT_KEY, dependencies_of, has_dependencies};
use crate::key::{Key, Kind};
use crate::rows::{INDEX_BLOCK, StateRow, TenantRow, decode_block_at};
use crate::store::KeyRange;

/// Rows that are missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gap {
    /// The row with this key.
    Row(Key),
    /// Rows whose keys are unknown, and whose loss shows only in a count of their stream's state or of their tenant.
    Count {
        /// Kind of the rows.
        kind: Kind,
        /// Number of the stream, or 0 if all its rows are missing.
        stream: u32,
        /// Number of the rows.
        rows: u64,
    },
}

impl Gap {
    /// Returns the number of missing rows.
    pub const fn rows(self) -> u64 {
        match self {
            Self::Row(_) => 1,
            Self::Count { rows, .. } => rows,
        }
    }
}

/// Counts all rows of one tenant, which must be passed in key order.
#[derive(Debug, Default)]
pub struct RowCounter {
    /// Keys of the catalog rows, which depend on each other.
    catalog: BTreeSet<Key>,
    streams: BTreeMap<u32, StreamCounts>,
    /// True if the tenant's row is readable.
    has_usage: bool,
}

#[derive(Debug, Default)]
struct StreamCounts {
    state: Option<StateRow>,
    /// Key of the first row of the index or of a message.
    first_row: Option<Key>,
    /// Messages in the index.
    listed: Sequences,
    /// Messages with a row.
    stored: Sequences,
    subjects: u64,
}

impl RowCounter {
    /// Returns true if [`Self::note`] and [`Discrepancy::confirm`] read the values of this kind.
    pub const fn needs_value(kind: Kind) -> bool {
        matches!(kind, Kind::Tenant | Kind::State | Kind::Index)
    }

    /// Counts a row. `value` is `None` if it does not decrypt.
    pub fn note(&mut self, key: Key, value: Option<&Bytes>) {
        if has_dependencies(key.kind) {
            self.catalog.insert(key);
        }
        if key == TENANT_KEY {
            self.has_usage = value.is_some_and(|value| TenantRow::decode(value).is_some());
        }
        if !matches!(key.kind, Kind::State | Kind::Index | Kind::Subject | Kind::Message) {
            return;
        }
        let counts = self.streams.entry(key.stream).or_default();
        match key.kind {
            Kind::State => counts.state = value.and_then(|value| StateRow::decode(value)),
            Kind::Subject => counts.subjects += 1,
            Kind::Index => {
                counts.first_row.get_or_insert(key);
                for entry in value.and_then(|value| decode_block_at(key, value)).unwrap_or_default() {
                    counts.listed.push(entry.seq);
                }
            }
            _ => {
                counts.first_row.get_or_insert(key);
                counts.stored.push(key.a);
            }
        }
    }

    /// Returns the discrepancies after the last row.
    pub fn discrepancies(self) -> Vec<Discrepancy> {
        // Maps each required row to one existing row that depends on it.
        let mut witnesses = BTreeMap::new();
        for present in &self.catalog {
            witnesses.extend(dependencies_of(*present).into_iter().map(|wanted| (wanted, *present)));
        }
        // Index and message rows also depend on their stream's row.
        if self.catalog.contains(&TENANT_KEY) {
            let firsts = self.streams.values().filter_map(|counts| counts.first_row);
            witnesses.extend(firsts.map(|first| (Key::new(Kind::Stream, first.stream, 0, 0), first)));
        }
        witnesses.retain(|wanted, _| !self.catalog.contains(wanted));

        let mut discrepancies: Vec<_> =
            witnesses.into_iter().map(|(wanted, present)| Mismatch::Pair { present, wanted }).collect();
        for (stream, counts) in &self.streams {
            discrepancies.extend(counts.mismatches(*stream));
        }
        // Publishes between the reads of the tenant's row and of the states can hide a mismatch, so the usage is always
        // rechecked.
        if self.has_usage {
            discrepancies.push(Mismatch::Usage);
        }
        discrepancies.into_iter().map(Discrepancy).collect()
    }
}

impl StreamCounts {
    /// Returns the mismatches between the stream's state, its index, and its message and subject rows.
    fn mismatches(&self, stream: u32) -> Vec<Mismatch> {
        let Some(state) = self.state else { return Vec::new() };
        let mut questions = Vec::new();
        let mut messages = 0;
        let unlisted = self.stored.blocks().filter(|block| self.listed.mask(*block) == 0);
        for block in self.listed.blocks().chain(unlisted) {
            let live = live_mask(&state, block);
            let listed = self.listed.mask(block) & live;
            let stored = self.stored.mask(block) & live;
            messages += u64::from((listed | stored).count_ones());
            if listed != stored {
                questions.push(Mismatch::Block { stream, block, mask: listed ^ stored });
            }
        }
        // The subject rows of a deleted stream are removed without an update of its state.
        let subjects = if state.messages == 0 { 0 } else { state.subjects };
        for (kind, counted, found) in
            [(Kind::Message, state.messages, messages), (Kind::Subject, subjects, self.subjects)]
        {
            if counted > found {
                let gap = Gap::Count { kind, stream, rows: counted - found };
                questions.push(Mismatch::Count { stream, state: Box::new(state), gap });
            }
        }
        questions
    }
}

/// Returns a bit for each sequence of a block that lies between the first and the last message of a stream.
fn live_mask(state: &StateRow, block: u64) -> u64 {
    let below = |seq: u64| match seq.saturating_sub(block.saturating_mul(INDEX_BLOCK)) {
        INDEX_BLOCK.. => u64::MAX,
        bits => (1 << bits) - 1,
    };
    below(state.last.saturating_add(1)) & !below(state.first)
}

/// Mismatch that suggests missing rows, and that must be confirmed by a second read.
#[derive(Debug)]
pub struct Discrepancy(Mismatch);

#[derive(Debug)]
enum Mismatch {
    /// The row `present` depends on the row `wanted`, which was not found.
    Pair { present: Key, wanted: Key },
    /// The index and the message rows differ in the sequences `mask` of a block.
    Block { stream: u32, block: u64, mask: u64 },
    /// A count in the state is too high. The gap is confirmed only if the stream has not changed since.
    Count { stream: u32, state: Box<StateRow>, gap: Gap },
    /// The tenant may count more messages than its streams.
    Usage,
}

impl Discrepancy {
    /// Returns the key ranges that must be reread for [`Self::confirm`], in ascending order.
    pub fn ranges(&self) -> Vec<KeyRange> {
        let keys = match self.0 {
            Mismatch::Usage => return [Kind::Tenant, Kind::Stream, Kind::State].map(range_of_kind).into(),
            Mismatch::Pair { present, wanted } => vec![present.min(wanted), present.max(wanted)],
            Mismatch::Count { stream, .. } => vec![state_key(stream)],
            Mismatch::Block { stream, block, mask } => {
                let first = [state_key(stream), Key::new(Kind::Index, stream, block, 0)];
                first.into_iter().chain(message_keys(stream, block, mask)).collect()
            }
        };
        keys.into_iter().map(|key| KeyRange::new(key, key.next())).collect()
    }

    /// Returns the confirmed gaps. `rows` holds the existing rows in [`Self::ranges`], with `None` for a value that
    /// does not decrypt.
    pub fn confirm(&self, rows: &BTreeMap<Key, Option<Bytes>>) -> Vec<Gap> {
        let state_of = |stream| StateRow::decode(rows.get(&state_key(stream))?.as_ref()?);
        match &self.0 {
            Mismatch::Pair { present, wanted } if rows.contains_key(present) && !rows.contains_key(wanted) => {
                vec![Gap::Row(*wanted)]
            }
            Mismatch::Count { stream, state, gap } if state_of(*stream) == Some(**state) => vec![*gap],
            Mismatch::Block { stream, block, mask } => {
                let live = state_of(*stream).map_or(0, |state| live_mask(&state, *block));
                gaps_in_block(rows, Key::new(Kind::Index, *stream, *block, 0), mask & live)
            }
            Mismatch::Usage => Vec::from_iter(lost_streams(rows)),
            Mismatch::Pair { .. } | Mismatch::Count { .. } => Vec::new(),
        }
    }
}

/// Returns a gap for the messages that the tenant's row counts, but that no stream has. Returns `None` if a state is
/// damaged or missing, because that is reported separately.
fn lost_streams(rows: &BTreeMap<Key, Option<Bytes>>) -> Option<Gap> {
    let mut lost = TenantRow::decode(rows.get(&TENANT_KEY)?.as_ref()?)?.messages;
    let streams: BTreeSet<_> = rows.keys().filter(|key| key.kind != Kind::Tenant).map(|key| key.stream).collect();
    for stream in streams {
        lost = lost.saturating_sub(StateRow::decode(rows.get(&state_key(stream))?.as_ref()?)?.messages);
    }
    if lost > 0 { Some(Gap::Count { kind: Kind::Message, stream: 0, rows: lost }) } else { None }
}

const fn range_of_kind(kind: Kind) -> KeyRange {
    KeyRange::new(Key::new(kind, 0, 0, 0), Key::new(kind, u32::MAX, 0, 0))
}

/// Returns the missing rows among the sequences `mask` of one index block: the index row itself, or messages that it
/// lists.
fn gaps_in_block(rows: &BTreeMap<Key, Option<Bytes>>, index: Key, mask: u64) -> Vec<Gap> {
    let mut suspects = message_keys(index.stream, index.a, mask);
    let Some(value) = rows.get(&index) else {
        let has_message = suspects.any(|key| rows.contains_key(&key));
        return if has_message { vec![Gap::Row(index)] } else { Vec::new() };
    };
    // A damaged index row is reported separately.
    let entries = value.as_ref().and_then(|value| decode_block_at(index, value)).unwrap_or_default();
    let is_missing = |key: &Key| !rows.contains_key(key) && entries.iter().any(|entry| entry.seq == key.a);
    suspects.filter(is_missing).map(Gap::Row).collect()
}

const fn state_key(stream: u32) -> Key {
    Key::new(Kind::State, stream, 0, 0)
}

fn message_keys(stream: u32, block: u64, mask: u64) -> impl Iterator<Item = Key> {
    let bits = (0..INDEX_BLOCK).filter(move |bit| mask & (1 << bit) != 0);
    bits.map(move |bit| Key::new(Kind::Message, stream, block * INDEX_BLOCK + bit, 0))
}

/// Set of sequences with a bit for each one. Neighbouring blocks with the same bits share an entry, so a stream without
/// gaps needs few.
#[derive(Debug, Default)]
struct Sequences(Vec<Run>);

#[derive(Clone, Copy, Debug)]
struct Run {
    first_block: u64,
    last_block: u64,
    mask: u64,
}

impl Sequences {
    /// Adds a sequence that is higher than all others.
    fn push(&mut self, seq: u64) {
        let block = seq / INDEX_BLOCK;
        let bit = 1 << (seq % INDEX_BLOCK);
        if let Some(last) = self.0.last_mut()
            && last.first_block == block
        {
            last.mask |= bit;
            return;
        }
        // The last block is complete now. Merge it into the run before it, if that is adjacent and has the same bits.
        if let [.., earlier, last] = self.0.as_mut_slice()
            && earlier.last_block + 1 == last.first_block
            && earlier.mask == last.mask
        {
            earlier.last_block = last.last_block;
            self.0.pop();
        }
        self.0.push(Run { first_block: block, last_block: block, mask: bit });
    }

    fn mask(&self, block: u64) -> u64 {
        let run = self.0.get(self.0.partition_point(|run| run.last_block < block));
        match run {
            Some(run) if run.first_block <= block => run.mask,
            _ => 0,
        }
    }

    fn blocks(&self) -> impl Iterator<Item = u64> {
        self.0.iter().flat_map(|run| run.first_block..=run.last_block)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::{Entry, encode_block};

    type Rows = BTreeMap<Key, Option<Bytes>>;

    fn message(seq: u64) -> Key {
        Key::new(Kind::Message, 1, seq, 0)
    }

    /// Returns the rows of a stream with the messages from `first` to 1000, two subjects and a consumer.
    fn stream(first: u64) -> Rows {
        let state = StateRow { first, last: 1000, messages: 1001 - first, subjects: 2, ..StateRow::default() };
        let others =
            [(Kind::Stream, 0), (Kind::Consumer, 2), (Kind::Position, 2), (Kind::Subject, 7), (Kind::Subject, 8)];
        let mut rows: Rows = others.into_iter().map(|(kind, a)| (Key::new(kind, 1, a, 0), None)).collect();
        rows.insert(TENANT_KEY, Some(TenantRow { messages: state.messages, ..TenantRow::default() }.encode().into()));
        rows.insert(state_key(1), Some(state.encode().into()));
        let entries: Vec<_> = (first..=1000).map(|seq| Entry { seq, ..Entry::default() }).collect();
        for block in entries.chunk_by(|a, b| a.seq / INDEX_BLOCK == b.seq / INDEX_BLOCK) {
            rows.insert(Key::new(Kind::Index, 1, block[0].seq / INDEX_BLOCK, 0), Some(encode_block(block).into()));
        }
        rows.extend(entries.iter().map(|entry| (message(entry.seq), None)));
        rows
    }

    /// Returns the gaps if the first look finds `read`, and the second one `later`.
    fn gaps(read: &Rows, later: &Rows) -> Vec<Gap> {
        let mut row_counter = RowCounter::default();
        for (key, value) in read {
            row_counter.note(*key, value.as_ref());
        }
        let settle = |discrepancy: Discrepancy| {
            let found = discrepancy.ranges().into_iter().flat_map(|range| later.range(range.start..range.end));
            discrepancy.confirm(&found.map(|(key, value)| (*key, value.clone())).collect())
        };
        row_counter.discrepancies().into_iter().flat_map(settle).collect()
    }

    #[test]
    fn every_missing_row_is_named() {
        let whole = stream(1);
        assert_eq!(gaps(&whole, &whole), []);
        for key in whole.keys().filter(|key| key.kind != Kind::Message || key.a % 63 < 2 || key.a == 1000) {
            let mut rows = whole.clone();
            rows.remove(key);
            let counted = Gap::Count { kind: Kind::Subject, stream: 1, rows: 1 };
            assert_eq!(gaps(&rows, &rows), [if key.kind == Kind::Subject { counted } else { Gap::Row(*key) }]);
        }

        let mut rows = whole;
        rows.retain(|key, _| !(message(128)..message(192)).contains(key) && *key != Key::new(Kind::Index, 1, 2, 0));
        assert_eq!(gaps(&rows, &rows), [Gap::Count { kind: Kind::Message, stream: 1, rows: 64 }]);
    }

    #[test]
    fn the_count_of_the_tenant_shows_a_stream_without_any_row() {
        let mut rows = stream(1);
        rows.retain(|key, _| key.stream == 0);
        assert_eq!(gaps(&rows, &rows), [Gap::Count { kind: Kind::Message, stream: 0, rows: 1000 }]);
        assert_eq!(gaps(&rows, &stream(1)), [], "the stream was created meanwhile");
    }

    #[test]
    fn messages_that_the_home_deletes_meanwhile_are_not_missing() {
        let later = stream(300);
        for changed_from in [Kind::Index, Kind::Message] {
            let mut read = stream(1);
            read.retain(|key, _| key.kind < changed_from);
            read.extend(
                later.iter().filter(|(key, _)| key.kind >= changed_from).map(|(key, value)| (*key, value.clone())),
            );
            assert_eq!(gaps(&read, &later), []);
        }
    }
}
