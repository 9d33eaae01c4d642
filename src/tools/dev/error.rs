//! Errors that prevent the fabric from starting.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::PathBuf;

use glocal_client::ConnectError;
use glocal_config::ConfigErrors;
use glocal_core::name::TenantId;
use glocal_fabric::{ApplyError, FileError};
use glocal_node::StartError;

/// Reason why the fabric does not start.
#[derive(Debug, thiserror::Error)]
pub enum DevError {
    /// The user has named a tenant twice.
    #[error("the tenant '{0}' is named twice")]
    RepeatedTenant(TenantId),
    /// The ports of the last tenants would be above 65535.
    #[error("{flag} {first} leaves too few ports for {count} tenants")]
    TooFewPorts {
        /// Flag that sets the first port.
        flag: &'static str,
        /// Port of the first tenant.
        first: u16,
        /// Number of tenants.
        count: usize,
    },
    /// The NATS ports and the MQTT ports overlap.
    #[error("port {0} would serve both NATS and MQTT")]
    SharedPort(u16),
    /// A port without TLS cannot be opened.
    #[error("cannot listen on {address}")]
    Listen {
        /// Flag that sets the port.
        flag: &'static str,
        /// Address of the port.
        address: SocketAddr,
        /// Error of the system.
        source: io::Error,
    },
    /// No temporary directory can be created.
    #[error("cannot create a temporary directory")]
    Temporary(#[source] io::Error),
    /// The directory cannot be read, created or locked.
    #[error("cannot use the directory '{}'", .path.display())]
    Directory {
        /// The directory.
        path: PathBuf,
        /// Error of the system.
        source: io::Error,
    },
    /// The directory has files of something else, such as a real broker.
    #[error("'{}' has files that 'glocal dev' has not written", .0.display())]
    ForeignDirectory(PathBuf),
    /// Another run uses the directory.
    #[error("another 'glocal dev' runs in '{}'", .0.display())]
    BusyDirectory(PathBuf),
    /// A file of the fabric cannot be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    /// The plan or the broker's configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigErrors),
    /// The certificates or the bundle cannot be made.
    #[error(transparent)]
    Apply(#[from] ApplyError),
    /// The broker does not start.
    #[error(transparent)]
    Broker(Box<StartError>),
    /// The broker issues no key for its dashboard.
    #[error("the broker has issued no key for its dashboard")]
    Dashboard(#[source] io::Error),
    /// The proxy cannot connect to the broker.
    #[error(transparent)]
    Dial(Box<ConnectError>),
}

impl From<StartError> for DevError {
    fn from(error: StartError) -> Self {
        Self::Broker(Box::new(error))
    }
}

impl DevError {
    /// Returns true if the arguments are wrong, whatever else runs on the machine.
    #[must_use]
    pub const fn is_usage(&self) -> bool {
        matches!(
            self,
            Self::RepeatedTenant(_) | Self::TooFewPorts { .. } | Self::SharedPort(_) | Self::ForeignDirectory(_)
        )
    }

    /// Returns the next step for the user.
    #[must_use]
    pub fn hint(&self) -> String {
        let hint = match self {
            Self::RepeatedTenant(_) => "name each tenant once",
            Self::TooFewPorts { .. } | Self::SharedPort(_) => {
                "each further tenant takes the next port after --port and after --mqtt-port; --port 0 picks free ports"
            }
            Self::Listen { source, .. } if source.kind() == ErrorKind::AddrNotAvailable => {
                "--listen needs an address of this machine, or 0.0.0.0 for all of them"
            }
            Self::Listen { flag, source, .. } if source.kind() == ErrorKind::AddrInUse => {
                return format!(
                    "stop the program that uses this port, or pass another {flag}; --port 0 picks free ports"
                );
            }
            Self::Listen { flag, .. } => return format!("pass another {flag} or --listen; --port 0 picks free ports"),
            Self::Temporary(_) => "set TMPDIR to a directory that you may write, or pass --dir",
            Self::Directory { .. } | Self::BusyDirectory(_) => "pass another --dir, or leave it out",
            Self::ForeignDirectory(_) => {
                "pass a new or empty directory as --dir; 'glocal start --dir' starts the broker of a real fabric"
            }
            Self::Broker(error) if matches!(**error, StartError::Listen { .. }) => "--port 0 picks free ports",
            Self::File(_) | Self::Config(_) | Self::Apply(_) | Self::Broker(_) => {
                "if the directory of --dir is damaged, delete it to start afresh"
            }
            Self::Dashboard(_) | Self::Dial(_) => "run the command again with -v, which prints the broker's log",
        };
        hint.to_owned()
    }
}
