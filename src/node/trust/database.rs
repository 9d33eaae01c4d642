//! Verifier for the database of a cell. Its certificate comes from a CA outside the fabric, and must name the host.

use std::path::Path;

use glocal_core::deny::Deny;
use glocal_core::time::UnixTime;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::{DigitallySignedStruct, Error, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName};

use super::provider::signature_algorithms;
use super::verifier::handshake_signatures;
use super::{CredentialError, Roots, load_roots, unix_now};

#[derive(Debug)]
pub(crate) struct DatabaseVerifier {
    roots: Roots,
}

impl DatabaseVerifier {
    /// Reads the file of `stream_store_ca`.
    pub(crate) fn load(file: &Path) -> Result<Self, CredentialError> {
        Ok(Self { roots: load_roots(file, unix_now())? })
    }
}

impl ServerCertVerifier for DatabaseVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: rustls_pki_types::UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let chain: Vec<_> = std::iter::once(end_entity).chain(intermediates).cloned().collect();
        let now = UnixTime(i64::try_from(now.as_secs()).unwrap_or(i64::MAX));
        let reason = match glocal_pki::verify_foreign_server(&self.roots, &chain, now) {
            Ok(()) if glocal_pki::names_host(end_entity, host) => return Ok(ServerCertVerified::assertion()),
            Ok(()) => "it is not for this host; stream_store must name the host as a subjectAltName does",
            Err(Deny::CertUntrusted) => "no CA in stream_store_ca has issued it",
            Err(Deny::CertUsage) => "it is not for servers, or it is that of a CA; let the CA issue one with CA:FALSE",
            Err(Deny::CertMalformed) => "it cannot be parsed; it must have X.509 version 3, with a subjectAltName",
            Err(reason) => glocal_pki::refusal_text(reason),
        };
        Err(Error::General(format!("the server's certificate is refused: {reason}")))
    }

    handshake_signatures!();
}
