//! Enrols a machine: makes its private key, and exchanges a token for its first certificate at the controller.

use glocal_client::dial::Proxy;
use glocal_client::{ConnectOptions, PemSource};
use glocal_core::limits::TENANT_REQUEST_SECONDS_MAX;
use glocal_core::name::Label;
use hyper::Method;
use rustls_pki_types::CertificateDer;

use crate::api::{self, Purpose};
use crate::chain::to_pem;
use crate::controller::decode;
use crate::device::{KeyKind, Request};
use crate::{Authorities, Chain, Controller, EnrollError, Token, est, roots_parameter, with_proxy};

/// Makes a private key, and returns it as the text of a PEM file.
///
/// # Errors
/// [`EnrollError::Key`] if the system has no random bytes.
pub fn new_key() -> Result<String, EnrollError> {
    KeyKind::Ec.generate()
}

/// A machine that is about to enrol. The controller has recognised its token, which has not been used yet.
#[derive(Clone, Debug)]
pub struct Applicant {
    token: Token,
    controller: Controller,
    purpose: Purpose,
    authorities: Authorities,
    roots: Vec<CertificateDer<'static>>,
}

/// Result of an enrolment.
#[derive(Clone, Debug)]
pub struct Enrolled {
    /// The new certificate with the CA of its region.
    pub chain: Chain,
    /// The controller, for calls with the new certificate.
    pub controller: Controller,
    /// The controller at the address in the certificate, which renewals use. It may differ from the token's address.
    renewer: Controller,
    region: Label,
}

impl Enrolled {
    /// Checks that this machine can reach and verify the controller as a renewal will.
    ///
    /// # Errors
    /// The error that a renewal would have now.
    pub async fn check_renewal(&self) -> Result<(), EnrollError> {
        match self.renewer.call(Method::GET, &est::path(&self.region, est::CA_CERTIFICATES), None).await {
            // A busy controller has still proved that it is reachable and trusted.
            Ok(_) | Err(EnrollError::NotReady(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

impl Applicant {
    /// Queries the controller for the token's purpose, and fetches the root of its fabric.
    ///
    /// # Errors
    /// [`EnrollError`], also if the clocks differ.
    pub async fn new(token: Token) -> Result<Self, EnrollError> {
        Self::through(token, None).await
    }

    /// Like [`Self::new`], but makes all calls through `proxy`.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub async fn through(token: Token, proxy: Option<&Proxy>) -> Result<Self, EnrollError> {
        let controller = Controller::of_token(&token, proxy)?;
        let response = controller.call(Method::GET, api::TOKEN, None).await?;
        let here = crate::now();
        // Allow the same clock skew as in administrators' requests. Certificates are backdated by that time.
        if let Some(there) = response.head.date
            && here.0.abs_diff(there.0) > TENANT_REQUEST_SECONDS_MAX.unsigned_abs()
        {
            return Err(EnrollError::Clock { here, there });
        }

        let purpose = decode(&response.body)?;

        let authorities = Authorities::get(&controller, &est::path(&token.region, est::CA_CERTIFICATES)).await?;
        let roots = authorities.roots();
        if roots.is_empty() {
            return Err(EnrollError::BadAnswer("it has no root certificate".to_owned()));
        }
        Ok(Self { token, controller, purpose, authorities, roots })
    }

    /// Returns the kind and name of the certificate that the token issues.
    pub const fn purpose(&self) -> &Purpose {
        &self.purpose
    }

    /// Returns the fabric's root certificate as the text of a PEM file. There are two while the root is replaced.
    pub fn root_pem(&self) -> String {
        self.roots.iter().map(|root| to_pem(root)).collect()
    }

    /// Returns true if one of `roots` is the fabric's root, or was its root before a rekey.
    #[doc(hidden)]
    pub fn is_under(&self, roots: &[CertificateDer<'_>]) -> bool {
        self.roots.iter().any(|root| roots.contains(root)) || !self.authorities.succession(roots).is_empty()
    }

    /// Uses the token to get a certificate for a key in PEM form. Store the key before this call: a repeated call with
    /// the same key gets the same certificate, so a crash or a lost response does not waste the token.
    ///
    /// # Errors
    /// [`EnrollError`].
    pub async fn enrol(&self, key_pem: &str) -> Result<Enrolled, EnrollError> {
        let path = format!("{}?{}", est::path(&self.token.region, est::ENROL), roots_parameter(&self.roots));
        let chain = certify(&self.controller, &path, key_pem.as_bytes()).await?;
        let options = ConnectOptions::new(Vec::new(), PemSource::Text(self.root_pem()))
            .identity(PemSource::Text(chain.to_pem()), PemSource::Text(key_pem.to_owned()));
        let options = with_proxy(options, self.controller.proxy());
        let controller = Controller::of_token_with_certificate(&self.token, &options)?;
        Ok(Enrolled { chain, controller, renewer: Controller::of(&options)?, region: self.token.region.clone() })
    }

    /// Uses a token with [chosen names](api::Extras::chosen_names) for the key of another machine.
    ///
    /// # Errors
    /// [`EnrollError`].
    #[doc(hidden)]
    pub async fn enrol_as(&self, name: &Label, key_pem: &str) -> Result<Chain, EnrollError> {
        self.enrol_request(name, &Request::for_key(key_pem.as_bytes())?).await
    }

    /// Like [`Self::enrol_as`], but takes a certificate request, so that the key never leaves its machine.
    ///
    /// # Errors
    /// [`EnrollError`].
    #[doc(hidden)]
    pub async fn enrol_request(&self, name: &Label, request: &Request) -> Result<Chain, EnrollError> {
        let path = format!("{}/{name}?{}", est::path(&self.token.region, est::ENROL), roots_parameter(&self.roots));
        post_request(&self.controller, &path, request, "").await
    }

    /// Renews a certificate from [`Self::enrol_request`]. The token authenticates the call instead of the old key, and
    /// is not used up.
    ///
    /// # Errors
    /// [`EnrollError`].
    #[doc(hidden)]
    pub async fn renew_request(&self, name: &Label, request: &Request, old: &Chain) -> Result<Chain, EnrollError> {
        let path = format!("{}/{name}?{}", est::path(&self.token.region, est::RENEW), roots_parameter(&self.roots));
        post_request(&self.controller, &path, request, &old.leaf_to_pem()).await
    }
}

/// Sends a certificate request for a key, and returns the issued chain.
pub(crate) async fn certify(controller: &Controller, path: &str, key_pem: &[u8]) -> Result<Chain, EnrollError> {
    post_request(controller, path, &Request::for_key(key_pem)?, "").await
}

/// Posts a certificate request, followed by `appendix`, and checks that the issued chain is for the requested key.
async fn post_request(
    controller: &Controller,
    path: &str,
    request: &Request,
    appendix: &str,
) -> Result<Chain, EnrollError> {
    let body = format!("{}{appendix}", request.body).into_bytes();
    let response = controller.call(Method::POST, path, Some((est::REQUEST_TYPE, body))).await?;
    match est::decode_certificates(&response.body).and_then(Chain::new) {
        Some(chain) if chain.key() == Some(request.key) => Ok(chain),
        _ => Err(EnrollError::BadAnswer("it has no certificate for this key".to_owned())),
    }
}
