//! Limits that several modules of this crate share, each with its unit and its reason. Limits that several crates share
//! are in [`glocal_core::limits`].

/// Maximum unacknowledged bytes of a flooding publisher in an acknowledged class. This exceeds the capacity of any
/// link.
pub const BENCH_WINDOW_BYTES: usize = 16 * 1024 * 1024;
/// Maximum length of a line from a NATS server, in bytes. It fits the INFO of a large cluster.
pub const BENCH_NATS_LINE_BYTES: usize = 32 * 1024;
