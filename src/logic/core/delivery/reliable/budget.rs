//! Memory budget for reliable delivery between brokers. It charges a tenant for the messages that await an
//! acknowledgement or have arrived out of order.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use parking_lot::Mutex;
use smallvec::SmallVec;

use crate::limits::MEMORY_STEP_BYTES;
use crate::quota::memory::{Account, Charge};

/// Memory budget of one flow of one tenant, for unacknowledged and out-of-order messages together. The limits are those
/// of the tenant's accounts, which must all have free capacity.
///
/// The budget charges and checks the accounts only in steps of [`MEMORY_STEP_BYTES`], so it rarely touches shared
/// counters. An empty flow accepts one message of any size, so it never stalls.
#[derive(Debug)]
pub struct Budget {
    used: AtomicUsize,
    /// Bytes that the flow may use before the accounts are checked again.
    credit: AtomicUsize,
    charges: Mutex<SmallVec<[Charge; 2]>>,
    /// True if a message did not fit since the last [`Self::take_exceeded`].
    was_exceeded: AtomicBool,
}

impl Budget {
    /// Returns an empty budget.
    #[must_use]
    pub fn new(accounts: impl IntoIterator<Item = Arc<Account>>) -> Self {
        Self {
            used: AtomicUsize::new(0),
            credit: AtomicUsize::new(0),
            charges: Mutex::new(accounts.into_iter().map(Charge::new).collect()),
            was_exceeded: AtomicBool::new(false),
        }
    }

    /// Returns true if the budget allows `bytes` more.
    #[must_use]
    pub fn fits(&self, bytes: usize) -> bool {
        let used = self.used();
        let total = used.saturating_add(bytes);
        if used == 0 || total <= MEMORY_STEP_BYTES || bytes <= self.credit.load(Ordering::Relaxed) {
            return true;
        }
        let capacity =
            self.charges.lock().iter().map(|charge| charge.account().holder_capacity()).min().unwrap_or(usize::MAX);
        let Some(spare) = capacity.checked_sub(total) else {
            self.was_exceeded.store(true, Ordering::Relaxed);
            return false;
        };
        self.credit.store(bytes.saturating_add(spare.min(MEMORY_STEP_BYTES)), Ordering::Relaxed);
        true
    }

    /// Reserves `bytes` without a check. The caller has called [`Self::fits`], or replaces a message that was already
    /// charged.
    pub fn reserve(&self, bytes: usize) {
        // A concurrent call can only cause an early check.
        let credit = self.credit.load(Ordering::Relaxed);
        self.credit.store(credit.saturating_sub(bytes), Ordering::Relaxed);
        let before = self.used.fetch_add(bytes, Ordering::Relaxed);
        self.charge(before, before.saturating_add(bytes));
    }

    /// Releases `bytes` that [`Self::reserve`] has reserved.
    pub fn release(&self, bytes: usize) {
        let before = self.used.fetch_sub(bytes, Ordering::Relaxed);
        self.charge(before, before.saturating_sub(bytes));
    }

    /// Returns the number of bytes in use.
    pub fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// Returns true if a message did not fit since the last call.
    pub fn take_exceeded(&self) -> bool {
        self.was_exceeded.swap(false, Ordering::Relaxed)
    }

    /// Charges the memory in use, if the number of whole steps has changed.
    fn charge(&self, before: usize, after: usize) {
        if before / MEMORY_STEP_BYTES == after / MEMORY_STEP_BYTES {
            return;
        }
        let mut charges = self.charges.lock();
        // Read under the lock, so that the last caller sees all earlier changes.
        let used = self.used();
        for charge in charges.iter_mut() {
            charge.set_held(used);
        }
    }
}
