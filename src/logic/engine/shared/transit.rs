//! Records the brokers to and from which a tenant's reliable messages are delayed. See [`crate::deliver::transit`].

use std::collections::BTreeMap;

use glocal_core::keys::TenantKey;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::time::Time;
use parking_lot::Mutex;

/// Interval at which a lasting delay is recorded and announced again, in milliseconds.
pub(crate) const NOTICE_INTERVAL_MS: u64 = 2_000;
/// Lifetime of the record of an outbound delay, in milliseconds. It outlasts the delay, so that the response can
/// return.
const OUTBOUND_LIFETIME_MS: u64 = 2 * NOTICE_INTERVAL_MS;
/// Lifetime of another broker's notice, in milliseconds. It is long because the next notice may wait behind the slices
/// of other lanes.
pub(crate) const INBOUND_LIFETIME_MS: u64 = 5 * NOTICE_INTERVAL_MS;

/// Times of the latest delays. Each map has at most one entry for each tenant and broker of the bundle.
#[derive(Debug, Default)]
pub(crate) struct Transit {
    outbound: Mutex<BTreeMap<TenantKey, BTreeMap<BrokerIndex, Time>>>,
    inbound: Mutex<BTreeMap<(TenantKey, BrokerIndex), Time>>,
}

impl Transit {
    /// Records that messages for a broker are delayed. Returns false if that was recorded within
    /// [`NOTICE_INTERVAL_MS`].
    pub(crate) fn note_outbound(&self, tenant: TenantKey, target: BrokerIndex, now: Time) -> bool {
        let mut outbound = self.outbound.lock();
        let targets = outbound.entry(tenant).or_default();
        let is_due = !is_recent(targets.get(&target), NOTICE_INTERVAL_MS, now);
        if is_due {
            targets.insert(target, now);
        }
        is_due
    }

    /// Records a broker's notice that its messages for this broker are delayed.
    pub(crate) fn note_inbound(&self, tenant: TenantKey, origin: BrokerIndex, now: Time) {
        self.inbound.lock().insert((tenant, origin), now);
    }

    /// Returns true if messages for any broker are delayed.
    pub(crate) fn has_outbound(&self, tenant: TenantKey, now: Time) -> bool {
        let mut outbound = self.outbound.lock();
        let Some(targets) = outbound.get_mut(&tenant) else { return false };
        targets.retain(|_, time| is_recent(Some(time), OUTBOUND_LIFETIME_MS, now));
        !targets.is_empty()
    }

    /// Returns true if messages to or from a broker are delayed.
    pub(crate) fn is_delayed(&self, tenant: TenantKey, broker: BrokerIndex, now: Time) -> bool {
        if is_recent(self.inbound.lock().get(&(tenant, broker)), INBOUND_LIFETIME_MS, now) {
            return true;
        }
        self.outbound
            .lock()
            .get(&tenant)
            .is_some_and(|targets| is_recent(targets.get(&broker), OUTBOUND_LIFETIME_MS, now))
    }
}

fn is_recent(time: Option<&Time>, lifetime_ms: u64, now: Time) -> bool {
    time.is_some_and(|time| now < time.plus_millis(lifetime_ms))
}
