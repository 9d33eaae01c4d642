//! Defines the errors of the store, and converts them into those of opening a tenant, reading and committing.

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use glocal_core::name::TenantId;
use glocal_stream::key::Key;
use glocal_stream::store::{CommitError, KeyRange, OwnError, ReadError, error_chain};

use crate::disk;

/// Error of a store operation.
///
/// The text of an error does not repeat its source. [`Self::report`] joins the two. Sources are shared, because the
/// store returns the same failure to every caller until it has recovered.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StoreError {
    /// A key file cannot be used.
    #[error("the key file {} {reason}", path.display())]
    Key {
        /// Path of the file.
        path: PathBuf,
        /// Rest of the sentence, such as "cannot be read".
        reason: String,
        /// Error of the operating system, if there is one.
        source: Option<Arc<io::Error>>,
    },
    /// The tenant's rows were closed for a move, or belong to another generation.
    #[error("{0}")]
    Moved(String),
    /// The value of a row does not decrypt.
    #[error("the row {0} is damaged; import a backup")]
    Damaged(Key),
    /// A damaged page may have held rows with these keys. The read has found no row before them.
    #[error("a page of streams.redb is damaged, with the rows from {} on; import a backup", .0.start)]
    Lost(KeyRange),
    /// The head of a tenant does not match its checksum. The text names the database.
    #[error(
        "the head of '{0}' in {1} is damaged; its rows are kept; restore a backup with 'glocal stream import --replace', \
         or start without streams with 'glocal stream erase'"
    )]
    DamagedHead(TenantId, &'static str),
    /// The structure of the database is damaged.
    #[error("{0}")]
    Corrupted(String),
    /// The disk is full. Nothing was stored.
    #[error("the disk is full; make room in state_dir")]
    Full,
    /// The database has not been opened yet.
    #[error("the database is not open")]
    NotOpen,
    /// A later release has written the database.
    #[error("{0}")]
    NewerVersion(String),
    /// The database failed. Nothing was stored.
    #[error("{}", path.display())]
    Database {
        /// Path of the database.
        path: PathBuf,
        /// Error of redb.
        source: Arc<redb::Error>,
    },
    /// The database of a cell cannot be reached, or has refused a statement. Nothing was stored.
    #[error("{0}")]
    Postgres(String),
    /// This broker is not the active one of its cell. Nothing was stored. The value is the active broker, if there is
    /// one.
    #[error("this broker stands by; {}", match .0 {
        Some(active) => format!("'{active}' is active; run the command there"),
        None => "it knows no active broker; see 'glocal status'".to_owned(),
    })]
    Standby(Option<String>),
    /// The log or a segment failed. Nothing was stored.
    #[error("{}", path.display())]
    File {
        /// Path of the file.
        path: PathBuf,
        /// Error of the operating system.
        source: Arc<io::Error>,
    },
    /// The database failed during a commit, so the commit may or may not be stored.
    #[error(transparent)]
    UnknownOutcome(Box<Self>),
    /// An earlier commit has failed, and the database has not been opened again since. Nothing was stored.
    #[error(transparent)]
    EarlierFailure(Box<Self>),
    /// An operator's command has ended the term of a tenant.
    #[error("the term of '{0}' is over")]
    TermOver(TenantId),
    /// The cryptographic library failed. It gives no reason.
    #[error("the cryptographic library failed")]
    Cryptography,
    /// A thread of the store did not start, or has ended.
    #[error("a thread of the store failed")]
    Thread(#[source] Arc<dyn Error + Send + Sync>),
    /// An export cannot be written or read.
    #[error("the export was interrupted")]
    ExportInterrupted(#[source] Arc<io::Error>),
    /// An operator's command cannot be carried out.
    #[error("{0}")]
    Command(String),
}

impl StoreError {
    /// Returns the text of the error and of its source, for an operator.
    pub fn report(&self) -> String {
        error_chain(self)
    }

    pub(crate) fn key(path: &Path, reason: &str) -> Self {
        Self::Key { path: path.to_owned(), reason: reason.to_owned(), source: None }
    }

    pub(crate) fn key_io(path: &Path, reason: &str, source: io::Error) -> Self {
        Self::Key { path: path.to_owned(), reason: reason.to_owned(), source: Some(Arc::new(source)) }
    }

    pub(crate) fn file(path: &Path, source: io::Error) -> Self {
        if disk::is_no_space(&source) {
            Self::Full
        } else {
            Self::File { path: path.to_owned(), source: Arc::new(source) }
        }
    }

    pub(crate) fn unknown_outcome(self) -> Self {
        Self::UnknownOutcome(Box::new(self))
    }

    /// Undoes [`Self::unknown_outcome`].
    pub(crate) fn with_known_outcome(self) -> Self {
        if let Self::UnknownOutcome(cause) = self { *cause } else { self }
    }

    pub(crate) fn thread(source: impl Error + Send + Sync + 'static) -> Self {
        Self::Thread(Arc::new(source))
    }
}

impl From<StoreError> for OwnError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Key { .. } => Self::NoKey(Arc::new(error)),
            StoreError::Moved(reason) => Self::Moved(reason),
            StoreError::DamagedHead(..) | StoreError::Corrupted(_) => Self::Damaged(error.report()),
            _ => Self::Unavailable(Arc::new(error)),
        }
    }
}

impl From<StoreError> for ReadError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Damaged(key) => Self::Damaged(key),
            StoreError::Lost(keys) => Self::Lost(keys),
            StoreError::DamagedHead(..) => Self::Corrupted(error.report()),
            StoreError::Corrupted(cause) => Self::Corrupted(format!("{cause}; run 'glocal stream check'")),
            _ => Self::Unavailable(Arc::new(error)),
        }
    }
}

impl From<StoreError> for CommitError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Full => Self::Full,
            StoreError::UnknownOutcome(cause) => Self::Unknown(Arc::new(*cause)),
            _ => Self::Refused(Arc::new(error)),
        }
    }
}
