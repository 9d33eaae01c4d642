//! Saves and restores the systemd units that the Debian package runs beside a broker: the nightly backup, and the
//! forwards and proxies with their files.
//!
//! A restore runs as root, and an intruder at the broker may have made the backup. The restore therefore trusts no
//! absolute path and no unit file from the backup. It uses only plain names, and files that it writes as the user of
//! their service.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use glocal_enroll::folder::MARK;
use glocal_fabric::words::join;
use glocal_files::{PUBLIC, PUBLIC_DIRECTORY, SECRET, SECRET_DIRECTORY, make_directory};
use glocal_node::context::home::Keys;
use glocal_os::owner::other_owner;
use glocal_protocol::proxies::{self, SERVICE_PROXY_DIRECTORY};
use glocal_proxy::mqtt::BROKER_FILE;
use serde::{Deserialize, Serialize};

use crate::error::{At as _, BackupError, Result};
use crate::host::Host;
use crate::limits::{BACKUP_DEPTH_MAX, BACKUP_UNCONFIGURED_FILE_BYTES_MAX};
use crate::{as_owner, stays_below};

const TIMER: &str = "glocal-backup.timer";
const TIMER_KEY: &str = "/etc/glocal/backup.key";
/// Directory with the contexts of all forwards.
pub const CONTEXTS: &str = "/var/lib/glocal-forward";
const UNIT_DIRECTORY: &str = "/etc/systemd/system";
const FORWARD: Template = Template { command: "forward", plural: "forwards", directory: CONTEXTS };
const PROXY: Template = Template { command: "proxy", plural: "proxies", directory: SERVICE_PROXY_DIRECTORY };

/// A systemd template unit, which can have several instances.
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
pub(crate) struct Service {
    /// True if the timer was enabled, or had its key.
    has_timer: bool,
    /// True if `systemctl edit` has changed the backup's unit.
    is_timer_edited: bool,
    forwards: Instances,
    /// The files of the forwards.
    contexts: Texts,
    /// Early backups lack this field and `proxy_files`.
    #[serde(default)]
    proxies: Instances,
    #[serde(default)]
    proxy_files: Texts,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Instance {
    /// Contents of the instance's options file below `/etc/glocal`.
    options: String,
    is_enabled: bool,
}

impl Service {
    /// Reads the state of this machine.
    pub(crate) fn gather(host: &dyn Host) -> Result<Self> {
        warn_of_outside_files(host);
        Ok(Self {
            has_timer: is_enabled("timers.target.wants", TIMER) || Path::new(TIMER_KEY).exists(),
            is_timer_edited: Path::new(UNIT_DIRECTORY).join("glocal-backup.service.d").exists(),
            forwards: FORWARD.instances()?,
            contexts: FORWARD.files()?,
            proxies: PROXY.instances()?,
            proxy_files: PROXY.files()?,
        })
    }

    /// Returns the state to assume for a backup that lacks it. It enables the timer, because an operator who
    /// restores a backup will want further backups.
    fn unknown() -> Self {
        Self { has_timer: true, ..Self::default() }
    }

    /// Returns a warning for a machine without the package.
    fn missing_package_warning(&self) -> Option<String> {
        let mut kinds = Vec::new();
        for (template, instances) in [(FORWARD, &self.forwards), (PROXY, &self.proxies)] {
            let names = join(instances.keys().map(|name| name.escape_debug()));
            if !names.is_empty() {
                kinds.push(format!("the {} {names}", template.plural));
            }
        }
        if kinds.is_empty() {
            return None;
        }
        Some(format!("only the Debian package's service restores {}", kinds.join(", and ")))
    }

    /// Enables the backup timer with `key`. Returns a line for the user, unless the old machine had no timer.
    fn restore_timer(&self, key: &Keys, host: &dyn Host) -> Result<Option<String>> {
        if !self.has_timer {
            return Ok(None);
        }
        if !Path::new(TIMER_KEY).exists() {
            glocal_files::create(Path::new(TIMER_KEY), format!("{}\n", *key.text()).as_bytes(), SECRET)
                .at(BackupError::File, Path::new(TIMER_KEY))?;
        }
        host.run("systemctl", &["enable", "--now", "--quiet", TIMER])?;
        let edit = "; the old machine had other settings, so repeat 'systemctl edit glocal-backup'";
        Ok(Some(format!("the nightly backup runs with {TIMER_KEY}{}", if self.is_timer_edited { edit } else { "" })))
    }
}

/// Result of a restore for the timer, the forwards and the proxies. The broker can start without them.
#[derive(Debug, Default)]
pub struct Units {
    /// A line for each kind of unit that runs again.
    pub lines: Vec<String>,
    /// A line for each kind of unit that could not be restored.
    pub warnings: Vec<String>,
}

impl Units {
    /// Restores the units of a backup. `is_service` is true if the broker is the Debian package's service.
    pub(crate) fn restore(saved: Option<Service>, is_service: bool, key: &Keys, host: &dyn Host) -> Self {
        let service = saved.unwrap_or_else(Service::unknown);
        if !is_service {
            return Self { lines: Vec::new(), warnings: Vec::from_iter(service.missing_package_warning()) };
        }
        let mut units = Self::default();
        for (what, result) in [
            ("nightly backup", service.restore_timer(key, host)),
            ("forwards", FORWARD.restore(&service.forwards, &service.contexts, host)),
            ("proxies", PROXY.restore(&service.proxies, &service.proxy_files, host)),
        ] {
            match result {
                Ok(line) => units.lines.extend(line),
                Err(error) => {
                    let cause = error.with_causes();
                    units.warnings.push(format!("the {what} may not run: {cause}; repeat this restore"));
                }
            }
        }
        units
    }
}

impl Template {
    fn options_directory(self) -> PathBuf {
        Path::new("/etc/glocal").join(self.command)
    }

