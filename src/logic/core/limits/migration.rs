//! Limits of `glocal migrate` and `glocal proxy`, the commands for the move from a nats-server to Glocal.

/// Maximum number of messages, and of ranges to delete, in one request of a migration. It limits the memory of the
/// decoded request.
pub const MIGRATION_BATCH_ITEMS_MAX: usize = 1024;
/// Maximum number of a consumer's unacknowledged messages in one request. Each message takes one step of the keeper,
/// and each step reads the request again.
pub const MIGRATION_UNFINISHED_MAX: usize = 64;
/// Size of the messages that a migration requests at once, in bytes. nats-server closes a connection with a backlog of
/// 64 MiB.
pub const MIGRATION_READ_BYTES: u64 = 8 * 1024 * 1024;
/// Longest line of a NATS server or client before a session begins, in bytes: INFO of a large cluster, or CONNECT with
/// a JWT.
pub const NATS_GREETING_BYTES_MAX: usize = 32 * 1024;
/// Largest file with a password, a token or credentials, in bytes: a JWT with long lists of permissions fits.
pub const SECRET_FILE_BYTES_MAX: usize = 64 * 1024;
