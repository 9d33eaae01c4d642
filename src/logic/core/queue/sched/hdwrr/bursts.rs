//! Expires the `live` frames of an edge, but only during an [overload](super::super::overload).

use super::super::Drops;
use super::super::lane::Expiry;
use super::{Flow, Hdwrr};
use crate::keys::TenantKey;
use crate::limits::LIVE_AGE_MS_MAX;
use crate::name::Class;
use crate::time::Time;

impl Hdwrr {
    /// Samples the `live` lanes for overloads, and drops their expired frames. Must be called about once a second.
    pub fn watch_overloads(&mut self, now: Time, drops: &mut Drops) {
        for tenant in self.sorted_tenants() {
            self.change(tenant, |flow| flow.watch_overload(tenant, now, drops));
        }
    }
}

impl Flow {
    pub(super) fn is_overloaded(&self, now: Time) -> bool {
        self.overload.as_ref().is_some_and(|overload| overload.is_active(now))
    }

    /// Notes that the `live` lane has dropped a frame.
    #[cold]
    pub(super) fn on_live_drop(&mut self, now: Time) {
        self.overload.get_or_insert_default().on_drop(now);
    }

    /// Drops the frames of an overloaded lane that have waited too long.
    #[cold]
    pub(super) fn expire_live(&mut self, tenant: TenantKey, now: Time, drops: &mut Drops) {
        if self.lanes.expire(Expiry::Age, Some(tenant), now, drops) {
            self.on_live_drop(now);
        }
    }

    fn watch_overload(&mut self, tenant: TenantKey, now: Time, drops: &mut Drops) {
        // Frames beyond their own time to live are no sign of an overload.
        self.lanes.expire(Expiry::TimeToLive, Some(tenant), now, drops);
        if self.is_overloaded(now) {
            return self.expire_live(tenant, now, drops);
        }
        let lane = self.lanes.lane(Class::Live);
        if lane.oldest_queued_at().is_some_and(|since| now > since.plus_millis(LIVE_AGE_MS_MAX)) {
            self.overload.get_or_insert_default().on_long_backlog(lane.bytes(), now);
        } else {
            self.overload = None;
        }
    }
}
