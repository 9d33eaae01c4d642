//! The limits of this crate, and those that several crates share, each a constant with its unit and its reason.
//!
//! The code that enforces a limit documents and tests the behaviour at the limit.

mod administration;
mod calm;
mod client;
mod cuts;
mod enrolment;
mod home;
mod http;
mod inquiry;
mod lanes;
mod lines;
mod memory;
mod metered;
mod migration;
mod mqtt;
mod mqtt_store;
mod oversight;
mod page;
mod processor;
mod reliable;
mod sites;
mod store;
mod streams;
mod takeover;
mod tunnel;
mod usage;

pub use administration::*;
pub use calm::*;
pub use client::*;
pub use cuts::*;
pub use enrolment::*;
pub use home::*;
pub use http::*;
pub use inquiry::*;
pub use lanes::*;
pub use lines::*;
pub use memory::*;
pub use metered::*;
pub use migration::*;
pub use mqtt::*;
pub use mqtt_store::*;
pub use oversight::*;
pub use page::*;
pub use processor::*;
pub use reliable::*;
pub use sites::*;
pub use store::*;
pub use streams::*;
pub use takeover::*;
pub use tunnel::*;
pub use usage::*;

/// Longest tenant id, region or agent label, in bytes: one leading character and 62 more.
pub const LABEL_BYTES_MAX: usize = 63;
/// Longest raw name or raw filter, in bytes: long enough for any sane subject, short enough to copy cheaply.
pub const RAW_BYTES_MAX: usize = 1024;
/// Maximum number of tokens in a raw name or filter. It limits the depth of every trie walk.
pub const NAME_TOKENS_MAX: usize = 128;
/// Longest qualified name, in bytes: `T.` (2), the tenant, a dot, the class (4), a dot, and the raw part.
pub const QUALIFIED_BYTES_MAX: usize = 2 + LABEL_BYTES_MAX + 1 + 4 + 1 + RAW_BYTES_MAX;
/// Longest entry of `broker_cross_tenant_sinks`, in bytes: a tenant id, `->` (2), a qualified name, and `:write` (6).
pub const SINK_BYTES_MAX: usize = LABEL_BYTES_MAX + 2 + QUALIFIED_BYTES_MAX + 6;
/// Longest queue group name, in bytes: target lists encode its length in one byte.
pub const QUEUE_GROUP_BYTES_MAX: usize = 128;

/// Default largest payload of one message, in bytes; fabric-wide, set by the bundle.
pub const MAX_PAYLOAD_BYTES_DEFAULT: u32 = 1024 * 1024;
/// Largest payload that a bundle may allow, in bytes. It limits the memory for reassembly.
pub const MAX_PAYLOAD_BYTES_CEILING: u32 = 8 * 1024 * 1024;
/// Longest header block of one message, in bytes: its length field is 16 bits wide.
pub const HEADERS_BYTES_MAX: usize = 32 * 1024;
/// Longest extension block of one data frame, in bytes: its length field is 16 bits wide.
pub const EXT_BYTES_MAX: usize = 32 * 1024;
/// Largest control frame body before the peer has sent a valid hello, in bytes: a hello is small.
pub const CONTROL_BYTES_MAX_BEFORE_HELLO: usize = 4 * 1024;
/// Largest control frame body, in bytes.
pub const CONTROL_BYTES_MAX: usize = 64 * 1024;
/// Longest name that a client may send in its hello, in bytes. The name only appears in logs.
pub const CLIENT_NAME_BYTES_MAX: usize = 128;
/// Longest host name, in bytes (RFC 1035 section 2.3.4, without the dot at the end).
pub const HOST_BYTES_MAX: usize = 253;
/// Longest uid of a principal, in bytes: 16 hex digits, and between brokers also the certificate fields for revocation
/// checks.
pub const UID_BYTES_MAX: usize = 64;
/// Longest text of a refusal or error, in bytes: one line for a reader.
pub const TEXT_BYTES_MAX: usize = 512;
/// Maximum number of tenant codes in one allowed-set frame: half of a full control frame. Further codes follow in
/// further frames.
pub const ALLOWED_SET_MACS_MAX: usize = 2048;

/// Maximum number of target brokers in one data frame. A larger fan-out is split over several frames.
pub const TARGETS_MAX: usize = 1024;

