//! Handles corrupt data: rows that do not decrypt or decode, and rows that are *lost* with a damaged page. Corruption
//! never causes a deletion.
//!
//! - A damaged message becomes a dead message of each consumer that reaches it. The consumer continues.
//! - A damaged row of the index is rebuilt from its messages, and a lost row of a subject from the index.
//! - A damaged summary counts as a missing one, see [`crate::keeper::reading::spans`].
//! - A damaged or missing row of the catalog keeps the tenant from opening, see [`super::persist`].
//! - The readers of any other damaged row get an error.

use std::collections::VecDeque;
use std::ops::Range;

use super::cache::block_key;
use crate::keeper::publishing::subjects::subject_key;
use crate::keeper::requests::advisory::Event;
use crate::keeper::{ConsumerId, Keeper, StepError, StreamId};
use crate::key::{Key, Kind};
use crate::rows::{Entry, INDEX_BLOCK, Open, Phase, Stored, SubjectRow, decode_block_at};
use crate::store::{KeyRange, Row, Rows};

/// Work of hashing the subject of one index entry, in visits (see `Cache::visit`).
const ENTRY_VISITS: usize = 4;
/// Progress of rebuilding damaged rows from other rows. The keeper runs no other step meanwhile.
#[derive(Debug)]
pub(in crate::keeper) struct Rebuild {
    /// Keys of the rows that are rebuilt.
    keys: KeyRange,
    /// Rows that are yet to be read.
    ranges: VecDeque<KeyRange>,
    work: Work,
}

/// Kind of a rebuild, with its results so far.
#[derive(Debug)]
enum Work {
    /// Finds the first message in a range of lost index blocks. Only blocks with a message had a row.
    FirstBlock(Option<Key>),
    /// Rebuilds one index block from its messages and the stream's schedules.
    Block(Vec<Entry>),
    /// Rebuilds the row of a subject from the index entries in the range of sequences that the row has counted.
    Subject(SubjectRow, Range<u64>),
}

impl Rebuild {
    /// Returns the rebuild of a damaged index block, or `None` if the key is not that of a block.
    fn of_block(key: Key) -> Option<Self> {
        // The key itself may be damaged, so none of its parts is trusted.
        if key.kind != Kind::Index || key.b != 0 {
            return None;
        }
        let keys = KeyRange::new(key, key.next());
        let schedule = |ns| Key::new(Kind::Schedule, key.stream, ns, ns);
        let ranges = [messages_of(keys), KeyRange::new(schedule(0), schedule(u64::MAX))].into();
        Some(Self { keys, ranges, work: Work::Block(Vec::new()) })
    }

    /// Returns the search for the first block in a lost range of the index.
    fn of_blocks(keys: KeyRange) -> Self {
        Self { keys, ranges: [messages_of(keys)].into(), work: Work::FirstBlock(None) }
    }

    /// Returns the rebuild of a subject's row, which has counted the sequences in `counted`.
    fn of_subject(key: Key, counted: Range<u64>) -> Self {
        let block = |seq| block_key(StreamId::of(key), seq);
        let ranges = [KeyRange::new(block(counted.start), block(counted.end).next())].into();
        Self { keys: KeyRange::new(key, key.next()), ranges, work: Work::Subject(SubjectRow::default(), counted) }
    }

    /// Returns the next range to read, or `None` if all are read.
    pub(in crate::keeper) fn missing(&self) -> Option<KeyRange> {
        self.ranges.front().copied()
    }
}

/// Returns the keys of the messages in some blocks of the index.
fn messages_of(blocks: KeyRange) -> KeyRange {
    let first =
        |block: Key| Key::new(Kind::Message, block.stream, block.first_possible().a.saturating_mul(INDEX_BLOCK), 0);
    KeyRange::new(first(blocks.start), first(blocks.end))
}

/// Adds a message or a schedule to the entries of a block. Returns `None` if the message is damaged, too.
fn add_to_block(entries: &mut Vec<Entry>, Row { key, value }: &Row) -> Option<()> {
    if key.kind == Kind::Message {
        let message = Stored::decode(value)?;
        // The entry is not marked as a roll-up, because a roll-up has already taken effect, and must not run again.
        let bytes = message.size();
        entries.push(Entry { seq: key.a, ns: message.ns, bytes, subject: message.subject, ..Entry::default() });
    } else if let Some(entry) = entries.iter_mut().find(|entry| entry.seq == key.b) {
        entry.due_ns = key.a;
    }
    Some(())
}

