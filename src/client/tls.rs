//! TLS of the client: only TLS 1.3, no resumption, no early data, and a verifier that accepts only brokers.
//!
//! The client uses a connection only if all of this is true:
//! - The server's chain leads to the given root, and its leaf is for servers.
//! - The leaf names a broker by exactly one URI SAN `glocal://node/<region>/<agent>`: the expected broker, if there is
//!   one.
//! - The leaf contains the dialled host.
//!
//! An agent's certificate is therefore never accepted as a broker's. Keys are never logged or shown.

use std::path::Path;
use std::sync::{Arc, Mutex};

use glocal_core::access::identity::put_leaf_first;
use glocal_core::access::pem;
use glocal_core::deny::Deny;
use glocal_core::limits::CONFIG_BYTES_MAX;
use glocal_core::name::NodeId;
use glocal_pki::{Roots, Usage};
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature};
use rustls::{CertificateError, DigitallySignedStruct, SignatureScheme};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};

use crate::address::Address;
use crate::dial::Foreign;
use crate::error::{ConnectError, ServerError};
use crate::options::{ConnectOptions, Identity, PemSource};
use crate::sync::lock;

/// ALPN protocol of native client sessions.
pub(crate) const ALPN: &[u8] = b"glocal/1";

/// TLS configuration for one connection. Its verifier records the reason for a refusal.
pub(crate) struct TlsConfig {
    pub(crate) rustls: Arc<rustls::ClientConfig>,
    pub(crate) verifier: Arc<BrokerVerifier>,
}

/// Reads the files and makes the configuration for one connection.
pub(crate) fn config(options: &ConnectOptions) -> Result<TlsConfig, ConnectError> {
    let expected = match &options.expected_node {
        Some(text) => Some(NodeId::parse(text).map_err(|_| ConnectError::NodeName(text.clone()))?),
        None => None,
    };
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier = Arc::new(BrokerVerifier {
        roots: roots(&options.root)?,
        expected,
        algorithms: provider.signature_verification_algorithms,
        outcome: Mutex::new(Outcome::default()),
    });
    let builder = rustls::ClientConfig::builder_with_provider(Arc::<CryptoProvider>::clone(&provider))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(ConnectError::Tls)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::<BrokerVerifier>::clone(&verifier));
    let mut rustls = match &options.identity {
        None => builder.with_no_client_auth(),
        Some(identity) => {
            let chain = leaf_first(identity)?;
            let key = key(&identity.key)?;
            builder.with_client_auth_cert(chain, key).map_err(|error| match error {
                rustls::Error::InconsistentKeys(_) => ConnectError::KeyMismatch {
                    key: identity.key.to_string(),
                    certificate: identity.certificate.to_string(),
                },
                rustls::Error::InvalidCertificate(_) => {
                    let reason =
                        "cannot be parsed, has an unknown critical extension, or has X.509 version 1 instead of 3";
                    pem_error("certificate", &identity.certificate, reason)
                }
                other => ConnectError::Tls(other),
            })?
        }
    };
    rustls.alpn_protocols = vec![ALPN.to_vec()];
    // A resumed session would keep the identity of a certificate that has been revoked since.
    rustls.resumption = Resumption::disabled();
    rustls.enable_early_data = false;
    Ok(TlsConfig { rustls: Arc::new(rustls), verifier })
}

/// Returns the certificate chain of an identity in DER, leaf first.
pub(crate) fn chain(identity: &Identity) -> Result<Vec<Vec<u8>>, ConnectError> {
    Ok(leaf_first(identity)?.iter().map(|der| der.to_vec()).collect())
}

pub(crate) fn leaf_first(identity: &Identity) -> Result<Vec<CertificateDer<'static>>, ConnectError> {
    // TLS requires the leaf first, but a file may list its certificates in another order.
    let mut chain = certificates("certificate", &identity.certificate)?;
    put_leaf_first(&mut chain);
    Ok(chain)
}

/// Signs bytes with the private key of an identity.
pub(crate) fn sign(identity: &Identity, bytes: &[u8]) -> Result<Vec<u8>, ConnectError> {
    signer(identity)?.sign(bytes).map_err(ConnectError::Tls)
}

