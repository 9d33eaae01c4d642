//! Checks and fills the directory into which a backup is restored, so that an interrupted restore can be continued.
//!
//! The file `restoring` has the backup's id from the first write until the last one. No broker starts meanwhile, so no import can delete a
//! message that was acknowledged to a client. The streams come first: only after them is a piped backup known to be sound, and until then
//! the store is all that must be undone.

use std::collections::BTreeSet;
use std::fs::{DirBuilder, File, Permissions};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow};
use glocal_controller::directory::{FABRIC, tokens};
use glocal_core::name::TenantId;
use glocal_core::time::UnixTime;
use glocal_fabric::apply::now;
use glocal_files::{Draft, PUBLIC, PUBLIC_DIRECTORY, SECRET, SECRET_DIRECTORY, make_directory};
use glocal_node::config::Config;
use glocal_node::os::last_backup::LAST_BACKUP_FILE;
use glocal_node::os::state::{self, StateLock};
use glocal_node::streams::missing_streams;

use super::RESTORED;
use super::contents::{Contents, Location};
use super::layout::{Layout, has_bytes};
use super::list::List;
use super::marks::LAST_ORDER;
use crate::failure::with_hint;
use crate::installation::{Installation, RESTORING, quoted};
use crate::owner::{as_owner, other_owner};

/// Files that show that a broker has run in a directory, or has a fabric there.
const SIGNS_OF_USE: [&str; 5] = [INCARNATION, "streams.redb", "streams.log", "streams.values", FABRIC];
const INCARNATION: &str = "incarnation";

/// State of the directory before a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    Empty,
    /// A restore of the same backup was interrupted.
    Begun,
    /// The same backup was restored, and no broker has started since.
    Finished,
}

/// Returns the state of the directory. Refuses one in which the restore would replace anything.
pub(super) fn examine(
    installation: &Installation,
    contents: &Contents,
    layout: &Layout<'_>,
) -> anyhow::Result<Progress> {
    let dir = &installation.dir;
    if dir.join(RESTORING).exists() {
        if has_bytes(&dir.join(RESTORING), marker(contents).as_bytes()) {
            return Ok(Progress::Begun);
        }
        let error = anyhow!("'{}' has the unfinished restore of another backup", dir.display());
        return Err(with_hint(error, "repeat that restore, or delete the directory"));
    }
    let incarnation = contents.file(&Location::State(INCARNATION.into()));
    let has_not_started = incarnation.is_some_and(|file| has_bytes(&dir.join(INCARNATION), &file.bytes));
    if has_not_started && has_bytes(&dir.join(RESTORED), marker(contents).as_bytes()) {
        return Ok(Progress::Finished);
    }
    let files = layout.files.iter().map(|(path, file)| (path, &*file.bytes));
    let mut files = [(&layout.config_file, layout.config.as_bytes())].into_iter().chain(files);
    let differing = files.find(|(path, bytes)| path.symlink_metadata().is_ok() && !has_bytes(path, bytes));
    let used = SIGNS_OF_USE.iter().map(|name| dir.join(name)).find(|path| path.symlink_metadata().is_ok());
    if let Some(obstacle) = used.or(differing.map(|(path, _)| path.clone())) {
        return Err(occupied(installation, contents, layout, &obstacle));
    }
    let needs_key = !contents.tenants.is_empty() && !layout.master_key.exists();
    if needs_key && layout.master_key.parent() != Some(dir) {
        let file = quoted(&layout.master_key);
        return Err(with_hint(
            anyhow!("the configuration names the master key {file}, which is missing; nothing was changed"),
            format!("any new key will do: write 'openssl rand -hex 32' to {file}, with mode 600 for the broker's user"),
        ));
    }
    Ok(Progress::Empty)
}

/// Returns the error for a directory that is in use.
fn occupied(installation: &Installation, contents: &Contents, layout: &Layout<'_>, obstacle: &Path) -> anyhow::Error {
    let Ok(config) = Config::load(&layout.config_file, &[], []).map(|loaded| loaded.config) else {
        let error = anyhow!("'{}' exists, and a restore replaces nothing", obstacle.display());
        return with_hint(error, "move it away, or pass another --dir");
    };
    let root = contents.place_of("fabric_root").and_then(|place| contents.file(place));
    let has_other_root =
        config.fabric_root.exists() && root.is_some_and(|root| !has_bytes(&config.fabric_root, &root.bytes));
    let whose = if has_other_root { " of another fabric, or with another root" } else { "" };
    let Contents { broker, fabric, .. } = contents;
    let error = anyhow!(
        "'{}' already has the broker {}{whose}; the backup is of {broker} in the fabric '{fabric}'; nothing was changed",
        installation.dir.display(),
        config.node
    );
    let config_too = if layout.config_file.starts_with(&installation.dir) {
        String::new()
    } else {
        format!(" and {}", quoted(&layout.config_file))
    };
    with_hint(error, format!("pass another --dir; or stop that broker, and move its directory{config_too} away"))
}

fn marker(contents: &Contents) -> String {
    format!("{}\n", contents.id)
}

/// A locked directory with an unfinished restore.
pub(super) struct Target<'a> {
    installation: &'a Installation,
    contents: &'a Contents,
    layout: &'a Layout<'a>,
    /// Names in the directory before this command. `None` if it continues an earlier one.
    earlier: Option<BTreeSet<PathBuf>>,
    is_new_directory: bool,
    _lock: StateLock,
}

