//! Publishes atomic batches: several messages that a stream stores either completely or not at all.

use glocal_core::home::{BATCH_COMMIT_HEADER, BATCH_ID_HEADER, BATCH_SEQUENCE_HEADER};
use glocal_core::jetstream::ApiError;
use glocal_core::limits::ATOMIC_BATCH_MESSAGES_MAX;

use super::{Stored, Storing, Streams, bad_request, parse};
use crate::error::StreamError;
use crate::{Publish, establish};

impl Streams {
    /// Stores up to 1,000 messages atomically in one stream. The stream needs the setting `allow_atomic`. Returns the
    /// confirmation of the last message. The other messages have the preceding sequences.
    ///
    /// The same atomic step acknowledges the jobs that each message lists in its header `Glocal-Acks`.
    ///
    /// # Errors
    /// After [`StreamError::Refused`], nothing is stored. After a timeout or a lost connection, the outcome is unknown:
    /// send the batch again with the same `Nats-Msg-Id`. [`crate::ErrorKind::DuplicateInBatch`] then says that the
    /// first attempt was stored.
    pub async fn publish_atomically(&self, publishes: Vec<Publish>) -> Result<Stored, StreamError> {
        if publishes.len() > ATOMIC_BATCH_MESSAGES_MAX {
            return Err(StreamError::refused(ApiError::batch_too_long()));
        }
        let mut publishes = with_batch_headers(publishes)?;
        let last = publishes.pop().ok_or_else(|| bad_request("a batch has at least one message".to_owned()))?;
        let mut waiting = Vec::new();
        for publish in publishes {
            waiting.push(self.send(publish).await?);
        }
        // Return the first error, which names the cause. Later messages fail only because their batch is incomplete.
        for storing in waiting {
            storing.wait_until_buffered().await?;
        }
        self.send(last).await?.stored().await
    }
}

impl Storing {
    /// Waits until the home has buffered a message for its batch.
    async fn wait_until_buffered(mut self) -> Result<(), StreamError> {
        let response = self.0.next().await?;
        if response.status().is_none() && response.payload().is_empty() {
            return Ok(());
        }
        Err(parse(&response).err().unwrap_or(StreamError::Malformed))
    }
}

/// Adds the headers of a new batch to the messages: its id, their positions, and the commit mark on the last message.
fn with_batch_headers(mut publishes: Vec<Publish>) -> Result<Vec<Publish>, StreamError> {
    let id = format!("{:016x}{:016x}", establish::random(), establish::random());
    let count = publishes.len();
    for (number, publish) in (1..).zip(&mut publishes) {
        if publish.headers.iter().any(|(name, _)| name.starts_with("Nats-Batch-")) {
            return Err(bad_request("a message of a batch must not have headers 'Nats-Batch-…' of its own".to_owned()));
        }
        let sequence = number.to_string();
        let mut headers = vec![(BATCH_ID_HEADER, id.as_str()), (BATCH_SEQUENCE_HEADER, sequence.as_str())];
        if number == count {
            headers.push((BATCH_COMMIT_HEADER, "1"));
        }
        for (name, value) in headers {
            publish.headers.add(name, value).map_err(|error| bad_request(error.to_string()))?;
        }
    }
    Ok(publishes)
}
