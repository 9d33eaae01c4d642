//! Types for the decoded MQTT packets that a client sends.

use super::error::MqttError;
use super::properties::Properties;
use super::reader::Reader;

/// Packet types, as encoded in the high four bits of a packet's first byte.
pub(super) mod kind {
    pub(in crate::mqtt) const CONNECT: u8 = 1;
    pub(in crate::mqtt) const CONNACK: u8 = 2;
    pub(in crate::mqtt) const PUBLISH: u8 = 3;
    pub(in crate::mqtt) const PUBACK: u8 = 4;
    pub(in crate::mqtt) const PUBREC: u8 = 5;
    pub(in crate::mqtt) const PUBREL: u8 = 6;
    pub(in crate::mqtt) const PUBCOMP: u8 = 7;
    pub(in crate::mqtt) const SUBSCRIBE: u8 = 8;
    pub(in crate::mqtt) const SUBACK: u8 = 9;
    pub(in crate::mqtt) const UNSUBSCRIBE: u8 = 10;
    pub(in crate::mqtt) const UNSUBACK: u8 = 11;
    pub(in crate::mqtt) const PINGREQ: u8 = 12;
    pub(in crate::mqtt) const PINGRESP: u8 = 13;
    pub(in crate::mqtt) const DISCONNECT: u8 = 14;
}

/// Version of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// MQTT 3.1.1, or 3.1.
    V3,
    /// MQTT 5.
    V5,
}

/// Quality of service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Qos {
    /// At most once.
    #[default]
    Zero = 0,
    /// At least once.
    One = 1,
    /// Exactly once.
    Two = 2,
}

impl Qos {
    /// Returns the QoS level in the two lowest bits, or `None` if both are set.
    #[must_use]
    pub const fn from_bits(bits: u8) -> Option<Self> {
        match bits & 3 {
            0 => Some(Self::Zero),
            1 => Some(Self::One),
            2 => Some(Self::Two),
            _ => None,
        }
    }
}

/// Acknowledgement packet of a delivery with QoS 1 or 2.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// `PUBACK`.
    Ack,
    /// `PUBREC`.
    Received,
    /// `PUBREL`.
    Release,
    /// `PUBCOMP`.
    Complete,
}

/// Packet of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Packet<'b> {
    /// `CONNECT`.
    Connect(Connect<'b>),
    /// `PUBLISH`.
    Publish(Publish<'b>),
    /// Step of a delivery with QoS 1 or 2.
    Step {
        /// Kind of the packet.
        step: Step,
        /// Packet id.
        id: u16,
        /// Reason code.
        code: u8,
    },
    /// `SUBSCRIBE`.
    Subscribe {
        /// Packet id.
        id: u16,
        /// Subscription identifier.
        subscription_id: Option<u32>,
        /// Filters.
        filters: Filters<'b>,
    },
    /// `UNSUBSCRIBE`.
    Unsubscribe {
        /// Packet id.
        id: u16,
        /// Filters, with default options.
        filters: Filters<'b>,
    },
    /// `PINGREQ`.
    Ping,
    /// `DISCONNECT`.
    Disconnect {
        /// Reason code. Only 0 withdraws the will.
        code: u8,
        /// New Session Expiry Interval, in seconds.
        session_expiry: Option<u32>,
    },
}

/// `CONNECT`. The user name and password are only checked for their format, and grant no permissions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Connect<'b> {
    /// Version.
    pub version: Version,
    /// True for MQTT 3.1, which is also decoded as [`Version::V3`].
    pub is_v31: bool,
    /// True for a Mosquitto bridge, which sets the high bit of the version. A bridge does not receive its own messages,
    /// and needs the publishers' retain flags unchanged.
    pub is_bridge: bool,
    /// Clean Session, or Clean Start in MQTT 5.
    pub is_clean: bool,
    /// Keep Alive in seconds; 0 for none.
    pub keep_alive: u16,
    /// Client id, which may be empty.
    pub client_id: &'b str,
    /// Properties.
    pub properties: Properties<'b>,
    /// Will.
    pub will: Option<Publish<'b>>,
    /// End of the packet, with user name and password.
    pub(super) login: Secret<'b>,
}

