//! Detects lost messages of the unacknowledged classes `live` and `tele` by asking other brokers how many have arrived.
//! This module sends and handles the frames of [`glocal_core::delivery::loss_report`].
//!
//! Copies are counted under the lock of their lane (`note`). The query is queued in the same lane under the same
//! lock (`tick`), so it follows all copies that it asks about. A lost query is sent again.

use std::sync::Arc;

use glocal_core::count::Drop as DropReason;
use glocal_core::delivery::loss_report::{CLASSES, Sent};
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::name::Class;
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;
use glocal_wire::control::{Control, LossQuery, LossReport};

use crate::deliver::routed;
use crate::shared::Shared;
use crate::shared::link::Handles;

/// Counts frames for a lane, even if it is too full for them. The first broker in `handles` is the origin; the rest are
/// targets.
pub(crate) fn note(shared: &Shared, tenant: &Tenant, class: Class, handles: &Handles, frames: u32) {
    let Some(((origin, _), targets)) = handles.brokers.split_first() else { return };
    // Only the origin keeps count, and reliable classes have acknowledgements instead.
    if *origin != shared.own || class.is_reliable() {
        return;
    }
    let targets = targets.iter().map(|(target, _)| *target);
    let was_settled = tenant.loss_reports().send(class, targets, u64::from(frames));
    if was_settled {
        shared.open_loss_reports.lock().insert(tenant.key());
    }
}

/// Sends the queries that are due. Copies count as lost if their target is unreachable, and has not responded for
/// too long. Called about once a second.
pub(crate) fn tick(shared: &Shared, now: Time) {
    let open = std::mem::take(&mut *shared.open_loss_reports.lock());
    let tenants = shared.tenants();
    let mut still_open = Vec::new();
    for tenant in open.into_iter().filter_map(|key| tenants.by_key(key)) {
        for class in CLASSES {
            send_queries(shared, tenant, class, now);
        }
        if !tenant.loss_reports().try_deactivate() {
            still_open.push(tenant.key());
        }
    }
    shared.open_loss_reports.lock().extend(still_open);
}

/// Starts a new incarnation of this broker. Open copies of the previous one count as lost.
pub(crate) fn begin_incarnation(shared: &Shared) {
    for tenant in shared.tenants().iter().flat_map(|tenant| tenant.handles()) {
        for (class, lost) in CLASSES.into_iter().zip(tenant.loss_reports().begin_incarnation()) {
            tenant.counters().class(class).lost.add(lost);
        }
    }
}

/// Tells each reachable origin how many of its copies have arrived, because this broker is about to stop.
pub(crate) fn send_last_reports(shared: &Shared, now: Time) {
    for tenant in shared.tenants().iter().flat_map(|tenant| tenant.handles()) {
        for (origin, incarnation) in tenant.loss_reports().origins() {
            for class in CLASSES {
                let received = tenant.loss_reports().received(class, origin, incarnation);
                if received > 0 && tenant.table().routes().hop(origin).is_some() {
                    let body = LossReport { class: class.code(), incarnation, copies: 0, received };
                    routed::send(shared, tenant, origin, &body.into(), now);
                }
            }
        }
    }
}

/// Forgets counts for incarnations after the given one, which `broker` never had.
pub(crate) fn forget_later_incarnations(shared: &Shared, broker: BrokerIndex, incarnation: u64) {
    for tenant in shared.tenants().iter().flat_map(|tenant| tenant.handles()) {
        tenant.loss_reports().forget_later_incarnation(broker, incarnation);
    }
}

/// Gives up the copies for targets that have been unreachable for too long, and sends the due queries of one lane.
fn send_queries(shared: &Shared, tenant: &Arc<Tenant>, class: Class, now: Time) {
    let mut due = Vec::new();
    let mut lost = 0;
    let routes = Arc::clone(tenant.table().routes());
    tenant.loss_reports().with_sent(class, |sent| {
        for (target, sent) in sent.iter_mut() {
            if !routes.is_routed_or_missed(*target) {
                lost += sent.give_up(now);
            }
            if sent.is_due(now) {
                due.push(*target);
            }
        }
    });
    tenant.counters().class(class).lost.add(lost);

    for target in due {
        // Built under the lock of the lane, so that it counts exactly the copies ahead of it.
        let query = || {
            let copies =
                tenant.loss_reports().with_sent(class, |sent| sent.get_mut(&target).map(|sent| sent.record_query(now)));
            let copies = copies.flatten().unwrap_or(0);
            Control::from(LossQuery { class: class.code(), incarnation: shared.incarnation(), copies })
        };
        if !routed::send_behind(shared, tenant, class, target, query, now) {
            // The target is unreachable. Its response timeout starts now.
            tenant.loss_reports().with_sent(class, |sent| sent.get_mut(&target).map(|sent| sent.record_query(now)));
        }
    }
}

/// Processes a query or a report of another broker. Returns any other control frame.
pub(crate) fn on_routed(
    shared: &Shared,
    tenant: &Tenant,
    from: BrokerIndex,
    answered_in: u64,
    control: Control,
    now: Time,
) -> Option<Control> {
    match control {
        Control::LossQuery(LossQuery { class: code, incarnation, copies }) => {
            let class = Class::from_code(code)?;
            let received = tenant.loss_reports().received(class, from, incarnation);
            let body = LossReport { class: code, incarnation, copies, received };
            routed::send(shared, tenant, from, &body.into(), now);
        }
        Control::LossReport(LossReport { class, incarnation, copies, received }) => {
            let class = Class::from_code(class)?;
            if incarnation != shared.incarnation() {
                return None;
            }
            let counters = tenant.counters().class(class);
            let answer = |sent: &mut Sent| sent.on_response(answered_in, copies, received);
            match tenant.loss_reports().with_sent(class, |sent| sent.get_mut(&from).and_then(answer)).flatten() {
                Some(lost) => counters.lost.add(lost),
                None => counters.dropped(DropReason::BadTarget, 1),
            }
        }
        other => return Some(other),
    }
    None
}
