//! Converts the MQTT 5 properties of a message to NATS-style headers, and back.
//!
//! A user property becomes a header with the same name. All other properties and flags become headers that begin with
//! `Glocal-Mqtt-`.
//!
//! Bytes that are not allowed in a header are percent-encoded as `%XX`, and so is a `%` that would look like an escape.
//! Text that this encoding would not have produced is not decoded, so the header `Link: a%20b` of another protocol
//! arrives unchanged.

use std::borrow::Cow;

use glocal_core::sender::SENDER_HEADER;

use glocal_core::mqtt::{EXPIRY_HEADER, QOS_HEADER, RETAIN_HEADER};

use super::names::{put_escaped, unescaped};
use super::packet::{Publish, Qos};
use super::properties::{PropertyWriter, Value, id};
use super::reader::as_text;
use crate::nats::HEADER_VERSION;

const QOS: &[u8] = QOS_HEADER.as_bytes();
const RETAIN: &[u8] = RETAIN_HEADER.as_bytes();
const FORMAT: &[u8] = b"Glocal-Mqtt-Payload-Format";
const EXPIRY: &[u8] = EXPIRY_HEADER.as_bytes();
const CONTENT_TYPE: &[u8] = b"Glocal-Mqtt-Content-Type";
const CORRELATION: &[u8] = b"Glocal-Mqtt-Correlation";
/// Header name for a user property with an empty name. It cannot collide with another name, because MQTT allows no NUL.
const NAMELESS: &[u8] = b"%00";

/// Error for a user property whose name begins with `Nats-` or `Glocal-`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReservedProperty;

/// Part of a header.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Name,
    Text,
    Binary,
}

/// Returns the header block for a publish, which is empty for most messages. The response topic is not included.
///
/// # Errors
/// [`ReservedProperty`].
#[inline]
pub fn of_publish(publish: &Publish<'_>) -> Result<Vec<u8>, ReservedProperty> {
    let mut block = Vec::new();
    if publish.qos == Qos::Two {
        add(&mut block, QOS, b"2");
    }
    if publish.retain {
        add(&mut block, RETAIN, b"1");
    }
    for property in publish.properties.iter() {
        match property {
            (id::PAYLOAD_FORMAT, Value::Number(format)) => add(&mut block, FORMAT, format.to_string().as_bytes()),
            (id::MESSAGE_EXPIRY, Value::Number(seconds)) => add(&mut block, EXPIRY, seconds.to_string().as_bytes()),
            (id::CONTENT_TYPE, Value::Text(text)) => {
                add(&mut block, CONTENT_TYPE, &encoded(text.as_bytes(), Part::Text));
            }
            (id::CORRELATION_DATA, Value::Binary(data)) => add(&mut block, CORRELATION, &encoded(data, Part::Binary)),
            (_, Value::Pair(name, _)) if is_reserved(name.as_bytes()) => return Err(ReservedProperty),
            (_, Value::Pair(name, value)) => {
                let name = if name.is_empty() { NAMELESS.to_vec() } else { encoded(name.as_bytes(), Part::Name) };
                add(&mut block, &name, &encoded(value.as_bytes(), Part::Text));
            }
            _ => {}
        }
    }
    Ok(block)
}

/// Adds a header to a block, which may be empty. The caller must have checked the name and the value.
pub fn add(block: &mut Vec<u8>, name: &[u8], value: &[u8]) {
    if block.is_empty() {
        block.extend_from_slice(HEADER_VERSION);
        block.extend_from_slice(b"\r\n");
    } else {
        // Remove the empty line that ends the block.
        block.truncate(block.len().saturating_sub(b"\r\n".len()));
    }
    for part in [name, b": ", value, b"\r\n\r\n"] {
        block.extend_from_slice(part);
    }
}

/// Adds the QoS to a header block that has none. The message's class implies the QoS only in transit, not in storage.
pub fn add_qos(block: &mut Vec<u8>, qos: Qos) {
    if Facts::read(block).qos.is_none() {
        add(block, QOS, &[b'0' + qos as u8]);
    }
}

