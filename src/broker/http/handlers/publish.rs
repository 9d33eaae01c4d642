//! HTTP handlers that publish one message or a list of messages to a stream, and confirm that they are stored.

use std::time::Duration;

use glocal_client::{ErrorKind, Publish, RequestError, Storing, StreamError};
use glocal_core::home::BATCH_ID_HEADER;
use glocal_core::name::SiteName;
use tokio::time::timeout;

use crate::answer::Outcome;
use crate::call::Call;
use crate::failure::Failure;
use crate::limits::HTTP_BATCH_MAX;
use crate::memory::{BODY_COPIES, HEADER_BYTES, OPEN_REQUEST_BYTES, reserve};
use crate::shapes::{NewMessage, PublishResult, Refusal, Stored};
use crate::target::{Kind, Parameter};
use crate::{headers, names};

/// Effectively unlimited deadline for a message in a list. A message may wait behind the others, so only the time
/// between responses is limited.
const NO_DEADLINE: Duration = Duration::from_secs(86_400);

pub(crate) const ATOMIC: Parameter = Parameter {
    name: "atomic",
    kind: Kind::Word(&["true", "false"]),
    doc: "Stores all messages or none. They belong to one stream, which has `allow_atomic`.",
};

pub(crate) async fn publish(call: Call) -> Outcome {
    let subject = names::subject(call.path_parameter("subject"))?;
    let publish = Publish { headers: headers::of_request(&call.headers)?, ..Publish::new(subject, call.body.clone()) };
    refuse_batch_member(&publish)?;
    match async { call.streams.send(publish).await?.stored().await }.await {
        Ok(stored) => call.json(&Stored::from(stored)),
        Err(error) => Err(explain(&call, error).await),
    }
}

pub(crate) async fn publish_list(mut call: Call) -> Outcome {
    let publishes = read_list(&call)?;
    let overhead = |publish: &Publish| OPEN_REQUEST_BYTES + HEADER_BYTES * publish.headers.iter().len();
    reserve(&mut call.reserved, BODY_COPIES * call.body.len() + publishes.iter().map(overhead).sum::<usize>())?;
    if call.target.text(ATOMIC.name) == Some("true") {
        return publish_atomically(&call, publishes).await;
    }

    let sent = send_all(&call, publishes).await;
    let responses = await_confirmations(&call, sent).await;
    respond_to_list(&call, responses).await
}

/// Waits for the store's response to each message, in order.
async fn await_confirmations(
    call: &Call,
    sent: Vec<Result<Storing, StreamError>>,
) -> Vec<Result<glocal_client::Stored, StreamError>> {
    // A *patient* publish, one without an explicit timeout, has its own deadline, which earlier responses extend.
    let mut wait_max = if call.streams.is_patient() { NO_DEADLINE } else { call.timeout };
    let mut responses = Vec::with_capacity(sent.len());
    for storing in sent {
        let response = async { timeout(wait_max, storing?.stored()).await.map_err(|_| RequestError::Timeout)? }.await;
        if response == Err(RequestError::Timeout.into()) {
            // The later messages have already waited equally long.
            wait_max = Duration::ZERO;
        }
        responses.push(response);
    }
    responses
}

/// Responds with one result for each message. If the rate limit has refused all messages, the whole request fails
/// instead, so that the client gets `Retry-After`.
async fn respond_to_list(call: &Call, responses: Vec<Result<glocal_client::Stored, StreamError>>) -> Outcome {
    let mut results = Vec::with_capacity(responses.len());
    // An explanation may need a request to the store, so consecutive equal errors share one.
    let mut explained: Option<(StreamError, Failure)> = None;
    for response in responses {
        let error = match response {
            Ok(stored) => {
                results.push(PublishResult::Stored(stored.into()));
                continue;
            }
            Err(error) => error,
        };
        let failure = match explained.take().filter(|(last, _)| *last == error) {
            Some((_, failure)) => failure,
            None => explain(call, error.clone()).await,
        };
        results.push(PublishResult::Refused(Refusal { error: failure.clone() }));
        explained = Some((error, failure));
    }

    let is_above_rate =
        |result: &PublishResult| matches!(result, PublishResult::Refused(refusal) if refusal.error.code == 429);
    match explained {
        Some((_, failure)) if results.iter().all(is_above_rate) => Err(failure),
        _ => call.json(&results),
    }
}

async fn publish_atomically(call: &Call, publishes: Vec<Publish>) -> Outcome {
    let count = publishes.len() as u64;
    let last = match call.streams.publish_atomically(publishes).await {
        Ok(last) => last,
        Err(error) => return Err(explain(call, error).await),
    };
    let confirmation = |before_last: u64| {
        let mut confirmed = last.clone();
        confirmed.seq = last.seq.saturating_sub(before_last);
        // The home reports the counter's value only for the last message.
        if before_last > 0 {
            confirmed.total = None;
        }
        Stored::from(confirmed)
    };
    call.json(&(0..count).rev().map(confirmation).collect::<Vec<_>>())
}

/// Refuses a message that is part of an atomic batch, because its response would not confirm that it is stored.
fn refuse_batch_member(publish: &Publish) -> Result<(), Failure> {
    match publish.headers.value(BATCH_ID_HEADER) {
        Some(_) => {
            Err(Failure::invalid(format!("'{BATCH_ID_HEADER}' is not supported; use POST /v1/publish?atomic=true")))
        }
        None => Ok(()),
    }
}

/// Checks all messages before the first one is sent.
fn read_list(call: &Call) -> Result<Vec<Publish>, Failure> {
    let messages: Vec<NewMessage> = call.read()?;
    if messages.len() > HTTP_BATCH_MAX {
        return Err(Failure::new(413, format!("a list has at most {HTTP_BATCH_MAX} messages")));
    }
    let check = |(index, message): (usize, NewMessage)| {
        let at_index = |failure| Failure { description: format!("message {index}: {failure}"), ..failure };
        let publish = message.into_publish().map_err(at_index)?;
        refuse_batch_member(&publish).map_err(at_index)?;
        Ok(publish)
    };
    messages.into_iter().enumerate().map(check).collect()
}

/// Sends the messages in order, so that they can share a commit.
async fn send_all(call: &Call, publishes: Vec<Publish>) -> Vec<Result<Storing, StreamError>> {
    let streams = if call.streams.is_patient() { call.streams.clone() } else { call.streams.with_timeout(NO_DEADLINE) };
    let mut sent: Vec<Result<Storing, StreamError>> = Vec::with_capacity(publishes.len());
    for publish in publishes {
        let storing = match sent.last() {
            // During an outage, each further message would wait just as long, so it fails at once.
            Some(Err(error)) if error.is_outage() => Err(error.clone()),
            _ => streams.send(publish).await,
        };
        sent.push(storing);
    }
    sent
}

/// Returns the failure of a publish. After "no responders", queries the store for the subject's stream, to distinguish
/// a missing stream from an unreachable store.
async fn explain(call: &Call, error: StreamError) -> Failure {
    let StreamError::Request(RequestError::NoResponders(subject)) = &error else { return error.into() };
    let site = call.streams.site_name();
    match call.streams().stream_of(subject).await {
        Ok(None) => Failure::no_stream(),
        Ok(Some(_)) if site.is_some_and(|site| site != SiteName::HOME) => {
            Failure::of_kind(ErrorKind::WrongSite, "a site takes only messages that enter at its own broker")
        }
        Err(unknown) if unknown.kind() == Some(ErrorKind::UnknownSite) => unknown.into(),
        _ => Failure::from(error).with_site_name(site).with_outage(&call.session.client),
    }
}
