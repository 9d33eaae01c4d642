//! Sockets, and the QUIC and TLS code that connections of clients (*sessions*) and between brokers (*bridges*) share.

pub mod arrivals;
mod bridge_socket;
pub(crate) mod congestion;
mod datagrams;
pub mod handshakes;
pub(crate) mod hello;
pub(crate) mod quic_driver;
pub(crate) mod read_ahead;
mod send_batch;
pub mod sockets;
pub(crate) mod tunnel;
pub mod websocket;

pub use glocal_http::{HeadError, check_plain_head, dated};
