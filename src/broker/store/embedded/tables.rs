//! Writes changed rows and tenants' metadata to redb's tables, within the transaction of a
//! [checkpoint](super::checkpoint).

use std::ops::Bound;

use bytes::Bytes;
use glocal_stream::store::{KeyRange, Row};
use redb::{CursorError, ReadTransaction, ReadableTable, Table, TableDefinition, WriteTransaction};

use super::Sizes;
use crate::address::{ADDRESS_BYTES, Address, address, addresses};
use crate::courtesy::Courtesy;
use crate::edit::{self, Edit, Edits};
use crate::embedded::snapshot::damaged;
use crate::heads::HeadsMut;
use crate::ledger::{Growth, SEGMENTS};
use crate::limits::APPENDED_ROWS_MIN;
use crate::recent_heads;
use crate::segment::Pointer;
use crate::tree::ROWS;
use crate::version::SIZES;

type Rows<'t> = Table<'t, &'static Address, &'static [u8]>;

/// Two copies of the id of the log's generation, and the number of the next segment. With a single copy, one flipped
/// bit would hide the whole log.
const CHECKPOINT: TableDefinition<(), (u64, u64, u64)> = TableDefinition::new("checkpoint");
/// Checksum and encoding of the [held changes](crate::quarantine), if there are any.
const HELD: TableDefinition<(), (u64, &[u8])> = TableDefinition::new("held");

/// State that the last checkpoint has stored in addition to the rows.
pub(super) struct CheckpointState {
    /// Two copies of the id of the log's generation.
    pub(super) ids: [u64; 2],
    pub(super) next_segment: u64,
    pub(super) sizes: Sizes,
    pub(super) held: Edits,
}

impl CheckpointState {
    pub(super) fn read(transaction: &ReadTransaction) -> Result<Self, redb::Error> {
        let (live, free) = transaction.open_table(SIZES)?.get(())?.map_or((0, 0), |sizes| sizes.value());
        let last = transaction.open_table(CHECKPOINT)?.get(())?.map(|last| last.value());
        let (id, copy, next_segment) = last.ok_or_else(|| damaged("the id of the log"))?;
        let held = match transaction.open_table(HELD)?.get(())? {
            Some(row) => {
                let (checksum, encoded) = row.value();
                match edit::decode(Bytes::copy_from_slice(encoded)) {
                    Some(held) if edit::checksum(encoded) == checksum => held,
                    _ => return Err(damaged("the list of held changes")),
                }
            }
            None => Vec::new(),
        };
        Ok(Self { ids: [id, copy], next_segment, sizes: Sizes { live, free }, held })
    }

    pub(super) fn write(&self, transaction: &WriteTransaction) -> Result<(), redb::Error> {
        let [id, copy] = self.ids;
        transaction.open_table(CHECKPOINT)?.insert((), (id, copy, self.next_segment))?;
        transaction.open_table(SIZES)?.insert((), (self.sizes.live, self.sizes.free))?;
        let mut table = transaction.open_table(HELD)?;
        if self.held.is_empty() {
            table.remove(())?;
        } else {
            let mut encoded = Vec::new();
            edit::encode(&self.held, &mut encoded);
            table.insert((), (edit::checksum(&encoded), encoded.as_slice()))?;
        }
        Ok(())
    }

    /// Creates the tables for a database that has had no log and no segments.
    pub(super) fn create(transaction: &WriteTransaction, id: u64) -> Result<(), redb::Error> {
        const FIRST_SEGMENT: u64 = 1;

        transaction.open_table(CHECKPOINT)?.insert((), (id, id, FIRST_SEGMENT))?;
        transaction.open_table(HELD)?;
        transaction.open_table(SEGMENTS)?;
        Ok(())
    }
}

/// Stores rows of [`recent_heads::SPACE`].
pub(super) fn write_heads(transaction: &WriteTransaction, rows: &[Row]) -> Result<(), redb::Error> {
    if rows.is_empty() { Ok(()) } else { recent_heads::store(&mut HeadsMut::open(transaction)?, rows) }
}

