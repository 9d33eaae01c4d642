//! Limits of `glocal migrate` and `glocal proxy`, the commands for the move from a nats-server to Glocal.

/// Maximum number of messages, and of ranges to delete, in one request of a migration. It bounds the memory of the
/// decoded request.
pub const MIGRATION_BATCH_ITEMS_MAX: usize = 1024;
/// Maximum number of a consumer's open messages in one request. Each has a step, and each step reads the request.
pub const MIGRATION_UNFINISHED_MAX: usize = 64;
/// Size of the messages that it asks for at once, in bytes. nats-server ends a connection for which 64 MiB wait.
pub const MIGRATION_READ_BYTES: u64 = 8 * 1024 * 1024;
/// Longest line of a NATS server or client before a session begins, in bytes: INFO of a large cluster, or CONNECT with
/// a JWT.
pub const NATS_GREETING_BYTES_MAX: usize = 32 * 1024;
/// Largest file with a password, a token or credentials, in bytes: a JWT with long lists of permissions fits.
pub const SECRET_FILE_BYTES_MAX: usize = 64 * 1024;
