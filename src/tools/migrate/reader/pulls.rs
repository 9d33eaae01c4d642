//! Reads a stream on the NATS server through a temporary pull consumer without acknowledgements.

use std::ops::RangeInclusive;
use std::sync::Arc;

use glocal_core::text::printable;
use glocal_stream::protocol::Message;
use serde::Deserialize;
use serde_json::{Value, json};

use super::MessageParts;
use crate::MigrateError;
use crate::account::Account;
use crate::info::{OWN_DESCRIPTION, Stream};
use crate::limits::{MIGRATION_ANSWER_BYTES_MAX, MIGRATION_ENVELOPE_BYTES};
use crate::server::Delivery;

/// Maximum number of messages in one pull. It is large enough to hide the round trip to the server.
const MIGRATION_READ_MESSAGES_MAX: u64 = 4096;

/// Time after which the server deletes the consumer of a command that was killed, in nanoseconds.
const CONSUMER_IDLE_NS: u64 = 60_000_000_000;
/// Start of the header that the server appends to a message when it omits the payload.
const SIZE_LINE: &[u8] = b"\r\nNats-Msg-Size: ";

/// The temporary consumer.
#[derive(Debug)]
pub(super) struct Pulls {
    name: String,
    /// Maximum number of messages in a pull.
    batch_max: u64,
    /// Number of the consumer's deliveries so far.
    deliveries: u64,
}

#[derive(Deserialize)]
struct Created {
    name: String,
    #[serde(default)]
    config: Limits,
}

/// Settings that the server adds from its own limits.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Limits {
    max_batch: i64,
}

impl Pulls {
    /// Creates a consumer that starts at the sequence `first`.
    pub(super) async fn open(
        account: &mut Account,
        stream: &Stream,
        first: u64,
        wanted: MessageParts,
    ) -> Result<Self, MigrateError> {
        let idle_ns_max = stream.config.get("consumer_limits").and_then(|limits| limits.get("inactive_threshold"));
        let idle_ns_max = idle_ns_max.and_then(Value::as_u64).filter(|ns| *ns > 0).unwrap_or(u64::MAX);
        let config = json!({
            "description": OWN_DESCRIPTION,
            "deliver_policy": "by_start_sequence",
            "opt_start_seq": first.max(1),
            "ack_policy": "none",
            "headers_only": wanted == MessageParts::Headers,
            "inactive_threshold": CONSUMER_IDLE_NS.min(idle_ns_max),
            "mem_storage": true,
            // With interest retention, the server requires as many replicas as the stream has. The value 0 requests
            // that.
            "num_replicas": u8::from(stream.is_log()),
        });
        let body = json!({ "stream_name": stream.name(), "config": config });
        let Created { name, config } = account.request(&format!("CONSUMER.CREATE.{}", stream.name()), &body).await?;
        let batch_max = u64::try_from(config.max_batch).ok().filter(|batch| *batch > 0).unwrap_or(u64::MAX);
        Ok(Self { name, batch_max: batch_max.min(MIGRATION_READ_MESSAGES_MAX), deliveries: 0 })
    }

    /// Returns the next messages, or an empty list at the end of the stream.
    pub(super) async fn next(
        &mut self,
        account: &mut Account,
        stream: &Stream,
        unread: &RangeInclusive<u64>,
    ) -> Result<Vec<Message>, MigrateError> {
        // A pull cannot limit the size of one message, only that of all its messages together.
        let bytes_max = (2 * account.read_bytes()).min(stream.link_bytes_max.unwrap_or(u64::MAX));
        match self.pull(account, stream, self.batch_max, bytes_max).await {
            // Usually this means that the next message alone exceeds `bytes_max`. Retry with that message only.
            Err(MigrateError::PullEnded(_)) => {}
            result => return result,
        }
        let Some(link_bytes_max) = stream.link_bytes_max else {
            return self.pull(account, stream, 1, MIGRATION_ANSWER_BYTES_MAX as u64).await;
        };
        // A message that is too large would close the link, so learn its size first.
        let next = Self::peek(account, stream, *unread.start(), link_bytes_max).await?;
        let Some(next) = next.filter(|message| unread.contains(&message.seq)) else { return Ok(Vec::new()) };
        let bytes = stored_bytes(&next.headers).ok_or(MigrateError::Malformed("a delivery"))?;
        if bytes > link_bytes_max {
            let flaw = format!("has {bytes} bytes, and the max_payload of the dialled NATS server is {link_bytes_max}");
            return Err(MigrateError::Message { stream: printable(stream.name().as_bytes()), seq: next.seq, flaw });
        }
        self.pull(account, stream, 1, bytes + MIGRATION_ENVELOPE_BYTES).await
    }

