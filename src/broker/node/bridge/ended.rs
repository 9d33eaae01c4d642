//! Reasons why a connection between two brokers ends or fails to come up, and their conversion from QUIC and handshake
//! errors.

use std::io;

use glocal_client::dial::Foreign;
use glocal_core::deny::Deny;
use glocal_core::limits::TEXT_BYTES_MAX;
use glocal_core::mesh::edge::EdgeKey;
use glocal_engine::bridge::handshake::{EDGE_MODE_CODE, HandshakeError};
use glocal_wire::control::{BridgeError, clip};

use crate::context::edges::status::Failure;
use crate::trust::{Side, deny_of_quic, deny_of_tls};

const OTHER_PROTOCOL: &str = "this port takes no bridges; dial the peer's bridge_port, not its quic_port";
pub(super) const NO_TUNNELS: &str =
    "this port takes no tunnels; dial the peer's single_port, or the enroll_port of a controller";

/// Reason why a bridge ended or never came up.
#[derive(Clone, Debug)]
pub(crate) struct Ended {
    pub(super) failure: Failure,
    pub(super) detail: String,
    /// Edge of the bridge, if the hellos were exchanged.
    pub(super) edge: Option<EdgeKey>,
    pub(super) cause: Cause,
}

/// Detailed cause of a [`Failure::Closed`], which the dialler and the tunnels need to distinguish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// This broker has closed the connection. A tunnel does so when its TCP stream ends.
    ClosedHere,
    /// The peer has closed the connection, because this broker's packets do not arrive.
    Unheard,
    Other,
}

impl Ended {
    /// Creates a reason. `detail` may quote the peer, so control characters are replaced, and long texts are truncated.
    pub(crate) fn new(failure: Failure, detail: impl ToString) -> Self {
        let detail = clip(detail.to_string().as_bytes(), TEXT_BYTES_MAX);
        Self { failure, detail: detail.replace(char::is_control, "\u{fffd}"), edge: None, cause: Cause::Other }
    }

    /// Returns true if packets have stopped arriving, in one direction or in both.
    pub(super) fn is_silence(&self) -> bool {
        matches!(self.failure, Failure::Silent | Failure::HalfDead) || self.cause == Cause::Unheard
    }

    /// Returns true if the reason does not show that the two ends can reach each other.
    pub(super) const fn lacks_packets(&self) -> bool {
        matches!(self.failure, Failure::Unreachable | Failure::Proxy | Failure::Silent | Failure::Closed)
    }
}

impl From<HandshakeError> for Ended {
    fn from(error: HandshakeError) -> Self {
        let failure = match error {
            HandshakeError::Mode { .. } => Failure::EdgeMode,
            HandshakeError::Version | HandshakeError::TooOld(_) => Failure::Version,
            _ => Failure::Handshake,
        };
        Self::new(failure, format!("{}: {error}", error.code()))
    }
}

/// Converts an error frame that the peer sent during the handshake.
pub(super) fn reported_by_peer(error: &BridgeError) -> Ended {
    if error.code == EDGE_MODE_CODE {
        Ended::new(Failure::EdgeMode, format!("{EDGE_MODE_CODE}: the peer says: {}", error.text))
    } else if error.code == Failure::Version.code() {
        Ended::new(Failure::Version, &error.text)
    } else {
        Ended::new(Failure::Handshake, &error.text)
    }
}

/// Converts the reason for which a certificate was refused.
pub(super) const fn failure_of(reason: Deny) -> Failure {
    match reason {
        Deny::CertUntrusted => Failure::WrongCa,
        Deny::CertExpired | Deny::CertNotYetValid => Failure::Expired,
        Deny::CertNodeName | Deny::ClientOnBridgePort | Deny::UnknownNode => Failure::WrongName,
        _ => Failure::Refused,
    }
}

/// Converts a connection error that occurred before the hello.
pub(super) fn refusal(error: &quinn::ConnectionError) -> Ended {
    use quinn::ConnectionError as E;
    let no_protocol = quinn::TransportErrorCode::crypto(rustls::AlertDescription::NoApplicationProtocol.into());
    match (deny_of_quic(error), error) {
        (Some((side, reason)), _) => of_certificate(side, reason),
        (None, E::LocallyClosed) => closed(error),
        (None, E::TimedOut | E::Reset | E::VersionMismatch) => Ended::new(Failure::Unreachable, error),
        (None, E::ApplicationClosed(close)) => {
            let text = String::from_utf8_lossy(&close.reason).into_owned();
            match Deny::ALL.iter().find(|reason| reason.code() == text) {
                Some(reason) => Ended::new(failure_of(*reason), format!("the peer refused us: {}", reason.template())),
                None => Ended::new(Failure::Closed, &text),
            }
        }
        (None, E::ConnectionClosed(close)) if close.error_code == no_protocol => {
            Ended::new(Failure::Unreachable, OTHER_PROTOCOL)
        }
        (None, E::ConnectionClosed(close)) => Ended::new(Failure::Refused, close),
        (None, E::TransportError(transport)) => Ended::new(Failure::Refused, transport),
        (None, other) => Ended::new(Failure::Unreachable, other),
    }
}

