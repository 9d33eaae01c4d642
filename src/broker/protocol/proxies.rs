//! Reads the *records* in which each `glocal proxy` for MQTT describes its configuration and its problems. The broker
//! shows these problems in its status, and includes the proxy's files in its backup.
//!
//! A proxy accepts unauthenticated connections, so its record is not trusted. A running proxy holds the lock of a
//! second file. Proxies that the package installs run as a separate user. The broker's user is a member of their group,
//! which may read the records.

use std::fs::{File, Permissions, TryLockError};
use std::io;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};

/// Maximum number of proxies whose records a broker reads.
const PROXY_RECORDS_MAX: usize = 32;

/// Maximum number of directory entries of one proxy: its record, its lock file, and possibly restored files.
const ENTRIES_PER_PROXY: usize = 3;
/// Largest record of a proxy, in bytes.
const PROXY_RECORD_BYTES_MAX: u64 = 64 * 1024;

/// Directory of the records, in `state_dir`.
pub const DIRECTORY: &str = "proxies";
/// Mode of [`DIRECTORY`].
const DIRECTORY_MODE: u32 = 0o750;
/// Mode of a record and of its lock file.
pub const FILE_MODE: u32 = 0o640;
/// The `state_dir` of the package's broker.
pub const SERVICE_DIRECTORY: &str = "/var/lib/glocal";
/// Directory in which the package's proxies keep their records, because they cannot access [`SERVICE_DIRECTORY`].
pub const SERVICE_PROXY_DIRECTORY: &str = "/var/lib/glocal-proxy";

/// Content of a proxy's file `NAME.json`. Relative paths are relative to the directory of that file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The proxy's arguments, except those that name the files in the fields below.
    pub options: Vec<String>,
    /// File of logins.
    pub logins: PathBuf,
    /// Directory with the folders of devices.
    pub devices: PathBuf,
    /// Certificate and key of the ports with TLS.
    pub tls: Option<(PathBuf, PathBuf)>,
    /// Current problems of the proxy.
    pub problems: Vec<ProxyProblem>,
}

/// Problem of a proxy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProxyProblem {
    /// True if the problem prevents all devices of a port from connecting.
    pub is_critical: bool,
    /// The cause, and the next step.
    pub text: String,
}

/// A record in a directory.
#[derive(Debug)]
pub struct RecordFile {
    /// Name of the proxy, which is derived from its first port.
    pub name: String,
    /// Path of the record.
    pub file: PathBuf,
    /// Content of the file, or `None` if it cannot be read.
    pub record: Option<Record>,
}

impl RecordFile {
    /// Returns true if the record's proxy is running, which its lock shows.
    #[must_use]
    pub fn is_running(&self) -> bool {
        open(&lock_file_of(&self.file))
            .is_some_and(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)))
    }
}

/// Creates [`DIRECTORY`] in `parent` if it is missing, and lets the group read it regardless of the umask.
///
/// # Errors
/// The error of the file system.
pub fn share_directory(parent: &Path) -> io::Result<()> {
    let directory = parent.join(DIRECTORY);
    glocal_files::make_directory(&directory, DIRECTORY_MODE)?;
    std::fs::set_permissions(directory, Permissions::from_mode(DIRECTORY_MODE))
}

/// Returns the file that the proxy of a record locks.
#[must_use]
pub fn lock_file_of(record: &Path) -> PathBuf {
    record.with_extension("lock")
}

/// Returns the records of all proxies of the broker with this `state_dir`.
#[must_use]
pub fn records_of_broker(state_dir: &Path) -> Vec<RecordFile> {
    let mut all = records_in(state_dir);
    if state_dir == Path::new(SERVICE_DIRECTORY) {
        all.extend(records_in(Path::new(SERVICE_PROXY_DIRECTORY)));
    }
    all
}

/// Returns the records in the subdirectory [`DIRECTORY`] of `directory`, sorted by name.
#[must_use]
pub fn records_in(directory: &Path) -> Vec<RecordFile> {
    let entries = directory.join(DIRECTORY).read_dir().into_iter().flatten().flatten();
    let find = |file: PathBuf| {
        let name = file.file_name()?.to_str()?.strip_suffix(".json").filter(|name| is_valid_name(name))?.to_owned();
        Some(RecordFile { name, record: read(&file), file })
    };
    let mut all: Vec<_> =
        entries.take(ENTRIES_PER_PROXY * PROXY_RECORDS_MAX).filter_map(|entry| find(entry.path())).collect();
    all.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    all
}

fn is_valid_name(name: &str) -> bool {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte));
    is_plain && !name.is_empty() && !name.starts_with('.')
}

fn read(file: &Path) -> Option<Record> {
    let bytes = glocal_files::read_start(&mut open(file)?, PROXY_RECORD_BYTES_MAX).ok()?;
    serde_json::from_str(str::from_utf8(&bytes).ok()?).ok()
}

/// Opens a file without following a link, and without waiting for a pipe.
fn open(file: &Path) -> Option<File> {
    File::options().read(true).custom_flags((OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed()).open(file).ok()
}
