//! Manages a directory with several backups, and deletes old ones. Each backup is a directory
//! `<region>-<broker>-<time>` in it, and gets this name only when it is finished.

use std::fs::{File, TryLockError};
use std::io::ErrorKind;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use glocal_core::limits::BACKUP_AHEAD_SECONDS_MAX;
use glocal_core::time::UnixTime;
use glocal_fabric::apply::now;
use glocal_files::{SECRET, SECRET_DIRECTORY, make_directory};
use glocal_node::context::home::Keys;
use time::format_description::well_known::Rfc3339;

use crate::error::{At as _, BackupError, Result};
use crate::host::Host;
use crate::list::{LIST, List};

/// Format of the time in a backup's name, with a zero for each digit.
const TIME_PATTERN: &str = "-00000000T000000Z";

/// The backups of one broker in a directory. A lock file admits only one command at a time.
pub struct BackupDirectory {
    path: PathBuf,
    /// Common prefix of the names of the broker's backups.
    prefix: String,
    _lock: File,
}

impl BackupDirectory {
    /// Creates and locks the directory, and deletes the draft of an interrupted command.
    ///
    /// # Errors
    /// The directory cannot be written, is a backup itself, or is in use.
    pub fn open(path: &Path, broker: &str) -> Result<Self> {
        if path.join(LIST).exists() {
            return Err(BackupError::ShelfIsBackup(path.to_owned()));
        }
        make_directory(path, SECRET_DIRECTORY).at(BackupError::WriteInto, path)?;
        let prefix = broker.replace('/', "-");
        let mut options = File::options();
        options.write(true).create(true).truncate(false).mode(SECRET);
        let lock = options.open(path.join(format!(".{prefix}.lock"))).at(BackupError::WriteInto, path)?;
        match lock.try_lock() {
            Err(TryLockError::WouldBlock) => {
                return Err(BackupError::ShelfLocked { broker: broker.to_owned(), path: path.to_owned() });
            }
            locked => locked.at(BackupError::WriteInto, path)?,
        }
        let shelf = Self { path: path.to_owned(), prefix, _lock: lock };
        shelf.discard_draft().at(BackupError::WriteInto, path)?;
        Ok(shelf)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the directory of a backup that is being written or deleted.
    pub(crate) fn draft(&self) -> PathBuf {
        self.path.join(format!(".{}.part", self.prefix))
    }

    pub(crate) fn discard_draft(&self) -> std::io::Result<()> {
        match std::fs::remove_dir_all(self.draft()) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// Returns the directory of a finished backup with the start time `created`.
    pub(crate) fn path_at(&self, created: UnixTime) -> PathBuf {
        self.path.join(format!("{}-{}", self.prefix, time_in_name(created)))
    }

    /// Returns the broker's backups.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn backups(&self) -> Result<Vec<PathBuf>> {
        let all = backups_in(&self.path)?.into_iter();
        Ok(all.filter(|(prefix, _)| *prefix == self.prefix).map(|(_, path)| path).collect())
    }

    /// Returns the highest order among the broker's backups.
    pub(crate) fn last_order(&self, key: &Keys) -> Result<Option<i64>> {
        let ranked = rank_latest_first(self.backups()?, key).into_iter().filter(|backup| backup.list.is_ok());
        Ok(ranked.map(|backup| backup.order).max())
    }

    /// Deletes the backups that have at least `keep` later ones, and returns their paths. `newest` is never deleted.
    ///
    /// # Errors
    /// The directory cannot be read, or a backup cannot be deleted.
    pub fn prune(&self, newest: &Path, list: &List, key: &Keys, keep: usize, host: &dyn Host) -> Result<Vec<PathBuf>> {
        let mut kept = Retention::default();
        // Count the newest backup first.
        kept.count_and_keep(list.is_complete(), keep);
        let mut deleted = Vec::new();
        let others = self.backups()?.into_iter().filter(|path| path != newest).collect();
        for Ranked { path, list: older, .. } in rank_latest_first(others, key) {
            let older = match older {
                Ok(older) => older,
                Err(error) => {
                    host.warn(&format!("'{}' is neither counted nor deleted: {}", path.display(), error.with_causes()));
                    continue;
                }
            };
            let is_complete = older.is_complete() && List::of_directory(&path, key).is_ok();
            // Brokers with similar names, or from another fabric, can have the same prefix.
            if (&older.broker, &older.fabric) != (&list.broker, &list.fabric) {
                continue;
            }
            let is_kept = kept.count_and_keep(is_complete, keep);
            if is_kept {
                continue;
            }
            // The backup is renamed first, so that an interrupted deletion leaves no partial backup under a valid name.
            let removed = glocal_files::rename(&path, &self.draft()).and_then(|()| self.discard_draft());
            removed.at(BackupError::Prune, &path)?;
            deleted.push(path);
        }
        Ok(deleted)
    }
}

/// A backup with its rank among the backups of its broker.
pub(crate) struct Ranked {
    pub(crate) path: PathBuf,
    pub(crate) list: Result<List>,
    order: i64,
}

/// Sorts backups by [`List::order`], latest first. A backup without an order is ranked by its date, or last if that
/// date is in the future.
pub(crate) fn rank_latest_first(paths: Vec<PathBuf>, key: &Keys) -> Vec<Ranked> {
    let latest = now().0.saturating_add(BACKUP_AHEAD_SECONDS_MAX);
    let rank = |path: PathBuf| {
        let list =
            File::open(path.join(LIST)).at(BackupError::File, Path::new(LIST)).and_then(|file| List::read(file, key));
        let (order, date) = match &list {
            Ok(list) => (list.order, Some(list.created)),
            Err(_) => (None, date_of(&path)),
        };
        Ranked { order: order.or(date.filter(|date| *date <= latest)).unwrap_or(i64::MIN), path, list }
    };
    let mut ranked: Vec<_> = paths.into_iter().map(rank).collect();
    ranked.sort_by(|a, b| (b.order, &b.path).cmp(&(a.order, &a.path)));
    ranked
}

fn time_in_name(time: UnixTime) -> String {
    time.to_string().replace(['-', ':'], "")
}

/// Returns the time in the name of a backup.
fn date_of(path: &Path) -> Option<i64> {
    let (_, time) = path.file_name()?.to_str()?.rsplit_once('-')?;
    // The time has the form `YYYYMMDDThhmmssZ`.
    let part = |from: usize, length: usize| time.get(from..from + length);
    let [year, month, day] = [part(0, 4)?, part(4, 2)?, part(6, 2)?];
    let [hour, minute, second] = [part(9, 2)?, part(11, 2)?, part(13, 2)?];
    let text = format!("{year}-{month}-{day}T{hour}:{minute}:{second}Z");
    Some(time::OffsetDateTime::parse(&text, &Rfc3339).ok()?.unix_timestamp())
}

/// Counts of the backups seen so far, starting from the newest: all of them, and the complete ones.
#[derive(Default)]
struct Retention {
    all: usize,
    complete: usize,
}

impl Retention {
    /// Counts the next older backup, and returns true if it must be kept. Incomplete backups never displace a complete
    /// one.
    fn count_and_keep(&mut self, is_whole: bool, keep: usize) -> bool {
        let newer = if is_whole { self.complete } else { self.all };
        self.all += 1;
        self.complete += usize::from(is_whole);
        newer < keep
    }
}

/// Returns the backups in a directory as pairs of `<region>-<broker>` and path. They are grouped by broker, the newest
/// of each first.
pub(crate) fn backups_in(directory: &Path) -> Result<Vec<(String, PathBuf)>> {
    let mut backups = Vec::new();
    for entry in directory.read_dir().at(BackupError::Read, directory)? {
        let path = entry.at(BackupError::Read, directory)?.path();
        let prefix = path.file_name().and_then(|name| without_time(name.to_str()?)).map(str::to_owned);
        if let Some(prefix) = prefix
            && path.is_dir()
        {
            backups.push((prefix, path));
        }
    }
    backups.sort_by(|a, b| b.cmp(a));
    Ok(backups)
}

/// Returns a backup's name without its time, or `None` if the name does not end with a time.
fn without_time(name: &str) -> Option<&str> {
    let (prefix, time) = name.split_at_checked(name.len().checked_sub(TIME_PATTERN.len())?)?;
    if time.replace(|c: char| c.is_ascii_digit(), "0") == TIME_PATTERN { Some(prefix) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backups_of_a_damaged_store_displace_only_each_other() {
        let stays = |are_whole: &[bool]| {
            let mut kept = Retention::default();
            are_whole.iter().map(|is_whole| kept.count_and_keep(*is_whole, 2)).collect::<Vec<_>>()
        };
        assert_eq!(stays(&[true, true, true]), [true, true, false]);
        assert_eq!(stays(&[false, false, false, true, true, true]), [true, true, false, true, true, false]);
        assert_eq!(stays(&[true, true, false]), [true, true, false]);
    }
}
