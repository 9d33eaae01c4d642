//! Errors, one enum per operation. The texts contain the file, address or subject and the broker's reason. They do not
//! repeat the source error.

use std::fmt;
use std::io;
use std::time::Duration;

use glocal_core::deny::{Access, Deny, Escaped};
use glocal_core::jetstream::StatusLine;

use crate::address::Address;
use crate::dial::DialError;

/// Error of [`crate::Client::connect`].
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The options contain no address.
    #[error("no broker address is given")]
    NoAddress,
    /// The name of the expected broker is malformed.
    #[error("'{0}' is not a broker's name of the form <region>/<name>")]
    NodeName(String),
    /// The client's name is too long for a `Hello` frame.
    #[error("the client's name is longer than {0} bytes")]
    ClientName(usize),
    /// A file cannot be read.
    #[error("cannot read the {what} {file}")]
    ReadFile {
        /// Purpose of the file.
        what: &'static str,
        /// Name of the file.
        file: String,
        /// I/O error.
        source: io::Error,
    },
    /// The content of a file is invalid.
    #[error("the {what} {file} {reason}")]
    Pem {
        /// Purpose of the file.
        what: &'static str,
        /// Name of the file.
        file: String,
        /// Description of the problem.
        reason: String,
    },
    /// The key belongs to another certificate.
    #[error("the key {key} does not belong to the certificate {certificate}")]
    KeyMismatch {
        /// File of the key.
        key: String,
        /// File of the certificate.
        certificate: String,
    },
    /// The TLS library refuses the configuration.
    #[error("TLS cannot be set up")]
    Tls(#[source] rustls::Error),
    /// The host name cannot be resolved.
    #[error("cannot resolve the host of {address}")]
    Resolve {
        /// The address.
        address: Address,
        /// I/O error.
        source: io::Error,
    },
    /// No connection to the address is possible.
    #[error("cannot reach {address}")]
    Unreachable {
        /// The address.
        address: Address,
        /// I/O error.
        source: io::Error,
    },
    /// The connection, the handshake or the welcome took too long.
    #[error("{address} did not answer within {} ms ({step})", timeout.as_millis())]
    Timeout {
        /// The address.
        address: Address,
        /// Step that was not completed.
        step: &'static str,
        /// Time limit.
        timeout: Duration,
    },
    /// The server's certificate does not identify it as a broker of this fabric.
    #[error("{address} is not a trusted broker")]
    Server {
        /// The address.
        address: Address,
        /// Reason.
        source: ServerError,
    },
    /// The broker refused this client's certificate, or requires one.
    #[error("the broker at {address} refused this certificate ({reason})")]
    RefusedCertificate {
        /// The address.
        address: Address,
        /// Meaning of the broker's TLS alert.
        reason: String,
    },
    /// The server does not speak `glocal/1`.
    #[error("{address} does not speak glocal/1")]
    RefusedProtocol {
        /// The address.
        address: Address,
    },
    /// The handshake failed for another reason.
    #[error("handshake with {address} failed: {reason}")]
    Handshake {
        /// The address.
        address: Address,
        /// Description of the failure.
        reason: String,
    },
    /// The broker refused the client's `Hello` frame.
    #[error("the broker at {address} refused this client: {text} ({code})")]
    Refused {
        /// The address.
        address: Address,
        /// Reason code from `docs/reference/deny-reasons.md`.
        code: String,
        /// Text of the refusal.
        text: String,
    },
    /// The broker violated the protocol before its welcome.
    #[error("the broker at {address} broke the protocol: {reason}")]
    Protocol {
        /// The address.
        address: Address,
        /// Description of the violation.
        reason: String,
    },
    /// Every address failed; the errors are in the order of the attempts.
    #[error("no broker can be reached: {}", Joined(.0))]
    Exhausted(Vec<ConnectError>),
}

/// Reason of [`ConnectError::RefusedCertificate`] for the TLS alert `certificate_revoked`. Adding a code field to that
/// variant would break applications that construct or match it, so this text serves as the code.
pub(crate) const REVOKED: &str = "it is revoked";

impl ConnectError {
    /// Returns true if the broker has refused this client's certificate because it is revoked.
    #[must_use]
    pub fn is_revoked(&self) -> bool {
        matches!(self, Self::RefusedCertificate { reason, .. } if reason == REVOKED)
    }

    /// Returns the reason why the connection through a proxy failed.
    #[must_use]
    pub fn obstacle(&self) -> Option<&DialError> {
        match self {
            Self::Unreachable { source, .. } => DialError::within(source),
            _ => None,
        }
    }
}

/// Formats errors on one line, each with its chain of sources.
struct Joined<'a>(&'a [ConnectError]);

impl fmt::Display for Joined<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, error) in self.0.iter().enumerate() {
            if index > 0 {
                f.write_str("; ")?;
            }
            write!(f, "{error}")?;
            let mut source = std::error::Error::source(error);
            while let Some(cause) = source {
                write!(f, ": {cause}")?;
                source = cause.source();
            }
        }
        Ok(())
    }
}

