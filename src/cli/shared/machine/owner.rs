//! Runs file operations as the owner of a directory, so that a command run by root creates files that the owner can
//! use. This wraps `glocal_os::owner` with the error type of commands.

use std::path::Path;

pub(crate) use glocal_os::owner::other_owner;

/// Runs work as the owner of a directory, if this process is root.
pub(crate) fn as_owner<T: Send>(
    directory: &Path,
    work: impl FnOnce() -> anyhow::Result<T> + Send,
) -> anyhow::Result<T> {
    glocal_os::owner::as_owner(directory, work)
}
