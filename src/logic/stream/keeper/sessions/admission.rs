//! Refuses the publishes that a store could not keep. Such a refusal concerns one publisher, and spares the others.
//!
//! A site never drops an acknowledged message from its queue for the home. It refuses new messages while that queue is
//! full, beginning with those of the publishers that have the most data in it.

use std::collections::BTreeMap;
use std::sync::Arc;

use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::mqtt::message::Message;
use glocal_core::mqtt::stored::{Publish, StoredReceivers};
use glocal_core::time::Time;

use super::authors::author_of;
use super::clients::{PACKET_ID_BYTES, UNCHECKED_PACKET_IDS_MAX, no_memory};
use super::entry::DemandLevel;
use super::filters::Demand;
use super::queues::Amount;
use super::{Number, Sessions};
use crate::keeper::Keeper;
use crate::keeper::bounds::ledger::{AccountId, Resource};

/// Time for which a refusal is remembered, in milliseconds. No publish waits longer for its response.
const GAP_MS_MAX: u64 = 60_000;
/// The limit of the queue for the home, divided by this number, is reserved for the smaller publishers.
const RESERVE_DIVISOR: u64 = 8;

/// The last refusal of each MQTT session, with the time of its publish. Publishes that the client had already sent by
/// then are refused, too, so that they do not overtake the retransmission.
#[derive(Debug, Default)]
pub(super) struct Gaps {
    by_key: BTreeMap<Arc<str>, (Time, ApiError)>,
    /// Earliest time of the next removal of old entries.
    sweeps_at: Time,
}

impl Gaps {
    fn check(&self, publish: &Publish) -> Result<(), ApiError> {
        match publish.key.as_ref().and_then(|key| self.by_key.get(key)) {
            Some((at, error)) if publish.follows_since.is_some_and(|since| since <= *at) => Err(error.clone()),
            _ => Ok(()),
        }
    }

    fn add(&mut self, publish: &Publish, error: &ApiError) {
        let now = publish.sent_at;
        if now >= self.sweeps_at {
            self.by_key.retain(|_, (at, _)| now < at.plus_millis(GAP_MS_MAX));
            self.sweeps_at = now.plus_millis(GAP_MS_MAX);
        }
        if let Some(key) = &publish.key {
            self.by_key.insert(Arc::clone(key), (now, error.clone()));
        }
    }
}

impl Sessions {
    /// Checks that the store has capacity for a publish. `is_awaited` is true if the publisher learns of a refusal.
    pub(super) fn admit_publish(
        &mut self,
        keeper: &mut Keeper,
        publish: &Publish,
        is_awaited: bool,
    ) -> Result<(), ApiError> {
        self.gaps.check(publish)?;
        let error = if is_awaited && self.overfills_home_queue(keeper, publish) {
            ApiError::new(
                ErrorKind::ResourceLimits,
                "the queue for the home is full: restore the link, or raise queues_percent",
            )
        } else if !self.admit_packet_id(keeper, publish) {
            no_memory()
        } else {
            return Ok(());
        };
        self.gaps.add(publish, &error);
        Err(error)
    }

    /// Returns false if there is no memory for the packet id of a QoS 2 publish.
    fn admit_packet_id(&mut self, keeper: &mut Keeper, publish: &Publish) -> bool {
        let Some((open, key)) = publish.packet_id.zip(publish.key.as_ref()) else { return true };
        let Some(client) = self.by_key.get(key).and_then(|number| self.clients.get(number)) else { return true };
        let needs_capacity =
            client.packet_ids.len() >= UNCHECKED_PACKET_IDS_MAX && client.unreleased(open.id).is_none();
        !needs_capacity || self.admit(keeper, client.account, PACKET_ID_BYTES)
    }

    /// Returns true if the home must get a message with QoS 1 or 2, and its queue is full for the publisher.
    fn overfills_home_queue(&self, keeper: &mut Keeper, publish: &Publish) -> bool {
        let Some(home) = self.home_queue(keeper) else { return false };
        let Some(message) = Message::decode(&publish.message).filter(|message| message.qos > 0) else { return false };
        if !self.is_full_for(keeper, home, publish.message.len(), || author_of(&message, keeper.tenant_name())) {
            return false;
        }
        let is_for_home =
            |share| self.member_for(keeper, share, message.name, 0).is_some_and(|member| member.number == home);
        let needed = match publish.elsewhere {
            _ if publish.jobs.iter().copied().any(is_for_home) => return true,
            StoredReceivers::None => return false,
            StoredReceivers::Persistent => DemandLevel::Persistent,
            StoredReceivers::All => DemandLevel::Reliable,
        };
        let wants = |demands: &[Demand]| demands.iter().any(|demand| demand.want >= needed);
        let mut is_wanted = wants(self.assumed_for_hidden(message.name));
        self.filters.find(message.name, |holders| is_wanted |= wants(&holders.peers));
        is_wanted
    }

    /// At a site, returns the number of the queue for the home.
    pub(super) fn home_queue(&self, keeper: &Keeper) -> Option<Number> {
        keeper.site().and_then(|_| self.peer_number(None))
    }

    /// Returns true if `number` is a site's queue for the home, and has no capacity for an entry of this size and
    /// author.
    ///
    /// That queue and the clients' queues may each use what the others leave of the limit for all queues, and at least
    /// half of it. Small authors may use the whole limit, because the clients' queues can grow after the large authors
    /// have taken their part.
    pub(super) fn is_full_for(
        &self,
        keeper: &Keeper,
        number: Number,
        entry_bytes: usize,
        author: impl FnOnce() -> AccountId,
    ) -> bool {
        let Some(queue) = self.queues.get(number).filter(|_| keeper.site().is_some()) else { return false };
        let bytes_max = self.queues_bytes_max(keeper);
        let others_bytes = keeper.ledger.total(Resource::Queued).saturating_sub(queue.size.bytes);
        let bytes = bytes_max - others_bytes.min(bytes_max / 2);
        let new_bytes = queue.size.bytes + entry_bytes as u64;
        if new_bytes <= bytes - bytes / RESERVE_DIVISOR || queue.size.messages == 0 {
            return false;
        }
        let counted = queue.authors.as_ref().filter(|authors| authors.uncounted.is_empty());
        new_bytes > bytes_max
            || counted.is_some_and(|authors| authors.is_large(author(), Amount { bytes, ..Amount::UNLIMITED }))
    }
}
