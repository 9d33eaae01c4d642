//! Limits that several modules of this crate share, each with its unit and its reason. Limits that several crates share
//! are in [`glocal_core::limits`].

use glocal_core::limits::{FETCH_WAIT_SECONDS, HTTP_FREE_BYTES, HTTP_HEAD_BYTES_MAX, HTTP_PIPE_BYTES, SESSIONS_MAX};

/// Number of unanswered probes after which a native or NATS session is closed. That is after 6 minutes of silence, as
/// in nats-server, because a client whose event loop is busy answers none.
pub const SESSION_PINGS_MAX: u32 = 17;
/// Number of unanswered probes after which a client may be dead. That is after a minute of silence.
pub const SESSION_PINGS_SUSPECT: u32 = 2;
/// Maximum number of cached chains: one for each session, so that a reload checks them again without cryptography.
pub const CHAIN_CACHE_MAX: usize = SESSIONS_MAX;
/// Memory reserved for the windows of one native QUIC session, in bytes.
pub const QUIC_SESSION_RESERVED_BYTES: usize = NATIVE_WINDOW_BYTES_MIN as usize + NATIVE_SEND_WINDOW_BYTES_MIN as usize;
/// Receive window of one native QUIC session while its tenant has memory to spare, in bytes: a session's worth of
/// commands.
pub const NATIVE_WINDOW_BYTES: u32 = 1024 * 1024;
/// Smallest receive window of a native QUIC session, in bytes: one read.
pub const NATIVE_WINDOW_BYTES_MIN: u32 = 64 * 1024;
/// Smallest send window of a native QUIC session, in bytes.
pub const NATIVE_SEND_WINDOW_BYTES_MIN: u32 = 64 * 1024;
/// Receive window of one bridge stream, in bytes: above any send window, since a receiver never stops reading.
pub const BRIDGE_STREAM_WINDOW_BYTES: u32 = BRIDGE_WINDOW_BYTES;
/// Receive window of one bridge, in bytes. It only bounds the memory that a peer with gaps in its streams can use here,
/// and never slows a peer. It exceeds every [`glocal_core::queue::sched::WindowLimit`].
pub const BRIDGE_WINDOW_BYTES: u32 = 16 * 1024 * 1024;
/// Idle time after which QUIC itself closes a bridge, in milliseconds. It applies during the handshake. Later the
/// broker's own check is faster, and informs the peer.
pub const BRIDGE_IDLE_MS_MAX: u64 = 30_000;
/// Longest pause between two attempts to load a refused file, in milliseconds: a new certificate soon takes effect.
pub const RELOAD_RETRY_MS_MAX: u64 = 10_000;
/// Time that the control task works before it publishes tables, responds and yields, in microseconds.
pub const CONTROL_ROUND_MICROS: u64 = 500;
/// Maximum number of unfinished bridge handshakes on one node. Clients have a separate limit.
pub const BRIDGE_HANDSHAKES_MAX: usize = 256;
/// Longest request line on the operators' socket, in bytes.
pub const ADMIN_REQUEST_BYTES_MAX: u64 = 4 * 1024;
/// Maximum number of simultaneous requests on the operators' socket.
pub const ADMIN_REQUESTS_MAX: usize = 16;
/// Maximum number of batches between the scheduler and one tenant's connection: one being written, and resets of idle
/// lanes.
pub const TENANT_BATCHES_MAX: usize = 4;
/// Maximum number of tenants' connections that wait for one bridge to accept them: two for each tenant of a large edge.
/// It bounds the memory that a peer can use by opening connections. Further ones are refused and dial again.
pub const TENANT_ATTACHES_MAX: usize = 1024;
/// Minimum time between two logged silences of one bridge, in milliseconds.
pub const SILENCE_LOG_MS: u64 = 60_000;

/// Maximum burst of changes by one tenant.
pub const TENANT_CHANGES_BURST: u64 = 5;
/// Time in which a tenant earns one more change, in seconds. The rate is low, because each change spreads to all
/// brokers.
pub const TENANT_CHANGE_SECONDS: u64 = 60;

/// Longest time that a starting broker waits for the subjects of its stored streams before it serves clients, in
/// milliseconds.
pub const HOME_START_MS_MAX: u64 = 5_000;

/// Memory reserved for an HTTP connection in addition to its session's, in bytes: the request head, the pipe, and the
/// pipe's buffers.
pub const HTTP_RESERVED_BYTES: usize = HTTP_HEAD_BYTES_MAX + 4 * HTTP_PIPE_BYTES + HTTP_FREE_BYTES;

/// Memory of one unfinished handshake over QUIC, in bytes. QUIC adds the state of a connection and its buffers.
pub const QUIC_HANDSHAKE_BYTES: usize = 128 * 1024;

/// Memory reserved for a parked session in addition to its subscriptions and messages, in bytes: its task, its state
/// machine and its certificate.
pub const MQTT_PARKED_RESERVED_BYTES: usize = 16 * 1024;

/// Time that a new edge has to come up before that is a problem, in milliseconds. It covers a second attempt to dial.
pub const PROBLEM_CONNECTING_MS: u64 = 10_000;
/// Maximum time between two checks of a broker for problems, in milliseconds. Refusals are dated by the check that
/// finds them.
pub const PROBLEM_CHECK_MS_MAX: u64 = 30_000;
/// Time without a call after which the controller counts a broker as silent, in seconds. It covers a call that gets no
/// response, and the pause after it.
pub const BROKER_SILENT_SECONDS: u64 = FETCH_WAIT_SECONDS + 70;
/// Number of deletions and purges of one tenant that get a log line each, within
/// [`glocal_core::limits::LOG_SUMMARY_MS`]. Further removals are summarised by client and stream, in up to the same
/// number of lines, and beyond that only by client.
pub const REMOVAL_LINES_MAX: usize = 200;

/// Time within which a one-time key must be used, in milliseconds: enough to set up a tunnel.
pub const PAGE_KEY_MS_MAX: u64 = 10 * 60 * 1000;
/// Minimum time between two samples while the dashboard is open, in milliseconds.
pub const PAGE_SAMPLE_MS_MIN: u64 = 2000;
/// Number of tenants, sessions, consumers and edges for each [`PAGE_SAMPLE_MS_MIN`]. A larger broker takes samples less
/// often, so they cost about the same share of a core.
pub const PAGE_SAMPLE_ITEMS: usize = 25_000;
/// Time for which the dashboard shows samples, in milliseconds: enough for an operator to react to an alarm.
pub const PAGE_HISTORY_MS: u64 = 15 * 60 * 1000;
/// Number of the largest tenants, sessions and queues whose values each sample keeps for the charts.
pub const PAGE_LEADERS_MAX: usize = 10;

/// Number of running connections beyond one for each thread, so that no thread waits for the next one.
pub const TURN_PLACES_SPARE: usize = 1;
/// Maximum number of writes of a session in one turn, about 50 µs each. Otherwise the turn of a client that reads fast
/// enough would never end.
pub const TURN_WRITES_MAX: usize = 4;

/// Memory reserved for one tunnel, in bytes: its queue, and the read buffers of the socket, TLS and QUIC's endpoint.
pub const TUNNEL_BYTES: usize = 256 * 1024;
/// Maximum number of tunnels that a peer may hold for each connection that its edges can need. The spare tunnels
/// replace broken ones that this broker has not noticed yet.
pub const TUNNELS_PER_CONNECTION_MAX: usize = 8;
/// Maximum number of connections on one port whose hello is incomplete, or waits for its service.
pub const HELLOS_MAX: usize = 512;