/// Reason to refuse a server's certificate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ServerError {
    /// The certificate or its chain is refused, for the same reason that a broker would give.
    #[error("its certificate is refused: {}", glocal_pki::refusal_text(*.0))]
    Certificate(Deny),
    /// The certificate names no broker.
    #[error("its certificate names no broker (no 'glocal://node/<region>/<name>')")]
    NotABroker,
    /// The server is not the expected broker.
    #[error("it belongs to the broker '{found}', not to the expected '{expected}'")]
    OtherBroker {
        /// Expected broker.
        expected: String,
        /// Broker in the certificate.
        found: String,
    },
    /// The certificate is not for the dialled host.
    #[error("its certificate is not for the host '{0}'")]
    Host(String),
}

/// An operation that the broker's policy has refused. The session stays open.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct Denied {
    /// `Read` for a subscription, `Write` for a publish.
    pub access: Access,
    /// The subject or filter, as this client wrote it.
    pub subject: String,
    /// Reason code from `docs/reference/deny-reasons.md`.
    pub code: String,
    /// Text of the refusal.
    pub text: String,
    /// Time to wait before a retry, if a rate limit caused the refusal.
    pub retry_after: Option<Duration>,
}

impl fmt::Display for Denied {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let access = self.access.as_str();
        let subject = Escaped(self.subject.as_bytes());
        write!(f, "DENY {access} '{subject}' : {} ({})", self.text, self.code)?;
        match self.retry_after {
            Some(pause) => write!(f, "; try again in {} ms", pause.as_millis()),
            None => Ok(()),
        }
    }
}

/// Error of a publish.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PublishError {
    /// The payload exceeds the fabric's limit.
    #[error("the payload of {bytes} bytes is larger than the fabric's {max} bytes")]
    TooLarge {
        /// Size of the payload.
        bytes: usize,
        /// Limit of the fabric.
        max: usize,
    },
    /// The message does not fit into a frame.
    #[error("the message does not fit a frame: {0}")]
    Malformed(String),
    /// The broker refused the message.
    #[error("{0}")]
    Denied(Denied),
    /// The connection was lost before the acknowledgement. The message may have arrived.
    #[error("the connection was lost before the acknowledgement")]
    Disconnected,
    /// The publish timed out while it waited for space in the send buffer, for a connection or for its acknowledgement.
    #[error("timed out")]
    Timeout,
    /// The client is closed.
    #[error("the client is closed")]
    Closed,
}

/// Error of a subscription.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SubscribeError {
    /// The filter or queue group does not fit into a frame, or there are too many subscriptions.
    #[error("the subscription is malformed: {0}")]
    Malformed(String),
    /// The broker refused the subscription.
    #[error("{0}")]
    Denied(Denied),
    /// The broker did not respond in time.
    #[error("the broker did not answer in time")]
    Timeout,
    /// The client is closed.
    #[error("the client is closed")]
    Closed,
}

/// Reason why a request got no reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The subject has no subscriber in the mesh.
    #[error("no service answers on '{0}'")]
    NoResponders(String),
    /// No reply arrived in time.
    #[error("no reply in time")]
    Timeout,
    /// The broker refused the request.
    #[error("{0}")]
    Denied(Denied),
    /// The connection was lost before the reply.
    #[error("the connection was lost before the reply")]
    Disconnected,
    /// The request could not be sent.
    #[error("the request cannot be sent: {0}")]
    Publish(PublishError),
    /// The subscription to the reply subject failed.
    #[error("replies cannot be received: {0}")]
    Subscribe(SubscribeError),
    /// Too many requests are waiting for their replies.
    #[error("too many requests are open")]
    TooMany,
}

/// Error of a flush or a drain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FlushError {
    /// The broker did not respond in time.
    #[error("the broker did not answer in time")]
    Timeout,
    /// The connection was lost.
    #[error("the connection was lost")]
    Disconnected,
    /// The client is closed.
    #[error("the client is closed")]
    Closed,
}

/// Error of an operation on [`crate::Streams`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StreamError {
    /// The request got no response. If it had no responders, either the store is down or no stream stores the subject.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The store refused the request or the message. [`Self::kind`] returns the reason.
    #[error("{description} ({err_code})")]
    Refused {
        /// Error code of the JetStream API.
        err_code: u64,
        /// Text of the error.
        description: String,
    },
    /// The store responded with a status message. [`Self::status_line`] returns its meaning.
    #[error("{text} (status {code})")]
    Status {
        /// Status code, as in HTTP.
        code: u16,
        /// Text of the status.
        text: String,
    },
    /// The acknowledgement refers to an earlier delivery of the message, and not to the latest one.
    #[error("the lease is over: the message was delivered again or deleted")]
    Stale,
    /// The response does not have the format of the JetStream API.
    #[error("the answer does not come from a stream")]
    Malformed,
}

impl StreamError {
    /// Returns true for the errors that a restart of the home or of the client's own broker causes.
    #[must_use]
    pub fn is_outage(&self) -> bool {
        match self {
            Self::Request(RequestError::NoResponders(_) | RequestError::Timeout | RequestError::Disconnected) => true,
            Self::Request(RequestError::Publish(error)) => {
                matches!(error, PublishError::Disconnected | PublishError::Timeout)
            }
            Self::Request(RequestError::Subscribe(error)) => matches!(error, SubscribeError::Timeout),
            _ => self.status_line() == Some(StatusLine::LeadershipChange),
        }
    }
}
