//! Lets a command that runs as root work as the owner of another user's directory. Otherwise root's files would lock
//! that user out, and the user could make root write anywhere.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{set_thread_gid, set_thread_groups, set_thread_uid};

/// Runs work as the owner of a directory, if this process is root.
///
/// # Errors
/// The error of the work, or that of the system if it refuses the other user.
pub fn as_owner<T: Send, E: From<io::Error> + Send>(
    directory: &Path,
    work: impl FnOnce() -> Result<T, E> + Send,
) -> Result<T, E> {
    let Some((user, group)) = other_owner(directory) else { return work() };
    // In Linux, each thread has its own user. The calling thread stays root.
    let work = move || {
        switch_thread(user, group)?;
        work()
    };
    std::thread::scope(|scope| scope.spawn(work).join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
}

/// Returns the user and group of a directory, if this process is root and the directory is not root's.
#[must_use]
pub fn other_owner(directory: &Path) -> Option<(u32, u32)> {
    let metadata = directory.metadata().ok()?;
    if geteuid().is_root() && metadata.uid() != 0 { Some((metadata.uid(), metadata.gid())) } else { None }
}

fn switch_thread(user: u32, group: u32) -> io::Result<()> {
    set_thread_groups(&[])?;
    set_thread_gid(Gid::from_raw(group))?;
    Ok(set_thread_uid(Uid::from_raw(user))?)
}
