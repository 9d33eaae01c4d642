//! Size-limited reads of files, and atomic, durable changes to files. The stream store has its own code for writing.
//!
//! A file is first written as a [`Draft`], which has a temporary name in the same directory, and has its final mode
//! from the start. The draft is synced and renamed, and then the directory is synced. Readers therefore see either the
//! old file or the complete new file, even after a power failure. Other users can never read a secret. A failure
//! deletes the draft.
//!
//! The crate is internal to Glocal, and its API may change in any release.

mod directory;
mod draft;
mod link;

use std::io::{self, Read, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

pub use directory::{make_directory, make_secret_directories, remove, rename};
pub use draft::{Draft, remove_drafts, remove_stale_drafts};
pub use link::follow;

/// Mode of private keys and other secrets.
pub const SECRET: u32 = 0o600;
/// Mode of other files.
pub const PUBLIC: u32 = 0o644;
/// Mode of directories that contain secrets.
pub const SECRET_DIRECTORY: u32 = 0o700;
/// Mode of other directories.
pub const PUBLIC_DIRECTORY: u32 = 0o755;

/// Reads a whole file. It reads at most one byte beyond the limit, even from `/dev/zero`.
///
/// # Errors
/// The error of the file system, or [`io::ErrorKind::FileTooLarge`].
pub fn read(path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    let bytes = read_start(&mut std::fs::File::open(path)?, bytes_max as u64 + 1)?;
    if bytes.len() > bytes_max {
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, format!("larger than {bytes_max} bytes")));
    }
    Ok(bytes)
}

/// Reads an open file or a pipe up to its end, or up to the limit. The rest stays unread.
///
/// # Errors
/// The error of the input.
pub fn read_start(input: &mut dyn Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    input.take(bytes_max).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Writes a new file. The umask applies to `mode`.
///
/// # Errors
/// As [`Draft::create`].
pub fn create(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let mut draft = Draft::begin(path, mode)?;
    draft.write_all(bytes)?;
    draft.create()
}

/// Writes a file, and replaces an existing one. A symbolic link stays, and its target is written. The umask applies to
/// `mode`.
///
/// # Errors
/// As [`follow`] and [`Draft::replace`].
pub fn replace(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let mut draft = Draft::begin(&follow(path)?, mode)?;
    draft.write_all(bytes)?;
    draft.replace()
}

/// Replaces the text of an existing small file in place, which needs no free space on most file systems. The new text
/// is padded with spaces to the old length. A disk writes one sector atomically, so a power failure leaves either the
/// old or the new text. A concurrent reader may see a mix.
///
/// # Errors
/// The error of the file system, or [`io::ErrorKind::FileTooLarge`] for more than one sector.
pub fn overwrite(path: &Path, text: &str) -> io::Result<()> {
    const SECTOR_BYTES: usize = 512;
    let file = std::fs::File::options().write(true).open(path)?;
    let bytes = usize::try_from(file.metadata()?.len()).unwrap_or(usize::MAX).max(text.len());
    if bytes > SECTOR_BYTES {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    file.write_all_at(format!("{text:bytes$}").as_bytes(), 0)?;
    file.sync_all()
}

#[cfg(test)]
mod tests;
