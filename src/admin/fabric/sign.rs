//! Signs a bundle again: the same contents with the next version and new dates.
//!
//! Sections keep their exact bytes, so that brokers need only the new head. The bundles in the brokers' directories are
//! renewed, too, and keep their own selection of sections.

use std::path::{Path, PathBuf};

use glocal_core::limits::VALIDITY_DAYS_MAX;
use glocal_core::name::TenantId;
use glocal_core::time::UnixTime;
use glocal_files::{PUBLIC, SECRET};
use glocal_wire::bundle::{Envelope, decode_head, decode_section, encode_head};
use rcgen::SigningKey;

use crate::apply::lock;
use crate::bundle::{self, BundleFileError};
use crate::error::ApplyError;
use crate::files::FileError;
use crate::key_files;
use crate::pki::{self, DAY_SECONDS, PkiError};

/// Result of a renewal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Signed {
    /// Renewed files, relative to the directory.
    pub files: Vec<PathBuf>,
    /// Epoch of the bundle.
    pub epoch: u64,
    /// New version of the bundle.
    pub version: u64,
    /// Expiry date of the bundle.
    pub expires: UnixTime,
    /// Warnings for the operator.
    pub warnings: Vec<String>,
}

/// Renews the bundle of a fabric directory. The new version exceeds `above` and the versions that the re-signer uses.
/// The validity is `days`, or the same as before.
///
/// # Errors
/// [`ApplyError`]. Files renewed before an I/O error are valid, and another call continues.
pub fn resign(out: &Path, days: Option<u32>, above: u64, now: UnixTime) -> Result<Signed, ApplyError> {
    if let Some(days) = days
        && !(1..=VALIDITY_DAYS_MAX).contains(&days)
    {
        return Err(ApplyError::Days(days));
    }
    let _lock = lock(out)?;
    let roots = key_files::read_roots(&out.join("root/root.pem"))?;
    let verified = |path: &Path| {
        let envelope = bundle::read(path)?;
        let checked = bundle::verify(&envelope, &roots, now).map_err(FileError::at(path))?;
        Ok::<_, FileError>((envelope, checked))
    };
    let main = PathBuf::from("bundle/bundle.glocal");
    let (envelope, checked) = verified(&out.join(&main))?;
    let version = checked.head().version;
    let next = bundle::next_version(Some(&checked), above, now).map_err(FileError::at(&out.join(&main)))?;

    // All files are verified before the first one is written.
    let mut selections = Vec::new();
    for path in node_bundles(out).map_err(FileError::at(out))? {
        let (held, held_bundle) = verified(&out.join(&path))?;
        if held_bundle.head().version > version {
            return Err(FileError::at(&out.join(path))("is newer than bundle/bundle.glocal").into());
        }
        let tenants = held.sections.iter().filter_map(|bytes| Some(decode_section(bytes).ok()?.tenant)).collect();
        selections.push(Selection { path, tenants, node: held.node });
    }

    let fresh = sign_new_head(out, &envelope, days, next, now)?;
    // The main bundle is written first, so that an error can only leave the other files outdated, never newer.
    write(&out.join(&main), &fresh, SECRET)?;
    let mut files = vec![main];
    for Selection { path, tenants, node } in selections {
        write(&out.join(&path), &bundle::narrow(&fresh, &tenants, node)?, PUBLIC)?;
        files.push(path);
    }

    let head = decode_head(&fresh.head).map_err(BundleFileError::Codec)?;
    let warnings = bundle::missing_changes_warning(bundle::administered(&checked));
    let warnings = warnings.into_iter().collect();
    Ok(Signed { files, epoch: head.epoch, version: head.version, expires: head.expires, warnings })
}

/// Sections in the bundle file of one broker.
struct Selection {
    path: PathBuf,
    tenants: Vec<TenantId>,
    /// Broker for which the file was made.
    node: Option<String>,
}

fn write(file: &Path, envelope: &Envelope, mode: u32) -> Result<(), ApplyError> {
    let bytes = envelope.encode().map_err(BundleFileError::Codec)?;
    Ok(glocal_files::replace(file, &bytes, mode).map_err(FileError::at(file))?)
}

/// Returns the envelope with a newly signed head that has this version and is valid from `now`.
fn sign_new_head(
    out: &Path,
    envelope: &Envelope,
    days: Option<u32>,
    version: u64,
    now: UnixTime,
) -> Result<Envelope, ApplyError> {
    let path = out.join("bundle/bundle.key");
    let key = key_files::read_private_key(&path)?.ok_or("no such file").map_err(FileError::at(&path))?;
    if !pki::key_matches(&key, &envelope.bundle_key_cert) {
        return Err(FileError::at(&path)("is not the key that signed the bundle").into());
    }
    let mut head = decode_head(&envelope.head).map_err(BundleFileError::Codec)?;
    let seconds = days.map_or(head.expires.0 - head.issued.0, |days| i64::from(days) * DAY_SECONDS);
    head.version = version;
    head.issued = now;
    head.expires = UnixTime(now.0.saturating_add(seconds));
    let bytes = encode_head(&head).map_err(BundleFileError::Codec)?;
    let signature = key.sign(&bytes).map_err(PkiError::Certificate)?;
    Ok(Envelope { head: bytes, signature, ..envelope.clone() })
}

/// Returns the paths of the bundles in the brokers' directories, sorted.
fn node_bundles(out: &Path) -> std::io::Result<Vec<PathBuf>> {
    let nodes = out.join("nodes");
    if !nodes.is_dir() {
        return Ok(Vec::new());
    }
    let mut found = Vec::new();
    for entry in std::fs::read_dir(nodes)? {
        let path = PathBuf::from("nodes").join(entry?.file_name()).join("bundle.glocal");
        if out.join(&path).exists() {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

#[cfg(test)]
mod tests;