/// Bytes that one lane of an edge may queue before the rule of its class applies.
pub const EDGE_LANE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Lowest configurable limit for a lane of an edge, in bytes: a batch of small messages.
pub const EDGE_LANE_BYTES_MIN: usize = 64 * 1024;
/// Default total size of an edge's lanes at which the edge is full, in bytes.
pub const EDGE_BYTES_DEFAULT: usize = 16 * 1024 * 1024;
/// Lowest rate an edge may be shaped to, in bits per second: below it one packet outlasts a probe's deadline.
pub const EDGE_RATE_BITS_MIN: u64 = 64_000;
/// Highest rate an edge may be shaped to, in bits per second: no link is faster, and sums stay far from overflow.
pub const EDGE_RATE_BITS_MAX: u64 = 1_000_000_000_000;
/// Bytes that one class of a session's egress may queue before the rule of its class applies.
pub const SESSION_LANE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Minimum queue size per tenant and class for a session that observes all tenants, in bytes: a batch of small
/// messages.
pub const OBSERVED_LANE_BYTES_MIN: usize = 64 * 1024;
/// Default memory for queues and unacknowledged messages, in bytes. It applies where the size of the machine's memory
/// is unknown.
pub const MEMORY_BYTES_DEFAULT: usize = 1024 * 1024 * 1024;
/// Lowest memory limit for a tenant that a section may set, in bytes: one [`MEMORY_STEP_BYTES`] for about sixty
/// sessions.
pub const TENANT_MEMORY_BYTES_MIN: usize = 1024 * 1024;
/// Highest configurable memory of a node or tenant, in bytes: more than any machine has.
pub const MEMORY_BYTES_MAX: usize = 1 << 44;
/// Memory that every tenant may always reserve for sessions, subscriptions and interest, in bytes: a few sessions. A
/// broker may use this amount per tenant in addition to `memory_bytes`.
pub const TENANT_RESERVED_BYTES_MIN: usize = 256 * 1024;
/// Memory reserved for one session, in bytes: its TLS state, its task, its routing cache and light traffic.
pub const SESSION_RESERVED_BYTES: usize = 40 * 1024;
/// Divisor of a tenant's reservable memory. Optional reservations, which only make sessions faster, are refused above
/// that part.
pub const SPARE_RESERVED_DIVISOR: usize = 4;
/// Memory reserved for one subscription beside the text of its filter and id, in bytes: its entries in the tables of
/// its session, its tenant and the tenant's interest.
pub const SUBSCRIPTION_RESERVED_BYTES: usize = 512;
/// Unit in which a session, an edge or a flow charges its memory to its tenant, in bytes. The first unit is free: an
/// idle session costs about as much, and light traffic touches no shared counters.
pub const MEMORY_STEP_BYTES: usize = 16 * 1024;
/// Divisor of a tenant's memory: its sessions use at most that part for large messages that they read.
pub const READING_TENANT_DIVISOR: usize = 2;
/// Divisor of the node's memory: the sessions of all tenants use at most that part for large messages that they read.
pub const READING_NODE_DIVISOR: usize = 4;
/// Bytes charged against lane limits for every queued frame beside its length: the bookkeeping of a small frame.
pub const QUEUED_FRAME_OVERHEAD_BYTES: usize = 128;
/// Maximum total size of the responses that share one frame of a queue, in bytes.
pub const RESPONSES_PER_FRAME_BYTES_MAX: usize = 1024;
/// Limit for queued control frames (acks, pongs, refusals) of one session, in bytes. A client that exceeds it has
/// stopped reading.
pub const SESSION_CONTROL_QUEUE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Limit for a session's queued control frames while memory is scarce, in bytes: the responses to a few full reads.
pub const SESSION_CONTROL_QUEUE_BYTES_MIN: usize = 256 * 1024;
/// Burst of subscribe, unsubscribe and ping commands of one session: a full session reconnects and subscribes again.
pub const SESSION_COMMANDS_BURST: u64 = 200_000;
/// Sustained rate of a session's subscribe, unsubscribe and ping commands, per second: more than a client can send if
/// it waits for the responses.
pub const SESSION_COMMANDS_PER_S: u64 = 20_000;
/// Burst of subscribe, unsubscribe and ping commands for one tenant on one broker: ten full sessions at once.
pub const TENANT_COMMANDS_BURST: u64 = 2_000_000;
/// Sustained rate of subscribe, unsubscribe and ping commands for one tenant on one broker, per second.
pub const TENANT_COMMANDS_PER_S: u64 = 200_000;
/// Number of commands that a session takes from its tenant's limit at once. It divides the tenant's burst.
pub const TENANT_COMMANDS_STEP: u64 = 64;
/// Divisor of a tenant's share of an edge: messages that are published under the tenant's grants may use that fraction.
pub const GRANTED_SHARE_DIVISOR: u32 = 10;
/// Default size of a packet, the unit of scheduling, in bytes: it fits into the smallest datagram that QUIC must carry.
pub const PACKET_BYTES_DEFAULT: usize = 1200;
/// Number of emptied queues that a scheduler keeps for reuse: saves allocations when traffic is light.
pub const SPARE_LANES_MAX: usize = 64;
/// Number of frames for which an emptied lane keeps its memory. Memory for more frames is freed.
pub const LANE_KEEP_FRAMES: usize = 64;
/// Factor by which a `live` lane may exceed the limit of other lanes, to hold a burst. With the default limits, that is
/// 64 MiB, which nats-server also holds for each connection.
pub const LIVE_BURST_FACTOR: usize = 8;
/// Age at which an overloaded edge or an MQTT session drops a queued `live` frame, in milliseconds.
pub const LIVE_AGE_MS_MAX: u64 = 10_000;
/// Longest time that publishers wait for a full `live` lane of their own tenant, in milliseconds. An active subscriber
/// has emptied half of the lane by then, and a stalled subscriber cannot delay a publisher for longer.
pub const PUBLISHER_WAIT_MS_MAX: u64 = 100;
/// Longest time that a session's `ctrl` or `bulk` lane may stay full before the session is disconnected, in
/// milliseconds.
pub const SLOW_CONSUMER_MS_MAX: u64 = 5_000;

