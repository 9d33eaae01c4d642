//! Lists the HTTP headers that affect a message or its transfer, and refuses them as trailers. A trailer arrives after
//! the body, too late to take effect.

use crate::failure::Failure;
use hyper::HeaderMap;

/// Headers that no route supports, each with the supported alternative.
pub(crate) const UNSUPPORTED: [(&str, &str); 6] = [
    ("content-md5", "send 'Content-Digest: sha-256=:BASE64:'"),
    ("idempotency-key", "POST /v1/publish/{subject} stores a message with the same 'Nats-Msg-Id' only once"),
    ("kv-operation", "use DELETE, or send 'Glocal-Header: KV-Operation: DEL'"),
    ("x-http-method-override", "use the method itself"),
    ("x-http-method", "use the method itself"),
    ("x-method-override", "use the method itself"),
];

/// Prefixes of other names that take effect only as headers.
const HEADER_ONLY_PREFIXES: [&str; 4] = ["if-", "content-digest", "content-encoding", "content-range"];

/// Refuses a trailer that would have taken effect as a header.
pub(crate) fn check_trailers(trailers: &HeaderMap) -> Result<(), Failure> {
    let has_meaning = |name: &&str| {
        is_message_header(name)
            || HEADER_ONLY_PREFIXES.iter().any(|start| name.starts_with(start))
            || ["digest", "repr-digest"].contains(name)
            || UNSUPPORTED.iter().any(|(unsupported, _)| unsupported == name)
    };
    match trailers.keys().map(|name| name.as_str()).find(has_meaning) {
        Some(name) => Err(Failure::invalid(format!("'{name}' is not supported after the body; send it as a header"))),
        None => Ok(()),
    }
}

/// Returns true if an HTTP header with this lower-case name is meant for the message.
pub(crate) fn is_message_header(name: &str) -> bool {
    name.starts_with("nats-") || name.starts_with("glocal-")
}
