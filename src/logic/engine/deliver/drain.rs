//! Graceful shutdown: decides when a stopping broker has forwarded the messages that it has accepted.
//!
//! Only the origin of a `ctrl` or `bulk` message can retransmit it. So the broker must stay until reachable targets
//! have acknowledged its own messages. It also stays until its edges have sent the frames that were queued when the
//! drain began.

use std::collections::BTreeMap;

use glocal_core::keys::TenantKey;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::name::{NodeId, TenantId};
use glocal_core::time::Time;

use crate::shared::Shared;

/// State of a drain during shutdown.
#[derive(Clone, Copy, Debug)]
pub struct Drain {
    /// The drain waits for messages that were accepted until this time. The broker still relays and replicates, so a
    /// wait for later messages might never end.
    cutoff: Time,
    /// True before the first count, and if the last count has found deferred messages.
    has_deferred: bool,
}

/// Messages of one tenant that a broker has not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unacknowledged {
    /// The tenant.
    pub tenant: TenantId,
    /// The broker.
    pub target: NodeId,
    /// Number of the messages.
    pub messages: usize,
    /// True if a route leads to the broker.
    pub is_reachable: bool,
}

impl Drain {
    /// Begins to wait for the messages that were accepted until `now`.
    #[must_use]
    pub const fn begin(now: Time) -> Self {
        Self { cutoff: now, has_deferred: true }
    }

    /// Returns true if nothing is left that a longer wait could deliver.
    pub fn is_done(&mut self, shared: &Shared, now: Time) -> bool {
        let is_awaited = self.unacknowledged(shared, now).iter().any(|left| left.is_reachable);
        let links = shared.links();
        let mut working = links.iter().filter(|link| link.edge().is_up() && !link.is_silent());
        !is_awaited && !working.any(|link| link.inbox().with(|lanes| lanes.has_unsent_from(self.cutoff)))
    }

    /// Returns the messages that would be lost if the broker stopped now, by tenant and target.
    pub fn unacknowledged(&mut self, shared: &Shared, now: Time) -> Vec<Unacknowledged> {
        let tenants = shared.tenants();
        let brokers = shared.brokers();
        let mut left = Vec::new();
        for ((key, target), messages) in self.count(shared, now) {
            if messages == 0 {
                continue;
            }
            let Some(tenant) = tenants.by_key(key) else { continue };
            let is_reachable = tenant.table().routes().hop(target).is_some();
            let Some(name) = brokers.name(target) else { continue };
            left.push(Unacknowledged { tenant: tenant.id().clone(), target: name.clone(), messages, is_reachable });
        }
        left
    }

    /// Counts the unacknowledged messages up to the cutoff, by tenant and target. Moves the cutoff while messages are
    /// deferred.
    fn count(&mut self, shared: &Shared, now: Time) -> BTreeMap<(TenantKey, BrokerIndex), usize> {
        // A deferred message gets its time only when it enters the window, which may have been just now.
        if self.has_deferred {
            self.cutoff = now;
        }
        self.has_deferred = false;

        let tenants = shared.reliable.tenants.read().clone();
        let mut counts = BTreeMap::new();
        for (key, flows) in tenants {
            for flow in flows.both() {
                let deferred = flow.deferred.lock();
                self.has_deferred |= !deferred.is_empty();
                let outgoing = flow.outgoing.lock();
                let copies = deferred.awaited().map(|target| (target, 1)).chain(outgoing.awaited(self.cutoff));
                for (target, messages) in copies {
                    *counts.entry((key.own(), target)).or_default() += messages;
                }
            }
        }
        counts
    }
}
