//! Allocates the numeric ids of sessions and senders, and the unguessable tickets of requests to other tenants.
//!
//! Clients see session numbers, so a number must not reveal the activity of other tenants. Each tenant counts in its
//! own block, whose index is derived from a secret: 48392000001, 48392000002, and so on. Numbers are unique within one
//! run of a broker. They stay below 2⁵³, so JavaScript represents them exactly.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};

use glocal_core::call::Ticket;
use glocal_core::name::TenantId;
use parking_lot::Mutex;

/// Number of session numbers in a block.
const BLOCK_SIZE: u64 = 100_000;
/// Possible indexes of a tenant's first block. The range keeps numbers short, and is far larger than the number of
/// tenants on a broker.
const FIRST_BLOCK_INDEXES: Range<u64> = 100_000..1_000_000;
/// Possible indexes of a tenant's further blocks.
const LATER_BLOCK_INDEXES: Range<u64> = 1_000_000..10_000_000_000;

/// Source of the numbers of one node.
#[derive(Debug, Default)]
pub struct Numbers {
    sessions: Mutex<Sessions>,
    sender: AtomicU32,
}

#[derive(Debug, Default)]
struct Sessions {
    secret: u64,
    /// Number of tickets so far.
    tickets: u64,
    /// Last number of each tenant.
    last: BTreeMap<TenantId, u64>,
    /// Indexes of all allocated blocks.
    taken: BTreeSet<u64>,
}

impl Numbers {
    /// Sets the secret from which block indexes are derived. Without a secret, a tenant could detect that another
    /// tenant has taken its predictable index.
    pub fn set_secret(&self, secret: u64) {
        self.sessions.lock().secret = secret;
    }

    /// Returns the number of a new session of a tenant. It is never 0.
    pub fn next_session(&self, tenant: &TenantId) -> u64 {
        let mut sessions = self.sessions.lock();
        let number = match sessions.last.get(tenant).copied() {
            None => sessions.take_block(tenant, 0, &FIRST_BLOCK_INDEXES),
            Some(last) if (last + 1) % BLOCK_SIZE == 0 => sessions.take_block(tenant, last, &LATER_BLOCK_INDEXES),
            Some(last) => last + 1,
        };
        sessions.last.insert(tenant.clone(), number);
        number
    }

    /// Returns the ticket of a new call. Without the secret, a ticket cannot be guessed and reveals nothing about other
    /// calls.
    pub(crate) fn next_ticket(&self, incarnation: u64) -> Ticket {
        let mut hasher = DefaultHasher::new();
        let mut sessions = self.sessions.lock();
        sessions.tickets += 1;
        (sessions.secret, incarnation, sessions.tickets).hash(&mut hasher);
        drop(sessions);
        let high = hasher.finish();
        // One more byte of input gives a second hash, for the low half.
        hasher.write_u8(0);
        Ticket(u128::from(high) << u64::BITS | u128::from(hasher.finish()))
    }

    /// Returns a new sender handle, which only brokers see. Handles wrap around after 2³² senders. A lane that still
    /// has the old handle would then mistake the new sender for the old one.
    pub(crate) fn next_sender(&self) -> u32 {
        self.sender.fetch_add(1, Ordering::Relaxed).wrapping_add(1)
    }
}

impl Sessions {
    /// Allocates a free block for the numbers after `last`, which is 0 for a tenant's first block. Returns its first
    /// number.
    fn take_block(&mut self, tenant: &TenantId, last: u64, indexes: &Range<u64>) -> u64 {
        let mut hasher = DefaultHasher::new();
        (self.secret, tenant.as_str(), last).hash(&mut hasher);
        loop {
            let index = indexes.start + hasher.finish() % (indexes.end - indexes.start);
            if self.taken.insert(index) {
                return index * BLOCK_SIZE + 1;
            }
            // The block is taken, so change the hash and try again.
            hasher.write_u8(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tenant(id: &str) -> TenantId {
        TenantId::parse(id).unwrap()
    }

    #[test]
    fn the_numbers_of_a_tenant_do_not_depend_on_other_tenants() {
        let numbers_beside = |others: usize| {
            let numbers = Numbers::default();
            let next = |_| {
                (0..others).for_each(|other| _ = numbers.next_session(&tenant(&format!("other{}", other % 5))));
                numbers.next_session(&tenant("acme"))
            };
            (0..3).map(next).collect::<Vec<_>>()
        };
        assert_eq!(numbers_beside(37), numbers_beside(0));
    }

    #[test]
    fn numbers_never_repeat_when_blocks_end_or_tenants_meet() {
        let numbers = Numbers::default();
        let busy = tenant("busy");
        let of_busy = (0..BLOCK_SIZE + 9).map(|_| numbers.next_session(&busy));
        // So many tenants draw the same place several times.
        let of_others = (0..4000).map(|other| numbers.next_session(&tenant(&format!("other{other}"))));
        let mut all: Vec<u64> = of_busy.chain(of_others).collect();
        all.sort_unstable();
        assert!(all.is_sorted_by(|one, next| one < next));
        assert!(all.iter().all(|number| (1..1 << 53).contains(number)));
    }
}
