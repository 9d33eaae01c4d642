//! Limits of the HTTP port.

/// Largest head of a request, in bytes: its first line and its headers. 64 subjects in `Glocal-Acks` fit.
pub const HTTP_HEAD_BYTES_MAX: usize = 32 * 1024;
/// Size of the pipe between a connection and its session, in bytes for each direction.
pub const HTTP_PIPE_BYTES: usize = 32 * 1024;
/// Memory that a request may use without a reservation, in bytes.
pub const HTTP_FREE_BYTES: usize = 16 * 1024;
