//! Writes a renewed certificate to its file, atomically if possible. The file may be read-only, or mounted into a
//! container by itself.

use std::fs::OpenOptions;
use std::io::{self, ErrorKind, Write as _};
use std::path::Path;

use glocal_files::{Draft, follow};

/// Replaces an existing file atomically. Its mode and any symbolic link to it are preserved. Its owner is preserved if
/// the system allows that.
///
/// # Errors
/// The error of the file system, or a link that another user may have made. The file is then unchanged, unless only
/// the sync of its directory has failed.
pub fn replace_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut draft = Draft::revise(path)?;
    // The file must exist already.
    path.metadata()?;
    draft.write_all(bytes)?;
    draft.replace()
}

/// Checks that a renewal can write to a certificate's file. The contents are not changed.
///
/// # Errors
/// The error of the file system.
pub fn check_writable(path: &Path) -> io::Result<()> {
    if OpenOptions::new().write(true).open(follow(path)?).is_ok() {
        return Ok(());
    }
    // A read-only file may still be replaceable by a rename. Test that by replacing it with its own contents.
    replace_file(path, &std::fs::read(path)?)
}

/// Stores a certificate in PEM form. A file that cannot be replaced is overwritten.
pub(crate) fn store(path: &Path, pem: &str) -> io::Result<()> {
    let is_irreplaceable = |error: &io::Error| {
        matches!(error.kind(), ErrorKind::ResourceBusy | ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem)
    };
    match replace_file(path, pem.as_bytes()) {
        Err(error) if is_irreplaceable(&error) => overwrite(path, pem),
        result => result,
    }
}

/// Overwrites a file in place. The new text is padded to the old length and truncated only afterwards, so the file is
/// valid PEM after each step.
fn overwrite(path: &Path, pem: &str) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).open(follow(path)?)?;
    file.lock()?;
    let old_length = usize::try_from(file.metadata()?.len()).unwrap_or(0);
    let padded = pem.to_owned() + &"\n".repeat(old_length.saturating_sub(pem.len()));
    file.write_all(padded.as_bytes())?;
    file.set_len(pem.len() as u64)?;
    file.sync_all()
}
