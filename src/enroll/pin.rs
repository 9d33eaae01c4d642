//! TLS with key pinning, for a machine that has only a token. The only accepted server key is the one that the token
//! names.
//!
//! Pinning the fabric's root would not be enough, because any stolen broker could then collect tokens.

use std::sync::Arc;

use glocal_client::dial::Foreign;
use glocal_core::access::identity::KeyId;
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature};
use rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

/// Returns a configuration that accepts only a server with this key.
pub(crate) fn config(pin: KeyId) -> Result<ClientConfig, Error> {
    without_certificate(Some(pin))
}

/// Returns a configuration that accepts **any** server. Use it only for responses that carry their own signatures.
pub(crate) fn unverified() -> Result<ClientConfig, Error> {
    without_certificate(None)
}

fn without_certificate(pin: Option<KeyId>) -> Result<ClientConfig, Error> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier = Pinned { pin, algorithms: provider.signature_verification_algorithms };
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    config.resumption = Resumption::disabled();
    config.enable_early_data = false;
    Ok(config)
}

/// Makes a configuration with a client's certificate accept only a server with this key, under any host name.
pub(crate) fn restrict(config: &mut ClientConfig, pin: KeyId) {
    let algorithms = config.crypto_provider().signature_verification_algorithms;
    config.dangerous().set_certificate_verifier(Arc::new(Pinned { pin: Some(pin), algorithms }));
}

#[derive(Debug)]
struct Pinned {
    /// `None` accepts every key.
    pin: Option<KeyId>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Pinned {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.pin.is_none() || glocal_pki::key_of(end_entity) == self.pin {
            return Ok(ServerCertVerified::assertion());
        }
        if let Some(foreign) = Foreign::of(end_entity) {
            return Err(Error::InvalidCertificate(foreign.into()));
        }
        Err(Error::General("it has another key than the token names, so the secret was not sent".to_owned()))
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("TLS 1.2 is not supported".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
