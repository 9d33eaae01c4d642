//! Limits of tunnels, which carry the QUIC packets between two brokers over TCP, and of the ports that choose a service
//! by ALPN.

/// Addition to the metric of an edge whose bridge is in a tunnel, so that routes prefer a similar path over UDP.
pub const TUNNEL_METRIC: u32 = 10;
