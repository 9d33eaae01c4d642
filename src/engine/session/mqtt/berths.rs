//! Places of sessions without a connection. A seat names its place by a number, because the table of seats knows no machine.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::state::State;

/// Place of one session. Its old machine works on it there, until a new one takes it.
pub(super) type Berth = Mutex<Option<Box<State>>>;

/// The berths of all machines of one broker.
#[derive(Debug, Default)]
pub struct Berths {
    by_number: Mutex<BTreeMap<u64, Arc<Berth>>>,
    next: AtomicU64,
}

impl Berths {
    /// Adds a berth, and returns its number.
    pub(super) fn add(&self, berth: Arc<Berth>) -> u64 {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        self.by_number.lock().insert(number, berth);
        number
    }

    pub(super) fn get(&self, number: u64) -> Option<Arc<Berth>> {
        self.by_number.lock().get(&number).cloned()
    }

    pub(super) fn remove(&self, number: u64) {
        self.by_number.lock().remove(&number);
    }
}
