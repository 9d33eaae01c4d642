//! Reads, which merge the memtable with the tables and follow pointers into segments. This module sees only encrypted values.
//!
//! redb does not verify a page when it reads it. Encryption reveals a damaged value, but a damaged *key* sends a search to the wrong
//! place, and rows then seem not to exist. So every read checks that its rows are in order. The caller can also ask for the rows next to
//! a range: a search that has gone wrong always ends beside the damaged key.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::Peekable;
use std::sync::Arc;

use bytes::Bytes;
use glocal_core::name::TenantId;
use glocal_stream::key::{Key, Kind};
use glocal_stream::store::{KeyRange, Row, Rows};
use redb::{AccessGuard, Database, ReadOnlyTable, ReadableDatabase, ReadableTable, TableDefinition};

use crate::StoreError;
use crate::embedded::Embedded;
use crate::heads::{Entry, Heads, TenantHead};
use crate::memtables::Memtables;
use crate::segment::{Pointer, Values};

/// Length of the key of a row in the database: the number of its space, and its [`Key`].
pub(crate) const ADDRESS_BYTES: usize = 8 + Key::BYTES;
pub(crate) type Address = [u8; ADDRESS_BYTES];

pub(crate) const ROWS: TableDefinition<&Address, &[u8]> = TableDefinition::new("rows");

pub(crate) type Found<'t> = (AccessGuard<'t, &'static Address>, AccessGuard<'t, &'static [u8]>);

#[derive(Debug)]
pub(crate) struct Tables {
    heads: Heads,
    pub(crate) rows: ReadOnlyTable<&'static Address, &'static [u8]>,
}

impl Tables {
    pub(crate) fn open(database: &Database) -> Result<Self, redb::Error> {
        let transaction = database.begin_read()?;
        Ok(Self { heads: Heads::open(&transaction)?, rows: transaction.open_table(ROWS)? })
    }
}

/// State of a store after one commit.
#[derive(Clone, Debug, Default)]
pub(crate) struct View {
    /// `None` if the store has no files yet.
    pub(crate) tables: Option<Arc<Tables>>,
    pub(crate) memtable: Memtables,
    /// Counter of the copies of this view. It keeps the segments to which they point.
    pub(crate) readers: Arc<()>,
}

/// Result of a read.
#[derive(Debug, Default)]
pub(crate) struct Scan {
    pub(crate) rows: Rows,
    /// Number of messages that were left out because their keys are out of order. The index still shows that they are missing.
    pub(crate) misplaced: u64,
}

/// Row next to a range.
pub(crate) struct Neighbour<'v> {
    pub(crate) address: Address,
    pub(crate) value: &'v [u8],
}

/// Consistent view of the database. It never waits for a commit.
pub(crate) struct Snapshot<'a> {
    pub(crate) store: &'a Embedded,
    pub(crate) view: View,
    /// In a [detour](crate::detour), the only keys for which the tables may be searched. The memtable has all other rows.
    pub(crate) searched: Option<KeyRange>,
}

