//! Charges the memory of HTTP request and response bodies to the connection's tenant.
//!
//! Memory is reserved before a body is read, and a request without room is refused. The size of an answer is known only
//! when it exists. So it is charged afterwards, and a client that does not read it loses its connection in a shortage.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use glocal_core::limits::HTTP_FREE_BYTES;
use glocal_core::quota::memory::{Account, Charge, Reading, Reserved};

use crate::failure::Failure;

/// Number of copies of a body that exist at once: as read, as parsed, and as sent to the session.
pub(crate) const BODY_COPIES: usize = 3;
/// Estimated memory of one item of a list while it waits for its answer, in bytes.
pub(crate) const OPEN_REQUEST_BYTES: usize = 2 * 1024;
/// Estimated memory of one parsed JSON value beside its text, in bytes.
pub(crate) const JSON_VALUE_BYTES: usize = 64;
/// Estimated memory of one parsed header beside its text, in bytes.
pub(crate) const HEADER_BYTES: usize = 128;

/// Memory of one connection.
#[derive(Clone, Debug)]
pub(crate) struct Memory {
    account: Arc<Account>,
    /// Size of the answers that are not written yet.
    unwritten: Arc<AtomicUsize>,
}

/// Part of an answer, which is charged until it is written.
struct Charged {
    bytes: Bytes,
    unwritten: Arc<AtomicUsize>,
    _charge: Charge,
}

impl Memory {
    pub(crate) fn new(account: Arc<Account>) -> Self {
        Self { account, unwritten: Arc::default() }
    }

    /// Returns an empty reservation.
    pub(crate) fn reservation(&self) -> Reserved {
        Reserved::new(Arc::clone(&self.account))
    }

    /// Returns an empty charge for large messages.
    pub(crate) fn reading(&self) -> Reading {
        Reading::new(Arc::clone(&self.account))
    }

    /// Charges a part of an answer for as long as it exists.
    pub(crate) fn charge(&self, bytes: Bytes) -> Bytes {
        if bytes.len() <= HTTP_FREE_BYTES {
            return bytes;
        }
        let mut charge = Charge::new(Arc::clone(&self.account));
        charge.set_held(bytes.len());
        self.unwritten.fetch_add(bytes.len(), Ordering::Relaxed);
        Bytes::from_owner(Charged { bytes, unwritten: Arc::clone(&self.unwritten), _charge: charge })
    }

    /// Returns true if the tenant lacks memory, and the unwritten answers exceed this connection's part.
    pub(crate) fn must_give_way(&self) -> bool {
        self.unwritten.load(Ordering::Relaxed) > self.account.keep()
    }
}

/// Raises a reservation to `bytes`. One request takes at most half of the memory that its tenant may reserve.
pub(crate) fn reserve(reserved: &mut Reserved, bytes: usize) -> Result<(), Failure> {
    if bytes <= HTTP_FREE_BYTES || reserved.resize(bytes.min(reserved.half_of_limit())) {
        return Ok(());
    }
    Err(Failure::new(503, "the tenant has no memory left for this body; send fewer large requests at once"))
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
    use glocal_core::quota::memory::{MemoryBounds, Pool};

    use super::*;

    pub(crate) const MIB: usize = 1024 * 1024;

    /// Returns the memory of a connection whose tenant has 8 MiB.
    pub(crate) fn memory() -> Memory {
        let pool = Pool::new(MemoryBounds { node_bytes: 1024 * MIB, tenant_bytes: 8 * MIB });
        Memory::new(Arc::new(Account::new(Arc::new(pool))))
    }

    #[test]
    fn large_bodies_take_turns_and_small_ones_always_fit() {
        let memory = memory();
        let mut all: Vec<_> = (0..4).map(|_| memory.reservation()).collect();
        let granted = all.iter_mut().filter_map(|reserved| reserve(reserved, 100 * MIB).ok()).count();
        assert_eq!(granted, 2);
        assert_eq!(reserve(&mut memory.reservation(), HTTP_FREE_BYTES), Ok(()));
        all.clear();
        assert_eq!(memory.account.reserved(), 0);
    }

    #[test]
    fn an_answer_is_charged_until_it_is_written() {
        let memory = memory();
        let answer = memory.charge(vec![0; 9 * MIB].into());
        assert!(memory.must_give_way());
        drop(answer);
        assert_eq!((memory.account.used(), memory.must_give_way()), (0, false));
    }
}
