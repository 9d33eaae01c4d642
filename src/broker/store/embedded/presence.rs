//! Detects files that are deleted or replaced while the store is open. Writes to a deleted file still succeed, so
//! nothing else would reveal the loss before the next start.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use super::Embedded;

/// The files that an open store expects.
#[derive(Clone, Debug, Default)]
pub(super) struct Presence {
    /// Path and inode number of the database and of the log.
    opened: Vec<(PathBuf, u64)>,
    /// Modification time of the directory of segments at the last search.
    directory_modified: Option<SystemTime>,
    /// A segment that was in use but missing at the last search.
    missing_segment: Option<u64>,
}

impl Embedded {
    /// Returns the names of the files that were deleted or replaced since the store was opened. Never waits for a
    /// commit.
    pub(crate) fn lost_files(&self) -> Vec<String> {
        let Presence { opened, missing_segment, .. } = self.presence.lock().clone();
        let lost = opened.iter().filter(|(path, inode)| is_lost(path, *inode));
        let mut names: Vec<_> = lost.filter_map(|(path, _)| Some(path.file_name()?.display().to_string())).collect();
        if !opened.is_empty() && is_missing(&self.disk.values()) {
            names.push("streams.values".to_owned());
        } else if let Some(number) = missing_segment {
            names.push(format!("streams.values/{number}"));
        }
        names
    }

    pub(super) fn note_opened_files(&self) {
        let with_inode = |path: PathBuf| path.metadata().ok().map(|metadata| (path, metadata.ino()));
        let opened = [self.disk.database(), self.disk.log()].into_iter().filter_map(with_inode).collect();
        *self.presence.lock() = Presence { opened, ..Presence::default() };
    }

    /// Looks for a deleted segment. A store can have thousands, so this happens only after their directory has changed.
    pub(super) fn search_segments(&self) {
        let modified = self.disk.values().metadata().and_then(|metadata| metadata.modified()).ok();
        let Presence { directory_modified, missing_segment, .. } = *self.presence.lock();
        if modified == directory_modified && missing_segment.is_none() {
            return;
        }
        // Incomplete segments are skipped, because they have a separate warning.
        let known = self.incomplete_segments();
        let mut candidates = self.used_segments().into_iter().filter(|number| !known.contains(number));
        // The store itself may have emptied and deleted a segment meanwhile.
        let missing =
            candidates.find(|number| is_missing(&self.disk.segment(*number)) && self.used_segments().contains(number));
        let mut presence = self.presence.lock();
        presence.directory_modified = modified;
        presence.missing_segment = missing;
    }

    fn used_segments(&self) -> Vec<u64> {
        let used = self.with_files(|files| {
            files.ledger.segments().filter(|(_, segment)| segment.used() > 0).map(|(number, _)| number).collect()
        });
        used.unwrap_or_default()
    }
}

fn is_lost(path: &Path, inode: u64) -> bool {
    match path.metadata() {
        Ok(metadata) => metadata.ino() != inode,
        Err(error) => error.kind() == ErrorKind::NotFound,
    }
}

fn is_missing(path: &Path) -> bool {
    matches!(path.try_exists(), Ok(false))
}
