//! Refuses a backup whose disk is not mounted. The backup would otherwise be written to the disk below the mount point,
//! which is usually the disk that the broker uses.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use glocal_fabric::words::quoted_path;
use glocal_files::SECRET;

use crate::as_owner;
use crate::error::{BackupError, Result};

/// File in `state_dir` with the mount point of the last backup.
const LAST_DISK_FILE: &str = "last-backup-disk";

/// Fails if `directory` is below a mount point whose disk is not mounted. Mount points are taken from `/etc/fstab` and
/// from the last backup.
///
/// # Errors
/// [`BackupError::NotMounted`].
pub fn check_disk(directory: &Path, state: &Path) -> Result<()> {
    let directory = resolve_existing_prefix(directory);
    let remembered = as_owner(state, || Ok(std::fs::read_to_string(state.join(LAST_DISK_FILE)).ok()))?;
    let remembered = remembered.map(|text| PathBuf::from(text.trim_end_matches('\n')));
    let mounted = mount_points("/proc/self/mounts");
    // The list of mounts may be unreadable, so a directory at which the device changes also counts as mounted.
    let is_missing = |point: &&PathBuf| {
        directory.starts_with(point) && !mounted.contains(point) && device_root(point).as_ref() != Some(point)
    };
    // Without the list of mounts, a bind mount would look missing.
    let listed = if mounted.is_empty() { Vec::new() } else { mount_points("/etc/fstab") };
    let (point, remedy) = match (listed.iter().find(is_missing), remembered.iter().find(is_missing)) {
        (Some(point), _) => (point, "take it out of /etc/fstab".to_owned()),
        (None, Some(point)) => (point, format!("delete {}", quoted_path(&state.join(LAST_DISK_FILE)))),
        (None, None) => return Ok(()),
    };
    Err(BackupError::NotMounted { point: point.clone(), other_way: remedy })
}

/// Records the mount point of a finished backup.
pub(crate) fn remember(directory: &Path, state: &Path) -> Result<()> {
    let Some(point) = device_root(&resolve_existing_prefix(directory)).filter(|point| point.parent().is_some()) else {
        return Ok(());
    };
    let text = format!("{}\n", point.display());
    as_owner(state, || Ok(glocal_files::replace(&state.join(LAST_DISK_FILE), text.as_bytes(), SECRET)?))
}

/// Returns the highest directory on the same device as `path`.
fn device_root(path: &Path) -> Option<PathBuf> {
    let device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
    let path_device = device(path)?;
    path.ancestors().take_while(|ancestor| device(ancestor) == Some(path_device)).last().map(Path::to_owned)
}

/// Returns an absolute path in which the longest existing prefix is canonicalised.
fn resolve_existing_prefix(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let resolve = |above: &Path| Some(above.canonicalize().ok()?.join(path.strip_prefix(above).ok()?));
    path.ancestors().find_map(resolve).unwrap_or_else(|| path.clone())
}

/// Returns the second column of a table in the form of fstab(5), without the root.
fn mount_points(table: &str) -> Vec<PathBuf> {
    let text = std::fs::read_to_string(table).unwrap_or_default();
    text.lines()
        .filter(|line| !line.trim_start().starts_with('#'))
        .filter_map(|line| line.split_whitespace().nth(1))
        .filter(|point| point.starts_with('/'))
        // The table writes a space as an octal escape.
        .map(|point| PathBuf::from(point.replace("\\040", " ")))
        .filter(|point| point.parent().is_some())
        .collect()
}
