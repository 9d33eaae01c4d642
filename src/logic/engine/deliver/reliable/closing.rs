//! Carries the messages for a broker's stores across its clean restart, so that none is lost or stored twice.
//!
//! If a target restarts, an origin cannot know whether its unacknowledged copies have arrived. It sends those for a
//! store again, still addressed to the old incarnation. A broker that has stopped cleanly has saved the last message
//! that it had accepted from each origin, so it drops the duplicates and accepts the rest. A broker that was killed
//! drops them all, and the origin counts them as lost. Only the target decides, so a relay cannot have a sealed message
//! stored twice, and the origin need not be reachable at the time of the stop.
//!
//! Before it stops, a broker closes its stores, so that they can finish their work. A cell stays open, because its
//! other brokers take over.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use glocal_core::home::HomeGroup;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::name::{Class, QueueGroup};
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;
use glocal_wire::control::LossReport;

use super::probe;
use crate::deliver::{home, routed};
use crate::message::Message;
use crate::shared::Shared;
use crate::shared::flows::{CleanStop, Flow, LastDelivered};

/// Time in the echo that serves as the notice of a stop. No probe is that old, so a broker that does not know this use
/// of an echo ignores it.
const NOTICE_TIME: Time = Time(0);

/// Number of restarts in a row that an unreachable origin may miss.
const CLEAN_STOPS_MAX: usize = 4;

/// Closes the stores, and sends a notice to each reachable broker of their tenants. The stores still finish the work
/// that they have accepted.
pub fn close_stores(shared: &Shared, now: Time) {
    shared.reliable.are_stores_closed.store(true, Ordering::Relaxed);
    let origins = BTreeMap::from_iter(shared.reliable.incarnations.read().clone());
    let copies = probe::encode(Class::Ctrl, NOTICE_TIME);
    for tenant in shared.tenants().iter().filter(|tenant| home::is_closed(shared, tenant)) {
        for (origin, incarnation) in &origins {
            if tenant.table().routes().hop(*origin).is_some() {
                let notice = LossReport { class: Class::Tele.code(), incarnation: *incarnation, copies, received: 0 };
                routed::send(shared, tenant, *origin, &notice.into(), now);
            }
        }
    }
}

/// Returns true if `echo` is the notice that a broker has closed its store.
pub(crate) fn is_notice(echo: &LossReport) -> bool {
    echo.copies == probe::encode(Class::Ctrl, NOTICE_TIME)
}

/// Returns the stops that the next incarnation must know. The last one is that of this incarnation, whose stores must
/// be closed.
#[must_use]
pub fn clean_stops(shared: &Shared) -> Vec<CleanStop> {
    let mut delivered = BTreeMap::new();
    for tenant in shared.tenants().iter_with_removed().flat_map(Tenant::handles) {
        let Some(flows) = shared.reliable.existing_flows(tenant.key()) else { continue };
        for flow in flows.both() {
            for (origin, incarnation, seq) in flow.incoming.lock().last_delivered() {
                if let Some(name) = flow_name(shared, tenant, flow.class, origin) {
                    delivered.insert(name, LastDelivered { incarnation, seq });
                }
            }
        }
    }
    let mut stops = shared.reliable.clean_stops.read().clone();
    stops.push(CleanStop { incarnation: shared.incarnation(), delivered });
    stops.split_off(stops.len().saturating_sub(CLEAN_STOPS_MAX))
}

/// Returns true if a copy for this broker's earlier incarnation `addressed` may enter its flow. The flow then knows the
/// messages that were delivered before the restart.
#[cold]
pub(super) fn resume(
    shared: &Shared,
    flow: &Flow,
    message: &Message<'_>,
    groups: &[QueueGroup],
    addressed: u64,
    now: Time,
) -> bool {
    let stops = shared.reliable.clean_stops.read();
    let is_for_store = matches!(groups, [group] if HomeGroup::of(group).is_some());
    if !is_for_store || !stops.iter().any(|stop| stop.incarnation == addressed) {
        return false;
    }
    let origin = message.sender.origin();
    let Some(name) = flow_name(shared, message.tenant, flow.class, origin) else { return false };
    let last = stops.iter().filter_map(|stop| stop.delivered.get(&name)).max();
    match last {
        // The positions of the origin's earlier incarnations are forgotten.
        Some(last) if last.incarnation > message.incarnation => return false,
        Some(last) if last.incarnation == message.incarnation => {
            flow.incoming.lock().resume(origin, last.incarnation, last.seq, now);
        }
        _ => {}
    }
    true
}

/// Returns the name of a flow in a [`CleanStop`]. The numbers of tenants and brokers do not outlast a restart.
fn flow_name(shared: &Shared, tenant: &Tenant, class: Class, origin: BrokerIndex) -> Option<String> {
    let kind = if tenant.key().is_granted() { "granted" } else { "own" };
    Some(format!("{} {kind} {} {}", tenant.id(), class.as_str(), shared.brokers().name(origin)?))
}
