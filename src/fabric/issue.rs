//! Issues a single leaf certificate with its key into new files, without applying a fabric's plan.
//!
//! Existing files are never overwritten. A leaf that the given bundle refuses is not written.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use glocal_core::access::bundle::Bundle;
use glocal_core::deny::Deny;
use glocal_core::limits::PEM_BYTES_MAX;
use glocal_core::name::Label;
use glocal_core::time::UnixTime;
use glocal_files::{PUBLIC, SECRET, SECRET_DIRECTORY, make_directory};
use glocal_pki::Roots;
use rcgen::KeyPair;
use rustls_pki_types::CertificateDer;

use crate::apply::now;
use crate::bundle;
use crate::explain::explain_renewed;
use crate::files::{self, FileError};
use crate::inspect::date;
use crate::pki::{self, BACKDATE_SECONDS, Ca, LeafKind, LeafRequest, PkiError};

/// File in a fabric's directory with the certificate of each root's key by its predecessor, oldest first.
pub(crate) const LINKS: &str = "root/links.pem";

/// An issued leaf and its files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issued {
    /// Path of the file with the leaf and the CA's certificate.
    pub certificate: PathBuf,
    /// Path of the private key.
    pub key: PathBuf,
    /// Leaf as DER.
    pub der: CertificateDer<'static>,
}

/// Files of the fabric that are consulted for a new leaf.
#[derive(Clone, Copy, Debug, Default)]
pub struct Trust<'p> {
    /// Bundle with the revocations.
    pub bundle: Option<&'p Path>,
    /// Root certificate. With it, the bundle must admit the leaf.
    pub root: Option<&'p Path>,
}

/// Returns the start of validity of a new leaf. It is dated back because clocks differ, but not into a revocation that has ended.
#[must_use]
pub fn start_of_validity(bundle: Option<&Bundle>, request: &LeafRequest, now: UnixTime) -> UnixTime {
    let usual = UnixTime(now.0.saturating_sub(BACKDATE_SECONDS));
    match revoked_before(bundle, request) {
        Some(end) if end <= now => end.max(usual),
        _ => usual,
    }
}

fn revoked_before(bundle: Option<&Bundle>, request: &LeafRequest) -> Option<UnixTime> {
    bundle?.revoked_before(&request.tenant, &request.region, &request.agent, request.kind != LeafKind::Agent)
}

/// Reads the certificates of a PEM or DER file, leaf first.
///
/// # Errors
/// [`FileError`] if the file cannot be read or contains no certificate.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, FileError> {
    let bytes = files::read_existing(path, PEM_BYTES_MAX).map_err(FileError::at(path))?;
    // DER begins with the tag of a SEQUENCE.
    if bytes.first() == Some(&0x30) && pki::parse(&bytes).is_ok() {
        return Ok(vec![CertificateDer::from(bytes)]);
    }
    pki::certificates(&bytes).map_err(FileError::at(path))
}

/// Returns the paths of the PEM files in these folders of `out`, as deep as `nodes/<broker>/<tenant>/`. Folders that cannot be read have none.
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

/// Reads a private key that is not open to everybody. Returns `None` if the file does not exist.
pub(crate) fn read_private_key(path: &Path) -> Result<Option<KeyPair>, FileError> {
    let Some(pem) = files::read(path, PEM_BYTES_MAX).map_err(FileError::at(path))? else { return Ok(None) };
    check_private(path)?;
    pki::key_from_pem(&pem).map(Some).map_err(FileError::at(path))
}

fn check_private(path: &Path) -> Result<(), FileError> {
    let mode = std::fs::metadata(path).map_err(FileError::at(path))?.mode() & 0o777;
    if glocal_core::access::pem::is_open_to_everybody(mode) {
        let text = format!("is a private key that other users can read (mode {mode:04o}); run chmod 600");
        return Err(FileError::at(path)(text));
    }
    Ok(())
}

/// Opens a CA. Also returns its region, if its name contains one.
///
/// # Errors
/// [`FileError`] if the files cannot be read or are not those of a CA, or if the key is open to everybody.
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
    Ok((ca.with_file(certificates, &links), region))
}

