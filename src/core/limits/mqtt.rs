//! Limits of MQTT sessions.

/// Largest packet other than `PUBLISH`, in bytes: room for a will with the largest payload that MQTT allows.
pub const MQTT_CONTROL_BYTES_MAX: usize = 128 * 1024;
/// Longest client id, in bytes. The broker keeps it for the whole session.
pub const MQTT_CLIENT_ID_BYTES_MAX: usize = 256;
/// Maximum number of filters in one `SUBSCRIBE` or `UNSUBSCRIBE`. One turn handles the whole packet.
pub const MQTT_FILTERS_MAX: usize = 1024;
/// Maximum number of allow rules to which one filter is narrowed. Each part is compared with the others, and is a subscription.
pub const MQTT_NARROWED_MAX: usize = 63;
/// Maximum number of such parts for all filters of one packet. One turn asks policy about each.
pub const MQTT_NARROWED_PACKET_MAX: usize = 2048;
/// Maximum number of topic aliases of a client, as in Mosquitto. Each keeps a name in memory.
pub const MQTT_TOPIC_ALIASES_MAX: u16 = 10;
/// Maximum number of a client's publishes that wait for their answer. It is the broker's Receive Maximum.
pub const MQTT_RECEIVE_MAX: u16 = 1024;
/// Maximum number of deliveries that a client has not acknowledged, unless its own Receive Maximum is lower.
pub const MQTT_UNANSWERED_MAX: u16 = 1024;
/// Size of the unacknowledged deliveries of a persistent session from which it gets no further one, in bytes. They stay in memory.
pub const MQTT_UNANSWERED_BYTES_MAX: usize = 1024 * 1024;
/// Longest wait for the answer of a stream, in milliseconds. The publish is then refused.
pub const MQTT_COMMIT_MS_MAX: u64 = 30_000;
/// Longest wait of a publish for brokers without whose answer it is acknowledged all the same, in milliseconds. A cut that is not
/// noticed yet must not stop a publisher.
pub const MQTT_PATIENCE_MS_MAX: u64 = 1_000;
/// Longest wait of a native publish for other brokers if a session store keeps it for them, in milliseconds. Commands wait longer.
pub const MQTT_QUEUED_ACK_MS_MAX: u64 = 3_000;
/// Time for which a session that a store has taken over takes the live copies from other brokers, in milliseconds. Its filters reach the other
/// stores meanwhile.
pub const MQTT_OVERLAP_MS: u64 = 30_000;
/// Maximum number of messages of that time that the session remembers to detect their second copy, live or from the store. It may get
/// further ones twice.
pub const MQTT_OVERLAP_IDS_MAX: usize = 65_536;
/// Longest wait for the home to store a retained message, in milliseconds. The publish is then acknowledged without that.
pub const MQTT_RETAIN_MS_MAX: u64 = 5_000;
/// Time for which a home that knows no retained messages is not asked again, in milliseconds.
pub const MQTT_RETAIN_AGAIN_MS: u64 = 60_000;
/// Size of a page of retained messages from which no further one is added, in bytes.
pub const MQTT_PAGE_BYTES: usize = 64 * 1024;
/// Size of the pages of one session from which it keeps no further one, in bytes. It asks for such a page again later.
pub const MQTT_PAGES_BYTES_MAX: usize = 1024 * 1024;
/// Least size that a session expects of a page, in bytes. So it has at most 1,024 requests under way.
pub const MQTT_PAGE_EXPECTED_BYTES_MIN: usize = 1024;
/// Time for which a broker remembers the unanswered publishes of a clean session after a refusal, in milliseconds. Paho waits up
/// to two minutes before it reconnects.
pub const MQTT_REPEAT_MS_MAX: u64 = 600_000;
/// Memory for these publishes of one tenant, in bytes. Beyond it, a repeat is published like a new message.
pub const MQTT_REPEATS_BYTES_MAX: usize = 1024 * 1024;
/// Part of a message's age that is ignored when the rest of its life is rounded down to seconds, in milliseconds. Otherwise each step
/// from one member of a share to another would cost a whole second.
pub const MQTT_EXPIRY_SLACK_MS: u64 = 100;
/// Number of a tenant's latest topics for a stream of the home that a site remembers, for its warning.
pub const MQTT_FAR_TOPICS_MAX: usize = 16;
/// Number of sites that `glocal stream create` asks whether they serve MQTT, for its warning.
pub const MQTT_WARNED_SITES_MAX: usize = 8;
/// Age of the oldest unacknowledged copy for a broker from which its subscribers with QoS 0 lose messages, in milliseconds. Other
/// messages for that broker wait behind theirs.
pub const MQTT_LOSSY_LAG_MS_MAX: u64 = 2_000;
/// Maximum number of topics with newly retained messages that a session remembers while it reads retained ones.
pub const MQTT_LIVE_TOPICS_MAX: usize = 16_384;
/// Longest wait of a new session for an older one at another broker, beyond the round trip, in milliseconds.
pub const MQTT_TAKEOVER_MS_MAX: u64 = 1_000;
/// Longest round trip that this wait allows for, in milliseconds. Clients give up on `CONNACK` after 5 to 30 s.
pub const MQTT_TAKEOVER_ROUND_TRIP_MS_MAX: u64 = 3_000;
/// Longest wait of a will until the edges have sent the earlier messages of its connection, in milliseconds: 250 kB at 1 Mbit/s.
pub const MQTT_WILL_WAIT_MS_MAX: u64 = 2_000;
/// Longest wait of a client's next connection until other brokers have its will, in milliseconds. A cut must not keep it out.
pub const MQTT_WILL_CONFIRM_MS_MAX: u64 = 1_000;
/// Interval at which a session looks at the edges during these waits, in milliseconds. Edges wake no session.
pub const MQTT_WILL_LOOK_MS: u64 = 10;
/// Interval at which a new connection looks whether the older one has given up its session, in milliseconds.
pub const MQTT_TAKEOVER_LOOK_MS: u64 = 5;
/// Maximum number of queued messages of a parked session, as in Mosquitto.
pub const MQTT_PARKED_MESSAGES_MAX: usize = 1_000;
/// Maximum size of the queued messages of a parked session, in bytes. An empty queue takes one message of any size.
pub const MQTT_PARKED_BYTES_MAX: usize = 1024 * 1024;
/// Memory of queued packets from which a blocked connection reads no more, in bytes: a hundred answers or more.
pub const MQTT_OWED_BYTES_MAX: usize = 16 * 1024;
/// Memory reserved for a parked session beside its subscriptions and messages, in bytes: its task, its machine and its certificate.
pub const MQTT_PARKED_RESERVED_BYTES: usize = 16 * 1024;
/// Longest time for which a session stays parked, in seconds.
pub const MQTT_PARKED_SECONDS_MAX: u32 = 86_400;
/// Maximum size of the notes that wait for one session, in bytes: the largest page of retained messages, twice.
pub const SESSION_NOTES_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Number of members of a queue group among which one message looks for a connected one. It bounds the work of a publish.
pub const GROUP_PARKED_PROBES_MAX: usize = 64;
/// Length of the topic that the log names after a refused publish of MQTT 3.1.1, in bytes. Each unanswered publish keeps that much.
pub const MQTT_LOGGED_TOPIC_BYTES_MAX: usize = 64;
/// Time that a device has for TLS, and then again for its `CONNECT`, in milliseconds. A small processor needs many seconds for each
/// signature. A waiting handshake still gives way to a new one when all places are taken.
pub const MQTT_HANDSHAKE_MS_MAX: u64 = 60_000;
/// Largest TLS record for a device by default, in bytes. Many have no larger buffer, and do not say so.
pub const MQTT_RECORD_BYTES_DEFAULT: usize = 4 * 1024;
/// Highest value of `mqtt_record_bytes`: the limit of TLS.
pub const MQTT_RECORD_BYTES_MAX: usize = 16 * 1024;
/// Smallest size of records that a device can ask for, in bytes. It is the least of RFC 6066, and bounds the work for each byte.
pub const MQTT_RECORD_BYTES_MIN: usize = 512;

/// Number of connections that an error must end in a row before `glocal status` names the client.
pub const RELAPSES_MIN: u32 = 3;
/// Longest time between two such ends, in milliseconds. Common clients wait at most two minutes before they connect again.
pub const RELAPSE_MS_MAX: u64 = 300_000;
/// Maximum number of clients of one tenant whose ends a broker counts.
pub const RELAPSING_CLIENTS_MAX: usize = 256;
