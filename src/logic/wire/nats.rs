//! The NATS text protocol between clients and servers.
//!
//! This module is the codec of the broker's NATS port. It follows the public documentation of the NATS client protocol.
//! In cases that the documentation does not cover, it accepts the same input as common servers. [`next_op`] decodes the
//! next operation in a receive buffer. [`ConnectOptions`] decodes the JSON of CONNECT. [`ServerInfo`], [`Refusal`] and
//! the `encode_…` functions encode responses. [`client`] is the client's side, for tests and load generators.
//!
//! Names and sizes are checked before more bytes are requested. Operations borrow from the buffer, and no memory is
//! allocated for bytes that have not arrived. The result does not depend on the fragmentation of the input. No argument
//! can inject another line into the output. Callers check subjects and permissions. Payloads are never examined.

use crate::limits::NATS_CONTROL_LINE_BYTES_MAX;

pub mod client;
mod connect;
mod encode;
mod error;
mod header;
mod info;
mod line;
mod refusal;

pub use connect::ConnectOptions;
pub use encode::{
    MsgTemplate, OK, PING, PONG, encode_msg_into, encode_msg_prefix_into, encode_no_responders_into,
    no_responders_headers_into,
};
pub use error::{NatsEncodeError, NatsError};
pub use header::{CLASS_HEADER, HEADER_VERSION, header_value};
pub use info::ServerInfo;
pub use line::PlainPub;
pub use refusal::Refusal;

use line::{Tokens, Undecoded};

/// Current limits of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NatsLimits {
    /// Maximum length of the arguments in one line, in bytes, without the operation's name and the line's end.
    pub control_line_bytes_max: usize,
    /// Maximum size of headers and payload together, in bytes. `None` before CONNECT: only CONNECT, PING and PONG are
    /// accepted then.
    pub payload_bytes_max: Option<usize>,
    /// True if the client announced support for headers in CONNECT. Otherwise HPUB is refused.
    pub headers: bool,
}

impl NatsLimits {
    /// Limits before CONNECT.
    pub const BEFORE_CONNECT: Self =
        Self { control_line_bytes_max: NATS_CONTROL_LINE_BYTES_MAX, payload_bytes_max: None, headers: false };

    /// Returns the limits after CONNECT.
    #[must_use]
    pub const fn open(max_payload: u32, headers: bool) -> Self {
        Self {
            control_line_bytes_max: NATS_CONTROL_LINE_BYTES_MAX,
            payload_bytes_max: Some(max_payload as usize),
            headers,
        }
    }
}

/// Operation of a client. Subjects, reply subjects and queue groups are not empty and contain no space or control
/// character. There are no other guarantees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op<'a> {
    /// CONNECT, with its JSON for [`ConnectOptions::parse`].
    Connect(&'a [u8]),
    /// PUB.
    Pub {
        /// Subject.
        subject: &'a [u8],
        /// Reply subject; empty if there is none.
        reply: &'a [u8],
        /// Payload.
        payload: &'a [u8],
    },
    /// HPUB.
    Hpub {
        /// Subject.
        subject: &'a [u8],
        /// Reply subject; empty if there is none.
        reply: &'a [u8],
        /// Header block, unchanged and unchecked. Empty if the client announced a length of 0, as nats.js does for a
        /// message without headers. Such a message is delivered as MSG.
        headers: &'a [u8],
        /// Payload.
        payload: &'a [u8],
    },
    /// SUB.
    Sub {
        /// Filter.
        subject: &'a [u8],
        /// Queue group; empty if there is none.
        queue: &'a [u8],
        /// Subscription id: opaque, repeated in MSG.
        sid: &'a [u8],
    },
    /// UNSUB.
    Unsub {
        /// Subscription id.
        sid: &'a [u8],
        /// Total number of deliveries after which the subscription is removed. `None` means immediately; 0 and invalid
        /// numbers are also decoded as `None`.
        max: Option<u64>,
    },
    /// PING.
    Ping,
    /// PONG.
    Pong,
}

