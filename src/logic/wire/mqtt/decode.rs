//! Decodes the bodies of the MQTT packets that a client sends.

use glocal_core::limits::MQTT_FILTERS_MAX;

use super::Limits;
use super::error::MqttError;
use super::packet::{Connect, Filters, Packet, Publish, Qos, Secret, Step, Version, kind};
use super::properties::{Properties, id};
use super::reader::Reader;

/// Bits of a packet's first byte that hold its flags. The high four bits hold its kind.
const FLAGS_MASK: u8 = 0x0f;
/// Flags of `PUBLISH`. The two bits between them hold the QoS.
const RETAIN_FLAG: u8 = 0x01;
const DUP_FLAG: u8 = 0x08;
/// Fixed flags of `PUBREL`, `SUBSCRIBE` and `UNSUBSCRIBE`, which stand for QoS 1.
const QOS_1_FLAGS: u8 = 0x02;
/// Flags of a retransmission of these packets in MQTT 3.1.
const RETRANSMITTED_QOS_1_FLAGS: u8 = QOS_1_FLAGS | DUP_FLAG;
/// Bit of the protocol level that a Mosquitto bridge sets.
const BRIDGE_BIT: u8 = 0x80;
/// Valid bits of a subscription's options in MQTT 5.
const OPTION_BITS_V5: u8 = 0x3f;
/// Valid bits of a subscription's options in MQTT 3.1.1, which has only the QoS.
const OPTION_BITS_V3: u8 = 0x03;

/// Flags of `CONNECT` (MQTT 5, section 3.1.2.3).
mod connect_flag {
    pub(super) const RESERVED: u8 = 0x01;
    pub(super) const CLEAN: u8 = 0x02;
    pub(super) const WILL: u8 = 0x04;
    /// Position of the two bits of the will's QoS.
    pub(super) const WILL_QOS_SHIFT: u32 = 3;
    pub(super) const WILL_RETAIN: u8 = 0x20;
    pub(super) const PASSWORD: u8 = 0x40;
    pub(super) const USER: u8 = 0x80;
}
/// Properties that `CONNECT` may have.
const CONNECT_PROPERTIES: &[u8] = &[
    id::SESSION_EXPIRY,
    id::RECEIVE_MAXIMUM,
    id::MAXIMUM_PACKET_SIZE,
    id::TOPIC_ALIAS_MAXIMUM,
    id::REQUEST_RESPONSE_INFORMATION,
    id::REQUEST_PROBLEM_INFORMATION,
    id::AUTHENTICATION_METHOD,
    id::AUTHENTICATION_DATA,
];
/// Properties that a will may have.
const WILL_PROPERTIES: &[u8] = &[
    id::WILL_DELAY,
    id::PAYLOAD_FORMAT,
    id::MESSAGE_EXPIRY,
    id::CONTENT_TYPE,
    id::RESPONSE_TOPIC,
    id::CORRELATION_DATA,
];
/// Properties that a client's `PUBLISH` may have.
const PUBLISH_PROPERTIES: &[u8] = &[
    id::TOPIC_ALIAS,
    id::PAYLOAD_FORMAT,
    id::MESSAGE_EXPIRY,
    id::CONTENT_TYPE,
    id::RESPONSE_TOPIC,
    id::CORRELATION_DATA,
];
/// Properties that `DISCONNECT` may have.
const DISCONNECT_PROPERTIES: &[u8] = &[id::SESSION_EXPIRY, id::REASON_STRING, id::SERVER_REFERENCE];

