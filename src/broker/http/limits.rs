//! Limits that several modules of this crate share, each with its unit and its reason. Those of several crates are in
//! [`glocal_core::limits`].

/// Maximum number of headers of a request, and of a message in a list.
pub const HTTP_HEADERS_MAX: usize = 100;
/// Largest body with settings or acknowledgements, in bytes.
pub const HTTP_JSON_BYTES_MAX: usize = 256 * 1024;
/// Maximum number of JSON values in such a body. Parsed, they take about 1 MiB.
pub const HTTP_JSON_VALUES_MAX: usize = 16_384;
/// The same for a list of messages: 1,024 of them can have 40 headers each.
pub const HTTP_LIST_VALUES_MAX: usize = 65_536;
/// Weight of a JSON object in these limits. When parsed, even a tiny object takes the memory of this many values.
pub const HTTP_JSON_OBJECT_VALUES: usize = 10;
/// Maximum number of messages or acknowledgements in one request or answer.
pub const HTTP_BATCH_MAX: usize = 1_024;
/// Longest wait that a request may ask for, in milliseconds.
pub const HTTP_WAIT_MS_MAX: u64 = 60_000;
/// Time in which a client must send or read [`HTTP_PROGRESS_BYTES`] of a body, in milliseconds.
pub const HTTP_STALL_MS_MAX: u64 = 15_000;
/// Part of a body that counts as progress, in bytes: one TLS record. The lowest speed is thus about 1 KB/s.
pub const HTTP_PROGRESS_BYTES: usize = 16 * 1024;
