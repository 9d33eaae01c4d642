//! Encodes the errors that NATS clients receive as `-ERR`.
//!
//! Clients react to the text. nats-py closes permanently on any text without "permissions violation", except "stale
//! connection", after which it reconnects. The refusal of a single operation therefore begins with "Permissions
//! Violation" and has its reason after a colon. The exceptions are "Invalid Subject" and "Invalid Publish Subject", for
//! malformed subjects.

use bytes::BytesMut;
use glocal_core::limits::{QUALIFIED_BYTES_MAX, TEXT_BYTES_MAX};

/// Errors that the broker sends as `-ERR`, with the texts that NATS clients recognise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Refusal<'a> {
    /// A publish is refused; the session stays open.
    Publish {
        /// Subject from the client.
        subject: &'a [u8],
        /// Reason; may be empty.
        reason: &'a str,
    },
    /// A subscription is refused; the session stays open.
    Subscription {
        /// Filter from the client.
        subject: &'a [u8],
        /// Queue group; empty if there is none.
        queue: &'a [u8],
        /// Reason; may be empty.
        reason: &'a str,
    },
    /// A filter is malformed; the session stays open.
    InvalidSubject,
    /// A subject is malformed; the session stays open.
    InvalidPublishSubject,
    /// The certificate does not permit a session.
    AuthorizationViolation,
    /// Another broker must serve the tenant. Clients give up after repeated errors about authorization, but not after
    /// this one.
    ServedElsewhere,
    /// CONNECT did not arrive in time.
    AuthenticationTimeout,
    /// The certificate or its permission has expired.
    AuthenticationExpired,
    /// The certificate or its permission has been revoked.
    AuthenticationRevoked,
    /// The node has reached its maximum number of sessions.
    TooManyConnections,
    /// The tenant has reached its maximum number of sessions.
    TooManyTenantConnections,
    /// The tenant has no memory left for a message.
    InsufficientResources,
    /// A message is too large.
    PayloadTooLarge,
    /// A line is too long.
    ControlLineTooLong,
    /// The operation is unknown.
    UnknownOperation,
    /// An operation has invalid arguments.
    ParserError,
    /// The client did not respond to PING. Clients reconnect after this error.
    StaleConnection,
    /// The client does not read its messages fast enough.
    SlowConsumer,
    /// CONNECT requests an unknown protocol version.
    InvalidClientProtocol,
    /// CONNECT requests no-responders messages without headers.
    NoRespondersWithoutHeaders,
    /// HPUB from a client that did not announce support for headers.
    HeadersNotSupported,
    /// The client sent unencrypted bytes instead of a TLS handshake.
    TlsRequired,
}

impl Refusal<'_> {
    /// Returns true if the session closes after this error.
    pub const fn closes(&self) -> bool {
        !matches!(
            self,
            Self::Publish { .. } | Self::Subscription { .. } | Self::InvalidSubject | Self::InvalidPublishSubject
        )
    }

    /// Appends the `-ERR` line. Names are escaped and truncated, so that they cannot terminate their quotes or the
    /// line.
    pub fn encode_into(&self, out: &mut BytesMut) {
        out.extend_from_slice(b"-ERR '");
        out.extend_from_slice(self.text().as_bytes());
        match self {
            Self::Publish { subject, reason } => {
                quoted_into(out, subject);
                reason_into(out, reason);
            }
            Self::Subscription { subject, queue, reason } => {
                quoted_into(out, subject);
                if !queue.is_empty() {
                    out.extend_from_slice(b" using queue ");
                    quoted_into(out, queue);
                }
                reason_into(out, reason);
            }
            _ => {}
        }
        out.extend_from_slice(b"'\r\n");
    }

    /// Returns the text before the first name.
    pub const fn text(&self) -> &'static str {
        match self {
            Self::Publish { .. } => "Permissions Violation for Publish to ",
            Self::Subscription { .. } => "Permissions Violation for Subscription to ",
            Self::InvalidSubject => "Invalid Subject",
            Self::InvalidPublishSubject => "Invalid Publish Subject",
            Self::AuthorizationViolation => "Authorization Violation",
            Self::ServedElsewhere => "this broker only relays the sealed tenant; connect to one of its members",
            Self::AuthenticationTimeout => "Authentication Timeout",
            Self::AuthenticationExpired => "User Authentication Expired",
            Self::AuthenticationRevoked => "User Authentication Revoked",
            Self::TooManyConnections => "maximum connections exceeded",
            Self::TooManyTenantConnections => "maximum account active connections exceeded",
            Self::InsufficientResources => "Insufficient Resources",
            Self::PayloadTooLarge => "Maximum Payload Violation",
            Self::ControlLineTooLong => "maximum control line exceeded",
            Self::UnknownOperation => "Unknown Protocol Operation",
            Self::ParserError => "Parser Error",
            Self::StaleConnection => "Stale Connection",
            Self::SlowConsumer => "Slow Consumer",
            Self::InvalidClientProtocol => "invalid client protocol",
            Self::NoRespondersWithoutHeaders => "no responders requires headers support",
            Self::HeadersNotSupported => "message headers not supported",
            Self::TlsRequired => "Secure Connection - TLS Required",
        }
    }
}

fn reason_into(out: &mut BytesMut, reason: &str) {
    if !reason.is_empty() {
        out.extend_from_slice(b": ");
        escaped_into(out, reason.as_bytes(), TEXT_BYTES_MAX, b'\'');
    }
}

fn quoted_into(out: &mut BytesMut, name: &[u8]) {
    out.extend_from_slice(b"\"");
    escaped_into(out, name, QUALIFIED_BYTES_MAX, b'"');
    out.extend_from_slice(b"\"");
}

/// Appends at most `max` bytes of `text`. The quote and the backslash get a backslash. Control characters and invalid
/// UTF-8 become `\x` and two digits.
fn escaped_into(out: &mut BytesMut, text: &[u8], max: usize, quote: u8) {
    // If truncation splits a character, its remaining bytes are invalid UTF-8 and are escaped below.
    let truncated = text.get(..max).unwrap_or(text);
    for chunk in truncated.utf8_chunks() {
        for byte in chunk.valid().bytes() {
            match byte {
                _ if byte == quote || byte == b'\\' => out.extend_from_slice(&[b'\\', byte]),
                _ if byte.is_ascii_control() => hex_into(out, byte),
                _ => out.extend_from_slice(&[byte]),
            }
        }
        for byte in chunk.invalid() {
            hex_into(out, *byte);
        }
    }
}

fn hex_into(out: &mut BytesMut, byte: u8) {
    let digit = |nibble: u8| char::from_digit(u32::from(nibble), 16).map_or(b'?', |digit| digit as u8);
    out.extend_from_slice(&[b'\\', b'x', digit(byte >> 4), digit(byte & 0xf)]);
}
