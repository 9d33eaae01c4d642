//! State of an MQTT session's will while it is published, see `will`.

use glocal_core::name::Class;
use glocal_core::time::Time;

/// Progress of a session's will.
#[derive(Debug, Default)]
pub(super) struct WillProgress {
    /// True if the broker cannot keep the session, so that nothing waits for the edges.
    pub(super) is_hurried: bool,
    pub(super) under_way: Option<UnderWay>,
}

/// Will that other brokers may still lack.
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
