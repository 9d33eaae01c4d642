//! Holds the state of *parked* MQTT sessions: persistent sessions that wait in memory for their client to reconnect.
//!
//! The table of client ids stores an index into this map, so that it does not depend on [`State`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::state::State;

/// State of one session after its connection has closed. The old machine keeps running it until a new connection takes
/// it over.
pub(super) type ParkedState = Mutex<Option<Box<State>>>;

/// One [`ParkedState`] for each MQTT machine of a broker, by index.
#[derive(Debug, Default)]
pub struct ParkedSessions {
    by_number: Mutex<BTreeMap<u64, Arc<ParkedState>>>,
    next: AtomicU64,
}

impl ParkedSessions {
    /// Adds an entry, and returns its index.
    pub(super) fn add(&self, parked_state: Arc<ParkedState>) -> u64 {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        self.by_number.lock().insert(number, parked_state);
        number
    }

    pub(super) fn get(&self, number: u64) -> Option<Arc<ParkedState>> {
        self.by_number.lock().get(&number).cloned()
    }

    pub(super) fn remove(&self, number: u64) {
        self.by_number.lock().remove(&number);
    }
}
