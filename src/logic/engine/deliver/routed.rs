//! Sends and forwards *routed* control frames, which go from one broker to another on behalf of a tenant, over any
//! number of hops.
//!
//! They travel in the lanes of the tenant, count against its limits, and use only edges that allow it. Most use the
//! `ctrl` lane, where they overtake messages but not each other. A `LossQuery` stays behind the messages in its lane.
//! They may be lost like any frame, so the sender must repeat them if they have to arrive.

use std::borrow::Borrow;
use std::fmt;
use std::sync::Arc;

use bytes::BytesMut;
use glocal_core::count::Drop as DropReason;
use glocal_core::limits::CONTROL_BYTES_MAX;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::name::Class;
use glocal_core::queue::sched::{AckedFlow, CumulativeAck, Placement, Pushed, QueuedFrame};
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;
use glocal_wire::control::{Control, Delivered, InterestUpdate, LossQuery, Routed};

use crate::limits::HOPS_MAX;
use crate::message::encoder::append;
use crate::shared::Shared;
use crate::shared::link::Handles;

/// Control frame that has reached its target broker.
#[derive(Clone)]
pub struct RoutedControl {
    /// Tenant of the frame's lane.
    pub tenant: Arc<Tenant>,
    /// Broker that sent the frame.
    pub origin: BrokerIndex,
    /// Incarnation of the origin.
    pub incarnation: u64,
    /// The frame.
    pub control: Control,
}

impl fmt::Debug for RoutedControl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { tenant, origin, incarnation, control } = self;
        write!(f, "RoutedControl of {} for tenant {}: {control:?}", origin.0, tenant.id())?;
        write!(f, " in incarnation {incarnation}")
    }
}

/// The two brokers between which a control frame travels.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ends {
    pub(crate) target: BrokerIndex,
    pub(crate) origin: BrokerIndex,
    /// Incarnation of the origin.
    pub(crate) incarnation: u64,
}

/// Sends `control` to another broker on behalf of `tenant`. Returns true if it was queued for the next hop. Otherwise
/// the loss is counted.
pub fn send(shared: &Shared, tenant: &Tenant, target: BrokerIndex, control: &Control, now: Time) -> bool {
    send_behind(shared, tenant, Class::Ctrl, target, || control, now)
}

/// Sends a control frame to another broker in the tenant's lane of `class`. `make` builds the frame under the lock of
/// that lane. Returns true if the frame was queued.
pub(crate) fn send_behind<C: Borrow<Control>>(
    shared: &Shared,
    tenant: &Tenant,
    class: Class,
    target: BrokerIndex,
    make: impl FnOnce() -> C,
    now: Time,
) -> bool {
    let ends = Ends { target, origin: shared.own, incarnation: shared.incarnation() };
    let make = || {
        let body = make().borrow().to_body();
        debug_assert!(body.is_ok(), "own control frames are within their limits: {body:?}");
        let (kind, body) = body.ok()?;
        Some(Routed { target: target.0, origin: shared.own.0, hops: 1, kind, body })
    };
    queue(shared, tenant, class, ends, make, now)
}

/// Forwards a frame towards its target in the tenant's lane of `class`, and counts one more hop. Returns true if the
/// frame was queued.
pub(crate) fn pass_on(shared: &Shared, tenant: &Tenant, class: Class, ends: Ends, routed: Routed, now: Time) -> bool {
    if routed.hops >= HOPS_MAX {
        return count_loss(tenant, class, DropReason::HopLimit);
    }
    let make = || Some(Routed { target: ends.target.0, origin: ends.origin.0, hops: routed.hops + 1, ..routed });
    queue(shared, tenant, class, ends, make, now)
}

/// Counts a lost control frame and returns false. In the lane of another class it does not count as a lost message of
/// that class.
fn count_loss(tenant: &Tenant, class: Class, reason: DropReason) -> bool {
    let reason = if class == Class::Ctrl { reason } else { DropReason::Unsaid };
    tenant.counters().class(class).dropped(reason, 1);
    false
}

/// Queues a frame in the lane towards its target. Returns true if it was queued. Otherwise the loss is counted.
fn queue(
    shared: &Shared,
    tenant: &Tenant,
    class: Class,
    ends: Ends,
    make: impl FnOnce() -> Option<Routed>,
    now: Time,
) -> bool {
    let Ends { target, origin, incarnation } = ends;
    let lost = |reason| count_loss(tenant, class, reason);
    let routes = Arc::clone(tenant.table().routes());
    let Some(hop) = routes.hop(target) else { return lost(DropReason::Unsaid) };
    let Some(link) = shared.link(hop.edge.key()) else { return lost(DropReason::Unsaid) };
    if !link.edge().may_send(tenant.key()) {
        return lost(DropReason::Unsaid);
    }

    let mut handles = Handles::default();
    handles.brokers.push((origin, incarnation));
    handles.brokers.push((target, 0));
    let brokers = shared.brokers();
    let pushed = link.inbox().push_batch(|lanes| {
        let Some(routed) = make() else { return Pushed::DroppedNewest };
        let is_urgent = is_urgent(class, &routed);
        let ack = cumulative_ack(ends, &routed);
        let order = placement(class, &routed);

        let mut frame = BytesMut::new();
        append(&mut frame, &routed.into());
        let frame = QueuedFrame::new(frame.freeze()).pinned_as(order);
        let pushed = lanes.push(tenant.key(), class, frame, &handles, &brokers, now);
        if let Some(ack) = ack
            && is_urgent
            && pushed == Pushed::Queued
        {
            // A cumulative acknowledgement covers the earlier ones of its flow.
            lanes.sched_mut().merge_last(tenant.key(), ack);
        }
        if let Pushed::DroppedOldest { frames, .. } = pushed {
            // The frame has displaced messages, which are lost under their own reason.
            let reason = lanes.sched().last_drop_reason();
            lanes.note_lost(tenant.key(), class, reason, frames);
            tenant.counters().class(class).dropped(reason, frames);
        }
        pushed
    });
    match pushed {
        Some(Pushed::DroppedNewest) | None => lost(DropReason::Unsaid),
        Some(Pushed::DroppedOldest { .. } | Pushed::Queued) => true,
    }
}

/// Returns the position of a frame in a lane of `class`.
fn placement(class: Class, routed: &Routed) -> Placement {
    if !is_urgent(class, routed) {
        Placement::Fifo
    } else if routed.kind == InterestUpdate::KIND {
        Placement::Leading
    } else {
        Placement::Urgent
    }
}

/// Returns true if a frame may overtake the messages in a lane of `class`.
pub(crate) fn is_urgent(class: Class, routed: &Routed) -> bool {
    class == Class::Ctrl && routed.kind != LossQuery::KIND
}

fn cumulative_ack(ends: Ends, routed: &Routed) -> Option<CumulativeAck> {
    if routed.kind != Delivered::KIND {
        return None;
    }
    let Control::Delivered(body) = Control::decode(routed.kind, &routed.body, CONTROL_BYTES_MAX).ok()?? else {
        return None;
    };
    let flow = AckedFlow { from: ends.origin, to: ends.target, incarnation: body.incarnation, class: body.class };
    Some(CumulativeAck { flow, through: body.through })
}
