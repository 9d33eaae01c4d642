//! Extends an MQTT session's wait for a response of the home while messages are [in transit](crate::deliver::transit).

use glocal_core::limits::TRANSIT_WAIT_MS_MAX;
use glocal_core::time::Time;

use crate::limits::MQTT_COMMIT_MS_MAX;

/// Extension of the timeout for the home's response.
#[derive(Debug, Default)]
pub(super) struct Extension {
    /// Extended deadline.
    pub(super) until: Time,
    /// Sum of the extensions since the last response. It is limited, so that the wait for a lost response expires even
    /// on a busy path.
    granted_ms: u64,
}

impl Extension {
    /// Extends the wait. Returns false if it has reached its limit.
    pub(super) const fn grant(&mut self, now: Time) -> bool {
        if self.granted_ms >= TRANSIT_WAIT_MS_MAX {
            return false;
        }
        self.granted_ms += MQTT_COMMIT_MS_MAX;
        self.until = now.plus_millis(MQTT_COMMIT_MS_MAX);
        true
    }

    pub(super) const fn note_response(&mut self) {
        self.granted_ms = 0;
    }
}
