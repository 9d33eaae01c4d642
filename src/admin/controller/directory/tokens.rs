//! Stores enrolment tokens and their uses on disk, in `tokens/<SHA-256 of the secret>/`. The secret itself is never
//! stored.
//!
//! `token.json` has the token's settings. Each use is one file, `<key id>.use`, with its certificate. The file is
//! written atomically, so a use counts if and only if its certificate exists. `issued/<key id>.pem` then makes all
//! other tokens refuse the key. If the token sets the certificate's lifetime, `issued/<key id>.days` keeps that
//! lifetime for renewals, even after the token is deleted. The empty `issued/<key id>.exposed` marks a private key that
//! has been stored on the controller's machine.
//!
//! The first line of `issued/<key id>.pem` is `enrolled by <region>/<name>`, or `enrolled by the operator`. The
//! enroller therefore stays on record after the token is deleted. PEM parsers skip the line, and older files lack
//! it.
//!
//! Two empty files mark a token as invalid. `used` avoids counting the uses, and may be missing. `ended` means that a
//! rekey has invalidated the token, or that its administrator has lost its permissions. The token stays invalid even if
//! the administrator regains them.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use glocal_core::access::identity::{KeyId, LeafName, leaf_name};
use glocal_core::format;
use glocal_core::limits::PEM_BYTES_MAX;
use glocal_core::text::hex;
use glocal_core::time::UnixTime;
use glocal_enroll::Chain;
use glocal_enroll::api::{Extras, Purpose};
use glocal_fabric::FileError;
use glocal_fabric::files;
use glocal_fabric::key_files::read_certificates;
use glocal_fabric::removed::Removed;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{Directory, lock, write};

const TOKENS: &str = "tokens";
const SETTINGS_FILE: &str = "token.json";
const USE: &str = "use";
const DAYS: &str = "days";
const EXPOSED: &str = "exposed";
const USED: &str = "used";
const ENDED: &str = "ended";
const ENROLLED_BY: &str = "enrolled by ";
const OPERATOR: &str = "the operator";

/// The creator of the token with which a key was enrolled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Enroller {
    Operator,
    /// `<region>/<name>`.
    Administrator(String),
}

/// The record of a key that a token has certified.
#[derive(Debug)]
pub(crate) struct Issued {
    /// The key's first certificate.
    pub(crate) chain: Chain,
    /// `None` if the key was enrolled by a release that did not record the enroller.
    pub(crate) enroller: Option<Enroller>,
}

/// The settings of a token. Times are seconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenSettings {
    /// Kind and name of its certificates.
    #[serde(flatten)]
    pub purpose: Purpose,
    /// Number of keys that the token can enrol.
    pub uses: u32,
    /// Creation time. A later revocation of the identity in `purpose` invalidates the token.
    pub created: i64,
    /// End of validity.
    pub expires: i64,
    /// Administrator that created the token; `None` for the operator.
    pub by: Option<Creator>,
    /// Optional settings. A release that does not support them uses the default lifetime and random names.
    #[serde(flatten)]
    pub extras: Extras,
}

/// The certificate with which an administrator created a token. Revoking the certificate invalidates the token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Creator {
    /// `<region>/<name>`.
    pub name: String,
    /// Key that has issued the certificate.
    pub issuer: [u8; 32],
    /// Serial number.
    pub serial: Vec<u8>,
    /// Start of validity.
    pub not_before: i64,
    /// End of validity. It limits the validity of a new token, and is not stored.
    #[serde(skip)]
    pub not_after: Option<i64>,
}

impl TokenSettings {
    pub(crate) fn enroller(&self) -> Enroller {
        match &self.by {
            Some(creator) => Enroller::Administrator(creator.name.clone()),
            None => Enroller::Operator,
        }
    }

    /// Returns the tenant of the agents, or the name of the broker.
    pub(crate) fn owner(&self) -> &str {
        let name = self.purpose.name.as_str();
        if self.purpose.broker { name } else { name.split('/').next().unwrap_or(name) }
    }

