//! Charges the memory of HTTP request and response bodies to the connection's tenant. Reservations also count against
//! the client identity.
//!
//! Memory is reserved before a request body is read, and the request is refused if too little is free. The size of a
//! response is known only after it is built, so a response is charged afterwards. If memory is short, a client that
//! does not read its response is disconnected.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use glocal_core::deny::Access;
use glocal_core::limits::HTTP_FREE_BYTES;
use glocal_core::quota::memory::{Account, Charge, Owner, Reading, Reserved};

use crate::failure::Failure;

/// Number of copies of a body that exist at once: as read, as parsed, and as sent to the session.
pub(crate) const BODY_COPIES: usize = 3;
/// Estimated memory of one item of a batch while it waits for its response, in bytes.
pub(crate) const OPEN_REQUEST_BYTES: usize = 2 * 1024;
/// Estimated memory of one parsed JSON value beside its text, in bytes.
pub(crate) const JSON_VALUE_BYTES: usize = 64;
/// Estimated memory of one parsed header beside its text, in bytes.
pub(crate) const HEADER_BYTES: usize = 128;

/// Callback that counts a request for which there is no memory.
pub(crate) type RefusalCounter = dyn Fn(Access) + Send + Sync;

/// Memory accounting of one connection.
#[derive(Clone)]
pub(crate) struct Memory {
    account: Arc<Account>,
    owner: Owner,
    count_refusal: Arc<RefusalCounter>,
    /// Total size of the responses that are not written yet, in bytes.
    unwritten: Arc<AtomicUsize>,
}

/// Memory reserved for one request. It is released on drop.
pub(crate) struct Reservation {
    reserved: Reserved,
    access: Access,
    count_refusal: Arc<RefusalCounter>,
}

/// Chunk of a response, which is charged until it is written.
struct Charged {
    bytes: Bytes,
    unwritten: Arc<AtomicUsize>,
    _charge: Charge,
}

impl Memory {
    pub(crate) fn new(account: Arc<Account>, owner: Owner, count_refusal: Arc<RefusalCounter>) -> Self {
        Self { account, owner, count_refusal, unwritten: Arc::default() }
    }

    /// Returns an empty reservation. If it cannot grow, the refusal is counted under `access`.
    pub(crate) fn reservation(&self, access: Access) -> Reservation {
        let reserved = Reserved::owned_by(Arc::clone(&self.account), self.owner);
        Reservation { reserved, access, count_refusal: Arc::clone(&self.count_refusal) }
    }

    /// Returns an empty charge for large messages.
    pub(crate) fn reading(&self) -> Reading {
        Reading::new(Arc::clone(&self.account), self.owner)
    }

    /// Charges a chunk of a response until the returned bytes are dropped. Small chunks are free.
    pub(crate) fn charge(&self, bytes: Bytes) -> Bytes {
        if bytes.len() <= HTTP_FREE_BYTES {
            return bytes;
        }
        let mut charge = Charge::new(Arc::clone(&self.account));
        charge.set_held(bytes.len());
        self.unwritten.fetch_add(bytes.len(), Ordering::Relaxed);
        Bytes::from_owner(Charged { bytes, unwritten: Arc::clone(&self.unwritten), _charge: charge })
    }

    /// Returns true if the tenant lacks memory, and the unwritten responses exceed this connection's share.
    pub(crate) fn must_disconnect(&self) -> bool {
        self.unwritten.load(Ordering::Relaxed) > self.account.stalled_holder_max()
    }
}

/// Raises a reservation to `bytes`. One request takes at most half of the memory that its tenant may reserve.
pub(crate) fn reserve(reservation: &mut Reservation, bytes: usize) -> Result<(), Failure> {
    if bytes <= HTTP_FREE_BYTES || reservation.reserved.resize_for_message(bytes) {
        return Ok(());
    }
    (reservation.count_refusal)(reservation.access);
    Err(Failure::new(
        503,
        "the client or its tenant has no memory left for this body; send fewer large requests at once",
    ))
}

impl fmt::Debug for Memory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Memory").field("owner", &self.owner).finish_non_exhaustive()
    }
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Charged {
    fn drop(&mut self) {
        self.unwritten.fetch_sub(self.bytes.len(), Ordering::Relaxed);
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use glocal_core::quota::memory::{MemoryLimits, Pool};

    use super::*;

    pub(crate) const MIB: usize = 1024 * 1024;

    /// Returns the memory of a connection whose tenant has 8 MiB.
    pub(crate) fn memory() -> Memory {
        let pool = Pool::new(MemoryLimits { node_bytes: 1024 * MIB, tenant_bytes: 8 * MIB });
        Memory::new(Arc::new(Account::new(Arc::new(pool))), Owner::Client(1), Arc::new(|_| ()))
    }

    fn of_name(memory: &Memory, name: u64) -> Memory {
        Memory { owner: Owner::Client(name), ..memory.clone() }
    }

    #[test]
    fn a_name_that_stops_within_its_bodies_is_refused_and_counted_and_its_neighbour_is_served() {
        for (bytes, expected) in [(MIB / 2, 4), (100 * MIB, 1)] {
            let refusals = Arc::new(AtomicUsize::new(0));
            let counted = Arc::clone(&refusals);
            let count_refusal = Arc::new(move |_| _ = counted.fetch_add(1, Ordering::Relaxed));
            let greedy = Memory { count_refusal, ..memory() };
            let mut all: Vec<_> = (0..25).map(|_| greedy.reservation(Access::Write)).collect();
            let granted = all.iter_mut().filter_map(|reserved| reserve(reserved, bytes).ok()).count();
            assert_eq!((granted, refusals.load(Ordering::Relaxed)), (expected, 25 - expected));
            assert_eq!(reserve(&mut of_name(&greedy, 2).reservation(Access::Write), bytes), Ok(()));
        }
    }

    #[test]
    fn large_bodies_take_turns_and_small_ones_always_fit() {
        let memory = memory();
        let mut all: Vec<_> = (0..4).map(|name| of_name(&memory, name).reservation(Access::Write)).collect();
        let granted = all.iter_mut().filter_map(|reserved| reserve(reserved, 100 * MIB).ok()).count();
        assert_eq!(granted, 2);
        assert_eq!(reserve(&mut memory.reservation(Access::Write), HTTP_FREE_BYTES), Ok(()));
        all.clear();
        assert_eq!(memory.account.reserved(), 0);
    }

    #[test]
    fn an_answer_is_charged_until_it_is_written() {
        let memory = memory();
        let answer = memory.charge(vec![0; 9 * MIB].into());
        assert!(memory.must_disconnect());
        drop(answer);
        assert_eq!((memory.account.used(), memory.must_disconnect()), (0, false));
    }
}
