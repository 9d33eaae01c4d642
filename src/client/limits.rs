//! Limits that several modules of this crate share, each with its unit and its reason. Limits that several crates share
//! are in [`glocal_core::limits`].

use glocal_core::limits::STREAM_NAME_BYTES_MAX;

/// Size of the unsent responses and cancellations at which a client closes its connection, in bytes. A client reaches
/// this limit only if its broker floods it with pings and does not read.
pub const CLIENT_OUTBOX_BYTES_CEILING: usize = 32 * 1024 * 1024;
/// Default number of messages that one subscription of a client buffers, as in nats.go and nats-py.
pub const CLIENT_SUBSCRIPTION_MESSAGES: usize = 512 * 1024;
/// Default number of bytes that one subscription of a client buffers.
pub const CLIENT_SUBSCRIPTION_BYTES: usize = 64 * 1024 * 1024;
/// Longest time for which a client stops reading while a subscription's buffer is full in a reliable class, in
/// milliseconds. After this time, the client drops messages. The time is shorter than
/// [`glocal_core::limits::SLOW_CONSUMER_MS_MAX`], so that one stuck reader does not make the broker close the whole
/// session.
pub const CLIENT_DELIVER_WAIT_MS: u64 = 2_000;
/// Maximum number of recipients of a sealed message. Each costs the sender a key agreement, and 145 bytes.
pub const SEALED_RECIPIENTS_MAX: usize = 64;
/// Largest difference between the signed time of a sealed message and its recipient's clock, in seconds. Certificates
/// allow the same clock skew.
pub const SEALED_AGE_SECONDS_MAX: i64 = 300;
/// Maximum length of a bucket's name, in bytes. The name and its prefix together must be a valid stream name.
pub const BUCKET_NAME_BYTES_MAX: usize = STREAM_NAME_BYTES_MAX - "OBJ_".len();
/// Maximum number of revisions or object metadata entries that a bucket's reader fetches in one pull.
pub const BUCKET_BATCH_MAX: usize = 1_024;
/// Longest outage that a list, a get or a put of a bucket waits for, in milliseconds: enough for a restart.
pub const BUCKET_OUTAGE_MS_MAX: u64 = 60_000;
/// Pause between two attempts during an outage, in milliseconds.
pub const BUCKET_RETRY_MS: u64 = 200;
/// Longest pause before a client dials again, in milliseconds.
pub const CLIENT_REDIAL_MS_MAX: u64 = 5_000;
/// Maximum total size of the headers in a proxy's response, in bytes. The limit equals that of curl, which operators
/// use to test their proxies.
pub const PROXY_HEAD_BYTES_MAX: usize = 300 * 1024;
