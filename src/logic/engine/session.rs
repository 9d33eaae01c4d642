//! State machines of client sessions in the native, NATS and MQTT protocols, and the internal sessions through which
//! the broker and its stream store publish.
//!
//! All dialects parse their frames, and leave subscribing and publishing to [`client`].

pub mod advisory;
pub mod client;
pub mod event;
pub mod home_port;
pub mod jobs;
pub mod machine;
pub mod mqtt;
pub mod native;
pub mod nats;
mod puller;
pub mod written;
