//! The directory with the fabric's keys and the broker's streams.
//!
//! The ports without TLS give anyone the data in this directory. So it must never be the directory of a real broker:
//! only a new or empty directory is accepted, or one that has the folder [`FABRIC`] from an earlier run.

use std::fs::{File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use glocal_files::{SECRET_DIRECTORY, make_directory};
use tempfile::TempDir;

use crate::error::DevError;

/// Folder with the plan, the certificates and the broker's configuration.
const FABRIC: &str = "dev-fabric";
/// Configuration that `glocal init`, `glocal join` and `glocal restore` write.
const REAL_CONFIG: &str = "node.toml";
/// The only entry of a new ext4 volume, such as one that is mounted into a container.
const LOST_AND_FOUND: &str = "lost+found";

/// Directory of a fabric, locked against other runs. Dropping a temporary directory deletes it.
#[derive(Debug)]
pub struct Directory {
    /// Absolute path, which is valid UTF-8.
    path: PathBuf,
    _lock: File,
    _temporary: Option<TempDir>,
}

impl Directory {
    /// Creates a directory below `TMPDIR`.
    ///
    /// # Errors
    /// [`DevError`].
    pub fn temporary() -> Result<Self, DevError> {
        let permissions = std::os::unix::fs::PermissionsExt::from_mode(SECRET_DIRECTORY);
        let temporary = tempfile::Builder::new().prefix("glocal-dev-").permissions(permissions).tempdir();
        let temporary = temporary.map_err(DevError::Temporary)?;
        let directory = Self::kept(temporary.path())?;
        Ok(Self { _temporary: Some(temporary), ..directory })
    }

    /// Opens a directory that outlasts the run, and creates it if it is missing.
    ///
    /// # Errors
    /// [`DevError::ForeignDirectory`], [`DevError::BusyDirectory`], or the error of the file system.
    pub fn kept(path: &Path) -> Result<Self, DevError> {
        let failed = |source| DevError::Directory { path: path.to_owned(), source };
        let path = std::path::absolute(path).map_err(failed)?;
        // The path becomes a setting of the broker, and a string in JSON.
        if path.to_str().is_none() {
            return Err(failed(io::Error::new(ErrorKind::InvalidInput, "the path is not valid UTF-8")));
        }
        if is_foreign(&path).map_err(failed)? {
            return Err(DevError::ForeignDirectory(path));
        }
        make_directory(&path, SECRET_DIRECTORY).map_err(failed)?;
        make_directory(&path.join(FABRIC), SECRET_DIRECTORY).map_err(failed)?;
        // The broker locks the directory itself, but only after the certificates are written.
        let lock = File::open(path.join(FABRIC)).map_err(failed)?;
        match lock.try_lock() {
            Ok(()) => Ok(Self { path, _lock: lock, _temporary: None }),
            Err(TryLockError::WouldBlock) => Err(DevError::BusyDirectory(path)),
            Err(TryLockError::Error(source)) => Err(failed(source)),
        }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn fabric(&self) -> PathBuf {
        self.path.join(FABRIC)
    }
}

/// Returns true if the directory has a real broker, or has files although `glocal dev` has never run in it.
fn is_foreign(path: &Path) -> io::Result<bool> {
    if path.join(FABRIC).is_dir() {
        return Ok(path.join(REAL_CONFIG).exists());
    }
    let entries = match path.read_dir() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        entries => entries?,
    };
    for entry in entries {
        if entry?.file_name() != LOST_AND_FOUND {
            return Ok(true);
        }
    }
    Ok(false)
}