    /// Returns true if the owner was removed after the token was created. The token is not valid for a new owner of the
    /// same name.
    pub(crate) fn is_removed(&self, removed: &Removed) -> bool {
        removed.was_removed_after(self.owner(), UnixTime(self.created))
    }
}

/// One use of a token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Use {
    /// Holder of the certificate.
    pub name: String,
    /// Time of the use, in seconds since 1970.
    pub at: i64,
    /// Source address of the request.
    pub from: String,
    /// The certificate with its CA, in PEM form.
    pub certificate: String,
}

/// A stored token.
#[derive(Clone, Debug)]
pub struct Record {
    /// SHA-256 of the secret, in hex digits.
    pub digest: String,
    /// The token's settings.
    pub settings: TokenSettings,
    path: PathBuf,
}

/// Takes the token lock. Waits until no other process or thread uses, creates or deletes a token.
pub(crate) fn lock_tokens(directory: &Directory) -> Result<File, FileError> {
    lock(&directory.path(TOKENS), ".lock")
}

/// Returns the token with this digest.
pub(crate) fn find(directory: &Directory, digest: &str) -> Result<Option<Record>, FileError> {
    let path = directory.path(TOKENS).join(digest);
    Ok(read(&path.join(SETTINGS_FILE))?.map(|settings| Record { digest: digest.to_owned(), settings, path }))
}

/// Returns all tokens, oldest first. A damaged one is logged and left out, so that it does not hide the others.
///
/// # Errors
/// [`FileError`] if the directory cannot be read.
pub fn list(directory: &Directory) -> Result<Vec<Record>, FileError> {
    let mut records = Vec::new();
    for path in entries(&directory.path(TOKENS))?.into_iter().filter(|path| path.is_dir()) {
        let digest = path.file_name().unwrap_or_default().to_string_lossy();
        match find(directory, &digest) {
            Ok(record) => records.extend(record),
            Err(error) => tracing::warn!("{error}"),
        }
    }
    records.sort_by(|a, b| a.settings.created.cmp(&b.settings.created).then_with(|| a.digest.cmp(&b.digest)));
    Ok(records)
}

/// Makes all tokens with remaining uses expire at `end`, and returns their number. This is needed after a restore,
/// because tokens may have been used or deleted since the backup.
///
/// # Errors
/// [`FileError`].
pub fn expire_unused(directory: &Directory, end: UnixTime) -> Result<usize, FileError> {
    let _turn = lock_tokens(directory)?;
    let mut ended = 0;
    for mut record in list(directory)? {
        if record.settings.expires > end.0 && record.use_count()? < record.settings.uses as usize {
            record.set_settings(TokenSettings { expires: end.0, ..record.settings.clone() })?;
            ended += 1;
        }
    }
    Ok(ended)
}

/// Stores a new token.
pub(crate) fn create(directory: &Directory, digest: String, settings: TokenSettings) -> Result<Record, FileError> {
    let path = directory.path(TOKENS).join(&digest);
    store(&path.join(SETTINGS_FILE), &settings)?;
    Ok(Record { digest, settings, path })
}

/// Returns true if a key has been certified under any token.
pub(crate) fn is_issued(directory: &Directory, key: KeyId) -> bool {
    issued_path(directory, key).exists()
}

/// Returns the names of all agents that have ever joined, as `<tenant>/<region>/<name>`.
///
/// # Errors
/// [`FileError`] if the directory cannot be read.
pub fn issued_names(directory: &Directory) -> Result<Vec<String>, FileError> {
    let name = |path: &PathBuf| {
        let leaf = leaf_name(read_certificates(path).ok()?.first()?).ok()?;
        Some(format!("{}/{}/{}", leaf.tenant, leaf.region?, leaf.agent?))
    };
    Ok(entries(&directory.path("issued"))?.iter().filter_map(name).collect())
}

/// Returns the names and dates in the certificate that was issued to a key at its enrolment.
pub(crate) fn first_leaf(directory: &Directory, key: KeyId) -> Option<LeafName> {
    leaf_name(read_certificates(&issued_path(directory, key)).ok()?.first()?).ok()
}

