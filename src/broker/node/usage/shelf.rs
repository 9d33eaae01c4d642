//! Reads and writes the files with the usage records of one broker: its own, or their copies at the controller.
//!
//! A finished record is named `<day>.<id>`, and never changes. The broker appends to `current`, and the controller
//! keeps its copy of that file as `<day>.<id>.open`. A removed broker never finishes its last record. If that record is
//! known to be complete, the empty file `closed-<day>-<id>` marks it, which no late upload can undo.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use glocal_core::limits::USAGE_DAYS_MAX;
use glocal_core::name::NodeId;
use glocal_core::usage::{Day, Record, RecordEnd, RecordError};
use glocal_files::SECRET;

/// Maximum number of records that the controller keeps of one broker: ten years with some restarts. Beyond that, the
/// oldest are deleted.
const USAGE_KEPT_RECORDS_MAX: usize = 8_000;
/// Maximum size of the records that the controller keeps of one broker, in bytes. It keeps a stolen broker from filling
/// the controller's disk.
const USAGE_KEPT_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// Name of the directory in `state_dir`.
pub const DIRECTORY: &str = "usage";
/// File with the broker's current record.
const CURRENT: &str = "current";
/// File with the latest stored sizes.
const SIZES: &str = "sizes";
/// Subdirectory with the controller's copies.
const BROKERS: &str = "brokers";
/// Suffix of an unfinished copy.
const OPEN_SUFFIX: &str = ".open";
/// File with the version of [`RecordDirectory::set_settled`].
const SETTLED: &str = "settled";
/// Prefix of the file that marks an unfinished copy as complete.
const CLOSED_PREFIX: &str = "closed-";

/// Directory with the records of one broker.
#[derive(Clone, Debug)]
pub struct RecordDirectory(PathBuf);

impl RecordDirectory {
    /// Returns the directory of this broker's own records.
    #[must_use]
    pub fn own(state_dir: &Path) -> Self {
        Self(state_dir.join(DIRECTORY))
    }

    /// Returns the directory with the controller's copies of another broker's records.
    #[must_use]
    pub fn of(state_dir: &Path, broker: &NodeId) -> Self {
        Self(state_dir.join(DIRECTORY).join(BROKERS).join(broker.to_string()))
    }

    /// Returns true if a record was ever stored in the directory.
    #[must_use]
    pub fn exists(&self) -> bool {
        self.0.exists()
    }

    /// Returns the brokers of which there are copies.
    pub(super) fn brokers(state_dir: &Path) -> io::Result<Vec<NodeId>> {
        let all = state_dir.join(DIRECTORY).join(BROKERS);
        let mut brokers = Vec::new();
        for region in names_in(&all)? {
            let names = names_in(&all.join(&region))?;
            brokers.extend(names.iter().filter_map(|name| NodeId::parse(&format!("{region}/{name}")).ok()));
        }
        Ok(brokers)
    }

    /// Returns the names of all records with their days, oldest first.
    pub(super) fn list(&self) -> io::Result<Vec<(Day, String)>> {
        let names = names_in(&self.0)?;
        // A crash can leave the open copy beside the finished one.
        let is_replaced =
            |name: &String| name.strip_suffix(OPEN_SUFFIX).is_some_and(|finished| names.contains(finished));
        let dated = |name: &String| Some((Day::parse(name.split_once('.')?.0)?, name.clone()));
        Ok(names.iter().filter(|name| !is_replaced(name)).filter_map(dated).collect())
    }

    /// Returns the names of the finished records from a day on.
    ///
    /// # Errors
    /// The error of the file system.
    pub fn finished(&self, from: Day) -> io::Result<BTreeSet<String>> {
        let all = self.list()?.into_iter();
        Ok(all.filter(|(day, name)| *day >= from && !name.ends_with(OPEN_SUFFIX)).map(|(_, name)| name).collect())
    }

