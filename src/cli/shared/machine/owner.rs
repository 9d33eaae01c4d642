//! Work as the owner of another user's directory, with the errors of commands.

use std::path::Path;

pub(crate) use glocal_os::owner::other_owner;

/// Runs work as the owner of a directory, if this process is root.
pub(crate) fn as_owner<T: Send>(
    directory: &Path,
    work: impl FnOnce() -> anyhow::Result<T> + Send,
) -> anyhow::Result<T> {
    glocal_os::owner::as_owner(directory, work)
}
