//! Errors of the store, and their meaning for each operation of a home.

use std::path::PathBuf;

use glocal_core::name::TenantId;
use glocal_stream::key::Key;
use glocal_stream::store::{CommitError, OwnError, ReadError};

/// Reason why the store did not do its work.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// A key file cannot be used.
    #[error("the key file {} {}", .0.display(), .1)]
    Key(PathBuf, String),
    /// The tenant's rows were closed for a move, or belong to another generation.
    #[error("{0}")]
    Moved(String),
    /// The value of a row does not decrypt.
    #[error("the row {0} is damaged; import a backup")]
    Damaged(Key),
    /// The head of a tenant does not match its checksum.
    #[error(
        "the head of '{0}' in streams.redb is damaged; its rows are kept; restore a backup with 'glocal stream import --replace', \
         or start without streams with 'glocal stream erase'"
    )]
    DamagedHead(TenantId),
    /// The structure of the database is damaged.
    #[error("{0}")]
    Corrupted(String),
    /// The disk is full. Nothing was stored.
    #[error("the disk is full; make room in state_dir")]
    Full,
    /// The database failed. Nothing was stored.
    #[error("{0}")]
    Unavailable(String),
    /// The database failed in a commit, which may be stored or not.
    #[error("{0}")]
    Unknown(String),
    /// An operator's command cannot be carried out.
    #[error("{0}")]
    Command(String),
}

impl From<StoreError> for OwnError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Key(..) => Self::NoKey(error.to_string()),
            StoreError::Moved(reason) => Self::Moved(reason),
            StoreError::DamagedHead(_) | StoreError::Corrupted(_) => Self::Damaged(error.to_string()),
            _ => Self::Unavailable(error.to_string()),
        }
    }
}

impl From<StoreError> for ReadError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Damaged(key) => Self::Damaged(key),
            StoreError::DamagedHead(_) => Self::Corrupted(error.to_string()),
            StoreError::Corrupted(cause) => Self::Corrupted(format!("{cause}; run 'glocal stream check'")),
            _ => Self::Unavailable(error.to_string()),
        }
    }
}

impl From<StoreError> for CommitError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Full => Self::Full,
            StoreError::Unknown(reason) => Self::Unknown(reason),
            _ => Self::Refused(error.to_string()),
        }
    }
}
