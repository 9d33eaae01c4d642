//! Fetches the controller's current root and CA certificates, and updates the trusted roots of a broker or client (a
//! *holder*). The two differ after a *rekey*, a replacement of the fabric's CAs.
//!
//! A holder adds a new root if one of its trusted roots has cross-signed it. The cross-certificate is called a *link*.
//! A holder drops a root that has signed a successor as soon as the controller no longer lists that root. Other roots
//! in its file, such as a partner's, are kept.

use std::path::Path;

use glocal_client::{ConnectOptions, PemSource};
use glocal_core::access::identity::KeyId;
use glocal_core::limits::ROOTS_MAX;
use glocal_core::name::HostPort;
use glocal_core::text::hex;
use glocal_pki::succession::{is_root_or_link, is_self_signed, succession};
use glocal_pki::{Roots, key_of};
use hyper::Method;
use rustls_pki_types::CertificateDer;

use crate::chain::to_pem;
use crate::{Chain, Controller, EnrollError, est, file};

/// A controller's response to `cacerts`.
#[derive(Clone, Debug)]
pub struct Authorities {
    certificates: Vec<CertificateDer<'static>>,
    /// Current address of the controller, if the holder's certificate names a different one.
    pub(crate) moved_to: Option<HostPort>,
}

impl Authorities {
    /// Fetches the CA certificates from the holder's controller, which may already use a newer root than the holder.
    ///
    /// # Errors
    /// [`EnrollError`].
    pub async fn fetch(controller: &Controller, options: &ConnectOptions) -> Result<Self, EnrollError> {
        let chain = Chain::of(options)?;
        let region = chain.name().region.as_ref().ok_or(EnrollError::NotRenewable("it names no region"))?;
        let path = est::path(region, est::CA_CERTIFICATES);
        let distrust = match Self::get(controller, &path).await {
            Err(error @ EnrollError::Untrusted { .. }) => error,
            result => return result,
        };

        // The controller may use a new root. Links are signed by a trusted root, so they can be fetched over an
        // unverified connection. Only the final, verified response is used to retire a root.
        let Ok(unverified) = Self::get(&controller.unverified()?, &path).await else { return Err(distrust) };
        let own = options.root_certificates()?;
        let new = unverified.new_roots(&own);
        if new.is_empty() {
            return Err(distrust);
        }
        let root = PemSource::Text(own.iter().chain(&new).map(|root| to_pem(root)).collect());
        let options = ConnectOptions { root, ..options.clone() };
        Self::get(&Controller::at(controller.address().clone(), &options)?, &path).await
    }

    pub(crate) async fn get(controller: &Controller, path: &str) -> Result<Self, EnrollError> {
        let response = controller.call(Method::GET, path, None).await?;
        let decoded = est::decode_certificates(&response.body);
        let certificates = decoded.ok_or_else(|| EnrollError::BadAnswer("it has no certificates".to_owned()))?;
        Ok(Self { certificates, moved_to: response.head.moved_to })
    }

