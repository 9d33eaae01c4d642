//! Limits that keep a broker's whole process within its configured `memory_bytes`.

/// Memory that is set aside for one session in addition to its reservation, in bytes. A client can make its session
/// hold this amount even if no memory is free: a TLS record and the beginning of an operation as input, and one step of
/// output.
pub const SESSION_BUFFER_BYTES: usize = 40 * 1024;
/// Memory that a node must have for each session, in bytes. Sessions with full buffers then take two thirds of it, and
/// leave the rest to messages, handshakes and the store.
pub const NODE_BYTES_PER_SESSION: usize = 120 * 1024;
/// Lower bound for the number of sessions that [`NODE_BYTES_PER_SESSION`] allows. On a small node, reservations limit
/// them instead.
pub const SESSIONS_WITH_ANY_MEMORY: usize = 1_000;
/// Divisor of a node's memory: this fraction is always available for messages, regardless of reservations.
pub const MESSAGES_NODE_DIVISOR: usize = 8;
/// Divisor of the free memory: messages leave that part to the allocator, which rounds each size up by as much as a
/// quarter.
pub const ROUNDING_DIVISOR: usize = 5;
/// Divisor of a node's memory: when it is exhausted, tenants with low usage may together exceed it by this fraction.
pub const LIGHT_NODE_DIVISOR: usize = 16;
/// Divisor of the memory for messages: this fraction is kept for bursts to sessions that are actively reading.
pub const BURSTS_KEPT_DIVISOR: usize = 16;
/// Divisor of the memory for messages: a queue may grow to that part while only the memory for bursts is left.
pub const BURST_DIVISOR: usize = 64;
/// Divisor of the memory for messages. When they take more than that part, queued frames are copied, so that none keeps
/// a larger buffer in memory.
pub const COPY_FRAMES_DIVISOR: usize = 8;
/// Number of a tenant's client identities that may each send one large message while no memory is free. With only one,
/// a client that stalls within its message would block all others.
pub const READING_CLIENTS_WITHOUT_MEMORY: usize = 2;
/// Divisor of the memory that a tenant can still reserve: the routing caches for messages of other brokers take at most
/// this fraction. So they use at most a quarter of the total, however many subjects a remote client uses.
pub const FAR_CACHES_FREE_DIVISOR: usize = 3;
/// Divisor of the memory that a tenant may reserve: its reply routes take at most that part, and leave the rest to
/// sessions.
pub const REPLY_ROUTES_RESERVED_DIVISOR: usize = 8;
/// Memory of one unfinished handshake over TCP, in bytes: TLS keeps up to 64 KiB of an unfinished message.
pub const TCP_HANDSHAKE_BYTES: usize = 80 * 1024;
/// Divisor of a node's memory: the handshakes of a listener may take that part even if no memory is free.
pub const HANDSHAKES_NODE_DIVISOR: usize = 32;
/// Number of unfinished handshakes that a listener allows regardless of memory.
pub const HANDSHAKES_MIN: usize = 16;
/// Memory of one lane of a sealed tenant from one origin, in bytes: its replay window and its derived key.
pub const SEALED_LANE_RESERVED_BYTES: usize = 9 * 1024;
