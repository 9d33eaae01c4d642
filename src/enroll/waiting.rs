//! Keeps a renewed certificate that has not begun by this machine's clock, until it begins.
//!
//! A machine whose clock is behind gets only such certificates, so asking again would never help it. Of several, the
//! one that begins first is kept.

use std::io;
use std::path::{Path, PathBuf};

use glocal_core::time::UnixTime;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;

use crate::Chain;

/// File for the successor of a certificate.
#[derive(Clone, Debug)]
pub struct Waiting(PathBuf);

impl Waiting {
    /// Returns the file with the name of `certificate` and the ending `.next`.
    #[must_use]
    pub fn beside(certificate: &Path) -> Self {
        let mut name = certificate.as_os_str().to_owned();
        name.push(".next");
        Self(name.into())
    }

    /// Returns its path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Returns the certificate that waits, unless it has ended, or `current` has another key or is the better one.
    #[must_use]
    pub fn successor_of(&self, current: &Chain, now: UnixTime) -> Option<Chain> {
        let next = self.read()?;
        let is_better = next.name().not_before > current.name().not_before || now < current.name().not_before;
        (next.key() == current.key() && next != *current && is_better && now <= next.ends()).then_some(next)
    }

    /// Stores `new`, unless a successor of `current` from the same CA begins earlier. Returns the certificate that
    /// waits now.
    ///
    /// # Errors
    /// The error of the file system.
    pub fn keep(&self, current: &Chain, new: &Chain, now: UnixTime) -> io::Result<Chain> {
        let is_earlier =
            |kept: &Chain| kept.issuer() == new.issuer() && kept.name().not_before <= new.name().not_before;
        if let Some(kept) = self.successor_of(current, now).filter(is_earlier) {
            return Ok(kept);
        }
        glocal_files::replace(&self.0, new.to_pem().as_bytes(), glocal_files::SECRET)?;
        Ok(new.clone())
    }

    /// Deletes the file, after a certificate was put into use.
    pub fn discard(&self) {
        // Usually there is no file. One that stays does no harm, because it is no successor any more.
        let _ = glocal_files::remove(&self.0);
    }

    fn read(&self) -> Option<Chain> {
        Chain::new(CertificateDer::pem_file_iter(&self.0).ok()?.collect::<Result<_, _>>().ok()?)
    }
}
