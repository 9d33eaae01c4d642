//! Parses the header and the pages of a redb database in file format 3, and computes their checksums. This module does
//! no I/O.
//!
//! The header holds the checksums of the roots, and each page holds the checksums of its children. A page does not
//! identify its table, so its layout is known only through its parent. Constants that end in `_AT` are byte offsets.

use std::ops::Range;

use twox_hash::XxHash3_128;

pub(crate) const PAGE_BYTES: u64 = 4096;
pub(crate) const HEADER_BYTES: usize = 320;
const MAGIC: &[u8] = b"redb";
const FLAGS_AT: usize = 9;
const REGION_HEADER_PAGES_AT: usize = 16;
const REGION_DATA_PAGES_AT: usize = 20;

// Bits of the byte at `FLAGS_AT`.
const SECOND_SLOT_IS_PRIMARY: u8 = 1;
const NEEDS_RECOVERY: u8 = 2;
const HAD_TWO_PHASES: u8 = 4;

// The header has two slots. The primary one describes the last commit.
const SLOTS_AT: usize = 64;
const SLOT_BYTES: usize = 128;
const SLOT_FORMAT: u8 = 3;
const SLOT_HAS_TABLES_AT: usize = 1;
const SLOT_HAS_INTERNAL_TABLES_AT: usize = 2;
const SLOT_TABLES_AT: usize = 8;
const SLOT_INTERNAL_TABLES_AT: usize = 40;
const SLOT_CHECKSUM_AT: usize = 112;

// Each optional field of a table's definition follows a byte that says if it is present.
const TABLE_ROOT_AT: usize = 9;
const TABLE_KEY_WIDTH_AT: usize = 42;
const TABLE_VALUE_WIDTH_AT: usize = 47;

// Page types, which are stored in the first byte of a page.
const LEAF: u8 = 1;
const BRANCH: u8 = 2;

/// Offset of the number of keys in a page.
const KEY_COUNT_AT: usize = 2;
const LEAF_HEADER_BYTES: usize = 4;
const BRANCH_HEADER_BYTES: usize = 8;
/// Size of the offset at which a key or value without a fixed width ends.
const END_OFFSET_BYTES: usize = 4;
const PAGE_NUMBER_BYTES: usize = 8;
const CHECKSUM_BYTES: usize = 16;

// A page number has 20 bits for the index, 20 for the region, and at the top 5 for the *order*: the size of the page as
// a power of two.
const REGION_SHIFT: u32 = 20;
const ORDER_SHIFT: u32 = 59;
const INDEX_MASK: u64 = 0xF_FFFF;
const REGION_MASK: u64 = 0xF_FFFF;

/// First bytes of a database.
#[derive(Clone, Debug)]
pub(crate) struct Header(pub(crate) [u8; HEADER_BYTES]);

/// Reference to a page.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PageRef {
    number: u64,
    pub(crate) checksum: u128,
    pub(crate) shape: Shape,
}

/// Layout of the pages of one table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shape {
    /// Bytes of each key, if all are equally long.
    key_width: Option<usize>,
    value_width: Option<usize>,
    pub(crate) table: Table,
}

/// Table to which a page belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Table {
    /// A list of tables. Its values define further trees.
    List,
    Rows,
    Heads,
    Other,
}

const LIST: Shape = Shape { key_width: None, value_width: None, table: Table::List };

impl Header {
    /// Returns true if the header lacks redb's magic number.
    pub(crate) fn is_destroyed(&self) -> bool {
        !self.0.starts_with(MAGIC)
    }

    /// Returns the root of the list of the store's tables. Returns `None` if redb will verify or refuse the commit by
    /// itself.
    pub(crate) fn tables(&self) -> Option<PageRef> {
        self.root(SLOT_HAS_TABLES_AT, SLOT_TABLES_AT)
    }

    /// Same as [`Self::tables`], for redb's internal tables.
    pub(crate) fn internal_tables(&self) -> Option<PageRef> {
        self.root(SLOT_HAS_INTERNAL_TABLES_AT, SLOT_INTERNAL_TABLES_AT)
    }

