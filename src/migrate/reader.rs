//! Reads the messages of a stream on the NATS server, and changes none.
//!
//! A temporary consumer is fastest. In a work queue it would take jobs, and with retention by interest it would keep or delete
//! messages, so those streams are read by gets.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use glocal_client::ErrorKind;
use glocal_core::limits::{MIGRATION_GETS_MAX, MIGRATION_READ_BYTES, MIGRATION_READ_MESSAGES_MAX};
use glocal_stream::protocol::Message;
use serde::Deserialize;
use serde_json::{Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::MigrateError;
use crate::account::{Account, Stream, read_answer};
use crate::server::Delivery;

/// Time after which the server deletes the consumer of a command that was killed, in nanoseconds.
const CONSUMER_IDLE_NS: u64 = 60_000_000_000;

/// Parts of a message that the caller needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wanted {
    Everything,
    Sequence,
}

#[derive(Debug)]
enum Way {
    Consumer {
        name: String,
        /// Number of its deliveries so far.
        deliveries: u64,
    },
    Gets {
        /// Number of requests in the next round.
        window: u64,
    },
}

#[derive(Debug)]
pub(crate) struct Reader {
    stream: String,
    /// Sequences that are left.
    unread: RangeInclusive<u64>,
    way: Way,
}

#[derive(Deserialize)]
struct Named {
    name: String,
}

#[derive(Deserialize)]
struct Got {
    message: Encoded,
}

#[derive(Deserialize)]
struct Encoded {
    subject: String,
    seq: u64,
    time: String,
    #[serde(default)]
    hdrs: String,
    #[serde(default)]
    data: String,
}

impl Reader {
    /// Begins to read some sequences. The stream must have reached the last one.
    pub(crate) async fn open(
        account: &mut Account,
        stream: &Stream,
        unread: RangeInclusive<u64>,
        wanted: Wanted,
    ) -> Result<Self, MigrateError> {
        let mut reader = Self { stream: stream.name().to_owned(), unread, way: Way::Gets { window: 1 } };
        let is_short = reader.unread.end().saturating_sub(*reader.unread.start()) < MIGRATION_GETS_MAX;
        if is_short || !stream.is_log() {
            return Ok(reader);
        }
        let config = json!({
            "description": "glocal migrate",
            "deliver_policy": "by_start_sequence",
            "opt_start_seq": reader.unread.start().max(&1),
            "ack_policy": "none",
            "headers_only": wanted == Wanted::Sequence,
            "inactive_threshold": CONSUMER_IDLE_NS,
            "mem_storage": true,
            "num_replicas": 1,
        });
        let body = json!({ "stream_name": reader.stream, "config": config });
        match account.ask(&format!("CONSUMER.CREATE.{}", reader.stream), &body).await {
            Ok(Named { name }) => reader.way = Way::Consumer { name, deliveries: 0 },
            // A limit or a permission forbids the consumer.
            Err(MigrateError::Api { .. } | MigrateError::Refused(_)) => {}
            Err(error) => return Err(error),
        }
        Ok(reader)
    }

    /// Returns the next messages, with rising sequences. An empty list is the end.
    pub(crate) async fn next(&mut self, account: &mut Account) -> Result<Vec<Message>, MigrateError> {
        if self.unread.is_empty() {
            return Ok(Vec::new());
        }
        let last = *self.unread.end();
        let mut messages = match &mut self.way {
            Way::Consumer { name, deliveries } => {
                pull(account, &format!("CONSUMER.MSG.NEXT.{}.{name}", self.stream), deliveries).await?
            }
            Way::Gets { window } => {
                get(account, &format!("STREAM.MSG.GET.{}", self.stream), &self.unread, window).await?
            }
        };
        let is_ordered = messages.is_sorted_by(|one, other| one.seq < other.seq);
        if !is_ordered || messages.first().is_some_and(|first| first.seq < *self.unread.start()) {
            return Err(MigrateError::Interrupted("has sent messages out of order"));
        }
        let through = messages.last().map_or(last, |message| message.seq.min(last));
        self.unread = through.saturating_add(1)..=last;
        messages.retain(|message| message.seq <= last);
        Ok(messages)
    }

