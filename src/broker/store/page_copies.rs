//! Keeps spare copies of the database pages that several streams need, in `state_dir/streams.copies`, to repair damaged
//! ones. This module sees only encrypted values.
//!
//! A page is *shared* if more than one stream needs it, see [`crate::tree`]. Losing such a page would stop one tenant
//! or all tenants. There are few shared pages, so each checkpoint appends a record for each one that it has changed:
//!
//! ```text
//! record   offset in the database u64 · length u32 · page
//! ```
//!
//! A copy is used only if it matches the checksum in the page's parent. So the file needs no sync and no version, and
//! it does no harm if it is missing, torn, outdated or from another store. Each start rewrites the file.
//!
//! The database's header has no parent. Its copy is used only if the header is destroyed, and the
//! [stamps](crate::stamp) then detect an outdated copy.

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

const RECORD_HEADER_BYTES: usize = size_of::<u64>() + size_of::<u32>();

/// Offset under which a rebuild of redb's internal tables is counted as a repair. No page has this offset.
const REBUILD_OFFSET: u64 = u64::MAX;

/// The file of copies, and the repairs that it has made possible.
#[derive(Debug)]
pub(crate) struct PageCopies {
    path: PathBuf,
    /// `None` until the file is needed.
    copies_file: Mutex<Option<CopiesFile>>,
    /// Offsets of the damaged pages that were repaired without data loss. They are kept until a check reports them.
    repairs: Mutex<BTreeSet<u64>>,
}

/// Open file of copies.
#[derive(Debug)]
pub(crate) struct CopiesFile {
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

/// Cached metadata of a copied page, so that an update need not read the page again.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Content {
    pub(crate) checksum: u128,
    pub(crate) has_links: bool,
}

impl PageCopies {
    /// Returns the copies of the database with this path, without I/O.
    pub(crate) fn of(database: &Path) -> Self {
        Self { path: database.with_extension("copies"), copies_file: Mutex::default(), repairs: Mutex::default() }
    }

    /// Returns the last copy of the page at an offset. The caller must verify it.
    pub(crate) fn find(&self, offset: u64) -> Option<Vec<u8>> {
        let mut copies_file = self.copies_file.lock();
        if copies_file.is_none() {
            *copies_file = File::open(&self.path).and_then(CopiesFile::read).ok();
        }
        let copies_file = copies_file.as_ref()?;
        let record = copies_file.records.get(&offset)?;
        let mut page = vec![0; record.bytes];
        copies_file.file.read_exact_at(&mut page, record.at).ok()?;
        Some(page)
    }

    /// Records that the page at an offset is damaged, but can be repaired without data loss.
    pub(crate) fn note_repair(&self, offset: u64) {
        let mut repairs = self.repairs.lock();
        if repairs.len() < DAMAGED_ROWS_MAX && repairs.insert(offset) {
            tracing::warn!("the page at byte {offset} of streams.redb is damaged or outdated; the home repairs it");
        }
    }

    /// Records that redb has rebuilt its internal tables. This counts as one repair.
    pub(crate) fn note_rebuild(&self) {
        self.repairs.lock().insert(REBUILD_OFFSET);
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
        // The file is rewritten if it has too many outdated records, or is from an earlier run.
        let is_lean = |copies_file: &CopiesFile| {
            copies_file.live_bytes.is_some_and(|live| copies_file.bytes <= 2 * live + DEAD_COPIES_BYTES_MAX)
        };
        let draft = if must_rewrite || !self.copies_file.lock().as_ref().is_some_and(is_lean) {
            let file = disk::options().create(true).truncate(true).open(self.draft_path())?;
            Some(CopiesFile { file, bytes: 0, records: BTreeMap::new(), live_bytes: None })
        } else {
            None
        };
        Ok(Update { copies: self, draft, live_bytes: 0 })
    }

    fn draft_path(&self) -> PathBuf {
        self.path.with_extension("copies.draft")
    }
}

/// Running update of the copies. Readers still find the old copies meanwhile.
pub(crate) struct Update<'c> {
    copies: &'c PageCopies,
    /// File that replaces the present one at the end.
    draft: Option<CopiesFile>,
    live_bytes: u64,
}

impl Update<'_> {
    /// Keeps the existing copy of a page if it is up to date, and returns its metadata. Returns `None` if the page must
    /// be copied again.
    pub(crate) fn keep(&mut self, offset: u64, checksum: u128) -> Option<Content> {
        let copies_file = self.copies.copies_file.lock();
        if self.draft.is_some() {
            return None;
        }
        let record = copies_file.as_ref()?.records.get(&offset)?;
        let content = record.content.filter(|content| content.checksum == checksum)?;
        self.live_bytes += record.bytes as u64;
        Some(content)
    }

    pub(crate) fn add(&mut self, offset: u64, page: &[u8], content: Content) -> io::Result<()> {
        self.live_bytes += page.len() as u64;
        match &mut self.draft {
            Some(draft) => draft.append(offset, page, content),
            None => match self.copies.copies_file.lock().as_mut() {
                Some(copies_file) => copies_file.append(offset, page, content),
                None => Ok(()),
            },
        }
    }

    pub(crate) fn finish(mut self) -> io::Result<()> {
        if self.draft.is_some() {
            std::fs::rename(self.copies.draft_path(), &self.copies.path)?;
        }
        let mut copies_file = self.copies.copies_file.lock();
        // The old file is closed outside the lock, because that frees its blocks.
        let old = self.draft.take().and_then(|draft| copies_file.replace(draft));
        if let Some(copies_file) = &mut *copies_file {
            copies_file.live_bytes = Some(self.live_bytes);
        }
        drop((copies_file, old));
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

impl CopiesFile {
    fn read(file: File) -> io::Result<Self> {
        let file_bytes = file.metadata()?.len();
        let mut copies_file = Self { file, bytes: 0, records: BTreeMap::new(), live_bytes: None };
        let mut header = [0; RECORD_HEADER_BYTES];
        while copies_file.file.read_exact_at(&mut header, copies_file.bytes).is_ok() {
            let mut fields = header.as_slice();
            let (offset, length) = (fields.get_u64(), fields.get_u32());
            let at = copies_file.bytes + RECORD_HEADER_BYTES as u64;
            copies_file.bytes = at + u64::from(length);
            if length == 0 || copies_file.bytes > file_bytes {
                break;
            }
            copies_file.records.insert(offset, Record { at, bytes: length as usize, content: None });
        }
        Ok(copies_file)
    }

    fn append(&mut self, offset: u64, page: &[u8], content: Content) -> io::Result<()> {
        let record = [&offset.to_be_bytes()[..], &edit::encode_length(page.len()), page].concat();
        self.file.write_all_at(&record, self.bytes)?;
        let at = self.bytes + RECORD_HEADER_BYTES as u64;
        self.records.insert(offset, Record { at, bytes: page.len(), content: Some(content) });
        self.bytes += record.len() as u64;
        Ok(())
    }
}
