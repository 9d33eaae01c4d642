//! Encodes the messages that are queued for stored MQTT sessions. It also marks the directly routed (*live*) copy of
//! such a message, so that sessions which receive the message from the store ignore that copy.
//!
//! The encoding is stored on disk, and sent between stores. All numbers are big-endian.

use bytes::{Buf as _, BufMut as _};

/// Header of a live copy that some MQTT sessions must ignore, because they get the message from a session store.
pub const QUEUED_HEADER: &str = "Glocal-Mqtt-Queued";

/// First line of a header block.
const VERSION_LINE: &[u8] = b"NATS/1.0\r\n";

// Bits in the flags byte of an encoded message.
const QOS_MASK: u8 = 0b11;
const WILL: u8 = 1 << 2;
const GREETING: u8 = 1 << 3;
const RETAINED: u8 = 1 << 4;
const MARKED: u8 = 1 << 5;

/// Highest QoS of MQTT.
const QOS_MAX: u8 = 2;

/// Connection that has retained a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Writer {
    /// Hash of the connection's agent and client id.
    pub client: u64,
    /// Number that distinguishes this connection from the client's other connections.
    pub connection: u32,
    /// Age of the connection at the publish. Unlike a timestamp, an age needs no common clock.
    pub age_ms: u64,
}

impl Writer {
    /// Size of the encoding.
    const BYTES: usize = 2 * size_of::<u64>() + size_of::<u32>();

    fn encode_into(self, out: &mut Vec<u8>) {
        out.put_u64(self.client);
        out.put_u32(self.connection);
        out.put_u64(self.age_ms);
    }

    fn take(rest: &mut &[u8]) -> Option<Self> {
        let client = rest.try_get_u64().ok()?;
        let connection = rest.try_get_u32().ok()?;
        Some(Self { client, connection, age_ms: rest.try_get_u64().ok()? })
    }
}

/// Message for MQTT sessions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Message<'m> {
    /// QoS of the publish.
    pub qos: u8,
    /// True for a will.
    pub is_will: bool,
    /// True for the first messages of a connection. They announce a device, so a slow link does not drop them.
    pub is_greeting: bool,
    /// Present if the message is retained.
    pub writer: Option<Writer>,
    /// [`Mark::id`] of its live copy, or 0.
    pub id: u64,
    /// An encoded [`crate::access::identity::Credential`] of the publisher, or empty for a store.
    pub author: &'m [u8],
    /// Raw name.
    pub name: &'m str,
    /// Reply subject, or empty.
    pub reply: &'m [u8],
    /// Header block, or empty.
    pub headers: &'m [u8],
    /// Payload.
    pub payload: &'m [u8],
}

impl<'m> Message<'m> {
    /// Returns the encoding: a byte of flags, the optional writer and id, four parts with length prefixes, and the
    /// payload.
    pub fn encode(&self) -> Vec<u8> {
        let parts = [self.author, self.name.as_bytes(), self.reply, self.headers];
        let writer_bytes = if self.writer.is_some() { Writer::BYTES } else { 0 };
        let id_bytes = if self.id == 0 { 0 } else { size_of::<u64>() };
        let part_bytes: usize = parts.iter().map(|part| size_of::<u16>() + part.len()).sum();
        let mut out = Vec::with_capacity(1 + writer_bytes + id_bytes + part_bytes + self.payload.len());

        out.put_u8(self.flags());
        if let Some(writer) = self.writer {
            writer.encode_into(&mut out);
        }
        if self.id != 0 {
            out.put_u64(self.id);
        }
        for part in parts {
            // The limits of names and headers are below 64 KiB.
            out.put_u16(u16::try_from(part.len()).unwrap_or(u16::MAX));
            out.put_slice(part);
        }
        out.put_slice(self.payload);
        out
    }

    /// Returns the first byte of the encoding.
    fn flags(&self) -> u8 {
        let flag = |is_set: bool, bit: u8| if is_set { bit } else { 0 };
        self.qos
            | flag(self.is_will, WILL)
            | flag(self.is_greeting, GREETING)
            | flag(self.id != 0, MARKED)
            | flag(self.writer.is_some(), RETAINED)
    }

    /// Reverses [`Self::encode`]. Returns `None` for malformed input.
    #[must_use]
    pub fn decode(mut rest: &'m [u8]) -> Option<Self> {
        let flags = rest.try_get_u8().ok()?;
        let qos = flags & QOS_MASK;
        if qos > QOS_MAX {
            return None;
        }
        let writer = if flags & RETAINED == 0 { None } else { Some(Writer::take(&mut rest)?) };
        let id = if flags & MARKED == 0 { 0 } else { rest.try_get_u64().ok()? };
        let mut part = || {
            let length = rest.try_get_u16().ok()?;
            rest.split_off(..usize::from(length))
        };
        let author = part()?;
        let name = std::str::from_utf8(part()?).ok()?;
        let reply = part()?;
        let headers = part()?;
        let is_will = flags & WILL != 0;
        let is_greeting = flags & GREETING != 0;
        Some(Self { qos, is_will, is_greeting, writer, id, author, name, reply, headers, payload: rest })
    }
}

