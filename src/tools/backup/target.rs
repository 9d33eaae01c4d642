//! Checks and fills the directory into which a backup is restored, so that an interrupted restore can be continued.
//!
//! The file `restoring` holds the backup's id from the first write until the last one. No broker starts meanwhile, so
//! no import can delete a message that was acknowledged to a client. The streams are restored first, because a piped
//! backup is verified only after its last stream. Until then, a rollback has to delete only the store.

use std::collections::BTreeSet;
use std::fs::{DirBuilder, File, Permissions};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use glocal_config::Config;
use glocal_controller::directory::{FABRIC, tokens};
use glocal_core::name::TenantId;
use glocal_core::time::UnixTime;
use glocal_fabric::apply::now;
use glocal_files::{Draft, PUBLIC, PUBLIC_DIRECTORY, SECRET, SECRET_DIRECTORY, make_directory};
use glocal_node::context::home::missing_streams;
use glocal_node::state_dir::{self, StateLock};
use glocal_os::owner::other_owner;
use glocal_protocol::last_backup::LAST_BACKUP_FILE;

use crate::contents::{Contents, Location};
use crate::error::{At as _, BackupError, Result};
use crate::layout::{Layout, has_bytes};
use crate::list::List;
use crate::marks::LAST_ORDER;
use crate::{RESTORED, RESTORING, as_owner, controller_in};

/// Files that show that a broker has run in a directory, or has a fabric there.
const SIGNS_OF_USE: [&str; 5] = [INCARNATION, "streams.redb", "streams.log", "streams.values", FABRIC];
const INCARNATION: &str = "incarnation";

/// State of the directory before a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DirectoryState {
    Empty,
    /// A restore of the same backup was interrupted.
    Begun,
    /// The same backup was restored, and no broker has started since.
    Finished,
}

/// Returns the state of the directory. Refuses one in which the restore would replace anything.
pub(crate) fn examine(dir: &Path, contents: &Contents, layout: &Layout<'_>) -> Result<DirectoryState> {
    if dir.join(RESTORING).exists() {
        if has_bytes(&dir.join(RESTORING), marker(contents).as_bytes()) {
            return Ok(DirectoryState::Begun);
        }
        return Err(BackupError::OtherRestore(dir.to_owned()));
    }
    let incarnation = contents.file(&Location::State(INCARNATION.into()));
    let has_not_started = incarnation.is_some_and(|file| has_bytes(&dir.join(INCARNATION), &file.bytes));
    if has_not_started && has_bytes(&dir.join(RESTORED), marker(contents).as_bytes()) {
        return Ok(DirectoryState::Finished);
    }
    let files = layout.files.iter().map(|(path, file)| (path, &*file.bytes));
    let mut files = [(&layout.config_file, layout.config.as_bytes())].into_iter().chain(files);
    let differing = files.find(|(path, bytes)| path.symlink_metadata().is_ok() && !has_bytes(path, bytes));
    let used = SIGNS_OF_USE.iter().map(|name| dir.join(name)).find(|path| path.symlink_metadata().is_ok());
    if let Some(obstacle) = used.or(differing.map(|(path, _)| path.clone())) {
        return Err(occupied(dir, contents, layout, &obstacle));
    }
    let needs_key = !contents.tenants.is_empty() && !layout.master_key.exists();
    if needs_key && layout.master_key.parent() != Some(dir) {
        return Err(BackupError::NoMasterKey(layout.master_key.clone()));
    }
    Ok(DirectoryState::Empty)
}

/// Returns the error for a directory that is in use.
fn occupied(dir: &Path, contents: &Contents, layout: &Layout<'_>, obstacle: &Path) -> BackupError {
    let Ok(config) = Config::load(&layout.config_file, &[], []).map(|loaded| loaded.config) else {
        return BackupError::Exists(obstacle.to_owned());
    };
    let root = contents.location_of("fabric_root").and_then(|place| contents.file(place));
    let has_other_root =
        config.fabric_root.exists() && root.is_some_and(|root| !has_bytes(&config.fabric_root, &root.bytes));
    let whose = if has_other_root { " of another fabric, or with another root" } else { "" };
    BackupError::Occupied {
        dir: dir.to_owned(),
        present: format!("{}{whose}", config.node),
        saved: format!("{} in the fabric '{}'", contents.broker, contents.fabric),
        config_outside: if layout.config_file.starts_with(dir) { None } else { Some(layout.config_file.clone()) },
    }
}

/// Returns the contents of the file `restoring` for this backup.
fn marker(contents: &Contents) -> String {
    format!("{}\n", contents.id)
}

/// A locked directory with an unfinished restore.
pub(crate) struct Target<'a> {
    dir: &'a Path,
    contents: &'a Contents,
    layout: &'a Layout<'a>,
    /// Entries of the directory before this command. `None` if the command continues an interrupted restore.
    entries_before: Option<BTreeSet<PathBuf>>,
    is_new_directory: bool,
    _lock: StateLock,
}

