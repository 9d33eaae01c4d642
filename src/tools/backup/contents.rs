//! Encodes and decodes `broker.files`, the encrypted part of a backup that holds a broker's configuration, its files,
//! and the metadata for a restore.
//!
//! ```text
//! part     "glocal-broker--1" · random id 16 · encrypted value; its associated data is the first 32 bytes
//! value    length u32 · JSON of the manifest · the bytes of each file, in the manifest's order
//! ```

use std::io::{Read, Write};
use std::path::PathBuf;

use bytes::{Buf as _, Bytes};
use glocal_core::text::hex;
use glocal_node::context::home::Keys;
use glocal_protocol::backup::StoredTenant;
use serde::{Deserialize, Serialize};

use crate::error::{BackupError, Result};
use crate::limits::BACKUP_FILES_BYTES_MAX;
use crate::list::START_BYTES;
use crate::service::Service;
use crate::stays_below;

/// Name of the part.
pub(crate) const FILES_PART: &str = "broker.files";
const MAGIC: [u8; 16] = *b"glocal-broker--1";

/// Location of a file. A relative path stays below its directory.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Location {
    /// Below `state_dir`. A controller's directory is always stored as `fabric` below it, wherever it originally was.
    State(PathBuf),
    /// Below the directory of the configuration.
    Config(PathBuf),
    /// Anywhere else, with its absolute path. A restore never writes there.
    Elsewhere(PathBuf),
}

/// A saved file.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SavedFile {
    pub(crate) place: Location,
    /// True if the file was world-readable.
    pub(crate) public: bool,
    pub(crate) length: usize,
    #[serde(skip)]
    pub(crate) bytes: Bytes,
}

/// Contents of a backup, except the messages of its streams.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Contents {
    /// Random id of the backup, in hexadecimal. It is known once the part is read.
    #[serde(skip)]
    pub(crate) id: String,
    pub(crate) broker: String,
    pub(crate) fabric: String,
    /// Start time of the backup, in seconds since 1970.
    pub(crate) created: i64,
    /// Name of the configuration file. Its extension determines the format.
    pub config_name: PathBuf,
    pub(crate) config: String,
    pub(crate) config_public: bool,
    /// Each setting that names a path, with the location of that path.
    pub(crate) paths: Vec<(String, Location)>,
    /// Other settings whose values came from `-D` or the environment.
    pub outside: Vec<String>,
    /// URL of the cell's database.
    pub database: Option<String>,
    pub(crate) tenants: Vec<StoredTenant>,
    pub(crate) files: Vec<SavedFile>,
    /// The systemd units beside the broker. `None` without the Debian package, and in early backups.
    #[serde(default)]
    pub(crate) service: Option<Service>,
}

impl Contents {
    pub(crate) fn file(&self, place: &Location) -> Option<&SavedFile> {
        self.files.iter().find(|file| file.place == *place)
    }

    /// Returns the location that a setting names.
    pub(crate) fn location_of(&self, key: &str) -> Option<&Location> {
        self.paths.iter().find(|(known, _)| known == key).map(|(_, place)| place)
    }

    /// Encrypts and writes the part under a new random id. Fails if it exceeds [`BACKUP_FILES_BYTES_MAX`].
    pub(crate) fn write(&self, out: &mut dyn Write, key: &Keys) -> Result<()> {
        let manifest = serde_json::to_vec(self).map_err(BackupError::other)?;
        let mut plain = u32::try_from(manifest.len()).map_err(BackupError::other)?.to_be_bytes().to_vec();
        plain.extend(manifest);
        for file in &self.files {
            plain.extend_from_slice(&file.bytes);
        }
        let start = [MAGIC, glocal_fabric::pki::random().map_err(BackupError::other)?].concat();
        let sealed = key.seal(&start, &plain).map_err(BackupError::other)?;
        if sealed.len() as u64 > BACKUP_FILES_BYTES_MAX {
            return Err(BackupError::FilesTooLarge);
        }
        out.write_all(&start)?;
        Ok(out.write_all(&sealed)?)
    }

    /// Reads, decrypts and decodes the part.
    pub(crate) fn read(input: &mut dyn Read, key: &Keys) -> Result<Self> {
        let bytes = glocal_files::read_start(input, BACKUP_FILES_BYTES_MAX + START_BYTES as u64)?;
        let damaged = || BackupError::PartDamaged(FILES_PART);
        let (start, sealed) = bytes.split_at_checked(START_BYTES).ok_or_else(damaged)?;
        let id = hex(start.strip_prefix(&MAGIC).ok_or_else(damaged)?);
        if !key.has_key_for(sealed) {
            return Err(BackupError::PartWithOtherKey(FILES_PART));
        }
        let plain = key.open(start, sealed).ok_or_else(damaged)?;
        let contents = Self::decode(plain.into()).ok_or(BackupError::PartMalformed(FILES_PART))?;
        Ok(Self { id, ..contents })
    }

    /// Decodes the decrypted value. Returns `None` if it is malformed, or if a path could leave its directory.
    fn decode(mut plain: Bytes) -> Option<Self> {
        let length = plain.try_get_u32().ok()? as usize;
        let mut take = |length: usize| if length <= plain.len() { Some(plain.split_to(length)) } else { None };
        let mut contents: Self = serde_json::from_slice(&take(length)?).ok()?;
        for file in &mut contents.files {
            file.bytes = take(file.length)?;
        }
        // The paths are not trusted: an intruder at the broker may have its backup key, and a restore can run as root.
        let mut places =
            contents.files.iter().map(|file| &file.place).chain(contents.paths.iter().map(|(_, place)| place));
        let is_confined = places.all(|place| match place {
            Location::State(path) | Location::Config(path) => stays_below(path),
            Location::Elsewhere(path) => path.is_absolute(),
        });
        if is_confined { Some(contents) } else { None }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn with_files(places: &[Location]) -> Contents {
        let file =
            |place: &Location| SavedFile { place: place.clone(), public: false, length: 6, bytes: "secret".into() };
        Contents {
            id: String::new(),
            broker: "hq/broker".to_owned(),
            fabric: "glocal".to_owned(),
            created: 1,
            config_name: "node.toml".into(),
            config: String::new(),
            config_public: true,
            paths: Vec::new(),
            outside: Vec::new(),
            database: None,
            tenants: Vec::new(),
            files: places.iter().map(file).collect(),
            service: None,
        }
    }

    fn read_back(place: Location) -> Result<Contents> {
        let (key, mut part) = (Keys::random().unwrap(), Vec::new());
        with_files(&[place]).write(&mut part, &key).unwrap();
        assert!(!part.windows(6).any(|window| window == b"secret"));
        Contents::read(&mut part.as_slice(), &key)
    }

    #[test]
    fn no_file_leaves_its_directory() {
        assert_eq!(read_back(Location::State("fabric/plan.toml".into())).unwrap().files[0].bytes, "secret");
        for path in ["../x", "/x", "a/../../x"] {
            assert!(read_back(Location::State(path.into())).is_err(), "{path}");
            assert!(read_back(Location::Config(path.into())).is_err(), "{path}");
        }
    }
}
