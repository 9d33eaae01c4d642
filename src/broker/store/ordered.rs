//! Orders the writes to the file of redb, the embedded database, so that a failed sync cannot corrupt it. This gives
//! two phases to the commits that redb makes by itself, as in a compaction.
//!
//! Some of them write pages and header with one sync. If that sync fails, the kernel can show a complete commit that is
//! only partly on the disk. The next commits would build on it, and a power cut would destroy the file. So the header
//! waits for a sync of the pages.
//!
//! After a panic in a transaction, redb closes the file with a commit that makes the next start verify every row, and
//! refuse the file for a single damaged page. So after a failed transaction the file takes no more writes, and stays as
//! a kill would leave it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use redb::{BackendError, StorageBackend};

use crate::courtesy::Courtesy;

/// State of the transactions, as their writer tells it.
#[derive(Debug, Default)]
pub(crate) struct Signals {
    /// True during a commit that has two phases already.
    pub(crate) has_two_phases: AtomicBool,
    /// True after a failed transaction.
    pub(crate) has_failed: AtomicBool,
    pub(crate) courtesy: Courtesy,
}

#[derive(Debug)]
pub(crate) struct Ordered<B> {
    pub(crate) file: B,
    pub(crate) signals: Arc<Signals>,
    /// Write at offset 0 that waits for the next sync.
    pub(crate) header: Mutex<Option<Vec<u8>>>,
}

impl<B> Ordered<B> {
    fn check(&self) -> io::Result<()> {
        if self.signals.has_failed.load(Ordering::Relaxed) {
            return Err(io::Error::other("a transaction has failed"));
        }
        Ok(())
    }
}

impl<B: StorageBackend> StorageBackend for Ordered<B> {
    fn len(&self) -> Result<u64, BackendError> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.file.read(offset, out)?;
        // redb must read what it has written, even if the file does not have it yet.
        if offset == 0
            && let Some(header) = &*self.header.lock()
        {
            for (to, from) in out.iter_mut().zip(header) {
                *to = *from;
            }
        }
        Ok(())
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        self.check()?;
        self.file.set_len(length)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.check()?;
        let header = self.header.lock().take();
        if let Some(header) = header {
            if !self.signals.has_two_phases.load(Ordering::Relaxed) {
                self.file.sync_data()?;
            }
            self.file.write(0, &header)?;
        }
        self.file.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.check()?;
        self.signals.courtesy.pause();
        if offset > 0 {
            return self.file.write(offset, data);
        }
        *self.header.lock() = Some(data.to_vec());
        Ok(())
    }

    fn close(&self) -> Result<(), BackendError> {
        self.file.close()
    }
}
