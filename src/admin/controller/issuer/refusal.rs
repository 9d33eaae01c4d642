//! Reasons to refuse a request to the controller.

use crate::names::HolderError;
use glocal_core::deny::Deny;
use glocal_fabric::FileError;
use glocal_fabric::pki::PkiError;

/// Reason to refuse a request. The error text is sent to the requester, except for the controller's internal failures.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    /// The request is malformed.
    #[error("{0}")]
    Invalid(String),
    /// The body is above its limit.
    #[error("the request is larger than {0} bytes")]
    TooLarge(usize),
    /// The request has no known token.
    #[error("the token is unknown; it may have been deleted, or belong to another fabric")]
    UnknownToken,
    /// The sender has no permission for the request.
    #[error("{0}")]
    Forbidden(String),
    /// The route or the requested resource does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The request may succeed later.
    #[error("{0}")]
    NotReady(String),
    /// The controller cannot read or write a file.
    #[error(transparent)]
    File(#[from] FileError),
    /// The controller cannot sign.
    #[error(transparent)]
    Pki(#[from] PkiError),
}

impl Refusal {
    /// Returns the refusal of a peer's certificate.
    pub(crate) fn of_certificate(reason: Deny) -> Self {
        Self::Forbidden(format!("{}: {}", reason.code(), glocal_pki::refusal_text(reason)))
    }
}

impl From<HolderError> for Refusal {
    fn from(mistake: HolderError) -> Self {
        Self::Invalid(mistake.to_string())
    }
}
