//! Limits that several modules of this crate share, each with its unit and its reason. Limits that several crates share
//! are in [`glocal_core::limits`].

/// Maximum number of headers of a request, and of one message in a batch.
pub const HTTP_HEADERS_MAX: usize = 100;
/// Largest body with settings or acknowledgements, in bytes.
pub const HTTP_JSON_BYTES_MAX: usize = 256 * 1024;
/// Maximum number of JSON values in a body with settings or acknowledgements. Parsed, they take about 1 MiB.
pub const HTTP_JSON_VALUES_MAX: usize = 16_384;
/// Maximum number of JSON values in a batch of messages. It allows 1,024 messages with 40 headers each.
pub const HTTP_LIST_VALUES_MAX: usize = 65_536;
/// Weight of a JSON object in these limits. When parsed, even a tiny object takes the memory of this many values.
pub const HTTP_JSON_OBJECT_VALUES: usize = 10;
/// Maximum number of messages or acknowledgements in one request or response.
pub const HTTP_BATCH_MAX: usize = 1_024;
/// Maximum wait time that a request may specify, in milliseconds.
pub const HTTP_WAIT_MS_MAX: u64 = 60_000;
/// Time in which a client must send or read [`HTTP_PROGRESS_BYTES`] of a body, in milliseconds.
pub const HTTP_STALL_MS_MAX: u64 = 15_000;
/// Amount of a body that counts as progress, in bytes: one TLS record. The minimum rate is thus about 1 KB/s.
pub const HTTP_PROGRESS_BYTES: usize = 16 * 1024;
