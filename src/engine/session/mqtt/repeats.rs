//! Recognises *repeats*: MQTT publishes that a client retransmits because it has got no acknowledgement. A repeat does only the steps that
//! the first attempt has not done.
//!
//! A publish is a repeat if it has the packet id and the fingerprint of an unanswered one, and the DUP flag. Within one session,
//! QoS 2 needs no flag. In doubt a message is new, because a duplicate does less harm than a loss.

use glocal_core::time::Time;
use glocal_wire::mqtt::{Connect, Publish, Version};

use super::answers::Sent;
use super::state::{Returning, State};
use crate::shared::devices::SessionKey;

/// Number of bytes at each end of a payload that its fingerprint covers.
const END_BYTES: usize = 256;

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
        let may_repeat = self.peer.version == Version::V3 || self.peer.is_persistent() || is_duplicate;
        let fingerprint = if may_repeat { fingerprint(publish) } else { 0 };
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

/// Returns a hash of a message that is never 0. It is quick rather than strong: a client can only confuse its own messages.
fn fingerprint(publish: &Publish<'_>) -> u64 {
    const FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;
    let mix = |hash: u64, word: u64| (hash ^ word).wrapping_mul(FACTOR).rotate_left(29);
    let add = |hash, bytes: &[u8]| {
        let (words, rest) = bytes.as_chunks();
        let last = rest.iter().fold(1, |word, byte| word << 8 | u64::from(*byte));
        words.iter().map(|word| u64::from_le_bytes(*word)).chain([last]).fold(hash, mix)
    };
    let Publish { topic, payload, qos, retain, .. } = *publish;
    let (start, rest) = payload.split_at(payload.len().min(END_BYTES));
    let end = rest.get(rest.len().saturating_sub(END_BYTES)..).unwrap_or_default();
    let facts = (payload.len() as u64) << 3 | (qos as u64) << 1 | u64::from(retain);
    [topic.as_bytes(), start, end].into_iter().fold(mix(0, facts), add).max(1)
}
