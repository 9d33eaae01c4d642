//! Limits of MQTT sessions.

/// Largest packet other than `PUBLISH`, in bytes: enough for a will with the largest payload that MQTT allows.
pub const MQTT_CONTROL_BYTES_MAX: usize = 128 * 1024;
/// Longest client id, in bytes. The broker keeps it for the whole session.
pub const MQTT_CLIENT_ID_BYTES_MAX: usize = 256;
/// Maximum number of filters in one `SUBSCRIBE` or `UNSUBSCRIBE`. One turn handles the whole packet.
pub const MQTT_FILTERS_MAX: usize = 1024;
/// Time for which a session still accepts live copies from other brokers after a store has taken it over, in
/// milliseconds. Meanwhile, the session's filters propagate to the other stores.
pub const MQTT_OVERLAP_MS: u64 = 30_000;
/// Maximum size of the pages of retained messages that one session buffers, in bytes. The session discards further
/// pages, and requests them again later.
pub const MQTT_PAGES_BYTES_MAX: usize = 1024 * 1024;
/// Minimum size that a session assumes for a requested page, in bytes. So it has at most 1,024 requests in flight.
pub const MQTT_PAGE_EXPECTED_BYTES_MIN: usize = 1024;
/// Part of a message's age that is ignored when its remaining lifetime is rounded down to seconds, in milliseconds.
/// Otherwise each handover between members of a shared subscription would cost a whole second.
pub const MQTT_EXPIRY_SLACK_MS: u64 = 100;
/// Longest time for which a session stays parked, in seconds.
pub const MQTT_PARKED_SECONDS_MAX: u32 = 86_400;
/// Maximum size of the notes that wait for one session, in bytes: the largest page of retained messages, twice.
pub const SESSION_NOTES_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Time that a device has for TLS, and then again for its `CONNECT`, in milliseconds. A small processor needs many
/// seconds for each signature. A new handshake can still evict a waiting one when all slots are taken.
pub const MQTT_HANDSHAKE_MS_MAX: u64 = 60_000;
/// Time after a new subscription in which a store forwards to it the retained values from brokers without a store, in
/// milliseconds. These brokers may not have learnt of the subscription yet, and then send it no live copy.
pub const MQTT_NEW_SUBSCRIPTION_MS: u64 = 10_000;

/// Default maximum size of a TLS record for a device, in bytes. Many devices have no larger buffer, and do not
/// negotiate a limit.
pub const MQTT_RECORD_BYTES_DEFAULT: usize = 4 * 1024;