    /// Returns a header that makes redb verify all rows, and rebuild its internal tables.
    pub(crate) fn without_internal_tables(&self) -> Self {
        let mut bytes = self.0;
        bytes[FLAGS_AT] |= NEEDS_RECOVERY;
        let (_, from_slot) = bytes.split_at_mut(self.slot_at());
        if let Some(slot) = from_slot.first_chunk_mut::<SLOT_BYTES>() {
            slot[SLOT_HAS_INTERNAL_TABLES_AT] = 0;
            let (covered, checksum) = slot.split_at_mut(SLOT_CHECKSUM_AT);
            checksum.copy_from_slice(&XxHash3_128::oneshot(covered).to_le_bytes());
        }
        Self(bytes)
    }

    /// Returns the bytes of the file that a page covers.
    pub(crate) fn extent(&self, link: PageRef) -> Option<Range<u64>> {
        let header_pages = u64::from(u32::from_le_bytes(bytes_at(&self.0, REGION_HEADER_PAGES_AT)?));
        let data_pages = u64::from(u32::from_le_bytes(bytes_at(&self.0, REGION_DATA_PAGES_AT)?));
        let order = link.number >> ORDER_SHIFT;
        let region = (link.number >> REGION_SHIFT) & REGION_MASK;
        let index = link.number & (INDEX_MASK >> order);
        // The first page of the file has the header. Each region then has its own header pages, and its data pages.
        let first_page = 1 + region * (header_pages + data_pages) + header_pages + (index << order);
        let start = first_page.checked_mul(PAGE_BYTES)?;
        Some(start..start.checked_add(PAGE_BYTES << order)?)
    }

    /// Returns the format of the last commit.
    #[cfg(test)]
    pub(crate) const fn format(&self) -> u8 {
        self.0[self.slot_at()]
    }

    const fn slot_at(&self) -> usize {
        if self.0[FLAGS_AT] & SECOND_SLOT_IS_PRIMARY == 0 { SLOTS_AT } else { SLOTS_AT + SLOT_BYTES }
    }

    /// Returns the root at `root_at` of the primary slot. Returns `None` unless the slot is valid, its commit had two
    /// phases, and the flag at `flag_at` says that the root exists.
    fn root(&self, flag_at: usize, root_at: usize) -> Option<PageRef> {
        let slot: [u8; SLOT_BYTES] = bytes_at(&self.0, self.slot_at())?;
        let checksum = u128::from_le_bytes(bytes_at(&slot, SLOT_CHECKSUM_AT)?);
        let is_sound = slot[0] == SLOT_FORMAT && checksum == XxHash3_128::oneshot(&slot[..SLOT_CHECKSUM_AT]);
        let is_trusted = is_sound && self.0[FLAGS_AT] & HAD_TWO_PHASES != 0 && *slot.get(flag_at)? != 0;
        if is_trusted { link_at(&slot, root_at, LIST) } else { None }
    }
}

/// Content of a page.
///
/// A *leaf* has the ends of all keys and values without a fixed width, then the keys, then the values. A *branch* has
/// the checksums of its children, then their numbers, then the highest key of each child but the last.
#[derive(Clone, Copy)]
pub(crate) struct Page<'p> {
    pub(crate) bytes: &'p [u8],
    pub(crate) shape: Shape,
}

impl<'p> Page<'p> {
    pub(crate) fn is_leaf(self) -> bool {
        self.bytes.first() == Some(&LEAF)
    }

    /// Returns the checksum of the bytes in use, or `None` if the page is malformed.
    pub(crate) fn checksum(self) -> Option<u128> {
        let last = self.count().checked_sub(1)?;
        let used_bytes = match (*self.bytes.first()?, self.shape.key_width) {
            (LEAF, _) => self.value_end(last)?,
            (BRANCH, Some(width)) => self.separators_at() + width * self.count(),
            (BRANCH, None) => length_at(self.bytes, self.separators_at() + END_OFFSET_BYTES * last)?,
            _ => return None,
        };
        self.bytes.get(..used_bytes).map(XxHash3_128::oneshot)
    }

    /// Returns the pages to which a sound page refers.
    pub(crate) fn links(self) -> Vec<PageRef> {
        if !self.is_leaf() {
            (0..=self.count()).filter_map(|position| self.child(position)).collect()
        } else if self.shape.table == Table::List {
            self.entries().filter_map(|(name, definition)| root_of(name, definition)).collect()
        } else {
            Vec::new()
        }
    }