impl Snapshot<'_> {
    pub(crate) fn entry(&self, tenant: &TenantId) -> Result<Entry, StoreError> {
        self.look(|tables| tables.heads.find(tenant.as_str()))
    }

    /// Returns true if a sound head is wanted.
    pub(crate) fn any_head(&self, is_wanted: impl Fn(&TenantHead) -> bool) -> Result<bool, StoreError> {
        self.look(|tables| tables.heads.any(is_wanted))
    }

    /// Returns all entries by their stored names.
    pub(crate) fn named_entries(&self) -> Result<BTreeMap<String, Entry>, StoreError> {
        self.look(|tables| tables.heads.all())
    }

    /// Returns the spaces whose rows must be deleted.
    pub(crate) fn garbage(&self) -> Result<Vec<u64>, StoreError> {
        self.look(|tables| tables.heads.garbage())
    }

    /// Returns the spaces that have rows, or had some at the last checkpoint.
    pub(crate) fn spaces(&self) -> Result<BTreeSet<u64>, StoreError> {
        Ok(self.look(|tables| spaces(&tables.rows))?.into_iter().chain(self.view.memtable.spaces()).collect())
    }

    /// Searches for a row. Returns its value, or its pointer.
    pub(crate) fn stored_value(&self, space: u64, key: Key) -> Result<Option<Bytes>, StoreError> {
        if self.view.memtable.hides(space, key) {
            return Ok(self.view.memtable.value(space, key).cloned());
        }
        self.look(|tables| {
            Ok(tables.rows.get(&address(space, key))?.map(|value| Bytes::copy_from_slice(value.value())))
        })
    }

    /// Same as [`Self::scan`], with the rows alone.
    #[cfg(test)]
    pub(crate) fn rows(&self, space: u64, ranges: &[KeyRange], bytes_max: usize) -> Result<Rows, StoreError> {
        self.scan(space, ranges, bytes_max).map(|scan| scan.rows)
    }

    /// Reads encrypted rows, with the rules of [`glocal_stream::store::Store::read`]. It counts misplaced messages; any other misplaced row is an error.
    pub(crate) fn scan(&self, space: u64, ranges: &[KeyRange], bytes_max: usize) -> Result<Scan, StoreError> {
        let size =
            |row: &Row| Pointer::of_row(space, row.key, &row.value).map_or(row.value.len(), Pointer::value_bytes);
        let mut scan = self.merge(space, ranges, bytes_max, &size)?;
        let mut values = Values::new(&self.store.disk);
        for row in &mut scan.rows.rows {
            // A damaged pointer stays, and fails to decrypt.
            if let Some(pointer) = Pointer::of_row(space, row.key, &row.value) {
                row.value = values.read(pointer)?;
            }
        }
        Ok(scan)
    }

    /// Same as [`Self::scan`], but with pointers in place of their values. Addresses count towards the size.
    pub(crate) fn stored_rows(&self, space: u64, ranges: &[KeyRange], bytes_max: usize) -> Result<Rows, StoreError> {
        self.merge(space, ranges, bytes_max, &|row| ADDRESS_BYTES + row.value.len()).map(|scan| scan.rows)
    }

    fn merge(
        &self,
        space: u64,
        ranges: &[KeyRange],
        bytes_max: usize,
        size: &dyn Fn(&Row) -> usize,
    ) -> Result<Scan, StoreError> {
        let memtable = &self.view.memtable;
        self.look(|tables| {
            let mut reader = Reader { space, memtable, size, bytes: 0, bytes_max, scan: Scan::default() };
            let mut ranges = ranges.iter().copied().filter(|range| range.start < range.end);
            while let Some(range) = ranges.next() {
                let searched = self.searched.unwrap_or(range);
                let (start, end) = (range.start.max(searched.start), range.end.min(searched.end));
                let bounds = &address(space, start)..&address(space, end);
                let is_hidden = start >= end || memtable.hides_all(space, range);
                let stored = if is_hidden { None } else { Some(tables.rows.range(bounds)?) };
                let stored = stored.into_iter().flatten();
                let recent = memtable.rows(space, range);
                let rest = if range.is_backward {
                    reader.read(range, stored.rev(), recent)
                } else {
                    reader.read(range, stored, recent)
                }?;
                if let Some(rest) = rest {
                    reader.scan.rows.rest = std::iter::once(rest).chain(ranges).collect();
                    break;
                }
            }
            Ok(reader.scan)
        })
    }

    /// Checks the tables' rows on both sides of a key: their order, and that `is_stray` holds for neither of the nearest two.
    pub(crate) fn check_around(
        &self,
        space: u64,
        key: Key,
        is_stray: impl Fn(&Neighbour<'_>) -> bool,
    ) -> Result<(), StoreError> {
        if self.searched.is_some_and(|searched| key < searched.start || key > searched.end) {
            return Ok(());
        }
        self.look(|tables| {
            let bound = address(space, key);
            let before: Vec<_> = tables.rows.range(..&bound)?.rev().take(2).collect::<Result<_, _>>()?;
            let after: Vec<_> = tables.rows.range(&bound..)?.take(2).collect::<Result<_, _>>()?;
            let is_sound = before.iter().all(|(address, _)| *address.value() < bound)
                && after.iter().all(|(address, _)| *address.value() >= bound)
                && before.iter().map(|(address, _)| address.value()).is_sorted_by(|a, b| a != b)
                && after.iter().map(|(address, _)| address.value()).is_sorted_by(|a, b| a != b);
            let mut nearest = before.first().into_iter().chain(after.first());
            let has_stray = nearest
                .any(|(address, value)| is_stray(&Neighbour { address: *address.value(), value: value.value() }));
            // A wrong count shifts all keys of a page.
            let is_shifted = before.iter().chain(&after).any(|(address, _)| !is_possible(address.value()));
            if is_sound && !has_stray && !is_shifted { Ok(()) } else { Err(damaged("a key")) }
        })
    }

    pub(crate) fn look<T: Default>(
        &self,
        work: impl FnOnce(&Tables) -> Result<T, redb::Error>,
    ) -> Result<T, StoreError> {
        match &self.view.tables {
            Some(tables) => self.store.attempt(|| work(tables)),
            None => Ok(T::default()),
        }
    }
}

/// Progress of one read.
struct Reader<'a> {
    space: u64,
    memtable: &'a Memtables,
    size: &'a dyn Fn(&Row) -> usize,
    bytes: usize,
    bytes_max: usize,
    scan: Scan,
}

