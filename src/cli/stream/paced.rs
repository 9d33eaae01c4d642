//! A large file that reaches the disk in small parts.

use std::fs::File;
use std::io::{self, Write};

use glocal_core::limits::STORE_STEP_BYTES;

/// Size of a part, in bytes.
const PART_BYTES: usize = 8 * STORE_STEP_BYTES;

/// Syncs a file while it is written. One sync at the end would make the commits of a home on the same disk wait for all of it.
pub(crate) struct Paced<'f> {
    file: &'f File,
    unsynced_bytes: usize,
}

impl<'f> Paced<'f> {
    pub(crate) const fn new(file: &'f File) -> Self {
        Self { file, unsynced_bytes: 0 }
    }
}

impl Write for Paced<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced_bytes >= PART_BYTES {
            self.flush()?;
        }
        let written = self.file.write(bytes)?;
        self.unsynced_bytes += written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.unsynced_bytes = 0;
        self.file.sync_data()
    }
}
