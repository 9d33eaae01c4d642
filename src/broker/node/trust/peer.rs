//! Certificates that a peer has presented. They are kept during the connection, so that they can be checked again.

use glocal_core::access::identity::KeyId;
use rustls_pki_types::CertificateDer;

/// Chain that a peer has presented in its handshake, leaf first; empty if it has presented none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerChain(Vec<CertificateDer<'static>>);

impl PeerChain {
    /// Copies a chain from rustls.
    #[must_use]
    pub fn new(chain: &[CertificateDer<'_>]) -> Self {
        Self(chain.iter().cloned().map(CertificateDer::into_owned).collect())
    }

    /// Copies a chain from link state.
    pub(crate) fn of_der(chain: &[Vec<u8>]) -> Self {
        Self(chain.iter().cloned().map(CertificateDer::from).collect())
    }

    /// Copies the chain of a QUIC connection.
    pub(crate) fn of_quic(connection: &quinn::Connection) -> Self {
        let Some(identity) = connection.peer_identity() else { return Self(Vec::new()) };
        match identity.downcast::<Vec<CertificateDer<'static>>>() {
            Ok(chain) => Self(*chain),
            // An identity of another type must not count as a missing certificate. The empty certificate is refused as
            // malformed.
            Err(_) => Self(vec![CertificateDer::from(Vec::new())]),
        }
    }

    /// Returns the key of the leaf.
    pub(crate) fn leaf_key(&self) -> Option<KeyId> {
        glocal_pki::key_of(self.0.first()?)
    }

    /// Returns the certificates.
    pub fn certificates(&self) -> &[CertificateDer<'static>] {
        &self.0
    }
}
