//! Reads the state of the last key replacement, and the retired CAs, from a fabric's directory.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use glocal_core::name::Label;
use glocal_pki::Roots;
use rustls_pki_types::CertificateDer;
use serde::{Deserialize, Serialize};

use super::document;
use crate::bundle::EPOCH;
use crate::files::FileError;
use crate::key_files::{LINKS, read_certificates};
use crate::pki;

pub(super) const STATE: &str = "rekey.toml";
/// The roots in use, oldest first.
pub(super) const ROOTS: &str = "root/root.pem";
/// The roots that are no longer in use, oldest first.
pub(super) const RETIRED_ROOTS: &str = "root/retired.pem";

/// Progress of a rekey.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// The CAs are new. The brokers and agents whose keys are stored in the directory still have their old keys.
    Begun,
    /// Old and new CAs are accepted.
    Overlap,
    /// Only the new CAs are accepted.
    Finished,
}

/// The last rekey of a fabric.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rekey {
    /// Epoch of the bundles that are signed with the new keys.
    pub epoch: u64,
    /// Current phase.
    pub phase: Phase,
    /// True if the rekey also replaces the root.
    pub replaces_root: bool,
    /// Start time, in seconds since 1970.
    pub began: i64,
    /// Regions whose CAs were replaced.
    pub regions: Vec<String>,
    /// Paths of the replaced private keys of brokers and agents, relative to the fabric's directory.
    pub replaced: Vec<PathBuf>,
}

impl Rekey {
    /// Returns the last rekey, or `None` if there was none.
    ///
    /// # Errors
    /// [`FileError`].
    pub fn read(directory: &Path) -> Result<Option<Self>, FileError> {
        document::read(&directory.join(STATE))
    }

    /// Returns true while the old CAs are accepted.
    pub fn is_in_progress(&self) -> bool {
        self.phase != Phase::Finished
    }
}

/// Returns the file with the CAs that a region has had, newest first.
pub(super) fn retired_cas_file(region: &Label) -> PathBuf {
    format!("regions/{region}/retired.pem").into()
}

/// Returns the CAs that a region has had before its present one, newest first.
///
/// # Errors
/// [`FileError`].
pub fn retired_cas(directory: &Path, region: &Label) -> Result<Vec<CertificateDer<'static>>, FileError> {
    certificates_if_any(&directory.join(retired_cas_file(region)))
}

/// Returns the links from each root to the next, oldest first.
///
/// # Errors
/// [`FileError`].
pub fn links(directory: &Path) -> Result<Vec<CertificateDer<'static>>, FileError> {
    certificates_if_any(&directory.join(LINKS))
}

/// Returns the roots that are no longer in use, oldest first.
///
/// # Errors
/// [`FileError`].
pub fn retired_roots(directory: &Path) -> Result<Vec<CertificateDer<'static>>, FileError> {
    certificates_if_any(&directory.join(RETIRED_ROOTS))
}

fn certificates_if_any(file: &Path) -> Result<Vec<CertificateDer<'static>>, FileError> {
    if file.exists() { read_certificates(file) } else { Ok(Vec::new()) }
}

/// The effects of all rekeys on an apply. The default value describes a fabric that has had no rekey.
#[derive(Default)]
pub(crate) struct History {
    last: Option<Rekey>,
    /// The root that replaces the first one of `root/root.pem` at the end of the overlap.
    pub(crate) next_root: Option<CertificateDer<'static>>,
    pub(crate) links: Vec<CertificateDer<'static>>,
    retired_roots: Vec<CertificateDer<'static>>,
    retired_cas: BTreeMap<Label, Vec<CertificateDer<'static>>>,
}

impl History {
    pub(crate) fn read(directory: &Path, regions: &[Label]) -> Result<Self, FileError> {
        let Some(last) = Rekey::read(directory)? else { return Ok(Self::default()) };
        let has_two_roots = last.is_in_progress() && last.replaces_root;
        let next_root = if has_two_roots { read_certificates(&directory.join(ROOTS))?.pop() } else { None };
        let of_region = |region: &Label| Ok((region.clone(), retired_cas(directory, region)?));
        let retired_cas = regions.iter().map(of_region).collect::<Result<_, FileError>>()?;
        Ok(Self {
            last: Some(last),
            next_root,
            links: links(directory)?,
            retired_roots: retired_roots(directory)?,
            retired_cas,
        })
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.last.as_ref().map_or(EPOCH, |last| last.epoch)
    }

    pub(crate) fn retired_cas(&self, region: &Label) -> &[CertificateDer<'static>] {
        self.retired_cas.get(region).map_or(&[], Vec::as_slice)
    }

    /// Returns a region's previous CA, if it is still accepted during an overlap.
    pub(crate) fn overlapping_ca(&self, region: &Label) -> Option<&CertificateDer<'static>> {
        let open = self.last.as_ref().filter(|last| last.is_in_progress())?;
        if !open.regions.iter().any(|name| name == region.as_str()) {
            return None;
        }
        self.retired_cas(region).first()
    }

    /// Returns the roots that an agent must trust.
    pub(crate) fn roots_of_agents(&self, root: &CertificateDer<'static>) -> Vec<CertificateDer<'static>> {
        std::iter::once(root).chain(&self.next_root).cloned().collect()
    }

    /// Returns the roots for a broker's `root.pem`. Retired roots are included, because the broker's stored bundle may
    /// need one. The bundle determines which roots the broker trusts.
    pub(crate) fn roots_of_brokers(&self, root: &CertificateDer<'static>) -> Vec<CertificateDer<'static>> {
        [self.retired_roots.clone(), self.roots_of_agents(root)].concat()
    }

    /// Returns the roots under which the fabric has ever signed a bundle.
    pub(crate) fn all_roots(&self, root: &CertificateDer<'static>) -> Result<Roots, pki::PkiError> {
        Roots::new(&self.roots_of_brokers(root)).map_err(|_| pki::PkiError::NotCa)
    }
}