impl<'a> Target<'a> {
    /// Creates the directory with `create`, and writes the marker file. Returns `None` if the restore is already
    /// finished.
    pub(crate) fn begin(
        dir: &'a Path,
        contents: &'a Contents,
        layout: &'a Layout<'a>,
        create: &dyn Fn() -> Result<()>,
    ) -> Result<Option<Self>> {
        if examine(dir, contents, layout)? == DirectoryState::Finished {
            return Ok(None);
        }
        let is_new_directory = !dir.exists();
        create()?;
        let lock = as_owner(dir, || state_dir::prepare(dir).map_err(BackupError::other));
        let lock = lock.map_err(|error| BackupError::Lock(error.into()))?;
        // Another restore may have run meanwhile.
        let entries_before = match examine(dir, contents, layout)? {
            DirectoryState::Finished => return Ok(None),
            DirectoryState::Begun => None,
            DirectoryState::Empty => Some(paths_in(dir)?),
        };
        let marked =
            as_owner(dir, || Ok(glocal_files::replace(&dir.join(RESTORING), marker(contents).as_bytes(), SECRET)?));
        marked.at(BackupError::WriteInto, dir)?;
        Ok(Some(Self { dir, contents, layout, entries_before, is_new_directory, _lock: lock }))
    }

    /// Rolls back this command's writes, before [`Self::finish`]. The files of an earlier command are kept.
    pub(crate) fn undo(self) -> Result<()> {
        let Some(earlier) = &self.entries_before else { return Ok(()) };
        let dir = self.dir;
        as_owner(dir, || {
            let is_of_store = |path: &&PathBuf| {
                **path == self.layout.master_key
                    || path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("streams."))
            };
            for path in paths_in(dir)?.difference(earlier).filter(is_of_store) {
                if path.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) }?;
            }
            Ok(glocal_files::remove(&dir.join(RESTORING))?)
        })?;
        if self.is_new_directory {
            // This fails, harmlessly, if another process has put a file there.
            let _ = std::fs::remove_dir(dir);
        }
        Ok(())
    }

    /// Writes all files, and allows the broker to start. Returns the number of tokens that were revoked.
    pub(crate) fn finish(self, list: &List) -> Result<usize> {
        let Self { dir, contents, layout, .. } = self;
        let (inside, outside): (Vec<_>, Vec<_>) = layout.files.iter().partition(|(path, _)| path.starts_with(dir));
        let revoked_tokens = as_owner(dir, || {
            for (path, file) in inside {
                write_unsynced(path, &file.bytes, file.public).at(BackupError::Write, path)?;
            }
            // A sync for each file would take minutes at a controller with many clients.
            rustix::fs::syncfs(File::open(dir)?).at(BackupError::Write, dir)?;
            record_backup(dir, list)?;
            // Unused tokens expire at the earlier of now and the backup's time, so they are invalid even if either
            // clock is wrong.
            let end = now().min(UnixTime(contents.created));
            let directory = controller_in(dir);
            if directory.exists() { tokens::expire_unused(&directory, end).map_err(BackupError::other) } else { Ok(0) }
        })?;
        for (path, file) in outside {
            write_for_broker(dir, path, &file.bytes, file.public)?;
        }
        write_for_broker(dir, &layout.config_file, layout.config.as_bytes(), contents.config_public)?;
        as_owner(dir, || Ok(glocal_files::rename(&dir.join(RESTORING), &dir.join(RESTORED))?))?;
        Ok(revoked_tokens)
    }
}

/// Records the tenants that the restored backup lacks, and its time and order, as if the broker had just made
/// it.
fn record_backup(dir: &Path, list: &List) -> Result<()> {
    if !list.lacking.is_empty() {
        let lacking = list.lacking.iter().filter_map(|tenant| TenantId::parse(tenant).ok());
        missing_streams::note_lacking(dir, lacking).at(BackupError::Write, dir)?;
    }
    if list.is_complete() {
        glocal_files::replace(&dir.join(LAST_BACKUP_FILE), format!("{}\n", list.created).as_bytes(), SECRET)?;
    }
    let order = list.order.unwrap_or(now().0.min(list.created));
    glocal_files::replace(&dir.join(LAST_ORDER), format!("{order}\n").as_bytes(), SECRET)?;
    Ok(())
}

fn paths_in(directory: &Path) -> std::io::Result<BTreeSet<PathBuf>> {
    directory.read_dir()?.map(|entry| Ok(entry?.path())).collect()
}

fn write_unsynced(path: &Path, bytes: &[u8], is_public: bool) -> std::io::Result<()> {
    if let Some(parent) = path.parent() {
        DirBuilder::new().recursive(true).mode(SECRET_DIRECTORY).create(parent)?;
    }
    // An interrupted restore may have left a part of the file.
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    File::options()
        .write(true)
        .create_new(true)
        .mode(if is_public { PUBLIC } else { SECRET })
        .open(path)?
        .write_all(bytes)
}

/// Writes a file that the broker can read, even in a directory that root owns.
fn write_for_broker(dir: &Path, path: &Path, bytes: &[u8], is_public: bool) -> Result<()> {
    let parent = path.parent().unwrap_or(path);
    let existing = parent.ancestors().find(|directory| directory.exists()).unwrap_or(parent);
    // Root writes the file if it owns the directory, so a private file must be handed over to the broker's user.
    let owner = match other_owner(dir) {
        Some(owner) if !is_public && other_owner(existing).is_none() => Some(owner),
        _ => None,
    };
    let written = as_owner(existing, || {
        if !parent.exists() {
            make_directory(parent, PUBLIC_DIRECTORY)?;
            std::fs::set_permissions(parent, Permissions::from_mode(PUBLIC_DIRECTORY))?;
        }
        let mut draft = Draft::begin(&glocal_files::follow(path)?, SECRET)?;
        draft.set_mode(if is_public { PUBLIC } else { SECRET })?;
        if let Some((user, group)) = owner {
            std::os::unix::fs::fchown(draft.file(), Some(user), Some(group))?;
        }
        draft.write_all(bytes)?;
        Ok(draft.replace()?)
    });
    written.at(BackupError::Write, path)
}