    fn unit(self, name: &str) -> String {
        format!("glocal-{}@{name}.service", self.command)
    }

    /// Reads the instances on this machine. Each has a file `<name>.conf` with its options.
    fn instances(self) -> Result<Instances> {
        let instance = |(file, options): (PathBuf, String)| {
            let name = file.to_str()?.strip_suffix(".conf")?;
            Some((
                name.to_owned(),
                Instance { options, is_enabled: is_enabled("multi-user.target.wants", &self.unit(name)) },
            ))
        };
        Ok(texts_below(&self.options_directory(), 0)?.into_iter().filter_map(instance).collect())
    }

    fn files(self) -> Result<Texts> {
        let directory = Path::new(self.directory);
        as_owner(directory, || texts_below(directory, BACKUP_DEPTH_MAX))
    }

    /// Writes the missing files, and starts the instances that were enabled. Returns a line for the user, if there are
    /// any.
    fn restore(self, instances: &Instances, files: &Texts, host: &dyn Host) -> Result<Option<String>> {
        self.restore_files(files, host).map_err(|error| BackupError::UnitFiles(self.directory, error.into()))?;
        let mut started = Vec::new();
        for (name, Instance { options, is_enabled }) in instances {
            let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
            if !is_plain {
                return Err(BackupError::UnitName { command: self.command, name: name.clone() });
            }
            make_directory(&self.options_directory(), PUBLIC_DIRECTORY)
                .at(BackupError::File, &self.options_directory())?;
            write_missing(&self.options_directory().join(format!("{name}.conf")), options, PUBLIC)?;
            if *is_enabled {
                host.run("systemctl", &["enable", "--now", "--quiet", "--no-block", &self.unit(name)])?;
                started.push(name);
            }
        }
        if started.is_empty() {
            return Ok(None);
        }
        Ok(Some(format!("these {} run, and wait for the broker: {}", self.plural, join(started.iter()))))
    }

    fn restore_files(self, files: &Texts, host: &dyn Host) -> Result<()> {
        if files.is_empty() {
            return Ok(());
        }
        let directory = Path::new(self.directory);
        make_directory(directory, SECRET_DIRECTORY)?;
        // After an upgrade, the service may still run as the broker's user, who then owns the directory.
        if other_owner(directory).is_none() {
            host.run("chown", &[&format!("glocal-{}:", self.command), self.directory])?;
        }
        as_owner(directory, || {
            for (path, text) in files.iter().filter(|(path, _)| stays_below(path)) {
                let file = directory.join(path);
                make_directory(file.parent().unwrap_or(directory), SECRET_DIRECTORY)?;
                write_missing(&file, text, SECRET)?;
            }
            // The broker must also report a proxy that does not start after the restore.
            if self.directory == SERVICE_PROXY_DIRECTORY {
                proxies::share_directory(directory)?;
            }
            Ok(())
        })
    }
}

fn is_enabled(target: &str, unit: &str) -> bool {
    Path::new(UNIT_DIRECTORY).join(target).join(unit).is_symlink()
}

/// Warns about proxy files outside the package's directory. A proxy is exposed to untrusted clients, so a backup never
/// reads a file only because a proxy's record names it.
fn warn_of_outside_files(host: &dyn Host) {
    let directory = Path::new(SERVICE_PROXY_DIRECTORY);
    for record in proxies::records_in(directory).into_iter().filter_map(|found| found.record) {
        let files = [record.logins, record.devices].into_iter().chain(record.tls.into_iter().flat_map(<[_; 2]>::from));
        for file in files.filter(|file| !file.starts_with(directory)) {
            host.warn(&format!("{} of a proxy is left out; move it into {SERVICE_PROXY_DIRECTORY}", file.display()));
        }
    }
}

/// Creates a file with exactly this `mode`, unless the path exists.
fn write_missing(file: &Path, text: &str, mode: u32) -> Result<()> {
    if file.symlink_metadata().is_ok() {
        return Ok(());
    }
    glocal_files::create(file, text.as_bytes(), mode).at(BackupError::Write, file)?;
    Ok(std::fs::set_permissions(file, Permissions::from_mode(mode))?)
}

/// Returns the visible files in a directory and in `depth` levels below it, by their relative paths.
fn texts_below(directory: &Path, depth: usize) -> Result<Texts> {
    let mut texts = BTreeMap::new();
    if !directory.exists() {
        return Ok(texts);
    }
    for entry in directory.read_dir().at(BackupError::Save, directory)? {
        let name = PathBuf::from(entry.at(BackupError::Save, directory)?.file_name());
        let path = directory.join(&name);
        let is_hidden =
            name.to_string_lossy().starts_with('.') && ![MARK, BROKER_FILE].map(Path::new).contains(&name.as_path());
        // These binary formats of a device's files cannot be stored as text, and no proxy needs them.
        let is_binary = name.extension().is_some_and(|extension| extension == "der" || extension == "p12");
        if is_hidden || is_binary {
            continue;
        }
        if path.is_dir() && depth > 0 {
            texts.extend(texts_below(&path, depth - 1)?.into_iter().map(|(below, text)| (name.join(below), text)));
        } else if path.metadata().is_ok_and(|file| file.is_file() && file.len() <= BACKUP_UNCONFIGURED_FILE_BYTES_MAX) {
            let bytes = std::fs::read(&path).at(BackupError::Save, &path)?;
            texts.insert(name, String::from_utf8_lossy(&bytes).into_owned());
        }
    }
    Ok(texts)
}