impl<'a> Target<'a> {
    /// Makes and marks the directory. Returns `None` if the restore is finished already.
    pub(super) fn begin(
        installation: &'a Installation,
        contents: &'a Contents,
        layout: &'a Layout<'a>,
    ) -> anyhow::Result<Option<Self>> {
        if examine(installation, contents, layout)? == Progress::Finished {
            return Ok(None);
        }
        let is_new_directory = !installation.dir.exists();
        installation.create()?;
        let lock = installation.as_owner(|| Ok(state::prepare(&installation.dir)?));
        let lock = lock.context("the directory cannot be locked for the restore")?;
        // Another restore may have run meanwhile.
        let earlier = match examine(installation, contents, layout)? {
            Progress::Finished => return Ok(None),
            Progress::Begun => None,
            Progress::Empty => Some(names_in(&installation.dir)?),
        };
        let marked = installation.as_owner(|| {
            Ok(glocal_files::replace(&installation.dir.join(RESTORING), marker(contents).as_bytes(), SECRET)?)
        });
        marked.with_context(|| format!("cannot write to '{}'", installation.dir.display()))?;
        Ok(Some(Self { installation, contents, layout, earlier, is_new_directory, _lock: lock }))
    }

    /// Deletes what this command has written, before [`Self::finish`]. The work of an earlier command stays.
    pub(super) fn undo(self) -> anyhow::Result<()> {
        let Some(earlier) = &self.earlier else { return Ok(()) };
        let dir = &self.installation.dir;
        self.installation.as_owner(|| {
            let is_of_store = |path: &&PathBuf| {
                **path == self.layout.master_key
                    || path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("streams."))
            };
            for path in names_in(dir)?.difference(earlier).filter(is_of_store) {
                if path.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) }?;
            }
            Ok(glocal_files::remove(&dir.join(RESTORING))?)
        })?;
        if self.is_new_directory {
            // It stays if anybody else has put a file there.
            let _ = std::fs::remove_dir(dir);
        }
        Ok(())
    }

    /// Writes all files, and lets the broker start. Returns the number of tokens that it has ended.
    pub(super) fn finish(self, list: &List) -> anyhow::Result<usize> {
        let Self { installation, contents, layout, .. } = self;
        let dir = &installation.dir;
        let (inside, outside): (Vec<_>, Vec<_>) = layout.files.iter().partition(|(path, _)| path.starts_with(dir));
        let ended = installation.as_owner(|| {
            for (path, file) in inside {
                write_unsynced(path, &file.bytes, file.public).with_context(|| cannot_write(path))?;
            }
            // A sync for each file would take minutes at a controller with many clients.
            rustix::fs::syncfs(File::open(dir)?).with_context(|| cannot_write(dir))?;
            if !list.lacking.is_empty() {
                let lacking = list.lacking.iter().filter_map(|tenant| TenantId::parse(tenant).ok());
                missing_streams::note_lacking(dir, lacking).with_context(|| cannot_write(dir))?;
            }
            if list.is_whole() {
                glocal_files::replace(&dir.join(LAST_BACKUP_FILE), format!("{}\n", list.created).as_bytes(), SECRET)?;
            }
            let order = list.order.unwrap_or(now().0.min(list.created));
            glocal_files::replace(&dir.join(LAST_ORDER), format!("{order}\n").as_bytes(), SECRET)?;
            // Open tokens end at the earlier of now and the backup's time, so they have ended even if either clock is wrong.
            let end = now().min(UnixTime(contents.created));
            let directory = installation.directory();
            Ok(if directory.exists() { tokens::end_open(&directory, end)? } else { 0 })
        })?;
        for (path, file) in outside {
            write_for_broker(installation, path, &file.bytes, file.public)?;
        }
        write_for_broker(installation, &layout.config_file, layout.config.as_bytes(), contents.config_public)?;
        installation.as_owner(|| Ok(glocal_files::rename(&dir.join(RESTORING), &dir.join(RESTORED))?))?;
        Ok(ended)
    }
}

fn names_in(directory: &Path) -> std::io::Result<BTreeSet<PathBuf>> {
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

/// Writes a file that the broker can read, also in a directory of root.
fn write_for_broker(installation: &Installation, path: &Path, bytes: &[u8], is_public: bool) -> anyhow::Result<()> {
    let parent = path.parent().unwrap_or(path);
    let existing = parent.ancestors().find(|directory| directory.exists()).unwrap_or(parent);
    let owner = other_owner(&installation.dir).filter(|_| !is_public && other_owner(existing).is_none());
    let written = as_owner(existing, || {
        if !parent.exists() {
            make_directory(parent, PUBLIC_DIRECTORY)?;
            std::fs::set_permissions(parent, Permissions::from_mode(PUBLIC_DIRECTORY))?;
        }
        let mut draft = Draft::begin(path, SECRET)?;
        draft.set_mode(if is_public { PUBLIC } else { SECRET })?;
        if let Some((user, group)) = owner {
            std::os::unix::fs::fchown(draft.file(), Some(user), Some(group))?;
        }
        draft.write_all(bytes)?;
        Ok(draft.replace()?)
    });
    written.with_context(|| cannot_write(path))
}

fn cannot_write(path: &Path) -> String {
    format!("cannot write '{}'", path.display())
}