pub(crate) fn signer(identity: &Identity) -> Result<Box<dyn rustls::sign::Signer>, ConnectError> {
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    let key = provider.key_provider.load_private_key(key(&identity.key)?).map_err(ConnectError::Tls)?;
    let signer = key.choose_scheme(&provider.signature_verification_algorithms.supported_schemes());
    signer.ok_or_else(|| pem_error("key", &identity.key, "cannot sign"))
}

pub(crate) fn roots(source: &PemSource) -> Result<Roots, ConnectError> {
    let what = "root certificate";
    Roots::new(&certificates(what, source)?)
        .map_err(|reason| pem_error(what, source, &format!("is refused: {}", reason.template())))
}

pub(crate) fn certificates(
    what: &'static str,
    source: &PemSource,
) -> Result<Vec<CertificateDer<'static>>, ConnectError> {
    let text = read(what, source)?;
    let text = pem::certificates(&text).map_err(|error| pem_error(what, source, &error.to_string()))?;
    CertificateDer::pem_slice_iter(text.as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| pem_error(what, source, &format!("is damaged: {error}")))
}

pub(crate) fn key(source: &PemSource) -> Result<PrivateKeyDer<'static>, ConnectError> {
    let text = read("key", source)?;
    let text = pem::private_key(&text).map_err(|error| pem_error("key", source, &error.to_string()))?;
    PrivateKeyDer::from_pem_slice(text.as_bytes())
        .map_err(|error| pem_error("key", source, &format!("is damaged: {error}")))
}

fn read(what: &'static str, source: &PemSource) -> Result<Vec<u8>, ConnectError> {
    match source {
        PemSource::Text(text) => Ok(text.clone().into_bytes()),
        PemSource::File(path) => {
            read_file(path).map_err(|error| ConnectError::ReadFile { what, file: source.to_string(), source: error })
        }
    }
}

fn read_file(path: &Path) -> std::io::Result<Vec<u8>> {
    let size = std::fs::metadata(path)?.len();
    if size > CONFIG_BYTES_MAX as u64 {
        return Err(std::io::Error::other(format!("larger than {CONFIG_BYTES_MAX} bytes")));
    }
    std::fs::read(path)
}

fn pem_error(what: &'static str, source: &PemSource, reason: &str) -> ConnectError {
    ConnectError::Pem { what, file: source.to_string(), reason: reason.to_owned() }
}

/// Verifier that accepts only brokers of the fabric.
#[derive(Debug)]
pub(crate) struct BrokerVerifier {
    roots: Roots,
    expected: Option<NodeId>,
    algorithms: WebPkiSupportedAlgorithms,
    pub(crate) outcome: Mutex<Outcome>,
}

/// Result of the verifier's last check, which the caller reads after the handshake.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    refusal: Option<ServerError>,
    node: Option<NodeId>,
    /// Leaf that was refused only because of its hosts.
    pub(crate) for_other_hosts: Option<Vec<u8>>,
    pub(crate) foreign: Option<Foreign>,
}

impl BrokerVerifier {
    /// Returns the reason if the last server was refused.
    pub(crate) fn refusal(&self) -> Option<ServerError> {
        lock(&self.outcome).refusal.clone()
    }

    /// Returns the last accepted broker.
    pub(crate) fn node(&self) -> Option<NodeId> {
        lock(&self.outcome).node.clone()
    }

