//! Authorises the retained and queued messages of MQTT sessions. These messages wait in the store, so the permissions
//! are checked again when they are passed on or delivered.

use glocal_core::home::may_be_stored;
use glocal_core::jetstream::ApiError;
use glocal_core::mqtt::message::Message;
use glocal_core::mqtt::name_for_rules;
use glocal_core::time::UnixTime;

use super::{Admission, Locked, Payment, headers};
use crate::config::parse_literal_subject;
use crate::keeper::{Keeper, StepError, StreamId};
use crate::rows::Stored;

impl Keeper {
    /// Admits a retained message. Its publisher has been checked by the publisher's broker, or by
    /// [`Self::author_may_publish`].
    pub(in crate::keeper) fn admit_retained(stream: StreamId, message: Stored) -> Result<Admission, ApiError> {
        // Inbox subjects must not be stored, because readers of stored messages are not checked for inbox ownership.
        if !parse_literal_subject(name_for_rules(&message.subject)).is_some_and(may_be_stored) {
            return Err(ApiError::not_permitted());
        }
        let message = Stored { headers: headers::of_client(&message.headers), ..message };
        Ok(Admission::new(stream, message, Payment::ByOperation))
    }

    /// Opens a retained message for the session store. It reaches a client only after [`Self::may_receive`].
    pub(in crate::keeper) fn read_for_sessions(
        &mut self,
        stream: StreamId,
        seq: u64,
        ahead: u64,
    ) -> Result<Stored, StepError> {
        self.message(stream, seq, ahead).map(|Locked(message)| message)
    }

    /// Returns true if the author of a message that was published at the time `ns` could publish it now,
    /// apart from a routine revocation.
    pub(in crate::keeper) fn author_may_publish(&self, message: &Message<'_>, ns: u64) -> bool {
        let published = UnixTime::of_millis(ns / 1_000_000);
        self.gate.store.as_ref().is_some_and(|store| store.may_have_published(message, published))
    }

    /// Returns true if a revocation withdraws a message that this store has accepted at the time `ns`. A later change
    /// of the rules does not, because the message was permitted and acknowledged.
    pub(in crate::keeper) fn is_withdrawn(&self, message: &Message<'_>, ns: u64) -> bool {
        let published = UnixTime::of_millis(ns / 1_000_000);
        self.gate.store.as_ref().is_none_or(|store| store.is_from_thief(message, published))
    }

    /// Returns true if the client with this credential may read a subject.
    pub(in crate::keeper) fn may_receive(&self, credential: &[u8], name: &str) -> bool {
        self.gate.store.as_ref().is_some_and(|store| store.may_receive(credential, name))
    }

    /// Returns true if a revocation ends the session of this credential. The successor of a replaced device resumes the
    /// session, and gets its queued messages.
    pub(in crate::keeper) fn loses_session(&self, credential: &[u8]) -> bool {
        self.is_revoked(credential) && !self.gate.store.as_ref().is_some_and(|store| store.is_replaced(credential))
    }

    /// Returns true if the certificate of a credential is revoked.
    pub(in crate::keeper) fn is_revoked(&self, credential: &[u8]) -> bool {
        self.gate.store.as_ref().is_some_and(|store| store.is_revoked(credential))
    }
}
