//! Reads the file in `state_dir` with the root certificates that have replaced the configured ones, and the *links*,
//! certificates that prove each replacement.
//!
//! Every reader verifies the links again ([`glocal_pki::succession`]), so the file itself is not trusted. Because of
//! this file, a broker's `fabric_root` never has to change, and may be read-only.

use std::path::Path;

use rustls_pki_types::CertificateDer;

use super::credential::{certificates, read_file};

/// Name of the file.
pub const FILE: &str = "successors.pem";

/// Returns the certificates in the file. A damaged file yields none, and the broker then fetches them from its
/// controller again.
#[must_use]
pub fn read(state_dir: &Path) -> Vec<CertificateDer<'static>> {
    read_file(&state_dir.join(FILE)).and_then(|pem| certificates(&pem)).unwrap_or_default()
}