    /// Deletes the reader's own consumer.
    pub(crate) async fn close(self, account: &mut Account) -> Result<(), MigrateError> {
        let Way::Consumer { name, .. } = self.way else { return Ok(()) };
        match account.ask::<Value>(&format!("CONSUMER.DELETE.{}.{name}", self.stream), &Value::Null).await {
            // The server deletes it by itself.
            Ok(_) | Err(MigrateError::Api { .. } | MigrateError::Refused(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

/// Makes one pull.
async fn pull(account: &mut Account, request: &str, deliveries: &mut u64) -> Result<Vec<Message>, MigrateError> {
    let subject = account.subject(request);
    let link = account.link().await?;
    // The largest message must fit with its subjects.
    let bytes_max = 2 * MIGRATION_READ_BYTES;
    let body = json!({ "batch": MIGRATION_READ_MESSAGES_MAX, "max_bytes": bytes_max, "no_wait": true });
    let number = link.ask(&subject, &body.to_string())?;
    let mut messages = Vec::new();
    let mut bytes = 0;
    while (messages.len() as u64) < MIGRATION_READ_MESSAGES_MAX && bytes < bytes_max {
        let delivery = link.next().await?;
        match (link.request_of(&delivery), delivery.status()) {
            (None, _) => {}
            (Some(answered), _) if answered != number => continue,
            (Some(_), Some(404 | 408)) => break,
            (Some(_), Some(409)) if !messages.is_empty() => break,
            (Some(_), _) => return Err(MigrateError::Interrupted("has ended the reading of a stream")),
        }
        bytes +=
            (delivery.subject.len() + delivery.reply.len() + delivery.headers.len() + delivery.payload.len()) as u64;
        let (number, message) = read_delivery(delivery).ok_or(MigrateError::Malformed("a delivery"))?;
        *deliveries += 1;
        // Without this check, a lost message would pass for a deleted one.
        if number != *deliveries {
            return Err(MigrateError::Interrupted("has lost a message on its way"));
        }
        messages.push(message);
    }
    Ok(messages)
}

/// Returns a pulled message with the number of its delivery.
fn read_delivery(Delivery { subject, reply, headers, payload }: Delivery) -> Option<(u64, Message)> {
    let tokens: Vec<&str> = std::str::from_utf8(&reply).ok()?.strip_prefix("$JS.ACK.")?.split('.').collect();
    // The long form begins with a domain and an account.
    let ([_, _, _, seq, delivery, ns, _] | [_, _, _, _, _, seq, delivery, ns, _, ..]) = *tokens else { return None };
    let subject = Arc::from(std::str::from_utf8(&subject).ok()?);
    Some((delivery.parse().ok()?, Message { seq: seq.parse().ok()?, ns: ns.parse().ok()?, subject, headers, payload }))
}

/// Asks for the next message from each of the first unread sequences on. So a gap of any length costs one round.
async fn get(
    account: &mut Account,
    request: &str,
    unread: &RangeInclusive<u64>,
    window: &mut u64,
) -> Result<Vec<Message>, MigrateError> {
    let subject = account.subject(request);
    let link = account.link().await?;
    let mut open = Vec::new();
    for seq in unread.clone().take_while(|seq| seq - unread.start() < *window) {
        open.push(link.ask(&subject, &json!({ "seq": seq, "next_by_subj": ">" }).to_string())?);
    }
    let mut found = BTreeMap::new();
    let mut largest_bytes = 1;
    while !open.is_empty() {
        let answer = link.next().await?;
        let Some(index) = open.iter().position(|number| link.request_of(&answer) == Some(*number)) else { continue };
        open.swap_remove(index);
        largest_bytes = largest_bytes.max(answer.payload.len() as u64);
        match read_answer(request, &answer) {
            Ok(Got { message }) => {
                found.insert(message.seq, decode(message).ok_or(MigrateError::Malformed("a message"))?);
            }
            Err(MigrateError::Api { kind: Some(ErrorKind::NoMessage), .. }) => {}
            Err(error) => return Err(error),
        }
    }
    // Requests within a gap all get the same message, so the window follows the number of different ones.
    *window = (4 * found.len() as u64).min(MIGRATION_READ_BYTES / largest_bytes).clamp(1, MIGRATION_GETS_MAX);
    Ok(found.into_values().collect())
}

fn decode(Encoded { subject, seq, time, hdrs, data }: Encoded) -> Option<Message> {
    let ns = OffsetDateTime::parse(&time, &Rfc3339).ok()?.unix_timestamp_nanos().try_into().ok()?;
    let bytes = |text: &str| STANDARD.decode(text).ok().map(Bytes::from);
    Some(Message { seq, ns, subject: subject.into(), headers: bytes(&hdrs)?, payload: bytes(&data)? })
}

#[cfg(test)]
mod tests {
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
}