/// Decodes a packet from its first byte and its complete body.
#[inline]
pub(super) fn packet<'b>(first: u8, body: Reader<'b>, limits: &Limits) -> Result<Packet<'b>, MqttError> {
    let flags = first & FLAGS_MASK;
    match (first >> 4, flags, limits.version) {
        (kind::PUBLISH, _, Some(version)) => publish(flags, body, version, limits).map(Packet::Publish),
        (kind::CONNECT, 0, _) => connect(body, limits).map(Packet::Connect),
        (kind::PUBACK, 0, Some(version)) => step(Step::Ack, body, version),
        (kind::PUBREC, 0, Some(version)) => step(Step::Received, body, version),
        (kind::PUBREL, QOS_1_FLAGS, Some(version)) => step(Step::Release, body, version),
        (kind::PUBCOMP, 0, Some(version)) => step(Step::Complete, body, version),
        (kind::SUBSCRIBE, QOS_1_FLAGS, Some(version)) => subscribe(body, version),
        (kind::UNSUBSCRIBE, QOS_1_FLAGS, Some(version)) => unsubscribe(body, version),
        (kind::PINGREQ, 0, _) => body.end().map(|()| Packet::Ping),
        (kind::DISCONNECT, 0, Some(version)) => {
            let (code, properties) = reason(body, version, DISCONNECT_PROPERTIES)?;
            Ok(Packet::Disconnect { code, session_expiry: properties.number(id::SESSION_EXPIRY) })
        }
        // In MQTT 3.1, these packets have QoS 1, so their retransmissions have the DUP flag, which is ignored.
        (kind::PUBREL | kind::SUBSCRIBE | kind::UNSUBSCRIBE, RETRANSMITTED_QOS_1_FLAGS, _) if limits.is_v31 => {
            packet(first & !DUP_FLAG, body, limits)
        }
        _ => Err(MqttError::Malformed("no packet of a client has this kind with these flags")),
    }
}

#[inline]
fn properties<'b>(body: &mut Reader<'b>, version: Version, allowed: &[u8]) -> Result<Properties<'b>, MqttError> {
    match version {
        Version::V3 => Ok(Properties::default()),
        Version::V5 => Properties::read(body, allowed),
    }
}

#[inline]
fn publish<'b>(flags: u8, mut body: Reader<'b>, version: Version, limits: &Limits) -> Result<Publish<'b>, MqttError> {
    let qos = Qos::from_bits(flags >> 1).ok_or(MqttError::Malformed("QoS 3"))?;
    let retain = flags & RETAIN_FLAG != 0;
    let is_duplicate = flags & DUP_FLAG != 0;
    if qos == Qos::Zero && is_duplicate {
        return Err(MqttError::Malformed("QoS 0 with the flag DUP"));
    }
    let topic = body.text()?;
    let id = if qos == Qos::Zero { 0 } else { body.packet_id()? };
    let properties = properties(&mut body, version, PUBLISH_PROPERTIES)?;
    Ok(Publish { topic, qos, retain, is_duplicate, id, properties, payload: within_limit(body.0, limits)? })
}

#[inline]
const fn within_limit<'b>(payload: &'b [u8], limits: &Limits) -> Result<&'b [u8], MqttError> {
    let max = limits.payload_bytes_max as usize;
    if payload.len() > max { Err(MqttError::TooLarge { bytes: payload.len(), max }) } else { Ok(payload) }
}

/// Protocol variant, as given by the protocol name and level in `CONNECT`.
pub(super) struct Protocol {
    pub(super) version: Version,
    is_v31: bool,
    is_bridge: bool,
}

/// Reads the name and level of the protocol.
pub(super) fn protocol(body: &mut Reader<'_>) -> Result<Protocol, MqttError> {
    let name = body.binary()?;
    let level = body.u8()?;
    let is_bridge = level & BRIDGE_BIT != 0;
    // The levels are 3 for MQTT 3.1, 4 for 3.1.1, and 5 for MQTT 5, in which bridges do not mark themselves.
    let version = match (name, level & !BRIDGE_BIT) {
        (b"MQIsdp", 3) | (b"MQTT", 4) => Version::V3,
        (b"MQTT", 5) if !is_bridge => Version::V5,
        (b"MQTT" | b"MQIsdp", _) => return Err(MqttError::Version),
        _ => return Err(MqttError::Malformed("the protocol's name is not MQTT")),
    };
    Ok(Protocol { version, is_v31: name == b"MQIsdp", is_bridge })
}

