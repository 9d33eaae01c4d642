//! Postpones the probes for messages that still wait in a queue of this broker.

use super::{FirstHop, Outgoing};
use crate::limits::RELIABLE_TICK_MS;
use crate::time::Time;

impl<M, R> Outgoing<M, R> {
    /// Restarts the timeouts of targets whose first copy is still in a lane of this broker. Such a copy cannot have
    /// been acknowledged yet, so the target is not unresponsive, and a probe would only queue behind the copy.
    ///
    /// `oldest_queued_at` returns the time at which the oldest frame in the lane of a path was queued. Must be called
    /// before [`Self::due`].
    pub fn postpone_probes(&mut self, now: Time, oldest_queued_at: impl Fn(FirstHop) -> Option<Time>) {
        for target in self.targets.values_mut() {
            let Some(sent) = target.first_in_flight().and_then(|copy| copy.sent) else { continue };
            let Some(first_hop) = target.first_hop else { continue };
            // Lanes are first in, first out. A copy enters its lane a moment after it is sent.
            if oldest_queued_at(first_hop).is_some_and(|queued_at| queued_at <= sent.plus_millis(RELIABLE_TICK_MS)) {
                target.probing.postpone(now);
                target.last_acknowledgement = now;
            }
        }
    }
}
