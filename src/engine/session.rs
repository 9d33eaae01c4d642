//! Sessions: the protocol machines of native and NATS clients, and the session of the home.
//!
//! Both dialects parse their frames, and leave subscribing and publishing to [`client`].

pub mod advisory;
pub mod client;
pub mod event;
pub mod home_port;
pub mod machine;
pub mod native;
pub mod nats;
mod puller;
pub mod written;
