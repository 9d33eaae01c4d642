//! Backs up and restores a broker's files and streams. `docs/internals/formats.md` describes the format.
//!
//! A backup is a sequence of *parts*: the broker's files, one export for each tenant, and an index, which the code
//! calls the *list*. A backup is either a directory with one file for each part, or a single byte stream in a pipe. The
//! list is written last and names all other parts, so a backup is complete only if it has its list.
//!
//! | module | job |
//! | --- | --- |
//! | `host`, `error` | the services of the calling program, and the error of all operations |
//! | `list`, `contents`, `chunks` | the list, the part with the files, and the framing in a stream |
//! | `shelf`, `disk` | the directory that holds several backups, and the check that its disk is mounted |
//! | `marks`, `service`, `proxies` | the broker's record of its backups, and the programs that run beside it |
//! | `gather`, `root_key`, `sink`, `save` | finding a broker's files, writing parts, and making a backup |
//! | `source`, `layout`, `target`, `restore` | reading parts, choosing and writing the restored files, and a whole restore |
//! | `review` | the risks that remain after a restore |
//!
//! The crate is internal to Glocal, and its API may change in any release.

use std::path::{Component, Path};

use glocal_controller::Directory;
use glocal_controller::directory::FABRIC;

use self::error::Result;

mod chunks;
mod contents;
mod disk;
mod error;
mod gather;
mod host;
mod layout;
pub mod limits;
mod list;
mod marks;
mod proxies;
mod restore;
mod review;
mod root_key;
mod save;
mod service;
mod shelf;
mod sink;
mod source;
mod target;

pub use contents::Contents;
pub use disk::check_disk;
pub use error::BackupError;
pub use gather::{path_of, resolved};
pub use host::{Broker, Host, Progress};
pub use layout::Layout;
pub use list::List;
pub use marks::confirm;
pub use proxies::proxy_commands;
pub use restore::{Backup, Restored};
pub use review::Review;
pub use save::{Job, Piped};
pub use service::{CONTEXTS, Units};
pub use shelf::BackupDirectory;
pub use source::Source;

/// Path argument that selects standard output or standard input.
pub const PIPE: &str = "-";
/// File in `state_dir` that exists from the first write of a restore until its last one.
pub const RESTORING: &str = "restoring";
/// File in `state_dir` with the id of the backup from which it was restored.
const RESTORED: &str = "restored";

/// Returns true if a relative path cannot lead out of its directory.
fn stays_below(path: &Path) -> bool {
    path.components().all(|component| matches!(component, Component::Normal(_)))
}

/// Returns the files of the controller in a restored directory. They need not exist.
fn controller_in(state: &Path) -> Directory {
    Directory::new(state.join(FABRIC), state.to_owned())
}

/// Runs work as the owner of a directory, if this process is root.
fn as_owner<T: Send>(directory: &Path, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    glocal_os::owner::as_owner(directory, work)
}
