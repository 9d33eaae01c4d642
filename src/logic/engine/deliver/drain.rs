//! Graceful shutdown: decides when a stopping broker has forwarded the messages that it has accepted.
//!
//! Only the origin of a `ctrl` or `bulk` message can retransmit it. So the broker must stay until the targets have
//! acknowledged its own messages, including targets that it expects back. It also stays until its edges have sent the
//! frames that were queued when the drain began, except those of `tele`.
//!
//! For its last tenth, a drain gives up the unreachable targets. Their jobs then pass to other members.

use std::collections::BTreeMap;

use glocal_core::keys::TenantKey;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::name::{Class, NodeId, TenantId};
use glocal_core::time::Time;

use crate::deliver::loss_report;
use crate::shared::Shared;

/// Classes whose queued messages delay a shutdown, at an edge and at a session.
pub const AWAITED_CLASSES: [Class; 3] = [Class::Ctrl, Class::Live, Class::Bulk];

/// Returns the part of `drain_ms` in which a drain waits for slow subscribers and unreachable targets.
#[must_use]
pub const fn patience_ms(drain_ms: u64) -> u64 {
    drain_ms - drain_ms / 10
}

/// State of a drain during shutdown.
#[derive(Debug)]
pub struct Drain {
    /// The drain waits for messages that were accepted until this time. The broker still relays and replicates, so a
    /// wait for later messages might never end.
    cutoff: Time,
    /// True before the first count, and if the last count has found messages that have yet to enter a window.
    has_deferred: bool,
    /// Time at which unreachable targets are given up.
    gives_up_at: Time,
    given_up: Vec<Unacknowledged>,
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

/// Number of unacknowledged copies for one target.
#[derive(Clone, Copy, Debug, Default)]
struct Copies {
    count: usize,
    /// True if the target is reachable or expected back.
    is_awaited: bool,
}

impl Drain {
    /// Begins to wait for the messages that were accepted until `now`. The broker's sessions must have closed.
    #[must_use]
    pub fn begin(shared: &Shared, now: Time, gives_up_at: Time) -> Self {
        loss_report::send_last_reports(shared, now);
        Self { cutoff: now, has_deferred: true, gives_up_at, given_up: Vec::new() }
    }

    /// Makes the drain wait also for the messages that were accepted until `now`.
    pub const fn extend(&mut self, now: Time) {
        self.cutoff = now;
    }

    /// Returns true if nothing is left that a longer wait could deliver.
    pub fn is_done(&mut self, shared: &Shared, now: Time) -> bool {
        if now >= self.gives_up_at {
            self.give_up_unreachable(shared, now);
        }
        let is_awaited = self.count(shared, now).values().any(|copies| copies.is_awaited);
        let links = shared.links();
        let mut working = links.iter().filter(|link| link.edge().is_up());
        let has_unsent =
            working.any(|link| link.inbox().with(|lanes| lanes.sched().has_unsent_from(&AWAITED_CLASSES, self.cutoff)));
        !is_awaited && !has_unsent && !has_orphans(shared)
    }

    /// Ends the drain. Returns the messages that it has not delivered, by tenant and target.
    #[must_use]
    pub fn finish(mut self, shared: &Shared, now: Time) -> Vec<Unacknowledged> {
        let left = self.count(shared, now);
        self.given_up.extend(left.into_iter().filter_map(|(key, copies)| describe(shared, key, copies)));
        self.given_up
    }

    fn give_up_unreachable(&mut self, shared: &Shared, now: Time) {
        for (key @ (tenant, target), copies) in self.count(shared, now) {
            let Some(left) = describe(shared, key, copies).filter(|left| !left.is_reachable) else { continue };
            let Some(flows) = shared.reliable.existing_flows(tenant) else { continue };
            let mut messages = 0;
            for flow in flows.both() {
                let orphans = flow.outgoing.lock().give_up(target, &flow.budget);
                messages += orphans.len();
                flow.orphans.lock().extend(orphans.into_iter().map(|orphan| (target, orphan)));
                flow.wake();
            }
            if messages > 0 {
                self.given_up.push(Unacknowledged { messages: messages.min(left.messages), ..left });
            }
        }
    }

    /// Counts the unacknowledged messages up to the cutoff, by tenant and target. Moves the cutoff while messages are
    /// deferred. For an unreachable target, only the messages count that nobody could send again.
    fn count(&mut self, shared: &Shared, now: Time) -> BTreeMap<(TenantKey, BrokerIndex), Copies> {
        // A deferred or redirected message gets its time only when it enters the window, which may have been just now.
        if self.has_deferred {
            self.cutoff = now;
        }
        self.has_deferred = has_orphans(shared);

        let tenants = shared.tenants();
        let all_flows = shared.reliable.tenants.read().clone();
        let mut counts: BTreeMap<_, Copies> = BTreeMap::new();
        for (key, flows) in all_flows {
            let Some(tenant) = tenants.by_key(key) else { continue };
            let table = tenant.table();
            let routes = table.routes();
            for flow in flows.both() {
                let deferred = flow.deferred.lock();
                self.has_deferred |= !deferred.is_empty();
                let outgoing = flow.outgoing.lock();
                let in_windows = outgoing.awaited(self.cutoff).filter(|(target, message)| {
                    // Two brokers that stop together would otherwise wait for each other's stores.
                    let can_accept = routes.hop(*target).is_some() && !shared.reliable.is_store_closed(key, *target);
                    can_accept || message.is_irreplaceable(shared, tenant, flow.class, *target)
                });
                for target in deferred.awaited().chain(in_windows.map(|(target, _)| target)) {
                    let copies = counts.entry((key, target)).or_default();
                    copies.count += 1;
                    copies.is_awaited = routes.is_routed_or_missed(target);
                }
            }
        }
        counts
    }
}

/// Returns true if messages may still get another target, because theirs is lost or not known yet.
fn has_orphans(shared: &Shared) -> bool {
    let all_flows = shared.reliable.tenants.read();
    all_flows
        .values()
        .flat_map(|flows| flows.both())
        .any(|flow| !flow.orphans.lock().is_empty() || !flow.unresolved.lock().is_empty())
}

fn describe(shared: &Shared, (key, target): (TenantKey, BrokerIndex), copies: Copies) -> Option<Unacknowledged> {
    let tenants = shared.tenants();
    let tenant = tenants.by_key(key)?;
    Some(Unacknowledged {
        tenant: tenant.id().clone(),
        target: shared.brokers().name(target)?.clone(),
        messages: copies.count,
        is_reachable: tenant.table().routes().hop(target).is_some(),
    })
}
