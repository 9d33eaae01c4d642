//! Encodes and decodes the control frames of Glocal's native protocol, such as handshakes, subscriptions and
//! acknowledgements.
//!
//! A frame is `len u32 (bytes after it) · kind u8 · 0[3]`, then a bincode body under a size limit.
//!
//! [`Control`] has one variant per kind, and each kind has one public struct as its body. Each field is checked when it
//! is encoded and when it is decoded. A body must be consumed to its last byte. Any change of a body needs a new kind.
//! Receivers skip unknown kinds from `0x20` to `0x3f`, so that neighbours of two releases work together. The session
//! and the bridge decide which kinds a stream may carry at a given time. Bodies are never hashed or signed, because
//! their encoding is not canonical.

mod body;
mod bundle;
mod delivery;
mod interest;
mod line;
mod link;
mod ranges;

use bincode::config;
use bytes::{BufMut, BytesMut};
use glocal_core::limits::{CONTROL_BYTES_MAX, CONTROL_BYTES_MAX_BEFORE_HELLO};

pub use body::{
    Ack, AllowedSet, AnnounceBroker, AnnounceSender, BridgeError, BridgeHello, Denied, Error, ForgetHandles, Goodbye,
    Hello, NoResponders, Ping, Pong, Ready, Routed, Subscribe, Subscribed, TenantAttach, TenantAttached, Unreached,
    Unsubscribe, Welcome, clip,
};
pub use delivery::{Delivered, LossQuery, LossReport, Memberless, Overflowed, Undelivered, Unsendable, Unserved};
pub use interest::{
    EdgeExclusion, InterestChange, InterestPull, InterestSum, InterestUpdate, Presence, PresenceEnd, PresenceRoot,
    PresenceSum,
};

pub use bundle::{AllowedApplied, AllowedUpdate, BundleGet, BundleNotice, BundlePart, SectionOffer};
pub use line::{LineCredit, LineGrant, LineRequest};
pub use link::{
    LinkAgree, LinkDigest, LinkDown, LinkHome, LinkInventory, LinkKey, LinkObserver, LinkPropose, LinkSilence, LinkUp,
    PathProbeAck,
};

use crate::layout::CONTROL_HEAD_BYTES;
use crate::layout::LEN_BYTES;
use crate::{EncodeError, FrameError};

/// Protocol version of this crate, as offered in a `Hello`.
pub const PROTOCOL_VERSION: u16 = 1;

/// Bit of [`Hello::features`] and [`Welcome::features`]: the client is notified of publishes that do not reach a
/// broker, see [`Unreached`].
pub const FEATURE_UNREACHED: u64 = 1;

/// Bit of [`Hello::features`] and [`Welcome::features`]: the broker reports delays with [`PONG_IN_TRANSIT`] and
/// [`PONG_SENDING`].
pub const FEATURE_TRANSIT: u64 = 2;
/// Token of an unsolicited [`Pong`]: the client's input, or the traffic with a store that it uses, is delayed but not
/// lost.
pub const PONG_IN_TRANSIT: u64 = u64::MAX;
/// Token of an unsolicited [`Pong`]: publishes of the client's tenant are delayed on their path to a reachable broker.
pub const PONG_SENDING: u64 = u64::MAX - 1;

/// Bit of [`BridgeHello::features`]: on the sender's edge, each tenant has its own connection. Both sides must agree.
pub const FEATURE_DEDICATED: u64 = 1;

/// Bit of [`BridgeHello::features`]: the dialler requests the timing of a metered edge, or the accepter agrees.
pub const FEATURE_METERED: u64 = 4;

/// Bit in [`BridgeHello::features`]: the dialler requests the timing of a calm edge, or the accepter agrees.
pub const FEATURE_CALM: u64 = 64;

/// Bits of [`BridgeHello::features`] that every hello must have: 1, 3 to 5, and 7 to 10. A hello has no release number,
/// but brokers before [`OLDEST_PEER_RELEASE`] lack some of these bits.
pub const FEATURES_REQUIRED: u64 = 0b111_1011_1010;
/// Oldest release with which a broker keeps a bridge.
pub const OLDEST_PEER_RELEASE: &str = "0.11.0";

