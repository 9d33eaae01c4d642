//! Saves the subjects of streams at other brokers in a file. After a restart during a network partition, the broker
//! then still knows which messages fail to reach a stream.
//!
//! Each line has the id of a tenant, a colon, and its subjects. For a tenant without a line, every subject counts as
//! stored. A file that cannot be read or written is therefore discarded: publishers are then warned too often instead
//! of too rarely.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use glocal_core::control::{Control, Subjects};
use glocal_core::format::{self, NewerFormat, UPGRADE_HINT};
use glocal_core::name::{RawFilter, TenantId};
use glocal_files::SECRET;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// Shortest time between two writes of the remembered subjects to disk, in milliseconds.
const STREAM_SUBJECTS_WRITE_MS: u64 = 200;
/// Maximum size of the file with the remembered subjects, in bytes.
const STREAM_SUBJECTS_FILE_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Name of the file in the state directory.
const FILE: &str = "stream-subjects";

/// Last line of the file. It reveals a truncated file, which would list too few subjects.
const END: &str = "# end\n";

/// Ratio of the pause after a write to the duration of that write, so that a large file cannot keep the disk busy.
const PAUSE_FACTOR: u32 = 10;

/// Subjects of each tenant's streams.
type Tenants = BTreeMap<TenantId, Subjects>;

/// Changes that the control task has made, and that are not written yet.
#[derive(Debug, Default)]
pub(crate) struct UnwrittenChanges {
    changes: Mutex<BTreeMap<TenantId, Option<Subjects>>>,
    added: Notify,
}

impl UnwrittenChanges {
    /// Takes the changes of the control plane.
    pub(crate) fn collect(&self, control: &mut Control) {
        let changes = control.take_stream_subjects();
        if !changes.is_empty() {
            self.changes.lock().extend(changes);
            self.added.notify_one();
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error("cannot be read: {0}")]
    Io(std::io::Error),
    #[error("is damaged")]
    Damaged,
    #[error("{0}; {UPGRADE_HINT}")]
    Newer(NewerFormat),
}

/// Writer of the file.
#[derive(Debug)]
pub(crate) struct SubjectsFile {
    path: PathBuf,
    tenants: Tenants,
    /// Contents of the file; `None` if they are not known.
    written: Option<Tenants>,
}

impl SubjectsFile {
    /// Loads the stored subjects into the control plane. Returns `None` if the file must not be overwritten, because a
    /// later release wrote it.
    pub(crate) fn restore(state_dir: &Path, control: &mut Control) -> Option<Self> {
        let path = state_dir.join(FILE);
        let read = read(&path);
        if let Err(error) = &read {
            let file = path.display();
            tracing::warn!("{file} {error}; until a home is reached, every subject counts as stored there");
        }
        if matches!(read, Err(ReadError::Newer(_))) {
            return None;
        }
        for (tenant, subjects) in read.iter().flatten() {
            control.restore_stream_subjects(tenant, subjects);
        }
        // The control plane reports each tenant that it has accepted as a change, so the next write drops all others
        // from the file.
        Some(Self { path, tenants: Tenants::new(), written: read.ok() })
    }

    /// Writes the changes until `stop` is cancelled.
    pub(crate) async fn run(mut self, unwritten: Arc<UnwrittenChanges>, stop: CancellationToken) {
        let mut has_failed = false;
        loop {
            let is_stopping = stop.run_until_cancelled(unwritten.added.notified()).await.is_none();
            let began = Instant::now();
            let changes = std::mem::take(&mut *unwritten.changes.lock());
            match self.write(changes).await {
                Ok(()) => has_failed = false,
                Err(error) => {
                    if !has_failed {
                        tracing::warn!("{} cannot be written: {error}", self.path.display());
                    }
                    has_failed = true;
                    // Retry after the pause, even without new changes.
                    unwritten.added.notify_one();
                }
            }
            if is_stopping {
                return;
            }
            let pause = Duration::from_millis(STREAM_SUBJECTS_WRITE_MS).max(began.elapsed() * PAUSE_FACTOR);
            stop.run_until_cancelled(tokio::time::sleep(pause)).await;
        }
    }

    async fn write(&mut self, changes: BTreeMap<TenantId, Option<Subjects>>) -> std::io::Result<()> {
        for (tenant, subjects) in changes {
            match subjects {
                Some(subjects) => self.tenants.insert(tenant, subjects),
                None => self.tenants.remove(&tenant),
            };
        }
        if self.written.as_ref() == Some(&self.tenants) {
            return Ok(());
        }
        self.written = None;
        let path = self.path.clone();
        let tenants = self.tenants.clone();
        let write = move || {
            // If the write fails, remove the old file, because it is out of date.
            glocal_files::replace(&path, encode(&tenants).as_bytes(), SECRET)
                .inspect_err(|_| drop(glocal_files::remove(&path)))?;
            std::io::Result::Ok(tenants)
        };
        self.written = Some(tokio::task::spawn_blocking(write).await??);
        Ok(())
    }
}

fn read(path: &Path) -> Result<Tenants, ReadError> {
    match glocal_files::read(path, STREAM_SUBJECTS_FILE_BYTES_MAX) {
        Ok(bytes) => parse(&String::from_utf8_lossy(&bytes)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Tenants::new()),
        Err(error) => Err(ReadError::Io(error)),
    }
}

fn parse(text: &str) -> Result<Tenants, ReadError> {
    let text = format::after_version_line(text, format::FIRST).map_err(ReadError::Newer)?;
    let lines = text.strip_suffix(END).ok_or(ReadError::Damaged)?.lines();
    lines.map(parse_line).collect::<Option<_>>().ok_or(ReadError::Damaged)
}

fn parse_line(line: &str) -> Option<(TenantId, Subjects)> {
    let (tenant, subjects) = line.split_once(':')?;
    let subjects = subjects.split_whitespace().map(|subject| RawFilter::parse(subject.as_bytes()).ok());
    let mut subjects: Vec<RawFilter> = subjects.collect::<Option<_>>()?;
    subjects.sort_unstable();
    Some((TenantId::parse_namespace(tenant).ok()?, subjects.into()))
}

fn encode(tenants: &Tenants) -> String {
    let mut text = String::new();
    for (tenant, subjects) in tenants {
        text.push_str(tenant.as_str());
        text.push(':');
        for subject in subjects.iter() {
            text.push(' ');
            text.push_str(subject.as_str());
        }
        text.push('\n');
    }
    text + END
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAVED: &str = "acme: alarms.> orders.*.new\nformat:\n# end\n";

    #[test]
    fn subjects_are_read_as_they_were_written() {
        let tenants = parse(SAVED).unwrap();
        assert_eq!(tenants.values().map(|subjects| subjects.len()).collect::<Vec<_>>(), [2, 0]);
        assert_eq!(encode(&tenants), SAVED);
    }

    #[test]
    fn a_file_that_was_cut_short_or_is_newer_says_nothing() {
        for length in 0..SAVED.len() {
            assert!(matches!(parse(&SAVED[..length]), Err(ReadError::Damaged)), "{length}");
        }
        assert!(matches!(parse("acme: a..b\n# end\n"), Err(ReadError::Damaged)));
        assert!(matches!(parse("format 2\nacme:\n# end\n"), Err(ReadError::Newer(_))));
    }
}
