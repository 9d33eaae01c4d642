//! Limits for the messages between a tenant's home and its clients.

/// Maximum size of one tenant's messages of one class that wait for its home, in bytes. Above it, their publishers wait.
pub const HOME_QUEUE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Memory of a message for or from a home besides its names, headers and payload, in bytes.
pub const HOME_MESSAGE_OVERHEAD_BYTES: usize = 256;
/// Bytes that a home takes from each class of a tenant's queue at once, so that publishes do not starve pulls.
pub const HOME_TAKEN_BYTES_MAX: usize = 64 * 1024;
/// Maximum size of one tenant's answers that wait for room in the mesh, in bytes, and at most a quarter of the tenant's memory.
/// Further answers without room are dropped.
pub const HOME_OUTBOX_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Longest time that an answer waits for room in the mesh, in milliseconds. Its requester has given up by then.
pub const HOME_OUTBOX_MS_MAX: u64 = 30_000;
/// Interval at which a home looks for room for waiting answers, in milliseconds.
pub const HOME_RETRY_MS: u64 = 2;
/// Longest time that a home waits until other brokers know the subjects of its streams, in milliseconds.
pub const HOME_INTEREST_MS_MAX: u64 = 2_000;
/// Maximum size of one tenant's answers that wait for this, in bytes. Further answers are sent at once.
pub const HOME_HELD_BYTES_MAX: usize = 256 * 1024;
/// Longest time that a starting broker waits for the subjects of its stored streams before it serves clients, in milliseconds.
pub const HOME_START_MS_MAX: u64 = 5_000;
/// Maximum number of stored tenants that a starting home opens at once. A tenant that sends a request waits only for these.
pub const HOME_OPENING_MAX: usize = 16;
/// Maximum number of subscriptions of one session that get the same answer of a home. A client needs one.
pub const HOME_COPIES_MAX: usize = 8;
