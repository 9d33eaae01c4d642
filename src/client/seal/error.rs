//! Errors of encrypting (*sealing*) and decrypting (*opening*) messages end to end. They contain no payloads.

use std::fmt;

use glocal_core::deny::Escaped;
use glocal_core::format::UPGRADE_HINT;

use crate::error::ConnectError;
use crate::limits::{SEALED_AGE_SECONDS_MAX, SEALED_RECIPIENTS_MAX};

/// Error of sealing a message, or of reading the files for it.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SealError {
    /// The options have no certificate and key.
    #[error("sealed messages need a certificate and its key")]
    NoIdentity,
    /// A file cannot be read.
    #[error(transparent)]
    File(Box<ConnectError>),
    /// A certificate is not a client certificate.
    #[error("the certificate {file} cannot be used for sealed messages: {reason}")]
    Certificate {
        /// Name of the file.
        file: String,
        /// Description of the problem.
        reason: String,
    },
    /// Messages cannot be encrypted for this client's type of key.
    #[error("nothing can be sealed for {0}: its key is not of P-256")]
    KeyKind(String),
    /// The number of distinct recipient keys is out of range.
    #[error("a sealed message has from 1 to {SEALED_RECIPIENTS_MAX} recipients, not {0}")]
    Recipients(usize),
    /// The subject is not valid.
    #[error("'{}' is not a valid subject", Escaped(.0.as_bytes()))]
    Subject(String),
    /// The sealer's certificate is not valid now, so recipients would refuse it.
    #[error("the own certificate is valid only from {from} to {to}; renew it, or correct the clock")]
    NotValid {
        /// Start of validity.
        from: String,
        /// End of validity.
        to: String,
    },
    /// The sealer's certificate has expired, and its file now holds a certificate with another key or name.
    #[error("the own certificate was replaced by one with another key or name; start again with the new files")]
    Replaced,
    /// The system cannot provide random numbers.
    #[error("the cryptographic library has failed")]
    Cryptography,
}

impl SealError {
    pub(super) fn certificate(file: impl fmt::Display, reason: &str) -> Self {
        Self::Certificate { file: file.to_string(), reason: reason.to_owned() }
    }
}

impl From<ConnectError> for SealError {
    fn from(error: ConnectError) -> Self {
        Self::File(Box::new(error))
    }
}

/// Reason to refuse an envelope.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The payload is in clear text.
    #[error("it is not sealed")]
    NotSealed,
    /// The envelope has a newer format version.
    #[error("its envelope has format version {0}; {UPGRADE_HINT}")]
    Version(u64),
    /// The sealer's key can only sign.
    #[error("the own key is not of P-256, so nothing can be sealed for it")]
    KeyKind,
    /// The sealer's key is not among the recipients.
    #[error("it is sealed for other recipients")]
    NotARecipient,
    /// The envelope cannot be decrypted or parsed.
    #[error("it is damaged, or was changed")]
    Damaged,
    /// The sender has not signed these contents for these recipients.
    #[error("its signature is wrong: it was changed, or passed on by a recipient")]
    Signature,
    /// The signer is not accepted, for this reason.
    #[error("its sender is not accepted: {0}")]
    Sender(&'static str),
    /// The message was sealed for this other subject.
    #[error("it is sealed for another subject, '{}'", Escaped(.0.as_bytes()))]
    Subject(String),
    /// The message is too old, or from the future.
    #[error("it was sealed at {sealed}, which is not within {SEALED_AGE_SECONDS_MAX} s of this machine's time {now}")]
    Time {
        /// Signed time.
        sealed: String,
        /// Time of this machine.
        now: String,
    },
    /// The message is a replay: it was opened before.
    #[error("it was already opened")]
    Repeated,
    /// The replay cache has no capacity for another id of this sender or its tenant.
    #[error("its sender or tenant has sent too many messages within minutes, so a repeat could not be recognised")]
    TooMany,
    /// The envelope is a reply, but was opened as an ordinary message.
    #[error("it is a reply to a request")]
    Reply,
    /// A reply names another request, or none.
    #[error("it is not the reply to this request")]
    NotTheReply,
    /// The sender of a reply is not a recipient of the request.
    #[error("its sender is no recipient of the request")]
    OtherResponder,
}
