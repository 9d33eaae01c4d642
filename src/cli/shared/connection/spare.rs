//! Keeps writable copies of read-only client certificates, in `renewed/` beside the saved connections (*contexts*).
//! Commands renew and use the copy.
//!
//! A copy is named after the fingerprint of its original, so it is no longer used once the original is replaced.

use std::path::{Path, PathBuf};

use glocal_client::{ConnectOptions, PemSource};
use glocal_controller::directory::write;
use glocal_core::text::hex;
use glocal_enroll::{Chain, check_writable};
use glocal_fabric::apply::now;

use super::context_store::Store;
use crate::shared::machine::owner::as_owner;

/// Returns the options with the writable copy of their certificate, if one exists or is needed. `may_renew` is true if
/// the command may renew a certificate that is not due yet.
pub(crate) fn select(mut options: ConnectOptions, may_renew: bool) -> ConnectOptions {
    if let Some(copy) = copy_for(&options, may_renew)
        && let Some(identity) = &mut options.identity
    {
        identity.certificate = PemSource::File(copy);
    }
    options
}

/// Returns the file of a client's certificate.
pub(crate) fn file_of(options: &ConnectOptions) -> Option<&Path> {
    match &options.identity.as_ref()?.certificate {
        PemSource::File(path) => Some(path),
        PemSource::Text(_) => None,
    }
}

/// Returns the path of the certificate's writable copy, and creates the copy if a renewal needs it. Returns `None` if
/// no copy is needed or possible. In the latter case, the renewal reports the error for the original file.
fn copy_for(options: &ConnectOptions, may_renew: bool) -> Option<PathBuf> {
    // Skip anything but a regular file, because a pipe can be read only once.
    let original = file_of(options).filter(|path| path.is_file())?;
    let chain = Chain::of(options).ok().filter(|chain| chain.controller().is_some())?;
    let fingerprint = glocal_pki::sha256(chain.certificates().first()?);
    let copy = Store::open().ok()?.dir.join(format!("renewed/{}.pem", hex(&fingerprint)));
    if copy.exists() {
        return Some(copy);
    }
    if !(may_renew || chain.is_due(now())) || check_writable(original).is_ok() {
        return None;
    }
    let nearest = copy.ancestors().find(|dir| dir.exists())?;
    as_owner(nearest, || Ok(write(&copy, chain.to_pem().as_bytes())?)).ok()?;
    Some(copy)
}
