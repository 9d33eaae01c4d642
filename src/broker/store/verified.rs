//! Verifies the checksum of each page that redb, the embedded database, reads from its file. redb itself does not
//! verify checksums on reads.
//!
//! Encryption reveals a damaged value, but not an outdated one. A lost write leaves a well-formed page whose values
//! decrypt. Only the checksum in its parent shows that it is not the page that was written.
//!
//! redb reaches each page through its parent, so this module records the checksums of the children of each page that it
//! returns. For a page that redb writes, it records the checksum of the written bytes instead, because the parent may
//! not be complete yet.
//!
//! A damaged page is never returned to redb, so no checkpoint can give it a new checksum. redb gets the page's
//! [copy](crate::page_copies) instead. Without a copy, the read unwinds, because an error would make redb refuse all
//! further work. The exception is a leaf of the table `heads`, which is returned even if it is damaged: each of its
//! records has a checksum in another table.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use redb::{BackendError, StorageBackend};
use twox_hash::XxHash3_128;

use crate::bookkeeping::read_header;
use crate::disk::Backend;
use crate::page::{Header, PAGE_BYTES, Page, PageRef, Shape, Table};
use crate::page_copies::PageCopies;

/// Number of pages whose checksums share one allocation.
const CHUNK_PAGES: u64 = 1024;

/// File of an open database.
#[derive(Clone, Debug)]
pub(crate) struct Verified(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    file: Backend,
    copies: Arc<PageCopies>,
    /// Header at the opening. `None` if redb verifies the file by itself.
    header: Option<Header>,
    checksums: Mutex<Checksums>,
    is_closed: AtomicBool,
}

/// Checksums of the pages that redb may read next. They take 5 bytes for each page of the file.
#[derive(Debug, Default)]
struct Checksums {
    chunks: BTreeMap<u64, Box<[Expected]>>,
    shapes: Vec<Shape>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Expected {
    checksum: [u8; 4],
    /// [`UNKNOWN`], [`WRITTEN`], or a position in [`Checksums::shapes`] from [`FIRST_SHAPE`] on.
    form: u8,
}

/// The page has no recorded checksum.
const UNKNOWN: u8 = 0;
/// redb has written the page, and the checksum covers all its bytes.
const WRITTEN: u8 = 1;
const FIRST_SHAPE: u8 = 2;

/// Source from which a valid page was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PageSource {
    Database,
    Copy,
}

impl Verified {
    pub(crate) fn new(file: Backend, copies: Arc<PageCopies>) -> Result<Self, BackendError> {
        let header = if file.len()? < PAGE_BYTES { None } else { Some(read_header(&file)?) };
        let header = header.filter(|header| header.tables().is_some());
        let mut checksums = Checksums::default();
        if let Some(header) = &header {
            checksums.record_links(header, header.tables().into_iter().chain(header.internal_tables()));
        }
        Ok(Self(Arc::new(Shared { file, copies, header, checksums: checksums.into(), is_closed: false.into() })))
    }

    /// Returns false if the last commit had only one phase. Its pages are then not verified, because redb may roll back
    /// to the previous commit.
    pub(crate) fn has_trusted_roots(&self) -> bool {
        self.0.header.is_some()
    }

    pub(crate) fn copies(&self) -> &PageCopies {
        &self.0.copies
    }

    /// Reads a page without redb. Returns `None` if it is damaged and has no copy.
    pub(crate) fn load(&self, link: PageRef, offset: u64, out: &mut [u8]) -> Result<Option<PageSource>, BackendError> {
        let is_sound = |bytes: &[u8]| Page { bytes, shape: link.shape }.checksum() == Some(link.checksum);
        let origin = self.read_sound(offset, out, is_sound)?;
        // After the database is reopened, another page may occupy this offset, so a mismatch does not prove damage.
        if origin != Some(PageSource::Database) && self.0.is_closed.load(Ordering::SeqCst) {
            return Err(io::Error::other("the database was closed during a read").into());
        }
        Ok(origin)
    }

    /// Overwrites a damaged page with its copy.
    pub(crate) fn restore(&self, offset: u64, page: &[u8]) -> Result<(), BackendError> {
        self.0.file.write(offset, page)?;
        self.0.file.sync_data()
    }

