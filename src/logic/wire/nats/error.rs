//! Errors of the NATS codec: [`NatsError`] for a client's invalid input, and [`NatsEncodeError`] for encoding failures.

use super::Refusal;

/// Protocol violation by a client. The session is closed, except after [`NatsError::BadSubject`], where the start of
/// the next operation is known.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NatsError {
    /// The operation is unknown, or not one for clients.
    #[error("unknown protocol operation")]
    UnknownOperation,
    /// The operation is not allowed before CONNECT.
    #[error("operation before CONNECT")]
    BeforeConnect,
    /// The arguments of one line exceed the limit.
    #[error("control line of more than {max} bytes")]
    ControlLineTooLong {
        /// Limit.
        max: usize,
    },
    /// The named operation has too few, too many or invalid arguments.
    #[error("bad arguments of {0}")]
    BadArguments(&'static str),
    /// The named operation has an invalid size.
    #[error("bad size in {0}")]
    BadSize(&'static str),
    /// The header block is longer than the whole message.
    #[error("headers of {bytes} bytes in a message of {total}")]
    HeadersTooLong {
        /// Announced size of the header block.
        bytes: usize,
        /// Announced size of the message.
        total: usize,
    },
    /// HPUB from a client that did not announce support for headers.
    #[error("headers from a client without headers")]
    HeadersNotSupported,
    /// A message exceeds the client's limit. This is detected before the message arrives.
    #[error("message of {bytes} bytes, at most {max} allowed")]
    PayloadTooLarge {
        /// Announced size.
        bytes: usize,
        /// Limit.
        max: usize,
    },
    /// The message is not followed by CR LF.
    #[error("message is not terminated")]
    PayloadNotTerminated,
    /// A subject or queue group contains a control character. The operation is complete, so it can be refused and
    /// skipped.
    #[error("control character in {part}")]
    BadSubject {
        /// `subject`, `reply subject` or `queue group`.
        part: &'static str,
        /// True for a publish, false for a subscription.
        publish: bool,
        /// Length of the operation. The caller must remove this many bytes from the buffer.
        skip_bytes: usize,
    },
    /// The argument of CONNECT is not a JSON object, or a known key has a value of another type.
    #[error("CONNECT options are malformed")]
    BadConnect,
    /// CONNECT requests an unknown protocol version.
    #[error("client protocol {0}")]
    ClientProtocol(i64),
    /// CONNECT requests no-responders messages without headers, although these messages have headers.
    #[error("no responders without headers")]
    NoRespondersWithoutHeaders,
    /// A proxy's port without a login has the identity of an administrator or a superuser.
    #[error("a port without a login cannot act as an administrator or a superuser")]
    NeedsLogin,
}

impl NatsError {
    /// Returns the error to send to the client. [`Refusal::closes`] returns true if the session must then be closed.
    pub const fn refusal(&self) -> Refusal<'static> {
        match self {
            Self::UnknownOperation | Self::PayloadNotTerminated => Refusal::UnknownOperation,
            Self::BeforeConnect | Self::NeedsLogin => Refusal::AuthorizationViolation,
            Self::ControlLineTooLong { .. } => Refusal::ControlLineTooLong,
            Self::BadArguments(_) | Self::BadSize(_) | Self::HeadersTooLong { .. } | Self::BadConnect => {
                Refusal::ParserError
            }
            Self::HeadersNotSupported => Refusal::HeadersNotSupported,
            Self::PayloadTooLarge { .. } => Refusal::PayloadTooLarge,
            Self::BadSubject { publish: true, .. } => Refusal::InvalidPublishSubject,
            Self::BadSubject { publish: false, .. } => Refusal::InvalidSubject,
            Self::ClientProtocol(_) => Refusal::InvalidClientProtocol,
            Self::NoRespondersWithoutHeaders => Refusal::NoRespondersWithoutHeaders,
        }
    }

    /// Returns the number of bytes to skip, or `None` if the session must be closed.
    pub const fn skip_bytes(&self) -> Option<usize> {
        match self {
            Self::BadSubject { skip_bytes, .. } => Some(*skip_bytes),
            _ => None,
        }
    }

    /// Returns the stable code for log fields and metric labels.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::UnknownOperation => "unknown-operation",
            Self::BeforeConnect => "before-connect",
            Self::ControlLineTooLong { .. } => "control-line-too-long",
            Self::BadArguments(_) => "bad-arguments",
            Self::BadSize(_) => "bad-size",
            Self::HeadersTooLong { .. } => "headers-too-long",
            Self::HeadersNotSupported => "headers-not-supported",
            Self::PayloadTooLarge { .. } => "payload-too-large",
            Self::PayloadNotTerminated => "payload-not-terminated",
            Self::BadSubject { .. } => "bad-subject",
            Self::BadConnect => "bad-connect",
            Self::ClientProtocol(_) => "client-protocol",
            Self::NoRespondersWithoutHeaders => "no-responders-without-headers",
            Self::NeedsLogin => "needs-login",
        }
    }
}

/// Error of encoding an argument that would end its line. The output is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NatsEncodeError {
    /// An argument is empty, or contains a space or control character.
    #[error("{part} cannot be written as an argument")]
    BadArgument {
        /// `subject`, `sid`, `reply subject` or `queue group`.
        part: &'static str,
    },
    /// The value cannot be encoded as JSON. This never happens with our types.
    #[error("JSON cannot be encoded")]
    Json,
}
