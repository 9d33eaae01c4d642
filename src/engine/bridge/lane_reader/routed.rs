//! Routed control frames: for this broker, or forwarded to another one.

use std::sync::Arc;

use glocal_core::count::Drop as DropReason;
use glocal_core::limits::CONTROL_BYTES_MAX;
use glocal_core::tenant::Tenant;
use glocal_wire::control::{Control, Routed};

use super::{BridgeFault, Incoming, Lane, Turn};
use crate::deliver::routed::{RoutedControl, pass_on};
use crate::deliver::{loss_report, reliable};
use crate::driver::Command;

impl Lane {
    /// Processes a frame for this broker or forwards it. Frames never go back over the edge they came from, and their
    /// origin must be reachable over that edge.
    pub(super) fn on_routed(&self, routed: Routed, turn: &mut Turn<'_>) -> Result<(), BridgeFault> {
        let Turn { incoming, tenant, now, ref mut arrivals, .. } = *turn;
        let shared = &incoming.shared;
        let counters = tenant.counters().class(self.class);
        let known = |handle| self.brokers.get(&handle).copied();
        let ends = known(routed.target).zip(known(routed.origin));
        let routes = Arc::clone(tenant.table().routes());
        let Some(((target, _), (origin, incarnation))) =
            ends.filter(|(_, (origin, _))| *origin != shared.own && routes.is_behind(incoming.edge.key(), *origin))
        else {
            counters.dropped(DropReason::BadTarget, 1);
            let has_circled = self.has_circled(incoming, tenant, Some(routed.origin), routed.hops);
            return if has_circled { Ok(()) } else { incoming.refuse() };
        };
        if target != shared.own {
            if routes.leads_over(incoming.edge.key(), target) {
                // The peer does not know yet that this broker's route to the target has ended.
                counters.dropped(DropReason::Unsaid, 1);
                return Ok(());
            }
            if !self.class.is_reliable() {
                // The frame must stay behind earlier messages.
                arrivals.batch.push(shared, now);
            }
            pass_on(shared, tenant, self.class, (target, origin, incarnation), routed, now);
            return Ok(());
        }
        match Control::decode(routed.kind, &routed.body, CONTROL_BYTES_MAX) {
            Ok(Some(control)) if !matches!(control, Control::Routed(_)) => {
                let from = (origin, incarnation);
                // Reports about this broker's own messages do not concern the control half.
                let left = loss_report::on_routed(shared, tenant, from, control, now)
                    .and_then(|control| reliable::on_routed(shared, tenant, from, control, now, &mut arrivals.batch));
                let Some(control) = left else { return Ok(()) };
                if tenant.key().is_granted() {
                    // Interest belongs to the tenant itself.
                    counters.dropped(DropReason::Malformed, 1);
                    return incoming.refuse();
                }
                let tenant = Arc::clone(tenant);
                arrivals.commands.push(Command::RoutedControl(RoutedControl { tenant, origin, incarnation, control }));
                Ok(())
            }
            Ok(None) => Ok(()),
            Ok(Some(_)) | Err(_) => {
                // The origin made the mistake. The peer could not detect it, so the bridge is not closed at once.
                counters.dropped(DropReason::Malformed, 1);
                incoming.refuse()
            }
        }
    }

    /// Returns true if a frame may have passed this broker before. While brokers disagree about which edges are up,
    /// routes can form a loop, and the peer is not to blame for it. A frame that the peer itself published has only one
    /// hop.
    pub(super) fn has_circled(&self, incoming: &Incoming, tenant: &Tenant, origin: Option<u32>, hops: u8) -> bool {
        let origin = origin.and_then(|handle| self.brokers.get(&handle));
        let is_behind = |origin| tenant.table().routes().is_behind(incoming.edge.key(), origin);
        hops > 1 && origin.is_some_and(|(origin, _)| !is_behind(*origin))
    }
}
