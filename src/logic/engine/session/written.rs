//! Counts the messages taken from a session's send queues, as either written to its client or lost with the connection.

use std::sync::Arc;

use glocal_core::count::{ClassCounters, Drop as DropReason};
use glocal_core::keys::TenantKey;
use glocal_core::name::Class;
use glocal_core::queue::sched::{Dequeued, Drops};
use glocal_core::tenant::Tenant;

use crate::shared::Shared;

/// Counters for the messages sent to one session, by the tenant of each message.
#[derive(Debug)]
pub struct Account {
    shared: Arc<Shared>,
    own: Arc<Tenant>,
}

impl Account {
    /// Creates the counters for a session of the tenant `own`.
    #[must_use]
    pub const fn new(shared: Arc<Shared>, own: Arc<Tenant>) -> Self {
        Self { shared, own }
    }

    /// Counts all taken messages as written.
    pub fn written(&self, drops: &mut Drops) {
        self.ended(drops, 0);
    }

    /// Counts the taken messages. The last `unwritten` bytes were lost with the connection.
    pub fn ended(&self, drops: &mut Drops, mut unwritten: usize) {
        for Dequeued { tenant, class, messages, counted, bytes } in drops.drain_taken().rev() {
            let lost_bytes = unwritten.min(bytes);
            unwritten -= lost_bytes;
            let Some(class) = class else { continue };
            if messages == 0 {
                continue;
            }
            // Usage must never be overstated, so a batch is not counted if any of its bytes was lost.
            if lost_bytes == 0 {
                self.own.usage().deliver(counted);
            }
            // A message counts as lost if its last byte was not written.
            let lost = (messages.saturating_mul(lost_bytes as u64)).div_ceil(bytes.max(1) as u64);
            self.count(tenant, class, |counters| {
                counters.written.add(messages - lost);
                if lost > 0 {
                    counters.dropped(DropReason::Gone, lost);
                }
            });
        }
    }

    fn count(&self, tenant: Option<TenantKey>, class: Class, count: impl FnOnce(&ClassCounters)) {
        let Some(key) = tenant else { return count(self.own.counters().class(class)) };
        if let Some(tenant) = self.shared.tenants().by_key(key) {
            count(tenant.counters().class(class));
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use glocal_core::queue::sched::{QueuedFrame, SessionLanes};

    use super::*;
    use crate::testing::{NOW, Node};

    #[test]
    fn every_message_that_was_taken_out_is_written_or_lost_with_its_connection() {
        let node = Node::new(1);
        let own = node.tenant("tenantA");
        let other = node.tenant("tenantB");
        let account = Account::new(Arc::clone(&node.shared), Arc::clone(&own));
        let counts = |tenant: &Tenant| {
            let counters = tenant.counters().class(Class::Live);
            (counters.written.value(), counters.drops(DropReason::Gone))
        };
        let mut lanes = SessionLanes::default().for_tenant(own.key());
        let mut take = |own_messages, other_messages| {
            for (tenant, messages) in [(&own, own_messages), (&other, other_messages)] {
                let frames = QueuedFrame::new(Bytes::from(vec![0; 10 * messages as usize])).with_frames(messages);
                assert_eq!(
                    lanes.push_for_tenant(tenant.key(), Class::Live, frames, NOW),
                    glocal_core::queue::sched::Pushed::Queued
                );
            }
            let mut drops = Drops::new();
            lanes.fill(usize::MAX, NOW, &mut Vec::new(), &mut drops);
            drops
        };
        account.written(&mut take(3, 2));
        assert_eq!((counts(&own), counts(&other)), ((3, 0), (2, 0)));
        // Of forty messages of ten bytes each, the last one and a half are missing.
        let mut drops = take(20, 20);
        account.ended(&mut drops, 15);
        assert_eq!((counts(&own).0 + counts(&other).0, counts(&own).1 + counts(&other).1), (5 + 38, 2));
        account.ended(&mut drops, 15);
        assert_eq!(counts(&own).0 + counts(&other).0, 43, "once");
        account.ended(&mut take(1, 1), 1_000);
        assert_eq!((counts(&own).0 + counts(&other).0, counts(&own).1 + counts(&other).1), (43, 4));
    }
}
