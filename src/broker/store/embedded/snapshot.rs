//! Reads a consistent snapshot of the embedded store. A read merges the changes in memory (the *memtable*) with redb's
//! tables, and follows pointers into the files with large values (*segments*). This module sees only encrypted values.
//!
//! If redb finds a damaged page, the read is retried as a [walk](crate::tree) of the tree. The walk stops before the
//! first key that the page may have held and that the memtable does not replace. A damaged page therefore fails only
//! the reads that need it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use glocal_core::name::TenantId;
use glocal_stream::key::Key;
use glocal_stream::store::{KeyRange, Row, Rows};
use redb::{Database, ReadOnlyTable, ReadableDatabase, ReadableTable};

use crate::StoreError;
use crate::address::{ADDRESS_BYTES, Address, address, addresses, key_in, keys_in};
use crate::embedded::Embedded;
use crate::heads::{Entry, Heads, TenantHead};
use crate::memtables::Memtables;
use crate::recent_heads::{self, RecentHeads};
use crate::segment::{Pointer, Values};
use crate::tree::{Leaf, Tree};
use crate::tree::{ROWS, spaces};

/// The tables of one checkpoint, opened for reading.
#[derive(Debug)]
pub(crate) struct Tables {
    heads: Heads,
    rows: ReadOnlyTable<&'static Address, &'static [u8]>,
    pub(crate) tree: Tree,
}

impl Tables {
    /// Opens the tables of the last checkpoint, which must be that of `tree`.
    pub(crate) fn open(database: &Database, tree: Tree) -> Result<Self, redb::Error> {
        let transaction = database.begin_read()?;
        Ok(Self { heads: Heads::open(&transaction)?, rows: transaction.open_table(ROWS)?, tree })
    }
}

/// State of a store after one commit.
#[derive(Clone, Debug, Default)]
pub(crate) struct View {
    /// `None` if the store has no files yet.
    pub(crate) tables: Option<Arc<Tables>>,
    pub(crate) memtable: Memtables,
    /// Reference count of the clones of this view. Segments to which a clone may point are not deleted.
    pub(crate) readers: Arc<()>,
}

/// Consistent view of the database. It never waits for a commit.
pub(crate) struct Snapshot<'a> {
    pub(crate) store: &'a Embedded,
    pub(crate) view: View,
    /// True if rows are read from the file even if redb has them in its cache.
    pub(crate) skips_cache: bool,
}

