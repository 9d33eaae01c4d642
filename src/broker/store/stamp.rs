//! Defines *stamps*: marks which show that the database, the write-ahead log and the files with large values
//! (*segments*) belong together.
//!
//! A database that was restored from a backup would treat the existing segments as dead, and restart the log. To detect
//! this, the database has a [`Lineage`], and the log and each segment have a block with a stamp:
//!
//! ```text
//! stamp   0 · "stamp-1" · store u64 · run u64 · count u64 · checksum u64 · zeros to the end of the block
//! ```
//!
//! A stamp is written only after its checkpoint is on stable storage, so no crash leaves a stamp that is ahead of the
//! database. A stamp needs no separate sync, and a file without a valid stamp is accepted. Releases that do not support
//! stamps skip these blocks.

use std::collections::BTreeSet;

use bytes::{Buf, BufMut};
use redb::{ReadTransaction, ReadableTable, TableDefinition, TableError, WriteTransaction};

use crate::edit;
use crate::limits::BLOCK_BYTES;

const MAGIC: &[u8] = b"\0stamp-1";
/// Length of a stamp without its padding: the magic, three fields and the checksum.
pub(crate) const STAMP_BYTES: usize = MAGIC.len() + 4 * size_of::<u64>();

/// Fields of the [`Lineage`], and their checksum.
const LINEAGE: TableDefinition<(), (u64, u64, u64, u64, u64)> = TableDefinition::new("lineage");

/// Value of [`Lineage::run`] while the store is being opened. A log of any run is then accepted.
const ANY_RUN: u64 = 0;

/// Mark of the checkpoint after which a file was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    /// Random id of the store.
    store: u64,
    /// Random id of the opening. It distinguishes two copies of a store that have both been used since they were
    /// copied.
    run: u64,
    /// Number of checkpoints so far.
    count: u64,
}

impl Stamp {
    /// Returns the block with this stamp.
    pub(crate) fn encode(self) -> Vec<u8> {
        let mut block = MAGIC.to_vec();
        for number in [self.store, self.run, self.count] {
            block.put_u64(number);
        }
        block.put_u64(edit::checksum(&block));
        block.resize(BLOCK_BYTES, 0);
        block
    }

    pub(crate) fn decode(block: &[u8]) -> Option<Self> {
        let (covered, checksum) = block.get(..STAMP_BYTES)?.split_last_chunk()?;
        let mut fields = covered.strip_prefix(MAGIC)?;
        let stamp = Self { store: fields.get_u64(), run: fields.get_u64(), count: fields.get_u64() };
        if edit::checksum(covered) == u64::from_be_bytes(*checksum) { Some(stamp) } else { None }
    }
}

/// History of a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lineage {
    store: u64,
    /// Run in the log's stamp, or [`ANY_RUN`] while the store is being opened.
    run: u64,
    count: u64,
    /// Count in the last stamp of the log that was synced.
    log_count: u64,
}

/// Result of reading the lineage from a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Recorded {
    /// No release with stamps has made a checkpoint.
    Absent,
    Damaged,
    Sound(Lineage),
}

/// Reason why a file does not belong to a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mismatch {
    Foreign,
    /// The file is newer than the database.
    Newer,
    Older,
    /// The file is from a copy of the store that has diverged.
    Forked,
}

impl Mismatch {
    /// Returns the rest of a sentence about the file.
    pub(crate) const fn text(self) -> &'static str {
        match self {
            Self::Foreign => "belongs to another store than streams.redb",
            Self::Newer => "is newer than streams.redb",
            Self::Older => "is older than streams.redb",
            Self::Forked => "belongs to another copy of the store than streams.redb",
        }
    }
}

impl Lineage {
    pub(crate) fn write(self, transaction: &WriteTransaction) -> Result<(), redb::Error> {
        let Self { store, run, count, log_count } = self;
        transaction.open_table(LINEAGE)?.insert((), (store, run, count, log_count, self.checksum()))?;
        Ok(())
    }

    fn checksum(self) -> u64 {
        edit::checksum([self.store, self.run, self.count, self.log_count].map(u64::to_be_bytes).as_flattened())
    }
}

