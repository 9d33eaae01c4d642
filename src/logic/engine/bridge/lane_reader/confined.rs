//! Stops the messages and control frames that a [confined region](crate::deliver::confined) must not send.
//!
//! Such frames are counted, but are no violation of the protocol: an honest site may have older rules, and a closed
//! bridge would disconnect all its tenants.

use glocal_core::count::Drop as DropReason;
use glocal_core::delivery::replies::{IN_TRANSIT_MS, ReplyRoute};
use glocal_core::limits::CONTROL_BYTES_MAX;
use glocal_core::mesh::routes::{BrokerIndex, Confined, Routes};
use glocal_core::time::Time;
use glocal_wire::control::{Control, Routed};
use smallvec::SmallVec;

use crate::deliver::batch::Batch;
use crate::deliver::confined::{is_reply, is_unsolicited_reply, may_control, may_leave};
use crate::message::{Message, TargetGroups};

use crate::shared::Shared;

/// Returns true if a message may pass. Otherwise its origin learns that it will reach none of its targets.
#[inline(never)]
pub(super) fn admit(
    shared: &Shared,
    confined: &Confined,
    mut targets: impl Iterator<Item = BrokerIndex> + Clone,
    message: &Message<'_>,
    now: Time,
    batch: &mut Batch,
) -> bool {
    let name = message.destination.raw().as_str();
    let origin = message.sender.origin();
    if is_reply(name) {
        // A series of replies keeps its route alive, as it does at the responder's broker.
        let _ = message.tenant.replies().find(name, now);
    }
    let Some(region) = confined.region_of(origin) else { return true };

    let is_target = targets.clone().any(|target| target == shared.own);
    if !may_leave(shared, confined, region, message) || (is_target && is_unsolicited_reply(region, message, now)) {
        let targets: SmallVec<[_; 2]> = targets.map(TargetGroups::plain).collect();
        batch.refuse(&targets, message, DropReason::Confined);
        if let Some(origin) = shared.brokers().name(origin) {
            message.tenant.note_confined(origin, name, now);
        }
        return false;
    }

    // Only the reply to a request from the region may enter it. So a broker that merely relays the request must
    // remember the reply subject, too.
    let is_relayed = targets.any(|target| target != shared.own);
    if let Ok(reply) = str::from_utf8(message.reply)
        && is_relayed
        && is_reply(reply)
    {
        let route = ReplyRoute::direct(origin, message.reply_token.unwrap_or(0));
        message.tenant.remember_reply(reply, route, IN_TRANSIT_MS, now);
    }
    true
}

/// Returns true if a control frame of this origin may pass.
pub(super) fn admit_control(routes: &Routes, origin: BrokerIndex, routed: &Routed) -> bool {
    let Some(region) = routes.confined_region(origin) else { return true };
    let control = Control::decode(routed.kind, &routed.body, CONTROL_BYTES_MAX);
    control.is_ok_and(|control| control.is_some_and(|control| may_control(region, &control)))
}
