//! TLS certificates for a PostgreSQL database: the stream store of a *cell*, or the receiver of a forward. The
//! certificates come from outside the fabric. The server's certificate must name the host, unless a forward disables
//! that check.

use std::path::Path;

use glocal_core::access::identity::certificate_facts;
use glocal_core::access::pem;
use glocal_core::deny::Deny;
use glocal_core::time::UnixTime;
use glocal_os::clock::unix_now;
use glocal_pki::pinned;
use glocal_store::SettingNames;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature, verify_tls13_signature_with_raw_key};
use rustls::sign::CertifiedKey;
use rustls::{DigitallySignedStruct, Error, InconsistentKeys, SignatureScheme};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName};

use super::credential::{Flaw, check_dates, own_chain, private_key, read_file, roots_from_pem};
use super::provider::{provider, signature_algorithms};
use super::signing::check_private;
use super::{CredentialError, Roots};

/// Options that relax the verification of a database. A cell uses the default, which relaxes nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct Leniency {
    /// True if the server may present any certificate that is itself in the CA file, even one that is marked as a CA,
    /// has X.509 version 1, or has its host only as the common name.
    pub pins_any_form: bool,
    /// True if the certificate may be for any host.
    pub skips_host_check: bool,
    /// True if TLS 1.2 is accepted.
    pub allows_tls12: bool,
}

/// Verifier of a database server's certificate.
#[derive(Debug)]
pub(crate) struct DatabaseVerifier {
    trusted: Trusted,
    /// All certificates of the file, with [`Leniency::pins_any_form`].
    pinned: Vec<CertificateDer<'static>>,
    pub(super) leniency: Leniency,
    setting_names: &'static SettingNames,
}

#[derive(Debug)]
enum Trusted {
    Authorities(Roots),
    /// Certificates of the servers themselves, such as the self-signed one that Debian gives a new PostgreSQL.
    Servers(Vec<CertificateDer<'static>>),
}

impl DatabaseVerifier {
    /// Reads the file of `stream_store_ca`.
    pub(crate) fn load(
        file: &Path,
        leniency: Leniency,
        setting_names: &'static SettingNames,
    ) -> Result<Self, CredentialError> {
        let of_file = |flaw: Flaw| flaw.of(file.display());
        let text = read_file(file).map_err(of_file)?;
        let trusted = parse_trusted(&text, unix_now()).map_err(of_file)?;
        let pinned = if leniency.pins_any_form { parse_certificates(&text).map_err(of_file)? } else { Vec::new() };
        Ok(Self { trusted, pinned, leniency, setting_names })
    }

    fn is_pinned(&self, leaf: &CertificateDer<'_>) -> bool {
        self.pinned.iter().any(|known| known.as_ref() == leaf.as_ref())
    }

    fn accepts_host(&self, leaf: &CertificateDer<'_>, host: &ServerName<'_>) -> bool {
        self.leniency.skips_host_check
            || glocal_pki::names_host(leaf, host)
            || (self.is_pinned(leaf) && pinned::has_common_name(leaf, &host.to_str()))
    }

    /// Returns the reason to refuse a chain, if there is one. The host name is not checked here.
    fn refusal_reason(&self, chain: &[CertificateDer<'_>], now: UnixTime) -> Option<String> {
        let ca = self.setting_names.ca;
        if let Some(leaf) = chain.first().filter(|leaf| self.is_pinned(leaf)) {
            return date_refusal_reason(leaf, now);
        }
        let roots = match &self.trusted {
            Trusted::Authorities(roots) => roots,
            Trusted::Servers(servers) => {
                let Some(leaf) =
                    chain.first().filter(|leaf| servers.iter().any(|known| known.as_ref() == leaf.as_ref()))
                else {
                    return Some(format!("{ca} has neither this certificate nor a CA"));
                };
                return date_refusal_reason(leaf, now);
            }
        };
        let reason = match glocal_pki::verify_foreign_server(roots, chain, now).err()? {
            Deny::CertUntrusted => return Some(format!("no CA in {ca} has issued it")),
            Deny::CertUsage | Deny::CertMalformed if self.leniency.pins_any_form => {
                return Some(format!(
                    "it is no server certificate of X.509 version 3 with CA:FALSE; to trust it anyway, put it into {ca}"
                ));
            }
            Deny::CertUsage => "it is not for servers, or it is that of a CA; let the CA issue one with CA:FALSE",
            Deny::CertMalformed => "it cannot be parsed; it must have X.509 version 3, with a subjectAltName",
            reason => glocal_pki::refusal_text(reason),
        };
        Some(reason.to_owned())
    }
}

fn date_refusal_reason(leaf: &CertificateDer<'_>, now: UnixTime) -> Option<String> {
    let is_valid =
        certificate_facts(leaf).is_ok_and(|facts| check_dates(facts.not_before, facts.not_after, now).is_ok());
    if is_valid { None } else { Some("it has expired, or is not valid yet".to_owned()) }
}

fn parse_certificates(text: &[u8]) -> Result<Vec<CertificateDer<'static>>, Flaw> {
    let decoded = pem::certificates(text).map_err(|error| Flaw::NotPem(error.to_string()))?;
    let listed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(decoded.as_bytes()).collect();
    listed.map_err(|error| Flaw::NotPem(format!("is damaged: {error}")))
}

/// Reads a list of CAs, as providers and operating systems distribute them. Only the size of the file is limited. Such
/// a list can have unusable entries, so one usable CA is enough. A file without any CA is treated as a list of server
/// certificates.
fn parse_trusted(text: &[u8], now: UnixTime) -> Result<Trusted, Flaw> {
    let mut listed = parse_certificates(text)?;
    if !listed.is_empty()
        && listed.iter().all(|certificate| certificate_facts(certificate).is_ok_and(|facts| !facts.authority))
    {
        return Ok(Trusted::Servers(listed));
    }
    listed.retain(|certificate| Roots::new(std::slice::from_ref(certificate)).is_ok());
    // Concatenated lists contain duplicates, and a verification tries only a hundred CAs with the same name.
    listed.sort_unstable_by(|one, other| one.as_ref().cmp(other.as_ref()));
    listed.dedup();
    // Without a usable CA, the strict parser is run only to get a precise error.
    let Ok(roots) = Roots::new(&listed) else { return roots_from_pem(text, now).map(Trusted::Authorities) };
    super::credential::check_any_valid(&roots, now)?;
    Ok(Trusted::Authorities(roots))
}

/// Reads the certificate that a broker presents to the database, with its key.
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
    // Only a definite mismatch is refused. The commands in PostgreSQL's manual create X.509 version 1 certificates,
    // which rustls can send but not parse.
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
        let reason = match self.refusal_reason(&chain, now) {
            None if self.accepts_host(end_entity, host) => return Ok(ServerCertVerified::assertion()),
            None => {
                let SettingNames { url, skip_host_check, .. } = self.setting_names;
                let waiver = skip_host_check.map(|setting| format!(", or add {setting}")).unwrap_or_default();
                format!("it is not for this host; {url} must name the host as a subjectAltName does{waiver}")
            }
            Some(reason) => reason,
        };
        Err(Error::General(format!("the server's certificate is refused: {reason}")))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, dss, &signature_algorithms())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        // rustls cannot take the key from a certificate of X.509 version 1.
        if self.is_pinned(cert)
            && let Some(key) = pinned::public_key(cert)
        {
            return verify_tls13_signature_with_raw_key(message, &key, dss, &signature_algorithms());
        }
        verify_tls13_signature(message, cert, dss, &signature_algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        signature_algorithms().supported_schemes()
    }
}
