//! Describes which MQTT sessions get a message from the store of persistent sessions instead of directly, and marks the direct copy
//! accordingly.

use glocal_core::hash::fnv1a;
use glocal_core::mqtt::message::Mark;
use glocal_core::mqtt::stored::Takers;
use glocal_core::queue::session::SessionHandle;

use super::Message;

/// Sessions that get a message from session stores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Queued {
    pub(crate) here: Takers,
    pub(crate) elsewhere: Takers,
}

impl Queued {
    pub(crate) fn is_wanted(self) -> bool {
        self != Self::default()
    }

    /// Returns true if the store keeps the message for the sessions of other stores.
    pub(crate) fn is_far(self) -> bool {
        self.elsewhere != Takers::None
    }

    /// Returns the mark for the live copy of a session's message, if it needs one.
    pub(crate) fn mark(self, publisher: &SessionHandle, message: &Message<'_>) -> Option<Mark> {
        let session = publisher.id();
        let numbers = [message.incarnation, session, message.destination.class().index() as u64, message.seq];
        let id = || fnv1a(numbers.into_iter().flat_map(u64::to_le_bytes));
        self.is_far().then(|| Mark { takers: self.elsewhere, session, id: id() })
    }
}