    /// Returns the text of a record.
    ///
    /// # Errors
    /// The error of the file system.
    pub fn text(&self, name: &str) -> io::Result<String> {
        let bytes = std::fs::read(self.0.join(name))?;
        Ok(String::from_utf8(bytes).unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned()))
    }

    /// Reads and parses a record. Returns `None` if its file does not exist.
    pub(super) fn read(&self, name: &str) -> io::Result<Option<Result<Record, RecordError>>> {
        match self.text(name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            text => Ok(Some(Record::parse(&text?))),
        }
    }

    /// Returns the broker's current record, which is its last one if the broker is stopped.
    ///
    /// # Errors
    /// The error of the file system.
    pub fn current(&self) -> io::Result<Option<Result<Record, RecordError>>> {
        self.read(CURRENT)
    }

    pub(super) fn current_file(&self) -> PathBuf {
        self.0.join(CURRENT)
    }

    /// Returns the latest stored sizes of a record, if they have ever been below its peaks.
    pub(super) fn latest_sizes(&self, record: &Record) -> Option<Record> {
        let sizes = self.read(SIZES).ok()??.ok()?;
        if sizes.heading.id == record.heading.id { Some(sizes) } else { None }
    }

    pub(super) fn set_latest_sizes(&self, sizes: &Record) -> io::Result<()> {
        self.write(&self.0.join(SIZES), &sizes.text())
    }

    /// Stores a record, merged with any version of it that is already stored.
    ///
    /// # Errors
    /// The error of the file system.
    pub fn put(&self, mut record: Record) -> io::Result<()> {
        let name = record.heading.name();
        let open_name = format!("{name}{OPEN_SUFFIX}");
        let finished = self.read(&name)?;
        let open = self.read(&open_name)?;
        let had_open = open.is_some();
        // Versions that are missing or cannot be parsed are skipped.
        for stored in [finished, open].into_iter().flatten().flatten() {
            record = stored.merged(record);
        }
        let is_open = record.heading.ending == RecordEnd::Open;
        self.write(&self.0.join(if is_open { &open_name } else { &name }), &record.text())?;
        if had_open && !is_open { glocal_files::remove(&self.0.join(open_name)) } else { Ok(()) }
    }

    /// Notes that the copies have all counts of the clients that the bundle with this version has revoked.
    ///
    /// # Errors
    /// The error of the file system.
    pub fn set_settled(&self, version: u64) -> io::Result<()> {
        self.write(&self.0.join(SETTLED), &format!("{version}\n"))
    }

    /// Returns the version of [`Self::set_settled`], or 0.
    #[must_use]
    pub fn settled(&self) -> u64 {
        self.text(SETTLED).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0)
    }

    /// Marks the latest unfinished copy as complete, because its broker was removed after it had sent its last counts.
    ///
    /// # Errors
    /// The error of the file system.
    pub fn close(&self) -> io::Result<()> {
        let all = self.list()?;
        let latest = all.iter().rev().find_map(|(_, name)| name.strip_suffix(OPEN_SUFFIX));
        let Some(name) = latest else { return Ok(()) };
        self.write(&self.0.join(format!("{CLOSED_PREFIX}{}", name.replace('.', "-"))), "")
    }

    /// Returns the names of the copies that [`Self::close`] has marked.
    pub(super) fn closed(&self) -> io::Result<BTreeSet<String>> {
        let copy = |mark: &String| {
            let (day, id) = mark.strip_prefix(CLOSED_PREFIX)?.rsplit_once('-')?;
            Some(format!("{day}.{id}{OPEN_SUFFIX}"))
        };
        Ok(names_in(&self.0)?.iter().filter_map(copy).collect())
    }

    pub(super) fn write(&self, file: &Path, text: &str) -> io::Result<()> {
        glocal_files::make_secret_directories(&self.0)?;
        glocal_files::replace(file, text.as_bytes(), SECRET)
    }

    /// Deletes all records except those of the latest days. It counts the days with records instead of reading the
    /// clock, so a wrong clock deletes nothing.
    pub(super) fn keep_latest_days(&self) -> io::Result<()> {
        let all = self.list()?;
        let days: BTreeSet<_> = all.iter().map(|(day, _)| *day).collect();
        let Some(last_old) = days.iter().nth_back(USAGE_DAYS_MAX) else { return Ok(()) };
        all.iter().filter(|(day, _)| day <= last_old).try_for_each(|(_, name)| glocal_files::remove(&self.0.join(name)))
    }

    /// Deletes the oldest copies beyond the controller's limits for one broker. Returns their number.
    ///
    /// # Errors
    /// The error of the file system.
    pub fn keep_within_limits(&self) -> io::Result<usize> {
        let (mut bytes, mut deleted) = (0, 0);
        for (index, (_, name)) in self.list()?.iter().rev().enumerate() {
            let file = self.0.join(name);
            bytes += file.metadata()?.len();
            if index >= USAGE_KEPT_RECORDS_MAX || bytes > USAGE_KEPT_BYTES_MAX {
                glocal_files::remove(&file)?;
                deleted += 1;
            }
        }
        Ok(deleted)
    }
}

/// Returns the names of a directory's entries. A missing directory has none.
fn names_in(directory: &Path) -> io::Result<BTreeSet<String>> {
    match directory.read_dir() {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            Ok(BTreeSet::new())
        }
        entries => entries?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect(),
    }
}
