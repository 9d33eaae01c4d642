//! Carries out a *rekey*, the replacement of a fabric's keys: the CAs of its regions, the keys that sign its rules (the
//! *bundle*), and on request its root.
//!
//! A rekey has an *overlap*, in which both the old and the new keys are trusted. Each step is started by the operator,
//! never by a timer. A step changes its files atomically, and the next `fabric apply` signs the result.
//!
//! While the root is replaced, each new key has two certificates in one file: one from the old root, and one from the
//! new root. The first certificate in the file is the active one. During the overlap that is the old root's, so brokers
//! and clients that trust only the old root are unaffected. [`finish`] reverses the order. The order must change,
//! because OpenSSL considers only the first certificate of a CA in a chain. A client's chain has a different form, see
//! [`Ca::chain_of`].

mod document;
mod history;
mod journal;
mod leaves;

use std::path::{Path, PathBuf};

use glocal_core::access::bundle::Bundle;
use glocal_core::name::Label;
use glocal_core::time::UnixTime;
use rcgen::KeyPair;
use rustls_pki_types::CertificateDer;

pub(crate) use self::history::History;
pub use self::history::{Phase, Rekey, links, retired_cas, retired_roots};
use self::history::{RETIRED_ROOTS, ROOTS, STATE, retired_cas_file};
use self::journal::Journal;
pub use self::journal::{complete, is_interrupted};
use crate::error::ApplyError;
use crate::files::FileError;
use crate::key_files::{LINKS, read_certificates};
use crate::node_config::{SIGNING_CERTIFICATE, SIGNING_KEY};
use crate::pki::{self, Ca, PkiError};
use crate::plan::Plan;

/// The root's private key, below the fabric's directory.
pub const ROOT_KEY: &str = "root/root.key";

/// The key of a new root.
pub struct NewRoot {
    /// The private key.
    pub key: KeyPair,
    /// True if the caller has stored the key outside the directory.
    pub is_kept_elsewhere: bool,
}

/// Makes new CAs and bundle keys for an epoch, and deletes the old private keys.
///
/// # Errors
/// [`ApplyError`]. Either nothing has changed, or [`complete`] writes the rest.
pub fn begin(
    plan: &Plan,
    directory: &Path,
    root: &Ca,
    new_root: Option<NewRoot>,
    epoch: u64,
    now: UnixTime,
) -> Result<(), ApplyError> {
    let mut journal = Journal::default();
    let next = new_root.map(|new| add_root(plan, directory, root, new, (epoch, now), &mut journal)).transpose()?;
    let signers: Vec<&Ca> = std::iter::once(root).chain(&next).collect();
    delete_unused_keys(plan, directory, &mut journal)?;

    for region in &plan.regions {
        let file = ca_file(region);
        let mut retired = retired_cas(directory, region)?;
        // The file's first certificate is the active one. It goes to the front, because the list is newest first.
        retired.splice(..0, read_certificates(&directory.join(&file))?.into_iter().take(1));
        journal.write_certificates(retired_cas_file(region), &retired);
        let key = pki::new_key()?;
        let certified = certify(&signers, &key, || pki::ca_params(region, false, epoch, now))?;
        journal.write_key(file.with_extension("key"), &key);
        journal.write_certificates(file, &certified);
    }
    for [certificate_file, key_file] in bundle_key_files(plan) {
        let key = pki::new_bundle_key()?;
        let certified = certify(&signers, &key, || pki::bundle_key_params(&plan.fabric, epoch, now))?;
        journal.write_key(key_file, &key);
        journal.write_certificates(certificate_file, &certified);
    }

    let rekey = Rekey {
        epoch,
        phase: Phase::Begun,
        replaces_root: next.is_some(),
        began: now.0,
        regions: plan.regions.iter().map(Label::to_string).collect(),
        replaced: Vec::new(),
    };
    commit(journal, directory, &rekey)
}

/// Replaces the keys of the brokers and agents that are stored in the directory, including the controller's key. This
/// is a separate step, because brokers that lack the new bundle refuse the new certificates.
///
/// # Errors
/// As [`begin`].
pub fn replace_keys(directory: &Path, rekey: &Rekey, bundle: &Bundle, now: UnixTime) -> Result<(), ApplyError> {
    let mut journal = Journal::default();
    let replaced = leaves::replace_keys(directory, bundle, now, &mut journal)?;
    commit(journal, directory, &Rekey { phase: Phase::Overlap, replaced, ..rekey.clone() })
}

/// Ends the overlap.
///
/// # Errors
/// As [`begin`].
pub fn finish(plan: &Plan, directory: &Path, rekey: &Rekey) -> Result<(), ApplyError> {
    let mut journal = Journal::default();
    if rekey.replaces_root {
        retire_root(plan, directory, &mut journal)?;
    }
    commit(journal, directory, &Rekey { phase: Phase::Finished, ..rekey.clone() })
}

fn commit(mut journal: Journal, directory: &Path, rekey: &Rekey) -> Result<(), ApplyError> {
    journal.write_text(STATE, document::render(rekey).map_err(FileError::at(&directory.join(STATE)))?);
    Ok(journal.commit(directory)?)
}

/// Returns a certificate of the key by each signer.
fn certify(
    signers: &[&Ca],
    key: &KeyPair,
    params: impl Fn() -> Result<rcgen::CertificateParams, PkiError>,
) -> Result<Vec<CertificateDer<'static>>, PkiError> {
    signers.iter().map(|signer| Ok(params()?.signed_by(key, signer.issuer())?.into())).collect()
}