/// First operation in a buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next<T> {
    /// The operation is incomplete. The buffer must have at least this many bytes.
    Need(usize),
    /// A complete operation.
    Op {
        /// Operation.
        op: T,
        /// Length of the operation. The caller must remove this many bytes from the buffer.
        bytes: usize,
    },
}

/// An operation with its length, or the reason that there is none yet.
type Decoded<T> = Result<(T, usize), Undecoded>;

impl<T> Next<T> {
    /// Converts the internal result. The whole fast path is inlined, so that a decoded publish is never copied.
    #[inline(always)]
    fn new(decoded: Decoded<T>) -> Result<Self, NatsError> {
        match decoded {
            Ok((op, bytes)) => Ok(Self::Op { op, bytes }),
            Err(Undecoded::Need(bytes)) => Ok(Self::Need(bytes)),
            Err(Undecoded::Refused(error)) => Err(error),
        }
    }
}

/// Returns the first operation of `buffer`. A fast path decodes publishes with a complete and plain line in one pass.
/// All other input takes the general path. Both end in `publish`.
///
/// # Errors
/// [`NatsError`] as soon as the received bytes are invalid. The session may continue if [`NatsError::skip_bytes`]
/// returns a length.
pub fn next_op<'a>(buffer: &'a [u8], limits: &NatsLimits) -> Result<Next<Op<'a>>, NatsError> {
    if let Some(max) = limits.payload_bytes_max
        && let Some((name, name_bytes)) = publish_name(buffer)
        && (name == Name::Pub || limits.headers)
        && let Some((tokens, line_bytes)) = line::plain(buffer, name_bytes, limits.control_line_bytes_max)
    {
        return Next::new(publish(name, buffer, &tokens, line_bytes, max));
    }
    Next::new(any_op(buffer, limits))
}

/// Names of the operations of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Name {
    Connect,
    Pub,
    Hpub,
    Sub,
    Unsub,
    Ping,
    Pong,
}

const NAMES: [(&[u8], Name); 7] = [
    (b"PUB", Name::Pub),
    (b"HPUB", Name::Hpub),
    (b"SUB", Name::Sub),
    (b"UNSUB", Name::Unsub),
    (b"PING", Name::Ping),
    (b"PONG", Name::Pong),
    (b"CONNECT", Name::Connect),
];

/// Returns the name and its length if the buffer begins with PUB or HPUB and a blank. Uses few comparisons.
#[inline]
fn publish_name(buffer: &[u8]) -> Option<(Name, usize)> {
    const LOWER_CASE_BITS: u32 = 0x2020_2020;
    const FIRST_THREE_BYTES: u32 = 0x00ff_ffff;
    const PUB: u32 = u32::from_le_bytes(*b"pub ") & FIRST_THREE_BYTES;
    const HPUB: u32 = u32::from_le_bytes(*b"hpub");

    let &[a, b, c, d] = buffer.first_chunk::<4>()?;
    // Setting these bits turns ASCII letters to lower case. It would also turn a zero into a space, so blanks are
    // tested in the original bytes.
    let folded = u32::from_le_bytes([a, b, c, d]) | LOWER_CASE_BITS;
    if folded & FIRST_THREE_BYTES == PUB && line::is_blank(d) {
        return Some((Name::Pub, "PUB".len()));
    }
    if folded == HPUB && line::is_blank(*buffer.get("HPUB".len())?) {
        return Some((Name::Hpub, "HPUB".len()));
    }
    None
}

