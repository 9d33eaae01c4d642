//! The server's end of a WebSocket as a stream of bytes, for NATS at a broker and for MQTT at `glocal proxy`.
//! Compression is not supported.

mod frames;
mod rules;
mod upgrade;

pub use frames::Frames;
pub use upgrade::{Caller, Service, accept};
