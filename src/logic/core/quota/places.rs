//! Derives from a broker's file descriptors and memory how many connections it accepts: handshakes, sessions, and
//! sessions of one tenant.

use crate::limits::{
    DESCRIPTORS_SPARE, HANDSHAKES_MAX, NODE_BYTES_PER_SESSION, SESSIONS_MAX, SESSIONS_PER_FREE_SLOT,
    SESSIONS_WITH_ANY_MEMORY, TENANT_SESSIONS_KEPT,
};

/// Divisor of the available descriptors: at most that part is kept for uses other than clients.
const SPARE_PARTS: usize = 4;

/// Divisor of the descriptors for clients: that part is the number of unfinished handshakes.
const HANDSHAKE_PARTS: usize = 16;

/// Maximum numbers of clients' connections, derived from the process's limits for file descriptors and memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionLimits {
    /// Unfinished handshakes.
    pub handshakes: usize,
    /// Sessions.
    pub sessions: usize,
}

impl ConnectionLimits {
    /// Divides `limit` file descriptors, of which the broker itself has opened `own`.
    ///
    /// Some descriptors are kept for files, name lookups and operators. A handshake may need two descriptors: one for
    /// itself, and one for the evicted handshake that has not terminated yet.
    #[must_use]
    pub fn of(limit: usize, own: usize) -> Self {
        let available = limit.saturating_sub(own);
        let spare = (available / SPARE_PARTS).min(DESCRIPTORS_SPARE);
        let for_clients = available - spare;
        let handshakes = (for_clients / HANDSHAKE_PARTS).min(HANDSHAKES_MAX);
        Self { handshakes, sessions: (for_clients - 2 * handshakes).min(SESSIONS_MAX) }
    }

    /// Returns these limits, reduced to the number of sessions that fit into a node's memory.
    #[must_use]
    pub fn within(self, node_bytes: usize) -> Self {
        let sessions = (node_bytes / NODE_BYTES_PER_SESSION).max(SESSIONS_WITH_ANY_MEMORY);
        Self { sessions: self.sessions.min(sessions), ..self }
    }

    /// Returns true if a tenant with `held` sessions may open another one while there are `open` sessions in all.
    /// `tenants` has the number of sessions of each tenant that the broker serves.
    ///
    /// Some slots are reserved for the first sessions of each tenant. Beyond these, a tenant's limit shrinks with the
    /// number of free slots. A single tenant gets eight ninths of all slots; two tenants get eight seventeenths each.
    #[must_use]
    pub fn admits(&self, held: usize, open: usize, tenants: impl ExactSizeIterator<Item = usize>) -> bool {
        let free = self.sessions.saturating_sub(open);
        // Only the slots that a single tenant would leave free are reserved, so idle tenants do not lower its limit.
        let kept_max = self.sessions / (SESSIONS_PER_FREE_SLOT + 1);
        let kept_for_each = (kept_max / tenants.len().max(1)).clamp(1, TENANT_SESSIONS_KEPT);
        if held < kept_for_each {
            return free > 0;
        }
        if held >= free.saturating_mul(SESSIONS_PER_FREE_SLOT) {
            return false;
        }
        if free > kept_max {
            return true;
        }
        let unused_reserved: usize = tenants.map(|sessions| kept_for_each.saturating_sub(sessions)).sum();
        free > unused_reserved
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_use_has_its_part_of_the_file_descriptors() {
        for limit in [0, 1, 40, 256, 1_024, 20_000, 1_000_000, usize::MAX] {
            let ConnectionLimits { handshakes, sessions } = ConnectionLimits::of(limit, 40);
            assert!(40 + 2 * handshakes + sessions <= limit.max(40), "{limit}");
            let spare = limit.saturating_sub(40 + 2 * handshakes + sessions);
            assert!(spare >= (limit.saturating_sub(40) / 4).min(DESCRIPTORS_SPARE), "{limit}");
        }
        assert_eq!(
            ConnectionLimits::of(1_000_000, 40),
            ConnectionLimits { handshakes: HANDSHAKES_MAX, sessions: SESSIONS_MAX }
        );
        assert_eq!(ConnectionLimits::of(1_024, 40), ConnectionLimits { handshakes: 53, sessions: 750 });
    }

    fn admits(places: ConnectionLimits, held: &[usize], tenant: usize) -> bool {
        places.admits(held[tenant], held.iter().sum(), held.iter().copied())
    }

    /// Opens sessions for tenants in turn until all are refused. Returns the number of sessions of each.
    fn fill(places: ConnectionLimits, tenants: usize) -> Vec<usize> {
        let mut held = vec![0; tenants];
        loop {
            let before = held.clone();
            for tenant in 0..tenants {
                if admits(places, &held, tenant) {
                    held[tenant] += 1;
                }
            }
            if held == before {
                return held;
            }
        }
    }

    #[test]
    fn the_sessions_of_any_number_of_tenants_leave_memory_for_messages_and_the_store() {
        use crate::limits::{SESSION_BUFFER_BYTES, SESSION_RESERVED_BYTES};
        let node_bytes = 128 << 20;
        let open: usize = fill(ConnectionLimits::of(1_000_000, 40).within(node_bytes), 20).iter().sum();
        assert!(
            (1_000..=node_bytes / 3 * 2 / (SESSION_RESERVED_BYTES + SESSION_BUFFER_BYTES)).contains(&open),
            "{open}"
        );
    }

    #[test]
    fn tenants_that_open_all_sessions_they_can_leave_places() {
        let places = ConnectionLimits { handshakes: 0, sessions: 900 };
        assert_eq!(fill(places, 1), [800]);
        let two = fill(places, 2);
        assert!(two.iter().all(|held| (420..=430).contains(held)), "{two:?}");
        for greedy in 1..50 {
            let held = [fill(places, greedy), vec![0]].concat();
            assert!(admits(places, &held, greedy), "{greedy} greedy tenants leave no place to a new one");
        }
        assert!(!admits(places, &[900, 0], 1));
    }

    /// Lets each tenant open all sessions that it can before the next one begins. Returns the number of sessions of
    /// each.
    fn fill_one_by_one(places: ConnectionLimits, tenants: usize) -> Vec<usize> {
        let mut held = vec![0; tenants];
        for tenant in 0..tenants {
            while admits(places, &held, tenant) {
                held[tenant] += 1;
            }
        }
        held
    }

    #[test]
    fn the_last_of_many_greedy_tenants_still_gets_its_places() {
        let places = ConnectionLimits { handshakes: 0, sessions: 900 };
        for (tenants, least) in [(5, 6), (16, 6), (17, 5), (50, 2), (100, 1)] {
            let held = fill_one_by_one(places, tenants);
            assert_eq!(held[0], 800);
            assert!(held.iter().all(|held| *held >= least), "{held:?}");
        }
        let held = fill_one_by_one(places, 1_000);
        assert_eq!((held[0], held[100], held[101]), (800, 1, 0), "more tenants than kept places");
    }
}
