//! Limits that several modules of this crate share, each with its unit and its reason. Limits that several crates share
//! are in [`glocal_core::limits`].

/// Maximum number of get requests in flight. Each may return a large message, so the limit is lower than the size of a
/// pull.
pub const MIGRATION_GETS_MAX: u64 = 64;
/// Maximum size of a message from the NATS server, in bytes: its largest payload of 64 MiB, as base64 in JSON.
pub const MIGRATION_ANSWER_BYTES_MAX: usize = 96 * 1024 * 1024;
/// Maximum size of the information about one stream or consumer, in bytes. Parsed JSON takes many times its size.
pub const MIGRATION_INFO_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum number of requests for consumer information in flight.
pub const MIGRATION_INFOS_IN_FLIGHT_MAX: usize = 16;
/// Maximum overhead that the server adds to a delivered message, in bytes: names, numbers and a time.
pub const MIGRATION_ENVELOPE_BYTES: u64 = 1024;
