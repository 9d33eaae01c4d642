//! Limits of the stores that keep persistent MQTT sessions and retained messages, and of the *peer sessions* that pass
//! messages between these stores.

/// Default for the longest time for which a stored session outlives its connection, in seconds. In MQTT 5, this
/// value means that the session never expires.
pub const MQTT_SESSION_SECONDS_DEFAULT: u32 = u32::MAX;
/// Value of the limit on the number of messages that wait for one stored session, if the plan sets none.
pub const MQTT_BACKLOG_MESSAGES_UNLIMITED: u32 = u32::MAX;
/// Value of the limit on the total size of the messages that wait for one stored session, if the plan sets none. It is
/// the largest integer of TOML, so that a recovered plan can state it.
pub const MQTT_BACKLOG_BYTES_UNLIMITED: u64 = i64::MAX.unsigned_abs();
/// Default for the shares of a store's quota for queues and for retained messages, in percent.
pub const MQTT_QUOTA_PERCENT_DEFAULT: u8 = 25;
/// Default for one agent's share of the quota for retained messages, in percent. It is the largest share at which
/// capacity stays reserved for the other agents.
pub const MQTT_RETAINED_AGENT_PERCENT_DEFAULT: u8 = 50;
/// Pause before a connection without a stored session tries its session store again, in milliseconds.
pub const MQTT_STORE_RETRY_MS: u64 = 2_000;
