//! Check of redb's own tables: the map of pages in use, and the lists of freed pages.
//!
//! redb trusts these tables when it opens a file. With one wrong bit it would overwrite a page in use, or abort the process in a
//! later commit. Its own check reads the whole file and refuses it for any damaged row. So this module verifies only these few
//! pages. If one is damaged, it removes the tables from the header, and redb rebuilds them from the rows.
//!
//! The offsets are those of redb's file format 3.

use std::io::{self, ErrorKind};

use redb::{BackendError, StorageBackend};
use twox_hash::XxHash3_128;

pub(crate) const PAGE_BYTES: u64 = 4096;
const HEADER_BYTES: usize = 320;
const FLAGS_AT: usize = 9;
const REGION_HEADER_PAGES_AT: usize = 16;
const REGION_DATA_PAGES_AT: usize = 20;

const SECOND_SLOT_IS_PRIMARY: u8 = 1;
const NEEDS_RECOVERY: u8 = 2;
const HAD_TWO_PHASES: u8 = 4;

// The header has two slots. The primary one describes the last commit.
const SLOTS_AT: usize = 64;
const SLOT_BYTES: usize = 128;
const SLOT_FORMAT: u8 = 3;
const SLOT_HAS_TABLES_AT: usize = 2;
const SLOT_TABLES_AT: usize = 40;
const SLOT_CHECKSUM_AT: usize = 112;

// Each optional field of a table's definition follows a byte that says if it is present.
const TABLE_ROOT_AT: usize = 9;
const TABLE_KEY_WIDTH_AT: usize = 42;
const TABLE_VALUE_WIDTH_AT: usize = 47;

const LEAF: u8 = 1;
const BRANCH: u8 = 2;
/// Bits that no page number has.
const UNUSED_BITS: u64 = (1 << 59) - (1 << 40);

/// First bytes of a database.
#[derive(Clone, Debug)]
pub(crate) struct Header([u8; HEADER_BYTES]);

/// Reference to a page.
#[derive(Clone, Copy, Debug)]
struct Pointer {
    number: u64,
    checksum: u128,
}

/// Form of the pages of one tree.
#[derive(Clone, Copy, Debug)]
struct Shape {
    /// Bytes of each key, if all are equally long.
    key_width: Option<usize>,
    value_width: Option<usize>,
    /// True if the values define further trees.
    lists_tables: bool,
}

const LIST_OF_TABLES: Shape = Shape { key_width: None, value_width: None, lists_tables: true };

/// Returns the header of a database whose own tables are damaged.
pub(crate) fn find_damage(file: &impl StorageBackend) -> Result<Option<Header>, BackendError> {
    let file_bytes = file.len()?;
    let mut header = Header([0; HEADER_BYTES]);
    file.read(0, &mut header.0)?;
    let Some(root) = header.trusted_tables() else { return Ok(None) };

    let mut unread = vec![(root, LIST_OF_TABLES)];
    while let Some((pointer, shape)) = unread.pop() {
        let Some(extent) = header.extent(pointer).filter(|extent| extent.end <= file_bytes) else {
            return Ok(Some(header));
        };
        let length = usize::try_from(extent.end - extent.start).map_err(|_| io::Error::from(ErrorKind::OutOfMemory))?;
        let mut page = vec![0; length];
        file.read(extent.start, &mut page)?;
        let Some(children) = children(&page, pointer.checksum, shape) else { return Ok(Some(header)) };
        unread.extend(children);
    }
    Ok(None)
}

/// Takes the type from a branch page whose count is damaged, so that redb fails on it.
///
/// With a wrong count, redb takes other children for the first ones. The rows before them would be missing without an error.
/// With a count far too high, all children are the page 0, and a write would change whatever that page holds.
pub(crate) fn spoil_shifted_branch(page: &mut [u8]) {
    let Some([BRANCH, _, low, high]) = bytes_at(page, 0) else { return };
    let children = usize::from(u16::from_le_bytes([low, high])) + 1;
    let number = |child: usize| bytes_at(page, 8 + 16 * children + 8 * child).map(u64::from_le_bytes);
    let is_wrong = |child: usize| {
        number(child).is_none_or(|number| number & UNUSED_BITS != 0)
            || (child > 0 && number(child) == number(child - 1))
    };
    if (0..children).any(is_wrong)
        && let Some(kind) = page.first_mut()
    {
        *kind = 0;
    }
}

impl Header {
    /// Returns a header that makes redb verify all rows, and build its own tables again.
    pub(crate) fn without_tables(&self) -> Self {
        let mut bytes = self.0;
        bytes[FLAGS_AT] |= NEEDS_RECOVERY;
        let (_, from_slot) = bytes.split_at_mut(self.slot_at());
        if let Some(slot) = from_slot.first_chunk_mut::<SLOT_BYTES>() {
            slot[SLOT_HAS_TABLES_AT] = 0;
            let (covered, checksum) = slot.split_at_mut(SLOT_CHECKSUM_AT);
            checksum.copy_from_slice(&XxHash3_128::oneshot(covered).to_le_bytes());
        }
        Self(bytes)
    }

    /// Stores the header durably.
    pub(crate) fn write(&self, file: &impl StorageBackend) -> Result<(), BackendError> {
        file.write(0, &self.0)?;
        file.sync_data()
    }

    const fn slot_at(&self) -> usize {
        if self.0[FLAGS_AT] & SECOND_SLOT_IS_PRIMARY == 0 { SLOTS_AT } else { SLOTS_AT + SLOT_BYTES }
    }

