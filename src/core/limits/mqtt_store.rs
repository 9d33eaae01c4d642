//! Limits of the stores that keep persistent MQTT sessions and retained messages, and of the *peer sessions* that pass messages
//! between these stores.

/// Default of the longest time for which a stored session outlives its connection, in seconds: 30 days.
pub const MQTT_SESSION_SECONDS_DEFAULT: u32 = 30 * 86_400;
/// Default of the maximum number of messages that wait for one stored session.
pub const MQTT_BACKLOG_MESSAGES_DEFAULT: u32 = 100_000;
/// Default of the maximum size of these messages, in bytes.
pub const MQTT_BACKLOG_BYTES_DEFAULT: u64 = 64 * 1024 * 1024;
/// Default part of a store's quota for queues, and for retained messages, and of the latter for one agent, in percent.
pub const MQTT_QUOTA_PERCENT_DEFAULT: u8 = 25;
/// Estimated memory of a stored session without its names, in bytes.
pub const MQTT_STORED_SESSION_BYTES: u64 = 640;
/// Estimated memory of one filter in a session store and in the routing table, without its text, in bytes.
pub const MQTT_STORED_FILTER_BYTES: u64 = 1024;
/// Longest wait of a connection for an answer of its session store, in milliseconds. It then gives the store up.
pub const MQTT_STORE_ANSWER_MS_MAX: u64 = 15_000;
/// Pause before a connection without a stored session tries its session store again, in milliseconds.
pub const MQTT_STORE_RETRY_MS: u64 = 2_000;
/// Part of a tenant's memory at a store for wills that wait for room, as a divisor. The sessions need the rest.
pub const MQTT_OWED_WILLS_DIVISOR: u64 = 4;
/// Estimated memory of such a will without its message and its key, in bytes.
pub const MQTT_OWED_WILL_BYTES: u64 = 320;
/// Age up to which a retained message shows that its connection still lives, in milliseconds. An older one has waited in a cut.
pub const MQTT_PROMPT_MS_MAX: u64 = 1_000;
/// Time after which the home repeats a value that an outdated message could not replace, in milliseconds. The live copy of that
/// message arrives meanwhile.
pub const MQTT_STALE_REPEAT_MS: u64 = 1_000;
/// Delay on a link up to which it counts as jitter or as drift of the clocks, in milliseconds.
pub const MQTT_TRANSIT_JITTER_MS_MAX: u64 = 250;
/// Time after which a longer delay that persists counts as the usual one, in milliseconds. The sender's clock may have paused.
pub const MQTT_TRANSIT_LATE_MS_MAX: u64 = 10_000;
/// Maximum number of entries of a queue that a connection holds in memory.
pub const MQTT_WINDOW_MESSAGES_MAX: usize = 1024;
/// Size of these entries from which it gets no further one, in bytes.
pub const MQTT_WINDOW_BYTES_MAX: u64 = 256 * 1024;
/// Least number of packet ids that a queue skips before its first new delivery of QoS 2 after a start. It skips less than twice as many,
/// so half of all ids lie between the new ones and the ones that it has skipped.
pub const MQTT_SKIPPED_IDS_MIN: u64 = 8192;
/// Maximum number of entries or receivers that a session store handles in one step.
pub const MQTT_STEP_ITEMS_MAX: usize = 64;
/// Cost after which a step queues a message for no further receiver.
pub const MQTT_FAN_OUT_COST_MAX: u64 = 8 * super::COMMIT_QUANTUM_BYTES;
/// Number of plain messages that follow a retained one through the store, before their publisher waits until all have passed.
pub const MQTT_FOLLOWERS_MAX: u8 = 64;
/// Number of the first messages of a connection that a slow link between stores never drops.
pub const MQTT_GREETINGS_MAX: u8 = 16;
/// Longest wait of a new subscription at a site for the retained messages of the home, in milliseconds.
pub const MQTT_VALUES_WAIT_MS_MAX: u64 = 3_000;
/// Time for which a site follows the retained messages of a filter without subscribers, in seconds: a week.
pub const MQTT_LINGER_SECONDS: u64 = 7 * 86_400;
/// The same for a filter with a leading wildcard, which costs the link far more.
pub const MQTT_WILDCARD_LINGER_SECONDS: u64 = 600;
/// Smallest window of a peer session, in bytes: half a second of a link with 256 kbit/s.
pub const MQTT_PEER_WINDOW_BYTES_MIN: u64 = 16 * 1024;
/// Growth of the round-trip time at which the window of a peer session shrinks, in milliseconds.
pub const MQTT_PEER_DELAY_MS_MAX: u64 = 500;
/// Age from which a growing queue between stores drops the messages that only subscriptions of QoS 0 want, in milliseconds.
pub const MQTT_PEER_LOSSY_MS_MAX: u64 = 2_000;
/// Age from which it drops the other messages of QoS 0, in milliseconds.
pub const MQTT_PEER_PLAIN_MS_MAX: u64 = 10_000;
/// Longest time for which a long queue between stores delays the answer to a publisher, in milliseconds.
pub const MQTT_PEER_HOLD_MS_MAX: u64 = 20_000;
/// Longest silence between the requests of a peer session, in milliseconds.
pub const MQTT_PEER_IDLE_MS_MAX: u64 = 60_000;
/// Number of scans for retained messages whose positions the row of a queue has. Each commit of the queue writes them.
pub const MQTT_NOTED_SCANS_MAX: usize = 16;
/// Maximum number of ended filters that a site keeps because of sites that a restored home has not heard, for each start of the home. Clients that make up
/// a filter for each request would otherwise fill its memory.
pub const MQTT_WITHHELD_FILTERS_MAX: u32 = 1024;
