//! The *list* of a backup: the index that names all its parts. It has a line with the version, a line of JSON, and a line that
//! authenticates both.
//!
//! A part begins with its version and a random id, and these authenticate all its further bytes. So the list needs no hash of a part:
//! its first bytes and its size tell it from the part of any other backup.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::path::Path;

use anyhow::{Context as _, anyhow, bail, ensure};
use glocal_core::format::{self, UPGRADE_HINT};
use glocal_core::limits::BACKUP_LIST_BYTES_MAX;
use glocal_core::text::{hex, parse_hex};
use glocal_node::ops::protocol::streams::Keys;
use indicatif::ProgressBar;
use serde::{Deserialize, Serialize};

/// Name of the list as a part.
pub(super) const LIST: &str = "backup.list";
/// End of the name of an export, after the tenant.
pub(super) const EXPORT_SUFFIX: &str = ".streams";
/// First line of a list, and of a stream.
pub(super) const MAGIC: &str = "glocal-backup-1\n";
/// Number of bytes that identify a part.
pub(super) const START_BYTES: usize = 32;

/// Description of a finished backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct List {
    pub(super) broker: String,
    pub(super) fabric: String,
    /// Begin of the backup, in seconds since 1970.
    pub(super) created: i64,
    /// Place among the broker's backups, which no wrong clock changes: its time, or one more than the order of its predecessor if that
    /// is higher. Backups of 0.7.0 have none.
    #[serde(default)]
    pub(super) order: Option<i64>,
    pub(super) parts: Vec<Part>,
    /// Tenants whose export has failed.
    pub(super) lacking: Vec<String>,
    /// A line for each sign that the store had lost messages before the backup.
    pub(super) flaws: Vec<String>,
}

/// One part of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Part {
    pub(super) name: String,
    pub(super) bytes: u64,
    /// Its first [`START_BYTES`], in hexadecimal.
    pub(super) start: String,
}

impl List {
    /// Returns true if the backup has every message that the broker should have had.
    pub(super) const fn is_whole(&self) -> bool {
        self.lacking.is_empty() && self.flaws.is_empty()
    }

    /// Returns a text that no other backup has.
    pub(super) fn id(&self) -> &str {
        self.parts.first().map_or("", |part| &part.start)
    }

    /// Reads the list of a directory, and finds missing and cut files before any long work.
    pub(super) fn of_directory(path: &Path, key: &Keys) -> anyhow::Result<Self> {
        let unreadable = |name: &str, error: io::Error| match error.kind() {
            ErrorKind::NotFound => anyhow!("it is incomplete, and lacks {name}"),
            _ => anyhow!("{name} cannot be read: {error}"),
        };
        let list = Self::read(File::open(path.join(LIST)).map_err(|error| unreadable(LIST, error))?, key)?;
        for Part { name, bytes, .. } in &list.parts {
            let found = path.join(name).metadata().map_err(|error| unreadable(name, error))?.len();
            ensure!(found == *bytes, "{name} is incomplete or from another backup: it has {found} bytes, not {bytes}");
        }
        Ok(list)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.parts.iter().map(|part| part.bytes).sum()
    }

    /// Returns the tenants that have an export.
    pub(super) fn tenants(&self) -> Vec<&str> {
        self.parts.iter().filter_map(|part| part.name.strip_suffix(EXPORT_SUFFIX)).collect()
    }

    pub(super) fn encode(&self, key: &Keys) -> anyhow::Result<String> {
        let text = format!("{MAGIC}{}", serde_json::to_string(self)?);
        let encoded = format!("{text}\n{}\n", hex(&key.seal(text.as_bytes(), &[])?));
        ensure!(encoded.len() as u64 <= BACKUP_LIST_BYTES_MAX, "the broker has too many tenants for one backup");
        Ok(encoded)
    }

    pub(super) fn read(input: impl Read, key: &Keys) -> anyhow::Result<Self> {
        let mut bytes = Vec::new();
        input.take(BACKUP_LIST_BYTES_MAX).read_to_end(&mut bytes).with_context(|| format!("{LIST} cannot be read"))?;
        check_version(&bytes)?;
        let damaged = || anyhow!("{LIST} is damaged");
        let lines = std::str::from_utf8(&bytes).ok().and_then(|text| text.strip_suffix('\n')?.rsplit_once('\n'));
        let (text, seal) = lines.ok_or_else(damaged)?;
        let list = text.strip_prefix(MAGIC).and_then(|json| serde_json::from_str::<Self>(json).ok());
        let (list, seal) = list.zip(parse_hex(seal)).ok_or_else(damaged)?;
        if !key.knows(&seal) {
            bail!(
                "it is a backup of {} in the fabric '{}', and is encrypted with another key",
                list.broker,
                list.fabric
            );
        }
        key.open(text.as_bytes(), &seal).ok_or_else(damaged)?;
        Ok(list)
    }
}

/// Refuses a list or a stream of a later release.
pub(super) fn check_version(start: &[u8]) -> anyhow::Result<()> {
    format::check_magic(start, b"glocal-backup-", format::FIRST).map_err(|newer| anyhow!("it {newer}; {UPGRADE_HINT}"))
}

/// Reader or writer of a part that notes the part's entry for the list, and shows the progress.
pub(super) struct Meter<'p, F> {
    file: F,
    progress: &'p ProgressBar,
    bytes: u64,
    start: Vec<u8>,
}

impl<'p, F> Meter<'p, F> {
    pub(super) const fn new(file: F, progress: &'p ProgressBar) -> Self {
        Self { file, progress, bytes: 0, start: Vec::new() }
    }

    pub(super) fn into_part(self, name: &str) -> Part {
        Part { name: name.to_owned(), bytes: self.bytes, start: hex(&self.start) }
    }

    fn note(&mut self, buffer: &[u8], count: usize) {
        self.start.extend(buffer.iter().take(count.min(START_BYTES - self.start.len())));
        self.bytes += count as u64;
        self.progress.inc(count as u64);
    }
}

impl<F: Read> Read for Meter<'_, F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read(buffer)?;
        self.note(buffer, count);
        Ok(count)
    }
}

impl<F: Write> Write for Meter<'_, F> {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        let count = self.file.write(buffer)?;
        self.note(buffer, count);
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
