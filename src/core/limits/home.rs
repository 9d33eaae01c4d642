//! Limits of the JetStream traffic between clients and their *home*, the broker that stores their tenant's streams. They bound
//! queued requests and responses, pull requests, and subscriptions to push consumers (*listeners*).

/// Maximum size of one tenant's messages of one class that wait for its home, in bytes. Above it, their publishers wait.
pub const HOME_QUEUE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Size of these messages above which the tenant's timed work waits for them, in bytes. Only republished messages get so far.
pub const HOME_OVERFULL_BYTES: usize = 2 * HOME_QUEUE_BYTES_MAX;
/// Size of these messages above which republished ones wait, too, in bytes. It has room for a batch and for all unsent messages.
pub const HOME_REPUBLISHED_BYTES_MAX: usize = 8 * HOME_QUEUE_BYTES_MAX;
/// Size of one tenant's republished messages, advisories and answers that wait for the processor, in bytes, and at most an eighth of
/// the tenant's memory. Above it, the tenant's streams wait.
pub const HOME_UNSENT_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// Work after which a home sends the rest of a tenant's answers in later turns, in units: about the answers of a full commit.
pub const HOME_SEND_WORK_MAX: u32 = 40_000;
/// Memory of a message for or from a home besides its names, headers and payload, in bytes.
pub const HOME_MESSAGE_OVERHEAD_BYTES: usize = 256;
/// Bytes that a home takes from each class of a tenant's queue at once, so that publishes do not starve pulls.
pub const HOME_TAKEN_BYTES_MAX: usize = 64 * 1024;
/// Maximum size of one tenant's answers that wait for room in the mesh, in bytes, and at most a quarter of the tenant's memory.
/// Further answers without room are dropped.
pub const HOME_OUTBOX_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Longest wait for one response while messages are in transit on a slow path, in milliseconds: 1 MB at 14 kbit/s.
pub const TRANSIT_WAIT_MS_MAX: u64 = 600_000;
/// Longest time that an answer waits for room in the mesh, in milliseconds, unless the path is merely slow.
pub const HOME_OUTBOX_MS_MAX: u64 = 30_000;
/// Interval at which a home looks for room for waiting answers, in milliseconds.
pub const HOME_RETRY_MS: u64 = 2;
/// Longest time that a home waits until other brokers know the subjects of its streams, in milliseconds.
pub const HOME_INTEREST_MS_MAX: u64 = 2_000;
/// Maximum size of one tenant's answers that wait for this, in bytes. Further answers are sent at once.
pub const HOME_HELD_BYTES_MAX: usize = 256 * 1024;
/// Longest time that a starting broker waits for the subjects of its stored streams before it serves clients, in milliseconds.
pub const HOME_START_MS_MAX: u64 = 5_000;
/// Maximum number of stored tenants that a starting home opens at once. A tenant that sends a request waits only for these.
pub const HOME_OPENING_MAX: usize = 16;
/// Maximum number of subscriptions of one session that get the same answer of a home. A client needs one.
pub const HOME_COPIES_MAX: usize = 8;
/// Maximum number of reply subjects whose pulls a broker counts for one session. Further pulls end only at the home.
pub const SESSION_INBOXES_MAX: usize = 4096;
/// Memory of the pulls of one reply subject besides the subject, in bytes. It includes the names of stream and consumer.
pub const PULL_RESERVED_BYTES: usize = 768;
/// Largest body of a pull that the session's broker reads, in bytes. Clients send a tenth of it.
pub const PULL_BODY_BYTES_MAX: usize = 1024;
/// Time after its expiry and its last delivery at which the session's broker ends a pull that the home has not ended, in milliseconds.
pub const PULL_OVERDUE_MS: u64 = 5_000;
/// Shortest time between two searches for such pulls in one session, in milliseconds.
pub const PULL_REVIEW_MS_MIN: u64 = 1_000;
/// Pause before the session's broker repeats a pull that the home has given up, in milliseconds.
pub const PULL_REPEAT_MS: u64 = 100;
/// Maximum number of reply subjects that this search visits in one turn.
pub const PULL_REVIEW_INBOXES_MAX: usize = 32;
/// Size of the deliveries after which a session's broker gives the home credit, in bytes. It is lower for a small window.
pub const CREDIT_BYTES_MAX: u64 = 256 * 1024;
/// Time without delivery or credit after which a home forgets a session's window, in milliseconds. So lost credit heals.
pub const WINDOW_IDLE_MS: u64 = 30_000;
/// Interval at which a session's broker tells the home again of the session's listeners, in milliseconds.
pub const LISTEN_REPEAT_MS: u64 = 5_000;
/// Time after which a home forgets a listener that it has not heard of, in milliseconds: three repetitions.
pub const LISTENER_SILENT_MS_MAX: u64 = 3 * LISTEN_REPEAT_MS;
/// Maximum number of subscriptions to one deliver subject that listen on one broker: the control task visits all in one step.
pub const SUBJECT_LISTENERS_MAX: usize = 4096;
/// Maximum number of listeners of a tenant: the home searches them when a client has gone.
pub const TENANT_LISTENERS_MAX: usize = 16_384;
/// Maximum number of listeners of a consumer without a queue group: one step copies a message for all of them.
pub const PLAIN_LISTENERS_MAX: usize = 8;
/// Maximum number of consumers with one deliver subject: a new listener visits all in one step.
pub const SUBJECT_CONSUMERS_MAX: usize = 256;
/// Size of the deliveries that a consumer with `flow_control` sends before the client's first answer, in bytes.
pub const UNANSWERED_BYTES_MIN: u64 = 2 * 1024 * 1024;
/// Size to which answers double this amount, in bytes. Clients buffer at least twice as much.
pub const UNANSWERED_BYTES_MAX: u64 = 32 * 1024 * 1024;
/// Rate of the notices about a tenant's listeners on one broker, per second: more than twice the repetitions of a full home.
pub const TENANT_NOTICES_PER_S: u64 = 8192;
/// Burst of these notices: all listeners of a full home.
pub const TENANT_NOTICES_BURST: u64 = TENANT_LISTENERS_MAX as u64;
/// Number of acknowledgements for each delivery that do not count as messages: one that prolongs the lease, and the last one.
pub const FREE_ACKS_PER_DELIVERY: u32 = 2;
/// Number of such acknowledgements with which a tenant begins on a broker. Its workers may have got their jobs elsewhere.
pub const FREE_ACKS_MIN: u32 = 1000;
/// Maximum number of such acknowledgements that a tenant saves up on a broker: those of four full consumers.
pub const FREE_ACKS_MAX: u32 = 131_072;
