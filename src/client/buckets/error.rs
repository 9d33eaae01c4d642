//! Errors of operations on key-value and object buckets.

use glocal_core::deny::Deny;
use glocal_core::jetstream::ErrorKind;

use crate::error::{RequestError, StreamError};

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
    /// The bucket does not exist. If the caller has named a site, the name is `NAME@SITE`.
    #[error("there is no bucket '{0}'")]
    NoBucket(String),
    /// The bucket is a mirror, and its origin is unreachable. Only the origin accepts changes. Contains the origin's
    /// name.
    #[error("a mirror is changed at its origin, and {0} is out of reach")]
    OriginAway(String),
    /// The bucket is a mirror that is known to lack some contents of its origin. The mirror can therefore neither
    /// confirm that a key or an object is absent, nor list its contents.
    #[error("the mirror {mirror} is incomplete, so it cannot tell what its origin has: {reason}")]
    Incomplete {
        /// Name of the mirror, as `NAME@SITE` if the caller has named a site.
        mirror: String,
        /// Description of the mirror's backlog and state, with the cause.
        reason: String,
    },
    /// The bucket was recreated or restored from a backup during a watch or a read, or a mirror has started over.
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
    /// The chunks of an object do not match its metadata, or the metadata is malformed.
    #[error("the object '{name}' is damaged: {reason}")]
    Damaged {
        /// Name of the object.
        name: String,
        /// Description of the damage.
        reason: String,
    },
    /// A link does not lead to an object.
    #[error("the link '{name}' {reason}")]
    Link {
        /// Name of the link.
        name: String,
        /// The cause, worded as the end of the error message.
        reason: String,
    },
    /// An upload failed before its object was stored. An earlier object with this name is unchanged.
    #[error("the object was not stored")]
    NotStored(#[source] Box<Self>),
    /// The reader of [`crate::ObjectStore::put`] failed.
    #[error("the contents cannot be read")]
    Read(#[source] std::io::Error),
}

impl BucketError {
    /// Returns the kind of the store's refusal, as [`StreamError::kind`] does. Returns `None` for a refusal that has
    /// its own variant, such as [`Self::NoBucket`].
    #[must_use]
    pub fn kind(&self) -> Option<ErrorKind> {
        match self {
            Self::Stream(error) => error.kind(),
            Self::NotStored(cause) => cause.kind(),
            _ => None,
        }
    }

    /// Returns true if the quota, the disk or the stream is full.
    pub(super) fn is_full(&self) -> bool {
        matches!(self.kind(), Some(ErrorKind::ResourceLimits | ErrorKind::NoStorage | ErrorKind::StreamFull))
    }

    /// Returns true if a publish that failed with this error may nevertheless have been stored.
    pub(super) const fn may_be_stored(&self) -> bool {
        use RequestError::{Disconnected, Timeout};
        matches!(self, Self::Stream(StreamError::Request(Timeout | Disconnected) | StreamError::Malformed))
    }

    /// Returns true if the error is transient, so that the same request may succeed later.
    pub(super) fn is_transient(&self) -> bool {
        match self {
            Self::Stream(StreamError::Request(RequestError::Denied(denied))) => denied.code == Deny::Congested.code(),
            Self::Stream(error) => error.is_outage() || error.kind() == Some(ErrorKind::Unavailable),
            Self::OriginAway(_) => true,
            _ => false,
        }
    }
}
