//! One HTTP request to the controller with its authenticated sender, and helpers that build responses.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock, Weak};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use glocal_core::access::bundle::Connection;
use glocal_core::deny::Deny;
use glocal_core::name::{HostPort, NodeId};
use glocal_enroll::Secret;
use glocal_http::HeadError;
use glocal_node::trust::Usage;
use glocal_os::clock::unix_now;
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::body::{Body as _, Incoming};
use hyper::header::{self, HeaderValue};
use hyper::{Request, StatusCode};
use rustls_pki_types::CertificateDer;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::Controller;
use super::queues::{Queue, QueueHead};
use crate::issuer::Refusal;

pub(super) type Response = hyper::Response<Full<Bytes>>;

/// Value of `Retry-After` for a refusal that may pass, in seconds.
const RETRY_AFTER_SECONDS: &str = "2";

/// The other end of a connection.
#[derive(Debug)]
pub(super) struct Caller {
    pub(super) remote: SocketAddr,
    /// Presented certificates, **not verified**. The peer has the key of the first one.
    pub(super) chain: Vec<CertificateDer<'static>>,
    /// Cancelled once the peer is authenticated. From then on, the peer's own limits replace those of the handshake
    /// pool.
    pub(super) authenticated: CancellationToken,
    /// Cancelled to close the connection of an authenticated peer.
    pub(super) replaced: CancellationToken,
    /// Notified after each response that leaves the connection open. This restarts the timeout for the next request.
    pub(super) kept_open: Notify,
    /// An administrator's position at the front of its queue. It is held until the response is read, so unread
    /// responses do not accumulate.
    pub(super) queue_head: OnceLock<QueueHead>,
}

/// A request.
pub(super) struct Call {
    pub(super) controller: Arc<Controller>,
    pub(super) peer: Arc<Caller>,
    pub(super) request: Request<Incoming>,
}

impl Caller {
    /// Closes a broker's earlier connection, unless it is this one.
    pub(super) fn replace(self: &Arc<Self>, older: &Weak<Self>) {
        if let Some(older) = older.upgrade().filter(|older| !Arc::ptr_eq(older, self)) {
            older.replaced.cancel();
        }
    }
}

impl Call {
    /// Returns the secret in the password of HTTP Basic (RFC 7617). The user's name has no meaning.
    pub(super) fn secret(&self) -> Result<Secret, Refusal> {
        let value = self.request.headers().get(header::AUTHORIZATION).map(HeaderValue::as_bytes);
        value.and_then(password).ok_or(Refusal::UnknownToken)
    }

    /// Returns the broker that has sent the request.
    pub(super) fn broker(&self) -> Result<NodeId, Deny> {
        let trust = self.controller.context.trust();
        let now = unix_now();
        let verified = trust.verify(&self.peer.chain, Usage::Client, now)?;
        trust.bundle().admit_node(&verified.leaf, verified.issuer, Connection::New, now)
    }

    /// Returns the queue of a renewal. The holder of an expired or revoked certificate waits in the queue of unverified
    /// clients.
    pub(super) fn queue_of_renewal(&self) -> Queue {
        match self.controller.context.trust().identify_client(&self.peer.chain, unix_now()) {
            Ok(agent) => Queue::Renewals(agent.tenant().clone()),
            Err(_) => self.broker().map_or(Queue::UnverifiedClients, Queue::Broker),
        }
    }

    /// Returns the controller's address in the caller's certificate.
    pub(super) fn named_controller(&self) -> Option<HostPort> {
        glocal_pki::controller::from_certificate(self.peer.chain.first()?)
    }

    /// Returns the address that the caller has dialled, according to its `Host`.
    pub(super) fn dialled(&self) -> Option<HostPort> {
        const HTTPS_PORT: u16 = 443;
        let host = self.request.headers().get(header::HOST)?.to_str().ok()?;
        HostPort::parse(host).or_else(|_| HostPort::new(host, HTTPS_PORT)).ok()
    }

    /// Returns the value of a parameter in the query.
    pub(super) fn parameter(&self, name: &str) -> Option<&str> {
        self.request.uri().query()?.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
    }

    /// Reads a body of at most `limit` bytes.
    pub(super) async fn body(&mut self, limit: usize) -> Result<Bytes, Refusal> {
        let body = self.request.body_mut();
        if body.size_hint().lower() > limit as u64 {
            return Err(Refusal::TooLarge(limit));
        }
        match Limited::new(body, limit).collect().await {
            Ok(collected) => Ok(collected.to_bytes()),
            Err(error) if error.is::<LengthLimitError>() => Err(Refusal::TooLarge(limit)),
            Err(_) => Err(Refusal::Invalid("the body is incomplete".to_owned())),
        }
    }
}

fn password(authorization: &[u8]) -> Option<Secret> {
    let (scheme, credentials) = str::from_utf8(authorization).ok()?.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let credentials = BASE64_STANDARD.decode(credentials.trim()).ok()?;
    let (_, password) = str::from_utf8(&credentials).ok()?.split_once(':')?;
    Secret::parse(password)
}

/// Returns a successful response.
pub(super) fn respond(content_type: &'static str, body: impl Into<Bytes>) -> Response {
    let mut response = Response::new(Full::new(body.into()));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// Adds a header, unless its value has characters that a header cannot carry.
pub(super) fn add_header(response: &mut Response, name: &'static str, value: &str) {
    if let Ok(value) = HeaderValue::from_str(value) {
        response.headers_mut().insert(name, value);
    }
}

/// Returns a successful response with a JSON document.
pub(super) fn json(document: &impl serde::Serialize) -> Response {
    respond("application/json", serde_json::to_vec(document).unwrap_or_default())
}

/// Returns the response to a request whose head is refused.
pub(super) fn malformed(error: HeadError) -> Response {
    let mut response = respond("text/plain; charset=utf-8", format!("{error}\n"));
    *response.status_mut() = error.status();
    response
}

/// Returns the response for a refusal.
pub(super) fn refused(refusal: &Refusal) -> Response {
    let status = match refusal {
        Refusal::Invalid(_) => StatusCode::BAD_REQUEST,
        Refusal::TooLarge(_) => StatusCode::PAYLOAD_TOO_LARGE,
        Refusal::UnknownToken => StatusCode::UNAUTHORIZED,
        Refusal::Forbidden(_) => StatusCode::FORBIDDEN,
        Refusal::NotFound(_) => StatusCode::NOT_FOUND,
        Refusal::NotReady(_) | Refusal::File(_) | Refusal::Pki(_) => StatusCode::SERVICE_UNAVAILABLE,
    };
    let text = match refusal {
        // Paths are for the operator's log only.
        Refusal::File(error) => format!("it cannot use one of its files: {}\n", error.text),
        other => format!("{other}\n"),
    };
    let mut response = respond("text/plain; charset=utf-8", text);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    if status == StatusCode::UNAUTHORIZED {
        headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"glocal\""));
    } else if status == StatusCode::SERVICE_UNAVAILABLE {
        headers.insert(header::RETRY_AFTER, HeaderValue::from_static(RETRY_AFTER_SECONDS));
    }
    response
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn only_a_whole_secret_is_a_password(user in "[^:]{0,8}", text in "[0-9a-f+ :]{31,33}|[0-9a-f]{32}") {
            let header = format!("bAsic {}", BASE64_STANDARD.encode(format!("{user}:{text}")));
            let is_secret = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
            prop_assert_eq!(password(header.as_bytes()).map(|secret| secret.reveal()), is_secret.then_some(text));
            prop_assert_eq!(password(header.replacen("bAsic", "Bearer", 1).as_bytes()), None);
        }
    }
}
