//! Encodes and decodes Glocal's wire formats: the native protocol of clients and brokers, NATS, MQTT, and the file of
//! signed rules (the *bundle*).
//!
//! The native protocol has two kinds of frames: control frames with a bincode body under a size limit, and data frames
//! with a fixed prefix. Relays decode data frames without allocation and rewrite them with one copy. The data streams
//! between two brokers consist of slices, which multiplex the frames of many tenants.
//!
//! Sizes are checked first. No input from a peer can cause a panic, or an allocation beyond a named limit. Every frame
//! that this crate encodes can be decoded again. The crate does no I/O, and uses no clock or randomness. The caller
//! decides whether a frame is allowed in the current state, and whether the peer may use its subjects.
//!
//! - [`frame::next_frame`] finds the next frame in a receive buffer.
//! - [`control::Control`] is the body of a control frame.
//! - [`data::DataFrame`] is the borrowed view of a data frame, [`data::DataHead`] its encoder, [`ext`] its extensions.
//! - [`slice::SliceReader`] decodes a bridge stream, [`slice::LaneBuffer`] reassembles the frames of a lane.
//! - [`bundle`] is the file format of the signed bundle.
//! - [`nats`] is the text protocol of NATS clients, and [`mqtt`] has the packets of MQTT.

pub mod bundle;
pub mod control;
pub mod data;
mod error;
pub mod ext;
pub mod frame;
mod layout;
pub mod mqtt;
pub mod nats;
pub mod slice;

pub use error::{EncodeError, FrameError};

#[cfg(test)]
mod golden;

// The fuzz targets use this crate by its name. The tests include their checks, too.
#[cfg(test)]
extern crate self as glocal_wire;

#[cfg(test)]
#[path = "../core/fixtures.rs"]
#[expect(dead_code, reason = "these tests need names only")]
mod fixtures;
pub mod limits;
