//! Limits of the JetStream traffic between clients and their *home*, the broker that stores their tenant's streams.
//! They apply to queued requests and responses, pull requests, and subscriptions to push consumers (*listeners*).

/// Memory of a message for or from a home besides its names, headers and payload, in bytes.
pub const HOME_MESSAGE_OVERHEAD_BYTES: usize = 256;
/// Longest wait for one response while messages are in transit on a slow path, in milliseconds: 1 MB at 14 kbit/s.
pub const TRANSIT_WAIT_MS_MAX: u64 = 600_000;
/// Maximum number of subscriptions of one session that receive the same response of a home. A client needs only one.
pub const HOME_COPIES_MAX: usize = 8;
/// Maximum number of reply subjects whose pulls a broker tracks for one session. Further pulls expire only at the home.
pub const SESSION_INBOXES_MAX: usize = 4096;
/// Memory of the pulls of one reply subject besides the subject, in bytes. It includes the names of stream and
/// consumer.
pub const PULL_RESERVED_BYTES: usize = 768;
/// Time after a pull's expiry and last delivery at which the session's broker terminates the pull if the home has not,
/// in milliseconds.
pub const PULL_OVERDUE_MS: u64 = 5_000;
/// Size of the deliveries after which a session's broker gives the home credit, in bytes. It is lower for a small
/// window.
pub const CREDIT_BYTES_MAX: u64 = 256 * 1024;
/// Interval at which a session's broker announces the session's listeners to the home again, in milliseconds.
pub const LISTEN_REPEAT_MS: u64 = 5_000;
/// Maximum number of subscriptions to one deliver subject that listen on one broker: the control task visits all in one
/// step.
pub const SUBJECT_LISTENERS_MAX: usize = 4096;
/// Maximum number of listeners of a tenant: the home scans them when a client disconnects.
pub const TENANT_LISTENERS_MAX: usize = 16_384;
/// Rate of the notices about a tenant's listeners on one broker, per second: more than twice the rate at which
/// [`TENANT_LISTENERS_MAX`] listeners are announced again.
pub const TENANT_NOTICES_PER_S: u64 = 8192;
/// Burst of the notices about a tenant's listeners: one for each listener that a home allows.
pub const TENANT_NOTICES_BURST: u64 = TENANT_LISTENERS_MAX as u64;
/// Number of *free* acknowledgements for each delivery, which do not count as messages: one that extends the lease, and
/// the final one.
pub const FREE_ACKS_PER_DELIVERY: u32 = 2;
/// Initial number of free acknowledgements of a tenant on a broker. Its workers may have received their jobs at another
/// broker.
pub const FREE_ACKS_MIN: u32 = 1000;
/// Maximum number of free acknowledgements that a tenant can accumulate on a broker: enough for four full consumers.
pub const FREE_ACKS_MAX: u32 = 131_072;
