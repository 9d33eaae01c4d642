//! Limits of the QUIC streams that carry messages between two brokers, and of the *lanes* in them. A lane holds the messages of one
//! tenant and class.

/// Largest slice of one lane on a bridge, in bytes.
pub const SLICE_BYTES_MAX: usize = 16 * 1024;
/// Pause between an answered probe in a data stream and the next one there, in milliseconds.
pub const PATH_PROBE_MS: u64 = 500;
/// Least time that a probe in a data stream may be unanswered, in milliseconds: twice [`super::SILENT_MS_MIN`], since a reader may wait
/// for the control task, and QUIC itself never does.
pub const PATH_DEAD_MS_MIN: u64 = 2_000;
/// Time per tenant of a bridge that a probe may be unanswered, in microseconds. The total applies if it exceeds
/// [`PATH_DEAD_MS_MIN`]. On a new bridge, a probe waits behind the presence records of all tenants.
pub const PATH_DEAD_TENANT_MICROS: u64 = 100;
/// Maximum number of a peer's probes that wait for their answers: four for each stream, of which an honest peer needs one.
pub const PATH_ANSWERS_MAX: usize = 64;
/// Data streams per bridge and direction.
pub const BRIDGE_STREAMS: usize = 16;
/// Maximum number of lanes that one peer may hold open on one bridge, unless the tenants of its edge need more.
pub const BRIDGE_LANES_MAX: usize = 65_536;
/// Idle time after which both ends reset and forget an empty lane of a bridge, in milliseconds.
pub const LANE_IDLE_MS: u64 = 60_000;
/// Number of refused slices and lanes after which a bridge is closed: a few can come from a race with a reload, a hundred cannot.
pub const BRIDGE_REFUSALS_MAX: u64 = 100;
/// Maximum number of remote senders whose last delivered sequence number a node remembers over all edges.
pub const DELIVERED_SENDERS_MAX: usize = 262_144;
/// Maximum number of sender handles announced in one lane.
pub const LANE_HANDLES_MAX: usize = 65_536;
/// Maximum number of broker handles in one lane, for each broker of the fabric. A peer needs one.
pub const HANDLES_PER_BROKER_MAX: usize = 2;
/// Memory of one announced broker, in bytes: its entry in the table of its lane.
pub const BROKER_HANDLE_BYTES: usize = 48;
/// Memory of one announced sender, in bytes: its names, once as announced and once as delivered.
pub const SENDER_HANDLE_BYTES: usize = 512;
/// Memory of the brokers and senders that a broker announces in all lanes of one edge, in bytes. Above it, the largest lanes
/// begin afresh. It is less than half of [`BRIDGE_HELD_BYTES_MAX`], since the two ends are never in the same state.
pub const EDGE_HANDLES_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Memory per bridge of partial frames and of announced brokers and senders, in bytes. A peer that needs more loses the bridge.
pub const BRIDGE_HELD_BYTES_MAX: usize = 160 * 1024 * 1024;
/// Maximum number of members of a sealed tenant. A seal names each target in one byte, and every member keeps replay windows
/// for all others.
pub const SEAL_MEMBERS_MAX: usize = 64;
/// Time for which a member accepts the previous tenant key, in milliseconds: long enough for a bundle to spread.
pub const SEAL_OLD_KEY_MS: u64 = 5_000;
/// Size of all frames under one derived key, in bytes. AES-GCM keeps a wide margin of safety up to there (RFC 8446, section 5.5).
pub const SEAL_KEY_BYTES_MAX: u64 = 64 << 30;
/// Number of counters in a replay window. Threads seal frames before they queue them, so one that the system has stopped for some
/// milliseconds falls behind by thousands.
pub const SEAL_WINDOW_FRAMES: u64 = 65_536;
