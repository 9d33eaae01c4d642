//! Implements JetStream's priority groups: rules by which a consumer chooses among its waiting pull requests.
//!
//! A *pin* reserves all messages of a consumer for one worker. Pins are not stored. After a restart of the home, the
//! pinned worker gets the status 423, and all workers compete again.

use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::time::Time;
use serde_json::{Value, json};

use super::consumer::Consumer;
use super::flow::Flow;
use super::host::{Consumers, Parts};
use super::pull::Pull;
use crate::clock::format_rfc3339;
use crate::config::{PriorityPolicy, is_group_name};
use crate::keeper::requests::answers::merged;
use crate::keeper::{ConsumerId, Owner};

/// Header of a delivery with the pin id that the worker must include in further pulls.
pub(in crate::keeper) const PIN_HEADER: &str = "Nats-Pin-Id";

/// Priority parameters of a pull. Each priority policy uses some of them.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::keeper) struct PullPriority {
    pub(in crate::keeper) min_pending: u64,
    pub(in crate::keeper) min_ack_pending: u64,
    pub(in crate::keeper) priority: u64,
    pub(in crate::keeper) pin: Option<u64>,
}

/// Reservation of all messages of a consumer for one worker.
#[derive(Clone, Copy, Debug)]
pub(in crate::keeper) struct Pin {
    id: u64,
    since_ns: u64,
    pub(in crate::keeper) until: Time,
}

/// Result of [`Consumer::choose_pull`]. Numbers are positions in the queue.
#[derive(Clone, Copy, Debug)]
pub(in crate::keeper) enum Choice {
    Serve(usize),
    /// This pull names a pin that is no longer valid.
    Reject(usize),
    /// The eligible pulls wait for credit, or for a congested broker.
    Blocked,
    /// No pull is eligible for a message now.
    Nobody,
}

impl Consumer {
    /// Chooses the pull for the next message.
    pub(in crate::keeper) fn choose_pull(&self, flow: &Flow) -> Choice {
        let policy = self.row.config.priority_policy;
        let pin = self.pin.as_ref().map(|pin| pin.id);
        let pulls = || self.pulls.queue.iter().enumerate();
        if policy == PriorityPolicy::PinnedClient
            && let Some((index, _)) = pulls().find(|(_, pull)| pull.standing.pin.is_some() && pull.standing.pin != pin)
        {
            return Choice::Reject(index);
        }
        let is_entitled = |pull: &Pull| match policy {
            PriorityPolicy::None | PriorityPolicy::Prioritized => true,
            PriorityPolicy::Overflow => self.meets_overflow_threshold(pull.standing),
            PriorityPolicy::PinnedClient => pull.standing.pin == pin,
        };
        let mut ready = pulls().filter(|(_, pull)| is_entitled(pull) && flow.admits(pull));
        let first = match policy {
            PriorityPolicy::Prioritized => ready.min_by_key(|(_, pull)| pull.standing.priority),
            _ => ready.next(),
        };
        match first {
            Some((index, _)) => Choice::Serve(index),
            None if pulls().any(|(_, pull)| is_entitled(pull)) => Choice::Blocked,
            None => Choice::Nobody,
        }
    }

    /// Returns true if the backlog has reached one of a pull's thresholds, or if the pull sets none. A threshold of 0
    /// is not set.
    fn meets_overflow_threshold(&self, PullPriority { min_pending, min_ack_pending, .. }: PullPriority) -> bool {
        let is_unconditional = min_pending == 0 && min_ack_pending == 0;
        is_unconditional
            || (1..=self.pending()).contains(&min_pending)
            || (1..=self.unacknowledged()).contains(&min_ack_pending)
    }

    /// Extends the pin for a new pull of its worker. Returns false if the pull names another pin.
    pub(in crate::keeper) fn renew_pin(&mut self, priority: PullPriority, now: Time) -> bool {
        let until = self.pin_end(now);
        let (Some(pin), Some(named)) = (&mut self.pin, priority.pin) else { return true };
        if pin.id == named {
            pin.until = until;
        }
        pin.id == named
    }

    fn pin_end(&self, now: Time) -> Time {
        now.plus_micros(self.row.config.priority_timeout.unsigned_abs() / 1000)
    }

    /// Returns the value of `priority_groups` in the consumer's info. All groups of a consumer share one pin.
    pub(in crate::keeper) fn groups_info(&self) -> Option<Value> {
        let pin = self.pin.as_deref();
        let state = json!({
            "pinned_client_id": pin.map(|pin| pin_text(pin.id)),
            "pinned_ts": format_rfc3339(pin.map_or(0, |pin| pin.since_ns)),
        });
        Some(json!([merged(json!({ "group": self.row.config.priority_groups.first()? }), state)]))
    }
}

impl Consumers<'_> {
    /// Returns the pin id for a consumer's next delivery. A new id takes effect only with [`Self::pin`].
    pub(super) fn next_pin(&self, consumer: &Consumer) -> Option<u64> {
        if consumer.row.config.priority_policy != PriorityPolicy::PinnedClient {
            return None;
        }
        if let Some(pin) = &consumer.pin {
            return Some(pin.id);
        }
        // The id 0 is reserved for pulls with an invalid id.
        let hash = self.catalog().hash(format!(" {} {}", self.clock().ns, self.catalog().tenant.delivered));
        Some(hash.high.max(1))
    }

    /// Pins the worker of the first pull, which has received a message with this pin id.
    pub(super) fn pin(&mut self, id: ConsumerId, pin: u64) -> Result<(), ApiError> {
        let Parts { catalog, clock, now, .. } = self.parts();
        let consumer = catalog.consumer_mut(id)?;
        if consumer.pin.is_some() {
            return Ok(());
        }
        consumer.pin = Some(Box::new(Pin { id: pin, since_ns: clock.ns, until: consumer.pin_end(now) }));
        if let Some(pull) = consumer.pulls.queue.front_mut() {
            pull.standing.pin = Some(pin);
        }
        let details = json!({ "group": consumer.row.config.priority_groups.first(), "pinned_id": pin_text(pin) });
        self.advise_about_consumer(id, "PINNED", "consumer_group_pinned", details)
    }

    /// Removes the pin of a worker that has not pulled in time.
    pub(super) fn expire_pin(&mut self, id: ConsumerId) -> Result<(), ApiError> {
        let has_expired = self.catalog().consumer(id)?.pin.as_ref().is_some_and(|pin| pin.until <= self.now());
        if has_expired { self.unpin(id, "timeout") } else { Ok(()) }
    }

    /// Handles `CONSUMER.UNPIN`.
    pub(in crate::keeper) fn unpin_on_request(&mut self, id: ConsumerId, group: &str) -> Result<Value, ApiError> {
        if !is_group_name(group) {
            return Err(ErrorKind::InvalidGroupName.into());
        }
        if !self.catalog().consumer(id)?.row.config.priority_groups.iter().any(|known| known == group) {
            return Err(ErrorKind::UnknownGroup.into());
        }
        self.unpin(id, "admin")?;
        self.wake(Owner::Consumer(id), self.now());
        Ok(json!({}))
    }

    fn unpin(&mut self, id: ConsumerId, reason: &str) -> Result<(), ApiError> {
        let consumer = self.catalog_mut().consumer_mut(id)?;
        consumer.pin = None;
        let details = json!({ "group": consumer.row.config.priority_groups.first(), "reason": reason });
        self.advise_about_consumer(id, "UNPINNED", "consumer_group_unpinned", details)
    }
}

pub(in crate::keeper) fn pin_text(id: u64) -> String {
    format!("{id:016x}")
}
