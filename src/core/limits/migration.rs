//! Limits of `glocal migrate` and `glocal proxy`, the commands for the move from a nats-server to Glocal.

/// Size of the messages in one request of a migration, in bytes: small enough not to delay the tenant's other requests.
pub const MIGRATION_BATCH_BYTES: usize = 256 * 1024;
/// Maximum number of messages, and of ranges to delete, in one such request. It bounds the memory of the decoded request.
pub const MIGRATION_BATCH_ITEMS_MAX: usize = 1024;
/// Maximum number of a consumer's open messages in one request. Each has a step, and each step reads the request.
pub const MIGRATION_UNFINISHED_MAX: usize = 64;
/// Maximum number of such requests without an answer: enough to fill the time of a commit.
pub const MIGRATION_BATCHES_IN_FLIGHT_MAX: usize = 8;
/// Longest text that identifies the stream on the other server, in bytes: it is a time.
pub const MIGRATION_ORIGIN_BYTES_MAX: usize = 128;
/// Maximum number of messages that a migration asks the other server for at once: enough to hide its round trip.
pub const MIGRATION_READ_MESSAGES_MAX: u64 = 4096;
/// Maximum number of gets without an answer. Each may bring a large message, so they are fewer than the messages of a pull.
pub const MIGRATION_GETS_MAX: u64 = 64;
/// Size of the messages that it asks for at once, in bytes. nats-server ends a connection for which 64 MiB wait.
pub const MIGRATION_READ_BYTES: u64 = 8 * 1024 * 1024;
/// Largest message from the other server, in bytes: its largest payload of 64 MiB as base64 in JSON.
pub const MIGRATION_ANSWER_BYTES_MAX: usize = 96 * 1024 * 1024;
/// Longest line of a NATS server or client before a session begins, in bytes: INFO of a large cluster, or CONNECT with a JWT.
pub const NATS_GREETING_BYTES_MAX: usize = 32 * 1024;
/// Largest file with a password, a token or credentials, in bytes: a JWT with long lists of permissions fits.
pub const SECRET_FILE_BYTES_MAX: usize = 64 * 1024;

/// Maximum number of clients of a proxy that have not sent `CONNECT`. The oldest one gives way, so strangers cannot keep clients out.
pub const PROXY_GREETINGS_MAX: usize = 256;
/// Longest time until a client of a proxy has sent `CONNECT`, in milliseconds: more than nats-server's 2 s, for busy machines.
pub const PROXY_GREETING_MS_MAX: u64 = 10_000;
/// Longest time for which a proxy dials for a client that stays after its refusal, in milliseconds: the time that nats.js waits.
pub const PROXY_REDIAL_MS_MAX: u64 = 20_000;
/// Maximum number of streams of an account, and of consumers of a stream: far more than a nats-server serves well.
pub const MIGRATION_LIST_ITEMS_MAX: usize = 100_000;
/// Maximum size of all pages of a list of names, in bytes: 160 for each name.
pub const MIGRATION_NAMES_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum size of the information about all consumers of a stream, in bytes: a usual one has 640.
pub const MIGRATION_CONSUMERS_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum size of the information about one stream or consumer, in bytes. Parsed JSON takes many times its size.
pub const MIGRATION_INFO_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum number of requests for such information without an answer.
pub const MIGRATION_INFOS_IN_FLIGHT_MAX: usize = 16;
/// Maximum number of schedules in a stream. Their subjects are in memory while `glocal migrate` looks for cancelled ones.
pub const MIGRATION_SCHEDULES_MAX: usize = 4_000_000;
/// Smallest size that `glocal migrate` asks for at once, in bytes, after the server has ended connections for larger ones.
pub const MIGRATION_READ_BYTES_MIN: u64 = 64 * 1024;
/// Upper bound for the size that the server adds to a message when it sends it, in bytes: names, numbers and a time.
pub const MIGRATION_ENVELOPE_BYTES: u64 = 1024;
/// Longest line of a readable export, in bytes: the largest message, with six signs of JSON for each of its bytes.
pub const EXPORT_LINE_BYTES_MAX: u64 = 50 * 1024 * 1024;
/// Maximum estimated memory of such a line after parsing, in bytes: the largest message in base64, and its headers.
pub const EXPORT_LINE_MEMORY_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Largest other file of JSON in a readable export, in bytes: a stream with 20,000 consumers.
pub const EXPORT_JSON_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Maximum estimated memory of such a file after parsing, in bytes.
pub const EXPORT_JSON_MEMORY_BYTES_MAX: usize = 96 * 1024 * 1024;
/// Largest settings of one stream or consumer in such a file, in bytes. No store takes larger ones.
pub const EXPORT_CONFIG_BYTES_MAX: usize = 256 * 1024;
