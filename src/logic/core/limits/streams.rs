//! Limits for durable streams.

/// Longest name of a stream or consumer, in bytes: the limit of NATS servers.
pub const STREAM_NAME_BYTES_MAX: usize = 255;
/// Largest body of a request of the JetStream API, in bytes: the home parses it in one step, and keeps configurations
/// in memory.
pub const STREAM_REQUEST_BYTES_MAX: usize = 32 * 1024;
/// Size at which the response to a direct get stops adding messages, in bytes. The response is sent at once, without
/// flow control.
pub const DIRECT_GET_BYTES_MAX: usize = 1024 * 1024;
/// Default time in which a duplicate message id is recognised, in nanoseconds.
pub const DUPLICATE_WINDOW_NS_DEFAULT: u64 = 120_000_000_000;
/// Shortest time in which a duplicate message id is recognised, in nanoseconds: the limit of NATS servers.
pub const DUPLICATE_WINDOW_NS_MIN: u64 = 100_000_000;
/// Longest time in which a duplicate message id is recognised, in nanoseconds. The home keeps the ids in the tenant's
/// memory.
pub const DUPLICATE_WINDOW_NS_MAX: u64 = 24 * 3_600_000_000_000;
/// Maximum value of a consumer's `max_ack_pending`, and the number of messages that it can hold back: all are in
/// memory.
pub const ACK_PENDING_MAX: i64 = 16_384;
/// Default size of all stored messages of a tenant, in bytes.
pub const STREAM_BYTES_DEFAULT: u64 = 1 << 30;
/// Default number of streams that a tenant may have.
pub const STREAMS_DEFAULT: u32 = 1000;
/// Default number of consumers that a tenant may have.
pub const CONSUMERS_DEFAULT: u32 = 10_000;
/// Maximum number of damaged rows that the home logs for one tenant, and that a check names.
pub const DAMAGED_ROWS_MAX: usize = 1000;
/// Size of the rows that a home reads at once, in bytes. The home decodes them in one step.
pub const STREAM_READ_BYTES: usize = 64 * 1024;
/// Longest time that a change waits for a commit if no response depends on it, in milliseconds. The wait and the commit
/// together fit into 100 ms.
pub const COMMIT_DELAY_MS_MAX: u64 = 50;
/// Maximum number of acknowledgements in the header of one publish: one step finishes all of them.
pub const PUBLISH_ACKS_MAX: usize = 64;

/// Maximum number of messages in an atomic batch, as in nats-server. One step stores all of them.
pub const ATOMIC_BATCH_MESSAGES_MAX: usize = 1000;
/// Maximum size of an atomic batch in bytes. Its commit delays other tenants as long as one message of the largest size
/// can.
pub const ATOMIC_BATCH_BYTES_MAX: u64 = 8 * 1024 * 1024;