    /// Returns the root of redb's own tables, unless redb will verify or refuse the commit by itself.
    fn trusted_tables(&self) -> Option<Pointer> {
        let slot: [u8; SLOT_BYTES] = bytes_at(&self.0, self.slot_at())?;
        let checksum = u128::from_le_bytes(bytes_at(&slot, SLOT_CHECKSUM_AT)?);
        let is_sound = slot[0] == SLOT_FORMAT && checksum == XxHash3_128::oneshot(&slot[..SLOT_CHECKSUM_AT]);
        let is_trusted = is_sound && self.0[FLAGS_AT] & HAD_TWO_PHASES != 0 && slot[SLOT_HAS_TABLES_AT] != 0;
        if is_trusted { root_at(&slot, SLOT_TABLES_AT) } else { None }
    }

    /// Returns the bytes of the file that a page covers.
    fn extent(&self, pointer: Pointer) -> Option<std::ops::Range<u64>> {
        let header_pages = u64::from(u32::from_le_bytes(bytes_at(&self.0, REGION_HEADER_PAGES_AT)?));
        let data_pages = u64::from(u32::from_le_bytes(bytes_at(&self.0, REGION_DATA_PAGES_AT)?));
        // A page number has 20 bits for the index, 20 for the region, and at the top 5 for the size as a power of two.
        let order = pointer.number >> 59;
        let region = (pointer.number >> 20) & 0xF_FFFF;
        let index = pointer.number & (0xF_FFFF >> order);
        let first_page = 1 + region * (header_pages + data_pages) + header_pages + (index << order);
        let start = first_page.checked_mul(PAGE_BYTES)?;
        Some(start..start.checked_add(PAGE_BYTES << order)?)
    }
}

/// Returns the pages to which a page refers, or `None` if it is damaged.
fn children(page: &[u8], checksum: u128, shape: Shape) -> Option<Vec<(Pointer, Shape)>> {
    let count = usize::from(u16::from_le_bytes(bytes_at(page, 2)?));
    let last = count.checked_sub(1)?;
    let is_sound =
        |used_bytes: usize| page.get(..used_bytes).is_some_and(|used| XxHash3_128::oneshot(used) == checksum);
    match *page.first()? {
        LEAF => {
            let leaf = Leaf { page, count, shape };
            if !is_sound(leaf.value_end(last)?) {
                return None;
            }
            if shape.lists_tables { leaf.tables() } else { Some(Vec::new()) }
        }
        BRANCH => {
            // The checksums of all children come first, then their numbers, then the keys between them.
            let numbers_at = 8 + 16 * (count + 1);
            let keys_at = numbers_at + 8 * (count + 1);
            let used_bytes = match shape.key_width {
                Some(width) => keys_at + width * count,
                None => length_at(page, keys_at + 4 * last)?,
            };
            if !is_sound(used_bytes) {
                return None;
            }
            let child = |position: usize| {
                let number = u64::from_le_bytes(bytes_at(page, numbers_at + 8 * position)?);
                let checksum = u128::from_le_bytes(bytes_at(page, 8 + 16 * position)?);
                Some((Pointer { number, checksum }, shape))
            };
            (0..=count).map(child).collect()
        }
        _ => None,
    }
}

/// Page with entries. It has the ends of all keys and values without a fixed width, then the keys, then the values.
struct Leaf<'p> {
    page: &'p [u8],
    count: usize,
    shape: Shape,
}

impl Leaf<'_> {
    const fn value_ends_at(&self) -> usize {
        if self.shape.key_width.is_some() { 4 } else { 4 + 4 * self.count }
    }

    fn values_at(&self) -> Option<usize> {
        let Some(width) = self.shape.key_width else { return length_at(self.page, self.value_ends_at() - 4) };
        let keys_at = if self.shape.value_width.is_some() { 4 } else { 4 + 4 * self.count };
        Some(keys_at + width * self.count)
    }

    fn value_end(&self, position: usize) -> Option<usize> {
        match self.shape.value_width {
            Some(width) => Some(self.values_at()? + width * (position + 1)),
            None => length_at(self.page, self.value_ends_at() + 4 * position),
        }
    }

    /// Reads each value as the definition of a table. Returns the roots of those that have entries.
    fn tables(&self) -> Option<Vec<(Pointer, Shape)>> {
        let mut roots = Vec::new();
        let mut start = self.values_at()?;
        for position in 0..self.count {
            let end = self.value_end(position)?;
            let table = self.page.get(start..end)?;
            let has = |field_at: usize| table.get(field_at).is_some_and(|byte| *byte != 0);
            let width = |field_at: usize| length_at(table, field_at + 1).filter(|_| has(field_at));
            if has(TABLE_ROOT_AT) {
                let key_width = width(TABLE_KEY_WIDTH_AT);
                let value_width = width(TABLE_VALUE_WIDTH_AT);
                roots.push((root_at(table, TABLE_ROOT_AT + 1)?, Shape { key_width, value_width, lists_tables: false }));
            }
            start = end;
        }
        Some(roots)
    }
}

fn root_at(bytes: &[u8], at: usize) -> Option<Pointer> {
    let number = u64::from_le_bytes(bytes_at(bytes, at)?);
    let checksum = u128::from_le_bytes(bytes_at(bytes, at + 8)?);
    Some(Pointer { number, checksum })
}

fn length_at(bytes: &[u8], at: usize) -> Option<usize> {
    usize::try_from(u32::from_le_bytes(bytes_at(bytes, at)?)).ok()
}

fn bytes_at<const LENGTH: usize>(bytes: &[u8], at: usize) -> Option<[u8; LENGTH]> {
    bytes.get(at..)?.first_chunk().copied()
}

/// Returns the format of a database's last commit, and true if [`find_damage`] reads its tables.
#[cfg(test)]
pub(crate) fn coverage(file: &[u8]) -> (u8, bool) {
    let header = Header(bytes_at(file, 0).unwrap());
    (header.0[header.slot_at()], header.trusted_tables().is_some())
}
