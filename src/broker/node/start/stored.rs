//! Finds the newest bundle on disk. It combines the configured file with the copy that the broker keeps in `state_dir`.

use std::path::{Path, PathBuf};

use glocal_config::Config;
use glocal_core::access::bundle::{BundleError, HeadRelation, HeldBundle, SupersededSections, TenantChanges};
use glocal_core::time::{Time, UnixTime};
use glocal_files::SECRET;
use glocal_protocol::revision::Revision;
use glocal_wire::bundle::{EarlierSections, Envelope};

use super::older_file::{is_merely_outdated, read_superseded, refusal_of_older, unreadable};
use crate::context::reloader::{BundleRefusal, Refused, Reloader};
use crate::trust::{
    BundleFile, BundleFileError, BundleLoadError, Roots, check_signer, first_signers, read_bundle_file, successors,
};

/// Name of the newest bundle in `state_dir`.
const FILE: &str = "bundle.glocal";

fn path(config: &Config) -> PathBuf {
    config.state_dir.join(FILE)
}

/// Returns the configured roots that belong to the fabric according to the broker's files, with their successors.
#[must_use]
pub fn signers(config: &Config, roots: &Roots, now: UnixTime) -> Roots {
    let listed = first_signers(roots, &config.node_certificate, &path(config), &config.bundle, now);
    listed.with_successors(&successors::read(&config.state_dir))
}

/// Results of the comparison of the configured file with the stored bundle, for the reloader.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// Path of the configured file.
    file: String,
    /// Reason why the file's contents are not in force.
    refused: Option<Refused>,
    /// Digest of the file's head, unless the file is refused.
    accepted: Option<[u8; 32]>,
    /// Changes of tenants' administrators in both bundles.
    tenant_changes: TenantChanges,
}

/// Combines the configured file with the bundle in `state_dir`, as if the file had arrived while the node was running.
///
/// # Errors
/// The error of the configured file. If the file is only too old, or of another root, the stored bundle is used alone.
/// Also fails if a later release wrote the stored bundle.
pub(crate) fn newest(config: &Config, roots: &Roots, now: UnixTime) -> Result<HeldBundle, BundleLoadError> {
    newest_with_findings(config, roots, now).map(|(holding, _)| holding)
}

/// Works as [`newest`], and also returns the findings.
///
/// # Errors
/// As [`newest`].
pub(crate) fn newest_with_findings(
    config: &Config,
    roots: &Roots,
    now: UnixTime,
) -> Result<(HeldBundle, Findings), BundleLoadError> {
    let signers = signers(config, roots, now);
    let read = |path: &Path| read_trusted(path, config, roots, &signers, now);
    let failed = |file: &Path| {
        let file = file.display().to_string();
        move |error| BundleLoadError { file, source: BundleFileError::Contents(error) }
    };
    let stored = read_stored(&path(config), |file| held_bundle_of(read(file)?, now).map_err(failed(file)))?;
    let mut findings = Findings { file: config.bundle.display().to_string(), ..Findings::default() };
    if let Some(held) = &stored {
        findings.tenant_changes.record(held.bundle());
    }
    let joined = match (read(&config.bundle), stored) {
        (Ok(file), None) => {
            findings.accepted = Some(file.signed.digest);
            held_bundle_of(file, now)
        }
        (Ok(file), Some(held)) => join(held, file, config, now, &mut findings),
        // The stored bundle may have replaced a file that is too old, or that a retired root has certified.
        (Err(error), Some(held))
            if is_merely_outdated(&error.source) || matches!(error.source, BundleFileError::UnlistedRoot) =>
        {
            tracing::warn!("{error}: {}; the newer one in state_dir is used", error.source);
            match read_superseded(config, roots, &error.source, &held, now) {
                Some(file) => findings.compare(&held, &file),
                None => findings.refused = Some(unreadable(&error)),
            }
            Ok(held)
        }
        (Err(error), _) => return Err(error),
    };
    let holding = joined.map_err(failed(&config.bundle))?;
    findings.tenant_changes.record(holding.bundle());
    Ok((holding, findings))
}

/// Reads a bundle file whose key one of `signers` has certified.
fn read_trusted(
    path: &Path,
    config: &Config,
    roots: &Roots,
    signers: &Roots,
    now: UnixTime,
) -> Result<BundleFile, BundleLoadError> {
    let mut file = read_bundle_file(path, roots, config.bundle_min_version, now)?;
    check_signer(&file.signed, signers, now)
        .map_err(|source| BundleLoadError { file: path.display().to_string(), source })?;
    // Each group of older sections has a signature of its own.
    file.earlier.retain(|earlier| check_signer(&earlier.signed, signers, now).is_ok());
    Ok(file)
}