    fn verify(&self, chain: &[CertificateDer<'_>], host: &ServerName<'_>, now: i64) -> Result<NodeId, ServerError> {
        let verified = glocal_pki::verify(&self.roots, chain, Usage::Server, glocal_core::time::UnixTime(now));
        let verified = verified.map_err(ServerError::Certificate)?;
        let node = verified.leaf.node.ok_or(ServerError::NotABroker)?;
        if let Some(expected) = &self.expected
            && *expected != node
        {
            return Err(ServerError::OtherBroker { expected: expected.to_string(), found: node.to_string() });
        }
        // Check the host last, so that the error `Host` implies that the rest of the certificate is valid.
        if !chain.first().is_some_and(|leaf| glocal_pki::names_host(leaf, host)) {
            return Err(ServerError::Host(host.to_str().into_owned()));
        }
        Ok(node)
    }

    /// Records the full reason of a refusal for the caller of the dial. Returns the error from which rustls chooses its
    /// alert.
    fn record_refusal(&self, refusal: ServerError, leaf: &CertificateDer<'_>) -> CertificateError {
        // A middlebox may present its own CA certificate, which fails the usage check before its issuer is checked.
        let may_be_foreign = matches!(refusal, ServerError::Certificate(Deny::CertUntrusted | Deny::CertUsage));
        let foreign = if may_be_foreign { Foreign::of(leaf) } else { None };
        let alert = match (&foreign, &refusal) {
            (Some(foreign), _) => CertificateError::from(foreign.clone()),
            (None, ServerError::Certificate(Deny::CertUntrusted)) => CertificateError::UnknownIssuer,
            (None, ServerError::Certificate(Deny::CertExpired)) => CertificateError::Expired,
            (None, ServerError::Certificate(Deny::CertNotYetValid)) => CertificateError::NotValidYet,
            (None, ServerError::Certificate(Deny::CertUsage)) => CertificateError::InvalidPurpose,
            (None, _) => CertificateError::ApplicationVerificationFailure,
        };

        let for_other_hosts = if matches!(refusal, ServerError::Host(_)) { Some(leaf.to_vec()) } else { None };
        *lock(&self.outcome) = Outcome { refusal: Some(refusal), node: None, for_other_hosts, foreign };
        alert
    }
}

impl ServerCertVerifier for BrokerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let chain = [std::slice::from_ref(end_entity), intermediates].concat();
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        match self.verify(&chain, server_name, now) {
            Ok(node) => {
                *lock(&self.outcome) = Outcome { node: Some(node), ..Outcome::default() };
                Ok(ServerCertVerified::assertion())
            }
            Err(refusal) => Err(rustls::Error::InvalidCertificate(self.record_refusal(refusal, end_entity))),
        }
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::Error::General("TLS 1.2 is not supported".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl Identity {
    /// Returns the certificate chain in DER, leaf first.
    ///
    /// # Errors
    /// [`ConnectError`] with the file's name.
    pub fn chain(&self) -> Result<Vec<Vec<u8>>, ConnectError> {
        chain(self)
    }

    /// Signs bytes with the private key. The bytes must begin with a label that is unique to their purpose (domain
    /// separation).
    ///
    /// # Errors
    /// [`ConnectError`] with the file's name.
    pub fn sign(&self, bytes: &[u8]) -> Result<Vec<u8>, ConnectError> {
        sign(self, bytes)
    }
}

impl ConnectOptions {
    /// Reads the trusted roots.
    ///
    /// # Errors
    /// The error of reading the root certificate file.
    #[doc(hidden)]
    pub fn root_certificates(&self) -> Result<Vec<rustls_pki_types::CertificateDer<'static>>, crate::ConnectError> {
        certificates("root certificate", &self.root)
    }

    /// Returns the TLS configuration of [`crate::Client::connect`] without an ALPN protocol, for another protocol to
    /// the same brokers. It trusts only brokers of the fabric and never resumes a TLS session.
    ///
    /// # Errors
    /// As [`ConnectOptions::check`].
    pub fn tls(&self) -> Result<rustls::ClientConfig, ConnectError> {
        let mut tls = rustls::ClientConfig::clone(&config(self)?.rustls);
        tls.alpn_protocols.clear();
        Ok(tls)
    }

    /// Reads the files and checks that they match, without connecting.
    ///
    /// # Errors
    /// [`ConnectError`] with the file's name.
    pub fn check(&self) -> Result<(), ConnectError> {
        for proxy in self.addresses.iter().filter_map(Address::proxy) {
            proxy.check().map_err(|error| ConnectError::ReadFile {
                what: "password of the proxy",
                file: proxy.to_string(),
                source: error.into(),
            })?;
        }
        config(self).map(drop)
    }
}
