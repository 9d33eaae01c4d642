//! Writes a large file, such as an export, and syncs it in small parts. One large sync would stall a stream store on
//! the same disk.

use std::fs::File;
use std::io::{self, Write};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::JoinHandle;

use glocal_core::limits::STORE_STEP_BYTES;
use rustix::fs::{Advice, fadvise};

/// Size of a part, in bytes.
const PART_BYTES: usize = 8 * STORE_STEP_BYTES;

/// Writer that syncs a file in parts while it is written. A single sync at the end would block the commits of a store
/// on the same disk until the whole file is written out.
///
/// A background thread syncs one part while the next one is written. Call [`Write::flush`] at the end to collect that
/// thread's result, because the system reports a failed sync only once.
#[derive(Debug)]
pub struct Paced<'f> {
    file: &'f File,
    stays_in_cache: bool,
    unsynced_bytes: usize,
    syncer: Option<(SyncSender<()>, JoinHandle<io::Result<()>>)>,
}

impl<'f> Paced<'f> {
    /// Begins to write a file.
    pub const fn new(file: &'f File) -> Self {
        Self { file, stays_in_cache: true, unsynced_bytes: 0, syncer: None }
    }

    /// Like [`Self::new`], but drops synced data from the page cache, so that the file does not evict a store's pages.
    pub const fn uncached(file: &'f File) -> Self {
        Self { file, stays_in_cache: false, unsynced_bytes: 0, syncer: None }
    }

    /// Waits for the sync of the previous part, and starts the next sync.
    fn begin_sync(&mut self) -> io::Result<()> {
        self.unsynced_bytes = 0;
        if self.syncer.is_none() {
            let (file, stays_in_cache) = (self.file.try_clone()?, self.stays_in_cache);
            let (requests, received) = sync_channel(0);
            let work = move || received.iter().try_for_each(|()| sync(&file, stays_in_cache));
            self.syncer = Some((requests, std::thread::Builder::new().name("sync".to_owned()).spawn(work)?));
        }
        let has_failed = self.syncer.as_ref().is_some_and(|(requests, _)| requests.send(()).is_err());
        if has_failed { self.end_syncer() } else { Ok(()) }
    }

    fn end_syncer(&mut self) -> io::Result<()> {
        let Some((requests, thread)) = self.syncer.take() else { return Ok(()) };
        drop(requests);
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

fn sync(file: &File, stays_in_cache: bool) -> io::Result<()> {
    file.sync_data()?;
    if !stays_in_cache {
        // Ignore errors, because the call is only a hint to the kernel.
        let _ = fadvise(file, 0, None, Advice::DontNeed);
    }
    Ok(())
}

impl Write for Paced<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced_bytes >= PART_BYTES {
            self.begin_sync()?;
        }
        let written = self.file.write(bytes)?;
        self.unsynced_bytes += written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.unsynced_bytes = 0;
        self.end_syncer()?;
        sync(self.file, self.stays_in_cache)
    }
}
