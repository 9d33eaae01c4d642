//! Check that the search for a change has ended at the right place.
//!
//! A damaged key misleads writes as it misleads [reads](crate::snapshot). A row in the wrong place leaves its old version in the table,
//! and hides sound rows from later searches. A deletion in the wrong place leaves its rows. So such a change must fail, and get a
//! [fence](crate::fences).
//!
//! A misled search ends beside the damaged key, so the nearest two rows on each side show it.

use std::ops::{Bound, Range};

use redb::{ReadableTable, Table};

use crate::snapshot::{Address, Found, damaged, is_possible};

pub(super) type Rows<'t> = Table<'t, &'static Address, &'static [u8]>;

/// Fails if rows with these addresses would be written to the wrong place. Returns true if the table has the first of them.
pub(super) fn check_write(rows: &Rows<'_>, written: &Range<Address>) -> Result<bool, redb::Error> {
    let place = Place::find(rows, &written.start)?;
    let [next, _] = place.after;
    if place.is_wrong_for(written) { Err(damaged("a key")) } else { Ok(next == Some(written.start)) }
}

/// Fails if the deletion of these addresses may have left rows.
pub(super) fn check_deleted(rows: &Rows<'_>, deleted: &Range<Address>) -> Result<(), redb::Error> {
    let place = Place::find(rows, &deleted.start)?;
    let has_rest = place.after.iter().flatten().any(|address| deleted.contains(address));
    if has_rest || place.is_wrong_for(deleted) { Err(damaged("a key")) } else { Ok(()) }
}

/// Keys on both sides of the place at which a search has ended, the nearest first.
#[derive(Debug)]
struct Place<K> {
    before: [Option<K>; 2],
    after: [Option<K>; 2],
}

impl Place<Address> {
    fn find(rows: &Rows<'_>, wanted: &Address) -> Result<Self, redb::Error> {
        let address_of = |row: Option<Found<'_>>| row.map(|(address, _)| *address.value());
        let mut cursor = rows.lower_bound(Bound::Included(wanted))?;
        let previous = address_of(cursor.prev()?);
        let before = [previous, address_of(cursor.peek_prev()?)];
        if previous.is_some() {
            cursor.next()?;
        }
        let next = address_of(cursor.next()?);
        let after = [next, address_of(cursor.peek_next()?)];
        // A wrong count shifts all keys of a page. If that page were split, one of them would mislead the searches for other pages.
        let impossible = before.iter().chain(&after).flatten().filter(|address| !is_possible(address));
        if impossible.count() > 1 { Err(damaged("a page")) } else { Ok(Self { before, after }) }
    }
}

impl<K: Copy + Ord> Place<K> {
    /// Returns true if a sound row lies on the wrong side of this place.
    ///
    /// A key that is out of order with the other side, too, is the damaged one. It may be of another tenant, and does no harm.
    fn is_wrong_for(&self, changed: &Range<K>) -> bool {
        let [previous, _] = self.before;
        let [next, second] = self.after;
        let follows_previous = |key: K| previous.is_none_or(|previous| previous < key);
        let precedes_next = |key: K| next.is_none_or(|next| key <= next);

        let is_too_late = self.before.into_iter().flatten().any(|key| key >= changed.start && precedes_next(key));
        let is_too_early = self.after.into_iter().flatten().any(|key| key < changed.start && follows_previous(key));
        let hides_changed_row = second.is_some_and(|key| changed.contains(&key) && precedes_next(key));
        is_too_late || is_too_early || hides_changed_row
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The search has ended in the middle of the four keys.
    fn is_wrong([first, second, third, fourth]: [u8; 4], changed: Range<u8>) -> bool {
        Place { before: [Some(second), Some(first)], after: [Some(third), Some(fourth)] }.is_wrong_for(&changed)
    }

    #[test]
    fn a_place_is_wrong_if_a_sound_row_is_on_its_wrong_side() {
        assert!(is_wrong([10, 20, 99, 40], 50..51), "30 has become 99");
        assert!(is_wrong([10, 20, 99, 40], 35..45), "the same, for several rows");
        assert!(is_wrong([30, 1, 50, 60], 25..26), "40 has become 1");
        assert!(is_wrong([10, 20, 40, 40], 40..41), "30 has become 40");
        assert!(is_wrong([10, 20, 20, 40], 20..21), "30 has become 20");
        assert!(is_wrong([10, 20, 30, 40], 35..36), "a branch has led to the page before");
        assert!(is_wrong([10, 20, 30, 40], 15..16), "a branch has led to the page after");
    }

    #[test]
    fn a_damaged_key_that_has_not_misled_the_search_does_no_harm() {
        for keys in
            [[10, 20, 30, 40], [99, 20, 30, 40], [10, 99, 30, 40], [10, 20, 1, 40], [10, 20, 30, 1], [10, 20, 99, 40]]
        {
            assert!(!is_wrong(keys, 25..26), "{keys:?}");
        }
        assert!(!is_wrong([10, 20, 30, 40], 30..50), "rows are replaced");
    }
}