    /// Returns the roots in use. There are two while the root is replaced.
    pub(crate) fn roots(&self) -> Vec<CertificateDer<'static>> {
        self.certificates.iter().filter(|certificate| is_self_signed(certificate)).take(ROOTS_MAX).cloned().collect()
    }

    /// Returns the links and the successor roots that can be verified from the roots `own`.
    #[must_use]
    pub fn succession(&self, own: &[CertificateDer<'_>]) -> Vec<CertificateDer<'static>> {
        Roots::new(own).map(|roots| succession(&roots, &self.certificates)).unwrap_or_default()
    }

    /// Returns true if the region's current CA has issued `chain`.
    #[must_use]
    pub fn has_issued(&self, chain: &Chain) -> bool {
        let cas: Vec<_> = self.region_authorities().cloned().collect();
        Roots::new(&cas).is_ok_and(|cas| cas.has_issued(chain.leaf()))
    }

    /// Returns true if the CA certificates in `chain` are the region's current ones, in the same order.
    #[must_use]
    pub fn are_those_of(&self, chain: &Chain) -> bool {
        self.region_authorities().eq(chain.certificates().iter().skip(1))
    }

    /// Updates the holder's file of trusted roots. Returns true if a root was added.
    pub(crate) fn store_roots(&self, options: &ConnectOptions) -> Result<bool, EnrollError> {
        let PemSource::File(path) = &options.root else { return Ok(false) };
        let own = options.root_certificates()?;
        let new = self.new_roots(&own);
        let (retired, kept): (Vec<_>, Vec<_>) = own.into_iter().partition(|root| self.has_retired(root));
        let next = [kept, new.clone()].concat();
        if next.is_empty() || (new.is_empty() && retired.is_empty()) {
            return Ok(false);
        }
        if !retired.is_empty() {
            // A failure is only logged, because it must not keep a retired root in use.
            let file = glocal_client::retired_roots_file(path);
            if let Err(error) = keep_retired(&file, &retired) {
                tracing::warn!(
                    "{}: {error}; stored sealed messages from before the rekey need the old root",
                    file.display()
                );
            }
        }
        let pem: String = next.iter().map(|root| to_pem(root)).collect();
        file::store(path, &pem).map_err(|cause| EnrollError::File { path: path.clone(), cause })?;
        tracing::info!("the fabric's root is replaced: {} is updated", path.display());
        Ok(!new.is_empty())
    }

    fn region_authorities(&self) -> impl Iterator<Item = &CertificateDer<'static>> {
        self.certificates.iter().filter(|certificate| !is_root_or_link(certificate) && !is_self_signed(certificate))
    }

    /// Returns the verified successors of the roots `own` that are not yet among them.
    fn new_roots(&self, own: &[CertificateDer<'_>]) -> Vec<CertificateDer<'static>> {
        let mut new = self.succession(own);
        new.retain(|root| is_self_signed(root) && own.iter().all(|known| key_of(known) != key_of(root)));
        new
    }

    /// Returns true if `root` has signed a successor, and the controller no longer lists it.
    fn has_retired(&self, root: &CertificateDer<'_>) -> bool {
        let is_listed = self.roots().iter().any(|listed| key_of(listed) == key_of(root));
        !is_listed && self.succession(std::slice::from_ref(root)).iter().any(is_self_signed)
    }
}

/// Appends retired roots to the file that verifies the senders of stored sealed messages.
fn keep_retired(file: &Path, retired: &[CertificateDer<'_>]) -> std::io::Result<()> {
    let mut text = match std::fs::read(file) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
        bytes => glocal_core::text::decode_lossy(&bytes?).text,
    };
    if !text.is_empty() && !text.ends_with('\n') {
        text.push('\n');
    }
    let lacking: String = retired.iter().map(|root| to_pem(root)).filter(|pem| !text.contains(pem)).collect();
    text += &lacking;
    glocal_files::replace(file, text.as_bytes(), glocal_files::PUBLIC)
}

/// Number of bytes of a root's key id that form its short name.
const ROOT_NAME_BYTES: usize = 8;

/// Returns the short name of a root in [`roots_parameter`].
#[must_use]
pub fn root_name(key: KeyId) -> String {
    hex(key.0.get(..ROOT_NAME_BYTES).unwrap_or_default())
}

/// Returns the query parameter that lists a holder's roots. From it, the controller learns which holders no longer need
/// an old root.
#[must_use]
pub fn roots_parameter(roots: &[CertificateDer<'_>]) -> String {
    let names: Vec<_> = roots.iter().rev().take(ROOTS_MAX).filter_map(key_of).map(root_name).collect();
    format!("roots={}", names.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_of_retired_roots_that_an_editor_has_saved_keeps_its_roots() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("retired.pem");
        let saved = format!("\u{feff}{}", to_pem(b"first").trim_end());
        std::fs::write(&file, Vec::from_iter(saved.encode_utf16().flat_map(u16::to_le_bytes))).unwrap();
        keep_retired(&file, &[CertificateDer::from(&b"second"[..])]).unwrap();
        assert_eq!(std::fs::read_to_string(&file).unwrap(), to_pem(b"first") + &to_pem(b"second"));
    }
}
