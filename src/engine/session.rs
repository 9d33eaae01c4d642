//! Sessions: the protocol machines of native, NATS and MQTT clients, and the session of the home.
//!
//! All dialects parse their frames, and leave subscribing and publishing to [`client`].

pub mod advisory;
pub mod client;
pub mod event;
pub mod home_port;
pub mod machine;
pub mod mqtt;
pub mod native;
pub mod nats;
mod puller;
pub mod written;
