//! Parses the NATS operations in a read buffer, without copying payloads.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use glocal_core::limits::MAX_PAYLOAD_BYTES_CEILING;
use glocal_wire::nats::client::{ClientLimits, ServerNext, ServerOp, next_server_op};

use crate::limits::BENCH_NATS_LINE_BYTES;

const LIMITS: ClientLimits = ClientLimits {
    line_bytes_max: BENCH_NATS_LINE_BYTES,
    payload_bytes_max: MAX_PAYLOAD_BYTES_CEILING as usize + BENCH_NATS_LINE_BYTES,
};
const REFUSAL_PREFIX: &[u8] = b"Permissions Violation";

/// One message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// The payload.
    pub payload: Bytes,
    /// The reply subject; empty for none.
    pub reply: String,
    /// Last token of the subject if it is a number. Replies identify their request by it.
    pub number: Option<u64>,
    /// True if the message is a no-responders notice.
    pub is_no_responders: bool,
}

/// Operations of one read.
#[derive(Debug, Default)]
pub(crate) struct Operations {
    /// Messages by the number of their subscription, in order.
    pub(crate) batches: Vec<(usize, Vec<Item>)>,
    /// Permissions violations, after which the session stays open.
    pub(crate) refusals: Vec<String>,
    /// Other errors; the server closes after them.
    pub(crate) errors: Vec<String>,
    /// Number of PINGs that need a response.
    pub(crate) pings: usize,
    /// Number of PONGs.
    pub(crate) pongs: usize,
    /// Minimum number of bytes that the next operation still lacks.
    pub(crate) missing: usize,
}

/// Message with its payload still in the read buffer.
struct BufferedMessage {
    sid: usize,
    payload: Range<usize>,
    item: Item,
}

/// Removes every complete operation from `buffer`.
pub(crate) fn take_operations(buffer: &mut BytesMut) -> anyhow::Result<Operations> {
    let mut read = Operations::default();
    let mut found: Vec<BufferedMessage> = Vec::new();
    let mut used = 0;
    read.missing = loop {
        let rest = buffer.get(used..).unwrap_or_default();
        let next = next_server_op(rest, &LIMITS).map_err(|error| anyhow::anyhow!("not NATS: {error}"))?;
        let (op, bytes) = match next {
            ServerNext::Need(bytes) => break bytes.saturating_sub(rest.len()),
            ServerNext::Op { op, bytes } => (op, bytes),
        };
        used += bytes;
        match op {
            ServerOp::Ping => read.pings += 1,
            ServerOp::Pong => read.pongs += 1,
            ServerOp::Info(_) | ServerOp::Ok => {}
            ServerOp::Err(text) => {
                let list = if text.starts_with(REFUSAL_PREFIX) { &mut read.refusals } else { &mut read.errors };
                list.push(String::from_utf8_lossy(text).into_owned());
            }
            ServerOp::Msg { subject, sid, reply, headers, payload } => {
                // The payload is the last part of the operation, before the final CR LF.
                let end = used - b"\r\n".len();
                let Some(sid) = decimal(sid).and_then(|sid| usize::try_from(sid).ok()) else { continue };
                found.push(BufferedMessage {
                    sid,
                    payload: end - payload.len()..end,
                    item: Item {
                        payload: Bytes::new(),
                        reply: String::from_utf8_lossy(reply).into_owned(),
                        number: subject.rsplit(|byte| *byte == b'.').next().and_then(decimal),
                        is_no_responders: payload.is_empty() && headers.starts_with(b"NATS/1.0 503"),
                    },
                });
            }
        }
    };
    // Split the parsed bytes off once, so that all payloads share that allocation.
    let taken = buffer.split_to(used).freeze();
    for BufferedMessage { sid, payload, item } in found {
        let item = Item { payload: taken.slice(payload), ..item };
        match read.batches.iter_mut().find(|(known, _)| *known == sid) {
            Some((_, items)) => items.push(item),
            None => read.batches.push((sid, vec![item])),
        }
    }
    Ok(read)
}

fn decimal(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_is_split_into_operations_and_the_rest_stays() {
        let bytes = b"PING\r\nMSG a.b 1 3\r\none\r\n-ERR 'Permissions Violation for Publish to \"x\"'\r\nMSG _INBOX.q.7 0 0\r\n\r\n\
            HMSG _INBOX.q.8 0 16 16\r\nNATS/1.0 503\r\n\r\n\r\nMSG a.b 1 r.s 3\r\ntwo\r\nPONG\r\n-ERR 'Slow Consumer'\r\nMSG a.b 1 4\r\nth";
        let mut buffer = BytesMut::from(&bytes[..]);
        let read = take_operations(&mut buffer).unwrap();
        assert_eq!((read.pings, read.pongs, read.missing), (1, 1, 4));
        assert_eq!(read.refusals, ["Permissions Violation for Publish to \"x\""]);
        assert_eq!(read.errors, ["Slow Consumer"]);
        let [(1, feed), (0, inbox)] = read.batches.as_slice() else { panic!("{read:?}") };
        let seen: Vec<_> = feed.iter().map(|item| (&item.payload[..], item.reply.as_str())).collect();
        assert_eq!(seen, [(&b"one"[..], ""), (&b"two"[..], "r.s")]);
        let seen: Vec<_> = inbox.iter().map(|item| (item.number, item.is_no_responders)).collect();
        assert_eq!(seen, [(Some(7), false), (Some(8), true)]);
        assert_eq!(&buffer[..], b"MSG a.b 1 4\r\nth");
        buffer.extend_from_slice(b"ee\r\n");
        assert_eq!(take_operations(&mut buffer).unwrap().batches[0].1[0].payload, "thee");
    }

    #[test]
    fn bytes_of_another_protocol_are_an_error() {
        assert!(take_operations(&mut BytesMut::from(&b"HTTP/1.1 400 Bad Request\r\n\r\n"[..])).is_err());
    }
}
