//! Distinguishes a late response from a lost one.
//!
//! Relays forward whole messages, so the receiver sees nothing while a large one crosses a slow edge. Only its origin
//! knows that it is in transit. A broker with a store therefore sends a small *transit notice* to each reachable broker
//! for which it has old unacknowledged messages. Pulls, MQTT sessions and native clients postpone their timeouts while
//! messages to or from their store are delayed. A dead store sends no notices, so its timeouts still expire.

use glocal_core::home_broker::HomeBroker;
use glocal_core::mesh::edge::Pace;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::name::Class;
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;
use glocal_wire::control::{Control, LossReport};

use crate::deliver::health::responds;
use crate::deliver::routed;
use crate::shared::Shared;
use crate::shared::flows::Flow;

/// Age from which an unacknowledged message counts as delayed, in milliseconds.
const DELAYED_MS: u64 = 1_000;
/// [`DELAYED_MS`] for a metered edge, where a long round trip alone must cause no notice.
const METERED_DELAYED_MS: u64 = 3_000;

/// Returns the transit notice. It is a loss report for no incarnation.
pub(crate) fn notice() -> Control {
    LossReport { class: Class::Live.code(), incarnation: 0, copies: 0, received: 0 }.into()
}

/// Records the delayed targets of a flow, and sends the notices that are due. Call it for `ctrl` before `bulk`.
pub(crate) fn review(shared: &Shared, tenant: &Tenant, flow: &Flow, now: Time) {
    if tenant.key().is_granted() {
        return;
    }
    let old: Vec<_> =
        flow.outgoing.lock().snapshots(now).filter(|window| window.oldest_micros >= DELAYED_MS * 1000).collect();
    for window in old {
        let target = window.target;
        if !is_delayed(shared, tenant, target, window.oldest_micros / 1000) {
            continue;
        }
        let is_due = shared.transit.note_outbound(tenant.key(), target, now);
        if !is_due || tenant.section().store_at(&shared.node).is_none() {
            continue;
        }
        routed::send(shared, tenant, target, &notice(), now);
        if flow.class == Class::Ctrl {
            // Nothing in a lane overtakes a large message that is partly sent.
            routed::send_behind(shared, tenant, Class::Live, target, notice, now);
        }
    }
}

/// Returns true if a message of this age is delayed on a working path.
fn is_delayed(shared: &Shared, tenant: &Tenant, target: BrokerIndex, age_ms: u64) -> bool {
    let table = tenant.table();
    let Some(hop) = table.routes().hop(target) else { return false };
    if hop.edge.pace() == Pace::Metered && age_ms < METERED_DELAYED_MS {
        return false;
    }
    responds(shared, tenant, target)
}

/// Returns true if messages to or from the tenant's home are delayed.
pub(crate) fn is_home_delayed(shared: &Shared, tenant: &Tenant, now: Time) -> bool {
    let section = tenant.section();
    let Some(terms) = &section.streams else { return false };
    let home = HomeBroker::find(&terms.home, &shared.brokers(), tenant.table().routes());
    home.is_some_and(|home| shared.transit.is_delayed(tenant.key(), home.broker, now))
}
