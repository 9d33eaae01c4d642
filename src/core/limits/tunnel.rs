//! Limits of tunnels, which carry the QUIC packets between two brokers over TCP, and of the ports that choose a service by ALPN.

/// Largest packet in a tunnel, in bytes: the largest UDP payload on Ethernet with IPv6.
pub const TUNNEL_PACKET_BYTES_MAX: u16 = 1_452;
/// Maximum number of bytes that wait in the broker for one tunnel's socket, before and after their encryption.
pub const TUNNEL_QUEUE_BYTES_MAX: usize = 64 * 1024;
/// Number of unsent bytes from which the kernel takes no more for a tunnel. They leave without priorities.
pub const TUNNEL_UNSENT_BYTES: u32 = 16 * 1024;
/// Memory that one tunnel sets aside, in bytes: its queue, and the buffers in which the socket, TLS and QUIC's endpoint read.
pub const TUNNEL_BYTES: usize = 256 * 1024;
/// Maximum number of tunnels that a peer may hold for each connection that its edges can need. The spare ones replace tunnels
/// whose end this broker has not noticed yet.
pub const TUNNELS_PER_CONNECTION_MAX: usize = 8;
/// Time that a tunnel stays open for the last packets of its connection, in milliseconds.
pub const TUNNEL_LINGER_MS: u64 = 1_000;
/// Addition to the metric of an edge whose bridge is in a tunnel, so that routes prefer a similar path over UDP.
pub const TUNNEL_METRIC: u32 = 10;
/// Time in which a dial tries only UDP, in milliseconds. A tunnel needs two round trips more, so UDP also wins on a slow link.
pub const UDP_HEAD_START_MS: u64 = 1_000;
/// Lifetime below which a bridge over UDP that falls silent counts as cut by a firewall, in milliseconds.
pub const UDP_SHORT_LIFE_MS: u64 = 30_000;
/// Number of such bridges in a row after which dials try the tunnel first.
pub const UDP_SHORT_LIVES_MAX: u32 = 3;
/// Time for which they do so at first, in milliseconds. It doubles until a bridge over UDP lives longer.
pub const TUNNEL_FIRST_MS: u64 = 3_600_000;
/// Longest such time, in milliseconds.
pub const TUNNEL_FIRST_MS_MAX: u64 = 24 * TUNNEL_FIRST_MS;
/// Time after which a bridge in a tunnel first tries UDP again, in milliseconds. It doubles with each trial.
pub const UDP_TRIAL_MS_MIN: u64 = 5_000;
/// Longest time between two such trials, in milliseconds.
pub const UDP_TRIAL_MS_MAX: u64 = 240_000;
/// Maximum number of connections on one port whose hello is incomplete, or waits for its service.
pub const HELLOS_MAX: usize = 512;
/// Largest hello of a TLS client on such a port, in bytes: one full record. A post-quantum hello has about 2,000.
pub const HELLO_BYTES_MAX: usize = 5 + 16 * 1024;
/// Maximum number of pieces in which a hello may arrive. Each piece costs a copy of all earlier ones.
pub const HELLO_PIECES_MAX: usize = 64;
/// Maximum number of connections with a complete hello in the queue of one service. Further ones wait in their places.
pub const ARRIVALS_MAX: usize = 16;
