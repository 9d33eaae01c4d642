//! Chooses where a restore puts a backup's files on the new machine, and adapts the paths in the configuration.
//!
//! A restore writes only into the broker's directory and beside the configuration file. A backup of the Debian
//! package's service can therefore be restored in a container, and vice versa. Only settings whose paths would lead
//! elsewhere are rewritten.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use glocal_config::{self, KEYS};
use glocal_core::text::hex;
use toml_edit::{DocumentMut, Item, TableLike};

use crate::contents::{Contents, Location, SavedFile};
use crate::error::{BackupError, Result};
use crate::gather::{MASTER_KEY_FILE, MASTER_KEY_SETTING};

/// Subdirectory for the configuration's files, if the configuration is in `state_dir`. Both may have a `bundle.glocal`.
const CONFIG_FILES: &str = "config";
/// Number of hash bytes in the prefix that keeps file names distinct.
const NAME_HASH_BYTES: usize = 4;

/// Destinations of a backup's files.
pub struct Layout<'c> {
    /// Each file to write, with its path.
    pub(crate) files: Vec<(PathBuf, &'c SavedFile)>,
    /// Destination of the configuration file.
    pub config_file: PathBuf,
    pub(crate) config: String,
    /// Settings whose paths have changed, with their new paths.
    pub moved: BTreeMap<String, PathBuf>,
    pub(crate) master_key: PathBuf,
}

impl<'c> Layout<'c> {
    /// Computes the layout for a `state_dir` and a configuration file. Both paths must be absolute.
    ///
    /// # Errors
    /// The configuration is malformed, or cannot name a new path.
    pub fn new(contents: &'c Contents, state: &Path, config_file: PathBuf) -> Result<Self> {
        let config_directory = config_file.parent().ok_or(BackupError::NoConfigDirectory)?;
        let beside = if config_directory == state { state.join(CONFIG_FILES) } else { config_directory.to_owned() };
        let path_of = |place: &Location| match place {
            Location::State(path) => state.join(path),
            Location::Config(path) => beside.join(path),
            // An identical file stays in place, because another application may provide and renew it.
            Location::Elsewhere(path) if contents.file(place).is_none_or(|file| has_bytes(path, &file.bytes)) => {
                path.clone()
            }
            Location::Elsewhere(path) => beside.join(unique_name(path)),
        };
        // A file that stays in place is not written.
        let files = contents
            .files
            .iter()
            .map(|file| (path_of(&file.place), file))
            .filter(|(path, file)| file.place != Location::Elsewhere(path.clone()))
            .collect();

        // Rewrite only the settings that would not lead to the restored paths.
        let named = glocal_config::named(&contents.config, &config_file, &[], []).map_err(BackupError::other)?;
        let configured: BTreeMap<_, _> = named.paths.into_iter().collect();
        let restored = contents.paths.iter().map(|(key, place)| (key.clone(), path_of(place)));
        let moved: BTreeMap<_, _> = restored.filter(|(key, path)| configured.get(key) != Some(path)).collect();
        let config = set_paths(&contents.config, &config_file, config_directory, &moved)?;
        let master_key = match contents.location_of(MASTER_KEY_SETTING) {
            Some(place) => path_of(place),
            None => state.join(MASTER_KEY_FILE),
        };
        Ok(Self { files, config_file, config, moved, master_key })
    }
}

/// Returns the configuration `text` with each setting of `paths` set to its path.
fn set_paths(
    text: &str,
    config_file: &Path,
    config_directory: &Path,
    paths: &BTreeMap<String, PathBuf>,
) -> Result<String> {
    let set = if glocal_settings::has_pairs(config_file) { set_in_pairs } else { set_in_toml };
    let mut config = text.to_owned();
    for (key, path) in paths {
        // A relative path lets the directory be moved.
        let relative = path.strip_prefix(config_directory).unwrap_or(path);
        let value = if relative.as_os_str().is_empty() { ".".to_owned() } else { relative.display().to_string() };
        config = set(&config, key, &value).ok_or_else(|| BackupError::Unsettable(key.clone()))?;
    }
    Ok(config)
}

/// Returns true if a file exists with this content.
pub(crate) fn has_bytes(path: &Path, bytes: &[u8]) -> bool {
    let has_length = path.metadata().is_ok_and(|metadata| metadata.is_file() && metadata.len() == bytes.len() as u64);
    has_length && std::fs::read(path).is_ok_and(|found| found == bytes)
}

/// Returns a file's name with a hash of its path as a prefix, because files in two directories may have the same name.
fn unique_name(path: &Path) -> String {
    let hash = glocal_pki::sha256(path.as_os_str().as_encoded_bytes());
    format!(
        "{}-{}",
        hex(hash.get(..NAME_HASH_BYTES).unwrap_or_default()),
        path.file_name().unwrap_or_default().display()
    )
}

