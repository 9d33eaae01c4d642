//! A file lock that lets only one `glocal join` at a time work in a directory. Concurrent joins could use each other's
//! key, or choose the same context name.

use std::fs::{File, TryLockError};

use crate::shared::terminal::output::complain;

/// Guard of the exclusive lock. The operating system releases the lock when the file is closed.
pub(crate) struct JoinLock {
    _lock: File,
}

impl JoinLock {
    /// Waits for the lock of a file or a directory.
    pub(crate) fn take(file: File) -> std::io::Result<Self> {
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                complain("note", "waiting for another 'glocal join' in this directory");
                file.lock()?;
            }
            Err(TryLockError::Error(error)) => return Err(error),
        }
        Ok(Self { _lock: file })
    }
}
