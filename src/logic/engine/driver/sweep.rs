//! Frees expired reply routes and *calls* (open requests to other tenants) in small batches, one tenant after the
//! other.
//!
//! A sweep only reclaims memory, since an expired entry is never used.

use glocal_core::keys::TenantKey;
use glocal_core::limits::REPLY_ROUTE_SHORT_MS;
use glocal_core::time::Time;

use super::Driver;

/// Table of one tenant that may have expired entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Unswept {
    Calls(TenantKey),
    Replies(TenantKey),
}

impl Driver {
    /// Frees one batch. Returns true if the caller should call again without a pause.
    pub fn sweep(&mut self, now: Time) -> bool {
        let Some(table) = self.unswept.pop_front() else { return false };
        let has_more = match table {
            Unswept::Calls(tenant) => self.shared.calls.sweep(tenant, now),
            Unswept::Replies(tenant) => self.tenants().by_key(tenant).is_some_and(|tenant| tenant.replies().sweep(now)),
        };
        if has_more {
            self.unswept.push_back(table);
        }
        !self.unswept.is_empty()
    }

    /// Queues the tables that [`Self::sweep`] must visit.
    pub(super) fn plan_sweeps(&mut self, now: Time) {
        let mut tables = Vec::from(std::mem::take(&mut self.unswept));
        tables.extend(self.shared.calls.expired(now).into_iter().map(Unswept::Calls));
        let tenants = self.tenants();
        if now >= self.sweeps_at && tenants.sweeps.replies.take() {
            // This scan visits every tenant, so it runs only at an interval.
            self.sweeps_at = now.plus_millis(REPLY_ROUTE_SHORT_MS / 2);
            for tenant in tenants.iter().filter(|tenant| !tenant.replies().is_empty()) {
                tables.push(Unswept::Replies(tenant.key()));
                tenants.sweeps.replies.request();
            }
        }
        tables.sort_unstable();
        tables.dedup();
        self.unswept = tables.into();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use crate::limits::{CALL_MS, CALLS_FREED_PER_CALL};
    use glocal_core::limits::SWEPT_ENTRIES_MAX;
    use glocal_core::name::{OwnedName, RawName};

    use super::*;
    use crate::shared::calls::Call;
    use crate::testing::{NOW, Node};

    /// Opens calls of one new session. Returns a function that counts those that are not freed.
    fn open(node: &Node, tenant: &str, count: usize, now: Time) -> impl Fn() -> usize + use<> {
        let name = OwnedName::from(RawName::parse(b"x").unwrap());
        let of_session = Arc::new(());
        for _ in 0..count {
            let call = Call {
                owner: node.tenant("private").key(),
                name: name.clone(),
                tenant: node.tenant(tenant),
                session: 1,
                inbox: name.clone(),
                of_session: Arc::clone(&of_session),
            };
            node.shared.calls.open(node.shared.numbers.next_ticket(1), call, now).unwrap();
        }
        move || Arc::strong_count(&of_session) - 1
    }

    #[test]
    fn expired_calls_are_freed_in_pieces_and_never_in_a_turn_of_another_tenant() {
        const CALLS: usize = 8_000;
        let mut node = Node::new(0);
        let flood = open(&node, "tenantA", CALLS, NOW);
        let few = open(&node, "tenantB", 10, NOW);
        let later = NOW.plus_millis(CALL_MS);
        let fresh = open(&node, "tenantB", 1, later);
        assert_eq!(flood(), CALLS);
        drop(open(&node, "tenantA", 1, later));
        assert_eq!(flood(), CALLS - CALLS_FREED_PER_CALL);

        node.driver.tick(later, 0);
        node.driver.sweep(later);
        assert_eq!((flood(), few()), (CALLS - CALLS_FREED_PER_CALL - SWEPT_ENTRIES_MAX, 0));
        let mut left = flood();
        while node.driver.sweep(later) {
            assert_eq!(left - flood(), SWEPT_ENTRIES_MAX);
            left = flood();
        }
        assert_eq!((flood(), fresh()), (0, 1));
    }
}
