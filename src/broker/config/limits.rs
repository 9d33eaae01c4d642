//! Limits of settings, each with its unit and its reason.

/// Lowest configurable memory of a node, or of one tenant on it, in bytes: a few full lanes.
pub const MEMORY_BYTES_MIN: usize = 16 * 1024 * 1024;

/// Maximum of `bridge_grace_ms`. Up to this value, the broker's own liveness check closes a silent bridge before QUIC's
/// idle timeout does.
pub const BRIDGE_GRACE_MS_MAX: u64 = 8_000;

/// Memory of an embedded store, as a multiple of its cache. The rest is for the memtables, a checkpoint, and running
/// commits and reads.
pub const STORE_MEMORY_PER_CACHE: usize = 2;
