//! Recognises *repeats*: MQTT publishes that a client retransmits because it has got no acknowledgement. A repeat does
//! only the steps that the first attempt has not done.
//!
//! A publish is a repeat if it has the packet id and the [fingerprint](Publish::fingerprint) of an unanswered or
//! unreleased one, and the DUP flag. QoS 2 needs no flag while its session is in memory. In doubt a message is new,
//! because a duplicate does less harm than a loss.

use glocal_core::time::Time;
use glocal_wire::mqtt::{Connect, Publish, Qos, Version};

use super::answers::Sent;
use super::state::{Returning, State};
use crate::shared::devices::SessionKey;

impl State {
    /// Looks for the publishes that an earlier session of the client has left.
    pub(super) fn expect_repeats(&mut self, connect: &Connect<'_>, now: Time) {
        self.returning = (connect.version == Version::V3).then(|| {
            let own = self
                .registration
                .as_ref()
                .filter(|_| !connect.client_id.is_empty())
                .map(|registration| registration.key.clone());
            let key = own.unwrap_or_else(|| SessionKey::new(&self.identity.principal, ""));
            Returning { is_known: self.identity.shared.repeats.knows(self.client.tenant(), &key, now), key }
        });
    }

    /// Returns the facts of a publish with QoS 1 or 2 by which its repeat is known.
    pub(super) fn sent(&self, publish: &Publish<'_>, now: Time) -> Sent {
        let Publish { id, qos, is_duplicate, .. } = *publish;
        let may_repeat = self.terms.version == Version::V3 || self.terms.is_persistent() || is_duplicate;
        let fingerprint = if may_repeat || qos == Qos::Two { publish.fingerprint() } else { 0 };
        // A new message ends the memory of an equal one, so that its own repeat is not taken for that of the old one.
        let known = self.returning.as_ref().filter(|returning| returning.is_known);
        let take = |key| self.identity.shared.repeats.take(self.client.tenant(), key, (id, fingerprint), now);
        let done = known.and_then(|returning| take(&returning.key)).filter(|_| is_duplicate);
        Sent { id, qos, is_duplicate, fingerprint, done }
    }

    /// Leaves the unanswered publishes for the client's next session, if a refusal has ended this one.
    pub(super) fn leave_repeats(&mut self, now: Time) {
        if let Some(Returning { key, .. }) = self.returning.as_ref().filter(|_| self.answers.has_refused()) {
            self.identity.shared.repeats.leave(self.client.tenant(), key, self.answers.take_unanswered(), now);
        }
    }
}
