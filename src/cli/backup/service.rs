//! Saves and restores what the Debian package runs beside a broker: the nightly backup, and the forwards and proxies with their files.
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
use glocal_enroll::folder::MARK;
use glocal_fabric::words::join;
use glocal_files::{PUBLIC, PUBLIC_DIRECTORY, SECRET, SECRET_DIRECTORY, make_directory};
use glocal_node::ops::protocol::streams::Keys;
use glocal_node::os::proxies::{self, SERVICE_PROXY_DIRECTORY};
use glocal_proxy::mqtt::BROKER_FILE;
use serde::{Deserialize, Serialize};

use super::stays_below;
use crate::installation::succeed;
use crate::output::complain;
use crate::owner::as_owner;

const TIMER: &str = "glocal-backup.timer";
const TIMER_KEY: &str = "/etc/glocal/backup.key";
/// Directory with the contexts of all forwards.
pub(super) const CONTEXTS: &str = "/var/lib/glocal-forward";
const UNITS: &str = "/etc/systemd/system";
const FORWARD: Template = Template { command: "forward", plural: "forwards", directory: CONTEXTS };
const PROXY: Template = Template { command: "proxy", plural: "proxies", directory: SERVICE_PROXY_DIRECTORY };

/// A unit of which there can be several instances.
#[derive(Clone, Copy)]
struct Template {
    command: &'static str,
    plural: &'static str,
    /// Directory with the files of all instances.
    directory: &'static str,
}

/// Instances by their names.
type Instances = BTreeMap<String, Instance>;
/// Texts of files by their relative paths.
type Texts = BTreeMap<PathBuf, String>;

/// The package's units on the machine of a backup.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Service {
    /// True if the timer was enabled, or had its key.
    has_timer: bool,
    /// True if `systemctl edit` has changed the backup's unit.
    is_timer_edited: bool,
    forwards: Instances,
    /// The files of the forwards.
    contexts: Texts,
    /// Backups of 0.8.0 lack these two.
    #[serde(default)]
    proxies: Instances,
    #[serde(default)]
    proxy_files: Texts,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Instance {
    /// Text of its file below `/etc/glocal`.
    options: String,
    is_enabled: bool,
}

impl Service {
    /// Reads the state of this machine.
    pub(super) fn gather() -> anyhow::Result<Self> {
        warn_of_outside_files();
        Ok(Self {
            has_timer: is_enabled("timers.target.wants", TIMER) || Path::new(TIMER_KEY).exists(),
            is_timer_edited: Path::new(UNITS).join("glocal-backup.service.d").exists(),
            forwards: FORWARD.instances()?,
            contexts: FORWARD.files()?,
            proxies: PROXY.instances()?,
            proxy_files: PROXY.files()?,
        })
    }

    /// Returns the state that a backup of 0.7.0 stands for. Whoever restores one wants further ones.
    pub(super) fn unknown() -> Self {
        Self { has_timer: true, ..Self::default() }
    }

    /// Returns a warning for a machine without the package.
    pub(super) fn left_out(&self) -> Option<String> {
        let name = |(template, instances): (Template, &Instances)| {
            let names = join(instances.keys().map(|name| name.escape_debug()));
            (!names.is_empty()).then(|| format!("the {} {names}", template.plural))
        };
        let all = Vec::from_iter([(FORWARD, &self.forwards), (PROXY, &self.proxies)].into_iter().filter_map(name));
        (!all.is_empty()).then(|| format!("only the Debian package's service restores {}", all.join(", and ")))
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

    /// Returns a line for the user, if there are any forwards.
    pub(super) fn restore_forwards(&self) -> anyhow::Result<Option<String>> {
        FORWARD.restore(&self.forwards, &self.contexts)
    }

    /// Returns a line for the user, if there are any proxies.
    pub(super) fn restore_proxies(&self) -> anyhow::Result<Option<String>> {
        PROXY.restore(&self.proxies, &self.proxy_files)
    }
}

impl Template {
    fn options(self) -> PathBuf {
        Path::new("/etc/glocal").join(self.command)
    }

    fn unit(self, name: &str) -> String {
        format!("glocal-{}@{name}.service", self.command)
    }

