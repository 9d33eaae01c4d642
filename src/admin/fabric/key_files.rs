//! Reads certificates, private keys and CAs from their files.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use glocal_core::access::bundle::Bundle;
use glocal_core::limits::PEM_BYTES_MAX;
use glocal_core::name::Label;
use glocal_core::time::UnixTime;
use glocal_pki::Roots;
use rcgen::KeyPair;
use rustls_pki_types::CertificateDer;

use crate::files::{self, FileError};
use crate::pki::{self, BACKDATE_SECONDS, Ca, LeafKind, LeafRequest, PkiError};

/// File in a fabric's directory with the *link* certificates, oldest first. In each link, a root certifies its
/// successor's key.
pub(crate) const LINKS: &str = "root/links.pem";

/// Returns the start of validity for a new leaf. The start is backdated to allow for clock skew, but never into the
/// period that a past revocation covers.
#[must_use]
pub fn start_of_validity(bundle: Option<&Bundle>, request: &LeafRequest, now: UnixTime) -> UnixTime {
    let usual = UnixTime(now.0.saturating_sub(BACKDATE_SECONDS));
    match revoked_before(bundle, request) {
        Some(end) if end <= now => end.max(usual),
        _ => usual,
    }
}

pub(crate) fn revoked_before(bundle: Option<&Bundle>, request: &LeafRequest) -> Option<UnixTime> {
    bundle?.revoked_before(&request.tenant, &request.region, &request.agent, request.kind != LeafKind::Agent)
}

/// Reads the certificates of a PEM or DER file, leaf first.
///
/// # Errors
/// [`FileError`] if the file cannot be read or contains no certificate.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, FileError> {
    /// First byte of a certificate in DER.
    const SEQUENCE_TAG: u8 = 0x30;

    let bytes = files::read_existing(path, PEM_BYTES_MAX).map_err(FileError::at(path))?;
    if bytes.first() == Some(&SEQUENCE_TAG) && pki::parse(&bytes).is_ok() {
        return Ok(vec![CertificateDer::from(bytes)]);
    }
    pki::certificates(&bytes).map_err(FileError::at(path))
}

/// Returns the paths of the PEM files in these folders of `out`, down to the depth of `nodes/<broker>/<tenant>/`.
/// Unreadable folders are skipped.
pub(crate) fn find_certificates(out: &Path, folders: &[&str]) -> BTreeSet<PathBuf> {
    const DEPTH: usize = 2;
    let mut paths = BTreeSet::new();
    let mut unread: Vec<_> = folders.iter().map(|folder| (PathBuf::from(folder), DEPTH)).collect();
    while let Some((folder, depth)) = unread.pop() {
        for entry in std::fs::read_dir(out.join(&folder)).into_iter().flatten().flatten() {
            let path = folder.join(entry.file_name());
            if path.extension().is_some_and(|extension| extension == "pem") && entry.path().is_file() {
                paths.insert(path);
            } else if depth > 0 && entry.path().is_dir() {
                unread.push((path, depth - 1));
            }
        }
    }
    paths
}

/// Reads the roots of a fabric from a PEM or DER file.
///
/// # Errors
/// [`FileError`] if the file cannot be read or contains a certificate that is not a CA's.
pub fn read_roots(path: &Path) -> Result<Roots, FileError> {
    Roots::new(&read_certificates(path)?).map_err(|reason| FileError::at(path)(reason.template()))
}

/// Reads a private key, and refuses a file that all users can read. Returns `None` if the file does not exist.
pub(crate) fn read_private_key(path: &Path) -> Result<Option<KeyPair>, FileError> {
    let Some(pem) = files::read(path, PEM_BYTES_MAX).map_err(FileError::at(path))? else { return Ok(None) };
    check_private(path)?;
    pki::key_from_pem(&pem).map(Some).map_err(FileError::at(path))
}

fn check_private(path: &Path) -> Result<(), FileError> {
    let mode = std::fs::metadata(path).map_err(FileError::at(path))?.mode() & 0o777;
    if glocal_core::access::pem::is_world_accessible(mode) {
        let text = format!("is a private key that other users can read (mode {mode:04o}); run chmod 600");
        return Err(FileError::at(path)(text));
    }
    Ok(())
}

/// Opens a CA. Also returns its region, if its name contains one.
///
/// # Errors
/// [`FileError`] if the files cannot be read or are not those of a CA, or if all users can read the key.
pub fn open_ca(certificate: &Path, key: &Path) -> Result<(Ca, Option<Label>), FileError> {
    let certificates = read_certificates(certificate)?;
    let der = certificates.first().cloned().ok_or(PkiError::NoCertificate).map_err(FileError::at(certificate))?;
    let text = files::read_existing(key, PEM_BYTES_MAX).map_err(FileError::at(key))?;
    let key_pair = pki::key_from_pem(&text).map_err(FileError::at(key))?;
    check_private(key)?;
    let region = pki::common_name(&der).and_then(|name| Label::parse(name.strip_suffix(" CA")?).ok());
    let ca = Ca::new(der, key_pair).map_err(FileError::at(certificate))?;
    // A region's CA lies two folders below the fabric's directory.
    let links = certificate.with_file_name("..").join("..").join(LINKS);
    let links = if links.exists() { read_certificates(&links)? } else { Vec::new() };
    Ok((ca.with_cross_signed(certificates, &links), region))
}
