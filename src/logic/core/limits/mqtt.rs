//! Limits of MQTT sessions.

/// Largest packet other than `PUBLISH`, in bytes: room for a will with the largest payload that MQTT allows.
pub const MQTT_CONTROL_BYTES_MAX: usize = 128 * 1024;
/// Longest client id, in bytes. The broker keeps it for the whole session.
pub const MQTT_CLIENT_ID_BYTES_MAX: usize = 256;
/// Maximum number of filters in one `SUBSCRIBE` or `UNSUBSCRIBE`. One turn handles the whole packet.
pub const MQTT_FILTERS_MAX: usize = 1024;
/// Time for which a session that a store has taken over takes the live copies from other brokers, in milliseconds. Its
/// filters reach the other stores meanwhile.
pub const MQTT_OVERLAP_MS: u64 = 30_000;
/// Size of the pages of one session from which it keeps no further one, in bytes. It asks for such a page again later.
pub const MQTT_PAGES_BYTES_MAX: usize = 1024 * 1024;
/// Least size that a session expects of a page, in bytes. So it has at most 1,024 requests under way.
pub const MQTT_PAGE_EXPECTED_BYTES_MIN: usize = 1024;
/// Part of a message's age that is ignored when the rest of its life is rounded down to seconds, in milliseconds.
/// Otherwise each step from one member of a share to another would cost a whole second.
pub const MQTT_EXPIRY_SLACK_MS: u64 = 100;
/// Longest time for which a session stays parked, in seconds.
pub const MQTT_PARKED_SECONDS_MAX: u32 = 86_400;
/// Maximum size of the notes that wait for one session, in bytes: the largest page of retained messages, twice.
pub const SESSION_NOTES_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Time that a device has for TLS, and then again for its `CONNECT`, in milliseconds. A small processor needs many
/// seconds for each signature. A waiting handshake still gives way to a new one when all places are taken.
pub const MQTT_HANDSHAKE_MS_MAX: u64 = 60_000;
/// Time after a subscription in which a store gives it the retained values that brokers without a store send, in
/// milliseconds. Such a broker may not know the subscription yet, and then sends it no live copy.
pub const MQTT_NEW_SUBSCRIPTION_MS: u64 = 10_000;

/// Largest TLS record for a device by default, in bytes. Many have no larger buffer, and do not say so.
pub const MQTT_RECORD_BYTES_DEFAULT: usize = 4 * 1024;
