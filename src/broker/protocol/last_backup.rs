//! Reads the age of this broker's last complete backup. `glocal backup` writes its time to a file in `state_dir`.

use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;

use glocal_core::limits::BACKUP_AHEAD_SECONDS_MAX;
use glocal_core::time::UnixTime;
use serde::{Deserialize, Serialize};

/// Maximum number of bytes that are read from the file. It contains one number.
const LAST_BACKUP_BYTES_MAX: u64 = 64;

/// Name of the file. It has the time in seconds since 1970, as decimal text.
pub const LAST_BACKUP_FILE: &str = "last-backup";

/// The last complete backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastBackup {
    /// Time of the backup, in seconds since 1970; `null` if there was none, or if the time is not known.
    pub at: Option<i64>,
    /// Seconds since the backup.
    pub age_s: Option<u64>,
    /// Reason why the time is not known.
    pub problem: Option<String>,
}

impl LastBackup {
    /// Reads the time of the last backup. An unreadable or implausible file is reported in `problem`.
    #[must_use]
    pub fn read(state_dir: &Path, now: UnixTime) -> Self {
        let path = state_dir.join(LAST_BACKUP_FILE);
        let unknown = |cause: String| {
            let problem = format!("the age of the last backup is not known: {}: {cause}", path.display());
            Self { problem: Some(problem), ..Self::default() }
        };
        let bytes = File::open(&path).and_then(|mut file| glocal_files::read_start(&mut file, LAST_BACKUP_BYTES_MAX));
        let text = match bytes.and_then(|bytes| std::io::read_to_string(bytes.as_slice())) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => return Self::default(),
            Err(error) => return unknown(error.to_string()),
        };
        match text.trim().parse::<i64>() {
            Ok(at) if at.saturating_sub(now.0) > BACKUP_AHEAD_SECONDS_MAX => {
                unknown("its time is in the future; check the clock, and make a backup".to_owned())
            }
            Ok(at) => {
                let age_s = u64::try_from(now.0.saturating_sub(at)).unwrap_or(0);
                Self { at: Some(at), age_s: Some(age_s), problem: None }
            }
            Err(_) => unknown("it has no time; make a backup".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_file_or_a_wrong_clock_never_gives_a_new_backup() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(LastBackup::read(directory.path(), UnixTime(0)), LastBackup::default());
        for (text, age_s) in [("400\n", Some(600)), ("1010\n", Some(0)), ("9999\n", None), ("", None), ("x", None)] {
            std::fs::write(directory.path().join(LAST_BACKUP_FILE), text).unwrap();
            let backup = LastBackup::read(directory.path(), UnixTime(1000));
            assert_eq!((backup.age_s, backup.problem.is_some()), (age_s, age_s.is_none()), "{text}");
        }
    }
}
