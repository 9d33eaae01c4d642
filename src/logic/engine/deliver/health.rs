//! Rates the health of the path to another broker, so that senders can avoid a silent or congested path.

use glocal_core::limits::GROUP_CONGESTED_MS;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::name::Class;
use glocal_core::table::Health;
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;

use crate::shared::Shared;

/// Time without an acknowledgement, beyond the round trip, after which a later hop counts as congested, in
/// milliseconds.
const OVERDUE_MS: u64 = 1_000;

/// Returns true if a broker has a route on which no edge is silent.
pub(crate) fn responds(shared: &Shared, tenant: &Tenant, target: BrokerIndex) -> bool {
    let table = tenant.table();
    let Some(hop) = table.routes().hop(target) else { return false };
    // The silence of the first edge is known here even while its notice is held down.
    !hop.is_silent && shared.link(hop.edge.key()).is_some_and(|link| !link.is_silent())
}

/// Returns the state of the path to `target`, for a tenant's messages in one class.
pub(crate) fn of_path(shared: &Shared, tenant: &Tenant, class: Class, target: BrokerIndex, now: Time) -> Health {
    let table = tenant.table();
    let Some(hop) = table.routes().hop(target) else { return Health::Silent };
    if !responds(shared, tenant, target) {
        return Health::Silent;
    }

    let delay_ms = match shared.link(hop.edge.key()) {
        Some(link) => link.inbox().with(|lanes| lanes.lane_delay_ms(tenant.key(), class, now)),
        None => 0,
    };
    if delay_ms >= GROUP_CONGESTED_MS {
        return Health::Congested;
    }

    // Only acknowledgements show a queue at a later hop.
    if class.is_reliable()
        && let Some(flows) = shared.reliable.existing_flows(tenant.key())
    {
        let outgoing = flows.of(class).outgoing.lock();
        let (_, lag_ms) = outgoing.lag(target, now);
        if lag_ms >= outgoing.idle_round_trip_ms(target) + OVERDUE_MS {
            return Health::Congested;
        }
    }
    Health::Good
}
