//! Writes a file atomically: a *draft* has a temporary name, and gets its final name only when it is complete.

use std::fs::{File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tempfile::NamedTempFile;

use crate::directory::{parent_of, sync_parent};
use crate::{SECRET, follow};

const PREFIX: &str = ".glocal-";
const SUFFIX: &str = ".part";
/// Time without a write after which a draft counts as abandoned.
const STALE_AGE: Duration = Duration::from_secs(3600);

/// A file that is being written. It is deleted if it is dropped before [`Draft::create`] or [`Draft::replace`].
#[derive(Debug)]
pub struct Draft {
    file: NamedTempFile,
    path: PathBuf,
}

impl Draft {
    /// Begins the file that will be at `path`. The umask applies to `mode`.
    ///
    /// # Errors
    /// The error of the file system. It does not name the temporary file, which means nothing to a user.
    pub fn begin(path: &Path, mode: u32) -> io::Result<Self> {
        let open = |name: &Path| File::options().write(true).create_new(true).mode(mode).open(name);
        let file = tempfile::Builder::new().prefix(PREFIX).suffix(SUFFIX).make_in(parent_of(path), open)?;
        Ok(Self { file, path: path.to_owned() })
    }

    /// Begins the next version of a user's file. A symbolic link stays, and its target is written. An existing file
    /// keeps its mode, and its owner if the system allows that. A new file is [`SECRET`].
    ///
    /// # Errors
    /// As [`follow`] and [`Self::begin`].
    pub fn revise(path: &Path) -> io::Result<Self> {
        let path = follow(path)?;
        let draft = Self::begin(&path, SECRET)?;
        if let Ok(old) = path.symlink_metadata()
            && old.is_file()
        {
            // Only root can change a file's owner. After a failure, the mode still controls who can read the file.
            let _ = std::os::unix::fs::fchown(draft.file(), Some(old.uid()), Some(old.gid()));
            draft.set_mode(old.mode())?;
        }
        Ok(draft)
    }

    /// Sets the mode regardless of the umask. Call it before the first write.
    ///
    /// # Errors
    /// The error of the file system.
    pub fn set_mode(&self, mode: u32) -> io::Result<()> {
        self.file().set_permissions(Permissions::from_mode(mode))
    }

    /// Returns the open file.
    pub fn file(&self) -> &File {
        self.file.as_file()
    }

    /// Gives the file its name, unless that exists.
    ///
    /// # Errors
    /// [`ErrorKind::AlreadyExists`], or as [`Self::replace`].
    pub fn create(self) -> io::Result<()> {
        self.file().sync_all()?;
        let Self { file, path } = self;
        file.persist_noclobber(&path).or_else(|failed| match failed.error.kind() {
            // `persist_noclobber` needs hard links, which some file systems lack. Fall back to a plain rename if the
            // target does not exist.
            ErrorKind::Unsupported | ErrorKind::PermissionDenied if path.symlink_metadata().is_err() => {
                failed.file.persist(&path)
            }
            _ => Err(failed),
        })?;
        sync_parent(&path)
    }

    /// Gives the file its name. An existing file or symbolic link is replaced.
    ///
    /// # Errors
    /// The error of the file system. The old file then stays, unless only the sync of the directory has failed.
    pub fn replace(self) -> io::Result<()> {
        self.file().sync_all()?;
        self.file.persist(&self.path)?;
        sync_parent(&self.path)
    }
}

impl Write for Draft {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Deletes the drafts that killed processes have left in a directory. Recent drafts are kept, because a command may
/// still be writing them. Errors are ignored, because a leftover draft only wastes space.
pub fn remove_stale_drafts(directory: &Path) {
    remove_drafts_if(directory, |age| age > STALE_AGE);
}

/// Removes all drafts in a directory. The caller must hold a lock that keeps other writers out.
pub fn remove_drafts(directory: &Path) {
    remove_drafts_if(directory, |_| true);
}

fn remove_drafts_if(directory: &Path, is_old: impl Fn(Duration) -> bool) {
    for entry in directory.read_dir().into_iter().flatten().flatten() {
        let is_draft =
            entry.file_name().to_str().is_some_and(|name| name.starts_with(PREFIX) && name.ends_with(SUFFIX));
        let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
        if is_draft && age().is_some_and(&is_old) {
            let _ = std::fs::remove_file(entry.path());
        }
    }
}
