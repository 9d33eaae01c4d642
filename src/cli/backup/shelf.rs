//! Manages a directory with several backups, and deletes old ones. Each backup is a directory `<region>-<broker>-<time>` in it, and
//! gets this name only when it is finished.

use std::fs::{File, TryLockError};
use std::io::ErrorKind;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use glocal_core::time::UnixTime;
use glocal_files::{SECRET, SECRET_DIRECTORY, make_directory};
use glocal_node::ops::protocol::streams::Keys;

use super::list::{LIST, List};
use crate::cli::output::complain;

/// Form of the time in a name, with a zero for each digit.
const TIME: &str = "-00000000T000000Z";

/// The backups of one broker in a directory. Only one command at a time has it.
pub(super) struct Shelf {
    path: PathBuf,
    /// Begin of the names of the broker's backups.
    prefix: String,
    _lock: File,
}

impl Shelf {
    /// Creates and locks the directory, and deletes what an interrupted command has left there.
    pub(super) fn open(path: &Path, broker: &str) -> anyhow::Result<Self> {
        let failed = || format!("cannot write to '{}'", path.display());
        if path.join(LIST).exists() {
            bail!("'{}' is a backup itself; name the directory above it", path.display());
        }
        make_directory(path, SECRET_DIRECTORY).with_context(failed)?;
        let prefix = broker.replace('/', "-");
        let mut options = File::options();
        options.write(true).create(true).truncate(false).mode(SECRET);
        let lock = options.open(path.join(format!(".{prefix}.lock"))).with_context(failed)?;
        match lock.try_lock() {
            Err(TryLockError::WouldBlock) => {
                bail!("another backup of {broker} is being written to '{}'", path.display())
            }
            locked => locked.with_context(failed)?,
        }
        let shelf = Self { path: path.to_owned(), prefix, _lock: lock };
        shelf.discard_draft().with_context(failed)?;
        Ok(shelf)
    }

    /// Returns the directory of a backup that is being written or deleted.
    pub(super) fn draft(&self) -> PathBuf {
        self.path.join(format!(".{}.part", self.prefix))
    }

    pub(super) fn discard_draft(&self) -> std::io::Result<()> {
        match std::fs::remove_dir_all(self.draft()) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// Returns the directory of a finished backup that has begun at this time.
    pub(super) fn path_at(&self, created: UnixTime) -> PathBuf {
        self.path.join(format!("{}-{}", self.prefix, created.to_string().replace(['-', ':'], "")))
    }

    /// Returns the broker's backups, the newest first.
    pub(super) fn backups(&self) -> anyhow::Result<Vec<PathBuf>> {
        let all = backups_in(&self.path)?.into_iter();
        Ok(all.filter(|(prefix, _)| *prefix == self.prefix).map(|(_, path)| path).collect())
    }

    /// Deletes the backups for which there are `keep` newer ones, and returns them. `newest` always stays, even if the clock was set back.
    pub(super) fn prune(&self, newest: &Path, list: &List, key: &Keys, keep: usize) -> anyhow::Result<Vec<PathBuf>> {
        let mut kept = Kept::default();
        kept.admits(list.is_whole(), keep);
        let mut deleted = Vec::new();
        for path in self.backups()?.into_iter().filter(|path| path != newest) {
            let older = match File::open(path.join(LIST)).context(LIST).and_then(|file| List::read(file, key)) {
                Ok(older) => older,
                Err(error) => {
                    complain("warning", &format!("'{}' is neither counted nor deleted: {error:#}", path.display()));
                    continue;
                }
            };
            if (&older.broker, &older.fabric) != (&list.broker, &list.fabric) || kept.admits(older.is_whole(), keep) {
                continue;
            }
            // The backup is renamed first, so that an interrupted deletion leaves no partial backup under a valid name.
            let removed = glocal_files::rename(&path, &self.draft()).and_then(|()| self.discard_draft());
            removed.with_context(|| format!("the old backup '{}' cannot be deleted", path.display()))?;
            deleted.push(path);
        }
        Ok(deleted)
    }
}

/// Numbers of the backups that stay, counted from the newest one.
#[derive(Default)]
struct Kept {
    all: usize,
    whole: usize,
}

impl Kept {
    /// Returns true if the next older backup stays. Backups of a damaged store never displace a whole one.
    fn admits(&mut self, is_whole: bool, keep: usize) -> bool {
        let newer = if is_whole { self.whole } else { self.all };
        self.all += 1;
        self.whole += usize::from(is_whole);
        newer < keep
    }
}

/// Returns the backups in a directory as pairs of `<region>-<broker>` and path. They are grouped by broker, the newest of each first.
pub(super) fn backups_in(directory: &Path) -> anyhow::Result<Vec<(String, PathBuf)>> {
    let failed = || format!("'{}' cannot be read", directory.display());
    let mut backups = Vec::new();
    for entry in directory.read_dir().with_context(failed)? {
        let path = entry.with_context(failed)?.path();
        let prefix = path.file_name().and_then(|name| without_time(name.to_str()?)).map(str::to_owned);
        backups.extend(prefix.filter(|_| path.is_dir()).map(|prefix| (prefix, path)));
    }
    backups.sort_by(|a, b| b.cmp(a));
    Ok(backups)
}

fn without_time(name: &str) -> Option<&str> {
    let (prefix, time) = name.split_at_checked(name.len().checked_sub(TIME.len())?)?;
    (time.replace(|c: char| c.is_ascii_digit(), "0") == TIME).then_some(prefix)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backups_of_a_damaged_store_displace_only_each_other() {
        let stays = |are_whole: &[bool]| {
            let mut kept = Kept::default();
            are_whole.iter().map(|is_whole| kept.admits(*is_whole, 2)).collect::<Vec<_>>()
        };
        assert_eq!(stays(&[true, true, true]), [true, true, false]);
        assert_eq!(stays(&[false, false, false, true, true, true]), [true, true, false, true, true, false]);
        assert_eq!(stays(&[true, true, false]), [true, true, false]);
    }
}
