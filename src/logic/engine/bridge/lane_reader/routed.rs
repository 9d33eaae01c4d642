//! Handles a control frame that travels between two brokers over several hops: accepts it if it is for this broker, and
//! otherwise forwards it.

use std::sync::Arc;

use glocal_core::count::Drop as DropReason;
use glocal_core::limits::CONTROL_BYTES_MAX;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::tenant::Tenant;
use glocal_wire::control::{Control, Routed};

use super::{BridgeFault, Incoming, Lane, LaneTurn};
use crate::deliver::routed::{Ends, RoutedControl, is_urgent, pass_on};
use crate::deliver::{loss_report, reliable, transit};
use crate::driver::Command;

impl Lane {
    /// Processes a frame for this broker or forwards it. Frames never go back over the edge they came from, and their
    /// origin must be reachable over that edge.
    pub(super) fn on_routed(&self, routed: Routed, turn: &mut LaneTurn<'_>) -> Result<(), BridgeFault> {
        let LaneTurn { incoming, tenant, now, ref mut arrivals, .. } = *turn;
        let shared = &incoming.shared;
        let counters = tenant.counters().class(self.class);
        let routes = Arc::clone(tenant.table().routes());
        let is_possible = |origin| origin != shared.own && routes.is_behind(incoming.edge.key(), origin);
        let Some(ends) = self.ends(&routed).filter(|ends| is_possible(ends.origin)) else {
            counters.dropped(DropReason::BadTarget, 1);
            let has_looped = self.has_looped(incoming, tenant, Some(routed.origin), routed.hops);
            return if has_looped { Ok(()) } else { incoming.refuse() };
        };
        let Ends { target, origin, incarnation } = ends;

        if !super::confined::admit_control(&routes, origin, &routed) {
            counters.dropped(DropReason::Confined, 1);
            return Ok(());
        }
        if target != shared.own {
            if routes.leads_over(incoming.edge.key(), target) {
                // The peer does not know yet that this broker's route to the target has ended.
                counters.dropped(DropReason::Unsaid, 1);
                return Ok(());
            }
            if !is_urgent(self.class, &routed) {
                // The frame must stay behind earlier messages.
                arrivals.batch.push(shared, now);
            }
            pass_on(shared, tenant, self.class, ends, routed, now);
            return Ok(());
        }

        self.accept_routed(&routed, origin, incarnation, turn)
    }

    /// Processes a frame whose target is this broker.
    fn accept_routed(
        &self,
        routed: &Routed,
        origin: BrokerIndex,
        incarnation: u64,
        turn: &mut LaneTurn<'_>,
    ) -> Result<(), BridgeFault> {
        let LaneTurn { incoming, tenant, now, ref mut arrivals, .. } = *turn;
        let shared = &incoming.shared;
        let counters = tenant.counters().class(self.class);
        let control = match Control::decode(routed.kind, &routed.body, CONTROL_BYTES_MAX) {
            Ok(None) => return Ok(()),
            Ok(Some(Control::Routed(_))) | Err(_) => {
                // The origin made the mistake. The peer could not detect it, so the bridge is not closed at once.
                counters.dropped(DropReason::Malformed, 1);
                return incoming.refuse();
            }
            Ok(Some(control)) => control,
        };
        if control == transit::notice() {
            shared.transit.note_inbound(tenant.key(), origin, now);
            return Ok(());
        }

        // Reports about this broker's own messages do not concern the control task. Each handler returns the frame if
        // it is not of its kind.
        let batch = &mut arrivals.batch;
        let unhandled = match control {
            Control::LossReport(notice) if reliable::closing::is_notice(&notice) => Some(notice.into()),
            other => reliable::on_routed(shared, tenant, origin, incarnation, other, now, batch)
                .and_then(|other| loss_report::on_routed(shared, tenant, origin, incarnation, other, now)),
        };
        let Some(control) = unhandled else { return Ok(()) };

        if tenant.key().is_granted() {
            // Interest belongs to the tenant itself.
            counters.dropped(DropReason::Malformed, 1);
            return incoming.refuse();
        }
        let tenant = Arc::clone(tenant);
        turn.command(Command::RoutedControl(RoutedControl { tenant, origin, incarnation, control }));
        Ok(())
    }

    /// Returns the target and the origin of a frame, or `None` if a handle was not announced.
    fn ends(&self, routed: &Routed) -> Option<Ends> {
        let origin = self.brokers.get(&routed.origin)?;
        Some(Ends { target: self.broker(routed.target)?, origin: origin.index, incarnation: origin.incarnation })
    }

    /// Returns true if a frame may have passed this broker before. While brokers disagree about which edges are up,
    /// routes can form a loop, and the peer is not to blame for it. A frame that the peer itself published has only one
    /// hop.
    pub(super) fn has_looped(&self, incoming: &Incoming, tenant: &Tenant, origin: Option<u32>, hops: u8) -> bool {
        let origin = origin.and_then(|handle| self.broker(handle));
        let is_behind = |origin| tenant.table().routes().is_behind(incoming.edge.key(), origin);
        hops > 1 && origin.is_some_and(|origin| !is_behind(origin))
    }
}
