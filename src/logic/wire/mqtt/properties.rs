//! Reads, validates and writes the properties of MQTT 5 packets (section 2.2.2).

use bytes::BufMut as _;

use super::error::MqttError;
use super::reader::{Reader, put_binary, put_length};

/// Identifiers of the properties that this server reads or writes.
#[expect(missing_docs, reason = "the names are those of the specification")]
pub mod id {
    pub const PAYLOAD_FORMAT: u8 = 0x01;
    pub const MESSAGE_EXPIRY: u8 = 0x02;
    pub const CONTENT_TYPE: u8 = 0x03;
    pub const RESPONSE_TOPIC: u8 = 0x08;
    pub const CORRELATION_DATA: u8 = 0x09;
    pub const SUBSCRIPTION_ID: u8 = 0x0b;
    pub const SESSION_EXPIRY: u8 = 0x11;
    pub const ASSIGNED_CLIENT_ID: u8 = 0x12;
    pub const AUTHENTICATION_METHOD: u8 = 0x15;
    pub const AUTHENTICATION_DATA: u8 = 0x16;
    pub const REQUEST_PROBLEM_INFORMATION: u8 = 0x17;
    pub const WILL_DELAY: u8 = 0x18;
    pub const REQUEST_RESPONSE_INFORMATION: u8 = 0x19;
    pub const SERVER_REFERENCE: u8 = 0x1c;
    pub const REASON_STRING: u8 = 0x1f;
    pub const RECEIVE_MAXIMUM: u8 = 0x21;
    pub const TOPIC_ALIAS_MAXIMUM: u8 = 0x22;
    pub const TOPIC_ALIAS: u8 = 0x23;
    pub const RETAIN_AVAILABLE: u8 = 0x25;
    pub const USER_PROPERTY: u8 = 0x26;
    pub const MAXIMUM_PACKET_SIZE: u8 = 0x27;
}

/// Value of a property.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Value<'b> {
    Number(u32),
    Text(&'b str),
    Binary(&'b [u8]),
    Pair(&'b str, &'b str),
}

/// Validated properties of a packet. An MQTT 3.1.1 packet has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Properties<'b>(Reader<'b>);

impl<'b> Properties<'b> {
    /// Reads a length-prefixed list of properties. Each property must be in `allowed` and may occur once. User
    /// properties are exempt from both rules.
    #[inline]
    pub(super) fn read(reader: &mut Reader<'b>, allowed: &[u8]) -> Result<Self, MqttError> {
        let bytes = reader.length()?;
        let all = Reader(reader.take(bytes)?);
        let mut rest = all;
        // One bit for each identifier. The parser accepts none above 63.
        let mut seen = 0u64;
        while !rest.0.is_empty() {
            let (id, _) = read_property(&mut rest)?;
            if id == id::USER_PROPERTY {
                continue;
            }
            if !allowed.contains(&id) {
                return Err(MqttError::Violation("a property does not belong to its packet"));
            }
            if seen & (1 << id) != 0 {
                return Err(MqttError::Violation("a property is repeated"));
            }
            seen |= 1 << id;
        }
        Ok(Self(all))
    }

    /// Returns true if the packet has no properties.
    pub const fn is_empty(&self) -> bool {
        self.0.0.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u8, Value<'b>)> + use<'b> {
        let mut rest = self.0;
        std::iter::from_fn(move || if rest.0.is_empty() { None } else { read_property(&mut rest).ok() })
    }

    /// Returns the value of a property that is a number.
    #[inline]
    #[must_use]
    pub fn number(&self, wanted: u8) -> Option<u32> {
        self.iter().find_map(|(id, value)| match value {
            Value::Number(number) if id == wanted => Some(number),
            _ => None,
        })
    }

    /// Returns the value of a property that is a string.
    #[inline]
    #[must_use]
    pub fn text(&self, wanted: u8) -> Option<&'b str> {
        self.iter().find_map(|(id, value)| match value {
            Value::Text(text) if id == wanted => Some(text),
            _ => None,
        })
    }
}

/// Reads one property that a client may send, and checks its value.
fn read_property<'b>(reader: &mut Reader<'b>) -> Result<(u8, Value<'b>), MqttError> {
    let id = reader.u8()?;
    let value = match id {
        id::PAYLOAD_FORMAT | id::REQUEST_PROBLEM_INFORMATION | id::REQUEST_RESPONSE_INFORMATION => {
            match reader.u8()? {
                flag @ (0 | 1) => Value::Number(flag.into()),
                _ => return Err(MqttError::Violation("a property is neither 0 nor 1")),
            }
        }
        id::RECEIVE_MAXIMUM | id::TOPIC_ALIAS_MAXIMUM | id::TOPIC_ALIAS => Value::Number(reader.u16()?.into()),
        id::MESSAGE_EXPIRY | id::SESSION_EXPIRY | id::WILL_DELAY | id::MAXIMUM_PACKET_SIZE => {
            Value::Number(reader.u32()?)
        }
        id::SUBSCRIPTION_ID => Value::Number(u32::try_from(reader.length()?).unwrap_or(u32::MAX)),
        id::CONTENT_TYPE | id::RESPONSE_TOPIC | id::AUTHENTICATION_METHOD => Value::Text(reader.text()?),
        id::SERVER_REFERENCE | id::REASON_STRING => Value::Text(reader.text()?),
        id::CORRELATION_DATA | id::AUTHENTICATION_DATA => Value::Binary(reader.binary()?),
        id::USER_PROPERTY => Value::Pair(reader.text()?, reader.text()?),
        _ => return Err(MqttError::Malformed("a property is unknown, or only for servers")),
    };
    if value == Value::Number(0) && matches!(id, id::RECEIVE_MAXIMUM | id::MAXIMUM_PACKET_SIZE | id::SUBSCRIPTION_ID) {
        return Err(MqttError::Violation("Receive Maximum, Maximum Packet Size or a subscription identifier is 0"));
    }
    Ok((id, value))
}

/// Properties for a packet of the server.
#[derive(Debug, Default)]
pub struct PropertyWriter(Vec<u8>);

impl PropertyWriter {
    /// Returns the properties, without their length.
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Appends a property of one byte.
    pub fn u8(&mut self, id: u8, value: u8) {
        self.0.extend([id, value]);
    }

    /// Appends a property of two bytes.
    pub fn u16(&mut self, id: u8, value: u16) {
        self.0.push(id);
        self.0.put_u16(value);
    }

    /// Appends a property of four bytes.
    pub fn u32(&mut self, id: u8, value: u32) {
        self.0.push(id);
        self.0.put_u32(value);
    }

    /// Appends a string or binary data.
    pub fn binary(&mut self, id: u8, value: &[u8]) {
        self.0.push(id);
        put_binary(&mut self.0, value);
    }

    /// Appends a subscription identifier.
    pub fn subscription_id(&mut self, value: u32) {
        self.0.push(id::SUBSCRIPTION_ID);
        put_length(&mut self.0, value as usize);
    }

    /// Appends a user property.
    pub fn pair(&mut self, name: &str, value: &str) {
        self.binary(id::USER_PROPERTY, name.as_bytes());
        put_binary(&mut self.0, value.as_bytes());
    }
}
