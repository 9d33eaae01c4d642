//! A file lock that lets only one `glocal join` at a time work in a directory. Two would take each other's key, or the
//! same name.

use std::fs::{File, TryLockError};

use crate::shared::terminal::output::complain;

/// The right to join. The system ends it when the file is closed.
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
