//! Counters of the whole node, for metrics and reports.

use glocal_core::count::Counter;
use glocal_os::gauge::Gauge;

use super::edges::attach::AttachRefusal;

/// Counters that belong to no tenant.
#[derive(Debug, Default)]
pub struct NodeCounters {
    /// Sessions accepted since the start.
    pub sessions_opened: Counter,
    /// Sessions that are open now.
    pub sessions: Gauge,
    /// Handshakes that failed or timed out.
    pub handshakes_failed: Counter,
    /// Connections refused because of a limit.
    pub connections_refused: Counter,
    /// Sessions closed because they broke the protocol.
    pub protocol_errors: Counter,
    /// Bridges closed because the peer broke the protocol or the edge's set of tenants.
    pub bridge_faults: Counter,
    /// Times that this node has advanced past a later incarnation of itself that other brokers reported.
    pub incarnations_exceeded: Counter,
    /// Bridges and calls to the controller that have ended because two brokers have one name.
    pub duplicate_nodes: Counter,
    /// Tenants' connections that were not attached to a bridge, by reason.
    pub attaches_refused: [Counter; AttachRefusal::ALL.len()],
}
