//! The client's side of the NATS protocol: it decodes a server's operations and encodes a client's.
//!
//! This module is for tests and load generators, which need a client independent of other projects. It has the
//! guarantees of [`super`], but accepts all sizes from a server up to one limit.

use bytes::BytesMut;

pub use super::Next as ServerNext;
use super::encode::{check_argument, decimal_into};
use super::line::{self, Tokens};
use super::{ConnectOptions, Decoded, NatsEncodeError, NatsError};

/// Limits for the input from a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientLimits {
    /// Maximum length of a line after its name, in bytes. INFO is the longest.
    pub line_bytes_max: usize,
    /// Maximum size of a message, in bytes.
    pub payload_bytes_max: usize,
}

/// Operation of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerOp<'a> {
    /// INFO, with its JSON.
    Info(&'a [u8]),
    /// `+OK`.
    Ok,
    /// `-ERR`, with its text without quotes.
    Err(&'a [u8]),
    /// PING.
    Ping,
    /// PONG.
    Pong,
    /// MSG or HMSG.
    Msg {
        /// Subject.
        subject: &'a [u8],
        /// Subscription id.
        sid: &'a [u8],
        /// Reply subject; empty if there is none.
        reply: &'a [u8],
        /// Header block; empty if there is none.
        headers: &'a [u8],
        /// Payload.
        payload: &'a [u8],
    },
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Name {
    Info,
    Ok,
    Err,
    Ping,
    Pong,
    Msg,
    Hmsg,
}

const NAMES: [(&[u8], Name); 7] = [
    (b"MSG ", Name::Msg),
    (b"HMSG ", Name::Hmsg),
    (b"PING", Name::Ping),
    (b"PONG", Name::Pong),
    (b"+OK", Name::Ok),
    (b"-ERR ", Name::Err),
    (b"INFO ", Name::Info),
];

/// Returns the first operation of `buffer`.
///
/// # Errors
/// [`NatsError`] as soon as the received bytes are invalid.
pub fn next_server_op<'a>(buffer: &'a [u8], limits: &ClientLimits) -> Result<ServerNext<ServerOp<'a>>, NatsError> {
    ServerNext::new(server_op(buffer, limits))
}

fn server_op<'a>(buffer: &'a [u8], limits: &ClientLimits) -> Decoded<ServerOp<'a>> {
    let (name, name_bytes) = line::name(buffer, &NAMES)?;
    let (arguments, bytes) = line::find(buffer, name_bytes, limits.line_bytes_max)?;
    let op = match name {
        Name::Info => ServerOp::Info(line::trim(arguments)),
        Name::Ok => ServerOp::Ok,
        Name::Err => ServerOp::Err(unquoted(line::trim(arguments))),
        Name::Ping => ServerOp::Ping,
        Name::Pong => ServerOp::Pong,
        Name::Msg | Name::Hmsg => return message(name, buffer, &Tokens::split(arguments), bytes, limits),
    };
    Ok((op, bytes))
}

/// Decodes a MSG or HMSG with a complete line.
#[inline]
fn message<'a>(
    name: Name,
    buffer: &'a [u8],
    tokens: &Tokens<'a>,
    line_bytes: usize,
    limits: &ClientLimits,
) -> Decoded<ServerOp<'a>> {
    // The reply subject is optional, so the number of arguments determines whether it is present.
    let (subject, sid, reply, header_size, size) = match (name, tokens.as_slice()) {
        (Name::Msg, &[subject, sid, size]) => (subject, sid, &b""[..], None, size),
        (Name::Msg, &[subject, sid, reply, size]) => (subject, sid, reply, None, size),
        (Name::Hmsg, &[subject, sid, header_size, size]) => (subject, sid, &b""[..], Some(header_size), size),
        (Name::Hmsg, &[subject, sid, reply, header_size, size]) => (subject, sid, reply, Some(header_size), size),
        _ => return Err(NatsError::BadArguments("MSG").into()),
    };
    let sizes = [header_size, Some(size)];
    let (headers, payload, bytes) = line::message("MSG", buffer, line_bytes, sizes, limits.payload_bytes_max)?;
    Ok((ServerOp::Msg { subject, sid, reply, headers, payload }, bytes))
}

