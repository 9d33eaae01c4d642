//! HTTP handlers with which workers pull messages from a stream's consumer, and acknowledge them.

use std::time::Duration;

use futures_util::future::join_all;
use glocal_client::{Pulled, RequestError, StatusLine, StreamError};
use glocal_core::name::SiteName;
use glocal_core::site::Addressed;
use hyper::StatusCode;

use crate::answer::{self, Outcome};
use crate::call::Call;
use crate::failure::Failure;
use crate::headers;
use crate::limits::{HTTP_BATCH_MAX, HTTP_WAIT_MS_MAX};
use crate::memory::{BODY_COPIES, OPEN_REQUEST_BYTES, reserve};
use crate::shapes::{Ack, AckResult, Delivery, base64};
use crate::target::{Kind, Parameter};

pub(crate) const BATCH: Parameter = Parameter {
    name: "batch",
    kind: Kind::Number { min: 1, max: HTTP_BATCH_MAX as u64, default: 1 },
    doc: "Maximum number of messages. The answer does not wait for a full batch.",
};
pub(crate) const WAIT: Parameter = Parameter {
    name: "wait_ms",
    kind: Kind::Number { min: 0, max: HTTP_WAIT_MS_MAX, default: 0 },
    doc: "Time to wait for the first message.",
};

/// Reason why a pull has ended.
enum PullEnd {
    /// The batch is complete, or the home has reported that it has no more messages.
    Answered,
    /// This broker has ended the pull, because the home is silent or has restarted.
    Unanswered,
    /// This broker is shutting down.
    Leaving,
}

pub(crate) async fn next(call: Call) -> Outcome {
    let _gate = call.gate_replies();
    let stream = call.stream()?;
    let consumer = call.consumer()?;
    if call.session.host.shutdown.is_cancelled() {
        return Err(Failure::shutting_down());
    }
    let mut deliveries = Vec::new();
    let ended = tokio::select! {
        biased;
        ended = pull(&call, stream, consumer, &mut deliveries) => ended,
        // The connection closes after this response, which cancels the pull.
        () = call.session.host.shutdown.cancelled() => Ok(PullEnd::Leaving),
    };
    match ended {
        // The messages are already leased, so the worker must get them even if the pull has failed.
        _ if !deliveries.is_empty() => call.json(&deliveries),
        Ok(PullEnd::Answered) => Ok(answer::empty(StatusCode::NO_CONTENT)),
        Ok(PullEnd::Leaving) => Err(Failure::shutting_down()),
        Ok(PullEnd::Unanswered) => explain_silence(&call, stream, consumer).await,
        Err(error) if error.status_line() == Some(StatusLine::LeadershipChange) => {
            explain_silence(&call, stream, consumer).await
        }
        Err(error) => {
            // This request fails with the exact error if the stream or the consumer is missing.
            if may_be_missing(&error) {
                call.streams().consumer_info(stream, consumer).await?;
            }
            Err(error.into())
        }
    }
}

async fn pull(
    call: &Call,
    stream: &str,
    consumer: &str,
    deliveries: &mut Vec<Delivery>,
) -> Result<PullEnd, StreamError> {
    let batch = usize::try_from(call.target.number(&BATCH)).unwrap_or(1);
    let wait = Duration::from_millis(call.target.number(&WAIT));
    let mut pull = call.streams().pull(stream, consumer, batch, wait).await?;
    while let Some(pulled) = pull.next().await? {
        let origin = pulled.origin().ok_or(StreamError::Malformed)?.into();
        let Pulled { message, seq, deliveries: count } = pulled;
        deliveries.push(Delivery {
            subject: message.subject().to_owned(),
            seq,
            deliveries: count,
            headers: headers::to_json(&message.headers()),
            data: base64(message.payload()),
            ack: message.reply().unwrap_or_default().to_owned(),
            origin,
        });
    }
    Ok(if pull.is_unanswered() { PullEnd::Unanswered } else { PullEnd::Answered })
}

/// Responds to a pull that the home has not completed. Status 204 requires the home to confirm that the consumer is
/// empty. Otherwise a worker would mistake an outage for an empty queue.
async fn explain_silence(call: &Call, stream: &str, consumer: &str) -> Outcome {
    let info = call.streams().consumer_info(stream, consumer).await?;
    if info.num_pending == 0 && info.num_ack_pending == 0 {
        return Ok(answer::empty(StatusCode::NO_CONTENT));
    }
    Err(Failure::new(503, "messages wait, but the home has restarted or the consumer has 'max_ack_pending' open ones"))
}

/// Returns true for the errors of a pull from a missing consumer. An absent home causes some of them, too.
fn may_be_missing(error: &StreamError) -> bool {
    match error {
        StreamError::Request(RequestError::NoResponders(_)) => true,
        error => error.is_unserved() || error.status_line() == Some(StatusLine::ConsumerDeleted),
    }
}

pub(crate) async fn acknowledge(mut call: Call) -> Outcome {
    let acks: Vec<Ack> = call.read()?;
    if acks.len() > HTTP_BATCH_MAX {
        return Err(Failure::new(413, format!("a list has at most {HTTP_BATCH_MAX} acknowledgements")));
    }
    reserve(&mut call.reserved, BODY_COPIES * call.body.len() + OPEN_REQUEST_BYTES * acks.len())?;
    let checked = acks.iter().map(Ack::checked).collect::<Result<Vec<_>, _>>()?;
    let store_of = |subject| Addressed::parse(subject).map_or(SiteName::HOME, |subject| subject.store);
    if call.streams.site_name().is_some_and(|site| checked.iter().any(|(subject, _)| store_of(subject) != site)) {
        return Err(Failure::invalid(
            "an 'ack' belongs to another store than 'site'; it finds its store without that parameter",
        ));
    }
    let streams = call.streams();
    // The acknowledgements are sent concurrently, so that they share a commit.
    let answers = join_all(checked.into_iter().map(|(subject, how)| streams.acknowledge_subject(subject, how))).await;
    let mut results = Vec::with_capacity(answers.len());
    for answer in answers {
        match answer {
            Ok(()) => results.push(AckResult::Ok),
            Err(StreamError::Stale) => results.push(AckResult::Stale),
            Err(error) => return Err(error.into()),
        }
    }
    call.json(&results)
}
