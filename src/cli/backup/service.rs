//! Saves and restores what the Debian package runs beside a broker: the nightly backup, and the forwards with their contexts.
//!
//! A restore runs as root, and an intruder at the broker may have made the backup. So it takes no path and no unit from it: only
//! plain names, and files that the broker's user may write anyway.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context as _;
use glocal_core::limits::{BACKUP_DEPTH_MAX, BACKUP_FOUND_BYTES_MAX};
use glocal_fabric::words::join;
use glocal_files::{PUBLIC, PUBLIC_DIRECTORY, SECRET, SECRET_DIRECTORY, make_directory};
use glocal_node::ops::protocol::streams::Keys;
use serde::{Deserialize, Serialize};

use super::stays_below;
use crate::installation::succeed;
use crate::owner::as_owner;

const TIMER: &str = "glocal-backup.timer";
const TIMER_KEY: &str = "/etc/glocal/backup.key";
const OPTIONS: &str = "/etc/glocal/forward";
/// Directory with the contexts of all forwards.
pub(super) const CONTEXTS: &str = "/var/lib/glocal-forward";
const UNITS: &str = "/etc/systemd/system";

/// The package's units on the machine of a backup.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Service {
    /// True if the timer was enabled, or had its key.
    has_timer: bool,
    /// True if `systemctl edit` has changed the backup's unit.
    is_timer_edited: bool,
    /// Forwards by their names.
    forwards: BTreeMap<String, Forward>,
    /// Texts of the files below [`CONTEXTS`].
    contexts: BTreeMap<PathBuf, String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Forward {
    /// Text of its file in [`OPTIONS`].
    options: String,
    is_enabled: bool,
}

impl Service {
    /// Reads the state of this machine.
    pub(super) fn gather() -> anyhow::Result<Self> {
        let is_enabled = |target: &str, unit: &str| Path::new(UNITS).join(target).join(unit).is_symlink();
        let mut forwards = BTreeMap::new();
        for (file, options) in texts_below(Path::new(OPTIONS), 0)? {
            let Some(name) = file.to_str().and_then(|name| name.strip_suffix(".conf")) else { continue };
            let is_enabled = is_enabled("multi-user.target.wants", &unit_of(name));
            forwards.insert(name.to_owned(), Forward { options, is_enabled });
        }
        let contexts = Path::new(CONTEXTS);
        Ok(Self {
            has_timer: is_enabled("timers.target.wants", TIMER) || Path::new(TIMER_KEY).exists(),
            is_timer_edited: Path::new(UNITS).join("glocal-backup.service.d").exists(),
            forwards,
            contexts: as_owner(contexts, || texts_below(contexts, BACKUP_DEPTH_MAX))?,
        })
    }

    /// Returns the state that a backup of 0.7.0 stands for. Whoever restores one wants further ones.
    pub(super) fn unknown() -> Self {
        Self { has_timer: true, ..Self::default() }
    }

    /// Returns a warning for a machine without the package.
    pub(super) fn left_out(&self) -> Option<String> {
        let names = join(self.forwards.keys().map(|name| name.escape_debug()));
        (!names.is_empty()).then(|| format!("only the Debian package's service restores the forwards {names}"))
    }

    /// Lets the timer run with `key`. Returns a line for the user, unless the old machine had no timer.
    pub(super) fn restore_timer(&self, key: &Keys) -> anyhow::Result<Option<String>> {
        if !self.has_timer {
            return Ok(None);
        }
        if !Path::new(TIMER_KEY).exists() {
            glocal_files::create(Path::new(TIMER_KEY), format!("{}\n", *key.text()).as_bytes(), SECRET)
                .context(TIMER_KEY)?;
        }
        succeed(Command::new("systemctl").args(["enable", "--now", "--quiet", TIMER]))?;
        let edit = "; the old machine had other settings, so repeat 'systemctl edit glocal-backup'";
        Ok(Some(format!("the nightly backup runs with {TIMER_KEY}{}", if self.is_timer_edited { edit } else { "" })))
    }

    /// Writes the missing files of the forwards, and starts those that were enabled. Returns a line for the user, if there are any.
    pub(super) fn restore_forwards(&self) -> anyhow::Result<Option<String>> {
        self.restore_contexts().with_context(|| format!("cannot write to {CONTEXTS}"))?;
        let mut started = Vec::new();
        for (name, Forward { options, is_enabled }) in &self.forwards {
            let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
            anyhow::ensure!(is_plain, "the forward '{}' has an unusual name", name.escape_debug());
            make_directory(Path::new(OPTIONS), PUBLIC_DIRECTORY).context(OPTIONS)?;
            write_missing(&Path::new(OPTIONS).join(format!("{name}.conf")), options, PUBLIC)?;
            if *is_enabled {
                succeed(Command::new("systemctl").args(["enable", "--now", "--quiet", "--no-block", &unit_of(name)]))?;
                started.push(name);
            }
        }
        Ok((!started.is_empty())
            .then(|| format!("these forwards run, and wait for the broker: {}", join(started.iter()))))
    }

    fn restore_contexts(&self) -> anyhow::Result<()> {
        if self.contexts.is_empty() {
            return Ok(());
        }
        let directory = Path::new(CONTEXTS);
        make_directory(directory, SECRET_DIRECTORY)?;
        succeed(Command::new("chown").arg("glocal:").arg(directory))?;
        as_owner(directory, || {
            for (path, text) in self.contexts.iter().filter(|(path, _)| stays_below(path)) {
                let file = directory.join(path);
                make_directory(file.parent().unwrap_or(directory), SECRET_DIRECTORY)?;
                write_missing(&file, text, SECRET)?;
            }
            Ok(())
        })
    }
}

fn unit_of(forward: &str) -> String {
    format!("glocal-forward@{forward}.service")
}

fn write_missing(file: &Path, text: &str, mode: u32) -> anyhow::Result<()> {
    if file.symlink_metadata().is_ok() {
        return Ok(());
    }
    glocal_files::create(file, text.as_bytes(), mode).with_context(|| format!("cannot write '{}'", file.display()))?;
    Ok(std::fs::set_permissions(file, Permissions::from_mode(mode))?)
}

/// Returns the visible files in a directory and in `depth` levels below it, by their relative paths.
fn texts_below(directory: &Path, depth: usize) -> anyhow::Result<BTreeMap<PathBuf, String>> {
    let failed = |path: &Path| format!("{} cannot be saved", path.display());
    let mut texts = BTreeMap::new();
    if !directory.exists() {
        return Ok(texts);
    }
    for entry in directory.read_dir().with_context(|| failed(directory))? {
        let name = PathBuf::from(entry.with_context(|| failed(directory))?.file_name());
        let path = directory.join(&name);
        if name.to_string_lossy().starts_with('.') {
            continue;
        }
        if path.is_dir() && depth > 0 {
            texts.extend(texts_below(&path, depth - 1)?.into_iter().map(|(below, text)| (name.join(below), text)));
        } else if path.metadata().is_ok_and(|file| file.is_file() && file.len() <= BACKUP_FOUND_BYTES_MAX) {
            let bytes = std::fs::read(&path).with_context(|| failed(&path))?;
            texts.insert(name, String::from_utf8_lossy(&bytes).into_owned());
        }
    }
    Ok(texts)
}
