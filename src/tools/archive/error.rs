//! The errors of an export and of an import.

use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};

use glocal_client::{BucketError, StreamError};
use glocal_migrate::MigrateError;

pub(crate) type Result<T> = std::result::Result<T, ArchiveError>;

/// Failure of an export or an import. Error messages may contain names that were read from the files.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// The store refused a request, or did not respond.
    #[error("{about}")]
    Store {
        /// Object of the request.
        about: String,
        /// The store's error.
        source: Box<StreamError>,
    },
    /// An object cannot be read or stored.
    #[error(transparent)]
    Bucket(Box<BucketError>),
    /// The store rejected an imported stream.
    #[error(transparent)]
    Import(Box<MigrateError>),
    /// A file cannot be written.
    #[error("cannot write '{}'", .path.display())]
    Write {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// A file cannot be read.
    #[error("{}", .path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// A file does not have the format of an export.
    #[error("{place}: {flaw}")]
    Damaged {
        /// Path of the file, with the line number if it is known.
        place: String,
        /// Description of the damage.
        flaw: String,
    },
    /// The directory cannot be used. Nothing was changed.
    #[error("{cause}")]
    Directory {
        /// The cause.
        cause: String,
        /// Suggested next step for the user.
        hint: &'static str,
    },
    /// The files and the store disagree.
    #[error("{0}")]
    Conflict(String),
}

impl ArchiveError {
    pub(crate) fn damaged(path: &Path, flaw: impl Display) -> Self {
        Self::Damaged { place: path.display().to_string(), flaw: flaw.to_string() }
    }

    pub(crate) fn reading(path: &Path) -> impl Fn(io::Error) -> Self {
        move |source| Self::Read { path: path.to_owned(), source }
    }

    pub(crate) fn writing(path: &Path) -> impl Fn(io::Error) -> Self {
        move |source| Self::Write { path: path.to_owned(), source }
    }
}

impl From<BucketError> for ArchiveError {
    fn from(error: BucketError) -> Self {
        Self::Bucket(Box::new(error))
    }
}

impl From<MigrateError> for ArchiveError {
    fn from(error: MigrateError) -> Self {
        Self::Import(Box::new(error))
    }
}
