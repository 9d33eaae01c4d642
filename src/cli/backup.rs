//! `glocal backup` saves a broker's files and streams, and `glocal restore` brings them back. docs/FORMATS.md has the format.
//!
//! A backup is a sequence of *parts*: the broker's files, an export for each tenant, and the list. It lies in a directory with a file
//! for each part, or passes a pipe as one stream. The list comes last and names all other parts, so without it there is no backup.
//!
//! | module | job |
//! | --- | --- |
//! | `key`, `list`, `contents`, `chunks` | the key, the list, the part with the files, and the framing in a stream |
//! | `shelf`, `disk` | the directory that holds several backups, and the check that its disk is mounted |
//! | `marks`, `service` | the broker's record of its backups; the timer and the forwards of the Debian package |
//! | `gather`, `root_key`, `sink`, `save` | finding a broker's files, writing parts, and the command `backup` |
//! | `source`, `layout`, `target`, `report`, `restore` | reading parts, the new places of files, writing them, and the command `restore` |

use std::path::{Component, Path};

mod chunks;
mod contents;
mod disk;
mod gather;
mod key;
mod layout;
mod list;
mod marks;
mod proxies;
mod report;
pub(super) mod restore;
mod root_key;
pub(super) mod save;
mod service;
mod shelf;
mod sink;
mod source;
mod target;

/// Stands for standard output or standard input.
const PIPE: &str = "-";
/// File in `state_dir` with the id of the backup from which it was restored.
const RESTORED: &str = "restored";

/// Returns true if a relative path cannot lead out of its directory.
fn stays_below(path: &Path) -> bool {
    path.components().all(|component| matches!(component, Component::Normal(_)))
}
