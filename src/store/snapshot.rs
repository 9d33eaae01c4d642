//! Reads of the tables. This module sees only encrypted values.
//!
//! redb does not verify a page when it reads it. Encryption reveals a damaged value, but a damaged *key* sends a search to the wrong
//! place, and rows then seem not to exist. So every read checks that its rows are in order. The caller can also ask for the rows next to
//! a range: a search that has gone wrong always ends beside the damaged key.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use glocal_core::name::TenantId;
use glocal_stream::key::{Key, Kind};
use glocal_stream::store::{KeyRange, Row, Rows};
use redb::{AccessGuard, ReadOnlyTable, ReadTransaction, ReadableTable, TableDefinition};

use crate::StoreError;
use crate::embedded::Embedded;
use crate::heads::{Entry, Heads, TenantHead};

/// Length of the key of a row in the database: the number of its space, and its [`Key`].
pub(crate) const ADDRESS_BYTES: usize = 8 + Key::BYTES;
pub(crate) type Address = [u8; ADDRESS_BYTES];

pub(crate) const ROWS: TableDefinition<&Address, &[u8]> = TableDefinition::new("rows");

type Found<'t> = (AccessGuard<'t, &'static Address>, AccessGuard<'t, &'static [u8]>);

#[derive(Debug)]
pub(crate) struct Tables {
    heads: Heads,
    rows: ReadOnlyTable<&'static Address, &'static [u8]>,
}

impl Tables {
    pub(crate) fn open(transaction: &ReadTransaction) -> Result<Self, redb::Error> {
        Ok(Self { heads: Heads::open(transaction)?, rows: transaction.open_table(ROWS)? })
    }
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
    /// `None` if the database has no file yet.
    pub(crate) tables: Option<Arc<Tables>>,
}

impl Snapshot<'_> {
    pub(crate) fn entry(&self, tenant: &TenantId) -> Result<Entry, StoreError> {
        self.look(|tables| tables.heads.find(tenant.as_str()))
    }

    pub(crate) fn head(&self, tenant: &TenantId) -> Result<Option<TenantHead>, StoreError> {
        match self.entry(tenant)? {
            Entry::Absent => Ok(None),
            Entry::Sound(head) => Ok(Some(head)),
            Entry::Damaged => Err(StoreError::DamagedHead(tenant.clone())),
        }
    }

    /// Returns true if a sound head is wanted.
    pub(crate) fn any_head(&self, is_wanted: impl Fn(&TenantHead) -> bool) -> Result<bool, StoreError> {
        self.look(|tables| tables.heads.any(is_wanted))
    }

    /// Returns all entries by their stored names.
    pub(crate) fn named_entries(&self) -> Result<BTreeMap<String, Entry>, StoreError> {
        self.look(|tables| tables.heads.all())
    }

    /// Returns the entries of all tenants.
    pub(crate) fn entries(&self) -> Result<Vec<(TenantId, Entry)>, StoreError> {
        let parsed = |(name, entry): (String, Entry)| Some((TenantId::parse_namespace(&name).ok()?, entry));
        Ok(self.named_entries()?.into_iter().filter_map(parsed).collect())
    }

    /// Returns the spaces whose rows must be deleted.
    pub(crate) fn garbage(&self) -> Result<Vec<u64>, StoreError> {
        self.look(|tables| tables.heads.garbage())
    }

    /// Returns the spaces that have rows.
    pub(crate) fn spaces(&self) -> Result<Vec<u64>, StoreError> {
        self.look(|tables| spaces(&tables.rows))
    }

    /// Returns true if a search finds a row.
    pub(crate) fn finds(&self, space: u64, key: Key) -> Result<bool, StoreError> {
        self.look(|tables| Ok(tables.rows.get(&address(space, key))?.is_some()))
    }

    /// Reads encrypted rows, with the rules of [`glocal_stream::store::Store::read`].
    pub(crate) fn rows(&self, space: u64, ranges: &[KeyRange], bytes_max: usize) -> Result<Rows, StoreError> {
        self.scan(space, ranges, bytes_max).map(|scan| scan.rows)
    }

    /// Same as [`Self::rows`], with the number of misplaced messages. Any other misplaced row is an error.
    pub(crate) fn scan(&self, space: u64, ranges: &[KeyRange], bytes_max: usize) -> Result<Scan, StoreError> {
        self.look(|tables| {
            let mut reader = Reader { space, bytes: 0, bytes_max, scan: Scan::default() };
            let mut ranges = ranges.iter().copied().filter(|range| range.start < range.end);
            while let Some(range) = ranges.next() {
                let entries = tables.rows.range(&address(space, range.start)..&address(space, range.end))?;
                let rest =
                    if range.is_backward { reader.read(range, entries.rev()) } else { reader.read(range, entries) }?;
                if let Some(rest) = rest {
                    reader.scan.rows.rest = std::iter::once(rest).chain(ranges).collect();
                    break;
                }
            }
            Ok(reader.scan)
        })
    }

    /// Checks the rows on both sides of a key: their order, and that `is_stray` holds for neither of the nearest two.
    pub(crate) fn check_around(
        &self,
        space: u64,
        key: Key,
        is_stray: impl Fn(&Neighbour<'_>) -> bool,
    ) -> Result<(), StoreError> {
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

    fn look<T: Default>(&self, work: impl FnOnce(&Tables) -> Result<T, redb::Error>) -> Result<T, StoreError> {
        match &self.tables {
            Some(tables) => self.store.attempt(|| work(tables)),
            None => Ok(T::default()),
        }
    }
}

/// Progress of one read.
struct Reader {
    space: u64,
    bytes: usize,
    bytes_max: usize,
    scan: Scan,
}

impl Reader {
    /// Takes the rows of a range, in its direction. Returns the rest of the range if the read has reached its size.
    fn read<'t>(
        &mut self,
        mut rest: KeyRange,
        entries: impl Iterator<Item = Result<Found<'t>, redb::StorageError>>,
    ) -> Result<Option<KeyRange>, redb::Error> {
        let mut entries = entries.peekable();
        while let Some(entry) = entries.next() {
            let (address, value) = entry?;
            let next = entries.peek().and_then(|next| key_in(self.space, next.as_ref().ok()?.0.value()));
            let Some(key) = key_in(self.space, address.value()).filter(|key| is_in_place(*key, &rest, next)) else {
                self.leave_out(&rest, next)?;
                continue;
            };
            // The size is checked before a row, not after it. So a read that has a rest always has more rows.
            if self.bytes >= self.bytes_max && !self.scan.rows.rows.is_empty() {
                return Ok(Some(if rest.is_backward { rest } else { KeyRange { start: key, ..rest } }));
            }
            if rest.is_backward {
                rest.end = key;
            } else {
                rest.start = key.next();
            }
            self.bytes += value.value().len();
            self.scan.rows.rows.push(Row { key, value: Bytes::copy_from_slice(value.value()) });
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
fn is_possible(address: &Address) -> bool {
    let space = space_of(address);
    (1..=u64::from(u32::MAX)).contains(&space) && key_in(space, address).is_some_and(|key| key.kind != Kind::Keys)
}

fn space_of(address: &Address) -> u64 {
    address.first_chunk().copied().map_or(0, u64::from_be_bytes)
}

/// Returns the key of an address in this space.
pub(crate) fn key_in(space: u64, address: &Address) -> Option<Key> {
    Key::decode(address.strip_prefix(&space.to_be_bytes())?)
}

pub(crate) fn damaged(part: &str) -> redb::Error {
    redb::Error::Corrupted(format!("{part} is damaged"))
}
