//! Configures TLS for the connection to the NATS server. Its certificate is not from Glocal's own CAs, so the usual
//! rules of the web PKI apply.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use glocal_core::access::pem;
use rustls::client::WebPkiServerVerifier;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use super::SetupError;
use super::verifier::CaOrListedVerifier;

/// Lists of trusted CAs on Debian and Alpine, Red Hat, SUSE, and macOS.
pub const SYSTEM_CA_LISTS: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// TLS settings. If the server requires TLS, it is used regardless of these settings.
#[derive(Debug, Default)]
pub struct Tls {
    /// True if a server without TLS is refused.
    pub is_required: bool,
    /// True if TLS begins before the server's `INFO`.
    pub is_first: bool,
    /// File of the trusted CAs, instead of the system's.
    pub ca: Option<PathBuf>,
    /// Files of the client's certificate and key.
    pub identity: Option<(PathBuf, PathBuf)>,
}

impl Tls {
    /// Returns true if any setting requests TLS. The login must then never be sent in clear text.
    pub(super) const fn is_wanted(&self) -> bool {
        self.is_required || self.is_first || self.ca.is_some() || self.identity.is_some()
    }

    /// Reads the certificate files, and builds the client configuration.
    ///
    /// # Errors
    /// [`SetupError::Tls`] with the name of the file.
    pub fn config(&self) -> Result<Arc<ClientConfig>, SetupError> {
        let listed = self.trusted_certificates()?;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(listed.clone());
        let roots = Arc::new(roots);
        let mut config = self.with_identity(Arc::clone(&roots))?;
        if let Some(file) = &self.ca {
            let by_ca =
                WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(config.crypto_provider())).build();
            let by_ca = by_ca.map_err(|_| file_error(file, "has no certificate that can be trusted"))?;
            config.dangerous().set_certificate_verifier(Arc::new(CaOrListedVerifier { by_ca, listed }));
        }
        config.resumption = rustls::client::Resumption::disabled();
        config.enable_early_data = false;
        Ok(Arc::new(config))
    }

    /// Builds a configuration that trusts `roots`, with the client's certificate if there is one.
    fn with_identity(&self, roots: Arc<RootCertStore>) -> Result<ClientConfig, SetupError> {
        let unusable = |error: rustls::Error| {
            SetupError::Tls(format!(
                "the certificate, which must be of X.509 version 3, or its key is unusable: {error}"
            ))
        };
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let builder = builder.map_err(unusable)?.with_root_certificates(roots);
        let Some((chain, key)) = &self.identity else { return Ok(builder.with_no_client_auth()) };
        let key_text = pem::private_key(&read(key)?).map_err(|error| file_error(key, error))?;
        let key = PrivateKeyDer::from_pem_slice(key_text.as_bytes()).map_err(|error| file_error(key, error))?;
        builder.with_client_auth_cert(certificates(chain)?, key).map_err(unusable)
    }

    fn trusted_certificates(&self) -> Result<Vec<CertificateDer<'static>>, SetupError> {
        match &self.ca {
            Some(file) => certificates(file),
            // A missing system list is not an error here, because only a server with TLS needs it.
            None => Ok(SYSTEM_CA_LISTS.iter().find_map(|file| certificates(Path::new(file)).ok()).unwrap_or_default()),
        }
    }
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, SetupError> {
    let text = pem::certificates(&read(file)?).map_err(|error| file_error(file, error))?;
    CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<_, _>>().map_err(|error| file_error(file, error))
}

fn read(file: &Path) -> Result<Vec<u8>, SetupError> {
    std::fs::read(file).map_err(|error| file_error(file, format!("cannot be read: {error}")))
}

fn file_error(file: &Path, reason: impl std::fmt::Display) -> SetupError {
    SetupError::Tls(format!("'{}' {reason}", file.display()))
}