/// Issues a leaf with the CA of its region and writes it to `<out>/<agent>@<region>.pem` and `.key`.
///
/// # Errors
/// [`FileError`] if the CA is of another region, the bundle refuses the leaf, a file exists, or writing fails.
pub fn issue(
    certificate: &Path,
    key: &Path,
    request: &LeafRequest,
    out: &Path,
    trust: Trust<'_>,
) -> Result<Issued, FileError> {
    let (ca, region) = open_ca(certificate, key)?;
    if region.as_ref() != Some(&request.region) {
        let found = pki::common_name(ca.der()).unwrap_or_default();
        return Err(FileError::at(certificate)(format!(
            "belongs to '{}', not to region '{}': brokers would refuse its certificates",
            found.escape_debug(),
            request.region
        )));
    }

    let now = now();
    let envelope = trust.bundle.map(bundle::read).transpose()?;
    // The revocations only move the start of validity, so their signature does not matter.
    let rules = envelope.as_ref().and_then(|envelope| bundle::unverified(envelope).ok());
    let start = start_of_validity(rules.as_ref(), request, now);
    let leaf_key = pki::new_key().map_err(FileError::at(certificate))?;
    let der = pki::issue_from(&ca, request, &leaf_key, start, now, None).map_err(FileError::at(certificate))?;
    if let (Some(root), Some(file), Some(envelope)) = (trust.root, trust.bundle, &envelope) {
        let answer = explain_renewed(&ca.chain_of(der.clone()), &read_roots(root)?, envelope, now);
        if let Some(step) = answer.steps.iter().find(|step| !step.passed) {
            let code = step.deny.map_or("bundle", |deny| deny.code());
            let remedy = match revoked_before(rules.as_ref(), request) {
                Some(end) if step.deny == Some(Deny::CertRevoked) => {
                    format!("the name is revoked until {}: wait, or apply a plan with an earlier time", date(end))
                }
                _ => "correct the names, apply a plan that allows them, or pass --no-check".to_owned(),
            };
            return Err(FileError::at(file)(format!(
                "brokers would refuse the certificate, so it was not written: {code}: {}; {remedy}",
                step.text
            )));
        }
    }

    let stem = format!("{}@{}", request.agent, request.region);
    let pem_path = out.join(format!("{stem}.pem"));
    let key_path = out.join(format!("{stem}.key"));
    if let Some(path) = [&pem_path, &key_path].into_iter().find(|path| path.exists()) {
        return Err(FileError::at(path)(
            "exists and is not overwritten; move certificate and key away, or choose another --out",
        ));
    }
    make_directory(out, SECRET_DIRECTORY).map_err(FileError::at(out))?;
    glocal_files::create(&key_path, leaf_key.serialize_pem().as_bytes(), SECRET).map_err(FileError::at(&key_path))?;
    let chain = pki::all_to_pem(&ca.chain_of(der.clone()));
    glocal_files::create(&pem_path, chain.as_bytes(), PUBLIC).map_err(FileError::at(&pem_path))?;
    Ok(Issued { certificate: pem_path, key: key_path, der })
}

#[cfg(test)]
mod tests {
    use glocal_core::access::identity::leaf_name;

    use super::*;
    use crate::fixtures::{label, tenant};

    #[test]
    fn one_leaf_is_issued_and_never_over_another() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let fabric = label("f");
        let region = label("r");
        let root = Ca::make(&fabric, None, now()).unwrap();
        let ca = Ca::make(&region, Some(&root), now()).unwrap();
        std::fs::write(path("ca.key"), ca.issuer().key().serialize_pem()).unwrap();
        std::fs::write(path("ca.pem"), pki::to_pem(ca.der())).unwrap();
        let set_mode = |mode| {
            std::fs::set_permissions(path("ca.key"), std::os::unix::fs::PermissionsExt::from_mode(mode)).unwrap();
        };
        set_mode(0o644);
        let text = open_ca(&path("ca.pem"), &path("ca.key")).map(|_| ()).unwrap_err().to_string();
        assert!(text.ends_with("(mode 0644); run chmod 600"), "{text}");
        set_mode(0o600);
        let mut request =
            LeafRequest { tenant: tenant("acme"), region, agent: label("alice"), kind: LeafKind::Agent, days: 7 };
        let out = path("out");
        let issued = issue(&path("ca.pem"), &path("ca.key"), &request, &out, Trust::default()).unwrap();
        assert_eq!(issued.certificate, out.join("alice@r.pem"));
        let chain = read_certificates(&issued.certificate).unwrap();
        assert_eq!(chain.len(), 2);
        assert_eq!(leaf_name(&chain[0]).unwrap().tenant.as_str(), "acme");
        let again = issue(&path("ca.pem"), &path("ca.key"), &request, &out, Trust::default()).unwrap_err().to_string();
        assert!(again.contains("alice@r.pem: exists and is not overwritten"), "{again}");
        request.region = label("other");
        let text = issue(&path("ca.pem"), &path("ca.key"), &request, &out, Trust::default()).unwrap_err().to_string();
        assert!(
            text.ends_with("belongs to 'r CA', not to region 'other': brokers would refuse its certificates"),
            "{text}"
        );
        let text = read_certificates(&path("ca.key")).unwrap_err().to_string();
        assert!(text.ends_with("ca.key: holds no certificate in PEM form"), "{text}");
        let text = open_ca(&path("ca.pem"), &path("nothing")).map(|_| ()).unwrap_err().to_string();
        assert!(text.contains("nothing: "), "{text}");
    }
}
