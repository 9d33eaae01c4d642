//! Lets a command that runs as root work as the owner of another user's directory. Otherwise root's files would lock that user out,
//! and the user could make root write anywhere.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{set_thread_gid, set_thread_groups, set_thread_uid};

/// Runs work as the owner of a directory, if this process is root.
pub(crate) fn as_owner<T: Send>(
    directory: &Path,
    work: impl FnOnce() -> anyhow::Result<T> + Send,
) -> anyhow::Result<T> {
    let Some((user, group)) = other_owner(directory) else { return work() };
    // In Linux, each thread has its own user. The calling thread stays root.
    let work = move || {
        set_thread_groups(&[])?;
        set_thread_gid(Gid::from_raw(group))?;
        set_thread_uid(Uid::from_raw(user))?;
        work()
    };
    std::thread::scope(|scope| scope.spawn(work).join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
}

/// Returns the user and group of a directory, if this process is root and the directory is not root's.
pub(crate) fn other_owner(directory: &Path) -> Option<(u32, u32)> {
    let metadata = directory.metadata().ok()?;
    (geteuid().is_root() && metadata.uid() != 0).then(|| (metadata.uid(), metadata.gid()))
}