fn connect<'b>(mut body: Reader<'b>, limits: &Limits) -> Result<Connect<'b>, MqttError> {
    let Protocol { version, is_v31, is_bridge } = protocol(&mut body)?;
    let flags = body.u8()?;
    let is_reserved = flags & connect_flag::RESERVED != 0;
    let is_clean = flags & connect_flag::CLEAN != 0;
    let has_will = flags & connect_flag::WILL != 0;
    let retain = flags & connect_flag::WILL_RETAIN != 0;
    let has_password = flags & connect_flag::PASSWORD != 0;
    let has_user = flags & connect_flag::USER != 0;
    let qos = Qos::from_bits(flags >> connect_flag::WILL_QOS_SHIFT).ok_or(MqttError::Malformed("a will has QoS 3"))?;
    let lacks_will = !has_will && (retain || qos != Qos::Zero);
    let lacks_user = version == Version::V3 && has_password && !has_user;
    // MQTT 3.1 has none of these rules.
    if !is_v31 && (is_reserved || lacks_will || lacks_user) {
        return Err(MqttError::Malformed("the flags of CONNECT contradict each other"));
    }

    let keep_alive = body.u16()?;
    let connect_properties = properties(&mut body, version, CONNECT_PROPERTIES)?;
    let client_id = body.text()?;
    let mut will = None;
    if has_will {
        let properties = properties(&mut body, version, WILL_PROPERTIES)?;
        let topic = body.text()?;
        let payload = within_limit(body.binary()?, limits)?;
        will = Some(Publish { topic, qos, retain, is_duplicate: false, id: 0, properties, payload });
    }
    let login = Secret(body.0);
    // In MQTT 3.1, the packet may end before a user name or password that its flags announce.
    let is_truncated = |body: &Reader<'_>| is_v31 && body.0.is_empty();
    if has_user && !is_truncated(&body) {
        body.text()?;
    }
    if has_password && !is_truncated(&body) {
        body.binary()?;
    }
    body.end()?;
    Ok(Connect {
        version,
        is_v31,
        is_bridge,
        is_clean,
        keep_alive,
        client_id,
        properties: connect_properties,
        will,
        login,
    })
}

#[inline]
fn step(step: Step, mut body: Reader<'_>, version: Version) -> Result<Packet<'_>, MqttError> {
    let id = body.packet_id()?;
    let (code, _) = reason(body, version, &[id::REASON_STRING])?;
    Ok(Packet::Step { step, id, code })
}

/// Reads the end of a packet in which MQTT 5 may have a reason code, and properties after it.
#[inline]
fn reason<'b>(mut body: Reader<'b>, version: Version, allowed: &[u8]) -> Result<(u8, Properties<'b>), MqttError> {
    let has_more = |body: &Reader<'_>| version == Version::V5 && !body.0.is_empty();
    let code = if has_more(&body) { body.u8()? } else { 0 };
    let properties = if has_more(&body) { Properties::read(&mut body, allowed)? } else { Properties::default() };
    body.end()?;
    Ok((code, properties))
}

fn subscribe(mut body: Reader<'_>, version: Version) -> Result<Packet<'_>, MqttError> {
    let id = body.packet_id()?;
    let subscription_id = properties(&mut body, version, &[id::SUBSCRIPTION_ID])?.number(id::SUBSCRIPTION_ID);
    let option_bits = Some(if version == Version::V5 { OPTION_BITS_V5 } else { OPTION_BITS_V3 });
    Ok(Packet::Subscribe { id, subscription_id, filters: check_filters(Filters { rest: body, option_bits })? })
}

fn unsubscribe(mut body: Reader<'_>, version: Version) -> Result<Packet<'_>, MqttError> {
    let id = body.packet_id()?;
    properties(&mut body, version, &[])?;
    Ok(Packet::Unsubscribe { id, filters: check_filters(Filters { rest: body, option_bits: None })? })
}

/// Checks that all filters of a packet decode, and that there are at most [`MQTT_FILTERS_MAX`].
fn check_filters(filters: Filters<'_>) -> Result<Filters<'_>, MqttError> {
    let mut unread = filters;
    for _ in 0..MQTT_FILTERS_MAX {
        unread.read()?;
        if unread.rest.0.is_empty() {
            return Ok(filters);
        }
    }
    Err(MqttError::Violation("one packet has more than 1024 filters"))
}

const _: () = assert!(MQTT_FILTERS_MAX == 1024, "the error names the limit");