    /// Returns the highest key of a child of a branch whose keys have a fixed width. The last child has none.
    pub(crate) fn separator(self, child: usize) -> Option<&'p [u8]> {
        if child >= self.count() {
            return None;
        }
        let width = self.shape.key_width?;
        self.bytes.get(self.separators_at() + width * child..)?.get(..width)
    }

    /// Returns the keys and values of a sound leaf.
    pub(crate) fn entries(self) -> impl Iterator<Item = (&'p [u8], &'p [u8])> {
        (0..self.count()).map_while(move |position| {
            let (key_at, value_at) = match position.checked_sub(1) {
                Some(previous) => (self.key_end(previous)?, self.value_end(previous)?),
                None => (self.keys_at(), self.values_at()?),
            };
            Some((
                self.bytes.get(key_at..self.key_end(position)?)?,
                self.bytes.get(value_at..self.value_end(position)?)?,
            ))
        })
    }

    /// Returns the number of keys.
    fn count(self) -> usize {
        bytes_at(self.bytes, KEY_COUNT_AT).map_or(0, |count| u16::from_le_bytes(count).into())
    }

    fn child(self, position: usize) -> Option<PageRef> {
        let numbers_at = BRANCH_HEADER_BYTES + CHECKSUM_BYTES * (self.count() + 1);
        let number = u64::from_le_bytes(bytes_at(self.bytes, numbers_at + PAGE_NUMBER_BYTES * position)?);
        let checksum = u128::from_le_bytes(bytes_at(self.bytes, BRANCH_HEADER_BYTES + CHECKSUM_BYTES * position)?);
        Some(PageRef { number, checksum, shape: self.shape })
    }

    fn separators_at(self) -> usize {
        BRANCH_HEADER_BYTES + (CHECKSUM_BYTES + PAGE_NUMBER_BYTES) * (self.count() + 1)
    }

    fn value_ends_at(self) -> usize {
        LEAF_HEADER_BYTES + if self.shape.key_width.is_some() { 0 } else { END_OFFSET_BYTES * self.count() }
    }

    fn keys_at(self) -> usize {
        self.value_ends_at() + if self.shape.value_width.is_some() { 0 } else { END_OFFSET_BYTES * self.count() }
    }

    fn key_end(self, position: usize) -> Option<usize> {
        match self.shape.key_width {
            Some(width) => Some(self.keys_at() + width * (position + 1)),
            None => length_at(self.bytes, LEAF_HEADER_BYTES + END_OFFSET_BYTES * position),
        }
    }

    fn values_at(self) -> Option<usize> {
        self.key_end(self.count().checked_sub(1)?)
    }

    fn value_end(self, position: usize) -> Option<usize> {
        match self.shape.value_width {
            Some(width) => Some(self.values_at()? + width * (position + 1)),
            None => length_at(self.bytes, self.value_ends_at() + END_OFFSET_BYTES * position),
        }
    }
}

/// Returns the root page of a table, or `None` if the table is empty.
fn root_of(name: &[u8], definition: &[u8]) -> Option<PageRef> {
    let has = |field_at: usize| definition.get(field_at).is_some_and(|byte| *byte != 0);
    let width = |field_at: usize| if has(field_at) { length_at(definition, field_at + 1) } else { None };
    let table = match name {
        b"rows" => Table::Rows,
        b"heads" => Table::Heads,
        _ => Table::Other,
    };
    let shape = Shape { key_width: width(TABLE_KEY_WIDTH_AT), value_width: width(TABLE_VALUE_WIDTH_AT), table };
    if has(TABLE_ROOT_AT) { link_at(definition, TABLE_ROOT_AT + 1, shape) } else { None }
}

fn link_at(bytes: &[u8], at: usize, shape: Shape) -> Option<PageRef> {
    let number = u64::from_le_bytes(bytes_at(bytes, at)?);
    let checksum = u128::from_le_bytes(bytes_at(bytes, at + PAGE_NUMBER_BYTES)?);
    Some(PageRef { number, checksum, shape })
}

fn length_at(bytes: &[u8], at: usize) -> Option<usize> {
    usize::try_from(u32::from_le_bytes(bytes_at(bytes, at)?)).ok()
}

fn bytes_at<const LENGTH: usize>(bytes: &[u8], at: usize) -> Option<[u8; LENGTH]> {
    bytes.get(at..)?.first_chunk().copied()
}
