//! Issues a single leaf certificate with its key into new files, without applying a fabric's plan.
//!
//! Existing files are never overwritten. A leaf that the given bundle refuses is not written.

use crate::apply::now;
use crate::explain::explain_renewed;
use crate::files::FileError;
use crate::inspect::date;
use crate::key_files::{open_ca, read_roots, revoked_before, start_of_validity};
use crate::pki::LeafRequest;
use crate::{bundle, pki};
use glocal_core::deny::Deny;
use glocal_core::name::Label;
use glocal_files::{PUBLIC, SECRET, SECRET_DIRECTORY, make_directory};
use rustls_pki_types::CertificateDer;
use std::path::{Path, PathBuf};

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
    /// Root certificate. If it is given, the leaf is written only if the bundle admits it.
    pub root: Option<&'p Path>,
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
    check_region(&ca, region.as_ref(), request).map_err(FileError::at(certificate))?;

    let now = now();
    let envelope = trust.bundle.map(bundle::read).transpose()?;
    // The revocations are used only to choose the start of validity, so the bundle's signature is not checked here.
    let rules = envelope.as_ref().and_then(|envelope| bundle::unverified(envelope).ok());
    let start = start_of_validity(rules.as_ref(), request, now);
    let leaf_key = pki::new_key().map_err(FileError::at(certificate))?;
    let der = pki::issue_from(&ca, request, &leaf_key, start, now, None).map_err(FileError::at(certificate))?;
    // Verify the leaf as a broker would, before any file is written.
    if let (Some(root), Some(file), Some(envelope)) = (trust.root, trust.bundle, &envelope) {
        let explanation = explain_renewed(&ca.chain_of(der.clone()), &read_roots(root)?, envelope, now);
        if let Some(step) = explanation.steps.iter().find(|step| !step.passed) {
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

    write_files(out, request, &leaf_key.serialize_pem(), &ca, der)
}

/// Checks that the CA, whose name contains `region`, is that of the requested region.
fn check_region(ca: &pki::Ca, region: Option<&Label>, request: &LeafRequest) -> Result<(), String> {
    if region == Some(&request.region) {
        return Ok(());
    }
    let found = pki::common_name(ca.der()).unwrap_or_default();
    Err(format!(
        "belongs to '{}', not to region '{}': brokers would refuse its certificates",
        found.escape_debug(),
        request.region
    ))
}

/// Writes the key and the chain of a leaf to new files in `out`. Writes nothing if either file exists.
fn write_files(
    out: &Path,
    request: &LeafRequest,
    key_pem: &str,
    ca: &pki::Ca,
    der: CertificateDer<'static>,
) -> Result<Issued, FileError> {
    let stem = format!("{}@{}", request.agent, request.region);
    let pem_path = out.join(format!("{stem}.pem"));
    let key_path = out.join(format!("{stem}.key"));
    if let Some(path) = [&pem_path, &key_path].into_iter().find(|path| path.exists()) {
        return Err(FileError::at(path)(
            "exists and is not overwritten; move certificate and key away, or choose another --out",
        ));
    }

    make_directory(out, SECRET_DIRECTORY).map_err(FileError::at(out))?;
    glocal_files::create(&key_path, key_pem.as_bytes(), SECRET).map_err(FileError::at(&key_path))?;
    let chain = pki::all_to_pem(&ca.chain_of(der.clone()));
    glocal_files::create(&pem_path, chain.as_bytes(), PUBLIC).map_err(FileError::at(&pem_path))?;
    Ok(Issued { certificate: pem_path, key: key_path, der })
}

#[cfg(test)]
mod tests {
    use glocal_core::access::identity::leaf_name;

    use super::*;
    use crate::fixtures::{label, tenant};
    use crate::key_files::read_certificates;
    use crate::pki::{Ca, LeafKind};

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
