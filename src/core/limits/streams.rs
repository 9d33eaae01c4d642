//! Limits for durable streams.

/// Longest name of a stream or consumer, in bytes: the limit of NATS servers.
pub const STREAM_NAME_BYTES_MAX: usize = 255;
/// Maximum value of a stream's `max_msgs_per_subject`: the newest sequences of a subject are one stored value.
pub const SUBJECT_MESSAGES_MAX: i64 = 1024;
/// Default time in which a repeated message id is recognised, in nanoseconds.
pub const DUPLICATE_WINDOW_NS_DEFAULT: u64 = 120_000_000_000;
/// Longest time in which a repeated message id is recognised, in nanoseconds: the home keeps the ids in memory.
pub const DUPLICATE_WINDOW_NS_MAX: u64 = 3_600_000_000_000;
/// Maximum number of message ids that the home remembers for one tenant, about 64 bytes each.
pub const MESSAGE_IDS_MAX: usize = 2_000_000;
/// Maximum value of a consumer's `max_ack_pending`, and the number of messages that it can hold back: all are in memory.
pub const ACK_PENDING_MAX: i64 = 16_384;
/// Default number of pulls that can wait at one consumer.
pub const PULLS_WAITING_DEFAULT: i64 = 512;
/// Maximum number of pulls that can wait at one consumer.
pub const PULLS_WAITING_MAX: i64 = 4096;
/// Default size of all stored messages of a tenant, in bytes.
pub const STREAM_BYTES_DEFAULT: u64 = 1 << 30;
/// Default number of streams that a tenant may have.
pub const STREAMS_DEFAULT: u32 = 1000;
/// Default number of consumers that a tenant may have.
pub const CONSUMERS_DEFAULT: u32 = 10_000;
/// Number of acknowledged deliveries that the home remembers for each tenant, to answer a repeated acknowledgement again.
pub const FINISHED_DELIVERIES_MAX: usize = 65_536;
/// Maximum size of the operations in one commit of a home, in bytes: larger commits delay all answers in them.
pub const COMMIT_BYTES_MAX: u64 = 128 * 1024;
/// Maximum number of operations in one commit of a home.
pub const COMMIT_OPERATIONS_MAX: usize = 512;
/// Bytes of operations that a tenant of weight 1 may add to a commit before it is the turn of the next tenant.
pub const COMMIT_QUANTUM_BYTES: u64 = 16 * 1024;
/// Shortest time between the beginnings of two commits that are not full, in milliseconds: each commit writes whole pages.
pub const COMMIT_PAUSE_MS: u64 = 10;
/// Longest time that a change without an answer waits for a commit, in milliseconds.
pub const COMMIT_DELAY_MS_MAX: u64 = 100;
/// Time after which a running commit counts as slow, in milliseconds. New operations are then refused, because their publishers
/// would otherwise wait until the mesh closes the home as a slow reader.
pub const COMMIT_SLOW_MS: u64 = 1000;
