//! Completes the configuration with files in `state_dir` that came from the *controller*, the broker that manages the
//! fabric: the addresses of other brokers, and a renewed certificate.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use glocal_core::access::identity::{KeyId, certificate_facts};
use glocal_core::format;
use glocal_core::limits::{CONFIG_BYTES_MAX, PEM_BYTES_MAX};
use glocal_core::name::{HostPort, Label};
use glocal_core::time::UnixTime;
use glocal_os::clock::unix_ms;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;

use crate::Config;

/// File with the addresses that the broker dials, one per line: `<edge> <host>:<port>`.
pub const ADDRESSES: &str = "addresses";
/// File with the addresses of tunnels, in the same form. It is separate, because earlier releases read [`ADDRESSES`].
pub const TUNNELS: &str = "tunnels";
/// File with the renewed certificate of a broker that cannot write to `node_certificate`.
pub const RENEWED_CERTIFICATE: &str = "renewed.pem";

/// Adds the addresses of edges, and selects the renewed certificate if it is a newer one for the configured key.
pub(super) fn complete(config: &mut Config) {
    config.fetched_addresses = read_addresses(&config.state_dir.join(ADDRESSES)).unwrap_or_default();
    config.fetched_tunnels = read_addresses(&config.state_dir.join(TUNNELS)).unwrap_or_default();
    config.node_certificate = config.certificate_file();
}

impl Config {
    /// Returns the file with the broker's newest certificate. A renewal can change it before the configuration is
    /// loaded again, and a broker whose bundle has expired cannot apply a new configuration.
    #[must_use]
    pub fn certificate_file(&self) -> PathBuf {
        let renewed = self.state_dir.join(RENEWED_CERTIFICATE);
        if let Some((key, rank)) = key_and_rank(&renewed)
            && let Some((configured_key, configured_rank)) = key_and_rank(&self.node_certificate)
            && key == configured_key
            && rank > configured_rank
        {
            return renewed;
        }
        self.node_certificate.clone()
    }
}

/// Reads a file of addresses. Returns `None` if the file is missing or damaged, in which case the controller's next
/// response replaces it.
fn read_addresses(file: &Path) -> Option<BTreeMap<Label, HostPort>> {
    let text = String::from_utf8(glocal_files::read(file, CONFIG_BYTES_MAX).ok()?).ok()?;
    let entry = |line: &str| {
        let (edge, address) = line.split_once(' ')?;
        Some((Label::parse(edge).ok()?, HostPort::parse(address).ok()?))
    };
    format::after_version_line(&text, format::FIRST).ok()?.lines().map(entry).collect()
}

/// Order of preference among the certificates of one key. The fields are compared in the order of their declaration.
#[derive(PartialEq, PartialOrd)]
struct Rank {
    /// False for a certificate that is not valid yet, because it was issued while a clock was ahead.
    has_started: bool,
    not_after: UnixTime,
}

/// Returns the key and the rank of a file's leaf certificate.
fn key_and_rank(file: &Path) -> Option<(KeyId, Rank)> {
    let now = UnixTime::of_millis(unix_ms());
    let text = glocal_core::access::pem::certificates(&glocal_files::read(file, PEM_BYTES_MAX).ok()?).ok()?.to_string();
    CertificateDer::pem_slice_iter(text.as_bytes()).flatten().find_map(|der| {
        let facts = certificate_facts(&der).ok().filter(|facts| !facts.authority)?;
        let rank = Rank { has_started: facts.not_before <= now, not_after: facts.not_after };
        Some((glocal_pki::key_of(&der)?, rank))
    })
}
