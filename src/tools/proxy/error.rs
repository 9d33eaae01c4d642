//! Errors that prevent a proxy from starting, or from loading a file.

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// Failure of a proxy.
#[derive(Debug, thiserror::Error)]
pub enum ProxyError {
    /// A file cannot be read, or has invalid contents.
    #[error("{}", .path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: Box<dyn Error + Send + Sync>,
    },
    /// The file of logins is missing.
    #[error("{}: no such file", .0.display())]
    NoLogins(PathBuf),
    /// The directory of devices is the folder of a single device.
    #[error("--devices: '{}' is the folder of one device", .0.display())]
    OneDevice(PathBuf),
    /// The TLS key has a type or a size that TLS does not allow.
    #[error("'{}' has no key of RSA with 2,048 to 8,192 bits, of P-256, P-384 or P-521, or of Ed25519", .0.display())]
    WeakKey(PathBuf),
    /// No certificate matches the TLS key.
    #[error("the key '{}' does not belong to the certificate '{}'", .key.display(), .chain.display())]
    OtherKey {
        /// File of the key.
        key: PathBuf,
        /// File of the certificate.
        chain: PathBuf,
    },
    /// The broker's MQTT port is not known.
    #[error("{0}")]
    NoBroker(String),
    /// A port cannot be opened.
    #[error("cannot listen on {address}")]
    Listen {
        /// The address of the port.
        address: SocketAddr,
        /// The I/O error.
        source: io::Error,
    },
    /// The operating system cannot provide a thread, or random bytes.
    #[error(transparent)]
    System(#[from] io::Error),
}

impl ProxyError {
    /// Returns a hint for the user, if there is one.
    #[must_use]
    pub fn hint(&self) -> Option<&'static str> {
        match self {
            Self::NoLogins(_) => Some("'glocal proxy add-login' makes it"),
            Self::OneDevice(_) => Some("name the directory above it, the --out of 'glocal enrol'"),
            Self::WeakKey(_) => {
                Some("make one with 'openssl genrsa 2048', and let the CA that the devices trust sign it")
            }
            Self::NoBroker(_) => Some("name the broker's MQTT port with --broker HOST:PORT"),
            Self::Listen { source, .. } if source.kind() == io::ErrorKind::PermissionDenied => {
                Some("a port below 1024 needs CAP_NET_BIND_SERVICE, which the package's service glocal-proxy@ has")
            }
            Self::Listen { .. } => {
                Some("choose another port; a broker or a Mosquitto on this machine may have this one")
            }
            Self::File { .. } | Self::OtherKey { .. } | Self::System(_) => None,
        }
    }

    pub(crate) fn of_file<E: Error + Send + Sync + 'static>(path: &Path) -> impl FnOnce(E) -> Self {
        move |source| Self::File { path: path.to_owned(), source: Box::new(source) }
    }
}

/// Returns an error with its sources.
pub(crate) fn explain(error: &dyn Error) -> String {
    let chain = std::iter::successors(Some(error), |error| (*error).source());
    chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}
