//! Connects the scheduler of an edge to the [lines](super::super::line) that the edge passes.

use super::super::credit::{CreditWindow, Credits};
use super::super::line::{Direction, LaneCredit};
use super::{Flow, Hdwrr};
use crate::keys::TenantKey;
use crate::name::Class;
use crate::time::Time;

impl Hdwrr {
    /// Makes the lanes depend on the credit of a line. `None` removes that dependency. The caller must wake the
    /// drainer.
    pub fn set_credit_window(&mut self, direction: Direction, window: Option<CreditWindow>) {
        if !self.credits.set_window(direction, window) {
            return;
        }
        for tenant in self.sorted_tenants() {
            self.change(tenant, Flow::waive_credit);
            self.unthrottle(tenant);
        }
    }

    /// Removes and returns the new requests for credit. The drainer must pass each of them to its line.
    pub fn take_requests(&mut self) -> impl Iterator<Item = (Direction, LaneCredit)> + use<> {
        self.credits.take_requests()
    }

    /// Returns the tenants whose frames wait for the path or a line, and not for the tenant's own cap, in any order.
    pub fn waiting_for_path(&self) -> impl Iterator<Item = TenantKey> {
        let waiting = self.flows.iter().filter(|(_, flow)| flow.bytes > 0 && flow.throttled_until.is_none());
        waiting.map(|(tenant, _)| tenant.own())
    }

    /// Forgets all credit and requests after the loss of the bridge. The lanes must be empty.
    pub fn forget_credit(&mut self) {
        self.credits.clear();
    }

    /// Adds the grant of a line to the credit of its lane.
    pub fn grant(&mut self, direction: Direction, credit: LaneCredit, now: Time) {
        self.credits.grant(direction, credit);
        if self.flows.contains_key(&credit.tenant) {
            self.update(credit.tenant);
            self.unthrottle_if_earlier(credit.tenant, now);
        } else {
            self.credits.settle(credit.tenant, [0; 4]);
        }
    }
}

impl Flow {
    /// Requests credit for the backlog, and limits the lanes to the credit that they have.
    pub(super) fn settle_credit(&mut self, tenant: TenantKey, credits: &mut Credits) {
        let backlogs = Class::ALL.map(|class| self.lanes.lane(class).bytes());
        self.lanes.set_credits(Some(credits.settle(tenant, backlogs)));
        self.lacks_credit = self.bytes > 0 && !Class::ALL.into_iter().any(|class| self.lanes.can_send(class));
    }

    /// Lets the lanes send without credit.
    pub(super) const fn waive_credit(&mut self) {
        self.lanes.set_credits(None);
        self.lacks_credit = false;
    }
}
