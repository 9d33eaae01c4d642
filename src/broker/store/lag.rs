//! Lock-free signal that the background checkpoint is falling behind the commits.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;

/// State of the background checkpoint, which the writer sets and other threads watch.
#[derive(Debug, Default)]
pub(crate) struct Lag {
    /// True while a frozen memtable waits for its checkpoint to finish.
    is_due: AtomicBool,
    /// True if a checkpoint is due, and the active memtable is already crowded.
    is_behind: watch::Sender<bool>,
}

impl Lag {
    /// Updates the signal. `is_due` is true while a frozen memtable waits for its checkpoint to finish. `is_crowded` is
    /// true if the active memtable should receive no more commits.
    pub(crate) fn set(&self, is_due: bool, is_crowded: bool) {
        self.is_due.store(is_due, Ordering::SeqCst);
        let is_behind = is_due && is_crowded;
        if self.is_behind() != is_behind {
            self.is_behind.send_replace(is_behind);
        }
    }

    pub(crate) fn is_due(&self) -> bool {
        self.is_due.load(Ordering::SeqCst)
    }

    /// Returns true if commits will soon have to wait for the checkpoint.
    pub(crate) fn is_behind(&self) -> bool {
        *self.is_behind.borrow()
    }

    /// Waits until the store has caught up. It may be behind again when this returns.
    pub(crate) async fn caught_up(&self) {
        let mut is_behind = self.is_behind.subscribe();
        if *is_behind.borrow_and_update() {
            // The sender outlives this call.
            let _ = is_behind.changed().await;
        }
    }
}
