//! Counts of what has happened in one run.

/// Statistics of one run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stats {
    /// Messages published.
    pub published: u64,
    /// Messages received by clients.
    pub received: u64,
    /// Bytes that crossed bridges.
    pub wire_bytes: u64,
    /// Bridges that broke.
    pub cuts: u64,
    /// Brokers that crashed.
    pub crashes: u64,
    /// Silent edges and frozen brokers.
    pub silences: u64,
    /// Attacks by malicious peers.
    pub lies: u64,
    /// Deliveries in reliable classes that were required despite all faults, and verified.
    pub kept: u64,
    /// Requests under a grant that received their response.
    pub answered: u64,
}