/// Defines [`Control`] from a table of bodies and their kinds.
macro_rules! control {
    ($($body:ident = $kind:literal;)*) => {
        /// Body of a control frame.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum Control { $(#[doc = concat!("See [`", stringify!($body), "`].")] $body($body),)* }

        impl Control {
            /// All known kinds.
            pub const KINDS: &[u8] = &[$($kind,)*];

            /// Returns the kind of this body.
            pub const fn kind(&self) -> u8 {
                match self { $(Self::$body(_) => $kind,)* }
            }

            /// Returns the name of this body, for logs.
            pub const fn name(&self) -> &'static str {
                match self { $(Self::$body(_) => stringify!($body),)* }
            }

            fn write(&self, writer: &mut Writer<'_>) -> Result<(), bincode::error::EncodeError> {
                match self { $(Self::$body(body) => bincode::encode_into_writer(body, writer, config::standard()),)* }
            }

            /// Returns `None` for an unknown kind.
            fn read(kind: u8, body: &[u8], limit: usize) -> Result<Option<Self>, FrameError> {
                match kind {
                    $($kind => read_body::<$body>(kind, body, limit).map(|body| Some(Self::$body(body))),)*
                    _ => Ok(None),
                }
            }
        }

        $(impl $body {
            /// Kind of this body.
            pub const KIND: u8 = $kind;
        })*

        $(impl From<$body> for Control {
            fn from(body: $body) -> Self {
                Self::$body(body)
            }
        })*

        const fn is_known(kind: u8) -> bool {
            matches!(kind, $($kind)|*)
        }
    };
}

control! {
    Hello = 0x01;
    Welcome = 0x02;
    Subscribe = 0x03;
    Subscribed = 0x04;
    Unsubscribe = 0x05;
    Denied = 0x06;
    Ack = 0x07;
    NoResponders = 0x08;
    Ping = 0x09;
    Pong = 0x0a;
    Goodbye = 0x0b;
    Error = 0x0c;
    Unreached = 0x0d;
    LineRequest = 0x0e;
    LineGrant = 0x0f;
    BridgeHello = 0x10;
    AllowedSet = 0x11;
    Ready = 0x12;
    BridgeError = 0x15;
    TenantAttach = 0x16;
    TenantAttached = 0x17;
    AnnounceBroker = 0x18;
    AnnounceSender = 0x19;
    ForgetHandles = 0x1d;
    Routed = 0x1e;
    LinkInventory = 0x1f;
    LinkPropose = 0x20;
    LinkAgree = 0x21;
    LinkKey = 0x22;
    LinkUp = 0x23;
    LinkDown = 0x24;
    LinkDigest = 0x25;
    LinkObserver = 0x26;
    PresenceRoot = 0x27;
    Delivered = 0x28;
    Overflowed = 0x29;
    Memberless = 0x2a;
    LossQuery = 0x2b;
    LossReport = 0x2c;
    Unserved = 0x2d;
    Unsendable = 0x2e;
    Undelivered = 0x2f;
    AllowedUpdate = 0x30;
    AllowedApplied = 0x31;
    BundleNotice = 0x32;
    SectionOffer = 0x33;
    BundleGet = 0x34;
    BundlePart = 0x35;
    PathProbeAck = 0x36;
    LinkHome = 0x37;
    Presence = 0x38;
    PresenceEnd = 0x39;
    InterestPull = 0x3a;
    InterestUpdate = 0x3b;
    EdgeExclusion = 0x3c;
    PresenceSum = 0x3d;
    LinkSilence = 0x3f;
}

// The kinds 0x13, 0x14 and 0x1a to 0x1c are reserved, and are never used again.

/// First kind that receivers skip when they do not know it.
const SKIPPABLE_KINDS_START: u8 = 0x20;
/// First kind after the skippable ones.
const SKIPPABLE_KINDS_END: u8 = 0x40;
/// Returns true if receivers skip this kind when they do not know it.
#[must_use]
pub const fn is_skippable(kind: u8) -> bool {
    kind >= SKIPPABLE_KINDS_START && kind < SKIPPABLE_KINDS_END
}

/// Returns true if a frame of this kind is decoded or skipped. All other kinds are protocol errors.
#[must_use]
pub(crate) const fn is_control_kind(kind: u8) -> bool {
    is_known(kind) || is_skippable(kind)
}

