//! The *list* of a backup: the index that names all its parts. It has a line with the version, a line of JSON, and a
//! line that authenticates both.
//!
//! A part begins with its version and a random id, which authenticate all its further bytes. The list therefore needs
//! no hash of a part: the part's first bytes and size distinguish it from the parts of any other backup.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::path::Path;

use glocal_core::format;
use glocal_core::text::{hex, parse_hex};
use glocal_node::context::home::Keys;
use serde::{Deserialize, Serialize};

use crate::error::{BackupError, Result};
use crate::host::Progress;

/// Maximum size of the list of a backup, in bytes: enough for 250,000 tenants.
const BACKUP_LIST_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Name of the list as a part.
pub(crate) const LIST: &str = "backup.list";
/// Suffix of an export's name, after the tenant.
pub(crate) const EXPORT_SUFFIX: &str = ".streams";
/// First line of a list, and of a stream.
pub(crate) const MAGIC: &str = "glocal-backup-1\n";
/// Number of bytes that identify a part.
pub(crate) const START_BYTES: usize = 32;

/// Description of a finished backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct List {
    /// Name of the broker.
    pub broker: String,
    /// Name of its fabric.
    pub fabric: String,
    /// Start time of the backup, in seconds since 1970.
    pub created: i64,
    /// Position among the broker's backups, which is immune to clock errors. It is the start time, or the previous
    /// backup's order plus one if that is higher. Early backups have none.
    #[serde(default)]
    pub(crate) order: Option<i64>,
    pub(crate) parts: Vec<Part>,
    /// Tenants whose export has failed.
    pub lacking: Vec<String>,
    /// One line for each indication that the store had lost messages before the backup.
    pub flaws: Vec<String>,
}

/// One part of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Part {
    pub(crate) name: String,
    pub(crate) bytes: u64,
    /// The part's first [`START_BYTES`], in hexadecimal.
    pub(crate) start: String,
}

impl List {
    /// Returns true if the backup has every message that the broker should have had.
    pub const fn is_complete(&self) -> bool {
        self.lacking.is_empty() && self.flaws.is_empty()
    }

    /// Returns the backup's unique id.
    pub(crate) fn id(&self) -> &str {
        self.parts.first().map_or("", |part| &part.start)
    }

    /// Reads the list of a directory, and detects missing and truncated files before any long-running work.
    pub(crate) fn of_directory(path: &Path, key: &Keys) -> Result<Self> {
        let unreadable = |name: &str, error: io::Error| match error.kind() {
            ErrorKind::NotFound => BackupError::Incomplete(name.to_owned()),
            _ => BackupError::PartUnreadable(name.to_owned(), error),
        };
        let list = Self::read(File::open(path.join(LIST)).map_err(|error| unreadable(LIST, error))?, key)?;
        for Part { name, bytes, .. } in &list.parts {
            let found = path.join(name).metadata().map_err(|error| unreadable(name, error))?.len();
            if found != *bytes {
                return Err(BackupError::PartSize { name: name.clone(), found, listed: *bytes });
            }
        }
        Ok(list)
    }

    /// Returns the size of all parts.
    pub fn bytes(&self) -> u64 {
        self.parts.iter().map(|part| part.bytes).sum()
    }

    /// Returns the tenants that have an export.
    pub fn tenants(&self) -> Vec<&str> {
        self.parts.iter().filter_map(|part| part.name.strip_suffix(EXPORT_SUFFIX)).collect()
    }

    /// Encodes the list, and appends the line that authenticates it. Fails above [`BACKUP_LIST_BYTES_MAX`].
    pub(crate) fn encode(&self, key: &Keys) -> Result<String> {
        let text = format!("{MAGIC}{}", serde_json::to_string(self).map_err(BackupError::other)?);
        let seal = key.seal(text.as_bytes(), &[]).map_err(BackupError::other)?;
        let encoded = format!("{text}\n{}\n", hex(&seal));
        if encoded.len() as u64 > BACKUP_LIST_BYTES_MAX {
            return Err(BackupError::TooManyTenants);
        }
        Ok(encoded)
    }

