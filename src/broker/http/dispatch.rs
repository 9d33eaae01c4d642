//! Takes each HTTP request through the common steps before its handler runs: it checks headers and origin, finds the
//! route, and reads query and body.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use glocal_client::Streams;
use glocal_core::deny::Access;
use hyper::body::Incoming;
use hyper::header::{ALLOW, CACHE_CONTROL, CONNECTION, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use hyper::{Method, Request, StatusCode};

use crate::answer::{self, HttpResponse, Outcome};
use crate::call::{Call, OpenSession};
use crate::conditions::{Conditions, ResourceState};
use crate::digest::Digests;
use crate::failure::Failure;
use crate::limits::HTTP_JSON_OBJECT_VALUES;
use crate::memory::{BODY_COPIES, JSON_VALUE_BYTES, Reservation, reserve};
use crate::pace::Input;
use crate::route::{RequestBody, Route, SITE, TIMEOUT};
use crate::routes::{find, methods};
use crate::target::Target;
use crate::{head, json, meaning, origin};

/// Returns the response to one request.
pub(crate) async fn respond(link: Arc<OpenSession>, request: Request<Incoming>) -> HttpResponse {
    let checked = origin::check(request.headers(), &link.host.is_allowed_origin);
    let (mut answer, origin) = match (checked, head::check(&request)) {
        (checked, Err(error)) => (fail_and_close(&link, error.into()), checked.ok().flatten()),
        (Ok(Some(origin)), _) if request.method() == Method::OPTIONS => {
            let mut answer = answer::empty(StatusCode::NO_CONTENT);
            origin::preflight(request.headers(), answer.headers_mut());
            (answer, Some(origin))
        }
        (Ok(origin), _) => (route_and_handle(&link, request).await, origin),
        (Err(failure), _) => (fail_and_close(&link, failure), None),
    };
    let headers = answer.headers_mut();
    // All tenants use the same URLs, so responses must not be cached. A browser also must not execute content that a
    // tenant has stored.
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    if link.host.shutdown.is_cancelled() || link.client.is_closed() {
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
    }
    if let Some(origin) = origin {
        origin::allow(headers, origin);
    }
    answer
}

/// Finds the route of a request, reads its body, and calls its handler.
async fn route_and_handle(link: &Arc<OpenSession>, request: Request<Incoming>) -> HttpResponse {
    let (head, body) = request.into_parts();
    let mut input = Input::new(body);
    let access = if head.method.is_safe() { Access::Read } else { Access::Write };
    let mut reserved = link.memory.reservation(access);
    let Some((route, names)) = find(head.method.as_str(), head.uri.path()) else {
        // Discard a small body, so that the connection can carry another request.
        let is_read = read_body(&mut input, RequestBody::Nothing, 0, &mut reserved).await.is_ok();
        let answer = no_route(link, head.uri.path());
        return if is_read { answer } else { answer::with_header(answer, CONNECTION, "close") };
    };

    let mut input = match meaning::check(route, &head.headers).and_then(|()| Digests::of(&head.headers)) {
        Ok(digests) => input.verified(digests),
        Err(failure) => return fail_and_close(link, failure),
    };
    // The handler of an upload reads its body itself. All other bodies are read completely here.
    let is_streamed = route.takes == RequestBody::Contents;
    let (body, contents) = if is_streamed {
        (Bytes::new(), Some(input))
    } else {
        match read_body(&mut input, route.takes, link.host.payload_bytes_max, &mut reserved).await {
            Ok(body) => (body, None),
            Err(failure) => return fail_and_close(link, failure),
        }
    };
    // The error text may name the site, so the name must outlive the call.
    let mut site = None;
    let outcome = async {
        let target = Target::parse(&names, head.uri.query().unwrap_or_default(), &route.parameters())?;
        if route.takes == RequestBody::Nothing && !matches!(body.trim_ascii(), b"" | b"{}") {
            return Err(Failure::invalid("this route takes no body; its options are parameters of the URL"));
        }
        reserve_for_json(&body, route.takes, &mut reserved)?;
        let timeout = Duration::from_millis(target.number(&TIMEOUT));
        site = target.text(SITE.name).map(str::to_owned);
        let streams = select_store(link, &target, timeout)?;
        let conditions = Conditions::of(&head.headers)?;
        let is_head = head.method == Method::HEAD;
        let link = Arc::clone(link);
        link.host.admission.begin();
        let call = Call {
            session: link,
            target,
            headers: head.headers,
            conditions,
            is_head,
            body,
            contents,
            streams,
            timeout,
            reserved,
        };
        handle(route, call).await
    };
    let outcome = outcome.await;
    match outcome.map_err(|failure| failure.with_site_name(site.as_deref()).with_outage(&link.client)) {
        Ok(answer) => answer,
        Err(failure) if is_streamed => fail_and_close(link, failure),
        Err(failure) => answer::failed(&link.memory, failure),
    }
}

/// Returns the handle of the store that a request names. Without an explicit timeout, the handle keeps waiting while
/// the store makes progress.
fn select_store(link: &OpenSession, target: &Target, timeout: Duration) -> Result<Streams, Failure> {
    let mut streams = link.client.streams(timeout);
    if target.text(TIMEOUT.name).is_none() {
        streams = streams.patient();
    }
    match target.text(SITE.name) {
        Some(site) => Ok(streams.at_site(site)?),
        None => Ok(streams),
    }
}

/// Calls the handler. For resources without an entity tag, also evaluates the conditional headers, except for `PUT`.
/// The evaluation assumes that the resource exists, because the handler responds with 404 otherwise.
async fn handle(route: &Route, call: Call) -> Outcome {
    if call.conditions.is_empty() || route.is_tagged() || route.method == "PUT" {
        return (route.handler)(call).await;
    }
    if route.method != "GET" {
        call.conditions.require(ResourceState::Untagged)?;
        return (route.handler)(call).await;
    }
    let is_modified = call.conditions.is_modified(ResourceState::Untagged);
    // If the body is not needed, the handler only finds out whether the resource exists.
    let is_head = call.is_head || is_modified != Ok(true);
    let answer = (route.handler)(Call { is_head, ..call }).await?;
    Ok(if is_modified? { answer } else { answer::empty(StatusCode::NOT_MODIFIED) })
}

/// Reads a whole body. If its announced size is above the limit, the body is refused before its first byte is read.
async fn read_body(
    input: &mut Input,
    takes: RequestBody,
    payload_bytes_max: usize,
    reserved: &mut Reservation,
) -> Result<Bytes, Failure> {
    let bytes_max = takes.bytes_max(payload_bytes_max);
    let announced_bytes = usize::try_from(input.announced_bytes().unwrap_or(0)).unwrap_or(usize::MAX);
    let mut body = Vec::new();
    ensure_capacity(&mut body, announced_bytes, bytes_max, reserved)?;
    while let Some(part) = input.next().await? {
        let bytes = body.len() + part.len();
        ensure_capacity(&mut body, bytes, bytes_max, reserved)?;
        body.extend_from_slice(&part);
    }
    Ok(body.into())
}

/// Grows `body` so that it can hold `bytes`. The memory is reserved before it is allocated.
fn ensure_capacity(
    body: &mut Vec<u8>,
    bytes: usize,
    bytes_max: usize,
    reserved: &mut Reservation,
) -> Result<(), Failure> {
    if bytes > bytes_max {
        return Err(Failure::too_large(bytes_max as u64));
    }
    if bytes > body.capacity() {
        let capacity = bytes.max(2 * body.capacity()).min(bytes_max);
        reserve(reserved, capacity * BODY_COPIES)?;
        body.reserve_exact(capacity - body.len());
    }
    Ok(())
}

/// Reserves the memory that a body takes when it is parsed, if it is JSON.
fn reserve_for_json(body: &[u8], takes: RequestBody, reserved: &mut Reservation) -> Result<(), Failure> {
    let Some(values_max) = takes.values_max() else { return Ok(()) };
    let values = json::count_values(body);
    if values > values_max {
        let counting = format!("an object counts as {HTTP_JSON_OBJECT_VALUES}");
        return Err(Failure::new(
            413,
            format!("the JSON has more than {values_max} values ({counting}); send less at once"),
        ));
    }
    reserve(reserved, BODY_COPIES * (body.len() + values * JSON_VALUE_BYTES))
}

/// Returns the response to a request without a route: 404, or 405 if the path has routes for other methods.
fn no_route(link: &OpenSession, path: &str) -> HttpResponse {
    let methods = methods(path).join(", ");
    if methods.is_empty() {
        let text = "there is no such route; GET /v1/openapi.json lists all, such as GET /v1/streams";
        return answer::failed(&link.memory, Failure::new(404, text));
    }
    let failure = Failure::new(405, format!("this route has other methods: {methods}; curl sets one with -X"));
    answer::with_header(answer::failed(&link.memory, failure), ALLOW, &methods)
}

/// Returns an error response that closes the connection. The request's body may be unread, so no other request can
/// follow.
fn fail_and_close(link: &OpenSession, failure: Failure) -> HttpResponse {
    answer::with_header(answer::failed(&link.memory, failure), CONNECTION, "close")
}