    fn read_sound(
        &self,
        offset: u64,
        out: &mut [u8],
        is_sound: impl Fn(&[u8]) -> bool,
    ) -> Result<Option<PageSource>, BackendError> {
        let read = self.0.file.read(offset, out);
        if read.is_ok() && is_sound(out) {
            return Ok(Some(PageSource::Database));
        }
        // A copy also replaces a sector that the disk cannot read.
        if let Some(copy) = self.0.copies.find(offset).filter(|copy| copy.len() == out.len() && is_sound(copy)) {
            out.copy_from_slice(&copy);
            self.0.copies.note_repair(offset);
            return Ok(Some(PageSource::Copy));
        }
        read.map(|()| None)
    }
}

impl StorageBackend for Verified {
    fn len(&self) -> Result<u64, BackendError> {
        self.0.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let Some((checksum, shape)) = self.0.checksums.lock().find(offset) else {
            return self.0.file.read(offset, out);
        };
        let is_sound = |bytes: &[u8]| match shape {
            Some(shape) => Page { bytes, shape }.checksum().map(truncated_checksum) == Some(checksum),
            None => truncated_checksum(XxHash3_128::oneshot(bytes)) == checksum,
        };
        let is_found = self.read_sound(offset, out, is_sound)?.is_some();
        let page = shape.map(|shape| Page { bytes: out, shape });
        if is_found {
            if let Some(header) = &self.0.header
                && let Some(page) = page
            {
                self.0.checksums.lock().record_links(header, page.links());
            }
            return Ok(());
        }
        // Each head has a checksum in another table, so one that is damaged or outdated fails only its own tenant.
        if page.is_some_and(|page| page.shape.table == Table::Heads && page.is_leaf()) {
            return Ok(());
        }
        // A second unwinding would abort the process.
        if std::thread::panicking() {
            return Err(io::Error::other("a page is damaged").into());
        }
        std::panic::resume_unwind(Box::new(()))
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        self.0.file.set_len(length)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.0.file.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        if offset > 0 {
            let expected = Expected { checksum: truncated_checksum(XxHash3_128::oneshot(data)), form: WRITTEN };
            self.0.checksums.lock().set(offset, expected);
        }
        self.0.file.write(offset, data)
    }

    fn close(&self) -> Result<(), BackendError> {
        self.0.is_closed.store(true, Ordering::SeqCst);
        self.0.file.close()
    }
}

impl Checksums {
    /// Returns the checksum of a page, and its shape if the checksum is from its parent.
    fn find(&self, offset: u64) -> Option<([u8; 4], Option<Shape>)> {
        let (chunk, position) = chunk_position(offset);
        let Expected { checksum, form } = *self.chunks.get(&chunk)?.get(position)?;
        match form {
            UNKNOWN => None,
            WRITTEN => Some((checksum, None)),
            _ => Some((checksum, Some(*self.shapes.get(usize::from(form - FIRST_SHAPE))?))),
        }
    }

    fn record_links(&mut self, header: &Header, links: impl IntoIterator<Item = PageRef>) {
        for link in links {
            let position = self.shapes.iter().position(|shape| *shape == link.shape).unwrap_or_else(|| {
                self.shapes.push(link.shape);
                self.shapes.len() - 1
            });
            // A database has about twenty tables, so the position fits into a byte.
            let form = u8::try_from(position + usize::from(FIRST_SHAPE)).unwrap_or(UNKNOWN);
            if let Some(extent) = header.extent(link) {
                self.set(extent.start, Expected { checksum: truncated_checksum(link.checksum), form });
            }
        }
    }

    fn set(&mut self, offset: u64, expected: Expected) {
        let (chunk, position) = chunk_position(offset);
        let chunk = self.chunks.entry(chunk).or_insert_with(|| (0..CHUNK_PAGES).map(|_| Expected::default()).collect());
        if let Some(entry) = chunk.get_mut(position) {
            *entry = expected;
        }
    }
}

/// Returns the chunk of a page, and its position there.
const fn chunk_position(offset: u64) -> (u64, usize) {
    let page = offset / PAGE_BYTES;
    (page / CHUNK_PAGES, (page % CHUNK_PAGES) as usize)
}

const fn truncated_checksum(checksum: u128) -> [u8; 4] {
    let [a, b, c, d, ..] = checksum.to_le_bytes();
    [a, b, c, d]
}
