//! Rotates the log file of a broker that runs in the background. A full file gets the suffix `.1`, and replaces the
//! previous one.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use glocal_files::SECRET;

/// Size at which the log file is rotated, in bytes: about 80,000 lines.
const LOG_FILE_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// Redirects standard error to a new file at `path`, if its current file is full. Because the descriptor itself is
/// replaced, the broker's final error also goes to the newest file.
pub(super) fn rotate_standard_error(path: &Path) -> io::Result<()> {
    if let Some(next) = rotate(io::stderr(), path)? {
        rustix::stdio::dup2_stderr(next)?;
    }
    Ok(())
}

/// Rotates `log` and returns the new file, or returns `None` if `log` is not full yet.
fn rotate(log: impl AsFd, path: &Path) -> io::Result<Option<File>> {
    // The size is read from the file instead of being counted, because an operator may truncate the file.
    let bytes = u64::try_from(rustix::fs::fstat(log)?.st_size).unwrap_or(0);
    if bytes < LOG_FILE_BYTES_MAX {
        return Ok(None);
    }
    let mut older = path.as_os_str().to_owned();
    older.push(".1");
    // An operator may have deleted the file. It is still replaced, because its space is freed only when it is closed.
    if let Err(error) = glocal_files::rename(path, Path::new(&older))
        && error.kind() != ErrorKind::NotFound
    {
        return Err(error);
    }
    File::options().create(true).append(true).mode(SECRET).open(path).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_log_replaces_the_older_one_and_a_deleted_one_is_made_again() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("broker.log");
        let sizes = || ["broker.log", "broker.log.1"].map(|name| directory.path().join(name).metadata().unwrap().len());
        let mut log = File::create(&path).unwrap();
        log.set_len(LOG_FILE_BYTES_MAX - 1).unwrap();
        assert!(rotate(&log, &path).unwrap().is_none());
        for bytes in [LOG_FILE_BYTES_MAX, LOG_FILE_BYTES_MAX + 7] {
            log.set_len(bytes).unwrap();
            log = rotate(&log, &path).unwrap().unwrap();
            assert_eq!(sizes(), [0, bytes]);
        }
        log.set_len(LOG_FILE_BYTES_MAX).unwrap();
        std::fs::remove_file(&path).unwrap();
        assert!(rotate(&log, &path).unwrap().is_some());
        assert_eq!(sizes(), [0, LOG_FILE_BYTES_MAX + 7]);
    }
}
