//! Builds and parses the reply subjects of *calls*: requests that a client sends to another tenant under a grant.
//!
//! The caller's broker replaces the reply subject by `_INBOX.$grant.<region>.<agent>.<ticket>`, a subject of the
//! granting tenant, the *owner*. The subject names the caller's broker, so no other broker has to store a return route,
//! and a flood of calls uses up none of the owner's reply routes.

use crate::name::NodeId;

const PREFIX: &str = "_INBOX.$grant.";

/// Unpredictable number of one call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(pub u128);

/// Parsed reply subject of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplySubject {
    /// Broker of the caller.
    pub broker: NodeId,
    /// Ticket of the call at that broker.
    pub ticket: Ticket,
}

/// Returns true if a subject is reserved for responses to calls.
#[inline]
#[must_use]
pub fn is_reply_subject(name: &str) -> bool {
    name.starts_with(PREFIX)
}

impl ReplySubject {
    /// Parses a raw name. Returns `None` if it is not the reply subject of a call.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        let (broker, ticket) = name.strip_prefix(PREFIX)?.rsplit_once('.')?;
        let broker = NodeId::parse(&broker.replacen('.', "/", 1)).ok()?;
        Some(Self { broker, ticket: Ticket(u128::from_str_radix(ticket, 16).ok()?) })
    }
}

impl std::fmt::Display for ReplySubject {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{PREFIX}{}.{}.{:032x}", self.broker.region(), self.broker.agent(), self.ticket.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::node;

    #[test]
    fn a_name_leads_back_to_its_broker() {
        let name = ReplySubject { broker: node("region-a/a"), ticket: Ticket(255) };
        assert_eq!(name.to_string(), "_INBOX.$grant.region-a.a.000000000000000000000000000000ff");
        assert_eq!(ReplySubject::parse(&name.to_string()), Some(name));
        for text in ["_INBOX.region-a.a.ff", "_INBOX.$grant.a.ff", "_INBOX.$grant.r.a.b.ff", "_INBOX.$grant.r.a.x"] {
            assert_eq!(ReplySubject::parse(text), None, "{text}");
        }
    }
}
