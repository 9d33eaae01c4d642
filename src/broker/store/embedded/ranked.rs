//! Mutexes with a rank. A thread must lock them in ascending order of rank, which prevents deadlocks.
//!
//! Debug builds panic if the order is violated, even without contention. Release builds do not check the order.

use std::cell::Cell;
use std::ops::{Deref, DerefMut};

use parking_lot::{Mutex, MutexGuard};

// The ranks, in locking order. Each is named after the field of `Embedded` that it belongs to.
pub(super) const COMPACTOR: u8 = 0;
pub(super) const SEPARATING: u8 = 1;
pub(super) const DATABASE: u8 = 2;
pub(super) const FILES: u8 = 3;
pub(super) const FAILURE: u8 = 4;
pub(super) const VIEW: u8 = 5;
pub(super) const QUARANTINE: u8 = 6;

thread_local! {
    /// A bit for the rank of each lock that this thread holds.
    static HELD: Cell<u8> = const { Cell::new(0) };
}

/// Mutex that may be locked only while the thread holds no lock of the same or a higher rank.
#[derive(Debug, Default)]
pub(super) struct Ranked<T, const RANK: u8>(Mutex<T>);

/// Guard of a [`Ranked`] mutex.
pub(super) struct Guard<'l, T, const RANK: u8>(MutexGuard<'l, T>);

impl<T, const RANK: u8> Ranked<T, RANK> {
    pub(super) const fn new(value: T) -> Self {
        Self(Mutex::new(value))
    }

    pub(super) fn lock(&self) -> Guard<'_, T, RANK> {
        if cfg!(debug_assertions) {
            let held = HELD.get();
            assert!(held >> RANK == 0, "the lock of rank {RANK} is taken out of order, after those in {held:#b}");
            HELD.set(held | (1 << RANK));
        }
        Guard(self.0.lock())
    }
}

impl<T, const RANK: u8> Drop for Guard<'_, T, RANK> {
    fn drop(&mut self) {
        if cfg!(debug_assertions) {
            HELD.set(HELD.get() & !(1 << RANK));
        }
    }
}

impl<T, const RANK: u8> Deref for Guard<'_, T, RANK> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T, const RANK: u8> DerefMut for Guard<'_, T, RANK> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}

#[cfg(test)]
#[cfg(debug_assertions)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "out of order")]
    fn a_lower_rank_after_a_higher_one_panics() {
        let (files, view) = (Ranked::<(), FILES>::default(), Ranked::<(), VIEW>::default());
        let _view = view.lock();
        let _files = files.lock();
    }
}
