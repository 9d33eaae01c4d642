//! Tracks a publisher that waits for its acknowledgement, and combines the results of a message's copies into that one
//! acknowledgement.

use std::sync::Arc;

use glocal_core::queue::session::SessionHandle;
use parking_lot::Mutex;

use crate::message::queued::Queued;

/// A native session that waits for the acknowledgement of its publish.
#[derive(Debug)]
pub(crate) struct Waiting {
    pub(crate) session: Arc<SessionHandle>,
    /// Client's own number for the publish.
    pub(crate) number: u64,
    /// Number of targets in the acknowledgement, if the session must not learn the real one.
    pub(crate) reported_targets: Option<u32>,
    /// Set if the publish also waits for copies in another class, or for a session store.
    pub(crate) composite: Option<Arc<CompositeAck>>,
}

impl Waiting {
    /// Records that all copies in one class are complete, and have reached `targets` targets. Returns the target count
    /// for the acknowledgement, if the acknowledgement is now due.
    pub(crate) fn finish(&self, targets: u32) -> Option<u32> {
        let targets = match &self.composite {
            Some(composite) => composite.finish_part(targets)?,
            None => targets,
        };
        Some(self.reported_targets.unwrap_or(targets))
    }
}

/// Acknowledgement that consists of several parts. The first part is the publish itself, until all its copies are
/// queued.
#[derive(Debug)]
pub(crate) struct CompositeAck(Mutex<Parts>);

#[derive(Debug)]
struct Parts {
    open: u32,
    targets: u32,
    /// True once the acknowledgement is sent, although parts may be open.
    is_sent: bool,
    /// Receivers of the copy that a session store has.
    queued: Queued,
}

impl CompositeAck {
    pub(crate) const fn new(queued: Queued) -> Self {
        Self(Mutex::new(Parts { open: 1, targets: 0, is_sent: false, queued }))
    }

    pub(crate) fn queued(&self) -> Queued {
        self.0.lock().queued
    }

    /// Adds a part, and returns a handle for its owner.
    pub(crate) fn add_part(composite: &Arc<Self>) -> Arc<Self> {
        composite.0.lock().open += 1;
        Arc::clone(composite)
    }

    /// Completes a part that has reached `targets` targets. After the last part, returns the sum over all parts. If the
    /// sum is 0 but a session store has queued the message, returns 1, because clients interpret 0 as a loss.
    pub(crate) fn finish_part(&self, targets: u32) -> Option<u32> {
        let mut parts = self.0.lock();
        parts.open = parts.open.saturating_sub(1);
        parts.targets = parts.targets.saturating_add(targets);
        if parts.open == 0 { parts.end() } else { None }
    }

    /// Stops waiting for the open parts. Returns the sum over the completed parts, or `None` if the acknowledgement has
    /// already been sent.
    pub(crate) fn end_early(&self) -> Option<u32> {
        self.0.lock().end()
    }

    pub(crate) fn is_sent(&self) -> bool {
        self.0.lock().is_sent
    }
}

impl Parts {
    fn end(&mut self) -> Option<u32> {
        if self.is_sent {
            return None;
        }
        self.is_sent = true;
        Some(self.targets.max(self.queued.is_wanted().into()))
    }
}
