//! HTTP handlers that list, read and delete the messages in a stream, without a consumer.

use glocal_client::{Class, ErrorKind, Message, Origin, Publish, StreamError};
use glocal_core::limits::DIRECT_GET_BYTES_MAX;
use serde_json::{Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::answer::Outcome;
use crate::call::Call;
use crate::failure::Failure;
use crate::limits::HTTP_BATCH_MAX;
use crate::shapes::{StoredMessage, base64};
use crate::target::{Kind, Parameter};
use crate::{headers, names};

pub(crate) const FROM: Parameter = Parameter {
    name: "seq",
    kind: Kind::Number { min: 1, max: i64::MAX as u64, default: 1 },
    doc: "Lowest sequence. To continue a list, give its last one plus 1.",
};
pub(crate) const SUBJECT: Parameter =
    Parameter { name: "subject", kind: Kind::Text, doc: "Filter for the subjects. The default is all." };
pub(crate) const BATCH: Parameter = Parameter {
    name: "batch",
    kind: Kind::Number { min: 1, max: HTTP_BATCH_MAX as u64, default: 100 },
    doc: "Maximum number of messages. Only an empty list means that there are no more.",
};

/// Headers that a direct get adds to the stored ones.
const DIRECT_GET_HEADERS: [&str; 4] = ["Nats-Stream", "Nats-Subject", "Nats-Num-Pending", "Nats-Last-Sequence"];

pub(crate) async fn list_messages(call: Call) -> Outcome {
    let _gate = call.gate_replies();
    let stream = call.stream()?;
    let filter = names::filter(call.target.text(SUBJECT.name).unwrap_or(">"))?;
    let seq = call.target.number(&FROM);
    let batch = call.target.number(&BATCH);
    let query = json!({ "seq": seq, "next_by_subj": filter, "batch": batch, "max_bytes": DIRECT_GET_BYTES_MAX / 2 });
    let messages = get_batch(&call, stream, &query).await?;
    if !messages.is_empty() {
        return call.json(&messages);
    }
    // Fall back to a normal get, because a direct get has no exact errors, and cannot carry the largest messages.
    match call.streams().message(stream, json!({ "seq": seq, "next_by_subj": filter })).await {
        Ok(message) => call.json(&[StoredMessage::from(message)]),
        Err(error) if error.kind() == Some(ErrorKind::NoMessage) => call.json(&messages),
        Err(error) => Err(error.into()),
    }
}

/// Returns the messages of a direct get, up to its first status.
async fn get_batch(call: &Call, stream: &str, which: &Value) -> Result<Vec<StoredMessage>, StreamError> {
    let request = Publish::new(call.streams.api_subject(&format!("DIRECT.GET.{stream}")), which.to_string());
    let request = Publish { class: Some(Class::Ctrl), ..request };
    // One more response carries the status that ends the batch.
    let mut replies = call.streams.request_many(request, HTTP_BATCH_MAX + 1).await?;
    let mut messages = Vec::new();
    loop {
        match replies.next().await.map(|reply| parse_reply(&reply, call.streams.site_name())) {
            Ok(Some(message)) => messages.push(message),
            Ok(None) | Err(glocal_client::RequestError::NoResponders(_)) => return Ok(messages),
            Err(error) => return Err(error.into()),
        }
    }
}

/// Parses one response to a direct get. Returns `None` for a status message.
fn parse_reply(reply: &Message, site: Option<&str>) -> Option<StoredMessage> {
    let lines = reply.headers();
    let mut headers = headers::to_json(&lines);
    let subject = headers.remove("Nats-Subject")?;
    let seq = headers.remove("Nats-Sequence")?.parse().ok()?;
    let time = headers.remove("Nats-Time-Stamp")?;
    let ns = OffsetDateTime::parse(&time, &Rfc3339).ok()?.unix_timestamp_nanos().try_into().ok()?;
    let this_stream = Origin::new(headers.get("Nats-Stream")?, &subject, seq, ns, site);
    let origin = Origin::of(&lines, &this_stream).into();
    headers.retain(|name, _| !DIRECT_GET_HEADERS.contains(&name.as_str()));
    Some(StoredMessage { subject, seq, time, headers, data: base64(reply.payload()), origin })
}

pub(crate) async fn get_message(call: Call) -> Outcome {
    let _gate = call.gate_replies();
    let message = call.streams().message(call.stream()?, json!({ "seq": sequence(&call)? })).await?;
    call.json(&StoredMessage::from(message))
}

pub(crate) async fn delete_message(call: Call) -> Outcome {
    let request = format!("STREAM.MSG.DELETE.{}", call.stream()?);
    call.json(&call.streams().api(&request, json!({ "seq": sequence(&call)? })).await?)
}

fn sequence(call: &Call) -> Result<u64, Failure> {
    let seq = call.path_parameter("seq").parse().ok().filter(|seq| *seq > 0);
    seq.ok_or_else(|| Failure::invalid("a sequence is a number, at least 1"))
}
