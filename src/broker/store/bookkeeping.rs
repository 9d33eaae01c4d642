//! Checks and repairs the internal tables of redb, the embedded database: the map of pages in use, and the lists of
//! freed pages.
//!
//! No commit is possible while a page of these tables is damaged. redb's own check reads the whole file, and refuses
//! the file if any row is damaged. The store therefore verifies only these few pages when it opens the database. If one
//! is damaged, the store removes the tables from the header, and redb rebuilds them from the rows.

use std::io::{self, ErrorKind};

use redb::{BackendError, StorageBackend};

use crate::page::{HEADER_BYTES, Header, Page};

/// Verifies the checksums of redb's internal tables. Returns the header if a page is damaged, and `None` otherwise.
pub(crate) fn find_damage(file: &impl StorageBackend) -> Result<Option<Header>, BackendError> {
    let file_bytes = file.len()?;
    let header = read_header(file)?;
    let mut pending = Vec::from_iter(header.internal_tables());
    while let Some(link) = pending.pop() {
        let Some(extent) = header.extent(link).filter(|extent| extent.end <= file_bytes) else {
            return Ok(Some(header));
        };
        let length = usize::try_from(extent.end - extent.start).map_err(|_| io::Error::from(ErrorKind::OutOfMemory))?;
        let mut bytes = vec![0; length];
        file.read(extent.start, &mut bytes)?;
        let page = Page { bytes: &bytes, shape: link.shape };
        if page.checksum() != Some(link.checksum) {
            return Ok(Some(header));
        }
        pending.extend(page.links());
    }
    Ok(None)
}

pub(crate) fn read_header(file: &impl StorageBackend) -> Result<Header, BackendError> {
    let mut header = Header([0; HEADER_BYTES]);
    file.read(0, &mut header.0)?;
    Ok(header)
}

/// Stores a header durably.
pub(crate) fn write_header(file: &impl StorageBackend, header: &Header) -> Result<(), BackendError> {
    file.write(0, &header.0)?;
    file.sync_data()
}
