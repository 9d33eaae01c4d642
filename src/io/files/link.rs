//! Resolves the symbolic link at a path that is about to be written, so that the write replaces the link's target and
//! the link stays.
//!
//! Whoever can plant a link would otherwise choose the file that the writer overwrites. The kernel's
//! `fs.protected_symlinks` does not help, because this module reads links itself.

use std::fs::Metadata;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::directory::parent_of;

/// Maximum number of links in a chain, as in Linux.
const LINKS_MAX: usize = 40;
const ROOT: u32 = 0;
/// Bit of a directory's mode that lets only an entry's owner rename or delete the entry.
const STICKY: u32 = 0o1000;
const GROUP_WRITABLE: u32 = 0o020;
const WORLD_WRITABLE: u32 = 0o002;

/// Returns the file that a write to `path` must replace: `path` itself, or the end of its chain of symbolic links. That
/// file need not exist.
///
/// # Errors
/// The error of the file system. [`ErrorKind::Other`] for a link that another user may have planted, for a loop, and
/// for a link to anything but a regular file.
pub fn follow(path: &Path) -> io::Result<PathBuf> {
    let writer = rustix::process::geteuid().as_raw();
    let mut file = path.to_owned();
    for followed in 0..=LINKS_MAX {
        let metadata = match file.symlink_metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(file),
            found => found?,
        };
        if !metadata.is_symlink() {
            if followed > 0 && !metadata.is_file() {
                return Err(io::Error::other(format!("it links to '{}', which is no regular file", file.display())));
            }
            return Ok(file);
        }
        let directory = parent_of(&file);
        if !is_trusted(&metadata, &directory.metadata()?, writer) {
            return Err(io::Error::other(format!(
                "another user may have made the symbolic link '{}', so it is not followed; run the command as the \
                 link's owner, or move the link to a directory that only you can write",
                file.display()
            )));
        }
        file = directory.join(file.read_link()?);
    }
    Err(io::Error::other("too many levels of symbolic links"))
}

/// Returns true if only `writer` or root can have put a link where it is.
fn is_trusted(link: &Metadata, directory: &Metadata, writer: u32) -> bool {
    let is_own = |metadata: &Metadata| [writer, ROOT].contains(&metadata.uid());
    // With a umask of 002, the group of an ordinary user can write all that user's directories.
    let others = if writer == ROOT { GROUP_WRITABLE | WORLD_WRITABLE } else { WORLD_WRITABLE };
    let is_shared = directory.mode() & others != 0 && directory.mode() & STICKY == 0;
    is_own(link) && is_own(directory) && !is_shared
}