    fn instances(self) -> anyhow::Result<Instances> {
        let instance = |(file, options): (PathBuf, String)| {
            let name = file.to_str()?.strip_suffix(".conf")?;
            Some((
                name.to_owned(),
                Instance { options, is_enabled: is_enabled("multi-user.target.wants", &self.unit(name)) },
            ))
        };
        Ok(texts_below(&self.options(), 0)?.into_iter().filter_map(instance).collect())
    }

    fn files(self) -> anyhow::Result<Texts> {
        let directory = Path::new(self.directory);
        as_owner(directory, || texts_below(directory, BACKUP_DEPTH_MAX))
    }

    /// Writes the missing files, and starts the instances that were enabled.
    fn restore(self, instances: &Instances, files: &Texts) -> anyhow::Result<Option<String>> {
        self.restore_files(files).with_context(|| format!("cannot write to {}", self.directory))?;
        let mut started = Vec::new();
        for (name, Instance { options, is_enabled }) in instances {
            let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
            anyhow::ensure!(is_plain, "the {} '{}' has an unusual name", self.command, name.escape_debug());
            make_directory(&self.options(), PUBLIC_DIRECTORY).with_context(|| self.options().display().to_string())?;
            write_missing(&self.options().join(format!("{name}.conf")), options, PUBLIC)?;
            if *is_enabled {
                succeed(Command::new("systemctl").args([
                    "enable",
                    "--now",
                    "--quiet",
                    "--no-block",
                    &self.unit(name),
                ]))?;
                started.push(name);
            }
        }
        Ok((!started.is_empty())
            .then(|| format!("these {} run, and wait for the broker: {}", self.plural, join(started.iter()))))
    }

    fn restore_files(self, files: &Texts) -> anyhow::Result<()> {
        if files.is_empty() {
            return Ok(());
        }
        let directory = Path::new(self.directory);
        make_directory(directory, SECRET_DIRECTORY)?;
        succeed(Command::new("chown").arg("glocal:").arg(directory))?;
        as_owner(directory, || {
            for (path, text) in files.iter().filter(|(path, _)| stays_below(path)) {
                let file = directory.join(path);
                make_directory(file.parent().unwrap_or(directory), SECRET_DIRECTORY)?;
                write_missing(&file, text, SECRET)?;
            }
            Ok(())
        })
    }
}

fn is_enabled(target: &str, unit: &str) -> bool {
    Path::new(UNITS).join(target).join(unit).is_symlink()
}

/// Names the files of the package's proxies that are elsewhere. A proxy talks to strangers, so its word makes no backup read a file.
fn warn_of_outside_files() {
    let directory = Path::new(SERVICE_PROXY_DIRECTORY);
    for record in proxies::below(directory).into_iter().filter_map(|found| found.record) {
        let files = [record.logins, record.devices].into_iter().chain(record.tls.into_iter().flat_map(<[_; 2]>::from));
        for file in files.filter(|file| !file.starts_with(directory)) {
            complain(
                "warning",
                &format!("{} of a proxy is left out; move it into {SERVICE_PROXY_DIRECTORY}", file.display()),
            );
        }
    }
}

fn write_missing(file: &Path, text: &str, mode: u32) -> anyhow::Result<()> {
    if file.symlink_metadata().is_ok() {
        return Ok(());
    }
    glocal_files::create(file, text.as_bytes(), mode).with_context(|| format!("cannot write '{}'", file.display()))?;
    Ok(std::fs::set_permissions(file, Permissions::from_mode(mode))?)
}

/// Returns the visible files in a directory and in `depth` levels below it, by their relative paths.
fn texts_below(directory: &Path, depth: usize) -> anyhow::Result<Texts> {
    let failed = |path: &Path| format!("{} cannot be saved", path.display());
    let mut texts = BTreeMap::new();
    if !directory.exists() {
        return Ok(texts);
    }
    for entry in directory.read_dir().with_context(|| failed(directory))? {
        let name = PathBuf::from(entry.with_context(|| failed(directory))?.file_name());
        let path = directory.join(&name);
        let is_hidden =
            name.to_string_lossy().starts_with('.') && ![MARK, BROKER_FILE].map(Path::new).contains(&name.as_path());
        // These are the forms of a device's files that no proxy needs, and that are no text.
        let is_binary = name.extension().is_some_and(|extension| extension == "der" || extension == "p12");
        if is_hidden || is_binary {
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
