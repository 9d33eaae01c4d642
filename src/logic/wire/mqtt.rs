//! Decodes and encodes MQTT 3.1.1 and 5 (OASIS) for a server. MQTT 3.1 is treated as 3.1.1 with a few exceptions.
//!
//! [`next_packet`] decodes the next packet in a receive buffer, and [`encode`] writes the server's packets. [`names`]
//! maps topics to names, and [`headers`] maps properties to headers.
//!
//! The kind and size of a packet are checked before its body is requested. Packets borrow from the buffer, and decoding
//! allocates nothing. The result does not depend on the fragmentation of the input. Callers check the order of packets,
//! topics and permissions.

use glocal_core::limits::{HEADERS_BYTES_MAX, MQTT_CONTROL_BYTES_MAX, RAW_BYTES_MAX};

mod decode;
pub mod encode;
mod error;
mod fingerprint;
pub mod headers;
mod login;
pub mod names;
mod packet;
mod properties;
mod reader;

pub use error::{Code, MqttError};
pub use login::{Login, split_login};
pub use packet::{Connect, Filters, Options, Packet, Publish, Qos, Step, Version};
pub use properties::{Properties, PropertyWriter, id};

use packet::kind;
use reader::Reader;

/// Current limits of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Version of the client; `None` before `CONNECT`, which is then the only packet that is accepted.
    pub version: Option<Version>,
    /// True if the client has connected with MQTT 3.1.
    pub is_v31: bool,
    /// Maximum size of a payload, in bytes.
    pub payload_bytes_max: u32,
}

impl Limits {
    /// Returns the size of the largest `PUBLISH`, in bytes.
    pub const fn publish_bytes_max(&self) -> usize {
        self.payload_bytes_max as usize + HEADERS_BYTES_MAX + RAW_BYTES_MAX
    }
}

/// Result of decoding the front of a receive buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next<'b> {
    /// The packet is incomplete, and has at least this many bytes.
    Need(usize),
    /// A complete packet.
    Packet {
        /// The packet.
        packet: Packet<'b>,
        /// Size of the packet in bytes.
        bytes: usize,
    },
}

/// Decodes the packet at the front of `buffer`.
///
/// # Errors
/// [`MqttError`], after which the caller must close the connection.
#[inline]
pub fn next_packet<'b>(buffer: &'b [u8], limits: &Limits) -> Result<Next<'b>, MqttError> {
    let Some((&first, rest)) = buffer.split_first() else { return Ok(Next::Need(0)) };
    // The high four bits of the first byte are the packet's kind.
    let is_connect = first >> 4 == kind::CONNECT;
    match (limits.version, is_connect) {
        (None, false) => return Err(MqttError::Violation("the first packet is not CONNECT")),
        (Some(_), true) => return Err(MqttError::Violation("a second CONNECT")),
        _ => {}
    }

    let mut reader = Reader(rest);
    let Some(body_bytes) = reader.partial_length()? else { return Ok(Next::Need(buffer.len() + 1)) };
    let bytes = buffer.len() - reader.0.len() + body_bytes;
    let max = if first >> 4 == kind::PUBLISH { limits.publish_bytes_max() } else { MQTT_CONTROL_BYTES_MAX };
    if bytes > max {
        return Err(MqttError::TooLarge { bytes, max });
    }
    let Some(body) = reader.0.get(..body_bytes) else { return Ok(Next::Need(bytes)) };
    Ok(Next::Packet { packet: decode::packet(first, Reader(body), limits)?, bytes })
}

/// Returns the version in the `CONNECT` at the front of `buffer`, even if the rest of it is malformed or missing.
#[must_use]
pub fn version_of(buffer: &[u8]) -> Option<Version> {
    let mut reader = Reader(buffer.strip_prefix(&[kind::CONNECT << 4])?);
    reader.length().ok()?;
    decode::protocol(&mut reader).ok().map(|protocol| protocol.version)
}

#[cfg(test)]
mod tests;
