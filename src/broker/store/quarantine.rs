//! Quarantines damaged pages of the embedded database, so that checkpoints can continue. A checkpoint skips the rows
//! that the database cannot change on these pages.
//!
//! A commit is acknowledged before its rows reach their pages. If one page then failed every checkpoint, the log would
//! fill up and stop all tenants. So a page at which a change has failed is quarantined. Changes to that page are
//! *held*: they stay in the memtable, and each checkpoint stores them separately from the rows. The quarantine exists
//! only in memory. After a restart, the store retries the held changes, and so finds the damaged pages again.
//!
//! A deletion can make redb merge a page with its neighbour. So the leaves on both sides of a damaged page form its
//! *margin*. These leaves accept new rows, but the deletion of their rows is held, too.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range};

use glocal_stream::key::Key;
use glocal_stream::store::{KeyRange, Row};
use redb::BackendError;

use crate::address::{self, Address, address, addresses, key_in, keys_in};
use crate::edit::{Edit, Edits};
use crate::limits::{MARGIN_LEAVES_MAX, MARGIN_LEAVES_MIN, QUARANTINED_PAGES_MAX};
use crate::tree::{Leaf, Tree};

/// The damaged pages and the spaces whose changes are held.
#[derive(Debug, Default)]
pub(crate) struct Quarantine {
    /// Address ranges of the damaged pages, as a map from the end of each range to its start.
    lost: BTreeMap<Address, Address>,
    /// Number of times that the margins were too narrow.
    widenings: u32,
    /// Spaces all of whose changes are held, because a quarantine of single pages was not enough.
    whole: BTreeSet<u64>,
    /// Spaces whose held changes have reached their limit.
    exhausted: Vec<u64>,
    has_grown: bool,
}

/// Damaged page, or leaf of a margin.
struct Zone {
    start: Address,
    /// Addresses of the rows. `None` for a damaged page.
    stored: Option<Vec<Address>>,
}

/// Damaged pages and their margins in one checkpoint, by the end of each one's address range.
#[derive(Default)]
pub(crate) struct Zones(BTreeMap<Address, Zone>);

impl Quarantine {
    /// Returns true if the quarantine has grown since the last call. A failed checkpoint is then worth retrying.
    pub(crate) fn take_has_grown(&mut self) -> bool {
        std::mem::take(&mut self.has_grown)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lost.is_empty()
    }

    /// Quarantines pages after a change of a space has failed. `lost` are the damaged pages near it, see [`lost_near`].
    pub(crate) fn add(&mut self, space: u64, mut lost: Vec<Range<Address>>) {
        if lost.is_empty() {
            return;
        }
        lost.retain(|page| self.lost.get(&page.end) != Some(&page.start));
        self.has_grown = true;
        // Escalate step by step: quarantine the new pages, then widen the margins, and finally hold the whole space.
        if !lost.is_empty() && self.lost.len() + lost.len() <= QUARANTINED_PAGES_MAX {
            self.lost.extend(lost.into_iter().map(|page| (page.end, page.start)));
        } else if lost.is_empty() && self.margin() < MARGIN_LEAVES_MAX {
            self.widenings += 1;
        } else {
            self.has_grown = self.whole.insert(space);
        }
    }

    /// Returns true if the row with this key belongs on a damaged page.
    pub(crate) fn contains(&self, space: u64, key: Key) -> bool {
        let address = address(space, key);
        let next = self.lost.range((Bound::Excluded(address), Bound::Unbounded)).next();
        self.whole.contains(&space) || next.is_some_and(|(_, start)| *start <= address)
    }

    /// Returns true if these rows would add to held changes that have reached their limit.
    pub(crate) fn refuses(&self, space: u64, rows: &[Row]) -> bool {
        self.exhausted.contains(&space) && rows.iter().any(|row| self.contains(space, row.key))
    }

    /// Returns the addresses of the damaged pages, and the number of leaves in each of their margins.
    pub(crate) fn plan(&self) -> (Vec<Range<Address>>, usize) {
        (self.lost.iter().map(|(end, start)| *start..*end).collect(), self.margin())
    }

