//! Saves the start of each absence of a broker with a long grace period. Otherwise each restart would begin the period
//! again, and a hub that restarts weekly would never report a ship that is overdue.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use glocal_core::format;
use glocal_core::time::UnixTime;

/// Name of the file in `state_dir`. Each line has a broker, and a time in seconds since 1970.
const FILE: &str = "absences";
/// Size limit of the file, in bytes. It is enough for all brokers of a fabric.
const FILE_BYTES_MAX: usize = 1024 * 1024;

/// Returns the saved absences. If the file cannot be read, the result is empty, and all grace periods start again.
pub(crate) fn read(state_dir: &Path) -> BTreeMap<String, UnixTime> {
    let bytes = glocal_files::read(&state_dir.join(FILE), FILE_BYTES_MAX).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let lines = format::after_version_line(&text, format::FIRST).unwrap_or_default().lines();
    let pairs = lines.filter_map(|line| line.split_once(' '));
    pairs.filter_map(|(broker, since)| Some((broker.to_owned(), UnixTime(since.parse().ok()?)))).collect()
}

/// Replaces the saved absences atomically.
pub(crate) fn write(state_dir: &Path, absences: &BTreeMap<String, UnixTime>) -> io::Result<()> {
    let lines = Vec::from_iter(absences.iter().map(|(broker, since)| format!("{broker} {}\n", since.0)));
    glocal_files::replace(&state_dir.join(FILE), lines.concat().as_bytes(), glocal_files::SECRET)
}