/// For a setting `NAME_file`, returns the setting `NAME`, if that exists. A configuration may have only one of the two.
fn inline_setting_of(key: &str) -> Option<&'static str> {
    KEYS.iter().map(|known| known.name).find(|name| key.strip_suffix("_file") == Some(name))
}

/// Sets a dotted key in a TOML document. Returns `None` if the document is malformed, or lacks the parent table.
fn set_in_toml(text: &str, key: &str, value: &str) -> Option<String> {
    let mut document: DocumentMut = text.parse().ok()?;
    let mut steps: Vec<_> = key.split('.').collect();
    let last = steps.pop()?;
    let mut item = document.as_item_mut();
    for step in steps {
        item = match step.parse::<usize>() {
            Ok(index) => item.get_mut(index)?,
            Err(_) => item.get_mut(step)?,
        };
    }
    let table: &mut dyn TableLike = item.as_table_like_mut()?;
    if let Some(other) = inline_setting_of(key) {
        table.remove(other);
    }
    // An assignment keeps the comment above the key.
    *table.entry(last).or_insert(Item::None) = toml_edit::value(value);
    Some(document.to_string())
}

/// Sets a key in a `key=value` file. It goes first, because keys before the first section belong to the broker. Returns
/// `None` for a value with a line end, a backslash or a quote, which cannot be written safely.
fn set_in_pairs(text: &str, key: &str, value: &str) -> Option<String> {
    let is_of_key = |line: &str| {
        let name = line.trim_start().split(['=', ':', ' ', '\t']).next();
        name == Some(key) || name == inline_setting_of(key)
    };
    if value.contains(['\n', '\\', '"']) {
        return None;
    }
    let rest: String = text.split_inclusive('\n').filter(|line| !is_of_key(line)).collect();
    Some(format!("{key}=\"{value}\"\n{rest}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contents::tests::with_files;

    /// Returns the new configuration of a broker with these paths, after it has checked that each one leads to its
    /// file.
    fn restored(config: &str, paths: &[(&str, Location)], state: &str, file: &str) -> String {
        let places: Vec<_> = paths.iter().map(|(_, place)| place.clone()).collect();
        let paths = paths.iter().map(|(key, place)| ((*key).to_owned(), place.clone())).collect();
        let contents = Contents { config: config.to_owned(), paths, ..with_files(&places) };
        let layout = Layout::new(&contents, Path::new(state), file.into()).unwrap();
        let named = glocal_config::named(&layout.config, Path::new(file), &[], []).unwrap().paths;
        for ((key, _), (path, _)) in contents.paths.iter().zip(&layout.files) {
            assert!(named.contains(&(key.clone(), path.clone())), "{key} in {}", layout.config);
            assert!(path.starts_with(state) || path.starts_with(Path::new(file).parent().unwrap()), "{key}");
        }
        layout.config
    }

    #[test]
    fn the_service_moves_into_one_directory_and_back() {
        let paths = [("state_dir", Location::State("".into())), ("node_key_file", Location::State("node.key".into()))];
        let service = "# Mine.\nstate_dir = \"/var/lib/glocal/.\"\nnode_key_file = \"/var/lib/glocal/node.key\"\n";
        assert_eq!(restored(service, &paths, "/var/lib/glocal", "/etc/glocal/node.toml"), service);
        let moved = restored(service, &paths, "/data", "/data/node.toml");
        assert_eq!(moved, "# Mine.\nstate_dir = \".\"\nnode_key_file = \"node.key\"\n");
        assert!(
            restored(&moved, &paths, "/var/lib/glocal", "/etc/glocal/node.toml")
                .contains("\"/var/lib/glocal/node.key\"")
        );
    }

    #[test]
    fn files_beside_the_configuration_and_elsewhere_are_found_again() {
        let key = Location::Elsewhere("/nowhere/secrets/key".into());
        let paths = [
            ("bundle", Location::Config("bundle.glocal".into())),
            ("node_key_file", key.clone()),
            ("edges.0.certificates.0.key", Location::Config("acme.key".into())),
        ];
        let config = "node_key = \"/nowhere/secrets/key\"\n[[edges]]\n[[edges.certificates]]\nkey = \"acme.key\"\n";
        assert!(restored(config, &paths, "/data", "/data/node.toml").contains("bundle = \"config/bundle.glocal\""));
        assert!(!restored(config, &paths, "/data", "/etc/glocal/node.toml").contains("bundle"));
        let pairs = "[general]\nnode_key = /nowhere/secrets/key\nregionname=hq\n";
        assert!(
            restored(pairs, &[("node_key_file", key)], "/data", "/data/node.ini")
                .ends_with("[general]\nregionname=hq\n")
        );
    }
}