impl Recorded {
    pub(crate) fn read(transaction: &ReadTransaction) -> Result<Self, redb::Error> {
        let table = match transaction.open_table(LINEAGE) {
            Err(TableError::TableDoesNotExist(_)) => return Ok(Self::Absent),
            table => table?,
        };
        let Some((_, row)) = table.first()? else { return Ok(Self::Damaged) };
        let (store, run, count, log_count, checksum) = row.value();
        let lineage = Lineage { store, run, count, log_count };
        Ok(if lineage.checksum() == checksum { Self::Sound(lineage) } else { Self::Damaged })
    }

    pub(crate) const fn check_segment(self, stamp: Stamp) -> Result<(), Mismatch> {
        match self {
            Self::Absent => Err(Mismatch::Newer),
            Self::Sound(lineage) if stamp.store != lineage.store => Err(Mismatch::Foreign),
            Self::Sound(lineage) if stamp.count > lineage.count => Err(Mismatch::Newer),
            Self::Sound(_) | Self::Damaged => Ok(()),
        }
    }

    pub(crate) fn check_log(self, stamp: Stamp) -> Result<(), Mismatch> {
        self.check_segment(stamp)?;
        match self {
            Self::Sound(lineage) if stamp.count < lineage.log_count => Err(Mismatch::Older),
            Self::Sound(lineage) if lineage.run != ANY_RUN && stamp.run != lineage.run => Err(Mismatch::Forked),
            _ => Ok(()),
        }
    }
}

/// State of the stamps while a store is open.
#[derive(Debug)]
pub(crate) struct Stamper {
    lineage: Lineage,
    run: u64,
    /// Stamp of the last checkpoint. `None` before the first checkpoint of this run, because until then the state that
    /// the kernel shows may not be on the disk.
    last: Option<Stamp>,
    /// Segments that have grown since the memtable was frozen.
    grown_segments: BTreeSet<u64>,
}

impl Stamper {
    /// Begins a run. `newest` is the newest stamp in any file. `store` and `run` are new random ids; `store` is used
    /// only if no file has one.
    pub(crate) fn new(recorded: Recorded, newest: Option<Stamp>, [store, run]: [u64; 2]) -> Self {
        let lineage = match (recorded, newest) {
            (Recorded::Sound(lineage), _) => Lineage { run: ANY_RUN, ..lineage },
            (_, Some(Stamp { store, count, .. })) => Lineage { store, run: ANY_RUN, count, log_count: 0 },
            (_, None) => Lineage { store, run: ANY_RUN, count: 0, log_count: 0 },
        };
        Self { lineage, run, last: None, grown_segments: BTreeSet::new() }
    }

    /// Returns the stamp with the highest count.
    pub(crate) fn newest(stamps: impl Iterator<Item = Stamp>) -> Option<Stamp> {
        stamps.max_by_key(|stamp| stamp.count)
    }

    /// Returns the first stamp of a new segment.
    pub(crate) const fn last(&self) -> Option<Stamp> {
        self.last
    }

    /// Makes the next checkpoint stamp a segment, whose first stamp must have been written.
    pub(crate) fn note_segment(&mut self, number: u64) {
        self.grown_segments.insert(number);
    }

    /// Returns the segments that need the stamp of the checkpoint that is starting. Without that stamp, a database from
    /// before this checkpoint would treat their new entries as dead.
    pub(crate) fn take_grown(&mut self) -> BTreeSet<u64> {
        std::mem::take(&mut self.grown_segments)
    }

    /// Counts a checkpoint, and returns the lineage that it must store.
    pub(crate) const fn count_checkpoint(&mut self) -> Lineage {
        self.lineage.count += 1;
        self.lineage
    }

    /// Returns the stamp of the checkpoint that has been stored.
    pub(crate) const fn on_checkpoint(&mut self) -> Stamp {
        let stamp = Stamp { store: self.lineage.store, run: self.run, count: self.lineage.count };
        self.last = Some(stamp);
        stamp
    }

    /// Notes that the log's stamp is on stable storage. From the next checkpoint on, no earlier log is accepted.
    pub(crate) const fn on_log_synced(&mut self) {
        if let Some(Stamp { run, count, .. }) = self.last {
            self.lineage.run = run;
            self.lineage.log_count = count;
        }
    }
}
