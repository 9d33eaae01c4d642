//! State of `enroll_proxy_port`, through which devices reach the controller: its permitted targets, and its counters.

use glocal_core::count::Counter;
use glocal_core::name::HostPort;
use parking_lot::Mutex;

use crate::reasons::reasons;

reasons! {
    /// Outcome of a connection to `enroll_proxy_port`.
    pub enum Outcome {
        /// The connection was relayed to the controller.
        Relayed = "relayed",
        /// The request or the TLS hello was malformed or incomplete.
        Malformed = "malformed",
        /// The requested target was not the controller.
        OtherTarget = "other-target",
        /// The TLS hello was not for HTTP at the requested host.
        OtherProtocol = "other-protocol",
        /// A limit on connections, time or bytes was reached.
        Limited = "limited",
        /// The controller could not be reached.
        Unreachable = "unreachable",
    }
}

/// Targets and counters of the port.
#[derive(Debug, Default)]
pub struct EnrollProxy {
    /// Addresses of the controller, from its last response.
    targets: Mutex<Vec<HostPort>>,
    outcomes: [Counter; Outcome::ALL.len()],
    /// Bytes that were charged to `enroll_proxy_daily_bytes`.
    pub(crate) bytes: Counter,
}

impl EnrollProxy {
    /// Replaces the addresses that devices may request, in addition to the address that this broker calls.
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

    /// Returns the number of connections that had this outcome.
    pub(crate) fn counted(&self, outcome: Outcome) -> u64 {
        self.outcomes.get(outcome as usize).map_or(0, Counter::value)
    }
}
