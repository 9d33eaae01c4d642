//! A write-ahead journal, with which a rekey changes several files atomically.
//!
//! All new contents are first written to one journal file. That write commits the change. After a crash, the next
//! process that finds the journal completes the change.

use std::path::{Path, PathBuf};

use glocal_files::{PUBLIC, SECRET, SECRET_DIRECTORY, make_directory};
use rcgen::KeyPair;
use rustls_pki_types::CertificateDer;
use serde::{Deserialize, Serialize};

use super::document;
use crate::files::FileError;
use crate::pki;

const FILE: &str = "rekey-journal.toml";

/// New contents of files below a fabric's directory.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Journal {
    #[serde(default)]
    file: Vec<Entry>,
}

#[derive(Serialize, Deserialize)]
struct Entry {
    path: PathBuf,
    /// `None` deletes the file.
    text: Option<String>,
    mode: u32,
}

impl Journal {
    pub(super) fn write_text(&mut self, path: impl Into<PathBuf>, text: String) {
        self.file.push(Entry { path: path.into(), text: Some(text), mode: PUBLIC });
    }

    pub(super) fn write_certificates(&mut self, path: impl Into<PathBuf>, certificates: &[CertificateDer<'_>]) {
        self.write_text(path, pki::all_to_pem(certificates));
    }

    pub(super) fn write_key(&mut self, path: impl Into<PathBuf>, key: &KeyPair) {
        self.file.push(Entry { path: path.into(), text: Some(key.serialize_pem()), mode: SECRET });
    }

    pub(super) fn delete(&mut self, path: impl Into<PathBuf>) {
        self.file.push(Entry { path: path.into(), text: None, mode: SECRET });
    }

    pub(super) fn commit(self, directory: &Path) -> Result<(), FileError> {
        let path = directory.join(FILE);
        let text = document::render(&self).map_err(FileError::at(&path))?;
        if text.len() > glocal_core::limits::BUNDLE_BYTES_MAX {
            return Err(FileError::at(directory)("has too many keys for a rekey; move those of clients away"));
        }
        glocal_files::replace(&path, text.as_bytes(), SECRET).map_err(FileError::at(&path))?;
        complete(directory).map(drop)
    }
}

/// Completes the files of an interrupted rekey. Returns true if there was one. The caller must exclude other changes.
///
/// # Errors
/// [`FileError`]. A later call completes the remaining files.
pub fn complete(directory: &Path) -> Result<bool, FileError> {
    let path = directory.join(FILE);
    let Some(journal) = document::read::<Journal>(&path)? else { return Ok(false) };
    for entry in &journal.file {
        let file = directory.join(&entry.path);
        entry.store(&file).map_err(FileError::at(&file))?;
    }
    glocal_files::remove(&path).map_err(FileError::at(&path))?;
    Ok(true)
}

/// Returns true if [`complete`] has work to do.
#[must_use]
pub fn is_interrupted(directory: &Path) -> bool {
    directory.join(FILE).exists()
}

impl Entry {
    fn store(&self, file: &Path) -> std::io::Result<()> {
        let Some(text) = &self.text else {
            return if file.exists() { glocal_files::remove(file) } else { Ok(()) };
        };
        make_directory(file.parent().unwrap_or(file), SECRET_DIRECTORY)?;
        // A link may lead to the only copy of the old root's key, which a restore of an older backup needs.
        if file.ends_with(super::ROOT_KEY) && file.is_symlink() {
            glocal_files::remove(file)?;
        }
        glocal_files::replace(file, text.as_bytes(), self.mode)
    }
}
