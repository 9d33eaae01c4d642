//! Writes changes of the fabric to the controller's audit log. [`Directory::record`] is all that a caller needs.
//!
//! The controller logs its own work at once. A local command is another process, and the controller may be off. So the
//! command leaves a file in `<state_dir>/changes`, which the controller logs and then deletes. An apply writes its file
//! before its first change, as `<name>.begun`, and renames it after its last one. So a command that is killed leaves a
//! record, too.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use glocal_core::time::UnixTime;
use glocal_fabric::FileError;
use glocal_fabric::apply::now;
use glocal_node::audit;
use glocal_os::user;
use serde::{Deserialize, Serialize};

use super::{Directory, write};

/// Maximum number of lines in a second that the controller logs for local commands. They must not fill the queue of the
/// log.
const CHANGE_LINES_PER_SECOND_MAX: usize = 1_000;

const CHANGES: &str = "changes";
const DONE_EXTENSION: &str = "json";
const BEGUN_EXTENSION: &str = "begun";

/// Author of the changes that are made through a [`Directory`].
#[derive(Clone, Debug)]
pub(super) enum Author {
    /// The user of this process, which is a local command.
    User,
    /// The controller, or one of its peers. The current process writes the audit log itself.
    Named(String),
}

/// Contents of a record file in `<state_dir>/changes`.
#[derive(Debug, Serialize, Deserialize)]
struct Entry {
    by: String,
    /// Seconds since 1970.
    at: i64,
    items: Vec<String>,
}

/// The record of a change that is not complete yet.
#[must_use]
pub(super) enum PendingRecord {
    /// The change has no effect to record.
    Empty,
    /// The `.begun` file of a local command.
    File(PathBuf),
    /// Lines that this process logs itself once the change is complete.
    Lines { by: String, items: Vec<String> },
}

impl Directory {
    /// Records a change in the controller's log, with its author. `what` is one line without secrets, such as
    /// `began a rekey`. [`super::DirectoryLock::apply`] records plans and revocations itself.
    ///
    /// # Errors
    /// [`FileError`] if a local command cannot leave the record for the controller.
    pub fn record(&self, what: &str) -> Result<(), FileError> {
        match &self.author {
            Author::User => self.write_record(vec![what.to_owned()], DONE_EXTENSION).map(drop),
            Author::Named(by) => {
                audit::log_now(by, what.to_owned());
                Ok(())
            }
        }
    }

    /// Returns a handle that attributes changes to `peer`, which has requested them from the controller. A local
    /// command remains the author of its own changes.
    pub(crate) fn on_behalf_of(&self, peer: String) -> Self {
        let author = if matches!(self.author, Author::User) { Author::User } else { Author::Named(peer) };
        Self { author, ..self.clone() }
    }

    /// Begins the record of an apply. The caller must hold the directory lock.
    pub(super) fn begin_record(&self, items: Vec<String>) -> Result<PendingRecord, FileError> {
        Ok(match &self.author {
            _ if items.is_empty() => PendingRecord::Empty,
            Author::User => PendingRecord::File(self.write_record(items, BEGUN_EXTENSION)?),
            Author::Named(by) => PendingRecord::Lines { by: by.clone(), items },
        })
    }

    /// Writes a record file for the controller to log later. The file names sort by creation time.
    fn write_record(&self, items: Vec<String>, extension: &str) -> Result<PathBuf, FileError> {
        static NUMBER: AtomicU64 = AtomicU64::new(0);
        let nanos = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
        let name = format!("{nanos:020}-{}-{}.{extension}", std::process::id(), NUMBER.fetch_add(1, Ordering::Relaxed));
        let path = self.state.join(CHANGES).join(name);
        let entry = Entry { by: user::of_this_process(), at: now().0, items };
        write(&path, &serde_json::to_vec(&entry).unwrap_or_default())?;
        Ok(path)
    }

    /// Logs and deletes the oldest records of local commands. Returns the first error. A file that fails stays on disk,
    /// and does not delay the other files.
    pub(crate) fn log_records(&self) -> Result<(), FileError> {
        let mut paths = self.waiting_records()?;
        // No apply runs while the lock is held, so any remaining `.begun` file belongs to an interrupted apply.
        let _turn = if paths.iter().any(|path| has_extension(path, BEGUN_EXTENSION)) {
            let turn = self.lock_for_change()?;
            paths = self.waiting_records()?;
            Some(turn)
        } else {
            None
        };
        let mut lines = 0;
        let mut result = Ok(());
        for path in paths {
            match take(&path) {
                Ok(entry) => lines += audit::log(&entry.by, UnixTime(entry.at), &entry.items),
                Err(error) => result = result.and(Err(error)),
            }
            if lines >= CHANGE_LINES_PER_SECOND_MAX {
                break;
            }
        }
        result
    }

    fn waiting_records(&self) -> Result<Vec<PathBuf>, FileError> {
        let mut paths = super::tokens::entries(&self.state.join(CHANGES))?;
        paths.retain(|path| has_extension(path, DONE_EXTENSION) || has_extension(path, BEGUN_EXTENSION));
        paths.sort();
        Ok(paths)
    }
}

impl PendingRecord {
    /// Notes that the change is complete.
    pub(super) fn finish(self) -> Result<(), FileError> {
        match self {
            Self::Empty => {}
            Self::File(path) => {
                glocal_files::rename(&path, &path.with_extension(DONE_EXTENSION)).map_err(FileError::at(&path))?;
            }
            Self::Lines { by, items } => drop(audit::log(&by, now(), &items)),
        }
        Ok(())
    }
}

fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|own| own == extension)
}

/// Reads and deletes a record file. Fails if the file cannot be deleted, because its entry would otherwise be logged
/// every second.
fn take(path: &Path) -> Result<Entry, FileError> {
    let bytes = std::fs::read(path).map_err(FileError::at(path))?;
    let mut entry: Entry = super::tokens::decode(path, &bytes)?;
    if has_extension(path, BEGUN_EXTENSION) {
        for item in &mut entry.items {
            item.insert_str(0, "interrupted, and perhaps not in force: ");
        }
    }
    // The deletion is not synced, so a line may be logged twice after a power failure. That is better than a sync for
    // each of thousands of files.
    std::fs::remove_file(path).map_err(FileError::at(path))?;
    Ok(entry)
}
