//! Events of a client session, such as a connect, a disconnect or a refused operation. The broker publishes them to the
//! session's tenant as *advisories*.

/// Event of a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The session was opened.
    Connect,
    /// The session has closed.
    Disconnect {
        /// Reason for closing.
        reason: String,
    },
    /// An operation was refused.
    Denied {
        /// `read` or `write`.
        access: &'static str,
        /// Subject as the client wrote it, possibly truncated.
        subject: String,
        /// Code from the catalogue of deny reasons.
        code: &'static str,
    },
    /// The session reads more slowly than messages arrive for it.
    SlowConsumer {
        /// Number of messages that the session has lost so far for this reason.
        dropped: u64,
    },
}

impl Event {
    pub(super) const fn token(&self) -> &'static str {
        match self {
            Self::Connect => "connect",
            Self::Disconnect { .. } => "disconnect",
            Self::Denied { .. } => "denied",
            Self::SlowConsumer { .. } => "slow-consumer",
        }
    }
}
