//! TLS certificates for the PostgreSQL database that the brokers of a *cell* share as their stream store. The certificates come
//! from CAs outside the fabric, and that of the server must name the host.

use std::path::Path;

use glocal_core::access::identity::certificate_facts;
use glocal_core::access::pem;
use glocal_core::deny::Deny;
use glocal_core::time::UnixTime;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::sign::CertifiedKey;
use rustls::{DigitallySignedStruct, Error, InconsistentKeys, SignatureScheme};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName};

use super::credential::{Flaw, check_dates, own_chain, private_key, read_file, roots_from_pem};
use super::provider::{provider, signature_algorithms};
use super::signing::check_private;
use super::verifier::handshake_signatures;
use super::{CredentialError, Roots, unix_now};

#[derive(Debug)]
pub(crate) struct DatabaseVerifier {
    roots: Roots,
}

impl DatabaseVerifier {
    /// Reads the file of `stream_store_ca`.
    pub(crate) fn load(file: &Path) -> Result<Self, CredentialError> {
        let roots = read_file(file).and_then(|text| listed_roots(&text, unix_now()));
        Ok(Self { roots: roots.map_err(|flaw| flaw.of(file.display()))? })
    }
}

/// Reads a list of CAs, as providers and operating systems hand them out. Only the size of the file limits it. Such a list can have
/// entries that are of no use here, so one usable CA is enough.
fn listed_roots(text: &[u8], now: UnixTime) -> Result<Roots, Flaw> {
    let decoded = pem::certificates(text).map_err(|error| Flaw::NotPem(error.to_string()))?;
    let listed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(decoded.as_bytes()).collect();
    let mut listed = listed.map_err(|error| Flaw::NotPem(format!("is damaged: {error}")))?;
    listed.retain(|certificate| Roots::new(std::slice::from_ref(certificate)).is_ok());
    // Joined lists repeat CAs, and a verification tries only a hundred of one name.
    listed.sort_unstable_by(|one, other| one.as_ref().cmp(other.as_ref()));
    listed.dedup();
    // Without a usable CA, the strict reader names the flaw.
    let Ok(roots) = Roots::new(&listed) else { return roots_from_pem(text, now) };
    roots.dates().map(|(from, until)| check_dates(from, until, now)).reduce(Result::or).transpose()?;
    Ok(roots)
}

/// Reads the certificate that a broker shows to the database, with its key.
pub(crate) fn client_identity(certificate: &Path, key: &Path) -> Result<CertifiedKey, CredentialError> {
    let of_certificate = |flaw: Flaw| flaw.of(certificate.display());
    let chain = read_file(certificate).and_then(|text| own_chain(&text)).map_err(of_certificate)?;
    if let Some(facts) = chain.first().and_then(|leaf| certificate_facts(leaf).ok()) {
        check_dates(facts.not_before, facts.not_after, unix_now()).map_err(of_certificate)?;
    }

    check_private(key)?;
    let of_key = |flaw: Flaw| flaw.of(key.display());
    let private = read_file(key).and_then(|text| private_key(&text)).map_err(of_key)?;
    let signer = provider().key_provider.load_private_key(private).map_err(Flaw::UnusableKey).map_err(of_key)?;
    let identity = CertifiedKey::new(chain, signer);
    // PostgreSQL's manual makes certificates of X.509 version 1, which rustls can send but not parse.
    if identity.keys_match() == Err(Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) {
        return Err(of_key(Flaw::KeyMismatch(certificate.display().to_string())));
    }
    Ok(identity)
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
