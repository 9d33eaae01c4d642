//! Collects the files of a broker for a backup: the files that its configuration names, those in `state_dir`, and all
//! below a controller's directory. The module lists only exclusions, so a backup also includes files that a later
//! release adds.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use glocal_controller::Directory;
use glocal_controller::directory::FABRIC;
use glocal_core::text::{decode, parse_hex};
use glocal_fabric::key_files::read_certificates;
use glocal_fabric::rekey::ROOT_KEY;
use glocal_protocol::backup::Inventory;
use glocal_protocol::last_backup::LAST_BACKUP_FILE;
use rustls_pki_types::CertificateDer;

use crate::contents::{Contents, Location, SavedFile};
use crate::error::{At as _, BackupError, Result};
use crate::host::Host;
use crate::limits::{BACKUP_DEPTH_MAX, BACKUP_FILES_BYTES_MAX, BACKUP_UNCONFIGURED_FILE_BYTES_MAX};
use crate::list::LIST;
use crate::{RESTORED, proxies, root_key};

/// Maximum total size of the usage records in a backup, in bytes. The newest records have priority.
const USAGE_BACKUP_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Bit of a file's mode that lets every user read it.
const WORLD_READABLE: u32 = 0o004;

/// Setting that names the file with the store's master key.
pub(crate) const MASTER_KEY_SETTING: &str = "stream_key_file";
/// Default name of that file in `state_dir`.
pub(crate) const MASTER_KEY_FILE: &str = "stream-key";
/// Files of the store. They are excluded, because the streams are saved as exports.
const STORE_FILES: [&str; 5] = ["streams.redb", "streams.log", "streams.copies", "streams.reserve", MASTER_KEY_FILE];

/// Returns the files of a broker. `backup_key` is left out.
pub(crate) fn gather(
    inventory: &Inventory,
    created: i64,
    backup_key: Option<&Path>,
    host: &dyn Host,
) -> Result<Contents> {
    let mut found = GatheredFiles::new(inventory, backup_key, host)?;
    // The controller's directory is locked, because a change of the fabric writes several files.
    let directory = found.fabric.clone().map(|fabric| Directory::new(fabric, found.state.clone()));
    let _turn = directory.as_ref().map(Directory::lock_for_change).transpose().map_err(BackupError::other)?;
    found.roots = match (&directory, path_of(inventory, "fabric_root")) {
        (Some(directory), _) => directory.all_roots().map_err(BackupError::other)?,
        (None, Some(file)) => read_certificates(file).map_err(BackupError::other)?,
        (None, None) => Vec::new(),
    };

    let paths = found.add_configured(inventory)?;
    found.walk(&found.state.clone(), None)?;
    if let Some(fabric) = found.fabric.clone() {
        found.walk(&fabric, Some(BACKUP_DEPTH_MAX))?;
    }
    found.add_proxies()?;
    found.add_usage()?;
    let bundle = parse_hex(&inventory.bundle).ok_or(BackupError::MalformedBundle)?;
    found.insert(Location::State("bundle.glocal".into()), false, bundle.into());

    let (config_public, config) = read(&inventory.config).at(BackupError::File, &inventory.config)?;
    Ok(Contents {
        id: String::new(),
        broker: inventory.node.clone(),
        fabric: inventory.fabric.clone(),
        created,
        config_name: inventory.config.file_name().unwrap_or_default().into(),
        config: decode(&config).map_err(BackupError::other)?.text,
        config_public,
        paths,
        outside: inventory.outside.clone(),
        database: inventory.database.clone(),
        tenants: inventory.tenants.clone(),
        files: found.files.into_values().collect(),
        service: None,
    })
}

/// Returns the path that a setting of the broker names.
#[must_use]
pub fn path_of<'i>(inventory: &'i Inventory, key: &str) -> Option<&'i Path> {
    inventory.paths.iter().find(|(known, _)| known == key).map(|(_, path)| path.as_path())
}

/// Returns a path without links and `..` in its directory. The file itself may be a link, as a mounted secret is.
#[must_use]
pub fn resolved(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let resolve = || Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?));
    resolve().unwrap_or(path)
}

/// The files collected so far, and the directories that determine their locations.
struct GatheredFiles<'h> {
    host: &'h dyn Host,
    state: PathBuf,
    fabric: Option<PathBuf>,
    config_directory: PathBuf,
    left_out: Vec<PathBuf>,
    /// Roots of the fabric, whose keys are left out.
    roots: Vec<CertificateDer<'static>>,
    files: BTreeMap<Location, SavedFile>,
    bytes: u64,
}

