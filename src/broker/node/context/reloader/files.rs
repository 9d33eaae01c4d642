//! Detects changed files by their contents, because a copy can keep the time and the size of the file that it replaces.
//!
//! Contents are read when the metadata of a file has changed, and sometimes without such a change.

use std::fs::{File, Metadata};
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{Context, SHA256};
use glocal_config::Config;

/// Number of checks after which the contents are read anyway. Some file systems keep no time of the last change.
const FULL_READ_CHECKS: u64 = 30;
/// Read budget for an unchanged file, in bytes per check. For example, a file of 20 MB is read at every 610th check.
const FULL_READ_BYTES_PER_CHECK: u64 = 32 * 1024;
/// Number of bytes that are read at once.
const CHUNK_BYTES: usize = 64 * 1024;

/// Files that can change a running node, with their last known state.
#[derive(Debug, Default)]
pub(crate) struct Files {
    watched: Vec<WatchedFile>,
    checks: u64,
}

#[derive(Debug)]
struct WatchedFile {
    path: PathBuf,
    stamp: Option<Stamp>,
    /// `None` if the file cannot be read.
    digest: Option<[u8; 32]>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stamp {
    device: u64,
    inode: u64,
    bytes: u64,
    /// Seconds and nanoseconds, as in `changed`.
    modified: (i64, i64),
    changed: (i64, i64),
}

impl Files {
    /// Checks the files that the configuration names. Returns true if the contents of any file have changed since the
    /// last check.
    pub(crate) fn check_for_changes(&mut self, config: &Config) -> bool {
        let paths = [Some(&*config.file), Some(&config.bundle), Some(&config.node_certificate), config.node_key.path()];
        self.checks = self.checks.wrapping_add(1);
        let before = std::mem::take(&mut self.watched);
        for path in paths.into_iter().flatten() {
            let stamp = path.metadata().ok().map(|metadata| Stamp::of(&metadata));
            let bytes = stamp.map_or(0, |stamp| stamp.bytes);
            let is_full_read_due = self.checks.is_multiple_of(FULL_READ_CHECKS.max(bytes / FULL_READ_BYTES_PER_CHECK));
            let digest = match before.iter().find(|seen| seen.path == path) {
                Some(known) if known.stamp == stamp && !is_full_read_due => known.digest,
                _ => digest(path).ok(),
            };
            self.watched.push(WatchedFile { path: path.to_owned(), stamp, digest });
        }

        let contents =
            |seen: &[WatchedFile]| seen.iter().map(|seen| (seen.path.clone(), seen.digest)).collect::<Vec<_>>();
        contents(&self.watched) != contents(&before)
    }
}

impl Stamp {
    fn of(metadata: &Metadata) -> Self {
        Self {
            device: metadata.dev(),
            inode: metadata.ino(),
            bytes: metadata.size(),
            modified: (metadata.mtime(), metadata.mtime_nsec()),
            changed: (metadata.ctime(), metadata.ctime_nsec()),
        }
    }
}

/// Returns the digest of a regular file. Other files, such as pipes, can be read only once, so they are not read, and
/// their digest is all zeros.
fn digest(path: &Path) -> std::io::Result<[u8; 32]> {
    if !path.metadata()?.is_file() {
        return Ok([0; 32]);
    }
    let mut file = File::open(path)?;
    let mut context = Context::new(&SHA256);
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        match file.read(&mut chunk)? {
            0 => break,
            read => context.update(chunk.get(..read).unwrap_or_default()),
        }
    }
    let mut digest = [0; 32];
    digest.copy_from_slice(context.finish().as_ref());
    Ok(digest)
}
