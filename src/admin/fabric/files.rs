//! Bounded reads of the files of a fabric, and errors that name a file.

use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use glocal_core::format::{self, NewerFormat, UPGRADE_HINT};
use glocal_core::limits::SECRET_FILE_BYTES_MAX;
pub use glocal_settings::decode as decode_settings;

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
    match glocal_files::read(path, limit) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Reads an existing file.
///
/// # Errors
/// As [`read`], or [`ErrorKind::NotFound`].
pub fn read_existing(path: &Path, limit: usize) -> io::Result<Vec<u8>> {
    read(path, limit)?.ok_or_else(|| io::Error::new(ErrorKind::NotFound, "no such file"))
}

/// Returns the text of a file with a secret, in UTF-8 or UTF-16.
///
/// # Errors
/// The file is missing, too large or no text. No error shows a part of it.
pub fn read_secret(file: &Path) -> Result<String, FileError> {
    let bytes = read(file, SECRET_FILE_BYTES_MAX).map_err(FileError::at(file))?;
    let bytes = bytes.ok_or("No such file or directory").map_err(FileError::at(file))?;
    glocal_core::text::decode_strict(&bytes).map_err(FileError::at(file))
}

/// Returns the password in a file with a single line. Spaces are part of the password.
///
/// # Errors
/// As [`read_secret`], or the file has no line or several.
pub fn read_password(file: &Path) -> Result<String, FileError> {
    let problem = match read_secret(file)?.trim_matches('\n') {
        "" => "the file is empty",
        text if text.contains('\n') => "the file has several lines; leave only the secret",
        line => return Ok(line.to_owned()),
    };
    Err(FileError::at(file)(problem))
}

/// Returns the error text for a file that a later release wrote.
pub(crate) fn too_new(newer: NewerFormat) -> String {
    format!("{newer}; {UPGRADE_HINT}")
}

/// Returns the lines of a state file after its version, each with its number.
///
/// # Errors
/// The error text, if a later release wrote the file.
pub(crate) fn state_lines(file: &[u8]) -> Result<Vec<(usize, String)>, String> {
    state_lines_up_to(file, format::FIRST)
}

/// Like [`state_lines`], for a file of which this release reads the versions up to `known`.
pub(crate) fn state_lines_up_to(file: &[u8], known: u64) -> Result<Vec<(usize, String)>, String> {
    let text = String::from_utf8_lossy(file);
    let rest = format::after_version_line(&text, known).map_err(too_new)?;
    let has_version_line = rest.len() < text.len();
    let first_number = if has_version_line { 2 } else { 1 };
    Ok((first_number..).zip(rest.lines().map(str::to_owned)).collect())
}
