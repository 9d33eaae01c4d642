//! Crypto provider of all TLS configurations and verifiers.
//!
//! The provider is aws-lc. On some processors, its cipher suites of TLS 1.3 are replaced by those of ring. Both
//! libraries implement the same suites, so a peer sees no difference.

use std::sync::{Arc, LazyLock};

use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};

#[cfg(target_arch = "x86_64")]
mod ring_suites;

static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    let mut provider = fastest_provider();
    provider.cipher_suites.retain(|suite| suite.tls13().is_some());
    Arc::new(provider)
});

/// Returns the crypto provider. It does not depend on process-wide state. It has only the cipher suites of TLS 1.3, so
/// no configuration can allow an older version by mistake.
#[must_use]
pub fn provider() -> Arc<CryptoProvider> {
    PROVIDER.clone()
}

/// Returns a provider that also has the cipher suites of TLS 1.2.
pub(super) fn provider_with_tls12() -> Arc<CryptoProvider> {
    Arc::new(fastest_provider())
}

pub(super) fn signature_algorithms() -> WebPkiSupportedAlgorithms {
    PROVIDER.signature_verification_algorithms
}

fn fastest_provider() -> CryptoProvider {
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    #[cfg(target_arch = "x86_64")]
    if ring_suites::are_faster() {
        return ring_suites::replace_in(provider);
    }
    provider
}
