//! Checkpoint: one transaction of redb that stores the memtable, and so empties the log.
//!
//! **After a failed sync**, the kernel may show pages that never reach the disk. Opening the same file again is safe all the same,
//! because every transaction has two phases. If the first sync fails, the header does not refer to the lost pages. If the second one
//! fails, only the header is in doubt, and opening writes and syncs it again. See also [`crate::ordered`].

use std::io::ErrorKind;
use std::ops::Bound;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use glocal_stream::store::{KeyRange, Row};
use redb::{CursorError, ReadTransaction, ReadableTable, Table, TableDefinition, WriteTransaction};

use super::{Changes, Embedded, Files, Logged, Mark, Sizes};
use crate::edit::{self, Edit, Edits};
use crate::heads::HeadsMut;
use crate::ledger::{Ledger, SEGMENTS};
use crate::limits::APPENDED_ROWS_MIN;
use crate::memtable::Memtable;
use crate::segment::{self, Pointer};
use crate::snapshot::{ADDRESS_BYTES, Address, ROWS, address, damaged};
use crate::version::{FORMAT, SIZES, WITH_SOURCES};
use crate::{StoreError, keys};

/// Id of the last checkpoint twice, and the number of the next segment. With one copy, a flipped bit would hide the whole log.
const LAST: TableDefinition<(), (u64, u64, u64)> = TableDefinition::new("checkpoint");
/// Checksum and encoding of the [held changes](crate::fences), if there are any.
const HELD: TableDefinition<(), (u64, &[u8])> = TableDefinition::new("held");

/// State that the last checkpoint has stored beside the rows.
pub(super) struct Stored {
    pub(super) ids: [u64; 2],
    pub(super) next_segment: u64,
    pub(super) sizes: Sizes,
    pub(super) held: Edits,
}

impl Stored {
    pub(super) fn read(transaction: &ReadTransaction) -> Result<Self, redb::Error> {
        let (live, free) = transaction.open_table(SIZES)?.get(())?.map_or((0, 0), |sizes| sizes.value());
        let last = transaction.open_table(LAST)?.get(())?.map(|last| last.value());
        let (id, copy, next_segment) = last.ok_or_else(|| damaged("the id of the log"))?;
        let held = match transaction.open_table(HELD)?.get(())? {
            Some(row) => {
                let (checksum, encoded) = row.value();
                let held =
                    edit::decode(Bytes::copy_from_slice(encoded)).filter(|_| edit::checksum(encoded) == checksum);
                held.ok_or_else(|| damaged("the list of held changes"))?
            }
            None => Vec::new(),
        };
        Ok(Self { ids: [id, copy], next_segment, sizes: Sizes { live, free }, held })
    }

    /// Creates the tables for a database that has had no log and no segments.
    pub(super) fn create(transaction: &WriteTransaction, id: u64) -> Result<(), redb::Error> {
        transaction.open_table(LAST)?.insert((), (id, id, 1))?;
        transaction.open_table(HELD)?;
        transaction.open_table(SEGMENTS)?;
        Ok(())
    }
}

pub(super) fn new_id() -> Result<u64, StoreError> {
    keys::random().map(u64::from_be_bytes)
}

impl Embedded {
    /// Stores a memtable and then `changes`. Returns the next memtable. After an error, `files` must not be used.
    pub(super) fn write_checkpoint(
        &self,
        files: &mut Files,
        mut memtable: Memtable,
        changes: &Changes<'_>,
    ) -> Result<Memtable, StoreError> {
        memtable.apply(changes.edits.clone());
        let mut edits = memtable.into_edits();
        self.separate(files, &mut edits, 0)?;
        let held = self.fences.lock().hold(&mut edits, self.limits.held_bytes);

        let raises_version = !files.has_sources && edit::has_sources(&changes.edits);
        let id = new_id()?;
        let mut culprit = None;
        let prepared = self.attempt_write(|| {
            let mut transaction = files.database.begin_write()?;
            // Without this, a start after a crash reads the whole file. It also gives the commit two phases.
            transaction.set_quick_repair(true);
            write_heads(&transaction, changes)?;
            if raises_version {
                transaction.open_table(FORMAT)?.insert((), WITH_SOURCES)?;
            }
            let mut tally = Tally { ledger: &mut files.ledger, added: 0, removed: 0 };
            write_rows(&transaction, &edits, &mut tally, &mut culprit)?;
            files.sizes = tally.applied_to(files.sizes);
            write_state(&transaction, files, id, &held)?;
            Ok(transaction)
        });
        let transaction = prepared.inspect_err(|error| self.fence(culprit, error))?;

        // Until here, a failure has stored nothing. From here on, the disk may have the commit in spite of an error.
        self.signals.has_two_phases.store(true, Ordering::Relaxed);
        let committed = self.attempt_write(|| Ok(transaction.commit()?));
        self.signals.has_two_phases.store(false, Ordering::Relaxed);
        committed.map_err(StoreError::unknown_outcome)?;
        files.has_sources |= raises_version;

        self.stamp(files, id).map_err(StoreError::unknown_outcome)?;
        let memtable = Memtable::of(detached(held));
        files.logged = Logged { held: memtable.load(), ..Logged::default() };
        Ok(memtable)
    }

    /// Starts the log again after the checkpoint with this id, and stamps it and the segments that have grown.
    fn stamp(&self, files: &mut Files, id: u64) -> Result<(), StoreError> {
        let (stamp, segments) = files.stamper.on_checkpoint();
        files.log.restart(id, stamp)?;
        segments.into_iter().try_for_each(|number| segment::restamp(&self.disk, number, stamp))
    }

