//! Reads a stream on the NATS server with JetStream's get requests, which create no state on the server.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use glocal_client::{ErrorKind, Headers};
use glocal_core::text::printable;
use glocal_stream::protocol::Message;
use serde::Deserialize;
use serde_json::json;

use super::ways::GetKind;
use crate::MigrateError;
use crate::account::{Account, parse_response};
use crate::info::{Stream, time_ns};
use crate::limits::MIGRATION_GETS_MAX;
use crate::server::Delivery;

/// Beginning of the headers that a direct get appends to those of its message.
const ADDED_HEADERS_START: &[u8] = b"\r\nNats-Stream: ";
/// Factor by which the number of requests may grow from one round to the next.
const WINDOW_GROWTH: u64 = 4;

/// Reader that sends get requests in rounds.
#[derive(Debug)]
pub(super) struct Gets {
    kind: GetKind,
    /// Number of requests in the next round.
    window: u64,
}

#[derive(Deserialize)]
struct GetResponse {
    message: EncodedMessage,
}

#[derive(Deserialize)]
struct EncodedMessage {
    subject: String,
    seq: u64,
    time: String,
    #[serde(default)]
    hdrs: String,
    #[serde(default)]
    data: String,
}

impl Gets {
    pub(super) const fn new(kind: GetKind) -> Self {
        Self { kind, window: 1 }
    }

    pub(super) async fn next(
        &mut self,
        account: &mut Account,
        stream: &Stream,
        unread: &RangeInclusive<u64>,
    ) -> Result<Vec<Message>, MigrateError> {
        match self.round(account, stream.name(), unread).await {
            // If a message exceeds the promised size, each new attempt would close the leaf node's link again.
            Err(MigrateError::Interrupted(_) | MigrateError::NoJetStream) if self.kind.is_limit_unverified => {
                Err(MigrateError::LinkLost(printable(stream.name().as_bytes())))
            }
            result => result,
        }
    }

    /// Sends one get for each of the first unread sequences. Each requests the first message at or after its sequence,
    /// so a gap of any length costs one round.
    async fn round(
        &mut self,
        account: &mut Account,
        stream: &str,
        unread: &RangeInclusive<u64>,
    ) -> Result<Vec<Message>, MigrateError> {
        let request = format!("{}.GET.{stream}", if self.kind.is_direct { "DIRECT" } else { "STREAM.MSG" });
        let sequences = unread.clone().take_while(|seq| seq - unread.start() < self.window);
        let requests: Vec<_> =
            sequences.map(|seq| (request.clone(), json!({ "seq": seq, "next_by_subj": ">" }))).collect();
        let mut found = BTreeMap::new();
        let mut largest_bytes = self.kind.response_bytes_max.max(1);
        for answer in account.request_all(&requests).await? {
            largest_bytes = largest_bytes.max(answer.payload.len() as u64);
            let message = if self.kind.is_direct { read_direct(stream, &answer)? } else { read(&request, &answer)? };
            if let Some(message) = message {
                found.insert(message.seq, message);
            }
        }
        // Requests within a gap all get the same message, so the window follows the number of different ones.
        self.window =
            (WINDOW_GROWTH * found.len() as u64).min(account.read_bytes() / largest_bytes).clamp(1, MIGRATION_GETS_MAX);
        Ok(found.into_values().collect())
    }
}

/// Parses the response to `STREAM.MSG.GET`. Returns `None` if the stream has no further message.
fn read(request: &str, answer: &Delivery) -> Result<Option<Message>, MigrateError> {
    match parse_response(request, answer) {
        Ok(GetResponse { message }) => decode(message).map(Some).ok_or(MigrateError::Malformed("a message")),
        Err(MigrateError::Api { kind: Some(ErrorKind::NoMessage), .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

fn decode(EncodedMessage { subject, seq, time, hdrs, data }: EncodedMessage) -> Option<Message> {
    let bytes = |text: &str| STANDARD.decode(text).ok().map(Bytes::from);
    Some(Message { seq, ns: time_ns(&time)?, subject: subject.into(), headers: bytes(&hdrs)?, payload: bytes(&data)? })
}

/// Parses the response to `DIRECT.GET`. Returns `None` if the stream has no further message.
fn read_direct(stream: &str, answer: &Delivery) -> Result<Option<Message>, MigrateError> {
    // Search from the end, because the stored message can itself have a status, and headers with the same names.
    let Some(at) = answer.headers.windows(ADDED_HEADERS_START.len()).rposition(|bytes| bytes == ADDED_HEADERS_START)
    else {
        return if answer.status() == Some(404) { Ok(None) } else { Err(MigrateError::NoJetStream) };
    };
    let (original, added) = answer.headers.split_at(at);
    let added = Headers::decode(added);
    // Reject a response from a mirror, which still has the jobs that its origin has finished.
    if added.value("Nats-Stream") != Some(stream) {
        return Err(MigrateError::Interrupted("has let a mirror answer a direct get"));
    }
    let headers = if original == b"NATS/1.0" { Bytes::new() } else { [original, b"\r\n\r\n"].concat().into() };
    let message = || {
        let seq = added.value("Nats-Sequence")?.parse().ok()?;
        let ns = time_ns(added.value("Nats-Time-Stamp")?)?;
        Some(Message {
            seq,
            ns,
            subject: added.value("Nats-Subject")?.into(),
            headers,
            payload: answer.payload.clone(),
        })
    };
    message().map(Some).ok_or(MigrateError::Malformed("a message"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_direct_get_gives_the_message_with_only_its_own_headers() {
        let read = |stream: &str, headers: String| {
            let answer =
                Delivery { subject: "".into(), reply: "".into(), headers: headers.into(), payload: "p".into() };
            read_direct(stream, &answer)
        };
        let added =
            "Nats-Stream: S\r\nNats-Subject: a\r\nNats-Sequence: 7\r\nNats-Time-Stamp: 1970-01-01T00:00:00.5Z\r\n\r\n";
        let bare = read("S", format!("NATS/1.0\r\n{added}")).unwrap().unwrap();
        assert_eq!((bare.seq, bare.ns, &*bare.subject, bare.headers.len()), (7, 500_000_000, "a", 0));
        let own = "NATS/1.0 404\r\nNats-Stream: other\r\nNats-Sequence: 1\r\n";
        let republished = read("S", format!("{own}{added}")).unwrap().unwrap();
        assert_eq!((republished.seq, republished.headers), (7, format!("{own}\r\n").into()));
        assert!(read("S", "NATS/1.0 404 Message Not Found\r\n\r\n".to_owned()).unwrap().is_none());
        assert!(read("S", "NATS/1.0 503\r\n\r\n".to_owned()).is_err());
        assert!(read("ORIGIN", format!("NATS/1.0\r\n{added}")).is_err());
    }
}
