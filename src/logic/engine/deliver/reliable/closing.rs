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
use glocal_wire::control::Delivered;

use crate::deliver::routed;
use crate::shared::Shared;

/// Bit in the class of a [`Delivered`] that marks it as the last one for the stores of its sender.
const LAST: u8 = 0x80;

/// Closes the stores. They still finish the work that they have accepted.
pub fn close_stores(shared: &Shared, now: Time) {
    // A reader checks this flag under the lock of its flow, so the positions below are final.
    shared.reliable.are_stores_closed.store(true, Ordering::Relaxed);
    let origins = BTreeMap::from_iter(shared.reliable.incarnations.read().clone());
    let tenants = shared.tenants();
    for tenant in tenants.iter().filter(|tenant| is_closed(shared, tenant)).flat_map(Tenant::handles) {
        let flows = shared.reliable.flows(tenant.key());
        for (origin, incarnation) in
            origins.iter().filter(|(origin, _)| tenant.table().routes().hop(**origin).is_some())
        {
            for flow in flows.both() {
                let through = flow.incoming.lock().last_delivered(*origin, *incarnation);
                let body =
                    Delivered { class: flow.class.code() | LAST, incarnation: *incarnation, through, gap: false };
                routed::send(shared, tenant, *origin, &body.into(), now);
            }
        }
    }
}

/// Returns true if the tenant's store on this broker accepts no more copies.
pub(crate) fn is_closed(shared: &Shared, tenant: &Tenant) -> bool {
    shared.reliable.are_stores_closed.load(Ordering::Relaxed)
        && tenant.section().store_at(&shared.node).is_some_and(|store| !store.terms.home.is_cell())
}

/// Returns true if `body` is the last acknowledgement of a stopping broker.
pub(super) const fn is_last(body: &Delivered) -> bool {
    body.class & LAST != 0
}

/// Records the last acknowledgement of the broker `from`, which is in `incarnation`.
pub(super) fn on_last(shared: &Shared, tenant: &Tenant, from: BrokerIndex, incarnation: u64, body: &Delivered) {
    if let Some(class) = Class::from_code(body.class & !LAST).filter(|class| class.is_reliable())
        && body.incarnation == shared.incarnation()
    {
        shared.reliable.flows(tenant.key()).of(class).outgoing.lock().closed(from, incarnation, body.through);
    }
}
