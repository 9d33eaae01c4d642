//! Refuses HTTP headers that would change the meaning of a request, if its route does not support them. Such a header
//! is never silently ignored.
//!
//! The modules `conditions`, `range` and `digest` handle the headers that all routes support.

use hyper::HeaderMap;
use hyper::header::{EXPECT, IF_MATCH, IF_UNMODIFIED_SINCE};

use crate::failure::Failure;
use crate::head::{self, HeadError};
use crate::reserved::{UNSUPPORTED, is_message_header};
use crate::route::{RequestBody, Route};

/// Refuses a header that the route would ignore.
pub(crate) fn check(route: &Route, headers: &HeaderMap) -> Result<(), Failure> {
    for name in headers.keys().map(|name| name.as_str()) {
        if let Some((_, advice)) = UNSUPPORTED.iter().find(|(unsupported, _)| *unsupported == name) {
            return Err(Failure::invalid(format!("the header '{name}' is not supported; {advice}")));
        }
        if is_message_header(name) && !route.takes_message_headers() {
            return Err(Failure::invalid(format!("this route does not take the header '{name}'; {}", advice(route))));
        }
    }
    // With `If-Match`, the date has no meaning (RFC 9110, 13.1.4).
    if headers.contains_key(IF_UNMODIFIED_SINCE) && !headers.contains_key(IF_MATCH) {
        return Err(Failure::invalid("'If-Unmodified-Since' is not supported; send 'If-Match' with an 'ETag'"));
    }
    if head::items(headers, EXPECT).any(|item| !item.eq_ignore_ascii_case(b"100-continue")) {
        return Err(Failure::new(417, "the only supported 'Expect' is '100-continue'"));
    }
    if head::content_codings(headers).next().is_some()
        && !matches!(route.takes, RequestBody::Payload | RequestBody::Contents)
    {
        return Err(HeadError::ContentCoding.into());
    }
    Ok(())
}

/// Returns the hint for a client that has sent message headers to a route that does not accept them.
fn advice(route: &Route) -> &'static str {
    match route.takes {
        RequestBody::Messages => "each message of a list has its own 'headers'",
        RequestBody::Payload => {
            "a key takes '?ttl_s=' and 'If-Match', and POST /v1/publish/$KV.{bucket}.{key} all headers"
        }
        _ => "only POST /v1/publish/{subject}, /v1/send and /v1/request take headers of a message",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::head::tests::headers;
    use crate::reserved::check_trailers;
    use crate::routes::ROUTES;

    fn takers(name: &str, value: &str) -> Vec<&'static str> {
        let headers = headers(&[(name, value)]);
        ROUTES.iter().filter(|route| check(route, &headers).is_ok()).map(|route| route.id).collect()
    }

    #[test]
    fn only_the_routes_that_use_a_header_take_it() {
        for name in ["Nats-TTL", "Nats-Expected-Last-Sequence", "Nats-Msg-Id", "Glocal-Acks", "Glocal-Header"] {
            assert_eq!(takers(name, "1"), ["publish", "send", "request"], "{name}");
        }
        assert_eq!(takers("Content-Encoding", "gzip"), ["publish", "put_key", "put_object", "send", "request"]);
        for name in [
            "Content-MD5",
            "Idempotency-Key",
            "KV-Operation",
            "X-HTTP-Method-Override",
            "If-Unmodified-Since",
            "Expect",
        ] {
            assert!(takers(name, "1").is_empty(), "{name}");
        }
        for (name, value) in [("Expect", "100-Continue"), ("Content-Type", "a/b"), ("Traceparent", "1")] {
            assert_eq!(takers(name, value).len(), ROUTES.len(), "{name}");
        }
    }

    #[test]
    fn a_trailer_with_a_meaning_is_refused() {
        for name in ["Content-Digest", "Repr-Digest", "Content-MD5", "Nats-Msg-Id", "If-Match"] {
            assert!(check_trailers(&headers(&[(name, "1")])).is_err(), "{name}");
        }
        assert_eq!(check_trailers(&headers(&[("Server-Timing", "1")])), Ok(()));
    }
}
