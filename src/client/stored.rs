//! Reads single messages from a stream, without a consumer.

use std::time::{Instant, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use glocal_core::headers::Headers;
use glocal_core::jetstream::ErrorKind;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::error::{RequestError, StreamError};
use crate::origin::{Origin, unix_ns};
use crate::streams::Streams;
use crate::streams::parse_time;

/// A message in a stream.
#[derive(Clone)]
#[non_exhaustive]
pub struct StoredMessage {
    /// Sequence of the message in the stream.
    pub seq: u64,
    /// The subject.
    pub subject: String,
    /// Time at which the home stored the message.
    pub time: SystemTime,
    /// The headers.
    pub headers: Headers,
    /// The payload.
    pub payload: Bytes,
    /// Place and time at which the message was first stored.
    pub origin: Origin,
    /// The header block exactly as it is stored, starting with `NATS/1.0`.
    pub header_block: Bytes,
}

/// One response to `STREAM.MSG.GET`. Headers and payload are in base64.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Part {
    seq: u64,
    subject: String,
    time: String,
    hdrs: String,
    data: String,
    glocal_bytes_left: u64,
}

impl Streams {
    /// Reads one message of any size. `which` is the body of `STREAM.MSG.GET`, such as `{"seq": 7}` or
    /// `{"last_by_subj": "a.b"}`.
    ///
    /// # Errors
    /// [`ErrorKind::NoMessage`] if there is no such message.
    pub async fn message(&self, stream: &str, which: Value) -> Result<StoredMessage, StreamError> {
        let began = Instant::now();
        loop {
            let first = self.request_part(stream, which.clone(), 0).await?;
            match self.read_remaining_parts(stream, first).await {
                // The message was deleted between two parts. Start again, because `which` may now select another
                // message.
                Err(error) if error.kind() == Some(ErrorKind::NoMessage) => {
                    if began.elapsed() >= self.timeout {
                        return Err(RequestError::Timeout.into());
                    }
                }
                result => return result,
            }
        }
    }

    /// Reads the remaining parts of a message. A large message does not fit into one response in base64.
    async fn read_remaining_parts(&self, stream: &str, mut part: Part) -> Result<StoredMessage, StreamError> {
        let mut headers = Vec::new();
        let mut payload = Vec::new();
        loop {
            STANDARD.decode_vec(&part.hdrs, &mut headers).map_err(|_| StreamError::Malformed)?;
            STANDARD.decode_vec(&part.data, &mut payload).map_err(|_| StreamError::Malformed)?;
            let left_bytes = part.glocal_bytes_left;
            if left_bytes == 0 {
                break;
            }
            part = self.request_part(stream, json!({ "seq": part.seq }), headers.len() + payload.len()).await?;
            if part.glocal_bytes_left >= left_bytes {
                return Err(StreamError::Malformed);
            }
        }
        let Part { seq, subject, time, .. } = part;
        let time = parse_time(&time)?;
        let header_block = Bytes::from(headers);
        let headers = Headers::decode(&header_block);
        let origin = Origin::of(&headers, &Origin::new(stream, &subject, seq, unix_ns(time), self.site_name()));
        Ok(StoredMessage { seq, subject, time, headers, payload: payload.into(), origin, header_block })
    }

    /// Returns the sequence and the time of a message, without its contents.
    pub(crate) async fn locate(&self, stream: &str, which: Value) -> Result<(u64, SystemTime), StreamError> {
        // An offset beyond the end yields a part without contents.
        let part = self.request_part(stream, which, usize::MAX).await?;
        Ok((part.seq, parse_time(&part.time)?))
    }

    /// Requests the part of a message that begins at the offset `from_byte` in its concatenated headers and payload.
    async fn request_part(&self, stream: &str, mut which: Value, from_byte: usize) -> Result<Part, StreamError> {
        if let Some(keys) = which.as_object_mut() {
            keys.insert("glocal_from_byte".to_owned(), from_byte.into());
        }
        let response = self.api(&format!("STREAM.MSG.GET.{stream}"), which).await?;
        response.get("message").and_then(|part| Part::deserialize(part).ok()).ok_or(StreamError::Malformed)
    }
}

impl std::fmt::Debug for StoredMessage {
    /// Omits the payload: payloads are never logged.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StoredMessage").field("seq", &self.seq).field("subject", &self.subject).finish_non_exhaustive()
    }
}