impl Findings {
    /// Passes the findings to the reloader.
    pub(super) fn hand_to(self, reloader: &Reloader, now: Time) {
        if let Some(refused) = &self.refused {
            reloader.refusals.record(refused, &self.file, now);
        }
        reloader.refusals.set_file(&self.file, self.refused.is_some());
        *reloader.accepted_file.lock() = self.accepted;
        *reloader.tenant_changes.lock() = self.tenant_changes;
    }

    /// Compares the file with the stored bundle. The file is assumed to have been accepted before the start.
    fn compare(&mut self, held: &HeldBundle, file: &BundleFile) {
        self.refused = refusal_of_older(held, file, true);
        self.accepted = if self.refused.is_none() { Some(file.signed.digest) } else { None };
    }
}

/// Returns the bundle of a file, with its older sections that await their successors.
fn held_bundle_of(file: BundleFile, now: UnixTime) -> Result<HeldBundle, BundleError> {
    HeldBundle::new(file.signed, file.pieces)?.restored(file.earlier, now)
}

/// Applies the configured file to the stored bundle.
fn join(
    held: HeldBundle,
    file: BundleFile,
    config: &Config,
    now: UnixTime,
    findings: &mut Findings,
) -> Result<HeldBundle, BundleError> {
    match held.relation_of(&file.signed.head, &file.signed.digest) {
        // The stored bundle belongs to another fabric, so the file replaces it entirely.
        HeadRelation::Foreign => {
            findings.accepted = Some(file.signed.digest);
            findings.tenant_changes = TenantChanges::default();
            held_bundle_of(file, now)
        }
        HeadRelation::Equivocates => {
            let revision = Revision(file.signed.head.version).in_epoch(file.signed.head.epoch);
            let text = format!("two different bundles have version {revision}: the first one, in state_dir, is kept");
            findings.refused = Some(Refused::new(BundleRefusal::Equivocation, text));
            Ok(held)
        }
        HeadRelation::Newer | HeadRelation::Same | HeadRelation::Older => {
            findings.compare(&held, &file);
            let complete = file.is_for(&config.node);
            held.renewed(file.signed, file.pieces, complete, now)
        }
    }
}

/// Reads the bundle in `state_dir`. Returns `None` if there is none that can be used.
fn read_stored(
    file: &Path,
    read: impl Fn(&Path) -> Result<HeldBundle, BundleLoadError>,
) -> Result<Option<HeldBundle>, BundleLoadError> {
    if !file.exists() {
        return Ok(None);
    }
    match read(file) {
        Ok(holding) => Ok(Some(holding)),
        // Do not fall back to the configured bundle: it would overwrite this file, and undo the revocations in it.
        Err(error) if error.source.is_newer_format() => Err(error),
        Err(error) => {
            tracing::warn!("{error}: {}; the configured bundle is used", error.source);
            Ok(None)
        }
    }
}

/// Stores the current bundle atomically, so that a restart does not return to an older one.
///
/// # Errors
/// The file system's error, or the bundle is too large for a file.
pub(crate) fn store(config: &Config, holding: &HeldBundle) -> std::io::Result<()> {
    glocal_files::replace(&path(config), &encode(holding)?, SECRET)
}

/// Returns the file that [`store`] writes.
pub(crate) fn encode(holding: &HeldBundle) -> std::io::Result<Vec<u8>> {
    let signed = holding.signed();
    let sections = holding.sections().map(|piece| piece.bytes.to_vec()).collect();
    let mut envelope =
        Envelope::new(signed.certificate.to_vec(), signed.bytes.to_vec(), signed.signature.to_vec(), sections);
    envelope.earlier = holding.earlier().iter().map(encode_superseded).collect();
    envelope.encode().map_err(std::io::Error::other)
}

fn encode_superseded(earlier: &SupersededSections) -> EarlierSections {
    EarlierSections {
        until: earlier.until.0,
        bundle_key_cert: earlier.signed.certificate.to_vec(),
        head: earlier.signed.bytes.to_vec(),
        signature: earlier.signed.signature.to_vec(),
        sections: earlier.sections.values().map(|piece| piece.bytes.to_vec()).collect(),
    }
}
