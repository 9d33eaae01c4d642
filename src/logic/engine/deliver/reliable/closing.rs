//! Closes the stores of a stopping broker to other brokers, so that no message for a store is lost or stored twice.
//!
//! If a target restarts, an origin cannot know whether its unacknowledged copies have arrived. A stopping broker
//! therefore accepts no further copies for its stores, and tells each origin the last one that it has accepted. The
//! origin sends the later ones to the next incarnation.
//!
//! A cell stays open, because its other brokers take over.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::name::Class;
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;
use glocal_wire::control::LossReport;

use super::probe;
use crate::deliver::{home, routed};
use crate::shared::Shared;

/// Time in the echo that carries the last position. No probe is that old, so a broker that does not know this use of an
/// echo ignores it.
const LAST_ECHO: Time = Time(0);

/// Closes the stores. They still finish the work that they have accepted.
pub fn close_stores(shared: &Shared, now: Time) {
    // A reader checks this flag under the lock of its flow, so the positions below are final.
    shared.reliable.are_stores_closed.store(true, Ordering::Relaxed);
    let origins = BTreeMap::from_iter(shared.reliable.incarnations.read().clone());
    let tenants = shared.tenants();
    for tenant in tenants.iter().filter(|tenant| home::is_closed(shared, tenant)).flat_map(Tenant::handles) {
        let flows = shared.reliable.flows(tenant.key());
        for (origin, incarnation) in
            origins.iter().filter(|(origin, _)| tenant.table().routes().hop(**origin).is_some())
        {
            for flow in flows.both() {
                let through = flow.incoming.lock().last_delivered(*origin, *incarnation);
                let copies = probe::encode(flow.class, LAST_ECHO);
                let echo =
                    LossReport { class: Class::Tele.code(), incarnation: *incarnation, copies, received: through };
                routed::send(shared, tenant, *origin, &echo.into(), now);
            }
        }
    }
}

/// Returns true if `echo` carries the last position of a stopping broker.
pub(crate) fn is_last(echo: &LossReport) -> bool {
    probe::is_probe(echo.copies) && probe::parse(echo.copies).1 == LAST_ECHO
}

/// Records the last position of the broker `from`, which is in `incarnation`. Returns true if the control task must
/// learn of the stop.
pub(super) fn on_last(
    shared: &Shared,
    tenant: &Tenant,
    from: BrokerIndex,
    incarnation: u64,
    echo: &LossReport,
) -> bool {
    let is_current = echo.incarnation == shared.incarnation() && incarnation == shared.reliable.incarnation(from);
    // An echo is not sealed. A relay that forged one could have a sealed message stored twice.
    if is_current && !tenant.seal().is_on() {
        let (class, _) = probe::parse(echo.copies);
        shared.reliable.flows(tenant.key()).of(class).outgoing.lock().closed(from, incarnation, echo.received);
        return class == Class::Ctrl && !tenant.key().is_granted();
    }
    false
}
