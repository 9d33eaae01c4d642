//! Defines the errors that stop a migration from a NATS server.

use std::io;

use glocal_client::{ErrorKind, StreamError};

/// Failure of a migration. No stream is open to clients unless it is complete.
#[derive(Debug, thiserror::Error)]
pub enum MigrateError {
    /// The connection to the server has failed.
    #[error("no connection to the NATS server")]
    Connection(#[from] io::Error),
    /// The server's certificate is refused, or the server refuses ours.
    #[error("TLS with the NATS server has failed")]
    Tls(#[source] io::Error),
    /// TLS was requested, but the server does not offer it.
    #[error("the NATS server offers no TLS")]
    NoTls,
    /// The server accepts the connection, but sends no INFO.
    #[error("the NATS server sends no greeting")]
    NoGreeting,
    /// The server has not responded, or has lost its position in a stream.
    #[error("the NATS server {0}")]
    Interrupted(&'static str),
    /// The server has terminated a pull with this status.
    #[error("the NATS server has ended the reading of a stream: {0}")]
    PullEnded(String),
    /// The server sends more than the command keeps in memory.
    #[error("the NATS server sends {what} of more than {limit} {unit}")]
    TooLong {
        /// Kind of the response, with its article.
        what: &'static str,
        /// The exceeded limit.
        limit: usize,
        /// Unit of the limit.
        unit: &'static str,
    },
    /// Every method of reading the stream could close the link between two servers.
    #[error(
        "stream {stream} is on another NATS server, and may have a message that this one would answer by closing their link: \
         its max_payload is {payload_bytes_max} bytes"
    )]
    TooLargeForLink {
        /// Name of the stream.
        stream: String,
        /// Limit of the server that the command has dialled.
        payload_bytes_max: u64,
    },
    /// The other server stopped responding during a get, perhaps because a message exceeds the stated maximum size.
    #[error(
        "the NATS server with stream {0} has stopped answering, perhaps because a message was too large for its link"
    )]
    LinkLost(String),
    /// The server refuses the login.
    #[error("the NATS server refuses the login: {0}")]
    Login(String),
    /// The server refuses an operation, mostly for lack of a permission.
    #[error("the NATS server refuses: {0}")]
    Refused(String),
    /// The account has no JetStream, or the domain is wrong.
    #[error("no JetStream answers in this account of the NATS server")]
    NoJetStream,
    /// The server's JetStream API has responded with an error.
    #[error("the NATS server answers '{description}' to {request}")]
    Api {
        /// Subject of the request, without its prefix.
        request: String,
        /// Class of the error, as an HTTP status.
        code: u16,
        /// Kind of the error, if Glocal knows it.
        kind: Option<ErrorKind>,
        /// Text of the server.
        description: String,
    },
    /// The server's response does not have the format of a nats-server.
    #[error("this is no NATS server, or one before 2.9: {0} is malformed")]
    Malformed(&'static str),
    /// The selection names a stream that the account lacks.
    #[error("the account has no stream '{0}'")]
    UnknownStream(String),
    /// The tenant's store refused a request, or did not respond.
    #[error("{about}")]
    Store {
        /// Stream or consumer of the request.
        about: String,
        /// The store's error.
        source: Box<StreamError>,
    },
    /// A message is outside Glocal's limits.
    #[error("message {seq} of stream {stream} {flaw}")]
    Message {
        /// Name of the stream.
        stream: String,
        /// Sequence of the message.
        seq: u64,
        /// The exceeded limit.
        flaw: String,
    },
    /// Clients of the server still publish or consume.
    #[error("clients still use {}, so no stream was opened", .0.join(", "))]
    InUse(Vec<String>),
    /// Both sides differ although the server's stream does not change.
    #[error("stream {stream} differs: the NATS server has {there}, and its copy has {here}")]
    Differs {
        /// Name of the stream.
        stream: String,
        /// State on the server.
        there: String,
        /// State in the tenant.
        here: String,
    },
}

impl MigrateError {
    /// Returns true if the same call may succeed after a pause.
    #[must_use]
    pub fn is_outage(&self) -> bool {
        match self {
            Self::Connection(_) | Self::NoGreeting | Self::Interrupted(_) | Self::PullEnded(_) | Self::NoJetStream => {
                true
            }
            // A stream that was deleted on the server is no longer in the next list.
            Self::Api { code, kind, .. } => *code == 503 || *kind == Some(ErrorKind::StreamNotFound),
            Self::Store { source, .. } => source.is_outage() || source.kind() == Some(ErrorKind::Unavailable),
            _ => false,
        }
    }
}
