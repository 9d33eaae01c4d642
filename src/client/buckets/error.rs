//! Errors of buckets, and the numbers of the JetStream API that they depend on.

use crate::error::{RequestError, StreamError};

pub(super) const NO_CONSUMER: u64 = 10014;
pub(super) const NO_STREAM: u64 = 10059;
/// The subject has another revision than the publisher expects.
pub(super) const WRONG_REVISION: u64 = 10071;
/// The quota, the disk and the stream are full.
pub(super) const NO_ROOM: [u64; 3] = [10002, 10047, 10077];
/// The home is too busy, or cannot use its store.
const UNAVAILABLE: u64 = 10008;

/// Error of an operation on a bucket.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BucketError {
    /// A request failed. After a timeout or a lost connection, the outcome of a change is unknown.
    #[error(transparent)]
    Stream(#[from] StreamError),
    /// A name, key or setting cannot be used. Nothing was sent.
    #[error("{0}")]
    Invalid(String),
    /// The bucket does not exist.
    #[error("there is no bucket '{0}'")]
    NoBucket(String),
    /// The bucket was created again or restored from a backup during a watch or a read.
    #[error("the bucket '{0}' was replaced, so its revisions have another meaning")]
    Replaced(String),
    /// The condition of a change does not hold. Nothing is stored.
    #[error("the key '{0}' does not have the expected revision")]
    Conflict(String),
    /// The object does not exist, or is deleted.
    #[error("there is no object '{0}'")]
    NoObject(String),
    /// Another client has replaced or deleted the object during the operation.
    #[error("the object '{0}' was replaced or deleted meanwhile")]
    Changed(String),
    /// The condition of a change of an object does not hold. Nothing has changed.
    #[error("the object '{0}' is not the expected one")]
    Unexpected(String),
    /// The chunks of an object do not agree with its description, or the description is malformed.
    #[error("the object '{name}' is damaged: {reason}")]
    Damaged {
        /// Name of the object.
        name: String,
        /// The difference.
        reason: String,
    },
    /// A link does not lead to an object.
    #[error("the link '{name}' {reason}")]
    Link {
        /// Name of the link.
        name: String,
        /// The cause, as the rest of the sentence.
        reason: String,
    },
    /// An upload ended before its object was stored. An earlier object of this name is unchanged.
    #[error("the object was not stored")]
    NotStored(#[source] Box<Self>),
    /// The reader of [`crate::ObjectStore::put`] failed.
    #[error("the contents cannot be read")]
    Read(#[source] std::io::Error),
}

impl BucketError {
    /// Returns the number of the home's refusal.
    pub(super) const fn refusal(&self) -> Option<u64> {
        match self {
            Self::Stream(StreamError::Refused { err_code, .. }) => Some(*err_code),
            _ => None,
        }
    }

    /// Returns true if a publish that has ended with this error may be stored all the same.
    pub(super) const fn may_be_stored(&self) -> bool {
        use RequestError::{Disconnected, Timeout};
        matches!(self, Self::Stream(StreamError::Request(Timeout | Disconnected) | StreamError::Malformed))
    }

    /// Returns true if the same request may succeed later.
    pub(super) fn may_pass(&self) -> bool {
        match self {
            Self::Stream(StreamError::Refused { err_code, description }) => {
                *err_code == UNAVAILABLE && !description.contains("damaged")
            }
            Self::Stream(error) => error.is_outage(),
            _ => false,
        }
    }
}