impl Snapshot<'_> {
    pub(crate) fn entry(&self, tenant: &TenantId) -> Result<Entry, StoreError> {
        match self.recent_heads().find(tenant) {
            Some(head) => Ok(Entry::Sound(head)),
            None => self.with_tables(|tables| tables.heads.find(tenant.as_str())),
        }
    }

    /// Returns true if any undamaged head satisfies `is_wanted`.
    pub(crate) fn any_head(&self, is_wanted: impl Fn(&TenantHead) -> bool) -> Result<bool, StoreError> {
        let recent: BTreeMap<_, _> = self.recent_heads().all().collect();
        let is_stored = |name: &str, head: &TenantHead| !recent.contains_key(name) && is_wanted(head);
        Ok(recent.values().any(&is_wanted) || self.with_tables(|tables| tables.heads.any(is_stored))?)
    }

    /// Returns all entries by their stored names.
    pub(crate) fn named_entries(&self) -> Result<BTreeMap<String, Entry>, StoreError> {
        let mut entries = self.with_tables(|tables| tables.heads.all())?;
        entries.extend(self.recent_heads().all().map(|(name, head)| (name, Entry::Sound(head))));
        Ok(entries)
    }

    /// Returns the spaces whose rows must be deleted.
    pub(crate) fn garbage(&self) -> Result<Vec<u64>, StoreError> {
        let mut marks: BTreeMap<_, _> =
            self.with_tables(|tables| tables.heads.garbage())?.into_iter().map(|space| (space, true)).collect();
        marks.extend(self.recent_heads().marks());
        Ok(marks.into_iter().filter_map(|(space, is_garbage)| is_garbage.then_some(space)).collect())
    }

    /// Returns the spaces that have readable rows, or had some at the last checkpoint.
    pub(crate) fn spaces(&self) -> Result<BTreeSet<u64>, StoreError> {
        let recent = self.view.memtable.spaces().filter(|space| *space != recent_heads::SPACE);
        Ok(self.with_tables(|tables| spaces(&tables.tree))?.into_iter().chain(recent).collect())
    }

    /// Searches for a row. Returns its value, or its pointer.
    pub(crate) fn stored_value(&self, space: u64, key: Key) -> Result<Option<Bytes>, StoreError> {
        if self.view.memtable.hides(space, key) {
            return Ok(self.view.memtable.value(space, key).cloned());
        }
        self.with_tables(|tables| {
            Ok(tables.rows.get(&address(space, key))?.map(|value| Bytes::copy_from_slice(value.value())))
        })
    }

    /// Reads encrypted rows, with the rules of [`glocal_stream::store::Store::read`].
    pub(crate) fn rows(&self, space: u64, ranges: &[KeyRange], bytes_max: usize) -> Result<Rows, StoreError> {
        let size =
            |row: &Row| Pointer::of_row(space, row.key, &row.value).map_or(row.value.len(), Pointer::value_bytes);
        let mut read = self.merge(space, ranges, bytes_max, &size)?;
        let mut values = Values::new(&self.store.disk);
        for row in &mut read.rows {
            // A damaged pointer is left in place as the value, and later fails to decrypt.
            if let Some(pointer) = Pointer::of_row(space, row.key, &row.value) {
                row.value = values.read(pointer)?;
            }
        }
        Ok(read)
    }

    /// Same as [`Self::rows`], but with pointers in place of their values. Addresses count towards the size.
    pub(crate) fn stored_rows(&self, space: u64, ranges: &[KeyRange], bytes_max: usize) -> Result<Rows, StoreError> {
        self.merge(space, ranges, bytes_max, &|row| ADDRESS_BYTES + row.value.len())
    }

    /// Returns the space that the rows of a range take in the tables and segments. It stops counting at `bytes_max`.
    pub(crate) fn size(&self, space: u64, range: KeyRange, bytes_max: usize) -> Result<usize, StoreError> {
        let separated = |row: &Row| Pointer::of_row(space, row.key, &row.value).map_or(0, Pointer::value_bytes);
        let size = |row: &Row| ADDRESS_BYTES + row.value.len() + separated(row);
        let Rows { rows, rest } = self.merge(space, &[range], bytes_max, &size)?;
        Ok(if rest.is_empty() { rows.iter().map(size).sum() } else { bytes_max })
    }

    /// Reads rows from the tables and the memtable, until their total `size` reaches `bytes_max`.
    fn merge(
        &self,
        space: u64,
        ranges: &[KeyRange],
        bytes_max: usize,
        size: &dyn Fn(&Row) -> usize,
    ) -> Result<Rows, StoreError> {
        let reader = || Reader { space, memtable: &self.view.memtable, size, bytes: 0, bytes_max, rows: Vec::new() };
        let by_walk = || self.with_tables(|tables| reader().read(ranges, |range| Ok(walk(&tables.tree, space, range))));
        let by_search = || self.with_tables(|tables| reader().read(ranges, |range| search(tables, space, range)));
        let is_forward = ranges.iter().all(|range| !range.is_backward);
        let first_attempt = if self.skips_cache && is_forward { by_walk() } else { by_search() };
        let Merged { rows, lost } = match first_attempt {
            Err(StoreError::Corrupted(_)) if is_forward => by_walk()?,
            merged => merged?,
        };
        // A damaged page is an error only if the read begins with it. Otherwise the read stops before the page.
        if let Some(lost) = lost
            && rows.rows.is_empty()
            && ranges.first().is_some_and(|first| first.contains(&lost.start))
        {
            return Err(StoreError::Lost(lost));
        }
        Ok(rows)
    }

    const fn recent_heads(&self) -> RecentHeads<'_> {
        RecentHeads(&self.view.memtable)
    }

    /// Runs `work` on the tables. Returns the default value if the store has no files yet.
    pub(crate) fn with_tables<T: Default>(
        &self,
        work: impl FnOnce(&Tables) -> Result<T, redb::Error>,
    ) -> Result<T, StoreError> {
        match &self.view.tables {
            Some(tables) => self.store.attempt(|| work(tables)),
            None => Ok(T::default()),
        }
    }
}

/// Next item of a range in the tables.
enum Stored {
    Row(Row),
    /// Keys that a damaged page may have held.
    Lost(KeyRange),
}

/// Returns the stored rows of a range through redb.
fn search(
    tables: &Tables,
    space: u64,
    range: KeyRange,
) -> Result<impl Iterator<Item = Result<Stored, redb::Error>>, redb::Error> {
    let bounds = addresses(space, range);
    let mut entries = tables.rows.range(&bounds.start..&bounds.end)?;
    let next = move || if range.is_backward { entries.next_back() } else { entries.next() };
    Ok(std::iter::from_fn(next).map(move |entry| {
        let (address, value) = entry?;
        let key = key_in(space, address.value()).ok_or_else(|| damaged("a key"))?;
        Ok(Stored::Row(Row { key, value: Bytes::copy_from_slice(value.value()) }))
    }))
}

/// Returns the stored rows and the lost keys of a forward range.
fn walk(tree: &Tree, space: u64, range: KeyRange) -> impl Iterator<Item = Result<Stored, redb::Error>> {
    let items = move |leaf: Leaf| {
        let keys = keys_in(space, leaf.addresses());
        let lost = KeyRange::new(keys.start.max(range.start), keys.end.min(range.end));
        let row = |(address, value)| {
            let key = key_in(space, &address).filter(|key| range.contains(key))?;
            Some(Stored::Row(Row { key, value: Bytes::copy_from_slice(value) }))
        };
        leaf.rows().filter_map(row).chain(leaf.is_lost().then_some(Stored::Lost(lost))).map(Ok).collect()
    };
    let leaves = tree.leaves(addresses(space, range), false);
    leaves.flat_map(move |leaf| leaf.map_or_else(|error| vec![Err(error.into())], items))
}

