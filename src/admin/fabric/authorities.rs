//! Renews the certificates that the root has signed: those of the regions' CAs, and of the keys that sign the bundle.
//!
//! The keys and the start of validity are unchanged, so all leaves and bundles stay valid under the new certificates.

use std::path::{Path, PathBuf};

use glocal_core::name::Label;
use glocal_core::time::UnixTime;
use glocal_files::PUBLIC;

use crate::bundle::EPOCH;
use crate::files::FileError;
use crate::inspect::inspect;
use crate::key_files::read_certificates;
use crate::node_config::SIGNING_CERTIFICATE;
use crate::pki::{self, Ca, PkiError};
use crate::plan::Plan;
use crate::rekey::{History, unused_certificates};

/// A certificate that the root has signed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Authority {
    /// Path below the fabric's directory.
    pub path: PathBuf,
    /// End of validity.
    pub ends: UnixTime,
}

/// Returns the certificates of a plan's region CAs and bundle keys.
///
/// # Errors
/// [`FileError`] if one of them cannot be read.
pub fn list(plan: &Plan, directory: &Path) -> Result<Vec<Authority>, FileError> {
    let mut found = Vec::new();
    for (path, _) in paths(plan) {
        let file = directory.join(&path);
        let certificate = inspect(&first_certificate(&file)?).map_err(FileError::at(&file))?;
        found.push(Authority { path, ends: certificate.not_after });
    }
    Ok(found)
}

/// Certifies the keys of all region CAs and bundle keys for five more years. The next apply signs with the new
/// certificate. Keys that are no longer in the plan are included, because a region may be added again years later.
///
/// # Errors
/// [`FileError`]. The files that were renewed before it are valid, and another call renews all.
pub fn renew(plan: &Plan, directory: &Path, root: &Ca, now: UnixTime) -> Result<(), FileError> {
    let epoch = History::read(directory, &[])?.epoch();
    let is_by_root =
        |path: &Path| first_certificate(&directory.join(path)).is_ok_and(|old| pki::is_signed_by(&old, root.der()));
    let unused = unused_certificates(plan, directory)?.into_iter().filter(|(path, _)| is_by_root(path));
    for (path, region) in paths(plan).into_iter().chain(unused) {
        let file = directory.join(path);
        let old = first_certificate(&file)?;
        // An attacker who can write this file must not get the root's signature for their own key.
        if !pki::is_signed_by(&old, root.der()) {
            return Err(FileError::at(&file)("is not signed by root/root.pem"));
        }
        let params = match region {
            Some(region) => pki::ca_params(&region, false, EPOCH, now),
            None => pki::bundle_key_params(&plan.fabric, epoch, now),
        };
        let renewed = params.and_then(|params| pki::certify_again(params, &old, root)).map_err(FileError::at(&file))?;
        glocal_files::replace(&file, pki::to_pem(&renewed).as_bytes(), PUBLIC).map_err(FileError::at(&file))?;
    }
    Ok(())
}

/// Returns the paths of the certificates, each with its region if it is that of a CA.
fn paths(plan: &Plan) -> Vec<(PathBuf, Option<Label>)> {
    let mut paths = vec![(PathBuf::from("bundle/bundle-key.pem"), None)];
    if let Some(resigner) = plan.resigner.as_ref().and_then(|resigner| plan.node(resigner)) {
        paths.push((Path::new("nodes").join(resigner.directory()).join(SIGNING_CERTIFICATE), None));
    }
    for region in &plan.regions {
        paths.push((format!("regions/{region}/ca.pem").into(), Some(region.clone())));
    }
    paths
}

fn first_certificate(file: &Path) -> Result<rustls_pki_types::CertificateDer<'static>, FileError> {
    read_certificates(file)?.into_iter().next().ok_or(PkiError::NoCertificate).map_err(FileError::at(file))
}