impl<'a> Reader<'a> {
    /// Takes the rows of a range from the tables and the memtable, in its direction. Returns the rest of the range if the read has
    /// reached its size.
    fn read<'t>(
        &mut self,
        mut rest: KeyRange,
        stored: impl Iterator<Item = Result<Found<'t>, redb::StorageError>>,
        recent: impl Iterator<Item = (Key, &'a Bytes)>,
    ) -> Result<Option<KeyRange>, redb::Error> {
        let mut stored = stored.peekable();
        let mut recent = recent.peekable();
        let mut unseen = rest;
        let mut next_stored = self.next_stored(&mut stored, &mut unseen)?;
        loop {
            let is_first = |key: Key| next_stored.as_ref().is_none_or(|row| (key < row.key) != rest.is_backward);
            let row = match recent.next_if(|(key, _)| is_first(*key)) {
                Some((key, value)) => Row { key, value: value.clone() },
                None => match next_stored.take() {
                    Some(row) => row,
                    None => return Ok(None),
                },
            };
            // The size is checked before a row, not after it. So a read that has a rest always has more rows.
            if self.bytes >= self.bytes_max && !self.scan.rows.rows.is_empty() {
                return Ok(Some(if rest.is_backward { rest } else { KeyRange { start: row.key, ..rest } }));
            }
            pass(&mut rest, row.key);
            self.bytes += (self.size)(&row);
            self.scan.rows.rows.push(row);
            if next_stored.is_none() {
                next_stored = self.next_stored(&mut stored, &mut unseen)?;
            }
        }
    }

    /// Returns the next row of the tables that is in its place, and that the memtable does not hide.
    fn next_stored<'t>(
        &mut self,
        entries: &mut Peekable<impl Iterator<Item = Result<Found<'t>, redb::StorageError>>>,
        unseen: &mut KeyRange,
    ) -> Result<Option<Row>, redb::Error> {
        while let Some(entry) = entries.next() {
            let (address, value) = entry?;
            let next = entries.peek().and_then(|next| key_in(self.space, next.as_ref().ok()?.0.value()));
            let Some(key) = key_in(self.space, address.value()).filter(|key| is_in_place(*key, unseen, next)) else {
                self.leave_out(unseen, next)?;
                continue;
            };
            pass(unseen, key);
            if !self.memtable.hides(self.space, key) {
                return Ok(Some(Row { key, value: Bytes::copy_from_slice(value.value()) }));
            }
        }
        Ok(None)
    }

    /// Counts a misplaced row if it stands between messages. The absence of any other row could pass unnoticed.
    fn leave_out(&mut self, rest: &KeyRange, next: Option<Key>) -> Result<(), redb::Error> {
        let follows_message = rest.start.kind == Kind::Message;
        let precedes_message = rest.end.kind == Kind::Message || next.is_some_and(|next| next.kind == Kind::Message);
        if !follows_message || !precedes_message {
            return Err(damaged("a key"));
        }
        self.scan.misplaced += 1;
        Ok(())
    }
}

/// Shortens a range to the keys that follow one in its direction.
pub(crate) const fn pass(range: &mut KeyRange, key: Key) {
    if range.is_backward {
        range.end = key;
    } else {
        range.start = key.next();
    }
}

/// Returns true if a key lies in the unread part of a range, and does not pass over the next row in it.
fn is_in_place(key: Key, rest: &KeyRange, next: Option<Key>) -> bool {
    let passes_over = |next: Key| if rest.is_backward { next > key } else { next < key };
    rest.contains(&key) && !next.is_some_and(|next| rest.contains(&next) && passes_over(next))
}

/// Returns the spaces that have rows.
pub(crate) fn spaces(rows: &impl ReadableTable<&'static Address, &'static [u8]>) -> Result<Vec<u64>, redb::Error> {
    let mut spaces = Vec::new();
    let mut next = Some(1);
    while let Some(from) = next {
        let Some((first, _)) = rows.range(&address(from, KeyRange::ALL.start)..)?.next().transpose()? else { break };
        let space = space_of(first.value());
        // A damaged key can end the search early. Then the list is short, which deletes nothing.
        if space < from {
            break;
        }
        spaces.push(space);
        next = space.checked_add(1);
    }
    Ok(spaces)
}

pub(crate) fn address(space: u64, key: Key) -> Address {
    let mut address = [0; ADDRESS_BYTES];
    let (front, back) = address.split_at_mut(8);
    front.copy_from_slice(&space.to_be_bytes());
    back.copy_from_slice(&key.encode());
    address
}

/// Returns true if a row can have this address. Spaces are numbered from 1, one for each new tenant or import.
pub(crate) fn is_possible(address: &Address) -> bool {
    let space = space_of(address);
    (1..=u64::from(u32::MAX)).contains(&space) && key_in(space, address).is_some_and(|key| key.kind != Kind::Keys)
}

pub(crate) fn space_of(address: &Address) -> u64 {
    address.first_chunk().copied().map_or(0, u64::from_be_bytes)
}

/// Returns the key of an address in this space.
pub(crate) fn key_in(space: u64, address: &Address) -> Option<Key> {
    Key::decode(address.strip_prefix(&space.to_be_bytes())?)
}

pub(crate) fn damaged(part: &str) -> redb::Error {
    redb::Error::Corrupted(format!("{part} is damaged"))
}
