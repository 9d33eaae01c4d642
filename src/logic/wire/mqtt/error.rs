//! Errors in a client's MQTT packets, and the reason codes of MQTT 5.

/// Reason to close the connection of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MqttError {
    /// The bytes are not a valid packet.
    #[error("malformed packet: {0}")]
    Malformed(&'static str),
    /// The packet is not allowed here, or has a forbidden value.
    #[error("protocol error: {0}")]
    Violation(&'static str),
    /// The client uses an unsupported protocol version.
    #[error("unsupported protocol version: use MQTT 3.1, 3.1.1 or 5")]
    Version,
    /// A packet or its payload is above the limit.
    #[error("packet too large: {bytes} bytes, at most {max} are allowed")]
    TooLarge {
        /// Size of the packet or payload in bytes.
        bytes: usize,
        /// The limit.
        max: usize,
    },
}

impl MqttError {
    /// Returns the reason code for the client.
    pub const fn code(&self) -> Code {
        match self {
            Self::Malformed(_) => Code::MalformedPacket,
            Self::Violation(_) => Code::ProtocolError,
            Self::Version => Code::UnsupportedVersion,
            Self::TooLarge { .. } => Code::PacketTooLarge,
        }
    }
}

/// Return codes of `CONNACK` in MQTT 3.1.1 (section 3.2.2.3).
mod return_code {
    pub(super) const ACCEPTED: u8 = 0;
    pub(super) const UNACCEPTABLE_VERSION: u8 = 1;
    pub(super) const IDENTIFIER_REJECTED: u8 = 2;
    pub(super) const SERVER_UNAVAILABLE: u8 = 3;
    pub(super) const BAD_USER_NAME_OR_PASSWORD: u8 = 4;
    pub(super) const NOT_AUTHORIZED: u8 = 5;
}
/// Reason code that this server sends (MQTT 5, section 2.4).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
#[expect(missing_docs, reason = "the names are those of the specification")]
pub enum Code {
    Success = 0x00,
    NoSubscriptionExisted = 0x11,
    Unspecified = 0x80,
    MalformedPacket = 0x81,
    ProtocolError = 0x82,
    ImplementationSpecific = 0x83,
    UnsupportedVersion = 0x84,
    ClientIdNotValid = 0x85,
    BadUserNameOrPassword = 0x86,
    NotAuthorized = 0x87,
    ServerUnavailable = 0x88,
    ServerBusy = 0x89,
    ShuttingDown = 0x8b,
    BadAuthenticationMethod = 0x8c,
    KeepAliveTimeout = 0x8d,
    SessionTakenOver = 0x8e,
    TopicFilterInvalid = 0x8f,
    TopicNameInvalid = 0x90,
    PacketIdNotFound = 0x92,
    ReceiveMaximumExceeded = 0x93,
    TopicAliasInvalid = 0x94,
    PacketTooLarge = 0x95,
    QuotaExceeded = 0x97,
    AdministrativeAction = 0x98,
    RetainNotSupported = 0x9a,
    UseAnotherServer = 0x9c,
}

impl Code {
    /// Lowest code of a failure.
    pub const FAILURE: u8 = 0x80;

    /// Returns the return code of a `CONNACK` in MQTT 3.1.1, or `None` for an invalid packet, to which that version
    /// sends no `CONNACK`.
    pub(super) const fn connack_code_v3(self) -> Option<u8> {
        match self {
            Self::Success => Some(return_code::ACCEPTED),
            Self::UnsupportedVersion => Some(return_code::UNACCEPTABLE_VERSION),
            Self::ClientIdNotValid => Some(return_code::IDENTIFIER_REJECTED),
            Self::MalformedPacket | Self::ProtocolError | Self::PacketTooLarge => None,
            Self::BadUserNameOrPassword => Some(return_code::BAD_USER_NAME_OR_PASSWORD),
            Self::NotAuthorized | Self::TopicNameInvalid => Some(return_code::NOT_AUTHORIZED),
            _ => Some(return_code::SERVER_UNAVAILABLE),
        }
    }
}
