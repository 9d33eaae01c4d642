//! Sends and echoes the probes with which an origin distinguishes a lost message from a late one.
//!
//! A probe is a `LossQuery` about `tele` in a lane of `ctrl` or `bulk`, because brokers of every release relay and echo
//! such a query. Its field `copies` holds [`PROBE_BIT`], [`BULK_BIT`] for that class, and the time at which the probe
//! was sent. Probes are not sealed, so an echo never acknowledges a message.

use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::name::Class;
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;
use glocal_wire::control::{Control, LossQuery, LossReport};

use crate::deliver::routed;
use crate::shared::Shared;

/// Marks a query as a probe. No real count of copies reaches this bit.
const PROBE_BIT: u64 = 1 << 63;
/// Marks a probe for the class `bulk`. Without it, the class is `ctrl`.
const BULK_BIT: u64 = 1 << 62;

/// Returns true if the field `copies` of a query or report belongs to a probe.
pub(super) const fn is_probe(copies: u64) -> bool {
    copies & PROBE_BIT != 0
}

/// Returns the field `copies` of a probe for a flow of `class`, which is sent at the time `sent`.
pub(super) fn encode(class: Class, sent: Time) -> u64 {
    let class_bit = if class == Class::Bulk { BULK_BIT } else { 0 };
    PROBE_BIT | class_bit | sent.0
}

/// Returns the class of a probe's flow, and the time at which its origin has sent it.
pub(super) const fn parse(copies: u64) -> (Class, Time) {
    let class = if copies & BULK_BIT == 0 { Class::Ctrl } else { Class::Bulk };
    (class, Time(copies & !(PROBE_BIT | BULK_BIT)))
}

/// Queues a probe behind the tenant's messages of `class`. If the probe is lost, the origin sends another one.
pub(super) fn send(shared: &Shared, tenant: &Tenant, class: Class, target: BrokerIndex, now: Time) {
    let copies = encode(class, now);
    let query = LossQuery { class: Class::Tele.code(), incarnation: shared.incarnation(), copies };
    routed::send_behind(shared, tenant, class, target, || Control::from(query), now);
}

/// Echoes a probe, unless the origin's next message has already arrived. In that case its acknowledgement will follow,
/// and an echo would only cause a retransmission.
pub(super) fn echo(shared: &Shared, tenant: &Tenant, origin: BrokerIndex, query: &LossQuery, now: Time) {
    let LossQuery { class, incarnation, copies } = *query;
    let (probed_class, _) = parse(copies);
    let flows = shared.reliable.existing_flows(tenant.key());
    let has_arrived =
        flows.is_some_and(|flows| flows.of(probed_class).incoming.lock().probed(origin, incarnation, now));
    if !has_arrived {
        routed::send(shared, tenant, origin, &LossReport { class, incarnation, copies, received: 0 }.into(), now);
    }
}