/// Result of a read.
#[derive(Default)]
struct Merged {
    rows: Rows,
    /// The lost keys at the start of the unread rest, if the read has stopped at a damaged page.
    lost: Option<KeyRange>,
}

/// Point at which a read has stopped within a range.
struct Stop {
    /// Unread part of the range.
    rest: KeyRange,
    /// The lost keys, if a damaged page has stopped the read.
    lost: Option<KeyRange>,
}

/// Progress of one read.
struct Reader<'a> {
    space: u64,
    memtable: &'a Memtables,
    size: &'a dyn Fn(&Row) -> usize,
    bytes: usize,
    bytes_max: usize,
    rows: Vec<Row>,
}

impl Reader<'_> {
    fn read<I: Iterator<Item = Result<Stored, redb::Error>>>(
        mut self,
        ranges: &[KeyRange],
        stored: impl Fn(KeyRange) -> Result<I, redb::Error>,
    ) -> Result<Merged, redb::Error> {
        let mut ranges = ranges.iter().copied().filter(|range| range.start < range.end);
        while let Some(range) = ranges.next() {
            let stored = if self.memtable.hides_all(self.space, range) { None } else { Some(stored(range)?) };
            if let Some(Stop { rest, lost }) = self.read_range(range, stored.into_iter().flatten())? {
                let rest = std::iter::once(rest).chain(ranges).collect();
                return Ok(Merged { rows: Rows { rows: self.rows, rest }, lost });
            }
        }
        Ok(Merged { rows: Rows { rows: self.rows, rest: Vec::new() }, lost: None })
    }

    /// Takes the rows of a range from the tables and the memtable, in its direction. Returns `None` at the end of the
    /// range, and a [`Stop`] if the read has reached its size or a damaged page.
    fn read_range(
        &mut self,
        mut rest: KeyRange,
        mut stored: impl Iterator<Item = Result<Stored, redb::Error>>,
    ) -> Result<Option<Stop>, redb::Error> {
        let memtable = self.memtable;
        let mut recent = memtable.rows(self.space, rest).peekable();
        let mut next_stored = self.next_visible(&mut stored)?;
        loop {
            let precedes_stored = |key: Key| match &next_stored {
                Some(Stored::Row(row)) => (key < row.key) != rest.is_backward,
                Some(Stored::Lost(lost)) => key < lost.start,
                None => true,
            };
            let row = match recent.next_if(|(key, _)| precedes_stored(*key)) {
                Some((key, value)) => Row { key, value: value.clone() },
                None => match next_stored.take() {
                    Some(Stored::Row(row)) => row,
                    Some(Stored::Lost(lost)) => {
                        return Ok(Some(Stop { rest: KeyRange { start: lost.start, ..rest }, lost: Some(lost) }));
                    }
                    None => return Ok(None),
                },
            };
            // An earlier release may have given a page with a damaged key a new checksum.
            if !rest.contains(&row.key) {
                return Err(damaged("a key"));
            }
            // The size is checked before a row is added, so a read returns a rest only if more rows exist.
            if self.bytes >= self.bytes_max && !self.rows.is_empty() {
                if !rest.is_backward {
                    rest.start = row.key;
                }
                return Ok(Some(Stop { rest, lost: None }));
            }
            advance_past(&mut rest, row.key);
            self.bytes += (self.size)(&row);
            self.rows.push(row);
            if next_stored.is_none() {
                next_stored = self.next_visible(&mut stored)?;
            }
        }
    }

    /// Returns the next item of the tables that the memtable does not hide.
    fn next_visible(
        &self,
        stored: &mut impl Iterator<Item = Result<Stored, redb::Error>>,
    ) -> Result<Option<Stored>, redb::Error> {
        for item in stored {
            let visible = match item? {
                Stored::Row(row) if self.memtable.hides(self.space, row.key) => None,
                Stored::Row(row) => Some(Stored::Row(row)),
                Stored::Lost(lost) => self.first_unknown(lost).map(Stored::Lost),
            };
            if visible.is_some() {
                return Ok(visible);
            }
        }
        Ok(None)
    }

    /// Returns the first run of keys in `lost`, the range of a damaged page, for which the memtable has no row. The run
    /// begins with a key that may have had a row on that page.
    fn first_unknown(&self, mut lost: KeyRange) -> Option<KeyRange> {
        loop {
            lost.start = lost.start.first_possible();
            if lost.start >= lost.end {
                return None;
            }
            if !self.memtable.hides(self.space, lost.start) {
                let next_row = self.memtable.rows(self.space, lost).next();
                return Some(KeyRange::new(lost.start, next_row.map_or(lost.end, |(key, _)| key)));
            }
            lost.start = self.memtable.skip_deleted(self.space, lost)?.start.max(lost.start.next());
        }
    }
}

/// Advances a range past `key`, in the range's direction.
pub(crate) const fn advance_past(range: &mut KeyRange, key: Key) {
    if range.is_backward {
        range.end = key;
    } else {
        range.start = key.next();
    }
}

pub(crate) fn damaged(part: &str) -> redb::Error {
    redb::Error::Corrupted(format!("{part} is damaged"))
}