    /// Adds a fence if a change has failed because of damage.
    fn fence(&self, culprit: Option<(u64, KeyRange)>, error: &StoreError) {
        let is_damage = match error {
            StoreError::Corrupted(_) => true,
            // A damaged reference can lead beyond the end of the file.
            StoreError::Database { source, .. } => {
                !matches!(&**source, redb::Error::Io(cause) if cause.kind() != ErrorKind::UnexpectedEof)
                    && !matches!(**source, redb::Error::PreviousIo)
            }
            _ => false,
        };
        if let Some((space, range)) = culprit.filter(|_| is_damage) {
            tracing::warn!(
                "{}; changes near the row {} are kept apart; run 'glocal stream check'",
                error.report(),
                range.start
            );
            self.fences.lock().add(space, range);
        }
    }
}

fn write_heads(transaction: &WriteTransaction, changes: &Changes<'_>) -> Result<(), redb::Error> {
    if changes.heads.is_empty() && changes.mark.is_none() {
        return Ok(());
    }
    let mut table = HeadsMut::open(transaction)?;
    for (tenant, head) in changes.heads {
        table.put(tenant, head)?;
    }
    if let Some(Mark { space, is_garbage }) = changes.mark {
        table.mark(space, is_garbage)?;
    }
    Ok(())
}

/// Changes the table of rows. After an error or a panic, `culprit` has the space and the keys of the change that caused it.
fn write_rows(
    transaction: &WriteTransaction,
    edits: &[(u64, Edit)],
    tally: &mut Tally<'_>,
    culprit: &mut Option<(u64, KeyRange)>,
) -> Result<(), redb::Error> {
    let mut rows = transaction.open_table(ROWS)?;
    for (space, edit) in edits {
        for range in &edit.deleted {
            *culprit = Some((*space, *range));
            let doomed = address(*space, range.start)..address(*space, range.end);
            rows.retain_in(&doomed.start..&doomed.end, |address, value| {
                // A damaged key can lead the search to other rows.
                let is_doomed = doomed.contains(address);
                if is_doomed {
                    tally.remove(address, value);
                }
                !is_doomed
            })?;
        }
        for run in edit.written.chunk_by(|a, b| (a.key.kind, a.key.stream) == (b.key.kind, b.key.stream)) {
            let mut rest = run;
            if let [first, .., last] = run
                && run.len() >= APPENDED_ROWS_MIN
            {
                *culprit = Some((*space, KeyRange::new(first.key, last.key)));
                rest = append(&mut rows, *space, run, tally)?;
            }
            for row in rest {
                *culprit = Some((*space, KeyRange::new(row.key, row.key)));
                let address = address(*space, row.key);
                tally.add(&address, &row.value);
                if let Some(old) = rows.insert(&address, &*row.value)? {
                    tally.remove(&address, old.value());
                }
            }
        }
    }
    drop(rows);
    *culprit = None;
    Ok(())
}

/// Inserts the first rows of an ascending run that fit between two stored rows, as new messages do. Returns the other rows.
///
/// This builds each page once. Single inserts would search and shift it for each row.
fn append<'r>(
    rows: &mut Table<'_, &'static Address, &'static [u8]>,
    space: u64,
    mut run: &'r [Row],
    tally: &mut Tally<'_>,
) -> Result<&'r [Row], redb::Error> {
    let Some(first) = run.first() else { return Ok(run) };
    let mut cursor = rows.lower_bound_mut(Bound::Included(&address(space, first.key)))?;
    while let [row, rest @ ..] = run {
        let address = address(space, row.key);
        match cursor.insert_before(&address, &*row.value) {
            Err(CursorError::UnorderedKey) => break,
            inserted => inserted?,
        }
        tally.add(&address, &row.value);
        run = rest;
    }
    cursor.close()?;
    Ok(run)
}

fn write_state(
    transaction: &WriteTransaction,
    files: &mut Files,
    id: u64,
    held: &[(u64, Edit)],
) -> Result<(), redb::Error> {
    let next_segment = files.ledger.write(transaction, held)?;
    transaction.open_table(LAST)?.insert((), (id, id, next_segment))?;
    files.stamper.write(transaction)?;
    transaction.open_table(SIZES)?.insert((), (files.sizes.live, files.sizes.free))?;
    let mut table = transaction.open_table(HELD)?;
    if held.is_empty() {
        table.remove(())?;
    } else {
        let mut encoded = Vec::new();
        edit::encode(held, &mut encoded);
        table.insert((), (edit::checksum(&encoded), encoded.as_slice()))?;
    }
    Ok(())
}

/// Copies the values of changes. A small one would otherwise keep the buffer of its whole commit in memory.
fn detached(mut edits: Edits) -> Edits {
    for row in edits.iter_mut().flat_map(|(_, edit)| &mut edit.written) {
        row.value = Bytes::copy_from_slice(&row.value);
    }
    edits
}

/// Count of the rows that enter and leave the table.
struct Tally<'a> {
    ledger: &'a mut Ledger,
    added: u64,
    removed: u64,
}

impl Tally<'_> {
    fn add(&mut self, address: &Address, value: &[u8]) {
        self.added += (ADDRESS_BYTES + value.len()) as u64;
        if let Some(pointer) = Pointer::decode(address, value) {
            self.ledger.add(pointer);
        }
    }

    fn remove(&mut self, address: &Address, value: &[u8]) {
        self.removed += (ADDRESS_BYTES + value.len()) as u64;
        if let Some(pointer) = Pointer::decode(address, value) {
            self.ledger.remove(pointer);
        }
    }

    const fn applied_to(&self, Sizes { live, free }: Sizes) -> Sizes {
        Sizes {
            live: live.saturating_add(self.added).saturating_sub(self.removed),
            free: free.saturating_add(self.removed).saturating_sub(self.added),
        }
    }
}