    /// Reads a list, and authenticates it with `key`.
    pub(crate) fn read(mut input: impl Read, key: &Keys) -> Result<Self> {
        let bytes = glocal_files::read_start(&mut input, BACKUP_LIST_BYTES_MAX);
        let bytes = bytes.map_err(|error| BackupError::PartUnreadable(LIST.to_owned(), error))?;
        check_version(&bytes)?;
        let damaged = || BackupError::PartDamaged(LIST);
        let lines = std::str::from_utf8(&bytes).ok().and_then(|text| text.strip_suffix('\n')?.rsplit_once('\n'));
        let (text, seal) = lines.ok_or_else(damaged)?;
        let list = text.strip_prefix(MAGIC).and_then(|json| serde_json::from_str::<Self>(json).ok());
        let (list, seal) = list.zip(parse_hex(seal)).ok_or_else(damaged)?;
        // The list is not encrypted, so the error for a wrong key can name the broker and the fabric.
        if !key.has_key_for(&seal) {
            return Err(BackupError::OtherKey { broker: list.broker, fabric: list.fabric });
        }
        key.open(text.as_bytes(), &seal).ok_or_else(damaged)?;
        Ok(list)
    }
}

/// Refuses a list or a stream of a later release.
pub(crate) fn check_version(start: &[u8]) -> Result<()> {
    format::check_magic(start, b"glocal-backup-", format::FIRST).map_err(BackupError::Newer)
}

/// Reader or writer of a part. It collects the part's entry for the list, and reports progress.
pub(crate) struct Meter<'p, F> {
    file: F,
    progress: &'p dyn Progress,
    bytes: u64,
    start: Vec<u8>,
}

impl<'p, F> Meter<'p, F> {
    pub(crate) const fn new(file: F, progress: &'p dyn Progress) -> Self {
        Self { file, progress, bytes: 0, start: Vec::new() }
    }

    pub(crate) fn into_part(self, name: &str) -> Part {
        Part { name: name.to_owned(), bytes: self.bytes, start: hex(&self.start) }
    }

    fn record(&mut self, buffer: &[u8], count: usize) {
        self.start.extend(buffer.iter().take(count.min(START_BYTES - self.start.len())));
        self.bytes += count as u64;
        self.progress.advance(count as u64);
    }
}

impl<F: Read> Read for Meter<'_, F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read(buffer)?;
        self.record(buffer, count);
        Ok(count)
    }
}

impl<F: Write> Write for Meter<'_, F> {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        let count = self.file.write(buffer)?;
        self.record(buffer, count);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_changed_or_missing_byte_of_a_list_goes_unnoticed() {
        let key = Keys::random().unwrap();
        let parts = vec![Part { name: "acme.streams".to_owned(), bytes: 7, start: "00".to_owned() }];
        let (broker, fabric) = ("hq/broker".to_owned(), "glocal".to_owned());
        let list = List { broker, fabric, created: 1, order: None, parts, lacking: Vec::new(), flaws: Vec::new() };
        let bytes = list.encode(&key).unwrap().into_bytes();
        assert_eq!(List::read(bytes.as_slice(), &key).unwrap().parts, list.parts);
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            assert!(List::read(changed.as_slice(), &key).is_err(), "a changed byte at {at}");
            assert!(List::read(&bytes[..at], &key).is_err(), "a cut at {at}");
        }
        let error = List::read(bytes.as_slice(), &Keys::random().unwrap()).unwrap_err().to_string();
        assert!(error.contains("hq/broker") && error.contains("another key"), "{error}");
        let error = List::read(b"glocal-backup-2\n".as_slice(), &key).unwrap_err().to_string();
        assert!(error.contains("upgrade glocal"), "{error}");
    }
}
