//! Errors of dialling a server, directly or through a proxy.

use std::io;
use std::path::PathBuf;

use super::Proxy;

/// Reason why a connection could not be opened. Each error message includes the cause and the next step.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DialError {
    /// The host name cannot be resolved.
    #[error("cannot resolve the host {host}: {cause}")]
    Resolve {
        /// Name of the host.
        host: String,
        /// Error of the resolver.
        cause: io::Error,
    },
    /// The host or a router has refused the connection.
    #[error(transparent)]
    Unreachable(io::Error),
    /// The connection attempt timed out without any response.
    #[error("timed out: a firewall blocks TCP port {port}, or the host is down")]
    Blocked {
        /// The dialled port.
        port: u16,
    },
    /// The proxy itself is unreachable.
    #[error("the proxy {proxy} is out of reach: {cause}")]
    ProxyUnreachable {
        /// URL of the proxy.
        proxy: String,
        /// Error of dialling the proxy.
        cause: Box<DialError>,
    },
    /// The file with the proxy's password cannot be used.
    #[error("cannot use the proxy's password in '{}': {cause}", path.display())]
    PasswordFile {
        /// Path of the file.
        path: PathBuf,
        /// Reason.
        cause: io::Error,
    },
    /// The proxy requires a password, and none was sent.
    #[error(
        "the proxy {proxy} wants a password (status {status}); put the user into its URL, and give a password file"
    )]
    PasswordRequired {
        /// URL of the proxy.
        proxy: String,
        /// HTTP status: 407, or 401 from proxies such as tinyproxy.
        status: u16,
    },
    /// The proxy has refused the user or the password.
    #[error(
        "the proxy {proxy} refuses this user or password (status {status}); correct the file that proxy_password_file names"
    )]
    PasswordRefused {
        /// URL of the proxy.
        proxy: String,
        /// HTTP status: 407, or 401 from proxies such as tinyproxy.
        status: u16,
    },
    /// The proxy requires authentication (status 407), but does not offer the Basic scheme.
    #[error(
        "the proxy {proxy} wants authentication by {offered} (status 407), but only Basic is supported; ask for an exemption"
    )]
    Authentication {
        /// URL of the proxy.
        proxy: String,
        /// Authentication schemes that the proxy offers, separated by commas.
        offered: String,
    },
    /// The proxy forbids the target (status 403).
    #[error(
        "the proxy {proxy} forbids {target} (status 403); ask its operator to allow CONNECT to this host and port, or add a host \
         inside your network to no_proxy"
    )]
    Forbidden {
        /// URL of the proxy.
        proxy: String,
        /// Requested host and port.
        target: String,
    },
    /// The proxy responded with any other status. Proxies use 500 and above if they cannot reach the server.
    #[error("the proxy {proxy} does not connect to {target} (status {status}); {}", advice_for_status(*status))]
    ProxyStatus {
        /// URL of the proxy.
        proxy: String,
        /// Requested host and port.
        target: String,
        /// HTTP status of the response.
        status: u16,
    },
    /// The proxy did not respond to the request in time.
    #[error("the proxy {proxy} has not connected to {target} in time; a firewall behind it may block this port")]
    ProxySilent {
        /// URL of the proxy.
        proxy: String,
        /// Requested host and port.
        target: String,
    },
    /// The response is missing, too long, or not HTTP.
    #[error("{proxy} does not answer as an HTTP proxy: {reason}")]
    NotAProxy {
        /// URL of the proxy.
        proxy: String,
        /// Description of the response.
        reason: String,
    },
}

const fn advice_for_status(status: u16) -> &'static str {
    match status {
        429 => "a limit of the proxy is reached; try again later, or ask its operator",
        500.. => "check that the server runs, and that the proxy can resolve and reach it",
        _ => "check that this is the proxy's port, and that it allows CONNECT",
    }
}

impl DialError {
    /// Returns true if the failure occurred at the proxy, or between the proxy and the server.
    #[must_use]
    pub const fn is_of_proxy(&self) -> bool {
        !matches!(self, Self::Resolve { .. } | Self::Unreachable(_) | Self::Blocked { .. })
    }

    /// Returns true if the failure persists until the settings of the client or of the proxy change. Many retries with
    /// a wrong password can lock the account at the proxy.
    #[must_use]
    pub const fn is_lasting(&self) -> bool {
        match self {
            Self::PasswordFile { .. }
            | Self::PasswordRequired { .. }
            | Self::PasswordRefused { .. }
            | Self::Authentication { .. }
            | Self::Forbidden { .. } => true,
            Self::ProxyStatus { status, .. } => !matches!(*status, 408 | 429 | 500..),
            _ => false,
        }
    }

    /// Returns the `DialError` that an I/O error wraps, if there is one.
    #[must_use]
    pub fn within(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }

    pub(super) fn into_proxy_unreachable(self, proxy: &Proxy) -> Self {
        Self::ProxyUnreachable { proxy: proxy.to_string(), cause: Box::new(self) }
    }
}

impl From<DialError> for io::Error {
    fn from(error: DialError) -> Self {
        match error {
            DialError::Unreachable(cause) => cause,
            DialError::Blocked { .. } | DialError::ProxySilent { .. } => Self::new(io::ErrorKind::TimedOut, error),
            other => Self::other(other),
        }
    }
}
