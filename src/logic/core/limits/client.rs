//! Limits of the client library, of the commands that use it, and of the load generators.

/// Bytes a client buffers for its connection before publishers wait: a quarter second at 4 MB/s, and enough to batch.
pub const CLIENT_OUTBOX_BYTES_MAX: usize = 1024 * 1024;
/// Largest single write of a client, in bytes: four full TLS records.
pub const CLIENT_WRITE_BYTES: usize = 64 * 1024;
/// Default number of unacknowledged publishes at which publishers wait.
pub const CLIENT_IN_FLIGHT_DEFAULT: usize = 4_096;
/// Maximum number of open requests of one client: each is a map entry and a queue.
pub const CLIENT_REQUESTS_MAX: usize = 65_536;
/// Maximum number of messages that `glocal stream put` and `pull` have in flight. These messages share one commit.
pub const COMMAND_BATCH_MAX: usize = 128;
/// Maximum number of revisions that a key keeps, as in NATS clients.
pub const BUCKET_HISTORY_MAX: u64 = 64;
/// Size of a chunk of an object, in bytes, as in NATS clients.
pub const OBJECT_CHUNK_BYTES: usize = 128 * 1024;
/// Maximum number of chunks that a put or a get has in flight: 8 MiB, which is 80 MB/s at a round trip of 100 ms.
pub const OBJECT_CHUNKS_IN_FLIGHT_MAX: usize = 64;
/// Maximum number of messages in one flow of a measurement: each is a bit in memory, so 12.5 MB.
pub const BENCH_FLOW_MESSAGES_MAX: u32 = 100_000_000;
/// First pause before a client dials again, in milliseconds.
pub const CLIENT_REDIAL_MS_MIN: u64 = 100;
