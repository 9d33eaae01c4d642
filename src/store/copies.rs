//! Second copies of the database's shared pages, in `state_dir/streams.copies`. This module sees only encrypted values.
//!
//! A page is *shared* if more than one stream needs it, see [`crate::tree`]. Its loss would stop a tenant or all of them. Such pages are
//! few, so each checkpoint appends those that it has changed:
//!
//! ```text
//! record   offset in the database u64 · length u32 · page
//! ```
//!
//! A copy is used only if it has the checksum that the page's parent demands. So the file needs no sync and no version, and it does no
//! harm if it is missing, torn, outdated or from another store. Each start writes it anew.
//!
//! The header has no parent. Its copy is used only if it is destroyed, and the [stamps](crate::stamp) then refuse an outdated one.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Buf;
use glocal_core::limits::DAMAGED_ROWS_MAX;
use parking_lot::Mutex;

use crate::limits::DEAD_COPIES_BYTES_MAX;
use crate::{disk, edit};

const RECORD_HEADER_BYTES: usize = 8 + 4;

#[derive(Debug)]
pub(crate) struct Copies {
    path: PathBuf,
    /// `None` until the file is needed.
    shelf: Mutex<Option<Shelf>>,
    /// Offsets of the pages that were found damaged without a loss, until a check reports them.
    repairs: Mutex<BTreeSet<u64>>,
}

/// Open file of copies.
#[derive(Debug)]
pub(crate) struct Shelf {
    file: File,
    bytes: u64,
    /// Last record of each page, by the page's offset.
    records: BTreeMap<u64, Record>,
    /// Size of the pages that were shared at the last checkpoint. `None` if an earlier run has written the file.
    live_bytes: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Record {
    /// Position of the page in the file.
    at: u64,
    bytes: usize,
    /// `None` if an earlier run has written the record.
    content: Option<Content>,
}

/// Facts about a copied page that save reading it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Content {
    pub(crate) checksum: u128,
    pub(crate) has_links: bool,
}

impl Copies {
    /// Returns the copies of the database with this path, without I/O.
    pub(crate) fn of(database: &Path) -> Self {
        Self { path: database.with_extension("copies"), shelf: Mutex::default(), repairs: Mutex::default() }
    }

    /// Returns the last copy of the page at an offset. The caller must verify it.
    pub(crate) fn find(&self, offset: u64) -> Option<Vec<u8>> {
        let mut shelf = self.shelf.lock();
        if shelf.is_none() {
            *shelf = File::open(&self.path).and_then(Shelf::read).ok();
        }
        let shelf = shelf.as_ref()?;
        let record = shelf.records.get(&offset)?;
        let mut page = vec![0; record.bytes];
        shelf.file.read_exact_at(&mut page, record.at).ok()?;
        Some(page)
    }

    /// Notes that the page at an offset is damaged, and that nothing is lost.
    pub(crate) fn note_repair(&self, offset: u64) {
        let mut repairs = self.repairs.lock();
        if repairs.len() < DAMAGED_ROWS_MAX && repairs.insert(offset) {
            tracing::warn!("the page at byte {offset} of streams.redb is damaged or outdated; the home repairs it");
        }
    }

    /// Notes that redb has rebuilt its own tables. They count as one page, at an offset that no other has.
    pub(crate) fn note_rebuild(&self) {
        self.repairs.lock().insert(u64::MAX);
    }

    pub(crate) fn repairs(&self) -> usize {
        self.repairs.lock().len()
    }

    /// Returns the number of repaired pages, and forgets them.
    pub(crate) fn take_repairs(&self) -> usize {
        std::mem::take(&mut *self.repairs.lock()).len()
    }

    /// Begins to copy the pages of a checkpoint. Only one update may run at once.
    pub(crate) fn update(&self, must_rewrite: bool) -> io::Result<Update<'_>> {
        let is_lean =
            |shelf: &Shelf| shelf.live_bytes.is_some_and(|live| shelf.bytes <= 2 * live + DEAD_COPIES_BYTES_MAX);
        let draft = if must_rewrite || !self.shelf.lock().as_ref().is_some_and(is_lean) {
            let file = disk::options().create(true).truncate(true).open(self.draft_path())?;
            Some(Shelf { file, bytes: 0, records: BTreeMap::new(), live_bytes: None })
        } else {
            None
        };
        Ok(Update { copies: self, draft, live_bytes: 0 })
    }

    fn draft_path(&self) -> PathBuf {
        self.path.with_extension("copies.draft")
    }
}

/// Update of the copies. Readers find the old ones meanwhile.
pub(crate) struct Update<'c> {
    copies: &'c Copies,
    /// File that replaces the present one at the end.
    draft: Option<Shelf>,
    live_bytes: u64,
}

impl Update<'_> {
    /// Returns the facts about a page whose copy is up to date, and keeps that copy.
    pub(crate) fn keep(&mut self, offset: u64, checksum: u128) -> Option<Content> {
        let shelf = self.copies.shelf.lock();
        let record = shelf.as_ref().filter(|_| self.draft.is_none())?.records.get(&offset)?;
        let content = record.content.filter(|content| content.checksum == checksum)?;
        self.live_bytes += record.bytes as u64;
        Some(content)
    }

    pub(crate) fn add(&mut self, offset: u64, page: &[u8], content: Content) -> io::Result<()> {
        self.live_bytes += page.len() as u64;
        match &mut self.draft {
            Some(draft) => draft.append(offset, page, content),
            None => self.copies.shelf.lock().as_mut().map_or(Ok(()), |shelf| shelf.append(offset, page, content)),
        }
    }

    pub(crate) fn finish(mut self) -> io::Result<()> {
        if self.draft.is_some() {
            std::fs::rename(self.copies.draft_path(), &self.copies.path)?;
        }
        let mut shelf = self.copies.shelf.lock();
        // The old file is closed outside the lock, because that frees its blocks.
        let old = self.draft.take().and_then(|draft| shelf.replace(draft));
        if let Some(shelf) = &mut *shelf {
            shelf.live_bytes = Some(self.live_bytes);
        }
        drop((shelf, old));
        Ok(())
    }
}

impl Drop for Update<'_> {
    fn drop(&mut self) {
        if self.draft.is_some() {
            let _ = std::fs::remove_file(self.copies.draft_path());
        }
    }
}

impl Shelf {
    fn read(file: File) -> io::Result<Self> {
        let file_bytes = file.metadata()?.len();
        let mut shelf = Self { file, bytes: 0, records: BTreeMap::new(), live_bytes: None };
        let mut header = [0; RECORD_HEADER_BYTES];
        while shelf.file.read_exact_at(&mut header, shelf.bytes).is_ok() {
            let mut fields = header.as_slice();
            let (offset, length) = (fields.get_u64(), fields.get_u32());
            let at = shelf.bytes + RECORD_HEADER_BYTES as u64;
            shelf.bytes = at + u64::from(length);
            if length == 0 || shelf.bytes > file_bytes {
                break;
            }
            shelf.records.insert(offset, Record { at, bytes: length as usize, content: None });
        }
        Ok(shelf)
    }

    fn append(&mut self, offset: u64, page: &[u8], content: Content) -> io::Result<()> {
        let record = [&offset.to_be_bytes()[..], &edit::length(page.len()), page].concat();
        self.file.write_all_at(&record, self.bytes)?;
        let at = self.bytes + RECORD_HEADER_BYTES as u64;
        self.records.insert(offset, Record { at, bytes: page.len(), content: Some(content) });
        self.bytes += record.len() as u64;
        Ok(())
    }
}