    /// Takes the changes of quarantined pages out of `edits`, and returns them. `edits` must have each space once, with
    /// its rows in order.
    pub(crate) fn hold(&mut self, edits: &mut Edits, zones: &Zones, held_bytes_max: usize) -> Edits {
        let lost = zones.0.iter().filter(|(_, zone)| zone.stored.is_none());
        self.lost = lost.map(|(end, zone)| (*end, zone.start)).collect();
        let mut all_held = Vec::new();
        for (space, edit) in edits {
            let mut held = Edit::default();
            if self.whole.contains(space) {
                held = std::mem::take(edit);
            } else if !self.lost.is_empty() {
                for range in std::mem::take(&mut edit.deleted) {
                    zones.split_deletion(*space, range, edit, &mut held.deleted);
                }
                held.written.extend(edit.written.extract_if(.., |row| self.contains(*space, row.key)));
            }
            if !held.is_empty() {
                all_held.push((*space, held));
            }
        }
        let exhausted = all_held.iter().filter(|(_, held)| held.encoded_bytes() >= held_bytes_max);
        self.exhausted = exhausted.map(|(space, _)| *space).collect();
        all_held
    }

    /// Returns the number of leaves on each side of a damaged page. Each widening multiplies it by four.
    const fn margin(&self) -> usize {
        MARGIN_LEAVES_MIN << (2 * self.widenings)
    }
}

impl Zones {
    /// Reads the damaged pages and their margins, see [`Quarantine::plan`]. A page that is no longer damaged gets no
    /// zone.
    pub(crate) fn read(tree: &Tree, (mut lost, margin): (Vec<Range<Address>>, usize)) -> Result<Self, BackendError> {
        let mut zones = Self::default();
        let mut known: BTreeSet<_> = lost.iter().map(|page| page.end).collect();
        while let Some(page) = lost.pop() {
            let leaves = around(tree, &page, margin).collect::<Result<Vec<_>, _>>()?;
            if !leaves.iter().any(Leaf::is_lost) {
                continue;
            }
            for leaf in &leaves {
                let Range { start, end } = *leaf.addresses();
                if leaf.is_lost() && known.len() < QUARANTINED_PAGES_MAX && known.insert(end) {
                    lost.push(start..end);
                }
                let stored =
                    if leaf.is_lost() { None } else { Some(leaf.rows().map(|(address, _)| address).collect()) };
                zones.0.insert(end, Zone { start, stored });
            }
        }
        Ok(zones)
    }

    /// Adds the parts of a deletion that lie in no zone to `edit`, and the others to `held`.
    fn split_deletion(&self, space: u64, mut rest: KeyRange, edit: &mut Edit, held: &mut Vec<KeyRange>) {
        let deleted = addresses(space, rest);
        let zones = self.0.range((Bound::Excluded(deleted.start), Bound::Unbounded));
        for (end, zone) in zones.take_while(|(_, zone)| zone.start < deleted.end) {
            let part = keys_in(space, &(zone.start.max(deleted.start)..*end.min(&deleted.end)));
            edit.deleted.extend(between(rest.start, part.start));
            rest.start = part.end;
            let Some(stored) = &zone.stored else {
                held.extend(between(part.start, part.end));
                continue;
            };
            // A held deletion must not hide a row that the checkpoint writes.
            let is_written = |key: &Key| edit.written.binary_search_by_key(key, |row| row.key).is_ok();
            let keys = stored.iter().filter_map(|address| key_in(space, address));
            held.extend(
                keys.filter(|key| part.contains(key) && !is_written(key)).map(|key| KeyRange::new(key, key.next())),
            );
        }
        edit.deleted.extend(between(rest.start, rest.end));
    }
}

/// Returns the address ranges of the damaged pages that a change of these addresses may have touched.
pub(crate) fn lost_near(tree: &Tree, changed: &Range<Address>) -> Result<Vec<Range<Address>>, BackendError> {
    let lost = |leaf: Leaf| if leaf.is_lost() { Some(leaf.addresses().clone()) } else { None };
    around(tree, changed, MARGIN_LEAVES_MAX).filter_map(|leaf| leaf.map(lost).transpose()).collect()
}

/// Returns the leaves of a range, plus `margin` leaves on each side.
fn around(tree: &Tree, range: &Range<Address>, margin: usize) -> impl Iterator<Item = Result<Leaf, BackendError>> {
    let before = tree.leaves(address::ALL_ADDRESSES.start..range.start, true).take(margin);
    let after = tree.leaves(range.end..address::ALL_ADDRESSES.end, false).take(margin);
    before.chain(tree.leaves(range.clone(), false)).chain(after)
}

fn between(start: Key, end: Key) -> Option<KeyRange> {
    if start < end { Some(KeyRange::new(start, end)) } else { None }
}
