//! Limits of the QUIC streams that carry messages between two brokers, and of the *lanes* in them. A lane holds the
//! messages of one tenant and class.

/// Largest slice of one lane on a bridge, in bytes.
pub const SLICE_BYTES_MAX: usize = 16 * 1024;
/// Pause between the response to a probe and the next probe in the same data stream, in milliseconds.
pub const PATH_PROBE_MS: u64 = 500;
/// Maximum number of a peer's probes that await their responses: four for each stream, although an honest peer needs
/// only one.
pub const PATH_RESPONSES_MAX: usize = 64;
/// Data streams per bridge and direction.
pub const BRIDGE_STREAMS: usize = 16;
/// Number of refused slices and lanes after which a bridge is closed. A race with a reload can cause a few refusals,
/// but not a hundred.
pub const BRIDGE_REFUSALS_MAX: u64 = 100;
/// Maximum number of members of a sealed tenant. A seal names each target in one byte, and every member keeps replay
/// windows for all others.
pub const SEAL_MEMBERS_MAX: usize = 64;
/// Time for which a member accepts the previous tenant key, in milliseconds: long enough for a bundle to spread.
pub const SEAL_OLD_KEY_MS: u64 = 5_000;
/// Maximum size of all frames under one derived key, in bytes. AES-GCM keeps a wide safety margin up to this size (RFC
/// 8446, section 5.5).
pub const SEAL_KEY_BYTES_MAX: u64 = 64 << 30;
/// Number of counters in a replay window. Threads seal frames before they queue them, so a thread that is preempted for
/// a few milliseconds falls behind by thousands of frames.
pub const SEAL_WINDOW_FRAMES: u64 = 65_536;
