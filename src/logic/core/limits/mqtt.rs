//! Limits of MQTT sessions.

/// Largest packet other than `PUBLISH`, in bytes: enough for a will with the largest payload that MQTT allows.
pub const MQTT_CONTROL_BYTES_MAX: usize = 128 * 1024;
/// Longest client id, in bytes. The broker keeps it for the whole session.
pub const MQTT_CLIENT_ID_BYTES_MAX: usize = 256;
/// Maximum number of filters in one `SUBSCRIBE` or `UNSUBSCRIBE`. One turn handles the whole packet.
pub const MQTT_FILTERS_MAX: usize = 1024;
/// Part of a message's age that is ignored when its remaining lifetime is rounded down to seconds, in milliseconds.
/// Otherwise each handover between members of a shared subscription would cost a whole second.
pub const MQTT_EXPIRY_SLACK_MS: u64 = 100;
/// Longest time for which a session stays parked, in seconds.
pub const MQTT_PARKED_SECONDS_MAX: u32 = 86_400;
/// Maximum size of the notes that wait for one session, in bytes.
pub const SESSION_NOTES_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Time that a device has for TLS, and then again for its `CONNECT`, in milliseconds. A small processor needs many
/// seconds for each signature. A new handshake can still evict a waiting one when all slots are taken.
pub const MQTT_HANDSHAKE_MS_MAX: u64 = 60_000;

/// Default maximum size of a TLS record for a device, in bytes. Many devices have no larger buffer, and do not
/// negotiate a limit.
pub const MQTT_RECORD_BYTES_DEFAULT: usize = 4 * 1024;
