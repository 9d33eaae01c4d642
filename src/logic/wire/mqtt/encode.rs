//! Encodes the MQTT packets that a server sends. `properties` are those of a [`PropertyWriter`], and are left out for
//! MQTT 3.1.1.

use bytes::{BufMut as _, BytesMut};

use super::error::Code;
use super::packet::{Qos, Step, Version, kind};
use super::properties::{PropertyWriter, id};
use super::reader::{length_bytes, put_binary, put_length};

/// Fixed flags in the first byte of `PUBREL`.
const PUBREL_FLAGS: u8 = 0x02;
/// Length of a packet id, in bytes.
const PACKET_ID_BYTES: u8 = 2;
/// Length of the field that precedes a string, in bytes.
const STRING_LENGTH_BYTES: usize = 2;
/// The complete `PINGRESP` packet.
pub const PINGRESP: [u8; 2] = [kind::PINGRESP << 4, 0];

/// Returns the properties with a Reason String, or none for an empty text.
#[must_use]
pub fn reason(text: &str) -> PropertyWriter {
    let mut properties = PropertyWriter::default();
    if !text.is_empty() {
        properties.binary(id::REASON_STRING, text.as_bytes());
    }
    properties
}

/// Appends `CONNACK`. Appends nothing if MQTT 3.1.1 has no code for the refusal.
pub fn connack(out: &mut BytesMut, version: Version, is_present: bool, code: Code, properties: &[u8]) {
    let code = if version == Version::V5 { Some(code as u8) } else { code.connack_code_v3() };
    if let Some(code) = code {
        packet(out, kind::CONNACK << 4, &[is_present.into(), code], version, properties, &[]);
    }
}

/// Appends `PUBACK`, `PUBREC`, `PUBREL` or `PUBCOMP`. In MQTT 3.1.1, these packets have no reason code.
#[inline]
pub fn step(out: &mut BytesMut, version: Version, step: Step, id: u16, code: Code, properties: &[u8]) {
    let first = match step {
        Step::Ack => kind::PUBACK << 4,
        Step::Received => kind::PUBREC << 4,
        Step::Release => (kind::PUBREL << 4) | PUBREL_FLAGS,
        Step::Complete => kind::PUBCOMP << 4,
    };
    let [high, low] = id.to_be_bytes();
    if version == Version::V3 || code == Code::Success {
        // The short form has only the packet id as its body.
        out.put_slice(&[first, PACKET_ID_BYTES, high, low]);
    } else {
        packet(out, first, &[high, low, code as u8], version, properties, &[]);
    }
}

/// Appends `SUBACK`. Each of the `codes` is a granted QoS or a [`Code`].
pub fn suback(out: &mut BytesMut, version: Version, id: u16, codes: &[u8], properties: &[u8]) {
    // MQTT 3.1.1 has only one code for all failures.
    let highest = if version == Version::V3 { Code::FAILURE } else { u8::MAX };
    let codes: Vec<u8> = codes.iter().map(|code| highest.min(*code)).collect();
    packet(out, kind::SUBACK << 4, &id.to_be_bytes(), version, properties, &codes);
}

/// Appends `UNSUBACK`.
pub fn unsuback(out: &mut BytesMut, version: Version, id: u16, codes: &[u8]) {
    let codes = if version == Version::V3 { &[] } else { codes };
    packet(out, kind::UNSUBACK << 4, &id.to_be_bytes(), version, &[], codes);
}

/// Appends `DISCONNECT`. In MQTT 3.1.1, a server sends none.
pub fn disconnect(out: &mut BytesMut, version: Version, code: Code, properties: &[u8]) {
    if version == Version::V5 {
        packet(out, kind::DISCONNECT << 4, &[code as u8], version, properties, &[]);
    }
}

/// `PUBLISH` for a client.
#[derive(Clone, Copy, Debug)]
pub struct Delivery<'d> {
    /// Version of the client.
    pub version: Version,
    /// Topic.
    pub topic: &'d [u8],
    /// Quality of service.
    pub qos: Qos,
    /// Retain flag.
    pub retain: bool,
    /// True if the packet was sent before.
    pub is_duplicate: bool,
    /// Packet id. It is not sent with QoS 0.
    pub id: u16,
    /// Properties.
    pub properties: &'d [u8],
    /// Payload.
    pub payload: &'d [u8],
}

impl Delivery<'_> {
    /// Returns the size of the packet in bytes.
    #[inline]
    pub fn bytes(&self) -> usize {
        let body_bytes = self.body_bytes();
        1 + length_bytes(body_bytes) + body_bytes
    }

    /// Appends the packet.
    #[inline]
    pub fn encode_into(&self, out: &mut BytesMut) {
        out.reserve(self.bytes());
        // The flags are DUP in bit 3, the QoS in bits 1 and 2, and RETAIN in bit 0.
        out.put_u8(
            kind::PUBLISH << 4 | u8::from(self.is_duplicate) << 3 | (self.qos as u8) << 1 | u8::from(self.retain),
        );
        put_length(out, self.body_bytes());
        put_binary(out, self.topic);
        if self.qos != Qos::Zero {
            out.put_u16(self.id);
        }
        put_properties(out, self.version, self.properties);
        out.put_slice(self.payload);
    }

    #[inline]
    fn body_bytes(&self) -> usize {
        let id_bytes = if self.qos == Qos::Zero { 0 } else { usize::from(PACKET_ID_BYTES) };
        let topic_bytes = STRING_LENGTH_BYTES + self.topic.len();
        topic_bytes + id_bytes + properties_bytes(self.version, self.properties) + self.payload.len()
    }
}

/// Appends a packet whose body consists of `head`, the properties and `tail`. `first` holds its kind and flags.
fn packet(out: &mut BytesMut, first: u8, head: &[u8], version: Version, properties: &[u8], tail: &[u8]) {
    out.put_u8(first);
    put_length(out, head.len() + properties_bytes(version, properties) + tail.len());
    out.put_slice(head);
    put_properties(out, version, properties);
    out.put_slice(tail);
}

#[inline]
const fn properties_bytes(version: Version, properties: &[u8]) -> usize {
    match version {
        Version::V3 => 0,
        Version::V5 => length_bytes(properties.len()) + properties.len(),
    }
}

#[inline]
fn put_properties(out: &mut BytesMut, version: Version, properties: &[u8]) {
    if version == Version::V5 {
        put_length(out, properties.len());
        out.put_slice(properties);
    }
}
