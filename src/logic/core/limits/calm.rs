//! Intervals and timeouts of a *calm edge*: the only connection of a site to another broker. Without an alternative
//! path, fast failure detection has no benefit.

/// Idle time after which the dialler sends a keep-alive, in milliseconds: five of them fit into [`super::DEAD_MS_MIN`].
pub const CALM_KEEP_ALIVE_MS: u64 = 1_000;
/// Idle time after which the accepter sends a keep-alive, in milliseconds. It is longer than the dialler's, so that
/// only one end sends keep-alives.
pub const CALM_ACCEPTER_KEEP_ALIVE_MS: u64 = CALM_KEEP_ALIVE_MS + 200;
/// Minimum interval between two probes of a data stream, in milliseconds.
pub const CALM_PROBE_MS: u64 = 10_000;
/// Minimum timeout of a probe on a calm or metered edge, in milliseconds. A hub responds late when all its sites dial
/// at once, and each closed bridge would add to its load.
pub const CALM_PATH_DEAD_MS_MIN: u64 = 30_000;
/// Time without new messages after which replication starts to pause between its requests, in milliseconds.
pub const CALM_REPLICATION_IDLE_MS: u64 = 30_000;
/// Pause between the requests of an idle replication, in milliseconds. The origin still sends each new message at once,
/// for [`super::REPLICATION_LEASE_MS`] after a request.
pub const CALM_REPLICATION_PAUSE_MS: u64 = 24_000;
