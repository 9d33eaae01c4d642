//! Orders the writes to the file of redb, the embedded database, so that a failed sync cannot corrupt the file.
//!
//! Some commits that redb makes internally, for example in a compaction, write the pages and the header with a single
//! sync. If that sync fails, the kernel can show a complete commit that is only partly on the disk. Later commits would
//! build on it, and a power failure would then destroy the file. So this module gives those commits two phases: it
//! writes the header only after the pages are synced.
//!
//! After a panic in a transaction, redb closes the file with a final commit. That commit makes the next start verify
//! every row, and refuse the file if a single page is damaged. So this module refuses all writes after a failed
//! transaction, which leaves the file in the same state as a killed process would.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use redb::{BackendError, StorageBackend};

use crate::courtesy::Courtesy;

/// Flags through which the store's writer reports the state of its transactions to [`Ordered`].
#[derive(Debug, Default)]
pub(crate) struct Signals {
    /// True during a commit that has two phases already.
    pub(crate) has_two_phases: AtomicBool,
    /// True after a failed transaction.
    pub(crate) has_failed: AtomicBool,
    pub(crate) courtesy: Courtesy,
}

/// Storage backend for redb that defers each write of the header until the next sync.
#[derive(Debug)]
pub(crate) struct Ordered<B> {
    pub(crate) file: B,
    pub(crate) signals: Arc<Signals>,
    /// Write at offset 0 that waits for the next sync.
    pub(crate) header: Mutex<Option<Vec<u8>>>,
}

impl<B> Ordered<B> {
    fn check_not_failed(&self) -> io::Result<()> {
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
        // redb must read back the header that it has written, even if that write is still deferred.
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
        self.check_not_failed()?;
        self.file.set_len(length)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.check_not_failed()?;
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
        self.check_not_failed()?;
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