/// Applies `edits` to the table of rows. After an error or a panic, `culprit` holds the space and the keys of the
/// change that failed.
///
/// `may_append` must be false if a page is damaged, because [`append`] reads the neighbours of a leaf.
pub(super) fn write_rows(
    transaction: &WriteTransaction,
    edits: &[(u64, Edit)],
    may_append: bool,
    courtesy: &Courtesy,
    culprit: &mut Option<(u64, KeyRange)>,
) -> Result<SizeChange, redb::Error> {
    let mut rows = transaction.open_table(ROWS)?;
    let mut size_change = SizeChange::default();
    for (space, edit) in edits {
        for range in &edit.deleted {
            *culprit = Some((*space, *range));
            let deleted = addresses(*space, *range);
            rows.retain_in(&deleted.start..&deleted.end, |address, value| {
                courtesy.pause();
                size_change.remove(address, value);
                false
            })?;
        }
        for run in edit.written.chunk_by(|a, b| (a.key.kind, a.key.stream) == (b.key.kind, b.key.stream)) {
            let mut rest = run;
            if may_append
                && run.len() >= APPENDED_ROWS_MIN
                && let Some(first) = run.first()
            {
                *culprit = Some((*space, KeyRange::new(first.key, first.key.next())));
                rest = append(&mut rows, *space, run, courtesy, &mut size_change)?;
            }
            for row in rest {
                courtesy.pause();
                *culprit = Some((*space, KeyRange::new(row.key, row.key.next())));
                let address = address(*space, row.key);
                size_change.add(&address, &row.value);
                if let Some(old) = rows.insert(&address, &*row.value)? {
                    size_change.remove(&address, old.value());
                }
            }
        }
    }
    drop(rows);
    *culprit = None;
    Ok(size_change)
}

/// Inserts the first rows of an ascending run that fit between two stored rows, as new messages do. Returns the other
/// rows.
///
/// A cursor builds each page once, whereas single inserts would search and shift the page for each row.
fn append<'r>(
    rows: &mut Rows<'_>,
    space: u64,
    mut run: &'r [Row],
    courtesy: &Courtesy,
    size_change: &mut SizeChange,
) -> Result<&'r [Row], redb::Error> {
    let Some(first) = run.first() else { return Ok(run) };
    let mut cursor = rows.lower_bound_mut(Bound::Included(&address(space, first.key)))?;
    while let [row, rest @ ..] = run {
        courtesy.pause();
        let address = address(space, row.key);
        match cursor.insert_before(&address, &*row.value) {
            Err(CursorError::UnorderedKey) => break,
            inserted => inserted?,
        }
        size_change.add(&address, &row.value);
        run = rest;
    }
    cursor.close()?;
    Ok(run)
}

/// Bytes of the rows that a checkpoint adds to the table and removes from it.
#[derive(Debug, Default)]
pub(super) struct SizeChange {
    pub(super) segments: Growth,
    added: u64,
    removed: u64,
}

impl SizeChange {
    fn add(&mut self, address: &Address, value: &[u8]) {
        self.added += (ADDRESS_BYTES + value.len()) as u64;
        if let Some(pointer) = Pointer::decode(address, value) {
            self.segments.add(pointer);
        }
    }

    fn remove(&mut self, address: &Address, value: &[u8]) {
        self.removed += (ADDRESS_BYTES + value.len()) as u64;
        if let Some(pointer) = Pointer::decode(address, value) {
            self.segments.remove(pointer);
        }
    }

    pub(super) const fn applied_to(&self, Sizes { live, free }: Sizes) -> Sizes {
        Sizes {
            live: live.saturating_add(self.added).saturating_sub(self.removed),
            free: free.saturating_add(self.removed).saturating_sub(self.added),
        }
    }
}
