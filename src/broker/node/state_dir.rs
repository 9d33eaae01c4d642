//! Locks a broker's state directory, and keeps numbers in it across restarts. The *incarnation*, which grows with each
//! start, is stored before it is used. The version of a bundle is reserved before the bundle is signed.

pub mod absence_file;
pub mod restored_clock;
pub(crate) mod stops_file;

use std::fs::{File, TryLockError};
use std::io::{Error, ErrorKind};
use std::path::{Path, PathBuf};

use glocal_core::format::{self, UPGRADE_HINT};
use glocal_files::SECRET;
use glocal_os::clock::unix_ms;
use glocal_store::is_no_space;

pub use glocal_store::with_reserve;

/// Reason why the state directory cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("state_dir: {}", self.detail())]
pub struct StateError {
    path: PathBuf,
    what: String,
    source: Option<std::io::Error>,
}

impl StateError {
    /// Returns the text without the name of the setting.
    pub(crate) fn detail(&self) -> String {
        format!("{}: {}", self.path.display(), self.what)
    }
}

/// Name of the database of streams in the state directory.
pub(crate) const STORE_FILE: &str = "streams.redb";

/// Name of the file with the last incarnation.
const INCARNATION_FILE: &str = "incarnation";

/// Name of the file with the epoch and the version that were last reserved for signing.
const SIGNED_VERSION_FILE: &str = "signed-version";

/// Maximum size of a file with numbers in bytes: a line with the version, and two numbers of twenty digits.
const NUMBERS_BYTES: u64 = 64;

/// Lock that keeps other brokers away from a state directory. The system releases it when the process ends.
#[derive(Debug)]
pub struct StateLock {
    _directory: File,
}

/// Creates the directory if it is missing, readable only by its owner, and locks it for this broker.
///
/// # Errors
/// A [`StateError`] with the directory, also if another broker uses it.
pub fn prepare(dir: &Path) -> Result<StateLock, StateError> {
    let failed = |what: &str, source| StateError { path: dir.to_owned(), what: what.to_owned(), source };
    glocal_files::make_secret_directories(dir).map_err(|source| failed("cannot be made", Some(source)))?;
    let directory = File::open(dir).map_err(|source| failed("cannot be read", Some(source)))?;
    match lock_with_retries(&directory) {
        Ok(()) => {
            glocal_files::remove_stale_drafts(dir);
            Ok(StateLock { _directory: directory })
        }
        Err(TryLockError::WouldBlock) => Err(failed("another broker uses it", None)),
        Err(TryLockError::Error(source)) => Err(failed("cannot be locked", Some(source))),
    }
}

/// Returns the next incarnation, max(stored + 1, milliseconds since 1970), after storing it on disk.
///
/// # Errors
/// A [`StateError`] with the file. The node must not start with an incarnation that is not stored.
pub fn next_incarnation(dir: &Path) -> Result<u64, StateError> {
    let stored = stored_incarnation(dir)?;
    let next = stored.unwrap_or(0_u64).saturating_add(1).max(unix_ms());
    store_incarnation(dir, next)?;
    Ok(next)
}

fn stored_incarnation(dir: &Path) -> Result<Option<u64>, StateError> {
    let parse = |text: &str| if text.is_empty() { Some(0) } else { text.parse().ok() };
    load(dir.join(INCARNATION_FILE), "not a number; remove the file to reset it", parse)
}

/// Reads the files that a start reads, and changes nothing.
pub(crate) fn check(dir: &Path) -> Result<(), StateError> {
    stored_incarnation(dir)?;
    reserved_version(dir).map(drop)
}

/// Stores an incarnation. The node must not use the incarnation until this has succeeded.
///
/// # Errors
/// A [`StateError`] with the file. The node must then keep its current incarnation.
pub fn store_incarnation(dir: &Path, incarnation: u64) -> Result<(), StateError> {
    store(dir, INCARNATION_FILE, &format!("{incarnation}\n"))
}

/// Reads a file with numbers. Returns `None` if it does not exist. `invalid_text` is the error message for contents
/// that `parse` refuses.
fn load<T>(path: PathBuf, invalid_text: &str, parse: impl Fn(&str) -> Option<T>) -> Result<Option<T>, StateError> {
    let read = match File::open(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        opened => opened.and_then(|mut file| glocal_files::read_start(&mut file, NUMBERS_BYTES)),
    };
    let text = String::from_utf8_lossy(read.as_deref().unwrap_or_default()).into_owned();
    let numbers = match format::after_version_line(&text, format::FIRST) {
        Ok(numbers) => numbers,
        Err(newer) => return Err(StateError { path, what: format!("{newer}; {UPGRADE_HINT}"), source: None }),
    };
    let parsed =
        read.and_then(|_| parse(numbers.trim()).ok_or_else(|| Error::new(ErrorKind::InvalidData, invalid_text)));
    parsed.map(Some).map_err(|source| StateError { path, what: "cannot be read".to_owned(), source: Some(source) })
}

