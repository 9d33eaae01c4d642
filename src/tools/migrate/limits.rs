//! Limits that several modules of this crate share, each with its unit and its reason. Those of several crates are in
//! [`glocal_core::limits`].

/// Maximum number of gets without an answer. Each may bring a large message, so they are fewer than the messages of a
/// pull.
pub const MIGRATION_GETS_MAX: u64 = 64;
/// Largest message from the other server, in bytes: its largest payload of 64 MiB as base64 in JSON.
pub const MIGRATION_ANSWER_BYTES_MAX: usize = 96 * 1024 * 1024;
/// Maximum size of the information about one stream or consumer, in bytes. Parsed JSON takes many times its size.
pub const MIGRATION_INFO_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum number of requests for such information without an answer.
pub const MIGRATION_INFOS_IN_FLIGHT_MAX: usize = 16;
/// Upper bound for the size that the server adds to a message when it sends it, in bytes: names, numbers and a time.
pub const MIGRATION_ENVELOPE_BYTES: u64 = 1024;
