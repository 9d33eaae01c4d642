//! Detects changes of the files that a running proxy reads, by polling their metadata.

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::Duration;

use parking_lot::Mutex;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Inode, size and time of the last change.
type Stamp = Option<(u64, u64, i64, i64)>;

/// Files, with their state when they were last read.
pub(super) struct WatchedFiles {
    files: Vec<PathBuf>,
    known: Mutex<Vec<Stamp>>,
}

impl WatchedFiles {
    /// Must be called before the files are read.
    pub(super) fn new(files: Vec<PathBuf>) -> Self {
        Self { known: Mutex::new(stamps(&files)), files }
    }

    /// Waits for a change, and then until the files are stable. Editors and `mosquitto_passwd` leave a file empty for a
    /// moment.
    pub(super) async fn changed(&self) {
        let mut last = stamps(&self.files);
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let current = stamps(&self.files);
            let mut known = self.known.lock();
            if current == last && current != *known {
                *known = current;
                return;
            }
            last = current;
        }
    }

    /// Makes [`Self::changed`] report a change, even if the files are the same.
    pub(super) fn force(&self) {
        self.known.lock().clear();
    }
}

fn stamps(files: &[PathBuf]) -> Vec<Stamp> {
    let stamp = |file: &PathBuf| file.metadata().ok().map(|of| (of.ino(), of.len(), of.ctime(), of.ctime_nsec()));
    files.iter().map(stamp).collect()
}
