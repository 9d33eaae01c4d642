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
    /// A certificate is not that of an agent.
    #[error("the certificate {file} cannot be used for sealed messages: {reason}")]
    Certificate {
        /// Name of the file.
        file: String,
        /// Description of the problem.
        reason: String,
    },
    /// Nothing can be encrypted for the key of this agent.
    #[error("nothing can be sealed for {0}: its key is not of P-256")]
    KeyKind(String),
    /// The number of different keys is out of range.
    #[error("a sealed message has from 1 to {SEALED_RECIPIENTS_MAX} recipients, not {0}")]
    Recipients(usize),
    /// The subject is not a name.
    #[error("'{}' is not a valid subject", Escaped(.0.as_bytes()))]
    Subject(String),
    /// Recipients would refuse the own certificate.
    #[error("the own certificate is valid only from {from} to {to}; renew it, or correct the clock")]
    NotValid {
        /// Start of validity.
        from: String,
        /// End of validity.
        to: String,
    },
    /// The own certificate has ended, and its file has another key or name.
    #[error("the own certificate was replaced by one with another key or name; start again with the new files")]
    Replaced,
    /// The system has no random numbers.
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
    /// The envelope has a later format.
    #[error("its envelope has format version {0}; {UPGRADE_HINT}")]
    Version(u64),
    /// The own key can only sign.
    #[error("the own key is not of P-256, so nothing can be sealed for it")]
    KeyKind,
    /// The own key is not among the recipients.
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
    /// The message was opened before.
    #[error("it was already opened")]
    Repeated,
    /// There is no room for another id of this sender or its tenant.
    #[error("its sender or tenant has sent too many messages within minutes, so a repeat could not be recognised")]
    TooMany,
    /// A reply came as a message.
    #[error("it is a reply to a request")]
    Reply,
    /// A reply names another request, or none.
    #[error("it is not the reply to this request")]
    NotTheReply,
    /// A reply comes from somebody else than a recipient of the request.
    #[error("its sender is no recipient of the request")]
    OtherResponder,
}