impl<'h> GatheredFiles<'h> {
    fn new(inventory: &Inventory, backup_key: Option<&Path>, host: &'h dyn Host) -> Result<Self> {
        let real = |path: &Path| path.canonicalize().at(BackupError::File, path);
        let config = resolved(&inventory.config);
        let mut left_out = vec![config.clone()];
        let others = [backup_key, path_of(inventory, MASTER_KEY_SETTING), path_of(inventory, "ready_file")];
        left_out.extend(others.into_iter().flatten().map(resolved));
        Ok(Self {
            host,
            state: real(path_of(inventory, "state_dir").ok_or(BackupError::NoStateDirectory)?)?,
            fabric: path_of(inventory, "fabric_dir").map(real).transpose()?,
            config_directory: config.parent().unwrap_or(&config).to_owned(),
            left_out,
            roots: Vec::new(),
            files: BTreeMap::new(),
            bytes: 0,
        })
    }

    /// Returns the location of a file in the backup. If both `state_dir` and the controller's directory contain it, the
    /// inner one decides. After `fabric adopt`, either can contain the other.
    fn location_of(&self, path: &Path) -> Location {
        let below = |directory: &Path| path.strip_prefix(directory).ok();
        let of_state = below(&self.state);
        let of_fabric = self.fabric.as_deref().and_then(below);
        let is_inner = |rest: &&Path| of_state.is_none_or(|other| rest.as_os_str().len() <= other.as_os_str().len());
        match (of_fabric.filter(is_inner), of_state, below(&self.config_directory)) {
            (Some(rest), ..) => Location::State(Path::new(FABRIC).join(rest)),
            (None, Some(rest), _) => Location::State(rest.to_owned()),
            (None, None, Some(rest)) => Location::Config(rest.to_owned()),
            (None, None, None) => Location::Elsewhere(path.to_owned()),
        }
    }

    /// Adds the files that the broker's settings name, and a cell's master key. Returns each setting with its location.
    fn add_configured(&mut self, inventory: &Inventory) -> Result<Vec<(String, Location)>> {
        let mut paths = Vec::new();
        for (key, path) in &inventory.paths {
            let location = match key.as_str() {
                "ready_file" => continue,
                "state_dir" => Location::State(PathBuf::new()),
                "fabric_dir" => Location::State(FABRIC.into()),
                // A restored store gets a new master key.
                MASTER_KEY_SETTING if inventory.database.is_none() => self.location_of(&resolved(path)),
                _ => self.add(&resolved(path)).map_err(|source| BackupError::SaveNamed {
                    key: key.clone(),
                    path: path.clone(),
                    source,
                })?,
            };
            paths.push((key.clone(), location));
        }
        if inventory.database.is_some() && path_of(inventory, MASTER_KEY_SETTING).is_none() {
            self.add(&self.state.join(MASTER_KEY_FILE)).map_err(BackupError::SaveMasterKey)?;
        }
        Ok(paths)
    }

    fn add(&mut self, path: &Path) -> std::io::Result<Location> {
        let (public, bytes) = read(path)?;
        let place = self.location_of(path);
        self.insert(place.clone(), public, bytes);
        Ok(place)
    }

    fn insert(&mut self, place: Location, public: bool, bytes: Bytes) {
        self.bytes += bytes.len() as u64;
        self.files.insert(place.clone(), SavedFile { place, public, length: bytes.len(), bytes });
    }

    /// Adds the files of a directory. With a `depth`, also descends that many levels into subdirectories.
    fn walk(&mut self, directory: &Path, depth: Option<usize>) -> Result<()> {
        let Some(entries) = unless_deleted(directory.read_dir(), directory)? else { return Ok(()) };
        for entry in entries {
            let path = entry.at(BackupError::File, directory)?.path();
            let Some(metadata) = unless_deleted(path.metadata(), &path)? else { continue };
            if metadata.is_dir() {
                let Some(depth) = depth else { continue };
                if !self.belongs_to_fabric(&path) {
                    continue;
                }
                if depth == 0 {
                    return Err(BackupError::TooDeep(path));
                }
                self.walk(&path, Some(depth - 1))?;
            } else if metadata.is_file() && !is_transient(&path, depth.is_none()) && !self.left_out.contains(&path) {
                self.add_unconfigured(&path, metadata.len())?;
            }
        }
        Ok(())
    }

    /// Adds the files of the proxies. Missing proxy files cause only a warning, so that the streams are still backed
    /// up.
    fn add_proxies(&mut self) -> Result<()> {
        for proxy in proxies::all(&self.state) {
            let proxy = match proxy {
                Ok(proxy) => proxy,
                Err(name) => {
                    self.host.warn(&format!("the proxy {name} is left out: its folders cannot be read"));
                    continue;
                }
            };
            self.insert(Location::State(proxy.record.0), true, proxy.record.1.into());
            for (file, place) in proxy.files {
                match read(&file) {
                    Ok((_, bytes)) if root_key::is_in_file(&file, &bytes, &self.roots) => {}
                    Ok((_, bytes)) => self.insert(Location::State(place), false, bytes),
                    Err(error) => self.host.warn(&format!(
                        "the proxy {} is saved without {}: {error}",
                        proxy.name,
                        file.display()
                    )),
                }
                if self.bytes >= BACKUP_FILES_BYTES_MAX {
                    return Err(BackupError::ProxyTooLarge(proxy.name));
                }
            }
        }
        Ok(())
    }