/// MQTT sessions that get a message from the session store, and so ignore its live copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum StoredReceivers {
    /// No session.
    #[default]
    None,
    /// Persistent sessions with a subscription of QoS 1 or 2.
    Persistent,
    /// All sessions that are registered at the store.
    All,
}

/// Mark on a live copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    /// Sessions that must ignore the copy.
    pub receivers: StoredReceivers,
    /// Session of the publisher, or 0 for a store. It voids the mark if a subscriber republishes the same headers.
    pub session: u64,
    /// Id that the live copy shares with the queued copy, or 0.
    pub id: u64,
}

/// Returns a header block whose last header is the mark. Its value is `a` for all sessions or `p` for persistent ones,
/// followed by `<session>.<id>` in hex digits.
#[must_use]
pub fn marked(block: &[u8], Mark { receivers, session, id }: Mark) -> Vec<u8> {
    let letter = if receivers == StoredReceivers::All { 'a' } else { 'p' };
    with_last_header(block, format_args!("{QUEUED_HEADER}: {letter}{session:x}.{id:x}"))
}

pub(super) fn with_last_header(block: &[u8], line: std::fmt::Arguments<'_>) -> Vec<u8> {
    let start = block.strip_suffix(b"\r\n").unwrap_or(VERSION_LINE);
    [start, format!("{line}\r\n\r\n").as_bytes()].concat()
}

/// Reverses [`with_last_header`].
pub(super) fn without_last_header(block: &[u8]) -> Option<Vec<u8>> {
    let start = block.get(..last_line_offset(block.strip_suffix(b"\r\n\r\n")?)?)?;
    Some(if start == VERSION_LINE { Vec::new() } else { [start, b"\r\n"].concat() })
}

/// Returns the value of the last header of a block, if it has this name.
#[inline]
pub(super) fn last_header<'b>(block: &'b [u8], name: &str) -> Option<&'b [u8]> {
    let lines = block.strip_suffix(b"\r\n\r\n")?;
    lines.get(last_line_offset(lines)?..)?.strip_prefix(name.as_bytes())?.strip_prefix(b": ")
}

/// Returns the mark of a live copy.
#[inline]
#[must_use]
pub fn mark_of(block: &[u8]) -> Option<Mark> {
    let (letter, numbers) = last_header(block, QUEUED_HEADER)?.split_first()?;
    let (session, id) = std::str::from_utf8(numbers).ok()?.split_once('.')?;
    let receivers = if *letter == b'a' { StoredReceivers::All } else { StoredReceivers::Persistent };
    Some(Mark { receivers, session: u64::from_str_radix(session, 16).ok()?, id: u64::from_str_radix(id, 16).ok()? })
}

/// Returns the offset of the mark in a header block that has one.
#[must_use]
pub fn mark_offset(block: &[u8]) -> Option<usize> {
    mark_of(block)?;
    last_line_offset(block.strip_suffix(b"\r\n\r\n")?)
}

#[inline]
fn last_line_offset(lines: &[u8]) -> Option<usize> {
    Some(memchr::memrchr(b'\n', lines)? + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_returns_unchanged_and_a_cut_one_is_refused() {
        let writer = Some(Writer { client: 1, connection: 2, age_ms: 3 });
        let plain = Message { qos: 2, author: b"A", name: "a.b", reply: b"r", headers: b"h", ..Message::default() };
        for message in [plain, Message { writer, id: 9, is_will: true, is_greeting: true, payload: b"42", ..plain }] {
            let encoded = message.encode();
            assert_eq!((Message::decode(&encoded), encoded.capacity()), (Some(message), encoded.len()));
            assert!((0..encoded.len() - message.payload.len()).all(|end| Message::decode(&encoded[..end]).is_none()));
        }
    }

    #[test]
    fn only_the_last_header_is_a_mark() {
        let first = Mark { receivers: StoredReceivers::All, session: 0xab, id: 0xc };
        let second = Mark { receivers: StoredReceivers::Persistent, session: 7, id: 0 };
        let once = marked(b"", first);
        assert_eq!(once, b"NATS/1.0\r\nGlocal-Mqtt-Queued: aab.c\r\n\r\n");
        assert_eq!([mark_of(&once), mark_of(&marked(&once, second))], [Some(first), Some(second)]);
        assert_eq!(mark_of(b"NATS/1.0\r\nGlocal-Mqtt-Queued: a1.2\r\nA: b\r\n\r\n"), None);
        assert_eq!(mark_of(b""), None);
        assert_eq!([mark_offset(&once), mark_offset(b"NATS/1.0\r\nA: b\r\n\r\n")], [Some(10), None]);
    }
}
