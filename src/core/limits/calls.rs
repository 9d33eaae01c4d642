//! Limits of *calls*: requests that a client sends to another tenant, which has granted it that right.

/// Time for the answer to a call, in milliseconds.
pub const CALL_MS: u64 = 30_000;
/// Maximum number of one session's calls without an answer. Asynchronous publishers of NATS clients keep up to 4,000 open.
pub const SESSION_CALLS_MAX: usize = 8_192;
/// Memory reserved for one open call beside its subject and its reply subject, in bytes.
pub const CALL_RESERVED_BYTES: usize = 320;
/// Number of its tenant's expired calls that a new call frees. So a busy tenant frees them in its own turns.
pub const CALLS_FREED_PER_CALL: usize = 4;
