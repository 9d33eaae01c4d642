//! Saves the last message that a stopping broker has accepted from each other broker. With it, the next start can tell
//! which retransmitted messages its stores have already, see [`glocal_engine::deliver::reliable::closing`].

use std::io::{self, ErrorKind};
use std::path::Path;

use glocal_core::format;
use glocal_engine::shared::flows::CleanStop;

use super::{stored_incarnation, with_reserve};

/// Name of the file in `state_dir`. It has a JSON array of [`CleanStop`].
const FILE: &str = "clean-stops";
/// Size limit of the file, in bytes. It is enough for half a million flows in each stop.
const FILE_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Consequence of a missing file, for the log.
const CONSEQUENCE: &str = "messages that were on their way to this broker's stores at its stop count as lost";

/// Returns the saved stops if the last incarnation has stopped cleanly, and otherwise none. It must be called before the
/// next incarnation is stored.
pub(crate) fn read(state_dir: &Path) -> Vec<CleanStop> {
    let path = state_dir.join(FILE);
    let stops = parse(&path).unwrap_or_else(|error| {
        if error.kind() != ErrorKind::NotFound {
            tracing::warn!("{}: {error}; {CONSEQUENCE}", path.display());
        }
        Vec::new()
    });
    // A broker that was killed has left the file of an earlier stop.
    let is_current = stops.last().map(|stop| stop.incarnation) == stored_incarnation(state_dir).ok().flatten();
    if is_current { stops } else { Vec::new() }
}

fn parse(path: &Path) -> io::Result<Vec<CleanStop>> {
    let text = String::from_utf8(glocal_files::read(path, FILE_BYTES_MAX)?).map_err(io::Error::other)?;
    Ok(serde_json::from_str(format::after_version_line(&text, format::FIRST).map_err(io::Error::other)?)?)
}

/// Replaces the saved stops atomically. A failure is only logged.
pub(crate) fn write(state_dir: &Path, stops: &[CleanStop]) {
    let path = state_dir.join(FILE);
    let replace = || glocal_files::replace(&path, &serde_json::to_vec(stops)?, glocal_files::SECRET);
    if let Err(error) = with_reserve(state_dir, replace) {
        tracing::warn!("{} cannot be written: {error}; {CONSEQUENCE}", path.display());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state_dir::{next_incarnation, store_incarnation};

    const SAVED: &str = r#"[{"incarnation":7,"delivered":{"acme own bulk hq/b1":{"incarnation":5,"seq":12}}}]"#;

    #[test]
    fn only_the_start_after_a_clean_stop_gets_its_positions() {
        let dir = tempfile::tempdir().unwrap();
        let stops: Vec<CleanStop> = serde_json::from_str(SAVED).unwrap();
        store_incarnation(dir.path(), 7).unwrap();
        write(dir.path(), &stops);
        assert_eq!(std::fs::read_to_string(dir.path().join(FILE)).unwrap(), SAVED);
        assert_eq!(read(dir.path()), stops);

        next_incarnation(dir.path()).unwrap();
        assert_eq!(read(dir.path()), []);
    }

    #[test]
    fn a_damaged_or_newer_file_counts_as_a_kill() {
        let dir = tempfile::tempdir().unwrap();
        store_incarnation(dir.path(), 7).unwrap();
        for text in [&SAVED[..SAVED.len() - 1], &format!("format 2\n{SAVED}")] {
            std::fs::write(dir.path().join(FILE), text).unwrap();
            assert_eq!(read(dir.path()), []);
        }
    }
}
