//! Guards the operators' HTTP port and the dashboard: checks the host, origin and secret of requests, and sets the
//! browser's security headers.

use std::net::IpAddr;

use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use glocal_http::check_plain_head;

use crate::context::Context;
use crate::context::page_keys::NoAccess;

/// Content security policy. The dashboard may load only its own files, and may not turn any text into markup or code.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

/// Security headers of every response of the dashboard.
const HEADERS: [(&str, &str); 6] = [
    ("content-security-policy", POLICY),
    ("cache-control", "no-store"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
];

/// Headers that browsers send, and monitoring tools do not. `Sec-Fetch-Mode` is left out, because Node.js sends it.
const BROWSER_HEADERS: [&str; 4] = ["origin", "referer", "sec-fetch-site", "sec-fetch-dest"];

/// Address of this machine at which a request has arrived.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LocalAddress(pub(crate) IpAddr);

/// Refuses malformed requests on all routes, and browser requests for a foreign host name. Prometheus and probes may
/// use any host name.
pub(crate) async fn screen(State(context): State<Context>, request: Request, next: Next) -> Response {
    if let Err(error) = check_plain_head(&request) {
        return refuse(&context, error.status(), &error.to_string());
    }
    if is_from_browser(request.headers()) && !targets_own_host(&request) {
        let text = "a browser gets responses only at localhost and at this broker's IP address; use an SSH tunnel, or \
                    let the proxy send that address as 'Host'";
        return refuse(&context, StatusCode::FORBIDDEN, text);
    }
    next.run(request).await
}

/// Refuses requests that name another host, or that a page of another origin has made.
pub(super) async fn require_own_origin(State(context): State<Context>, request: Request, next: Next) -> Response {
    let host = text_of(request.headers(), header::HOST);
    let origin = request.headers().get(header::ORIGIN);
    let mut response = if !targets_own_host(&request) {
        let text =
            "the dashboard responds only at localhost and at the address that 'glocal page' prints; use an SSH tunnel";
        refuse(&context, StatusCode::FORBIDDEN, text)
    } else if origin.is_some_and(|origin| origin.as_bytes().strip_prefix(b"http://") != Some(host.as_bytes())) {
        refuse(&context, StatusCode::FORBIDDEN, "the dashboard does not respond to other origins")
    } else {
        next.run(request).await
    };
    for (name, value) in HEADERS {
        response.headers_mut().insert(HeaderName::from_static(name), HeaderValue::from_static(value));
    }
    response
}

/// Refuses requests without a valid secret, and those above its rate.
pub(super) async fn require_secret(State(context): State<Context>, request: Request, next: Next) -> Response {
    match context.ops.page_keys.admit(bearer(request.headers()), context.clock.now()) {
        Ok(()) => next.run(request).await,
        Err(NoAccess::Unknown) => {
            refuse(&context, StatusCode::UNAUTHORIZED, "this needs a key; 'glocal page' prints an address with one")
        }
        Err(NoAccess::TooFast) => refuse(&context, StatusCode::TOO_MANY_REQUESTS, "too many requests; wait a second"),
    }
}

/// Returns the key or secret of a request. It is empty if there is none.
pub(super) fn bearer(headers: &HeaderMap) -> &[u8] {
    let value = headers.get(header::AUTHORIZATION);
    value.and_then(|value| value.as_bytes().strip_prefix(b"Bearer ")).unwrap_or_default()
}

/// Counts a refusal, and returns its response.
pub(super) fn refuse(context: &Context, status: StatusCode, text: &str) -> Response {
    context.ops.page_keys.refused.add(1);
    let mut response = (status, format!("{text}\n")).into_response();
    if status == StatusCode::UNAUTHORIZED {
        response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    response
}

/// Returns true if a request's headers show that a browser has sent it.
///
/// After DNS rebinding, a page requests its own origin without TLS. The browser then sends neither `Origin` nor
/// `Sec-Fetch-Site`, and the page can suppress `Referer`. The page can change `Accept-Language`, but cannot remove it.
/// JavaScript runtimes send `Accept-Language: *`.
fn is_from_browser(headers: &HeaderMap) -> bool {
    let has_browser_name = text_of(headers, header::USER_AGENT).starts_with("Mozilla/");
    BROWSER_HEADERS.iter().any(|name| headers.contains_key(*name))
        || headers.get(header::ACCEPT_LANGUAGE).is_some_and(|languages| languages != "*" || has_browser_name)
}

fn targets_own_host(request: &Request) -> bool {
    let local = request.extensions().get::<LocalAddress>().map(|local| local.0);
    // A host in the request's first line counts, too (RFC 9112, 3.2.2).
    request.uri().authority().is_none_or(|authority| is_own_host(authority.as_str(), local))
        && is_own_host(text_of(request.headers(), header::HOST), local)
}

fn text_of(headers: &HeaderMap, name: HeaderName) -> &str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Returns true if `Host` names this machine. Other names are refused, because their owners can point them at any
/// address (DNS rebinding). Any port is accepted, because an SSH tunnel may use another one.
fn is_own_host(host: &str, local: Option<IpAddr>) -> bool {
    if host.contains('@') {
        return false;
    }
    let Ok(authority) = host.parse::<Authority>() else { return false };
    let name = authority.host();
    match name.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>() {
        Ok(address) => address.is_loopback() || Some(address) == local.map(|local| local.to_canonical()),
        Err(_) => name.eq_ignore_ascii_case("localhost"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_this_machine_are_own_hosts_with_any_port() {
        let local = "::ffff:192.0.2.7".parse().ok();
        for own in ["localhost", "LOCALHOST:9", "127.0.0.1:32080", "127.0.0.2:1", "[::1]:8080", "192.0.2.7:32080"] {
            assert!(is_own_host(own, local), "{own}");
        }
        let foreign =
            ["", "a.example", "localhost.example", "127.0.0.1.example:1", "a@localhost", "192.0.2.8", "0.0.0.0"];
        for foreign in foreign {
            assert!(!is_own_host(foreign, local), "{foreign}");
        }
    }
}
