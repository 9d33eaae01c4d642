//! The error type for enrolling and renewing devices, and for writing their files.

use std::error::Error;
use std::io;
use std::path::PathBuf;

use glocal_core::name::Label;
use glocal_enroll::EnrollError;

pub(crate) type Result<T> = std::result::Result<T, DeviceError>;
/// Error of another crate.
type Cause = Box<dyn Error + Send + Sync>;

/// Reason why a device's files could not be created or updated.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the text of each variant describes it")]
pub enum DeviceError {
    #[error(transparent)]
    Enroll(#[from] EnrollError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Other(Cause),

    // Folders.
    #[error("cannot make '{}'", .0.display())]
    Make(PathBuf, #[source] Box<DeviceError>),
    #[error("cannot write '{}'", .0.display())]
    Write(PathBuf, #[source] io::Error),
    #[error("cannot delete '{}'", .0.display())]
    Delete(PathBuf, #[source] io::Error),
    #[error("cannot use the proxy in '{}'", .0.display())]
    Proxy(PathBuf, #[source] io::Error),
    #[error("'{}' has no certificate of a client", .0.display())]
    NoClientCertificate(PathBuf),
    #[error("it has no certificate")]
    NoCertificate,
    #[error("'{}' has the files of {found}, not of {wanted}", path.display())]
    OtherDevice { path: PathBuf, found: String, wanted: String },
    #[error("{0}; take the name out of the list, or to give the device a new key, delete its folder, or use --replace")]
    Unusable(String),

    // Forms.
    #[error("the system has no random bytes")]
    NoRandomBytes,
    #[error("the password has letters beyond ASCII, which programs encode in different ways")]
    PasswordNotAscii,
    #[error("--password-file needs --form pkcs12 or pkcs12-legacy")]
    PasswordUnused,
    #[error("the key is not PKCS #8")]
    KeyNotPkcs8(#[source] Cause),
    #[error("PKCS #12 needs the key, which stays in this device; leave it out of the list")]
    KeyInDevice,

    // Certificate requests.
    #[error("cannot use '{}'", .0.display())]
    Request(PathBuf, #[source] Box<DeviceError>),
    #[error("it is no certificate request (PKCS #10); in PEM, one says CERTIFICATE REQUEST")]
    NoRequest,
    #[error("'{}' does not belong to the certificate", .0.display())]
    ForeignRequest(PathBuf),
    #[error("--csr: '{}' does not exist", .0.display())]
    NoRequests(PathBuf),
    #[error("--csr: a list of several devices needs a directory with NAME.csr")]
    OneRequestForMany,
    #[error("{0} makes its own key, so --replace needs --csr with a new one")]
    ReplacementWithoutRequest(Label),
    #[error("'{}' has the same key as the request of {other}", file.display())]
    SharedKey { file: PathBuf, other: Label },
    #[error("'{}' has the key that --replace would revoke; let {name} make a new one", file.display())]
    RevokedKey { file: PathBuf, name: Label },
    #[error("'{}' has another key than {name} has now; add --replace {name}", file.display())]
    ChangedKey { file: PathBuf, name: Label },
}

impl DeviceError {
    /// Returns true if other devices can succeed after this error.
    pub(crate) fn affects_only_one_device(&self) -> bool {
        match self {
            Self::Make(_, cause) => cause.affects_only_one_device(),
            Self::Enroll(error) => matches!(
                error,
                EnrollError::Refused(_)
                    | EnrollError::NotRenewable(_)
                    | EnrollError::Credentials(_)
                    | EnrollError::Key(_)
                    | EnrollError::File { .. }
            ),
            _ => false,
        }
    }

    /// Returns the error's text, followed by the texts of all its causes.
    pub(crate) fn with_causes(&self) -> String {
        let chain = std::iter::successors(Some(self as &dyn Error), |error| (*error).source());
        chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
    }

    pub(crate) fn other(error: impl Into<Cause>) -> Self {
        Self::Other(error.into())
    }
}
