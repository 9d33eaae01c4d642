//! Builds and parses the reply subjects of an MQTT session's requests to a message store. The subject tells which
//! request a response belongs to.
//!
//! Publishes of other protocols use them, too, while they wait for the store of MQTT sessions.

use glocal_core::mqtt::REPLY_PREFIX;

/// Number of the publish of a will. Other brokers confirm it, but no stream responds to it.
pub(crate) const WILL_NUMBER: u64 = u64::MAX;

/// Request whose response a session awaits: from the store of streams, or from the *session store*, which queues
/// messages for persistent MQTT sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PendingRequest {
    /// The publish with this number waits until a stream has stored it.
    Commit(u64),
    /// The publish with this number waits for the commit of its entries in the session store.
    Queued(u64),
    /// The same for a publish that later ones must not overtake. With 0, it has no acknowledgement.
    Ordered(u64),
    /// The connection with this number opens its stored session. The store responds to this subject only if it refuses.
    Open(u64),
    /// A publish of another protocol waits for the session store. [This number](crate::shared::commits) identifies it.
    Ticket(u64),
}

impl PendingRequest {
    pub(crate) fn reply_subject(self) -> String {
        let (kind, number) = match self {
            Self::Commit(number) => ('c', number),
            Self::Queued(number) => ('q', number),
            Self::Ordered(number) => ('a', number),
            Self::Open(number) => ('o', number),
            Self::Ticket(number) => ('t', number),
        };
        format!("{REPLY_PREFIX}{kind}{number}")
    }

    /// Reads the rest of a reply subject after [`REPLY_PREFIX`].
    pub(crate) fn parse(key: &str) -> Option<Self> {
        let (kind, number) = key.split_at_checked(1)?;
        let number = number.parse().ok()?;
        match kind {
            "c" => Some(Self::Commit(number)),
            "q" => Some(Self::Queued(number)),
            "a" => Some(Self::Ordered(number)),
            "o" => Some(Self::Open(number)),
            "t" => Some(Self::Ticket(number)),
            _ => None,
        }
    }
}
