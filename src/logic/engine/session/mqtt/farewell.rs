//! Tracks the progress of an MQTT session's will while the module `will` publishes it.

use glocal_core::name::Class;
use glocal_core::time::Time;

/// Progress of a session's will.
#[derive(Debug, Default)]
pub(super) struct WillProgress {
    /// True if the broker is shutting down, so that the will does not wait for the edges.
    pub(super) is_shutting_down: bool,
    pub(super) under_way: Option<UnderWay>,
}

/// Published will that other brokers may not have received yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct UnderWay {
    pub(super) class: Class,
    pub(super) published_at: Time,
    pub(super) awaits_brokers: bool,
}

impl WillProgress {
    /// Records that all reachable brokers have acknowledged the will.
    pub(super) const fn confirm(&mut self) {
        if let Some(will) = &mut self.under_way {
            will.awaits_brokers = false;
        }
    }
}
