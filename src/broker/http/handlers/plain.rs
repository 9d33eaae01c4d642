//! HTTP handlers for messages that need no stream: publishes, requests, and subscriptions as server-sent events.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{StreamExt as _, once, unfold};
use glocal_client::{Class, Message, Publish, RequestError, Subscribe, Subscription};
use glocal_core::deny::Deny;
use glocal_core::queue::session::SessionHandle;
use hyper::StatusCode;
use hyper::header::{CONTENT_ENCODING, HeaderName};
use serde_json::json;
use tokio::time::sleep;

use crate::answer::{self, BYTES, EVENTS, Outcome};
use crate::call::{Call, OpenSession};
use crate::failure::Failure;
use crate::inflow::GateInUse;
use crate::memory::{Reservation, reserve};
use crate::shapes::{Event, Refusal, base64};
use crate::target::{Kind, Parameter};
use crate::{headers, names};

/// Idle time after which a subscription gets a heartbeat comment, in milliseconds. The write detects a client that has
/// disconnected. The value is below 5 s, after which some libraries time out.
const HTTP_HEARTBEAT_MS: u64 = 4_000;
/// Memory for the small messages that a subscription holds outside its session's lanes, in bytes. It covers one full
/// pipe of messages, and their events.
const HTTP_SUBSCRIPTION_BYTES: usize = 64 * 1024;

pub(crate) const CLASS: Parameter = Parameter {
    name: "class",
    kind: Kind::Word(&["live", "tele", "ctrl", "bulk"]),
    doc: "Class of the message. The default is `live`.",
};
pub(crate) const QUEUE: Parameter =
    Parameter { name: "queue", kind: Kind::Text, doc: "Queue group: only one of its members gets each message." };

/// Response header with the number of brokers that the message did not reach.
const UNREACHABLE: HeaderName = HeaderName::from_static("glocal-unreachable");

fn publish_of(call: &Call) -> Result<Publish, Failure> {
    let subject = names::subject(call.path_parameter("subject"))?;
    let headers = headers::of_request(&call.headers)?;
    let class = call.target.text(CLASS.name).and_then(Class::from_name);
    Ok(Publish { headers, class, ack: true, ..Publish::new(subject, call.body.clone()) })
}

pub(crate) async fn send(call: Call) -> Outcome {
    let (_, unreached) = call.session.client.publish_reporting(&publish_of(&call)?).await?;
    let answer = answer::empty(StatusCode::NO_CONTENT);
    match unreached {
        Some(unreached) if unreached.is_failure() => {
            Err(Failure::new(503, format!("{unreached} ({})", Deny::Unreachable.code())))
        }
        Some(unreached) => Ok(answer::with_header(answer, UNREACHABLE, &unreached.brokers.to_string())),
        None => Ok(answer),
    }
}

pub(crate) async fn request(call: Call) -> Outcome {
    let _gate = call.gate_replies();
    let mut replies = call.session.client.request_many(publish_of(&call)?, 1, call.timeout).await?;
    let reply = replies.next().await.map_err(|error| match error {
        RequestError::Timeout | RequestError::Disconnected if replies.may_be_queued() => Failure::new(
            504,
            "no answer has come, so the outcome is unknown; the request may wait in a queue, and arrive later",
        ),
        error => error.into(),
    })?;
    let mut answer = answer::buffered(&call.session.memory, BYTES, reply.payload_shared());
    for value in headers::carrier_values(&reply.headers()) {
        answer.headers_mut().append(headers::CARRIER, value);
    }
    Ok(match headers::encoding(reply.headers().iter()) {
        Some(encoding) => answer::with_header(answer, CONTENT_ENCODING, &encoding),
        None => answer,
    })
}

pub(crate) async fn subscribe(mut call: Call) -> Outcome {
    reserve(&mut call.reserved, HTTP_SUBSCRIPTION_BYTES)?;
    let filter = call.path_parameter("filter").to_owned();
    // `HEAD` only tests the permission to subscribe, and must not take a message from the members of a queue group.
    let queue = if call.is_head { None } else { call.target.text(QUEUE.name).map(str::to_owned) };
    let gate = call.session.gate.for_subscription(call.session.memory.reading());
    let subscription = call.session.client.subscribe_with(Subscribe { filter, queue, buffering: None }).await?;
    gate.close();
    let session = (call.session.host.session)().ok_or_else(session_ended)?;
    let reported_drops = session.dropped();
    let link = Arc::clone(&call.session);
    let events =
        Events { subscription, gate, session, link, reported_drops, has_ended: false, _reserved: call.reserved };
    let events = unfold(events, |mut events| async move { Some((events.next().await?, events)) });
    let parts = once(ready(": subscribed\n\n".to_owned())).chain(events).map(|text| Ok(Bytes::from(text)));
    Ok(answer::streamed(&call.session.memory, EVENTS, parts))
}

/// Events of one subscription.
struct Events {
    subscription: Subscription,
    gate: GateInUse,
    session: Arc<SessionHandle>,
    link: Arc<OpenSession>,
    reported_drops: u64,
    has_ended: bool,
    _reserved: Reservation,
}

impl Events {
    /// Returns the text of the next event. JSON has no line breaks, so a message cannot forge an event.
    async fn next(&mut self) -> Option<String> {
        if self.has_ended {
            return None;
        }
        let count = self.session.dropped() + self.subscription.dropped() - self.reported_drops;
        if count > 0 {
            self.reported_drops += count;
            return Some(format!("event: dropped\ndata: {}\n\n", json!({ "count": count })));
        }
        let next = self.wait().await;
        self.gate.close();
        self.has_ended = next.is_err();
        Some(next.unwrap_or_else(|error| format!("event: end\ndata: {}\n\n", answer::json_text(&Refusal { error }))))
    }

    /// Returns the event of the next message, or a heartbeat. Fails with the reason why the subscription has ended.
    async fn wait(&mut self) -> Result<String, Failure> {
        let idle = async {
            self.gate.open();
            sleep(Duration::from_millis(HTTP_HEARTBEAT_MS)).await;
        };
        tokio::select! {
            biased;
            () = self.link.host.shutdown.cancelled() => Err(Failure::shutting_down()),
            message = self.subscription.next() => match (message, self.subscription.denied()) {
                (Some(message), _) => Ok(event(&message)),
                (None, Some(denied)) => Err(denied.into()),
                (None, None) if self.session.is_disconnected() => Err(Failure::new(503, Deny::Disconnected.template())),
                (None, None) => Err(session_ended()),
            },
            () = idle => Ok(":\n\n".to_owned()),
        }
    }
}

fn session_ended() -> Failure {
    Failure::new(503, "the session has ended; subscribe again")
}

fn event(message: &Message) -> String {
    let event = Event {
        subject: message.subject(),
        reply: message.reply(),
        sender: message.sender(),
        headers: headers::to_json(&message.headers()),
        data: base64(message.payload()),
    };
    format!("data: {}\n\n", answer::json_text(&event))
}
