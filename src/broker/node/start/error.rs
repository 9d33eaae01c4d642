//! Errors that keep a broker from starting. Each names its setting or its file.

use std::error::Error;
use std::path::PathBuf;

use glocal_config::{Config, Location, Problem};
use glocal_core::access::bundle::BundleError;
use glocal_net::sockets;

use crate::state_dir::StateError;
use crate::trust::{self, BundleFileError, CredentialError, TrustError};

/// Reason why a node does not start.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.headline())]
pub enum StartError {
    /// The system cannot start a thread for bridges.
    Threads(#[source] std::io::Error),
    /// The store of a cell cannot start its threads.
    Store(#[source] glocal_store::StoreError),
    /// A certificate or key file cannot be used.
    Credential {
        /// Name of the setting.
        key: &'static str,
        /// Cause.
        source: CredentialError,
    },
    /// The bundle cannot be used.
    Bundle {
        /// Bundle file.
        file: String,
        /// Cause.
        source: BundleFileError,
    },
    /// The trust epoch cannot begin.
    Trust {
        /// Name of the setting, with its value if that is the cause.
        key: &'static str,
        /// File that the setting names.
        file: Option<PathBuf>,
        /// Cause.
        source: TrustError,
    },
    /// The state directory cannot be used.
    #[error(transparent)]
    State(#[from] StateError),
    /// The state directory cannot be created or written.
    StateDir {
        /// The directory.
        dir: PathBuf,
        /// Cause.
        source: std::io::Error,
    },
    /// TLS cannot be configured.
    #[error(transparent)]
    Tls(#[from] trust::tls::TlsError),
    /// A port or socket cannot be opened.
    Listen {
        /// Name of the setting.
        key: &'static str,
        /// Address or path.
        address: String,
        /// Cause.
        source: std::io::Error,
    },
    /// The certificate for a tenant's connection cannot be used.
    TenantLeaf {
        /// Configuration file.
        file: PathBuf,
        /// Line of the edge in the file.
        line: usize,
        /// Name of the edge.
        edge: String,
        /// Cause.
        source: CredentialError,
    },
    /// A shared name belongs to a tenant or agent.
    OwnedName {
        /// The name.
        name: String,
    },
    /// This node cannot sign link state.
    LinkKey {
        /// File of the node's key.
        file: PathBuf,
        /// Cause.
        source: trust::LinkKeyError,
    },
    /// The ready file cannot be written.
    ReadyFile {
        /// Ready file.
        file: PathBuf,
        /// Cause.
        source: std::io::Error,
    },
}

impl StartError {
    /// Returns the error with all its causes, in one line.
    pub fn in_full(&self) -> String {
        self.causes().fold(self.to_string(), |text, cause| format!("{text}: {cause}"))
    }

    /// Wraps an error of the trust epoch, and adds the setting and the file that it concerns.
    pub(crate) fn of_trust(config: &Config, source: TrustError) -> Self {
        let (key, file) = match source {
            TrustError::NoCommonRoot => ("fabric_root", Some(&config.fabric_root)),
            TrustError::OwnCertificate { .. } => ("node_certificate", Some(&config.node_certificate)),
            TrustError::Anonymous { .. } => ("anonymous_tenant", None),
            TrustError::Unchecked(_) => ("broker_security_enabled = false", None),
            _ => ("bundle", Some(&config.bundle)),
        };
        Self::Trust { key, file: file.cloned(), source }
    }

    /// Converts the error to a problem of its setting in the configuration.
    pub(super) fn problem(&self, config: &Config) -> Problem {
        let (key, detail) = self.parts();
        let texts: Vec<_> = detail.into_iter().chain(self.causes().map(ToString::to_string)).collect();
        // Line 0 stands for the whole file.
        let line = if let Self::TenantLeaf { line, .. } = self { *line } else { 0 };
        let problem = Problem::new(Location::line(&config.file, line), key, texts.join(": "));
        match self {
            Self::Bundle { source: BundleFileError::Contents(BundleError::OpaqueTenantIds), .. } => {
                problem.unsupported()
            }
            _ => problem,
        }
    }

    /// Returns the name of the certificate, key or bundle that cannot be used.
    pub(super) fn input_file(&self) -> Option<&str> {
        match self {
            Self::Credential { source, .. } | Self::TenantLeaf { source, .. } => Some(source.file()),
            Self::Bundle { file, .. } => Some(file),
            _ => None,
        }
    }

    /// Returns the text without its causes.
    fn headline(&self) -> String {
        let (key, detail) = self.parts();
        let text = match detail {
            Some(detail) => format!("{key}: {detail}"),
            None => key.to_owned(),
        };
        match self {
            Self::TenantLeaf { file, line, .. } => format!("{}:{line}: {text}", file.display()),
            _ => text,
        }
    }

    /// Returns the name of the setting, and the text between that name and the causes.
    fn parts(&self) -> (&'static str, Option<String>) {
        match self {
            Self::Threads(_) => ("bridge_threads", Some("no thread can be started".to_owned())),
            Self::Store(_) => ("stream_store", None),
            Self::Credential { key, .. } => (*key, None),
            Self::Bundle { file, .. } => ("bundle", Some(file.clone())),
            Self::Trust { key, file, .. } => (*key, file.as_ref().map(|file| file.display().to_string())),
            Self::State(error) => ("state_dir", Some(error.detail())),
            Self::StateDir { dir, .. } => ("state_dir", Some(format!("{}: cannot be made or written", dir.display()))),
            Self::Tls(error) => ("", Some(error.to_string())),
            Self::Listen { key, address, source } => {
                let advice = if *key == "state_dir" { "" } else { sockets::advice(source) };
                (*key, Some(format!("cannot listen on {address}{advice}")))
            }
            Self::TenantLeaf { edge, .. } => ("edges", Some(format!("'{edge}': certificates"))),
            Self::OwnedName { name } => {
                let text = format!(
                    "'{name}' begins with the name of a tenant or of a client's inbox, whose flat names it would open to all tenants"
                );
                ("broker_shared_destinations", Some(text))
            }
            Self::LinkKey { file, .. } => ("node_key", Some(file.display().to_string())),
            Self::ReadyFile { file, .. } => ("ready_file", Some(format!("{}: cannot be written", file.display()))),
        }
    }

    pub(super) fn causes(&self) -> impl Iterator<Item = &(dyn Error + 'static)> {
        std::iter::successors(self.source(), |cause| (*cause).source())
    }
}

impl From<trust::BundleLoadError> for StartError {
    fn from(error: trust::BundleLoadError) -> Self {
        Self::Bundle { file: error.file, source: error.source }
    }
}