/// Maximum number of subscriptions of one session.
pub const SESSION_SUBSCRIPTIONS_MAX: usize = 100_000;
/// Maximum number of sessions on one node.
pub const SESSIONS_MAX: usize = 100_000;
/// Maximum number of unfinished handshakes of clients on one node. 2,000 agents that reconnect together succeed at
/// their first attempt. A node with little free memory allows fewer.
pub const HANDSHAKES_MAX: usize = 2_048;
/// Number of unfinished handshakes that are examined when a new one needs to take over a slot.
pub const HANDSHAKE_CANDIDATES_MAX: usize = 64;
/// Number of file descriptors that clients cannot use: they are for files, name lookups, and [`OPS_CONNECTIONS_MAX`].
pub const DESCRIPTORS_SPARE: usize = 128;
/// Number of sessions that a tenant may hold for each free slot. So a single busy tenant can use nearly all slots.
pub const SESSIONS_PER_FREE_SLOT: usize = 8;
/// Number of session slots that a broker reserves for each of its tenants. A tenant's guaranteed memory suffices for
/// this number of sessions.
pub const TENANT_SESSIONS_KEPT: usize = 6;
/// Maximum number of simultaneous connections to `ops_listen`: a few monitors and operators.
pub const OPS_CONNECTIONS_MAX: usize = 32;
/// Time that one request to `ops_listen` may take, in milliseconds: enough for the metrics of all tenants over a slow
/// link.
pub const OPS_REQUEST_MS_MAX: u64 = 30_000;
/// Time that a connection has to finish TLS and send its hello, in milliseconds.
pub const HANDSHAKE_MS_MAX: u64 = 10_000;
/// Idle time after which a native session is probed, in milliseconds.
pub const SESSION_PING_MS: u64 = 20_000;
/// Maximum number of filters accepted from one origin for one tenant: ten full sessions' worth, about 200 MB at the
/// follower. An origin with more filters receives every message and filters them itself, so nothing is lost.
pub const INTEREST_FILTERS_MAX: usize = 1_000_000;
/// Maximum number of brokers that follow the interest of one tenant at one origin: all brokers of the largest fabric.
pub const INTEREST_PULLERS_MAX: usize = NODES_MAX;
/// Maximum number of changes in the log of one tenant's interest. A broker that lags further receives the full list.
pub const INTEREST_LOG_MAX: usize = 65_536;
/// Maximum size of the filters and queue groups in that log, in bytes: long filters must not take more memory than
/// short ones.
pub const INTEREST_LOG_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Number of filters of void lists that are removed from tables in one commit. It is small because filters with many
/// tokens are slow to remove.
pub const VOID_REMOVED_MAX: usize = 32;
/// Memory reserved for one filter that was pulled from another broker, beside its text, in bytes: its entries in the
/// list of its origin and in the tenant's table.
pub const INTEREST_RESERVED_BYTES: usize = 192;
/// Memory reserved for one reply route beside its subject, in bytes.
pub const REPLY_ROUTE_RESERVED_BYTES: usize = 96;
/// Size of the filters in one interest message, in bytes. The last filter may exceed it. The receiver must not be busy
/// for long.
pub const INTEREST_UPDATE_BYTES_MAX: usize = 4 * 1024;
/// Bytes that each filter adds to that size beside its text: short filters are as much work as long ones.
pub const INTEREST_UPDATE_ENTRY_BYTES: usize = 32;
/// Maximum number of unacknowledged interest messages to one broker.
pub const INTEREST_UPDATES_WINDOW: u64 = 64;
/// Maximum number of interest messages to one broker that are written at once. Further messages wait for that broker's
/// acknowledgement.
pub const INTEREST_UPDATES_AT_ONCE: usize = 8;
/// Number of interest messages in one acknowledgement: half of [`INTEREST_UPDATES_AT_ONCE`], so that a list never
/// stalls.
pub const INTEREST_ACK_EVERY: u64 = 4;
/// Longest delay of an acknowledgement for fewer interest messages, in milliseconds.
pub const INTEREST_ACK_MS: u64 = 200;
/// Maximum number of brokers that receive the full list of one tenant at the same time: the unacknowledged part for all
/// of them fits into half of a lane.
pub const INTEREST_LISTINGS_MAX: usize = 16;
/// Time for which an origin sends changes to a broker that does not renew its pull, in milliseconds.
pub const INTEREST_LEASE_MS: u64 = 30_000;
/// Interval at which a broker renews a pull, in milliseconds: three times in a lease.
pub const INTEREST_RENEW_MS: u64 = 10_000;
/// Time after which a pull without a response is retransmitted, in milliseconds. It doubles with each retransmission.
pub const INTEREST_RETRY_MS: u64 = 1_000;
/// Longest timeout for the response to a pull, or for the acknowledgement of a response, in milliseconds.
pub const INTEREST_RETRY_MS_MAX: u64 = 8_000;
/// Time that an origin waits for an acknowledgement of interest messages before it sends a probe, in milliseconds.
pub const INTEREST_PROBE_MS: u64 = 1_000;
/// Time for which a broker keeps following a tenant's interest after its last publisher has closed, in milliseconds. A
/// client that reconnects therefore need not wait for the interest again.
pub const PUBLISHER_IDLE_MS: u64 = 60_000;
/// Maximum number of queue groups without a member that one response to a request names. Further groups are only
/// counted, and no other member is chosen for them.
pub const UNSERVED_GROUPS_MAX: usize = 256;
/// Interval at which a broker queries another one for the number of received `live` and `tele` messages, in
/// milliseconds. Each query is a small frame for one tenant, class and target.
pub const LOSS_REPORT_MS: u64 = 5_000;
/// Interval between loss queries while copies are missing, in milliseconds: longer than the delay of copies on another
/// path.
pub const LOSS_REPORT_AGAIN_MS: u64 = 4_000;
/// Time without a response after which the copies for an unreachable broker count as lost, in milliseconds.
pub const LOSS_REPORT_GIVE_UP_MS: u64 = 30_000;
/// Time that the first publish of a tenant on a broker waits for the interest of other brokers, in milliseconds: enough
/// for one lost request and the response to its retransmission.
pub const PUBLISH_WAIT_MS: u64 = 2_000;
/// Maximum number of reply routes per tenant. Each maps a reply subject to its origin broker.
pub const REPLY_ROUTES_MAX: usize = 65_536;
/// Lifetime of an unused reply route, in milliseconds.
pub const REPLY_ROUTE_MS: u64 = 600_000;
/// Time after its last reply from which a full table evicts a reply route first, in milliseconds.
pub const REPLY_ROUTE_SHORT_MS: u64 = 30_000;
/// Time after which a full broker announces a reply inbox without a wildcard, in milliseconds. Most of them serve one
/// request.
pub const INBOX_DELAY_MS: u64 = 250;
/// Time after which a thin broker announces any reply inbox, in milliseconds. Short connections then cause no traffic.
pub const INBOX_THIN_DELAY_MS: u64 = 1_000;
/// Longest wait of a broker's first reply for the inboxes of other brokers, in milliseconds.
pub const INBOX_WAIT_MS: u64 = 1_000;
/// Longest wait for other brokers' inboxes if the reply is to a recent request, in milliseconds. Such a reply needs the
/// inboxes only if its requester has moved.
pub const INBOX_WAIT_MS_MIN: u64 = 200;

