//! Limits of the HTTP port.

/// Largest head of a request, in bytes: its first line and its headers. 64 subjects in `Glocal-Acks` fit.
pub const HTTP_HEAD_BYTES_MAX: usize = 32 * 1024;
/// Maximum number of headers of a request, and of a message in a list.
pub const HTTP_HEADERS_MAX: usize = 100;
/// Size of the pipe between a connection and its session, in bytes for each direction.
pub const HTTP_PIPE_BYTES: usize = 32 * 1024;
/// Memory that a request may use without a reservation, in bytes.
pub const HTTP_FREE_BYTES: usize = 16 * 1024;
/// Memory reserved for a connection beside that of its session, in bytes: the head, the pipe, and the buffers at its end.
pub const HTTP_RESERVED_BYTES: usize = HTTP_HEAD_BYTES_MAX + 4 * HTTP_PIPE_BYTES + HTTP_FREE_BYTES;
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
/// Default time to wait for each answer of the home or of a service, in milliseconds.
pub const HTTP_ANSWER_MS_DEFAULT: u64 = 10_000;
/// Longest wait that a request may ask for, in milliseconds.
pub const HTTP_WAIT_MS_MAX: u64 = 60_000;
/// Time from the end of one request to the complete head of the next one, in milliseconds. Then the connection ends.
pub const HTTP_IDLE_MS_MAX: u64 = 60_000;
/// Time in which a client must send or read [`HTTP_PROGRESS_BYTES`] of a body, in milliseconds.
pub const HTTP_STALL_MS_MAX: u64 = 15_000;
/// Part of a body that counts as progress, in bytes: one TLS record. The lowest speed is thus about 1 KB/s.
pub const HTTP_PROGRESS_BYTES: usize = 16 * 1024;
/// Silence after which a subscription gets a comment, in milliseconds. This reveals a client that has gone. Some
/// libraries give up after 5 s.
pub const HTTP_HEARTBEAT_MS: u64 = 4_000;
/// Memory of the small messages that a subscription holds outside its session's lanes, in bytes: one pipe full, and their events.
pub const HTTP_SUBSCRIPTION_BYTES: usize = 64 * 1024;