impl Keeper {
    /// Reports a damaged row. A row of the index is rebuilt before the next step.
    pub(in crate::keeper) fn note_damaged(&mut self, key: Key) {
        self.output.damaged.push(key);
        self.rebuilds.extend(Rebuild::of_block(key));
    }

    /// Handles a damaged page with the keys `lost`, at which the read of `asked` has stopped without returning a row.
    pub(in crate::keeper) fn note_lost(&mut self, asked: KeyRange, lost: KeyRange) {
        self.output.damaged.push(lost.start);
        if asked.start < lost.start {
            self.cache.give(KeyRange::new(asked.start, lost.start), Vec::new());
        }
        let state = self.state(StreamId::of(lost.start)).unwrap_or_default();
        let counted = state.first..state.unrecorded;
        match lost.start.kind {
            Kind::Index => self.rebuilds.push_back(Rebuild::of_blocks(lost)),
            // Without counted messages, the lost range had no subject rows.
            Kind::Subject if state.messages == 0 || counted.is_empty() => _ = self.cache.give(lost, Vec::new()),
            Kind::Subject if lost.end == lost.start.next() => {
                self.rebuilds.push_back(Rebuild::of_subject(lost.start, counted));
            }
            // A summary is optional, so a lost one is treated as absent.
            Kind::Summary => _ = self.cache.give(lost, Vec::new()),
            _ => self.cache.give_lost(lost),
        }
    }

    /// Passes the result of a read to the first rebuild. If the read has failed, the rebuild's rows stay damaged.
    pub(in crate::keeper) fn rebuild(&mut self, rows: Option<Rows>) {
        let Some(mut rebuild) = self.rebuilds.pop_front() else { return };
        if rows.and_then(|rows| self.continue_rebuild(&mut rebuild, rows)).is_none() {
            self.cache.give_lost(rebuild.keys);
        } else if rebuild.missing().is_some() {
            self.rebuilds.push_front(rebuild);
        } else {
            self.finish_rebuild(rebuild);
        }
    }

    /// Processes the first rows of the missing range. Returns `None` if one of them is damaged, too.
    fn continue_rebuild(&mut self, rebuild: &mut Rebuild, Rows { rows, rest }: Rows) -> Option<()> {
        rebuild.ranges.pop_front();
        if let Some(rest) = rest.first() {
            rebuild.ranges.push_front(*rest);
        }
        let stream = StreamId::of(rebuild.keys.start);
        match &mut rebuild.work {
            Work::FirstBlock(first) => {
                *first = rows.first().map(|message| block_key(stream, message.key.a));
                if first.is_some() {
                    rebuild.ranges.clear();
                }
            }
            Work::Block(entries) => rows.iter().try_for_each(|row| add_to_block(entries, row))?,
            // The stored index is current enough: any change of these entries would have put the subject's row into the
            // cache.
            Work::Subject(subject, counted) => {
                for Row { key, value } in &rows {
                    let entries = decode_block_at(*key, value)?;
                    self.cache.visit(ENTRY_VISITS * entries.len());
                    let has_subject =
                        |entry: &&Entry| subject_key(&self.catalog, stream, &entry.subject) == rebuild.keys.start;
                    for entry in entries.iter().filter(|entry| counted.contains(&entry.seq)).filter(has_subject) {
                        subject.add(entry.seq);
                    }
                }
            }
        }
        Some(())
    }

    /// Puts the result of a complete rebuild into the cache.
    fn finish_rebuild(&mut self, Rebuild { keys, work, .. }: Rebuild) {
        match work {
            Work::FirstBlock(Some(first)) => {
                if self.cache.give_damaged(first) {
                    self.rebuilds.extend(Rebuild::of_block(first));
                }
                self.cache.give(KeyRange::new(keys.start, first.next()), Vec::new());
            }
            Work::Subject(subject, _) if subject.messages > 0 => self.cache.put(keys.start, Some(subject.encode())),
            Work::FirstBlock(None) | Work::Subject(..) => _ = self.cache.give(keys, Vec::new()),
            // Without any message, the row stays damaged.
            Work::Block(entries) if entries.is_empty() => {}
            Work::Block(entries) => self.cache.put_block(keys.start, entries),
        }
    }

    /// Makes a damaged message a dead message of a consumer. It stays in its stream until a client deletes it.
    pub(in crate::keeper) fn give_up_damaged(&mut self, id: ConsumerId, seq: u64, open: Open) -> Result<(), StepError> {
        self.consumers().set_open(id, seq, Some(Open { phase: Phase::Dead, ..open }))?;
        self.catalog.tenant.dead += 1;
        Ok(self.advise(Event::Damaged, id, seq, open)?)
    }
}
