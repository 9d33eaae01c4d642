//! The last report of each broker that fetches its bundle, in `brokers/<region>/<name>.json`.
//!
//! Commands read these files to learn which brokers have a change, and which extensions of sections they know.

use std::path::PathBuf;

use glocal_core::name::NodeId;
use glocal_fabric::FileError;
use serde::{Deserialize, Serialize};

use super::Directory;

/// What a broker has said in its last call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Version of the last bundle that it has fetched and put into force; 0 before the first one.
    pub version: u64,
    /// Types of extensions that it knows.
    pub extensions: Vec<u16>,
}

fn path(directory: &Directory, node: &NodeId) -> PathBuf {
    directory.path(format!("brokers/{node}.json"))
}

/// Returns the report of a broker, or `None` if it has never called. A damaged report is replaced at the next call.
#[must_use]
pub fn read(directory: &Directory, node: &NodeId) -> Option<Report> {
    serde_json::from_slice(&std::fs::read(path(directory, node)).ok()?).ok()
}

/// Stores a report if it is news.
pub(crate) fn note(directory: &Directory, node: &NodeId, report: &Report) -> Result<(), FileError> {
    if read(directory, node).as_ref() == Some(report) {
        return Ok(());
    }
    super::write(&path(directory, node), &serde_json::to_vec(report).unwrap_or_default())
}

/// Deletes the report of a broker that will not call again, so that commands do not wait for it.
pub fn forget(directory: &Directory, node: &NodeId) {
    // A report that stays only makes commands wait.
    let _ = std::fs::remove_file(path(directory, node));
}