/// Returns a block with another Message Expiry Interval.
#[must_use]
pub fn with_expiry(block: &[u8], seconds: u32) -> Vec<u8> {
    let is_other = |line: &&[u8]| line.strip_prefix(EXPIRY).is_none_or(|rest| !rest.starts_with(b":"));
    let mut changed = block.split_inclusive(|byte| *byte == b'\n').filter(is_other).collect::<Vec<_>>().concat();
    add(&mut changed, EXPIRY, seconds.to_string().as_bytes());
    changed
}

/// MQTT settings in a header block that affect a delivery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// QoS with which the message was published, if the block has it.
    pub qos: Option<Qos>,
    /// True if the message was published with the retain flag.
    pub retain: bool,
    /// Message Expiry Interval in seconds.
    pub expiry: Option<u32>,
}

impl Facts {
    /// Reads a block of any protocol. Ignores malformed values.
    #[inline]
    #[must_use]
    pub fn read(block: &[u8]) -> Self {
        let mut facts = Self::default();
        for (name, value) in lines(block) {
            match (name, value) {
                // The two lowest bits of an ASCII digit up to 3 are its value.
                (QOS, [digit @ b'0'..=b'2']) => facts.qos = Qos::from_bits(*digit),
                (RETAIN, b"1") => facts.retain = true,
                (EXPIRY, _) => facts.expiry = as_text(value).and_then(|text| text.parse().ok()),
                _ => {}
            }
        }
        facts
    }
}

/// Appends the properties for a header block of any protocol, except the expiry. Omits reserved headers, which an MQTT
/// client could not publish, and invalid ones, which would make it close its connection.
pub fn properties_into(block: &[u8], properties: &mut PropertyWriter) {
    // MQTT allows each of these properties only once, so later headers with the same name are omitted.
    let mut has_format = false;
    let mut has_correlation = false;
    let mut has_content_type = false;

    for (name, value) in lines(block) {
        match (name, value) {
            (FORMAT, [digit @ (b'0' | b'1')]) if !has_format => {
                has_format = true;
                properties.u8(id::PAYLOAD_FORMAT, digit - b'0');
            }
            (CORRELATION, _) if !has_correlation => {
                has_correlation = true;
                properties.binary(id::CORRELATION_DATA, &decoded(value, Part::Binary));
            }
            (CONTENT_TYPE, _) if !has_content_type => {
                has_content_type = true;
                if let Some(text) = as_text(&decoded(value, Part::Text)) {
                    properties.binary(id::CONTENT_TYPE, text.as_bytes());
                }
            }
            _ if is_reserved(name) => {}
            _ => {
                let name = if name == NAMELESS { Cow::default() } else { decoded(name, Part::Name) };
                if let (Some(name), Some(value)) = (as_text(&name), as_text(&decoded(value, Part::Text))) {
                    properties.pair(name, value);
                }
            }
        }
    }
}

/// Returns the names and values in a block, after its first line with the version.
#[inline]
fn lines(block: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    block.split(|byte| *byte == b'\n').skip(1).filter_map(|line| {
        let (name, rest) = line.split_at_checked(line.iter().position(|byte| *byte == b':')?)?;
        Some((name, rest.get(1..)?.trim_ascii()))
    })
}

/// Returns true for the headers that instruct a broker or a stream.
fn is_reserved(name: &[u8]) -> bool {
    let starts_with = |prefix: &[u8]| name.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix));
    // A device may copy the properties of a request into its reply. Its broker then removes the sender's header, as for
    // every client.
    let is_exempt = name == b"Nats-Msg-Id" || name == SENDER_HEADER.as_bytes();
    (starts_with(b"Nats-") || starts_with(b"Glocal-")) && !is_exempt
}

/// Percent-encodes the bytes that are not allowed in this part of a header.
fn encoded(bytes: &[u8], part: Part) -> Vec<u8> {
    let mut out = Vec::with_capacity(bytes.len());
    for (at, &byte) in bytes.iter().enumerate() {
        let is_escaped = match byte {
            b'%' => bytes.get(at..).and_then(unescaped).is_some(),
            b':' => part == Part::Name,
            // Readers of headers remove spaces around a value.
            b' ' => part == Part::Name || at == 0 || at + 1 == bytes.len(),
            0x80.. => part != Part::Text,
            _ => byte.is_ascii_control(),
        };
        if is_escaped { put_escaped(&[byte], &mut out) } else { out.push(byte) }
    }
    out
}

