//! Encoding and decoding of the protocols.

use anyhow::{Result, anyhow, bail, ensure};
use bytes::BytesMut;
use clap::ValueEnum;
use glocal_core::name::Class;
use glocal_wire::control::{Control, Hello, PROTOCOL_VERSION, Ping, Pong, Subscribe};
use glocal_wire::data::{DataHead, DataKind};
use glocal_wire::frame::{FrameLimits, Next, next_frame};
use glocal_wire::nats::HEADER_VERSION;
use glocal_wire::nats::client::{
    ClientLimits, ServerNext, ServerOp, encode_hpub_into, encode_pub_into, encode_sub_into, next_server_op,
};

mod mqtt;

/// Maximum payload that is accepted, in bytes.
const PAYLOAD_BYTES_MAX: u32 = 8 * 1024 * 1024;
pub(crate) const NATS_LIMITS: ClientLimits =
    ClientLimits { line_bytes_max: 64 * 1024, payload_bytes_max: 8 * 1024 * 1024 };
pub(crate) const NATS_CONNECT: &[u8] =
    b"CONNECT {\"verbose\":false,\"pedantic\":false,\"echo\":true,\"headers\":true,\"no_responders\":false,\"protocol\":1}\r\n";

/// Protocol of a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Protocol {
    /// The native protocol of this broker, over TLS/TCP.
    Native,
    /// The NATS protocol.
    Nats,
    /// MQTT 3.1.1 with quality of service 0. It has no reply subjects, so the responder must know the subject.
    Mqtt,
    /// Only native publishes, for the relay. There is no greeting and no subscription.
    Bare,
}

/// Event from a broker.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Seen<'a> {
    /// Answer to the client's greeting, with the prefix of reply subjects if there is one.
    Welcome(String),
    /// A subscription is active, and all earlier messages have been sent.
    Confirmed,
    /// A message with its payload.
    Message(&'a [u8]),
    /// Ping from the broker, with the answer to send.
    Ping(Vec<u8>),
    /// Nothing of interest.
    Other,
}

impl Protocol {
    /// Returns the protocol's name in options and results.
    pub(crate) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// Returns the protocol's ALPN names.
    pub(crate) const fn alpn(self) -> &'static [&'static [u8]] {
        match self {
            Self::Native => &[b"glocal/1"],
            Self::Nats | Self::Mqtt | Self::Bare => &[],
        }
    }

    /// Returns true if the server first sends a line in clear text, before TLS.
    pub(crate) const fn greets_in_clear(self) -> bool {
        matches!(self, Self::Nats)
    }

    /// Returns true if there is a broker, and false for the relay.
    pub(crate) const fn has_sessions(self) -> bool {
        !matches!(self, Self::Bare)
    }

    /// Returns the client's greeting. The broker answers with [`Seen::Welcome`].
    pub(crate) fn opening(self) -> Result<Vec<u8>> {
        match self {
            Self::Native => control(
                &Hello {
                    versions: vec![PROTOCOL_VERSION],
                    features: 0,
                    client: "raw-load".to_owned(),
                    default_class: Class::Live.code(),
                    echo: true,
                }
                .into(),
            ),
            Self::Nats => Ok([NATS_CONNECT, b"PING\r\n"].concat()),
            Self::Mqtt => mqtt::connect(),
            Self::Bare => Ok(Vec::new()),
        }
    }

    /// Returns a subscription. The broker answers with [`Seen::Confirmed`]. With `answers`, it is for replies at this
    /// broker only.
    pub(crate) fn subscribe(self, name: &str, sid: u32, answers: bool) -> Result<Vec<u8>> {
        match self {
            Self::Native => {
                let mut bytes =
                    control(&Subscribe { sid, filter: name.to_owned(), queue: None, local_only: answers }.into())?;
                bytes.extend(control(&Ping { token: 1 }.into())?);
                Ok(bytes)
            }
            Self::Nats => {
                let mut out = BytesMut::new();
                encode_sub_into(&mut out, name.as_bytes(), b"", sid.to_string().as_bytes())
                    .map_err(|error| anyhow!("{error}"))?;
                out.extend_from_slice(b"PING\r\n");
                Ok(out.to_vec())
            }
            Self::Mqtt => mqtt::subscribe(name),
            Self::Bare => Ok(Vec::new()),
        }
    }

    /// Returns one publish.
    pub(crate) fn message(self, name: &str, reply: &[u8], payload: &[u8]) -> Result<Vec<u8>> {
        let mut out = BytesMut::new();
        match self {
            Self::Native | Self::Bare => DataHead::new(DataKind::Publish, Some(Class::Live))
                .encode_into(&mut out, &[], name.as_bytes(), reply, &[], payload)
                .map_err(|error| anyhow!("{error}"))?,
            Self::Nats => {
                encode_pub_into(&mut out, name.as_bytes(), reply, payload).map_err(|error| anyhow!("{error}"))?;
            }
            Self::Mqtt => return mqtt::publish(name, payload),
        }
        Ok(out.to_vec())
    }

    /// Returns one publish with these lines in its header block.
    pub(crate) fn message_with_headers(self, name: &str, lines: &[u8], payload: &[u8]) -> Result<Vec<u8>> {
        ensure!(self == Self::Nats, "--bulk and --traced need --protocol nats");
        let headers = [HEADER_VERSION, b"\r\n", lines, b"\r\n"].concat();
        let mut out = BytesMut::new();
        encode_hpub_into(&mut out, name.as_bytes(), b"", &headers, payload).map_err(|error| anyhow!("{error}"))?;
        Ok(out.to_vec())
    }

    /// Returns true if a message begins with these bytes, and false if they are too few to decide.
    pub(crate) fn is_message(self, bytes: &[u8]) -> bool {
        match self {
            Self::Native => bytes.get(4) == Some(&DataKind::Deliver.code()),
            Self::Bare => bytes.get(4) == Some(&DataKind::Publish.code()),
            Self::Nats => matches!(bytes.first(), Some(b'M' | b'H')),
            Self::Mqtt => mqtt::is_publish(bytes),
        }
    }

    /// Returns the first event in `bytes` and its length, or `None` if it is incomplete.
    pub(crate) fn next(self, bytes: &[u8]) -> Result<Option<(Seen<'_>, usize)>> {
        match self {
            Self::Native | Self::Bare => next_native(bytes),
            Self::Nats => next_nats(bytes),
            Self::Mqtt => mqtt::next(bytes),
        }
    }
}