    /// Adds the usage records, newest first, up to a size limit. Years of records must not make a backup fail.
    fn add_usage(&mut self) -> Result<()> {
        let mut files = Vec::new();
        let mut directories = vec![self.state.join(glocal_node::usage::DIRECTORY)];
        while let Some(directory) = directories.pop() {
            for entry in unless_deleted(directory.read_dir(), &directory)?.into_iter().flatten() {
                let entry = entry.at(BackupError::File, &directory)?;
                let Some(metadata) = unless_deleted(entry.metadata(), &entry.path())? else { continue };
                if metadata.is_dir() {
                    directories.push(entry.path());
                } else if !is_transient(&entry.path(), false) {
                    files.push((entry.file_name(), entry.path(), metadata.len()));
                }
            }
        }
        files.sort_unstable();
        let limit = self.bytes + USAGE_BACKUP_BYTES_MAX;
        for (name, path, length) in files.into_iter().rev() {
            if self.bytes + length > limit {
                self.host.note(&format!(
                    "the records of usage up to {} are left out, because of their size",
                    name.display()
                ));
                break;
            }
            self.add_unconfigured(&path, length)?;
        }
        Ok(())
    }

    /// Returns false for a subdirectory of the controller's directory that is hidden, holds a broker's state or a
    /// backup, or links to an ancestor.
    fn belongs_to_fabric(&self, directory: &Path) -> bool {
        let leads_back = |target: PathBuf| self.fabric.as_ref().is_some_and(|fabric| fabric.starts_with(target));
        let is_hidden = directory.file_name().is_some_and(|name| name.to_string_lossy().starts_with('.'));
        let is_foreign =
            directory == self.state || directory.ends_with("streams.values") || directory.join(LIST).exists();
        !(is_hidden || is_foreign || directory.canonicalize().is_ok_and(leads_back))
    }

    /// Adds a file that no setting names, unless it is too large or holds a stray copy of a root's private key.
    fn add_unconfigured(&mut self, path: &Path, length: u64) -> Result<()> {
        if length > BACKUP_UNCONFIGURED_FILE_BYTES_MAX {
            self.host.warn(&format!("{} is left out: it is too large for a file of a broker", path.display()));
            return Ok(());
        }
        let Some((public, bytes)) = unless_deleted(read(path), path)? else { return Ok(()) };
        let place = self.location_of(path);
        let is_beside_root =
            matches!(&place, Location::State(path) if path.starts_with(Path::new(FABRIC).join("root")));
        // A key in the root's directory may belong to the next root of a rekey.
        let is_key = || String::from_utf8_lossy(&bytes).contains("PRIVATE KEY");
        // A link shows that the operator has moved the key to another place.
        if place == Location::State(Path::new(FABRIC).join(ROOT_KEY)) && !path.is_symlink() {
            self.host.note(&format!("the backup has the root's key; move {} away to keep it out", path.display()));
            self.insert(place, false, bytes);
        } else if root_key::is_in_file(path, &bytes, &self.roots) || (is_beside_root && is_key()) {
            self.host.note(&format!("{} is left out: a root's key belongs offline", path.display()));
        } else {
            self.insert(place, public, bytes);
        }
        if self.bytes >= BACKUP_FILES_BYTES_MAX {
            return Err(BackupError::FilesTooLarge);
        }
        Ok(())
    }
}

/// Returns true for stores, logs, locks and drafts, and for the files in `state_dir` that record this machine's
/// history.
fn is_transient(path: &Path, is_in_state: bool) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let is_of_store = STORE_FILES.contains(&name.strip_suffix(".draft").unwrap_or(&name));
    let is_local =
        name.ends_with(".log") || name.starts_with(LAST_BACKUP_FILE) || [RESTORED, "no-store"].contains(&&*name);
    is_of_store || name.starts_with('.') || name.starts_with("broker.log") || (is_in_state && is_local)
}

/// Reads a file. Returns true if it is world-readable, and its contents.
fn read(path: &Path) -> std::io::Result<(bool, Bytes)> {
    let mut file = std::fs::File::open(path)?;
    let is_public = file.metadata()?.permissions().mode() & WORLD_READABLE != 0;
    let bytes = glocal_files::read_start(&mut file, BACKUP_FILES_BYTES_MAX)?;
    Ok((is_public, bytes.into()))
}

/// Returns `None` for a file that the running broker has deleted meanwhile.
fn unless_deleted<T>(result: std::io::Result<T>, path: &Path) -> Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some).at(BackupError::Save, path),
    }
}
