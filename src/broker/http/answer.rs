//! Constructors of HTTP responses: empty, buffered, JSON and streamed.

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt as _};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::Frame;
use hyper::header::{ACCEPT_ENCODING, CONTENT_TYPE, HeaderName, HeaderValue, RETRY_AFTER};
use hyper::{Response, StatusCode};
use serde::Serialize;

use crate::failure::Failure;
use crate::memory::Memory;
use crate::shapes::Refusal;

pub(crate) const JSON: &str = "application/json";
pub(crate) const BYTES: &str = "application/octet-stream";
pub(crate) const EVENTS: &str = "text/event-stream";

pub(crate) type HttpResponse = Response<UnsyncBoxBody<Bytes, Failure>>;
pub(crate) type Outcome = Result<HttpResponse, Failure>;

/// Returns a response without a body.
pub(crate) fn empty(status: StatusCode) -> HttpResponse {
    let mut answer = HttpResponse::default();
    *answer.status_mut() = status;
    answer
}

/// Returns a response whose body is in memory.
pub(crate) fn buffered(memory: &Memory, kind: &'static str, body: Bytes) -> HttpResponse {
    let body = Full::new(memory.charge(body)).map_err(|never| match never {});
    with_header(HttpResponse::new(body.boxed_unsync()), CONTENT_TYPE, kind)
}

/// Returns a JSON response. The body ends with a line break, for display in terminals.
pub(crate) fn json(memory: &Memory, value: &impl Serialize) -> HttpResponse {
    let mut text = json_text(value);
    text.push('\n');
    text.shrink_to_fit();
    buffered(memory, JSON, text.into())
}

/// Returns JSON on one line.
pub(crate) fn json_text(value: &impl Serialize) -> String {
    // All maps in responses have string keys, so this cannot fail.
    serde_json::to_string(value).unwrap_or_default()
}

/// Returns a response whose parts are produced as fast as the client reads them. An error aborts the connection, so
/// that the client cannot mistake the body for complete.
pub(crate) fn streamed(
    memory: &Memory,
    kind: &'static str,
    parts: impl Stream<Item = Result<Bytes, Failure>> + Send + 'static,
) -> HttpResponse {
    let memory = memory.clone();
    let body = StreamBody::new(parts.map_ok(move |part| Frame::data(memory.charge(part))));
    with_header(HttpResponse::new(body.boxed_unsync()), CONTENT_TYPE, kind)
}

/// Returns the response for an error.
pub(crate) fn failed(memory: &Memory, error: Failure) -> HttpResponse {
    let status = StatusCode::from_u16(error.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let retry_after_ms = error.retry_after_ms;
    let mut answer = json(memory, &Refusal { error });
    *answer.status_mut() = status;
    if status == StatusCode::UNSUPPORTED_MEDIA_TYPE {
        answer = with_header(answer, ACCEPT_ENCODING, "identity");
    }
    match retry_after_ms {
        Some(millis) => with_header(answer, RETRY_AFTER, &millis.div_ceil(1000).to_string()),
        None => answer,
    }
}

/// Sets a header. The value must come from the broker itself, because an invalid value is silently dropped.
pub(crate) fn with_header(mut answer: HttpResponse, name: HeaderName, value: &str) -> HttpResponse {
    if let Ok(value) = HeaderValue::from_str(value) {
        answer.headers_mut().insert(name, value);
    }
    answer
}
