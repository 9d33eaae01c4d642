//! Creates directories, and renames and deletes files, durably. Such a change survives a power failure only after the
//! containing directory is synced.

use std::fs::{DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use crate::{PUBLIC_DIRECTORY, SECRET_DIRECTORY};

/// Creates a directory with `mode`, and its missing parents with [`PUBLIC_DIRECTORY`]. Existing ones are unchanged.
///
/// # Errors
/// The error of the file system.
pub fn make_directory(path: &Path, mode: u32) -> io::Result<()> {
    make_with_parents(path, mode, PUBLIC_DIRECTORY)
}

/// Creates a directory and its missing parents, all with [`SECRET_DIRECTORY`]. Existing ones are unchanged.
///
/// # Errors
/// The error of the file system.
pub fn make_secret_directories(path: &Path) -> io::Result<()> {
    make_with_parents(path, SECRET_DIRECTORY, SECRET_DIRECTORY)
}

/// Renames a file or a directory whose content is synced.
///
/// # Errors
/// The error of the file system.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    std::fs::rename(from, to)?;
    sync_parent(to)?;
    if parent_of(from) == parent_of(to) { Ok(()) } else { sync_parent(from) }
}

/// Deletes a file durably, so that it does not reappear after a power failure.
///
/// # Errors
/// The error of the file system.
pub fn remove(path: &Path) -> io::Result<()> {
    std::fs::remove_file(path)?;
    sync_parent(path)
}

fn make_with_parents(path: &Path, mode: u32, parents_mode: u32) -> io::Result<()> {
    if path.as_os_str().is_empty() || path.is_dir() {
        return Ok(());
    }
    // If the parent exists but is a file, the call below fails with "not a directory".
    if let Some(parent) = path.parent()
        && !parent.exists()
    {
        make_with_parents(parent, parents_mode, parents_mode)?;
    }
    // `components` removes a final `.`, which the system would refuse in the name of a new directory.
    match DirBuilder::new().mode(mode).create(path.components().as_path()) {
        // Another process has just created the directory, and may not have synced its parent yet.
        Err(error) if error.kind() == ErrorKind::AlreadyExists && path.is_dir() => {}
        made => made?,
    }
    sync_parent(path)
}

/// Syncs the directory that contains `path`.
pub(crate) fn sync_parent(path: &Path) -> io::Result<()> {
    match File::open(parent_of(path)).and_then(|directory| directory.sync_all()) {
        // A directory that may be written but not read cannot be opened, and some network file systems cannot sync one.
        Err(error) if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::InvalidInput) => Ok(()),
        synced => synced,
    }
}

pub(crate) fn parent_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
