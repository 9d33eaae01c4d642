//! Limits of the stores that keep persistent MQTT sessions and retained messages, and of the *peer sessions* that pass
//! messages between these stores.

/// Default for the longest time for which a stored session outlives its connection, in seconds: 30 days.
pub const MQTT_SESSION_SECONDS_DEFAULT: u32 = 30 * 86_400;
/// Default for the maximum number of messages that wait for one stored session.
pub const MQTT_BACKLOG_MESSAGES_DEFAULT: u32 = 100_000;
/// Default for the maximum total size of the messages that wait for one stored session, in bytes.
pub const MQTT_BACKLOG_BYTES_DEFAULT: u64 = 64 * 1024 * 1024;
/// Default for three shares, in percent: the shares of a store's quota for queues and for retained messages, and one
/// agent's share of the quota for retained messages.
pub const MQTT_QUOTA_PERCENT_DEFAULT: u8 = 25;
/// Pause before a connection without a stored session tries its session store again, in milliseconds.
pub const MQTT_STORE_RETRY_MS: u64 = 2_000;