/// Number of members or brokers of a queue group that are examined to find a usable one for a message. It limits the
/// work of a publish.
pub const GROUP_PROBES_MAX: usize = 64;
/// Cost by which a broker may be farther than the nearest members of a queue group in its region, and still share their
/// messages.
pub const GROUP_DETOUR_COST_MAX: u32 = 4;
/// Age of the oldest waiting frame from which a queue group avoids an edge, in milliseconds.
pub const GROUP_CONGESTED_MS: u64 = 250;

/// Maximum number of certificates in one PEM file, of roots or of this node.
pub const PEM_CERTIFICATES_MAX: usize = 64;
/// Largest PEM file, in bytes.
pub const PEM_BYTES_MAX: usize = 1024 * 1024;
/// Time after which a bridge declares an overtaken packet lost, in eighths of the round trip. With the 9 that RFC 9002
/// recommends, a link that reorders packets looks lossy. Each further eighth delays the repair of a real loss.
pub const LOSS_ROUND_TRIP_EIGHTHS: u8 = 14;
/// Number of later packets after which a packet is lost in any case. The peer's QUIC discards it as a possible replay.
pub const LOSS_OVERTAKING_PACKETS: u32 = 128;
/// First send window of one bridge, in packets (RFC 9002, section 7.2).
pub const SEND_WINDOW_PACKETS_FIRST: u64 = 10;
/// Size to which the send window of a bridge may grow before it has measured a rate, in bytes.
pub const SEND_WINDOW_BYTES_INITIAL: u64 = 128 * 1024;
/// Largest send window of a bridge that has [borrowed](crate::queue::sched::WindowLimit) no memory, in bytes. It also
/// limits the bytes that QUIC keeps behind lost packets.
pub const SEND_WINDOW_BYTES_BASE: u64 = 4 * 1024 * 1024;
/// Longest pause of a session between batches that are lost in full lanes, in milliseconds. A flood still publishes 2
/// MB/s.
pub const FLOOD_PAUSE_MS_MAX: u64 = 32;
/// Longest burst of acknowledgements that is added to a send window, in microseconds of the rate: a time slice of a
/// busy machine.
pub const SEND_BURST_MICROS_MAX: u64 = 5_000;
/// Limit for the burst that is added to a send window while the delivery rate stays high without a larger one, in
/// microseconds of the rate. Each addition delays other traffic.
pub const SEND_BURST_MICROS_MIN: u64 = 500;
/// Smallest send window of one bridge, in packets: fewer would wait for each other's acknowledgements.
pub const SEND_WINDOW_PACKETS_MIN: u64 = 8;
/// Largest datagram of a bridge, in bytes. Segmentation offload fails for larger ones, since ten segments would exceed
/// 64 KiB.
pub const BRIDGE_DATAGRAM_BYTES_MAX: u16 = 6400;