/// Returns the enrolment certificates of all keys that are not in `except`.
pub(crate) fn first_leaves(directory: &Directory, except: &BTreeSet<KeyId>) -> Result<Vec<Chain>, FileError> {
    let known: BTreeSet<_> = except.iter().map(|key| issued_path(directory, *key)).collect();
    let mut paths = entries(&directory.path("issued"))?;
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "pem") && !known.contains(path));
    Ok(paths.iter().filter_map(|path| Chain::new(read_certificates(path).ok()?)).collect())
}

pub(crate) fn mark_exposed(directory: &Directory, key: KeyId) -> Result<(), FileError> {
    write(&issued_path(directory, key).with_extension(EXPOSED), &[])
}

pub(crate) fn is_exposed(directory: &Directory, key: KeyId) -> bool {
    issued_path(directory, key).with_extension(EXPOSED).exists()
}

/// Marks a key as certified, unless its record already names an enroller.
pub(crate) fn mark_issued(
    directory: &Directory,
    key: KeyId,
    certificate: &str,
    enroller: Option<&Enroller>,
) -> Result<(), FileError> {
    if enroller_of(directory, key).is_some() {
        return Ok(());
    }
    let line = match enroller {
        Some(Enroller::Operator) => format!("{ENROLLED_BY}{OPERATOR}\n"),
        Some(Enroller::Administrator(name)) => format!("{ENROLLED_BY}{name}\n"),
        None => String::new(),
    };
    write(&issued_path(directory, key), (line + certificate).as_bytes())
}

/// Returns the enroller in the record of a key.
pub(crate) fn enroller_of(directory: &Directory, key: KeyId) -> Option<Enroller> {
    read_issued(&issued_path(directory, key))?.enroller
}

/// Returns the records of all keys, without the damaged ones.
pub(crate) fn all_issued(directory: &Directory) -> Result<impl Iterator<Item = Issued>, FileError> {
    let mut paths = entries(&directory.path("issued"))?;
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "pem"));
    Ok(paths.into_iter().filter_map(|path| read_issued(&path)))
}

fn read_issued(path: &Path) -> Option<Issued> {
    let bytes = files::read(path, PEM_BYTES_MAX).ok()??;
    let chain = Chain::new(glocal_fabric::pki::certificates(&bytes).ok()?)?;
    let line = std::str::from_utf8(&bytes).ok().and_then(|text| text.lines().next()?.strip_prefix(ENROLLED_BY));
    let enroller = line.map(|name| match name {
        OPERATOR => Enroller::Operator,
        name => Enroller::Administrator(name.to_owned()),
    });
    Some(Issued { chain, enroller })
}

/// Stores the certificate lifetime that a token has set for a key.
pub(crate) fn set_days(directory: &Directory, key: KeyId, days: u32) -> Result<(), FileError> {
    store(&issued_path(directory, key).with_extension(DAYS), &days)
}

/// Returns the lifetime that [`set_days`] has stored.
pub(crate) fn days(directory: &Directory, key: KeyId) -> Result<Option<u32>, FileError> {
    read(&issued_path(directory, key).with_extension(DAYS))
}

fn issued_path(directory: &Directory, key: KeyId) -> PathBuf {
    directory.path(format!("issued/{}.pem", hex(&key.0)))
}

impl Record {
    /// Returns the public id.
    pub fn id(&self) -> &str {
        glocal_enroll::Secret::id_of(&self.digest)
    }

    /// Returns the use by a key.
    pub(crate) fn use_by(&self, key: KeyId) -> Result<Option<Use>, FileError> {
        read(&self.use_path(key))
    }

    /// Returns the number of uses.
    pub(crate) fn use_count(&self) -> Result<usize, FileError> {
        Ok(self.use_paths()?.len())
    }

    /// Returns true if the token is known to be used up. The time does not depend on the number of its uses.
    pub(crate) fn is_marked_used(&self) -> bool {
        self.path.join(USED).exists()
    }

    /// Marks the token as used up, once all its uses are stored. The caller must hold the lock from [`lock_tokens`].
    pub(crate) fn mark_used(&self) {
        // The error is ignored: without the mark, the uses are counted again.
        let _ = write(&self.path.join(USED), &[]);
    }

