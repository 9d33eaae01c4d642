//! Stores a renewed certificate that is not valid yet by this machine's clock, until it becomes valid.
//!
//! A machine whose clock is behind only ever receives such certificates, so repeating the request would not help. Of
//! several certificates, the one whose validity starts first is kept.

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
    /// Returns the file whose name is that of `certificate` with the suffix `.next`.
    #[must_use]
    pub fn beside(certificate: &Path) -> Self {
        let mut name = certificate.as_os_str().to_owned();
        name.push(".next");
        Self(name.into())
    }

    /// Returns the path of the file.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Returns the stored certificate if it is a useful successor of `current`: it has the same key, has not expired,
    /// and either starts later than `current` or `current` is not valid yet.
    #[must_use]
    pub fn successor_of(&self, current: &Chain, now: UnixTime) -> Option<Chain> {
        let next = self.read()?;
        let is_better = next.name().not_before > current.name().not_before || now < current.name().not_before;
        let is_successor = next.key() == current.key() && next != *current && is_better;
        if is_successor && now <= next.ends() { Some(next) } else { None }
    }

    /// Stores `new`, unless the stored successor of `current` is from the same CA and starts no later. Returns the
    /// certificate that is stored afterwards.
    ///
    /// # Errors
    /// The error of the file system.
    pub fn keep(&self, current: &Chain, new: &Chain, now: UnixTime) -> io::Result<Chain> {
        if let Some(kept) = self.successor_of(current, now)
            && kept.issuer() == new.issuer()
            && kept.name().not_before <= new.name().not_before
        {
            return Ok(kept);
        }
        glocal_files::replace(&self.0, new.to_pem().as_bytes(), glocal_files::SECRET)?;
        Ok(new.clone())
    }

    /// Deletes the file, after a certificate was put into use.
    pub fn discard(&self) {
        // Ignore errors. Usually the file does not exist, and `successor_of` ignores a stale one.
        let _ = glocal_files::remove(&self.0);
    }

    fn read(&self) -> Option<Chain> {
        Chain::new(CertificateDer::pem_file_iter(&self.0).ok()?.collect::<Result<_, _>>().ok()?)
    }
}