fn control(body: &Control) -> Result<Vec<u8>> {
    let mut out = BytesMut::new();
    body.encode_into(&mut out).map_err(|error| anyhow!("{error}"))?;
    Ok(out.to_vec())
}

fn next_native(bytes: &[u8]) -> Result<Option<(Seen<'_>, usize)>> {
    let limits = FrameLimits::open(PAYLOAD_BYTES_MAX);
    let (kind, body, length) = match next_frame(bytes, &limits).map_err(|error| anyhow!("{error}"))? {
        Next::Need(_) => return Ok(None),
        Next::Data { frame, frame_bytes } => return Ok(Some((Seen::Message(frame.payload), frame_bytes))),
        Next::Control { kind, body, frame_bytes } => (kind, body, frame_bytes),
    };
    let seen = match Control::decode(kind, body, limits.control_bytes_max).map_err(|error| anyhow!("{error}"))? {
        Some(Control::Welcome(welcome)) => Seen::Welcome(welcome.inbox),
        Some(Control::Pong(_)) => Seen::Confirmed,
        Some(Control::Ping(ping)) => Seen::Ping(control(&Pong { token: ping.token }.into())?),
        Some(Control::Denied(denied)) => bail!("denied: {}: {}", denied.code, denied.text),
        Some(Control::Goodbye(goodbye)) => bail!("the broker says goodbye: {}: {}", goodbye.code, goodbye.text),
        Some(Control::Error(error)) => bail!("refused: {}: {}", error.code, error.text),
        _ => Seen::Other,
    };
    Ok(Some((seen, length)))
}

fn next_nats(bytes: &[u8]) -> Result<Option<(Seen<'_>, usize)>> {
    if bytes.is_empty() {
        return Ok(None);
    }
    let ServerNext::Op { op, bytes } = next_server_op(bytes, &NATS_LIMITS).map_err(|error| anyhow!("{error}"))? else {
        return Ok(None);
    };
    let seen = match op {
        ServerOp::Msg { payload, .. } => Seen::Message(payload),
        ServerOp::Pong => Seen::Confirmed,
        ServerOp::Ping => Seen::Ping(b"PONG\r\n".to_vec()),
        ServerOp::Err(text) => bail!("refused: {}", String::from_utf8_lossy(text)),
        ServerOp::Info(_) | ServerOp::Ok => Seen::Other,
    };
    Ok(Some((seen, bytes)))
}

/// Returns a reply subject that no other client of this program uses.
pub(crate) fn answers(inbox: &str) -> Result<String> {
    ensure!(inbox.is_empty() || inbox.ends_with('.'), "'{inbox}' is no prefix");
    let prefix = if inbox.is_empty() { "_INBOX.load." } else { inbox };
    Ok(format!("{prefix}{}.1", std::process::id()))
}
