//! Limits that several modules of this crate share, each with its unit and its reason. Those of several crates are in
//! [`glocal_core::limits`].

use glocal_core::limits::STREAM_NAME_BYTES_MAX;

/// Bytes of unsent answers and cancellations at which a client closes the connection. Only a broker that floods it with
/// probes and does not read causes them.
pub const CLIENT_OUTBOX_BYTES_CEILING: usize = 32 * 1024 * 1024;
/// Default number of messages that one subscription of a client buffers.
pub const CLIENT_SUBSCRIPTION_MESSAGES: usize = 65_536;
/// Default number of bytes that one subscription of a client buffers.
pub const CLIENT_SUBSCRIPTION_BYTES: usize = 64 * 1024 * 1024;
/// Time for which a client stops reading when a subscription of a reliable class is full, in milliseconds. Then it
/// drops messages. It is less than [`glocal_core::limits::SLOW_CONSUMER_MS_MAX`], so that one stuck reader does not cost the whole
/// session.
pub const CLIENT_DELIVER_WAIT_MS: u64 = 2_000;
/// Maximum number of recipients of a sealed message. Each costs the sender a key agreement, and 145 bytes.
pub const SEALED_RECIPIENTS_MAX: usize = 64;
/// Largest difference between the signed time of a sealed message and its recipient's clock, in seconds. Certificates allow
/// clocks to differ as much.
pub const SEALED_AGE_SECONDS_MAX: i64 = 300;
/// Longest name of a bucket, in bytes. With its prefix, it must be the name of a stream.
pub const BUCKET_NAME_BYTES_MAX: usize = STREAM_NAME_BYTES_MAX - "OBJ_".len();
/// Maximum number of revisions or descriptions in one pull of a bucket's reader.
pub const BUCKET_BATCH_MAX: usize = 1_024;
/// Longest outage that a list, a get or a put of a bucket waits for, in milliseconds: enough for a restart.
pub const BUCKET_OUTAGE_MS_MAX: u64 = 60_000;
/// Pause between two attempts during an outage, in milliseconds.
pub const BUCKET_RETRY_MS: u64 = 200;
/// Longest pause before a client dials again, in milliseconds.
pub const CLIENT_REDIAL_MS_MAX: u64 = 5_000;
/// Maximum size of all heads of a proxy's answer, in bytes: that of curl, with which operators test their proxies.
pub const PROXY_HEAD_BYTES_MAX: usize = 300 * 1024;