    /// Returns true if the token is permanently invalid, because of a rekey or because its administrator lost its
    /// permissions.
    pub(crate) fn is_marked_ended(&self) -> bool {
        self.path.join(ENDED).exists()
    }

    /// Invalidates the token permanently. The caller must hold the lock from [`lock_tokens`].
    pub(crate) fn mark_ended(&self) -> Result<(), FileError> {
        write(&self.path.join(ENDED), &[])
    }

    /// Returns the uses, oldest first.
    ///
    /// # Errors
    /// [`FileError`].
    pub fn uses(&self) -> Result<Vec<Use>, FileError> {
        let mut uses = Vec::new();
        for path in self.use_paths()? {
            uses.extend(read::<Use>(&path)?);
        }
        uses.sort_by(|a, b| a.at.cmp(&b.at).then_with(|| a.name.cmp(&b.name)));
        Ok(uses)
    }

    /// Returns the certificates of the keys that the token has enrolled.
    pub(crate) fn chains(&self) -> Result<Vec<Chain>, FileError> {
        let chain = |used: Use| Chain::new(glocal_fabric::pki::certificates(used.certificate.as_bytes()).ok()?);
        Ok(self.uses()?.into_iter().filter_map(chain).collect())
    }

    /// Returns one of the uses.
    pub(crate) fn any_use(&self) -> Result<Option<Use>, FileError> {
        match self.use_paths()?.first() {
            Some(path) => read(path),
            None => Ok(None),
        }
    }

    /// Stores a use. The caller must hold the lock from [`lock_tokens`].
    pub(crate) fn add_use(&self, key: KeyId, used: &Use) -> Result<(), FileError> {
        store(&self.use_path(key), used)
    }

    /// Replaces the settings. The caller must hold the lock from [`lock_tokens`].
    pub(crate) fn set_settings(&mut self, terms: TokenSettings) -> Result<(), FileError> {
        store(&self.path.join(SETTINGS_FILE), &terms)?;
        self.settings = terms;
        Ok(())
    }

    /// Deletes the token with its uses. The caller must hold the lock from [`lock_tokens`].
    pub(crate) fn delete(&self) -> Result<(), FileError> {
        // Delete the settings first. If a crash left the settings without the uses, the token would be usable again.
        let terms = self.path.join(SETTINGS_FILE);
        glocal_files::remove(&terms).map_err(FileError::at(&terms))?;
        std::fs::remove_dir_all(&self.path).map_err(FileError::at(&self.path))
    }

    fn use_path(&self, key: KeyId) -> PathBuf {
        self.path.join(hex(&key.0)).with_extension(USE)
    }

    fn use_paths(&self) -> Result<Vec<PathBuf>, FileError> {
        let mut paths = entries(&self.path)?;
        paths.retain(|path| path.extension().is_some_and(|extension| extension == USE));
        Ok(paths)
    }
}

pub(super) fn entries(directory: &Path) -> Result<Vec<PathBuf>, FileError> {
    match std::fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        listed => listed
            .and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect())
            .map_err(FileError::at(directory)),
    }
}

fn read<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, FileError> {
    let Some(bytes) = files::read(path, PEM_BYTES_MAX).map_err(FileError::at(path))? else { return Ok(None) };
    decode(path, &bytes).map(Some)
}

/// Decodes a JSON file, unless a later release has written it.
pub(super) fn decode<T: DeserializeOwned>(path: &Path, bytes: &[u8]) -> Result<T, FileError> {
    let document: serde_json::Value = serde_json::from_slice(bytes).map_err(FileError::at(path))?;
    let version = document.get("format").and_then(serde_json::Value::as_u64).unwrap_or(format::FIRST);
    format::check(version, format::FIRST).map_err(FileError::at(path))?;
    serde_json::from_value(document).map_err(FileError::at(path))
}

fn store(path: &Path, document: &impl Serialize) -> Result<(), FileError> {
    write(path, &serde_json::to_vec(document).map_err(FileError::at(path))?)
}