    /// Deletes the consumer.
    pub(super) async fn close(self, account: &mut Account, stream: &Stream) -> Result<(), MigrateError> {
        match account.request::<Value>(&format!("CONSUMER.DELETE.{}.{}", stream.name(), self.name), &Value::Null).await
        {
            // A refusal is harmless, because the server deletes an idle consumer by itself.
            Ok(_) | Err(MigrateError::Api { .. } | MigrateError::Refused(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns the first message at or after the sequence `first`, without its payload.
    async fn peek(
        account: &mut Account,
        stream: &Stream,
        first: u64,
        bytes_max: u64,
    ) -> Result<Option<Message>, MigrateError> {
        let mut pulls = Self::open(account, stream, first, MessageParts::Headers).await?;
        let message = pulls.pull(account, stream, 1, bytes_max).await?.pop();
        pulls.close(account, stream).await?;
        Ok(message)
    }

    /// Makes one pull of at most `batch` messages and `bytes_max` bytes, without waiting for new messages.
    async fn pull(
        &mut self,
        account: &mut Account,
        stream: &Stream,
        batch: u64,
        bytes_max: u64,
    ) -> Result<Vec<Message>, MigrateError> {
        let subject = account.subject(&format!("CONSUMER.MSG.NEXT.{}.{}", stream.name(), self.name));
        let link = account.link().await?;
        let body = json!({ "batch": batch, "max_bytes": bytes_max, "no_wait": true });
        let request = link.queue_request(&subject, &body.to_string())?;
        let mut messages = Vec::new();
        let mut bytes = 0;
        while (messages.len() as u64) < batch && bytes < bytes_max {
            let (answered, delivery) = link.next(|answered| answered.is_none_or(|number| number == request)).await?;
            match (answered, delivery.status()) {
                // Only a status responds to the request itself. A stored message has its own subject.
                (None, _) => {}
                // The stream has no further message.
                (Some(_), Some(404 | 408)) => break,
                // The next message would exceed a limit of the pull.
                (Some(_), Some(409)) if !messages.is_empty() => break,
                (Some(_), Some(409)) => return Err(MigrateError::PullEnded(delivery.status_line())),
                (Some(_), _) => return Err(MigrateError::Interrupted("has ended the reading of a stream")),
            }
            let parts = [&delivery.subject, &delivery.reply, &delivery.headers, &delivery.payload];
            bytes += parts.iter().map(|part| part.len() as u64).sum::<u64>();
            let (number, message) = read_delivery(delivery).ok_or(MigrateError::Malformed("a delivery"))?;
            self.deliveries += 1;
            // Without this check, a lost message would be mistaken for a deleted one.
            if number != self.deliveries {
                return Err(MigrateError::Interrupted("has lost a message on its way"));
            }
            messages.push(message);
        }
        Ok(messages)
    }
}

/// Returns a pulled message with the number of its delivery.
fn read_delivery(Delivery { subject, reply, headers, payload }: Delivery) -> Option<(u64, Message)> {
    let tokens: Vec<&str> = std::str::from_utf8(&reply).ok()?.strip_prefix("$JS.ACK.")?.split('.').collect();
    // The long form begins with a domain and an account.
    let ([_, _, _, seq, delivery, ns, _] | [_, _, _, _, _, seq, delivery, ns, _, ..]) = *tokens else { return None };
    let subject = Arc::from(std::str::from_utf8(&subject).ok()?);
    Some((delivery.parse().ok()?, Message { seq: seq.parse().ok()?, ns: ns.parse().ok()?, subject, headers, payload }))
}

/// Returns the stored size of a message's headers and payload, from a delivery without the payload.
fn stored_bytes(headers: &[u8]) -> Option<u64> {
    let at = headers.windows(SIZE_LINE.len()).rposition(|bytes| bytes == SIZE_LINE)?;
    let size = std::str::from_utf8(headers.get(at + SIZE_LINE.len()..)?).ok()?;
    let header_bytes = if at == "NATS/1.0".len() { 0 } else { at + "\r\n\r\n".len() };
    size.trim().parse::<u64>().ok()?.checked_add(header_bytes as u64)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn both_forms_of_a_reply_subject_give_sequence_and_time() {
        let read = |reply: &'static str| {
            let delivery =
                Delivery { subject: "a".into(), reply: reply.into(), headers: Bytes::new(), payload: Bytes::new() };
            read_delivery(delivery).map(|(number, message)| (number, message.seq, message.ns))
        };
        assert_eq!(read("$JS.ACK.S.c.1.70.3.999.0"), Some((3, 70, 999)));
        assert_eq!(read("$JS.ACK.hub.hash.S.c.1.70.3.999.0"), Some((3, 70, 999)));
        assert_eq!(read("$JS.ACK.hub.hash.S.c.1.70.3.999.0.random"), Some((3, 70, 999)));
        assert_eq!(read("$JS.ACK.S.c.1.70"), None);
    }

    #[test]
    fn the_size_of_a_message_is_that_of_the_servers_header_and_its_own_headers() {
        assert_eq!(stored_bytes(b"NATS/1.0\r\nNats-Msg-Size: 700\r\n\r\n"), Some(700));
        let own = "NATS/1.0\r\nNats-Msg-Size: 1\r\n\r\n".len() as u64;
        assert_eq!(stored_bytes(b"NATS/1.0\r\nNats-Msg-Size: 1\r\nNats-Msg-Size: 700\r\n\r\n"), Some(own + 700));
        assert_eq!(stored_bytes(b""), None);
    }
}
