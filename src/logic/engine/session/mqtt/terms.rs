//! The options that an MQTT client has chosen in its `CONNECT`, such as protocol version, keep-alive, session expiry
//! and maximum packet size.

use glocal_wire::mqtt::{Connect, PropertyWriter, Version, encode, id};

/// Maximum number of deliveries that a client has not acknowledged, unless its own Receive Maximum is lower.
const MQTT_UNANSWERED_MAX: u16 = 1024;

#[derive(Clone, Copy, Debug)]
pub(super) struct ConnectOptions {
    pub(super) version: Version,
    pub(super) is_v31: bool,
    pub(super) is_bridge: bool,
    /// True if the client is connected through `glocal proxy`.
    pub(super) is_proxied: bool,
    /// Keep Alive in seconds; 0 for none.
    pub(super) keep_alive: u16,
    /// Time for which the session outlives the connection, within the broker's limit.
    pub(super) expiry_seconds: u32,
    /// The broker's upper limit for `expiry_seconds`.
    pub(super) expiry_seconds_max: u32,
    /// Maximum number of deliveries that the client has not acknowledged.
    pub(super) unanswered_max: usize,
    pub(super) packet_bytes_max: usize,
    /// True if acknowledgements may have a Reason String.
    wants_problems: bool,
}

impl ConnectOptions {
    /// Returns the default options.
    pub(super) const fn defaults(version: Version) -> Self {
        Self {
            version,
            is_v31: false,
            is_bridge: false,
            is_proxied: false,
            keep_alive: 0,
            expiry_seconds: 0,
            expiry_seconds_max: 0,
            unanswered_max: MQTT_UNANSWERED_MAX as usize,
            packet_bytes_max: usize::MAX,
            wants_problems: true,
        }
    }

    /// Reads the options of a `CONNECT`. `expiry_seconds_max` is the tenant's limit on the session expiry.
    pub(super) fn of(connect: &Connect<'_>, expiry_seconds_max: u32) -> Self {
        let number = |id| connect.properties.number(id);
        let expiry_seconds = match connect.version {
            Version::V3 if !connect.is_clean => u32::MAX,
            _ => number(id::SESSION_EXPIRY).unwrap_or(0),
        };
        Self {
            version: connect.version,
            is_v31: connect.is_v31,
            is_bridge: connect.is_bridge,
            is_proxied: connect.is_proxied(),
            keep_alive: connect.keep_alive,
            expiry_seconds: expiry_seconds.min(expiry_seconds_max),
            expiry_seconds_max,
            unanswered_max: number(id::RECEIVE_MAXIMUM).unwrap_or(u32::MAX).min(MQTT_UNANSWERED_MAX.into()) as usize,
            packet_bytes_max: number(id::MAXIMUM_PACKET_SIZE).unwrap_or(u32::MAX) as usize,
            wants_problems: number(id::REQUEST_PROBLEM_INFORMATION) != Some(0),
        }
    }

    pub(super) const fn is_persistent(&self) -> bool {
        self.expiry_seconds > 0
    }

    /// Returns properties with `text` as the Reason String. The text is omitted if it contains a null character, or if
    /// a packet with `other_bytes` of payload would exceed the client's maximum packet size.
    pub(super) fn reason(&self, text: &str, other_bytes: usize) -> PropertyWriter {
        /// Maximum size of the packet without the text and the payload.
        const AROUND_BYTES: usize = 16;
        let fits = text.len() + other_bytes + AROUND_BYTES <= self.packet_bytes_max;
        encode::reason(if fits && !text.contains('\0') { text } else { "" })
    }

    /// Same as [`Self::reason`], for an acknowledgement.
    pub(super) fn problem(&self, text: &str, other_bytes: usize) -> PropertyWriter {
        self.reason(if self.wants_problems { text } else { "" }, other_bytes)
    }
}
