//! Limits that only the command applies. Those that the store shares are in `glocal_core::limits`.

/// Maximum number of streams of an account, and of consumers of a stream: far more than a nats-server serves well.
pub(crate) const LIST_ITEMS_MAX: usize = 100_000;
/// Maximum size of all pages of a list of names, in bytes: 160 for each name.
pub(crate) const NAMES_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum size of the information about all consumers of a stream, in bytes: a usual one has 640.
pub(crate) const CONSUMERS_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum size of the information about one stream or consumer, in bytes. Parsed JSON takes many times its size.
pub(crate) const INFO_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum number of requests for such information without an answer.
pub(crate) const INFOS_IN_FLIGHT_MAX: usize = 16;
/// Maximum number of schedules in a stream. Their subjects are in memory while the command looks for cancelled ones.
pub(crate) const SCHEDULES_MAX: usize = 4_000_000;
/// Smallest size that the command asks for at once, in bytes, after the server has ended connections for larger ones.
pub(crate) const READ_BYTES_MIN: u64 = 64 * 1024;
/// Upper bound for the size that the server adds to a message when it sends it, in bytes: names, numbers and a time.
pub(crate) const ENVELOPE_BYTES: u64 = 1024;
