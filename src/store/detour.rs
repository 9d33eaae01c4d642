//! Reads that pass a damaged key of another tenant.
//!
//! The first and last rows of a space share their pages with other spaces. A damaged key there can mislead the search for any row of the
//! page. A walk from row to row is not misled. So a *detour* walks across both ends of a space, and puts the rows that it finds into a
//! copy of the memtable. The tables are then searched only between these ends.
//!
//! A detour exists only if one row explains all disorder, and if its value shows that it belongs to another tenant.

use bytes::Bytes;
use glocal_stream::key::Key;
use glocal_stream::store::{KeyRange, Row};
use redb::ReadableTable;

use crate::edit::Edit;
use crate::keys::Keys;
use crate::limits::{DETOUR_BYTES_MAX, DETOUR_ROWS_MAX};
use crate::memtable::Memtable;
use crate::memtables::Memtables;
use crate::segment::{self, Pointer};
use crate::snapshot::{Address, Found, Snapshot, View, address, is_possible, key_in, space_of};

/// Rows on both sides of the place at which a search has ended, in the order of the file.
#[derive(Default)]
struct Window {
    rows: Vec<(Address, Bytes)>,
    /// True if the table has more rows before these.
    is_cut_before: bool,
    is_cut_after: bool,
}

impl Snapshot<'_> {
    /// Returns a snapshot for the rows of one space that avoids a damaged key of a neighbour. `keys` are the data keys of the space.
    pub(crate) fn detour(&self, space: u64, keys: &Keys) -> Option<Self> {
        let mut searched = KeyRange::ALL;
        let mut edits = Vec::new();
        for end in [KeyRange::ALL.start, KeyRange::ALL.end] {
            let mut window = self.window(space, end).unwrap_or_default();
            let Some(culprit) = window.culprit(space, &|row| self.is_foreign(space, keys, row)) else { continue };
            window.rows.remove(culprit);
            let covered = window.covered(space)?;
            if covered.start == KeyRange::ALL.start {
                searched.start = searched.start.max(covered.end);
                searched.end = if covered.end == KeyRange::ALL.end { covered.start } else { searched.end };
            } else if covered.end == KeyRange::ALL.end {
                searched.end = searched.end.min(covered.start);
            } else {
                return None;
            }
            let own = |(address, value)| Some(Row { key: key_in(space, &address)?, value });
            let written = window.rows.into_iter().filter_map(own).collect();
            edits.push((space, Edit { deleted: vec![covered], written }));
        }
        if edits.is_empty() {
            return None;
        }
        let mut memtable = Memtable::of(edits);
        memtable.apply(self.view.memtable.to_edits());
        let view = View { memtable: Memtables::of(memtable), ..self.view.clone() };
        Some(Self { store: self.store, view, searched: Some(searched) })
    }

    fn window(&self, space: u64, key: Key) -> Option<Window> {
        let walked = self.look(|tables| {
            let bound = address(space, key);
            let (mut rows, is_cut_before) = walk(tables.rows.range(..&bound)?.rev())?;
            let (after, is_cut_after) = walk(tables.rows.range(&bound..)?)?;
            rows.reverse();
            rows.extend(after);
            Ok(Window { rows, is_cut_before, is_cut_after })
        });
        walked.ok()
    }

    /// Returns true if the value of a row shows that it belongs to another space, whatever its address says.
    fn is_foreign(&self, space: u64, keys: &Keys, (address, value): &(Address, Bytes)) -> bool {
        if !Pointer::is_meant(value) {
            return Keys::is_encrypted(value) && !keys.knows(value);
        }
        let true_address = Pointer::decode(address, value).map(|_| *address);
        true_address
            .or_else(|| segment::address_of(&self.store.disk, value))
            .is_some_and(|found| space_of(&found) != space)
    }
}

/// Returns the first rows, which reach beyond their page, and true if more may follow.
fn walk<'t>(
    entries: impl Iterator<Item = Result<Found<'t>, redb::StorageError>>,
) -> Result<(Vec<(Address, Bytes)>, bool), redb::Error> {
    let mut rows = Vec::new();
    let mut bytes = 0;
    for entry in entries {
        let (address, value) = entry?;
        bytes += value.value().len();
        rows.push((*address.value(), Bytes::copy_from_slice(value.value())));
        if rows.len() >= DETOUR_ROWS_MAX || (bytes >= DETOUR_BYTES_MAX && rows.len() > 2) {
            return Ok((rows, true));
        }
    }
    Ok((rows, false))
}

impl Window {
    /// Returns the position of a foreign row without which all rows are in their places.
    fn culprit(&self, space: u64, is_foreign: &dyn Fn(&(Address, Bytes)) -> bool) -> Option<usize> {
        let impossible = self.rows.iter().position(|(address, _)| !is_possible(address));
        let disorder = || self.rows.iter().zip(self.rows.iter().skip(1)).position(|(row, next)| row.0 >= next.0);
        let first = impossible.or_else(disorder)?;
        let is_sound_without = |culprit: usize| {
            let rest = self.rows.iter().enumerate().filter(|(position, _)| *position != culprit).map(|(_, row)| row);
            rest.clone().is_sorted_by(|row, next| row.0 < next.0)
                && rest.clone().all(|row| is_possible(&row.0) && (space_of(&row.0) == space || is_foreign(row)))
        };
        (first..=first + 1)
            .find(|position| self.rows.get(*position).is_some_and(is_foreign) && is_sound_without(*position))
    }

    /// Returns the keys of a space for which these sound rows are all that the table has.
    fn covered(&self, space: u64) -> Option<KeyRange> {
        let (first, _) = self.rows.first()?;
        let (last, _) = self.rows.last()?;
        let has_start = !self.is_cut_before || space_of(first) < space;
        let has_end = !self.is_cut_after || space_of(last) > space;
        let start = if has_start { KeyRange::ALL.start } else { key_in(space, first)? };
        let end = if has_end { KeyRange::ALL.end } else { key_in(space, last)?.next() };
        Some(KeyRange::new(start, end))
    }
}
