//! State of `enroll_proxy_port`, through which devices reach the controller: its permitted targets, and its counters.

use glocal_core::count::Counter;
use glocal_core::name::HostPort;
use parking_lot::Mutex;

use crate::reasons::reasons;

reasons! {
    /// End of a connection to `enroll_proxy_port`.
    pub enum Outcome {
        /// It was passed on to the controller.
        Relayed = "relayed",
        /// Its request or its TLS hello was malformed or incomplete.
        Malformed = "malformed",
        /// It has asked for another target than the controller.
        OtherTarget = "other-target",
        /// Its TLS hello was not for HTTP at the requested host.
        OtherProtocol = "other-protocol",
        /// It has met a limit of connections, time or bytes.
        Limited = "limited",
        /// The controller could not be reached.
        Unreachable = "unreachable",
    }
}

/// Targets and counters of the port.
#[derive(Debug, Default)]
pub struct EnrollProxy {
    /// Addresses of the controller, as it has named them in its last response.
    targets: Mutex<Vec<HostPort>>,
    outcomes: [Counter; Outcome::ALL.len()],
    /// Bytes that were charged to `enroll_proxy_daily_bytes`.
    pub(crate) bytes: Counter,
}

impl EnrollProxy {
    /// Replaces the addresses that devices may ask for, beside the one that this broker calls.
    pub fn set_targets(&self, targets: Vec<HostPort>) {
        *self.targets.lock() = targets;
    }

    /// Returns true if `target` is an address of the controller that this broker calls at `own`.
    pub(crate) fn is_target(&self, target: &HostPort, own: &HostPort) -> bool {
        let is_same =
            |known: &HostPort| known.port() == target.port() && known.host().eq_ignore_ascii_case(target.host());
        is_same(own) || self.targets.lock().iter().any(is_same)
    }

    pub(crate) fn count(&self, outcome: Outcome) {
        if let Some(counter) = self.outcomes.get(outcome as usize) {
            counter.add(1);
        }
    }

    /// Returns the number of connections that have ended this way.
    pub(crate) fn counted(&self, outcome: Outcome) -> u64 {
        self.outcomes.get(outcome as usize).map_or(0, Counter::value)
    }
}