fn unquoted(text: &[u8]) -> &[u8] {
    text.strip_prefix(b"'").and_then(|text| text.strip_suffix(b"'")).unwrap_or(text)
}

/// Appends CONNECT.
pub fn encode_connect_into(out: &mut BytesMut, options: &ConnectOptions) {
    // Serialisation cannot fail, because all fields are booleans, numbers or strings.
    let json = serde_json::to_string(options).unwrap_or_default();
    for part in ["CONNECT ", &json, "\r\n"] {
        out.extend_from_slice(part.as_bytes());
    }
}

/// Appends PUB. `reply` may be empty.
///
/// # Errors
/// [`NatsEncodeError::BadArgument`]. `out` is unchanged then.
pub fn encode_pub_into(
    out: &mut BytesMut,
    subject: &[u8],
    reply: &[u8],
    payload: &[u8],
) -> Result<(), NatsEncodeError> {
    publish_into(out, b"PUB", subject, reply, None, payload)
}

/// Appends HPUB, even if `headers` is empty. `reply` may be empty.
///
/// # Errors
/// [`NatsEncodeError::BadArgument`]. `out` is unchanged then.
pub fn encode_hpub_into(
    out: &mut BytesMut,
    subject: &[u8],
    reply: &[u8],
    headers: &[u8],
    payload: &[u8],
) -> Result<(), NatsEncodeError> {
    publish_into(out, b"HPUB", subject, reply, Some(headers), payload)
}

fn publish_into(
    out: &mut BytesMut,
    name: &[u8],
    subject: &[u8],
    reply: &[u8],
    headers: Option<&[u8]>,
    payload: &[u8],
) -> Result<(), NatsEncodeError> {
    arguments_into(out, name, &[("subject", subject), ("reply subject", reply)])?;
    if let Some(headers) = headers {
        out.extend_from_slice(b" ");
        decimal_into(out, headers.len());
    }
    let headers = headers.unwrap_or_default();
    out.extend_from_slice(b" ");
    // The last size counts the headers, too.
    decimal_into(out, headers.len() + payload.len());
    for part in [b"\r\n", headers, payload, b"\r\n"] {
        out.extend_from_slice(part);
    }
    Ok(())
}

/// Appends a name and its arguments. Only a reply subject and a queue group may be empty; they are left out then.
fn arguments_into(out: &mut BytesMut, name: &[u8], parts: &[(&'static str, &[u8])]) -> Result<(), NatsEncodeError> {
    let is_given = |(part, text): &&(&str, &[u8])| !text.is_empty() || matches!(*part, "subject" | "sid");
    // All arguments are checked before the first write, so that an error leaves `out` unchanged.
    for (part, text) in parts.iter().filter(is_given) {
        check_argument(part, text)?;
    }
    out.extend_from_slice(name);
    for (_, text) in parts.iter().filter(is_given) {
        out.extend_from_slice(b" ");
        out.extend_from_slice(text);
    }
    Ok(())
}

/// Appends SUB. `queue` may be empty.
///
/// # Errors
/// [`NatsEncodeError::BadArgument`]. `out` is unchanged then.
pub fn encode_sub_into(out: &mut BytesMut, subject: &[u8], queue: &[u8], sid: &[u8]) -> Result<(), NatsEncodeError> {
    arguments_into(out, b"SUB", &[("subject", subject), ("queue group", queue), ("sid", sid)])?;
    out.extend_from_slice(b"\r\n");
    Ok(())
}

/// Appends UNSUB. `max` is the total number of deliveries after which the subscription ends.
///
/// # Errors
/// [`NatsEncodeError::BadArgument`]. `out` is unchanged then.
pub fn encode_unsub_into(out: &mut BytesMut, sid: &[u8], max: Option<usize>) -> Result<(), NatsEncodeError> {
    arguments_into(out, b"UNSUB", &[("sid", sid)])?;
    if let Some(max) = max {
        out.extend_from_slice(b" ");
        decimal_into(out, max);
    }
    out.extend_from_slice(b"\r\n");
    Ok(())
}
