//! Errors of the store, and their meaning for each operation of a home.

use std::path::PathBuf;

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
    #[error("the row {0:?} is damaged; delete its stream, or import a backup")]
    Damaged(Key),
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
            _ => Self::Unavailable(error.to_string()),
        }
    }
}

impl From<StoreError> for ReadError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Damaged(key) => Self::Damaged(key),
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
