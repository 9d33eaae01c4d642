//! Errors of a start. Each names its configuration key or its file.

use std::error::Error;
use std::path::PathBuf;

use crate::os::state::StateError;
use crate::trust::{self, CredentialError};

/// Reason why a node does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The system cannot start a thread for bridges.
    #[error("bridge_threads: no thread can be started")]
    Threads(#[source] std::io::Error),
    /// The store of a cell cannot start its threads.
    #[error("stream_store")]
    Store(#[source] glocal_store::StoreError),
    /// A certificate or key file cannot be used.
    #[error("{key}")]
    Credential {
        /// Configuration key.
        key: &'static str,
        /// Cause.
        source: CredentialError,
    },
    /// The bundle cannot be used.
    #[error("bundle: {file}")]
    Bundle {
        /// Bundle file.
        file: String,
        /// Cause.
        source: trust::BundleFileError,
    },
    /// The trust epoch cannot begin.
    #[error("{place}")]
    Trust {
        /// Configuration key with its file.
        place: String,
        /// Cause.
        source: trust::TrustError,
    },
    /// The state directory cannot be used.
    #[error(transparent)]
    State(#[from] StateError),
    /// The state directory cannot be made or written.
    #[error("state_dir: {}: cannot be made or written", dir.display())]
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
    #[error("{key}: cannot listen on {address}")]
    Listen {
        /// Configuration key.
        key: &'static str,
        /// Address or path.
        address: String,
        /// Cause.
        source: std::io::Error,
    },
    /// The certificate for a tenant's connection cannot be used.
    #[error("{}:{line}: edges: '{edge}': certificates", file.display())]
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
    #[error(
        "broker_shared_destinations: '{name}' begins with the name of a tenant or of an agent's inbox, whose flat names it \
         would open to all tenants"
    )]
    OwnedName {
        /// The name.
        name: String,
    },
    /// This node cannot sign link state.
    #[error("node_key: {}", file.display())]
    LinkKey {
        /// File of the node's key.
        file: PathBuf,
        /// Cause.
        source: trust::LinkKeyError,
    },
    /// The ready file cannot be written.
    #[error("ready_file: {}: cannot be written", file.display())]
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

    pub(super) fn causes(&self) -> impl Iterator<Item = &(dyn Error + 'static)> {
        std::iter::successors(self.source(), |cause| (*cause).source())
    }
}

impl From<trust::BundleLoadError> for StartError {
    fn from(error: trust::BundleLoadError) -> Self {
        Self::Bundle { file: error.file, source: error.source }
    }
}