/// User name, with its length, that a proxy sends in place of a device's login.
pub(super) const PROXY_USER: &[u8] = b"\0\x0d$glocal-proxy";

impl Connect<'_> {
    /// Returns true if the client identifies itself as a proxy for a device that authenticated with only a password.
    #[must_use]
    pub fn is_proxied(&self) -> bool {
        self.login.0 == PROXY_USER
    }
}

/// Bytes that are hidden from `Debug` output, so that they never appear in a log.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Secret<'b>(pub(super) &'b [u8]);

impl std::fmt::Debug for Secret<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("..")
    }
}

/// `PUBLISH`, or a will.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Publish<'b> {
    /// Topic, which is not validated yet. It may be empty if the packet has a topic alias.
    pub topic: &'b str,
    /// Quality of service.
    pub qos: Qos,
    /// Retain flag.
    pub retain: bool,
    /// DUP flag: the client may have sent the message before.
    pub is_duplicate: bool,
    /// Packet id; 0 with QoS 0 and in a will.
    pub id: u16,
    /// Properties.
    pub properties: Properties<'b>,
    /// Payload.
    pub payload: &'b [u8],
}

/// Bits in the byte of a subscription's options. The two lowest bits hold the QoS.
const NO_LOCAL_BIT: u8 = 0x04;
const RETAIN_AS_PUBLISHED_BIT: u8 = 0x08;
/// Position of Retain Handling in the byte of options.
const RETAIN_HANDLING_SHIFT: u32 = 4;
const RETAIN_HANDLING_MAX: u8 = 2;
/// Options of a subscription (MQTT 5, section 3.8.3.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// Maximum QoS of the subscription's deliveries.
    pub qos: Qos,
    /// True if the subscription does not receive the messages that its session publishes.
    pub no_local: bool,
    /// True if live messages keep their retain flag.
    pub retain_as_published: bool,
    /// Retain Handling: retained messages are sent always (0), only to a new subscription (1), or never (2).
    pub retain_handling: u8,
}

impl Options {
    /// Reads the byte of options. Returns `None` if it has a reserved value.
    #[must_use]
    pub fn from_byte(byte: u8) -> Option<Self> {
        let retain_handling = byte >> RETAIN_HANDLING_SHIFT;
        if retain_handling > RETAIN_HANDLING_MAX {
            return None;
        }
        let qos = Qos::from_bits(byte)?;
        Some(Self {
            qos,
            no_local: byte & NO_LOCAL_BIT != 0,
            retain_as_published: byte & RETAIN_AS_PUBLISHED_BIT != 0,
            retain_handling,
        })
    }

    /// Returns the byte of options.
    pub const fn to_byte(self) -> u8 {
        let no_local = if self.no_local { NO_LOCAL_BIT } else { 0 };
        let retain_as_published = if self.retain_as_published { RETAIN_AS_PUBLISHED_BIT } else { 0 };
        self.qos as u8 | no_local | retain_as_published | (self.retain_handling << RETAIN_HANDLING_SHIFT)
    }
}

/// Filters of one packet. There is at least one. Their grammar is not checked yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Filters<'b> {
    pub(super) rest: Reader<'b>,
    /// Bits that options may have; `None` if the filters have no options.
    pub(super) option_bits: Option<u8>,
}

impl<'b> Filters<'b> {
    pub(super) fn read(&mut self) -> Result<(&'b str, Options), MqttError> {
        let filter = self.rest.text()?;
        let Some(bits) = self.option_bits else { return Ok((filter, Options::default())) };
        let byte = self.rest.u8()?;
        match Options::from_byte(byte) {
            Some(options) if byte & !bits == 0 => Ok((filter, options)),
            _ => Err(MqttError::Malformed("the options of a subscription have a reserved value")),
        }
    }
}

impl<'b> Iterator for Filters<'b> {
    type Item = (&'b str, Options);

    fn next(&mut self) -> Option<Self::Item> {
        self.read().ok()
    }
}
