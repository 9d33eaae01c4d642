//! Describes which MQTT sessions get a message from the store of persistent sessions instead of directly, and marks the
//! direct copy accordingly.

use glocal_core::hash::fnv1a;
use glocal_core::mqtt::message::{Mark, mark_of};
use glocal_core::mqtt::stored::StoredReceivers;
use glocal_core::queue::session::SessionHandle;

use super::Message;

/// Sessions that get a message from session stores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Queued {
    pub(crate) here: StoredReceivers,
    pub(crate) elsewhere: StoredReceivers,
    /// True if a persistent member of a shared subscription may get the message.
    pub(crate) has_jobs: bool,
    /// [`Mark::id`], or 0 while the message has none.
    pub(crate) id: u64,
}

/// Copies of a message that stores were given.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Copies {
    /// True if the tenant's home or a site was given a copy.
    pub(crate) is_at_home: bool,
    /// True if the home has got that copy only because this broker's list of its filters is not in sync. No known
    /// stream has the name.
    pub(crate) is_speculative: bool,
    /// Receivers of the copy that the session store was given.
    pub(crate) queued: Option<Queued>,
}

impl Queued {
    pub(crate) const NOBODY: Self =
        Self { here: StoredReceivers::None, elsewhere: StoredReceivers::None, has_jobs: false, id: 0 };

    pub(crate) fn is_wanted(self) -> bool {
        self.here != StoredReceivers::None || self.is_for_other_stores() || self.has_jobs
    }

    /// Returns true if the store keeps the message for the sessions of other stores.
    pub(crate) fn is_for_other_stores(self) -> bool {
        self.elsewhere != StoredReceivers::None
    }

    /// Adds the id, if the message needs a mark. A duplicate keeps the id of its first attempt.
    pub(crate) fn with_id(self, publisher: &SessionHandle, message: &Message<'_>) -> Self {
        if self.id != 0 || !self.is_for_other_stores() {
            return self;
        }
        let numbers = [message.incarnation, publisher.id(), message.destination.class().index() as u64];
        let first = fnv1a(numbers.into_iter().flat_map(u64::to_le_bytes));
        // Consecutive ids cost fewer bytes than unrelated ones, in a packed batch and on a metered edge.
        Self { id: first.wrapping_add(message.seq), ..self }
    }

    /// Returns the mark for the live copy of a session's message, if it needs one.
    pub(crate) fn mark(self, publisher: &SessionHandle) -> Option<Mark> {
        if !self.is_for_other_stores() {
            return None;
        }
        Some(Mark { receivers: self.elsewhere, session: publisher.id(), id: self.id })
    }
}

/// Returns the sessions here that get a message from a store, according to its mark.
#[inline]
pub(crate) fn marked_receivers(message: &Message<'_>) -> StoredReceivers {
    if message.headers.is_empty() {
        return StoredReceivers::None;
    }
    let sender = message.sender;
    match mark_of(message.headers) {
        // The broker's own messages have no session, which the number 0 stands for.
        Some(Mark { receivers: takers, session: 0, .. }) if sender.is_nameless() => takers,
        // The mark of a publisher here is for other brokers.
        Some(Mark { receivers: takers, session, .. })
            if session == sender.info.session && !sender.is_session(session) =>
        {
            takers
        }
        _ => StoredReceivers::None,
    }
}
