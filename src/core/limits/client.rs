//! Limits of the client library, of the commands that use it, and of the load generators.

/// Bytes a client buffers for its connection before publishers wait: a quarter second at 4 MB/s, and enough to batch.
pub const CLIENT_OUTBOX_BYTES_MAX: usize = 1024 * 1024;
/// Bytes of unsent answers and cancellations at which a client closes the connection. Only a broker that floods it with
/// probes and does not read causes them.
pub const CLIENT_OUTBOX_BYTES_CEILING: usize = 32 * 1024 * 1024;
/// Largest single write of a client, in bytes: four full TLS records.
pub const CLIENT_WRITE_BYTES: usize = 64 * 1024;
/// Default number of messages that one subscription of a client buffers.
pub const CLIENT_SUBSCRIPTION_MESSAGES: usize = 65_536;
/// Default number of bytes that one subscription of a client buffers.
pub const CLIENT_SUBSCRIPTION_BYTES: usize = 64 * 1024 * 1024;
/// Time for which a client stops reading when a subscription of a reliable class is full, in milliseconds. Then it
/// drops messages. It is less than [`super::SLOW_CONSUMER_MS_MAX`], so that one stuck reader does not cost the whole
/// session.
pub const CLIENT_DELIVER_WAIT_MS: u64 = 2_000;
/// Default number of unacknowledged publishes at which publishers wait.
pub const CLIENT_IN_FLIGHT_DEFAULT: usize = 4_096;
/// Maximum number of open requests of one client: each is a map entry and a queue.
pub const CLIENT_REQUESTS_MAX: usize = 65_536;
/// Maximum number of unanswered pings of one client.
pub const CLIENT_PINGS_MAX: usize = 4_096;
/// Number of events that a client keeps for a slow listener. Older ones are lost.
pub const CLIENT_EVENTS_MAX: usize = 256;
/// Messages between the subscriptions of one command and its printer: enough to batch writes.
pub const COMMAND_MERGE_MAX: usize = 1_024;
/// Maximum number of messages that `glocal stream put` and `pull` have in flight. These messages share one commit.
pub const COMMAND_BATCH_MAX: usize = 128;
/// Maximum number of recipients of a sealed message. Each costs the sender a key agreement, and 145 bytes.
pub const SEALED_RECIPIENTS_MAX: usize = 64;
/// Largest difference between the signed time of a sealed message and its recipient's clock, in seconds. Certificates allow
/// clocks to differ as much.
pub const SEALED_AGE_SECONDS_MAX: i64 = 300;
/// Maximum number of ids of sealed messages that a recipient remembers for one sender: those of five minutes at 6,990 messages/s, in
/// about 130 MB. All senders together have an eighth more.
pub const SEALED_IDS_MAX: usize = 2 * 1024 * 1024;
/// Largest input of `glocal seal`, in bytes. The command holds three copies in memory.
pub const SEALED_PAYLOAD_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Largest input of `glocal open`, in bytes. It leaves room for all recipients and the longest chain.
pub const SEALED_FILE_BYTES_MAX: usize = SEALED_PAYLOAD_BYTES_MAX + 1024 * 1024;
/// Longest name of a bucket, in bytes. With its prefix, it must be the name of a stream.
pub const BUCKET_NAME_BYTES_MAX: usize = super::STREAM_NAME_BYTES_MAX - "OBJ_".len();
/// Maximum number of revisions that a key keeps, as in NATS clients.
pub const BUCKET_HISTORY_MAX: u64 = 64;
/// Maximum number of revisions or descriptions in one pull of a bucket's reader.
pub const BUCKET_BATCH_MAX: usize = 1_024;
/// Longest outage that a list, a get or a put of a bucket waits for, in milliseconds: enough for a restart.
pub const BUCKET_OUTAGE_MS_MAX: u64 = 60_000;
/// Pause between two attempts during an outage, in milliseconds.
pub const BUCKET_RETRY_MS: u64 = 200;
/// Size of a chunk of an object, in bytes, as in NATS clients.
pub const OBJECT_CHUNK_BYTES: usize = 128 * 1024;
/// Maximum number of chunks that a put or a get has in flight: 8 MiB, which is 80 MB/s at a round trip of 100 ms.
pub const OBJECT_CHUNKS_IN_FLIGHT_MAX: usize = 64;
/// Maximum number of links that a get follows. Clients refuse to link to a link, but a target can become one.
pub const OBJECT_LINKS_MAX: usize = 8;
/// Maximum number of messages in one flow of a measurement: each is a bit in memory, so 12.5 MB.
pub const BENCH_FLOW_MESSAGES_MAX: u32 = 100_000_000;
/// Messages that a subscription of a measurement buffers: dropped ones would be mistaken for losses in the mesh.
pub const BENCH_BUFFER_MESSAGES: usize = 1_000_000;
/// Bytes a subscription of a measurement buffers.
pub const BENCH_BUFFER_BYTES: usize = 256 * 1024 * 1024;
/// Unacknowledged bytes of a flooding publisher in acknowledged classes: more than any link holds.
pub const BENCH_WINDOW_BYTES: usize = 16 * 1024 * 1024;
/// Maximum number of flows that one subscriber of a measurement distinguishes: the publishers of all simultaneous
/// measurements.
pub const BENCH_FLOWS_MAX: usize = 1_024;
/// Batches of messages, each of one read, that a NATS subscription of a measurement buffers before it stops reading.
/// With messages of the largest payload these are at most as many bytes as for a native subscription.
pub const BENCH_NATS_BATCHES: usize = 256;
/// Longest line of a NATS server that a measurement accepts, in bytes: INFO of a large cluster.
pub const BENCH_NATS_LINE_BYTES: usize = 32 * 1024;
/// Maximum number of sessions of one measurement: each takes a file descriptor, and a port at each end.
pub const BENCH_SESSIONS_MAX: u32 = 50_000;
/// Maximum number of simultaneous handshakes of one measurement.
pub const BENCH_CONCURRENCY_MAX: u16 = 1_024;
/// First pause before a client dials again, in milliseconds.
pub const CLIENT_REDIAL_MS_MIN: u64 = 100;
/// Longest pause before a client dials again, in milliseconds.
pub const CLIENT_REDIAL_MS_MAX: u64 = 5_000;
/// Silence after which a client sends a QUIC packet, in milliseconds. A restarted broker can only reset a connection
/// from which it receives something.
pub const CLIENT_KEEP_ALIVE_MS: u64 = 1_000;
/// Maximum size of the HTTP request that opens a WebSocket, in bytes. Browsers add their cookies to it.
pub const WEBSOCKET_REQUEST_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of header fields in that request.
pub const WEBSOCKET_HEADERS_MAX: usize = 128;
/// Maximum size of all heads of a proxy's answer, in bytes: that of curl, with which operators test their proxies.
pub const PROXY_HEAD_BYTES_MAX: usize = 300 * 1024;
/// Maximum size of the file with a proxy's password, in bytes. Proxies refuse longer heads.
pub const PROXY_PASSWORD_BYTES_MAX: u64 = 4_096;
/// Longest name of a foreign certificate's issuer in a message, in bytes. A stranger chooses it.
pub const FOREIGN_ISSUER_BYTES_MAX: usize = 200;