/// Reverses [`encoded`]. Returns the text unchanged if [`encoded`] would not have produced it.
fn decoded(text: &[u8], part: Part) -> Cow<'_, [u8]> {
    if !text.contains(&b'%') {
        return Cow::Borrowed(text);
    }
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some(&first) = rest.first() {
        let (byte, length) = match unescaped(rest) {
            Some(byte) => (byte, "%XX".len()),
            None => (first, 1),
        };
        bytes.push(byte);
        rest = rest.get(length..).unwrap_or_default();
    }
    if encoded(&bytes, part) == text { Cow::Owned(bytes) } else { Cow::Borrowed(text) }
}

#[cfg(test)]
mod tests {
    use glocal_core::headers::Headers;
    use proptest::prelude::*;

    use super::super::properties::Properties;
    use super::super::reader::{Reader, put_length};
    use super::*;

    /// Returns the block for some properties, which must be ones that a client may publish.
    fn block(properties: &PropertyWriter) -> Result<Vec<u8>, ReservedProperty> {
        let mut bytes = Vec::new();
        put_length(&mut bytes, properties.bytes().len());
        bytes.extend(properties.bytes());
        let allowed = [id::PAYLOAD_FORMAT, id::CONTENT_TYPE, id::CORRELATION_DATA];
        of_publish(&Publish {
            properties: Properties::read(&mut Reader(&bytes), &allowed).unwrap(),
            ..Publish::default()
        })
    }

    fn pairs(pairs: &[(&str, &str)]) -> PropertyWriter {
        let mut properties = PropertyWriter::default();
        pairs.iter().for_each(|(name, value)| properties.pair(name, value));
        properties
    }

    fn properties(block: &[u8]) -> PropertyWriter {
        let mut properties = PropertyWriter::default();
        properties_into(block, &mut properties);
        properties
    }

    #[test]
    fn ordinary_properties_and_headers_stay_as_they_are_and_reserved_ones_do_not_pass() {
        let ordinary = pairs(&[("unit", "50% °C"), ("Nats-Msg-Id", "7")]);
        assert_eq!(block(&ordinary).unwrap(), "NATS/1.0\r\nunit: 50% °C\r\nNats-Msg-Id: 7\r\n\r\n".as_bytes());
        for name in ["Nats-Rollup", "nats-msg-id", "Glocal-Mqtt-Qos", "GLOCAL-Class"] {
            assert_eq!(block(&pairs(&[(name, "x")])), Err(ReservedProperty), "{name}");
        }
        let foreign = b"NATS/1.0 503\r\nLink:a%20b\r\nNats-TTL: 1\r\nBad: \xff\r\nrubbish\r\n\r\n";
        assert_eq!(properties(foreign).bytes(), pairs(&[("Link", "a%20b")]).bytes());
    }

    proptest! {
        #[test]
        fn every_property_returns_unchanged_and_forges_no_header(
            name in r"[a%20: \r\nü]{0,6}",
            value in r"[a%250D: \t\r\nü]{0,8}",
            data in proptest::collection::vec(any::<u8>(), 0..8),
        ) {
            let mut sent = pairs(&[(&name, &value), (&name, "again")]);
            sent.u8(id::PAYLOAD_FORMAT, 1);
            sent.binary(id::CONTENT_TYPE, value.as_bytes());
            sent.binary(id::CORRELATION_DATA, &data);
            let block = block(&sent).unwrap();
            prop_assert_eq!(Headers::decode(&block).iter().len(), 5);
            let got = properties(&block);
            prop_assert_eq!(got.bytes(), sent.bytes());
        }

        #[test]
        fn any_block_gives_well_formed_properties(
            lines in r"((Glocal-Mqtt-(Content-Type|Correlation|Payload-Format)|a|%FF|): ?(1|2|%00|%FF|\x00|)\r\n){0,6}",
        ) {
            let foreign = format!("NATS/1.0\r\n{lines}\r\n");
            prop_assert!(block(&properties(foreign.as_bytes())).is_ok());
        }
    }
}