/// General path for any operation, complete or not.
fn any_op<'a>(buffer: &'a [u8], limits: &NatsLimits) -> Decoded<Op<'a>> {
    let (name, name_bytes) = line::name(buffer, &NAMES)?;
    if let Name::Pub | Name::Hpub | Name::Sub | Name::Unsub = name {
        if limits.payload_bytes_max.is_none() {
            return Err(NatsError::BeforeConnect.into());
        }
        // `line::name` compares only the start, so `PUBLISH` would pass as `PUB`.
        if !line::is_blank(*buffer.get(name_bytes).ok_or(Undecoded::Need(name_bytes + 1))?) {
            return Err(NatsError::UnknownOperation.into());
        }
    }
    if name == Name::Hpub && !limits.headers {
        return Err(NatsError::HeadersNotSupported.into());
    }
    let (arguments, bytes) = line::find(buffer, name_bytes, limits.control_line_bytes_max)?;
    let tokens = || Tokens::split(arguments);
    let op = match name {
        Name::Ping => Op::Ping,
        Name::Pong => Op::Pong,
        Name::Connect => Op::Connect(line::trim(arguments)),
        Name::Sub => subscribe(&tokens(), bytes)?,
        Name::Unsub => unsubscribe(&tokens())?,
        Name::Pub | Name::Hpub => {
            return publish(name, buffer, &tokens(), bytes, limits.payload_bytes_max.unwrap_or_default());
        }
    };
    Ok((op, bytes))
}

/// Decodes a publish with a complete line. Checks the sizes first, then the message, then the subjects. After a refused
/// subject, the start of the next operation is therefore known.
#[inline(always)]
fn publish<'a>(name: Name, buffer: &'a [u8], tokens: &Tokens<'a>, line_bytes: usize, max: usize) -> Decoded<Op<'a>> {
    let text = if name == Name::Hpub { "HPUB" } else { "PUB" };
    let (subject, reply, header_size, size) = match (name, tokens.as_slice()) {
        (Name::Pub, &[subject, size]) => (subject, &b""[..], None, size),
        (Name::Pub, &[subject, reply, size]) => (subject, reply, None, size),
        (Name::Hpub, &[subject, header_size, size]) => (subject, &b""[..], Some(header_size), size),
        (Name::Hpub, &[subject, reply, header_size, size]) => (subject, reply, Some(header_size), size),
        _ => return Err(NatsError::BadArguments(text).into()),
    };
    let (headers, payload, bytes) = line::message(text, buffer, line_bytes, [header_size, Some(size)], max)?;
    // The flag avoids a second pass over the subjects in the common case.
    if tokens.has_control {
        check_argument("subject", subject, Name::Pub, bytes)?;
        check_argument("reply subject", reply, Name::Pub, bytes)?;
    }
    let op = match name {
        Name::Hpub => Op::Hpub { subject, reply, headers, payload },
        _ => Op::Pub { subject, reply, payload },
    };
    Ok((op, bytes))
}

fn subscribe<'a>(tokens: &Tokens<'a>, bytes: usize) -> Result<Op<'a>, NatsError> {
    let (subject, queue, sid) = match *tokens.as_slice() {
        [subject, sid] => (subject, &b""[..], sid),
        [subject, queue, sid] => (subject, queue, sid),
        _ => return Err(NatsError::BadArguments("SUB")),
    };
    // The id is repeated in each MSG, where a control character could end the line.
    if line::has_control(sid) {
        return Err(NatsError::BadArguments("SUB"));
    }
    check_argument("subject", subject, Name::Sub, bytes)?;
    check_argument("queue group", queue, Name::Sub, bytes)?;
    Ok(Op::Sub { subject, queue, sid })
}

fn unsubscribe<'a>(tokens: &Tokens<'a>) -> Result<Op<'a>, NatsError> {
    let (sid, max) = match *tokens.as_slice() {
        [sid] => (sid, None),
        [sid, max] => (sid, line::size(max)),
        _ => return Err(NatsError::BadArguments("UNSUB")),
    };
    Ok(Op::Unsub { sid, max: max.map(|max| max as u64).filter(|max| *max > 0) })
}

/// Refuses an argument with a control character. The operation is complete, so the caller can skip its bytes.
fn check_argument(part: &'static str, text: &[u8], operation: Name, skip_bytes: usize) -> Result<(), NatsError> {
    if line::has_control(text) {
        let publish = matches!(operation, Name::Pub | Name::Hpub);
        return Err(NatsError::BadSubject { part, publish, skip_bytes });
    }
    Ok(())
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod golden;
#[cfg(test)]
mod tests;