/// Stores numbers, also on a full disk. A broker without streams has no reserved disk space, so the file is then
/// overwritten in place.
fn store(dir: &Path, name: &str, text: &str) -> Result<(), StateError> {
    let path = dir.join(name);
    let write = || match glocal_files::replace(&path, text.as_bytes(), SECRET) {
        Err(error) if is_no_space(&error) => glocal_files::overwrite(&path, text).map_err(|_| error),
        result => result,
    };
    with_reserve(dir, write).map_err(|source| StateError {
        path,
        what: "cannot be written".to_owned(),
        source: Some(source),
    })
}

/// Returns epoch and version of the last bundle version that was reserved for signing, or zeros if there is none.
///
/// # Errors
/// A [`StateError`] with the file. The node must then sign nothing.
pub fn reserved_version(dir: &Path) -> Result<(u64, u64), StateError> {
    let parse = |text: &str| {
        let (epoch, version) = text.split_once(' ')?;
        Some((epoch.parse().ok()?, version.parse().ok()?))
    };
    let stored = load(dir.join(SIGNED_VERSION_FILE), "not an epoch and a version of a bundle", parse)?;
    Ok(stored.unwrap_or((0, 0)))
}

/// Reserves a version of the bundle for signing. No other bundle is ever signed with this version.
///
/// # Errors
/// A [`StateError`] with the file. The node must then sign nothing.
pub fn reserve_version(dir: &Path, epoch: u64, version: u64) -> Result<(), StateError> {
    store(dir, SIGNED_VERSION_FILE, &format!("{epoch} {version}\n"))
}

/// Takes the lock. Waits a moment if it is taken, because a broker that was just killed may still hold it.
fn lock_with_retries(directory: &std::fs::File) -> Result<(), TryLockError> {
    /// Number of attempts, with a pause in milliseconds between them: two seconds in total.
    const TRIES: u32 = 40;
    const PAUSE_MS: u64 = 50;
    for _ in 1..TRIES {
        match directory.try_lock() {
            Err(TryLockError::WouldBlock) => std::thread::sleep(std::time::Duration::from_millis(PAUSE_MS)),
            result => return result,
        }
    }
    directory.try_lock()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incarnations_grow_over_restarts_and_clock_steps() {
        let dir = tempfile::tempdir().unwrap();
        let first = next_incarnation(dir.path()).unwrap();
        let second = next_incarnation(dir.path()).unwrap();
        assert!(second > first);
        let future = u64::MAX - 10;
        std::fs::write(dir.path().join("incarnation"), format!("{future}\n")).unwrap();
        assert_eq!(next_incarnation(dir.path()).unwrap(), future + 1, "a clock that was set back changes nothing");
    }

    #[test]
    fn stored_versions_are_kept_and_invalid_ones_refused() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(reserved_version(dir.path()).unwrap(), (0, 0));
        reserve_version(dir.path(), 2, u64::MAX).unwrap();
        assert_eq!(reserved_version(dir.path()).unwrap(), (2, u64::MAX));
        for broken in ["", "2", "2 x", "x 2", "2 3 4"] {
            std::fs::write(dir.path().join("signed-version"), broken).unwrap();
            let error = reserved_version(dir.path()).unwrap_err();
            assert!(error.to_string().contains("signed-version: cannot be read"), "{error}");
        }
        std::fs::write(dir.path().join("signed-version"), "format 2\n").unwrap();
        assert!(check(dir.path()).unwrap_err().to_string().contains("signed-version: has format version 2"));
        assert!(reserve_version(&dir.path().join("missing"), 1, 1).is_err());
    }

    #[test]
    fn a_directory_is_one_brokers_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let held = prepare(dir.path()).unwrap();
        let error = prepare(dir.path()).unwrap_err().to_string();
        assert_eq!(error, format!("state_dir: {}: another broker uses it", dir.path().display()));
        drop(held);
        prepare(dir.path()).unwrap();
    }

    #[test]
    fn a_broken_file_is_named_and_kept() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("incarnation"), "x").unwrap();
        let error = next_incarnation(dir.path()).unwrap_err();
        let error = format!("{error}: {}", std::error::Error::source(&error).unwrap());
        assert!(error.contains("incarnation") && error.contains("not a number"), "{error}");
        assert_eq!(std::fs::read_to_string(dir.path().join("incarnation")).unwrap(), "x");
    }
}