/// Maximum number of certificates in one presented chain: leaf, region CA, root and one to spare.
pub const CHAIN_CERTIFICATES_MAX: usize = 4;
/// Largest presented certificate, in bytes. It limits the input that an unauthenticated peer can give to the parser.
pub const CERTIFICATE_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of tenants in one bundle.
pub const TENANTS_MAX: usize = 200_000;
/// Maximum number of tenants that a node numbers in one incarnation. Numbers of tenants that have left are not reused.
pub const TENANT_KEYS_MAX: usize = 2 * TENANTS_MAX;
/// Maximum number of brokers that a node numbers in one incarnation, including brokers that have left the bundle.
pub const BROKER_INDEXES_MAX: usize = 4 * NODES_MAX;
/// Grace period after a change of the bundle in which a peer's violations are tolerated, in milliseconds. The peer may
/// not have received the change yet.
pub const NARROWING_MS_MAX: u64 = 5_000;
/// Maximum number of brokers in one bundle.
pub const NODES_MAX: usize = 10_000;
/// Maximum number of edges in one bundle.
pub const EDGES_MAX: usize = 100_000;
/// Maximum number of roots of one fabric: the one in use, its successor, and a few to spare.
pub const ROOTS_MAX: usize = 16;
/// Maximum number of keys that may issue one broker's leaf, or agents of one tenant.
pub const ISSUERS_MAX: usize = 1_024;
/// Maximum number of extensions in one section. Each feature needs one type.
pub const EXTENSIONS_MAX: usize = 64;
/// Maximum number of a tenant's own CAs. A broker parses all of them for each new certificate that names the tenant.
pub const OWN_CAS_MAX: usize = 16;
/// Maximum number of regions in which one key may issue agents of one tenant.
pub const ISSUER_REGIONS_MAX: usize = 10_000;
/// Maximum number of superuser tenants of one fabric: each one sees everything, so a long list is a mistake.
pub const SUPERUSERS_MAX: usize = 64;
/// Maximum number of grants in one tenant's section: every foreign operation checks each of them.
pub const GRANTS_MAX: usize = 1_024;
/// Maximum number of agent rules in one tenant's section.
pub const AGENT_RULES_MAX: usize = 65_536;
/// Maximum number of revocations in one section, or of revoked brokers in the head.
pub const REVOCATIONS_MAX: usize = 200_000;
/// Longest serial number of a certificate, in bytes (RFC 5280 section 4.1.2.2).
pub const SERIAL_BYTES_MAX: usize = 20;
/// Largest weight of a tenant. The schedulers compute its share with an error below 0.001 %.
pub const TENANT_WEIGHT_MAX: u32 = 1_000_000;
/// Largest weight of a class within its tenant. The other classes keep about a hundredth of its share.
pub const CLASS_WEIGHT_MAX: u32 = 100;
/// Lowest cap of a tenant or class on an edge, in bytes per second. With less, its acknowledgements would wait for
/// seconds.
pub const EDGE_CAP_BYTES_MIN: u64 = 8 * 1024;
/// Burst of a capped tenant or class, in milliseconds of its cap. Light traffic is not delayed.
pub const EDGE_CAP_BURST_MS: u64 = 50;
/// Largest head, in bytes: digests of all tenants, all brokers and all edges at their limits.
pub const HEAD_BYTES_MAX: usize = 48 * 1024 * 1024;
/// Time after a bundle's expiry in which existing sessions may stay, in seconds.
pub const BUNDLE_GRACE_SECONDS: i64 = 86_400;
/// Time for which an old section stays in force while its successor is awaited, in seconds. An operator needs time to
/// notice it and to give the broker its bundle.
pub const BUNDLE_AWAIT_SECONDS_MAX: i64 = 86_400;
/// Time for which an old section stays in force if its successor has other critical extensions, in seconds: long enough
/// for a neighbour to send the successor after the head.
pub const BUNDLE_SWITCH_SECONDS_MAX: i64 = 5;
/// Memory for earlier heads whose sections await successors, in bytes: thousands of ordinary heads, or six that list
/// the maximum number of tenants.
pub const BUNDLE_EARLIER_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Bytes of a head or section in one control frame of a bridge: small enough that probes never wait for long.
pub const BUNDLE_PART_BYTES_MAX: usize = 32 * 1024;
/// Maximum number of section digests in one control frame of a bridge: half of a full frame. The rest follows in
/// further frames.
pub const BUNDLE_DIGESTS_MAX: usize = 1_024;
/// Longest time that a re-signer waits for a newer bundle before it signs, in seconds: bridges are up long before.
pub const RESIGN_SETTLE_SECONDS_MAX: i64 = 60;
/// Pause of a re-signer after its first failure, in milliseconds.
pub const RESIGN_RETRY_MS_MIN: u64 = 1_000;
/// Longest pause of a re-signer between two attempts, in milliseconds. Thousands of attempts still fit into half of a
/// bundle's validity.
pub const RESIGN_RETRY_MS_MAX: u64 = 600_000;
/// Largest signed bundle file, in bytes.
pub const BUNDLE_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Largest configuration file, in bytes.
pub const CONFIG_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Largest plan file, in bytes: [`TENANTS_MAX`] tenants of some 300 bytes each.
pub const PLAN_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Number of consecutive quick messages after which a client is polled.
pub const BUSY_POLL_QUICK_MIN: u32 = 2;
/// Upper limit to which unsuccessful polls raise the threshold [`BUSY_POLL_QUICK_MIN`]. At most one exchange in 64 then
/// wastes a polling window.
pub const BUSY_POLL_QUICK_MAX: u32 = 64;
/// Maximum number of DENY log lines per second for the sessions of one tenant. The counters include the omitted
/// refusals. The same limit holds for ALLOW lines.
pub const DENY_LOGS_PER_SECOND: u32 = 20;
/// Log lines per second about opened and closed sessions of one tenant: each session has two.
pub const CONNECTION_LOGS_PER_SECOND: u32 = 50;
/// Interval at which one line sums up omitted log lines, in milliseconds.
pub const LOG_SUMMARY_MS: u64 = 10_000;
/// Maximum number of log lines about withheld messages in one interval, for all tenants together. The counters include
/// every withheld message.
pub const WITHHELD_LOG_LINES_MAX: usize = 64;
/// Longest field written to a log line, in bytes. Longer fields are truncated.
pub const LOG_FIELD_BYTES_MAX: usize = 128;
/// Number of subscriptions of a closed session that are removed at once: about one turn of the control task.
pub const SUBSCRIPTIONS_ENDED_MAX: usize = 50;
/// Memory of a routing cache that is part of [`SESSION_RESERVED_BYTES`], in bytes: some names with a few subscribers.
pub const CACHE_BYTES_FREE: usize = 8 * 1024;
/// Maximum number of subscriber lists that may exist at once without a memory reservation, in each queue
/// ([`crate::queue::claims::Claims`]). Lists of at most [`CACHE_BYTES_FREE`] do not count.
pub const UNCHARGED_LISTS_MAX: usize = 1;
/// Delay before the next address of a list or of a name is tried in parallel, in milliseconds (RFC 8305, section 5).
pub const DIAL_HEAD_START_MS: u64 = 250;
/// Time-out of each step of a dial, in milliseconds: the connection, the peer's hello, and its allowed set. A link that
/// has died in between must not delay the next attempt.
pub const DIAL_MS_MAX: u64 = 3_000;
/// Longest pause before an edge is dialled again, in milliseconds.
pub const REDIAL_MS_MAX: u64 = 5_000;
/// Pause before a broker dials again if its peer knows another broker with the same name, in milliseconds.
pub const DUPLICATE_NODE_MS: u64 = 30_000;
/// Idle time of a peer after which QUIC sends a keep-alive, in milliseconds: five of them fit into [`SILENT_MS_MIN`].
pub const KEEP_ALIVE_MS: u64 = 200;
/// Greatest cost of one edge: the sum over any path stays far from overflow.
pub const LINK_COST_MAX: u32 = 1_000_000;
/// Addition to the cost of each edge of a drained broker. It outweighs all penalties, and the metric of a backup path.
pub const DRAIN_METRIC: u32 = 100_000;
/// Metric with which routes take an edge only in an outage or a drain. It outweighs the penalties of the usual path.
pub const BACKUP_METRIC: u32 = 10_000;
/// Round-trip time that costs as much as one more hop, in microseconds. The processing time of brokers and the jitter
/// of a loaded machine must not move routes between links of one site.
pub const LINK_COST_MICROS: u64 = 5_000;
/// Number of round-trip times that are remembered for one edge, about one per second unless it is calm. A cost needs
/// half of them.
pub const LINK_RTTS: usize = 8;
/// Minimum interval between new incarnations that a running broker begins because it has received a record with a later
/// incarnation of itself, in milliseconds.
pub const INCARNATION_PAUSE_MS: u64 = 30_000;
/// Largest lead of a broker's incarnation or an edge's epoch over this broker's clock, in milliseconds. Clocks that are
/// set by hand are wrong by minutes, or by one hour where daylight saving time was forgotten.
pub const INCARNATION_AHEAD_MS_MAX: u64 = 2 * 3_600_000;
/// Interval in which a broker checks again whether it still admits the certificates behind link keys, in milliseconds.
/// A certificate that expires must lose its effect within 5 s.
pub const LINK_REVIEW_MS: u64 = 3_000;
/// Minimum interval between two announcements of one edge's cost, in milliseconds: routes must not follow jitter.
pub const LINK_COST_HOLD_MS: u64 = 10_000;
/// Minimum interval between two announced silences of one edge, in milliseconds. Meanwhile, a store may lease no job to
/// a tenant whose only path is this edge.
pub const LINK_RETURN_HOLD_MS: u64 = 5_000;
/// Time for which a tenant must have no subscriber on a broker before other brokers are informed, in milliseconds.
/// Clients that reconnect, or subscribe for one response at a time, then cause no traffic.
pub const PRESENCE_END_MS: u64 = 1_000;
/// Interval at which neighbours compare their presence records, in milliseconds.
pub const PRESENCE_COMPARE_MS: u64 = 10_000;
/// Maximum number of tenants whose digests are sent in one exchange. The next exchange continues with the following
/// tenants.
pub const PRESENCE_SUMS_MAX: usize = 2_048;
/// Number of ticks, of about one second each, after which a broker proposes a new epoch for an edge whose agreement has
/// become void.
pub const LINK_TIMEOUT_TICKS: u32 = 2;
/// Upper limit of [`LINK_TIMEOUT_TICKS`] for a calm or metered bridge, in ticks. A hub that has just started can need
/// this long to respond.
pub const LINK_TIMEOUT_TICKS_MAX: u32 = 16;
/// Interval at which neighbours compare their records of the fabric's edges, in milliseconds.
pub const LINK_DIGEST_MS: u64 = 10_000;
/// Maximum number of records that a broker lists for a neighbour, so that the neighbour does not send them again. The
/// list fills one control frame.
pub const LINK_INVENTORY_MAX: usize = 7_000;
/// Time for which a new bridge does not carry the keys of brokers behind its peer, in milliseconds. Those brokers send
/// their keys themselves, and even a metered one dials within this time.
pub const LINK_KEYS_HOLD_MS: u64 = 60_000;
/// Shortest silence after which routes avoid an edge, in milliseconds. [`SILENT_ROUND_TRIPS`] apply if they are longer.
pub const SILENT_MS_MIN: u64 = 1_000;
/// Silence after which routes avoid an edge, in round trips. See [`SILENT_MS_MIN`].
pub const SILENT_ROUND_TRIPS: u64 = 4;
/// Shortest silence after which a bridge is dead, in milliseconds. Radio links stall for seconds, and so does TCP after
/// a few lost packets in a row. [`DEAD_ROUND_TRIPS`] apply if they are longer.
pub const DEAD_MS_MIN: u64 = 5_000;
/// Silence after which a bridge is dead, in round trips. See [`DEAD_MS_MIN`].
pub const DEAD_ROUND_TRIPS: u64 = 10;

