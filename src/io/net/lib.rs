//! Sockets, and the QUIC and TLS code that connections of clients (*sessions*) and between brokers (*bridges*) share.

pub mod arrivals;
mod bridge_socket;
pub mod congestion;
mod datagrams;
pub mod handshakes;
pub mod hello;
pub mod quic_driver;
pub mod read_ahead;
mod send_batch;
pub mod sockets;
pub mod tunnel;
pub mod websocket;