/// Makes the new root, and the link in which the `old` root certifies it. Both roots are listed as in use.
fn add_root(
    plan: &Plan,
    directory: &Path,
    old: &Ca,
    NewRoot { key, is_kept_elsewhere }: NewRoot,
    (epoch, now): (u64, UnixTime),
    journal: &mut Journal,
) -> Result<Ca, ApplyError> {
    let params = || pki::ca_params(&plan.fabric, true, epoch, now);
    let link = || Ok(pki::with_authority_key(params()?));
    journal.write_certificates(LINKS, &[links(directory)?, certify(&[old], &key, link)?].concat());
    if is_kept_elsewhere {
        journal.delete(ROOT_KEY);
    } else {
        journal.write_key(ROOT_KEY, &key);
    }
    let der: CertificateDer<'static> = params()?.self_signed(&key).map_err(PkiError::from)?.into();
    write_roots(directory, &retired_roots(directory)?, &[old.der().clone(), der.clone()], journal);
    Ok(Ca::new(der, key)?)
}

/// Retires all roots but the newest, and makes the new root's certificates the active ones.
fn retire_root(plan: &Plan, directory: &Path, journal: &mut Journal) -> Result<(), ApplyError> {
    let mut retired = retired_roots(directory)?;
    retired.extend(read_certificates(&directory.join(ROOTS))?);
    let current = retired.split_off(retired.len().saturating_sub(1));
    journal.write_certificates(RETIRED_ROOTS, &retired);
    write_roots(directory, &retired, &current, journal);
    // A region that was removed during the overlap gets a new CA if it is added again.
    delete_unused_keys(plan, directory, journal)?;

    let is_by_new_root = |der: &CertificateDer<'_>| current.iter().any(|root| pki::is_signed_by(der, root));
    for [file, _] in bundle_key_files(plan) {
        let mut certificates = read_certificates(&directory.join(&file))?;
        certificates.retain(is_by_new_root);
        journal.write_certificates(file, &certificates);
    }
    // The last two certificates of a CA's or leaf's file certify the same CA key. Put the new root's first.
    let leaves =
        leaves::pem_files(directory).into_iter().filter(|path| leaves::leaf_in(&directory.join(path)).is_some());
    for file in plan.regions.iter().map(ca_file).chain(leaves) {
        let mut certificates = read_certificates(&directory.join(&file))?;
        if let [.., first, second] = certificates.as_mut_slice()
            && is_by_new_root(second)
            && pki::key_id(first)? == pki::key_id(second)?
        {
            std::mem::swap(first, second);
            journal.write_certificates(file, &certificates);
        }
    }
    Ok(())
}

/// Writes the roots in use, and their copies for brokers and agents.
fn write_roots(
    directory: &Path,
    retired: &[CertificateDer<'_>],
    current: &[CertificateDer<'_>],
    journal: &mut Journal,
) {
    journal.write_certificates(ROOTS, current);
    for copy in leaves::pem_files(directory).into_iter().filter(|path| path.ends_with("root.pem")) {
        let earlier = if copy.starts_with("nodes") { retired } else { &[] };
        journal.write_text(copy, pki::all_to_pem(earlier) + &pki::all_to_pem(current));
    }
}

/// Deletes the keys of regions and re-signers that are no longer in the plan. An apply would otherwise reuse the old
/// keys if their owners were added again.
fn delete_unused_keys(plan: &Plan, directory: &Path, journal: &mut Journal) -> Result<(), FileError> {
    for (file, _) in unused_certificates(plan, directory)? {
        journal.delete(file.with_extension("key"));
        journal.delete(file);
    }
    Ok(())
}

/// Returns the certificate paths of the regions and re-signers that are no longer in the plan. The path of a CA is
/// paired with its region. A returned path may have no file.
pub(crate) fn unused_certificates(plan: &Plan, directory: &Path) -> Result<Vec<(PathBuf, Option<Label>)>, FileError> {
    let mut used: Vec<_> = plan.regions.iter().map(ca_file).collect();
    used.extend(bundle_key_files(plan).into_iter().map(|[certificate, _]| certificate));
    let mut unused = Vec::new();
    for (parent, name) in [("regions", "ca.pem"), ("nodes", SIGNING_CERTIFICATE)] {
        let folder = directory.join(parent);
        for entry in std::fs::read_dir(&folder).map_err(FileError::at(&folder))? {
            let owner = entry.map_err(FileError::at(&folder))?.file_name();
            let file = Path::new(parent).join(&owner).join(name);
            let region =
                if parent == "regions" { owner.to_str().and_then(|owner| Label::parse(owner).ok()) } else { None };
            if !used.contains(&file) && (parent == "nodes" || region.is_some()) {
                unused.push((file, region));
            }
        }
    }
    Ok(unused)
}

fn ca_file(region: &Label) -> PathBuf {
    format!("regions/{region}/ca.pem").into()
}

/// Returns the files of each bundle key: its certificate, and its private key.
fn bundle_key_files(plan: &Plan) -> Vec<[PathBuf; 2]> {
    let mut files = vec![["bundle/bundle-key.pem", "bundle/bundle.key"].map(PathBuf::from)];
    if let Some(resigner) = plan.resigner.as_ref().and_then(|resigner| plan.node(resigner)) {
        let folder = Path::new("nodes").join(resigner.directory());
        files.push([SIGNING_CERTIFICATE, SIGNING_KEY].map(|name| folder.join(name)));
    }
    files
}
