//! Recognises *repeats*: MQTT publishes that a client retransmits because it has received no acknowledgement. For a
//! retransmission, the broker performs only the steps that the first attempt did not complete.
//!
//! A publish is a retransmission if it has the DUP flag, and the packet id and [fingerprint](Publish::fingerprint) of
//! an unacknowledged or unreleased publish. QoS 2 needs no flag while its session is in memory. If in doubt, the broker
//! treats a message as new, because a duplicate does less harm than a loss.

use glocal_core::time::Time;
use glocal_wire::mqtt::{Connect, Publish, Qos, Version};

use super::answers::Sent;
use super::state::{Returning, State};
use crate::shared::devices::SessionKey;

impl State {
    /// Checks whether an earlier session of an MQTT 3.1.1 client has left unacknowledged publishes.
    pub(super) fn expect_retransmissions(&mut self, connect: &Connect<'_>, now: Time) {
        if connect.version != Version::V3 {
            self.returning = None;
            return;
        }
        let key = match &self.registration {
            Some(registration) if !connect.client_id.is_empty() => registration.key.clone(),
            _ => SessionKey::new(&self.identity.principal, ""),
        };
        let is_known = self.identity.shared.repeats.has_records(self.client.tenant(), &key, now);
        self.returning = Some(Returning { has_records: is_known, key });
    }

    /// Returns the fields of a QoS 1 or 2 publish by which a retransmission is recognised.
    pub(super) fn sent(&self, publish: &Publish<'_>, now: Time) -> Sent {
        let Publish { id, qos, is_duplicate, .. } = *publish;
        let may_retransmit = self.options.version == Version::V3 || self.options.is_persistent() || is_duplicate;
        let fingerprint = if may_retransmit || qos == Qos::Two { publish.fingerprint() } else { 0 };
        let mut done = None;
        if let Some(returning) = &self.returning
            && returning.has_records
        {
            // A new message also removes the record of an equal earlier one. Otherwise its retransmission would be
            // mistaken for a retransmission of the earlier message.
            let earlier =
                self.identity.shared.repeats.take(self.client.tenant(), &returning.key, (id, fingerprint), now);
            if is_duplicate {
                done = earlier;
            }
        }
        Sent { id, qos, is_duplicate, fingerprint, done }
    }

    /// Saves the unacknowledged publishes for the client's next session, if this session was closed by a refusal.
    pub(super) fn save_unacknowledged(&mut self, now: Time) {
        if let Some(Returning { key, .. }) = &self.returning
            && self.answers.has_refused()
        {
            self.identity.shared.repeats.record(self.client.tenant(), key, self.answers.take_unanswered(), now);
        }
    }
}