/// Maximum number of other brokers whose addresses a NATS client receives. It is more than any client tries, and INFO
/// stays within the 32 KiB that clients accept.
pub const OTHER_BROKERS_MAX: usize = 64;
/// Longest validity that a plan may set, in days: two and a quarter years, the longest that was ever public practice.
pub const VALIDITY_DAYS_MAX: u32 = 825;
/// Highest configurable message rate, per second: no broker reaches it, and sums stay far from overflow.
pub const RATE_MESSAGES_MAX: u64 = 1_000_000_000;
/// Highest configurable byte rate, per second: a terabit per second.
pub const RATE_BYTES_MAX: u64 = 125_000_000_000;
/// Default burst of a rate limit, in milliseconds of its rate.
pub const RATE_BURST_MS_DEFAULT: u32 = 1_000;
/// Longest burst of a rate limit, in milliseconds of its rate.
pub const RATE_BURST_MS_MAX: u32 = 60_000;
/// Tokens that a session takes from its tenant's bucket beyond the current message, in microseconds of the rate. One
/// lock then serves many messages, and other sessions hardly miss the tokens until the rest is returned.
pub const RATE_LEASE_MICROS: u64 = 5_000;
/// Largest part of a bucket that classes with waiting publishers leave to the other classes, in microseconds of the
/// rate. So a flood of `bulk` does not exhaust the tokens for `live`.
pub const RATE_FLOOR_MICROS: u64 = 100_000;
