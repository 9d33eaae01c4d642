//! Limits that several modules of this crate share, each with its unit and its reason. Those of several crates are in
//! [`glocal_core::limits`].

/// Unacknowledged bytes of a flooding publisher in acknowledged classes: more than any link holds.
pub const BENCH_WINDOW_BYTES: usize = 16 * 1024 * 1024;
/// Longest line of a NATS server that a measurement accepts, in bytes: INFO of a large cluster.
pub const BENCH_NATS_LINE_BYTES: usize = 32 * 1024;
