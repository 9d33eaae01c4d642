//! Reasons for closing an MQTT connection or refusing an operation, and their MQTT reason codes.

use glocal_core::deny::Deny;
use glocal_core::limits::MQTT_CONTROL_BYTES_MAX;
use glocal_wire::mqtt::{Code, MqttError};

/// Reason why the machine closes its connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MqttEnd {
    /// The client broke the protocol.
    #[error("{0}")]
    Packet(#[from] MqttError),
    /// The broker has refused the connection, or an operation that it can refuse only by closing the connection.
    #[error("{}", .0.text)]
    Refused(Refusal),
    /// The client has sent `DISCONNECT`.
    #[error("closed by the client")]
    Disconnected,
    /// Another connection of the same agent has the client id.
    #[error("taken over by another connection with the same client id")]
    TakenOver,
    /// The client has neither read nor acknowledged its messages for too long.
    #[error("the client does not read or acknowledge its messages")]
    NotReading,
}

impl MqttEnd {
    /// Returns true if the client broke the protocol.
    pub const fn is_fault(&self) -> bool {
        matches!(self, Self::Packet(_))
    }

    /// Returns advice for an operator, if the client's next connection would fail in the same way.
    pub fn remedy(&self) -> Option<&'static str> {
        match self {
            Self::Packet(MqttError::TooLarge { max, .. }) if *max != MQTT_CONTROL_BYTES_MAX => {
                Some("raise max_payload in the plan and restart the brokers, or let it send less")
            }
            Self::Packet(_) => Some("update its software, or try another version of MQTT"),
            Self::TakenOver => Some("give each program with this certificate a client id of its own"),
            Self::NotReading => Some("let it subscribe to less, or with QoS 0"),
            Self::Refused(refusal) => match refusal.code {
                Code::NotAuthorized => Some("change its topic or its will, or add a rule that allows it"),
                Code::QuotaExceeded => Some("raise this limit, or let it send less"),
                // These are states of the broker, which has its own warnings.
                Code::ServerUnavailable | Code::ShuttingDown | Code::AdministrativeAction | Code::Unspecified => None,
                _ => Some("change this setting of the device"),
            },
            Self::Disconnected => None,
        }
    }

    pub(super) fn refused(code: Code, text: impl Into<String>) -> Self {
        Self::Refused(Refusal { code, text: text.into() })
    }

    /// Returns the reason code for the client, if it gets one.
    pub(super) const fn code(&self) -> Option<Code> {
        match self {
            Self::Packet(error) => Some(error.code()),
            Self::Refused(refusal) => Some(refusal.code),
            Self::Disconnected => None,
            Self::TakenOver => Some(Code::SessionTakenOver),
            Self::NotReading => Some(Code::QuotaExceeded),
        }
    }
}

/// Reason code and text of a refusal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    pub(super) code: Code,
    pub(super) text: String,
}

/// Effect of a closed connection on its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DisconnectKind {
    /// The session follows the options of its `CONNECT`: it is parked if it is persistent, and a will is published
    /// after its delay.
    Lost,
    /// The broker cannot keep the session. A will is published at once.
    Shutdown,
    /// The agent is no longer admitted. The session ends without its will.
    Banned,
}

/// Returns the reason code for a catalogued reason.
pub(super) const fn code_of(reason: Deny) -> Code {
    match reason {
        Deny::NoDestination | Deny::MalformedName => Code::TopicNameInvalid,
        Deny::Limit | Deny::Rate | Deny::Memory | Deny::Congested => Code::QuotaExceeded,
        Deny::HeadersTooLarge | Deny::PayloadTooLarge | Deny::ReservedProperty => Code::ImplementationSpecific,
        Deny::Unreachable | Deny::NoKey => Code::Unspecified,
        Deny::ShuttingDown => Code::ShuttingDown,
        Deny::Disconnected => Code::AdministrativeAction,
        Deny::SealedElsewhere => Code::UseAnotherServer,
        _ => Code::NotAuthorized,
    }
}

/// Maps a reason code to one that is valid in `CONNACK`.
pub(super) const fn for_connack(code: Code) -> Code {
    match code {
        Code::ShuttingDown | Code::KeepAliveTimeout | Code::SessionTakenOver | Code::AdministrativeAction => {
            Code::ServerUnavailable
        }
        code => code,
    }
}

/// Maps a reason code to one that is valid in `DISCONNECT`.
pub(super) const fn for_disconnect(code: Code) -> Code {
    if matches!(code, Code::ServerUnavailable) { Code::ServerBusy } else { code }
}

/// Maps a reason code to one that is valid in `PUBACK` and `PUBREC`.
pub(super) const fn for_publish(code: Code) -> Code {
    match code {
        Code::NotAuthorized | Code::TopicNameInvalid | Code::QuotaExceeded | Code::ImplementationSpecific => code,
        _ => Code::Unspecified,
    }
}

/// Maps a reason code to one that is valid in `SUBACK`.
pub(super) const fn for_subscribe(code: Code) -> Code {
    if matches!(code, Code::TopicNameInvalid) { Code::TopicFilterInvalid } else { for_publish(code) }
}
