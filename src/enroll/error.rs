//! The error of all calls to a controller.

use std::io;
use std::path::PathBuf;

use glocal_client::dial::DialError;
use glocal_core::name::HostPort;
use glocal_core::time::UnixTime;

/// Reason why a join, a renewal or another call to the controller has failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum EnrollError {
    /// No connection was made, so nothing was sent.
    #[error("cannot reach the controller at {address}: {cause}")]
    Unreachable {
        /// Address of the controller.
        address: HostPort,
        /// Error of the system.
        cause: io::Error,
    },
    /// The server is not the fabric's controller. Nothing was sent.
    #[error("the server at {address} is not accepted as the controller: {reason}")]
    Untrusted {
        /// Address of the server.
        address: HostPort,
        /// Human-readable reason.
        reason: String,
    },
    /// The request may have arrived, but no response was received.
    #[error("no answer from the controller at {address}: {cause}")]
    NoAnswer {
        /// Address of the controller.
        address: HostPort,
        /// Human-readable cause.
        cause: String,
    },
    /// The controller cannot serve the request now.
    #[error("the controller is not ready: {0}")]
    NotReady(String),
    /// The controller has refused the request.
    #[error("the controller refuses: {0}")]
    Refused(String),
    /// Another process has called with this broker's name.
    #[error("{0}")]
    Duplicate(String),
    /// The response violates the protocol.
    #[error("the controller's answer is invalid: {0}")]
    BadAnswer(String),
    /// The clocks differ so much that new certificates would not be valid on both machines.
    #[error("this machine's clock shows {here}, but the controller's shows {there}; set the clock that is wrong")]
    Clock {
        /// Time of this machine.
        here: UnixTime,
        /// Time of the controller.
        there: UnixTime,
    },
    /// The new certificate is not valid yet, so the old one was kept.
    #[error(
        "the new certificate begins at {begins}, but this machine's clock shows {here}; set this clock or the controller's"
    )]
    NotValidYet {
        /// Time of this machine.
        here: UnixTime,
        /// Start of the new certificate.
        begins: UnixTime,
    },
    /// The certificate cannot be renewed, for example because it names no controller, or is not in a file.
    #[error("the certificate cannot be renewed: {0}")]
    NotRenewable(&'static str),
    /// The recipient of a sealed message cannot be looked up, or has a key of the wrong kind.
    #[error("{0}")]
    Recipient(String),
    /// The caller's certificate, key or root cannot be used.
    #[error(transparent)]
    Credentials(Box<glocal_client::ConnectError>),
    /// A key cannot be made or used.
    #[error("the private key cannot be used: {0}")]
    Key(String),
    /// A file cannot be read or replaced.
    #[error("{}: {cause}", path.display())]
    File {
        /// Path of the file.
        path: PathBuf,
        /// Error of the system.
        cause: io::Error,
    },
}

impl EnrollError {
    /// Returns true if the same call may soon succeed.
    #[must_use]
    pub const fn is_transient(&self) -> bool {
        matches!(self, Self::Unreachable { .. } | Self::NoAnswer { .. } | Self::NotReady(_))
    }

    /// Returns the reason why no connection was made, such as the refusal of a proxy.
    #[must_use]
    pub fn obstacle(&self) -> Option<&DialError> {
        match self {
            Self::Unreachable { cause, .. } => DialError::within(cause),
            _ => None,
        }
    }
}

impl From<glocal_client::ConnectError> for EnrollError {
    fn from(error: glocal_client::ConnectError) -> Self {
        Self::Credentials(Box::new(error))
    }
}
