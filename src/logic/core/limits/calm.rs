//! Intervals and time-outs of a *calm edge*: the only connection of a site to another broker. It has no failover to be
//! fast for.

/// Idle time after which the dialler sends a keep-alive, in milliseconds: five of them fit into [`super::DEAD_MS_MIN`].
pub const CALM_KEEP_ALIVE_MS: u64 = 1_000;
/// The same for the accepter. It is longer, so that only one end sends.
pub const CALM_ACCEPTER_KEEP_ALIVE_MS: u64 = CALM_KEEP_ALIVE_MS + 200;
/// Least time between two probes of a data stream, in milliseconds.
pub const CALM_PROBE_MS: u64 = 10_000;
/// Least time that a probe may be unanswered on a calm or metered edge, in milliseconds. A hub that all its sites dial
/// at once reads late, and each closed bridge would add to its work.
pub const CALM_PATH_DEAD_MS_MIN: u64 = 30_000;
/// Time without news after which a copy pauses between its requests, in milliseconds.
pub const CALM_COPY_IDLE_MS: u64 = 30_000;
/// Length of that pause, in milliseconds. The origin still sends each new message at once, for [`super::COPY_RUN_MS`]
/// after a request.
pub const CALM_COPY_REST_MS: u64 = 24_000;