fn of_certificate(refusing: Side, reason: Deny) -> Ended {
    match (refusing, reason) {
        (Side::Local, Deny::UnknownNode) => {
            Ended::new(Failure::WrongName, "the address belongs to another broker than the edge's peer")
        }
        (Side::Local, _) => Ended::new(failure_of(reason), reason.template()),
        (Side::Peer, _) => {
            Ended::new(failure_of(reason), format!("the peer refused our certificate: {}", reason.template()))
        }
    }
}

/// Converts the error of a tunnel's TLS handshake.
pub(super) fn of_handshake(error: &io::Error) -> Ended {
    of_tls(error).unwrap_or_else(|| {
        let text = format!("the TLS handshake has failed ({error}); check the port, and ask if a firewall filters TLS");
        Ended::new(Failure::Unreachable, text)
    })
}

/// Converts the error that has ended a tunnel's stream. A dialler learns only here that its certificate was refused.
pub(super) fn of_stream(error: &io::Error) -> Ended {
    of_tls(error).unwrap_or_else(|| match error.kind() {
        io::ErrorKind::UnexpectedEof => {
            Ended::new(Failure::Closed, "the peer or a device on the way closed the tunnel")
        }
        _ => Ended::new(Failure::Closed, format!("the tunnel has ended: {error}")),
    })
}

fn of_tls(error: &io::Error) -> Option<Ended> {
    let error: &rustls::Error = error.get_ref()?.downcast_ref()?;
    if let Some(foreign) = Foreign::within(error) {
        return Some(Ended::new(Failure::Inspected, foreign));
    }
    if *error == rustls::Error::AlertReceived(rustls::AlertDescription::NoApplicationProtocol) {
        return Some(Ended::new(Failure::Unreachable, NO_TUNNELS));
    }
    deny_of_tls(error).map(|(side, reason)| of_certificate(side, reason))
}

/// Converts the error of a lost connection.
pub(super) fn closed(error: &quinn::ConnectionError) -> Ended {
    use quinn::ConnectionError as E;
    match error {
        E::ApplicationClosed(close) if close.reason == Failure::DuplicateNode.code().as_bytes() => {
            Ended::new(Failure::DuplicateNode, "the peer is connected to another broker with this name")
        }
        E::ApplicationClosed(close) if close.reason == Failure::EdgeMode.code().as_bytes() => {
            Ended::new(Failure::EdgeMode, "edge-mode: the other end has a different mode for this edge")
        }
        E::ApplicationClosed(close) if close.reason == Failure::Clock.code().as_bytes() => {
            Ended::new(Failure::Clock, "the clocks of the two ends differ by hours: correct the wrong clock")
        }
        E::ApplicationClosed(close) if close.reason == Failure::Closed.code().as_bytes() => {
            Ended::new(Failure::Closed, "closed by the peer")
        }
        E::ApplicationClosed(close) => {
            let text = format!("closed by the peer: {}", String::from_utf8_lossy(&close.reason));
            let cause = if close.reason == Failure::Silent.code().as_bytes() { Cause::Unheard } else { Cause::Other };
            Ended { cause, ..Ended::new(Failure::Closed, text) }
        }
        E::TimedOut => Ended::new(Failure::Silent, "the peer stopped answering"),
        E::LocallyClosed => Ended { cause: Cause::ClosedHere, ..Ended::new(Failure::Closed, "closed by this broker") },
        other => Ended::new(Failure::Closed, other),
    }
}

/// Replaces a stream's error with the close reason of its connection, which is more specific.
pub(super) fn refined(connection: &quinn::Connection, ended: Ended) -> Ended {
    match connection.close_reason() {
        Some(reason) if ended.failure == Failure::Closed => closed(&reason),
        _ => ended,
    }
}

/// Closes a connection, and sends the code of the failure to the peer.
pub(super) fn close(connection: &quinn::Connection, ended: &Ended) {
    connection.close(quinn::VarInt::from_u32(ended.failure as u32), ended.failure.code().as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_of_a_peer_forges_no_log_line() {
        let ended = Ended::new(Failure::Closed, format!("bye\nDENY READ 'x'\u{1b}[31m{}", "x".repeat(4096)));
        assert!(ended.detail.starts_with("bye\u{fffd}DENY READ 'x'\u{fffd}[31mxxx"), "{:?}", ended.detail);
        assert!(ended.detail.len() <= TEXT_BYTES_MAX + 4, "{}", ended.detail.len());
    }
}
