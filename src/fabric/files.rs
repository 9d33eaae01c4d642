//! Writing files atomically and without accidental replacement.
//!
//! A file is written and synced under a temporary name with its final mode. Then it is linked or renamed, and its
//! directory is synced. At no time can other users read a private key.

use std::fmt::Display;
use std::fs::{DirBuilder, File, Permissions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use glocal_core::format::{self, NewerFormat, UPGRADE_HINT};

/// Mode of private keys and other secrets.
pub const SECRET: u32 = 0o600;
/// Mode of everything else.
pub const PUBLIC: u32 = 0o644;
/// Mode of directories that contain keys.
pub const SECRET_DIRECTORY: u32 = 0o700;

/// Problem with a file, shown as `path: text`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{path}: {text}", path = path.display())]
pub struct FileError {
    /// Path of the file.
    pub path: PathBuf,
    /// Description of the problem, with its solution if there is one.
    pub text: String,
}

impl FileError {
    /// Returns a function that adds the path to an error.
    pub fn at<E: Display>(path: &Path) -> impl FnOnce(E) -> Self {
        move |error| Self { path: path.to_owned(), text: error.to_string() }
    }
}

/// Reads a file of at most `limit` bytes. Returns `None` if it does not exist.
///
/// # Errors
/// I/O error from the operating system, or [`ErrorKind::FileTooLarge`].
pub fn read(path: &Path, limit: usize) -> io::Result<Option<Vec<u8>>> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let mut bytes = Vec::new();
    file.take(limit as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > limit {
        return Err(io::Error::new(ErrorKind::FileTooLarge, format!("is larger than {limit} bytes")));
    }
    Ok(Some(bytes))
}

/// Reads an existing file.
///
/// # Errors
/// As [`read`], or [`ErrorKind::NotFound`].
pub fn read_existing(path: &Path, limit: usize) -> io::Result<Vec<u8>> {
    read(path, limit)?.ok_or_else(|| io::Error::new(ErrorKind::NotFound, "no such file"))
}

/// Returns the problem of a file that a later release wrote.
pub(crate) fn too_new(newer: NewerFormat) -> String {
    format!("{newer}; {UPGRADE_HINT}")
}

/// Returns the lines of a state file after its version, each with its number.
///
/// # Errors
/// The problem of a file that a later release wrote.
pub fn state_lines(file: &[u8]) -> Result<Vec<(usize, String)>, String> {
    state_lines_up_to(file, format::FIRST)
}

/// Like [`state_lines`], for a file of which this release reads the versions up to `known`.
pub(crate) fn state_lines_up_to(file: &[u8], known: u64) -> Result<Vec<(usize, String)>, String> {
    let text = String::from_utf8_lossy(file);
    let rest = format::after_version_line(&text, known).map_err(too_new)?;
    let first = if rest.len() < text.len() { 2 } else { 1 };
    Ok((first..).zip(rest.lines().map(str::to_owned)).collect())
}

/// Creates a directory and its parents. Existing ones are unchanged.
///
/// # Errors
/// I/O error from the operating system.
pub fn make_directory(path: &Path, mode: u32) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => make_directory(parent, 0o755)?,
        _ => {}
    }
    match DirBuilder::new().mode(mode).create(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
        other => other,
    }
}

/// Writes a file. An existing one is an error, unless `replace` is set.
///
/// # Errors
/// I/O error from the operating system.
pub fn write(path: &Path, bytes: &[u8], mode: u32, replace: bool) -> io::Result<()> {
    let mut file =
        tempfile::Builder::new().permissions(Permissions::from_mode(mode)).tempfile_in(directory_of(path))?;
    file.write_all(bytes)?;
    place(file, path, replace)
}

/// Returns the directory that contains a file.
#[must_use]
pub fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Syncs a temporary file and gives it its name. An existing file is an error, unless `replace` is set.
///
/// # Errors
/// I/O error from the operating system.
pub fn place(file: tempfile::NamedTempFile, path: &Path, replace: bool) -> io::Result<()> {
    file.as_file().sync_all()?;
    let placed = if replace { file.persist(path) } else { file.persist_noclobber(path) };
    placed.or_else(|failed| match failed.error.kind() {
        // Some file systems can only rename with replacement. The lock excludes other applies.
        ErrorKind::Unsupported | ErrorKind::PermissionDenied if path.symlink_metadata().is_err() => {
            failed.file.persist(path)
        }
        _ => Err(failed),
    })?;
    File::open(directory_of(path))?.sync_all()
}