impl Control {
    /// Appends the whole frame.
    ///
    /// # Errors
    /// [`EncodeError`] if a field is out of range or the body is too large. `out` is unchanged then.
    pub fn encode_into(&self, out: &mut BytesMut) -> Result<(), EncodeError> {
        let kind = self.kind();
        // The receiver runs the same check, and would treat a bad field as a violation of the protocol.
        ranges::check(self).map_err(|field| EncodeError::BadField { kind, field })?;
        let start = out.len();
        let written = self.write_frame(out);
        if written.is_err() {
            // Earlier frames in `out` are still sent, and half a frame behind them would break the stream.
            out.truncate(start);
        }
        written
    }

    /// Appends head and body. After an error, a part of them is left in `out`.
    fn write_frame(&self, out: &mut BytesMut) -> Result<(), EncodeError> {
        // The length is known only after the body is encoded, so it is filled in last.
        let start = out.len();
        out.put_slice(&[0, 0, 0, 0, self.kind(), 0, 0, 0]);
        self.write(&mut Writer(out)).map_err(|_| EncodeError::Body)?;

        let frame_bytes = out.len() - start;
        let body_bytes = frame_bytes - CONTROL_HEAD_BYTES;
        match (u32::try_from(frame_bytes - LEN_BYTES), out.get_mut(start..start + LEN_BYTES)) {
            (Ok(len), Some(slot)) if body_bytes <= CONTROL_BYTES_MAX => {
                slot.copy_from_slice(&len.to_le_bytes());
                Ok(())
            }
            _ => Err(EncodeError::ControlTooLarge(body_bytes)),
        }
    }

    /// Returns the kind and the encoded body, for a [`Routed`] frame.
    ///
    /// # Errors
    /// As [`Self::encode_into`].
    pub fn to_body(&self) -> Result<(u8, Vec<u8>), EncodeError> {
        let mut frame = BytesMut::new();
        self.encode_into(&mut frame)?;
        Ok((self.kind(), frame.get(CONTROL_HEAD_BYTES..).unwrap_or_default().to_vec()))
    }

    /// Decodes a body of at most `limit` bytes. Returns `None` if the kind is unknown and may be skipped.
    ///
    /// # Errors
    /// [`FrameError::UnknownKind`], [`FrameError::ControlTooLarge`], [`FrameError::BadBody`],
    /// [`FrameError::Trailing`] or [`FrameError::BadField`].
    pub fn decode(kind: u8, body: &[u8], limit: usize) -> Result<Option<Self>, FrameError> {
        let max = limit.min(CONTROL_BYTES_MAX);
        if body.len() > max {
            return Err(FrameError::ControlTooLarge { bytes: body.len(), max });
        }
        let Some(control) = Self::read(kind, body, max)? else {
            // A neighbour of a later release may send kinds that this one does not know.
            return if is_skippable(kind) { Ok(None) } else { Err(FrameError::UnknownKind(kind)) };
        };
        ranges::check(&control).map_err(|field| FrameError::BadField { kind, field })?;
        Ok(Some(control))
    }
}

/// Decodes one body with the smallest fixed memory limit that covers `limit`. A forged length inside the body fails
/// before memory is allocated for it.
fn read_body<T: bincode::Decode<()>>(kind: u8, body: &[u8], limit: usize) -> Result<T, FrameError> {
    // The limit of bincode is a constant of the type, so each limit needs a call of its own.
    let read = if limit <= CONTROL_BYTES_MAX_BEFORE_HELLO {
        bincode::decode_from_slice(body, config::standard().with_limit::<CONTROL_BYTES_MAX_BEFORE_HELLO>())
    } else {
        bincode::decode_from_slice(body, config::standard().with_limit::<CONTROL_BYTES_MAX>())
    };
    match read {
        Ok((value, used)) if used == body.len() => Ok(value),
        Ok(_) => Err(FrameError::Trailing),
        Err(_) => Err(FrameError::BadBody { kind }),
    }
}

/// Lets bincode append to a `BytesMut`.
struct Writer<'a>(&'a mut BytesMut);

impl bincode::enc::write::Writer for Writer<'_> {
    fn write(&mut self, bytes: &[u8]) -> Result<(), bincode::error::EncodeError> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
